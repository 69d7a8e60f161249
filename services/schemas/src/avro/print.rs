//! Prints an Avro schema like Java's `Schema.toString()`.

use std::collections::BTreeSet;

use super::{AvroSchema, Field, Kind, Named, Node, NodeId, PRIMITIVES, split_name};
use crate::error::Result;
use crate::json::{self, Json, Members, java_double};
use crate::limits::WorkBudget;

impl AvroSchema {
    pub(crate) fn print(&self, normalize: bool) -> Result<String> {
        let named = self.referenced.iter().filter_map(|&id| self.nodes[id].named.as_ref());
        self.print_after(named.map(|named| named.name.as_str()).collect(), normalize)
    }

    /// Prints the schema with the definitions of the referenced types.
    pub(crate) fn print_resolved(&self, normalize: bool) -> Result<String> {
        self.print_after(BTreeSet::new(), normalize)
    }

    /// The types with the full names in `printed` appear only by name.
    fn print_after(&self, printed: BTreeSet<&str>, normalize: bool) -> Result<String> {
        let budget = WorkBudget::new();
        let mut printer = Printer { schema: self, printed, normalize, budget: &budget };
        let text = printer.node(self.root, "")?.to_string();
        // A definition is printed at its first use, which can be deeper than in the original.
        json::parse(&text, false)?;
        Ok(text)
    }
}

struct Printer<'a> {
    schema: &'a AvroSchema,
    /// The full names that need no further definition.
    printed: BTreeSet<&'a str>,
    normalize: bool,
    budget: &'a WorkBudget,
}

fn put(object: &mut Members, key: &str, value: impl Into<Json>) {
    object.push((key.to_owned(), value.into()));
}

/// The shortest name that means `full_name` inside `namespace`.
fn relative<'a>(full_name: &'a str, namespace: &str) -> &'a str {
    let (space, simple) = split_name(full_name);
    let is_keyword = PRIMITIVES.iter().any(|kind| kind.keyword() == simple)
        || matches!(simple, "record" | "enum" | "array" | "map" | "union" | "fixed");
    if space == namespace && !is_keyword { simple } else { full_name }
}

impl<'a> Printer<'a> {
    fn node(&mut self, id: NodeId, mut namespace: &'a str) -> Result<Json> {
        let budget = self.budget;
        let _level = budget.descend()?;
        let node = &self.schema.nodes[id];
        let mut object = Members::new();
        put(&mut object, "type", node.kind.keyword());
        if let Some(named) = &node.named {
            budget.spend_on(&named.name)?;
            if !self.printed.insert(&named.name) {
                return Ok(relative(&named.name, namespace).into());
            }
            self.header(named, namespace, &mut object);
            namespace = split_name(&named.name).0;
        }
        match &node.kind {
            Kind::Union(branches) => {
                let mut items = Vec::new();
                for &branch in branches {
                    items.push(self.node(branch, namespace)?);
                }
                return Ok(Json::Array(items));
            }
            Kind::Array(item) => put(&mut object, "items", self.node(*item, namespace)?),
            Kind::Map(value) => put(&mut object, "values", self.node(*value, namespace)?),
            Kind::Fixed(size) => put(&mut object, "size", Json::Number(size.to_string())),
            Kind::Enum { symbols, default } => {
                let symbols = symbols.iter().map(|symbol| symbol.as_str().into()).collect();
                put(&mut object, "symbols", Json::Array(symbols));
                default.iter().for_each(|symbol| put(&mut object, "default", symbol.as_str()));
            }
            Kind::Record { fields, .. } => {
                let mut items = Vec::new();
                for field in fields {
                    let printed_type = self.node(field.node, namespace)?;
                    items.push(self.field(field, printed_type)?);
                }
                put(&mut object, "fields", Json::Array(items));
            }
            _ if node.properties.is_empty() => return Ok(node.kind.keyword().into()),
            _ => {}
        }
        object.extend(self.properties(&node.properties, leading_properties(node)));
        if let Some(named) = &node.named {
            self.aliases(&named.aliases, |alias| relative(alias, namespace), &mut object);
        }
        Ok(Json::Object(object))
    }

    fn header(&self, named: &Named, enclosing: &str, object: &mut Members) {
        let (namespace, simple) = split_name(&named.name);
        put(object, "name", simple);
        if namespace != enclosing {
            put(object, "namespace", namespace);
        }
        if let Some(doc) = named.doc.as_deref().filter(|doc| !self.normalize || !doc.is_empty()) {
            put(object, "doc", doc);
        }
    }

    fn field(&self, field: &Field, printed_type: Json) -> Result<Json> {
        let mut object = Members::new();
        put(&mut object, "name", field.name.as_str());
        put(&mut object, "type", printed_type);
        field.doc.iter().for_each(|doc| put(&mut object, "doc", doc.as_str()));
        if let Some(default) = &field.default {
            let mut default = if self.normalize { default.sorted() } else { default.clone() };
            if self.normalize {
                self.normalize_numbers(field.node, &mut default)?;
            }
            put(&mut object, "default", default);
        }
        field.order.iter().for_each(|order| put(&mut object, "order", order.as_str()));
        self.aliases(&field.aliases, |alias| alias, &mut object);
        object.extend(self.properties(&field.properties, &[]));
        Ok(Json::Object(object))
    }

    /// Gives the floating-point values in a default a fraction, so that `0` and `0.0` are equal.
    fn normalize_numbers(&self, id: NodeId, value: &mut Json) -> Result<()> {
        let _level = self.budget.descend()?;
        match (&self.schema.nodes[id].kind, &mut *value) {
            (Kind::Float | Kind::Double, Json::Number(text)) => {
                *value = java_double(text.parse().unwrap_or(f64::NAN));
            }
            (Kind::Union(branches), _) if !branches.is_empty() => {
                self.normalize_numbers(branches[0], value)?;
            }
            (Kind::Array(id), Json::Array(items)) => {
                items.iter_mut().try_for_each(|item| self.normalize_numbers(*id, item))?;
            }
            (Kind::Map(id), Json::Object(members)) => {
                members.iter_mut().try_for_each(|(_, item)| self.normalize_numbers(*id, item))?;
            }
            (Kind::Record { fields, .. }, Json::Object(members)) => {
                self.budget.spend(fields.len().saturating_mul(members.len()))?;
                for (name, item) in members {
                    if let Some(field) = fields.iter().find(|field| field.name == *name) {
                        self.normalize_numbers(field.node, item)?;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn aliases(&self, names: &[String], shorten: impl Fn(&str) -> &str, object: &mut Members) {
        let mut names: Vec<_> = names.iter().collect();
        if self.normalize {
            names.sort();
        }
        if !names.is_empty() {
            put(
                object,
                "aliases",
                Json::Array(names.iter().map(|it| shorten(it).into()).collect()),
            );
        }
    }

    fn properties(&self, properties: &Members, leading: &[&str]) -> Members {
        if !self.normalize {
            return properties.clone();
        }
        let mut sorted = Json::Object(properties.clone()).sorted().members().to_vec();
        sorted
            .sort_by_key(|(key, _)| leading.iter().position(|it| it == key).unwrap_or(usize::MAX));
        sorted
    }
}

/// The properties that normalization puts first: those that define a valid logical type.
fn leading_properties(node: &Node) -> &'static [&'static str] {
    let property = |key| node.properties.iter().find(|(name, _)| name == key).map(|(_, it)| it);
    let number = |key| property(key).and_then(Json::as_number::<u32>).unwrap_or(0);
    let logical_type = property("logicalType").and_then(Json::as_str).unwrap_or("");
    match (logical_type.strip_prefix("local-").unwrap_or(logical_type), &node.kind) {
        ("decimal", Kind::Bytes | Kind::Fixed(_)) if number("precision") > 0 => {
            &["logicalType", "precision", "scale"][..if number("scale") == 0 { 2 } else { 3 }]
        }
        ("big-decimal", Kind::Bytes)
        | ("uuid", Kind::String | Kind::Fixed(16))
        | ("duration", Kind::Fixed(12))
        | ("date" | "time-millis", Kind::Int)
        | (
            "time-micros" | "timestamp-millis" | "timestamp-micros" | "timestamp-nanos",
            Kind::Long,
        ) => &["logicalType"],
        _ => &[],
    }
}
