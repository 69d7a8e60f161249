//! Builds and validates an Avro schema from its JSON form.

use std::collections::{BTreeMap, BTreeSet};

use super::{AvroSchema, Field, Kind, Named, Node, NodeId, PRIMITIVES, split_name};
use crate::Reference;
use crate::error::{Error, Result, invalid, quote};
use crate::json::{self, Json, Members, java_double};
use crate::limits::{MAX_NAME_BYTES, WorkBudget, at_most};

const TYPE_ATTRIBUTES: [&str; 10] =
    ["type", "name", "namespace", "doc", "aliases", "fields", "symbols", "items", "values", "size"];
const FIELD_ATTRIBUTES: [&str; 6] = ["name", "type", "doc", "default", "order", "aliases"];

impl AvroSchema {
    pub(crate) fn parse(text: &str, references: &[Reference<'_>]) -> Result<Self> {
        let mut parser = Parser {
            nodes: Vec::new(),
            names: BTreeMap::new(),
            first_own: 0,
            values: 0,
            budget: WorkBudget::new(),
        };
        let referenced =
            references.iter().map(|it| parser.document(it.text)).collect::<Result<_>>()?;
        let root = parser.document(text)?;
        Ok(Self { nodes: parser.nodes, root, referenced, first_own: parser.first_own })
    }
}

struct Parser {
    nodes: Vec<Node>,
    names: BTreeMap<String, NodeId>,
    /// The first node of the current document.
    first_own: NodeId,
    /// The JSON values in all documents so far.
    values: usize,
    budget: WorkBudget,
}

impl Parser {
    fn document(&mut self, text: &str) -> Result<NodeId> {
        self.first_own = self.nodes.len();
        let mut json = json::parse(text, true)?;
        json.count_into(&mut self.values)?;
        json.reformat_fractions(|text| java_double(text.parse().unwrap_or(f64::NAN)));
        let root = self.node(&json, "")?;
        self.link(root)
    }

    /// Replaces the forward references of the current document, and then checks its unions.
    fn link(&mut self, root: NodeId) -> Result<NodeId> {
        let mut targets = BTreeMap::new();
        for (id, node) in self.nodes.iter().enumerate().skip(self.first_own) {
            if let Kind::Forward(name) = &node.kind {
                let undefined = || Error::Undefined(format!("type {}", quote(name)));
                targets.insert(id, *self.names.get(name).ok_or_else(undefined)?);
            }
        }
        let resolve = |id: &mut NodeId| *id = targets.get(id).copied().unwrap_or(*id);
        for node in &mut self.nodes[self.first_own..] {
            match &mut node.kind {
                Kind::Array(id) | Kind::Map(id) => resolve(id),
                Kind::Union(branches) => branches.iter_mut().for_each(resolve),
                Kind::Record { fields, .. } => fields.iter_mut().for_each(|f| resolve(&mut f.node)),
                _ => {}
            }
        }
        for node in &self.nodes[self.first_own..] {
            let Kind::Union(branches) = &node.kind else { continue };
            if branches.iter().any(|&id| matches!(self.nodes[id].kind, Kind::Union(_))) {
                return Err(invalid("a union directly contains another union"));
            }
            reject_duplicates(
                "union branch",
                branches.iter().map(|&id| self.nodes[id].full_name()),
            )?;
        }
        Ok(root)
    }

    fn push(&mut self, kind: Kind, properties: Members) -> Result<NodeId> {
        self.budget.spend(8)?;
        self.nodes.push(Node { kind, named: None, properties });
        Ok(self.nodes.len() - 1)
    }

    fn node(&mut self, json: &Json, namespace: &str) -> Result<NodeId> {
        if let Json::Array(items) = json {
            let mut branches = Vec::new();
            for item in items {
                branches.push(self.node(item, namespace)?);
            }
            return self.push(Kind::Union(branches), Members::new());
        }
        let keyword = json.as_str().or_else(|| json.get_str("type")).ok_or_else(|| {
            invalid("a type must be a name, a union, or an object whose \"type\" is a string")
        })?;
        let kind = match (keyword, json) {
            ("record" | "error" | "enum" | "fixed", Json::Object(_)) => {
                return self.definition(keyword, json, namespace);
            }
            ("array", Json::Object(_)) => {
                Kind::Array(self.node(required(json, "items")?, namespace)?)
            }
            ("map", Json::Object(_)) => Kind::Map(self.node(required(json, "values")?, namespace)?),
            _ => match PRIMITIVES.into_iter().find(|kind| kind.keyword() == keyword) {
                Some(primitive) => primitive,
                // As in Java Avro 1.12.1, the other members of `{"type": "Name"}` are ignored.
                None => return self.named_type(keyword, namespace),
            },
        };
        self.push(kind, properties(json, &TYPE_ATTRIBUTES))
    }

    fn named_type(&mut self, name: &str, namespace: &str) -> Result<NodeId> {
        let full_name = self.qualify(name, namespace)?;
        match self.names.get(&full_name).or_else(|| self.names.get(name)) {
            Some(&id) => Ok(id),
            None => self.push(Kind::Forward(full_name), Members::new()),
        }
    }

    fn qualify(&self, name: &str, namespace: &str) -> Result<String> {
        let (namespace, name) = name.rsplit_once('.').unwrap_or((namespace, name));
        let full =
            if namespace.is_empty() { name.to_owned() } else { format!("{namespace}.{name}") };
        at_most(full.len(), MAX_NAME_BYTES, "bytes in a name")?;
        self.budget.spend_on(&full)?;
        Ok(full)
    }

    fn definition(&mut self, keyword: &str, json: &Json, namespace: &str) -> Result<NodeId> {
        let name = self.qualify(name_of(json)?, json.get_str("namespace").unwrap_or(namespace))?;

        if PRIMITIVES.iter().any(|kind| kind.keyword() == name) {
            return Err(invalid(format!("the primitive type {name} cannot be redefined")));
        }
        let namespace = split_name(&name).0;
        let aliases = aliases(json)?.into_iter().map(|alias| self.qualify(alias, namespace));
        let aliases = distinct(aliases.collect::<Result<_>>()?);

        // The name is registered first because the fields may refer to it.
        let mut properties = properties(json, &TYPE_ATTRIBUTES);
        properties.retain(|(key, _)| keyword != "enum" || key != "default");
        let id = self.push(Kind::Null, properties)?;
        let doc = json.get_str("doc").map(str::to_owned);
        self.nodes[id].named = Some(Named { name: name.clone(), doc, aliases });
        let earlier = self.names.insert(name.clone(), id);
        self.nodes[id].kind = match keyword {
            "enum" => enumeration(json)?,
            "fixed" => {
                let size = required(json, "size")?.as_number::<i32>();
                let size = size.and_then(|size| usize::try_from(size).ok());
                Kind::Fixed(size.ok_or_else(|| invalid(format!("{name} has an invalid size")))?)
            }
            _ => {
                Kind::Record { fields: self.fields(json, namespace)?, is_error: keyword == "error" }
            }
        };
        // A type that is nested in a reference is printed in full, so redefining it must be valid.
        if earlier.is_some_and(|it| it >= self.first_own && self.nodes[it] != self.nodes[id]) {
            return Err(invalid(format!("type {name} is defined twice")));
        }
        Ok(id)
    }

    fn fields(&mut self, record: &Json, namespace: &str) -> Result<Vec<Field>> {
        let Json::Array(items) = required(record, "fields")? else {
            return Err(invalid("\"fields\" must be an array"));
        };
        let mut fields = Vec::new();
        for json in items {
            let node = self.node(required(json, "type")?, namespace)?;
            fields.push(self.field(json, node)?);
        }
        reject_duplicates("field", fields.iter().map(|field| field.name.as_str()))?;
        Ok(fields)
    }

    fn field(&self, json: &Json, node: NodeId) -> Result<Field> {
        let name = name_of(json)?;
        at_most(name.len(), MAX_NAME_BYTES, "bytes in a name")?;
        let order = json.get("order").map(|it| it.as_str().unwrap_or("").to_ascii_lowercase());
        if !matches!(order.as_deref(), None | Some("ascending" | "descending" | "ignore")) {
            return Err(invalid(format!("field {} has an invalid order", quote(name))));
        }
        let default = json.get("default").map(|value| match (&self.nodes[node].kind, value) {
            (Kind::Float | Kind::Double, Json::String(text)) => {
                let number = text.parse().ok().filter(|it: &f64| it.is_finite());
                number.map_or_else(|| value.clone(), java_double)
            }
            _ => value.clone(),
        });
        Ok(Field {
            name: name.to_owned(),
            node,
            doc: json.get_str("doc").map(str::to_owned),
            default,
            order: order.filter(|order| order != "ascending"),
            aliases: distinct(aliases(json)?.into_iter().map(str::to_owned).collect()),
            properties: properties(json, &FIELD_ATTRIBUTES),
        })
    }
}

fn enumeration(json: &Json) -> Result<Kind> {
    let symbols = strings(required(json, "symbols")?, "symbols")?;

    reject_duplicates("enum symbol", symbols.iter().copied())?;
    let default = json.get_str("default");
    if let Some(default) = default.filter(|default| !symbols.contains(default)) {
        return Err(invalid(format!("the enum default {} is not a symbol", quote(default))));
    }
    let symbols = symbols.into_iter().map(str::to_owned).collect();
    Ok(Kind::Enum { symbols, default: default.map(str::to_owned) })
}

fn required<'a>(json: &'a Json, key: &str) -> Result<&'a Json> {
    json.get(key).ok_or_else(|| {
        let owner = json.get_str("name").or(json.get_str("type")).unwrap_or("");
        invalid(format!("{} has no \"{key}\"", quote(owner)))
    })
}

fn name_of(json: &Json) -> Result<&str> {
    required(json, "name")?.as_str().ok_or_else(|| invalid("\"name\" must be a string"))
}

fn strings<'a>(json: &'a Json, key: &str) -> Result<Vec<&'a str>> {
    let strings: Option<_> = json.items().iter().map(Json::as_str).collect();
    strings
        .filter(|_| matches!(json, Json::Array(_)))
        .ok_or_else(|| invalid(format!("\"{key}\" must be an array of strings")))
}

fn aliases(json: &Json) -> Result<Vec<&str>> {
    json.get("aliases").map_or(Ok(Vec::new()), |aliases| strings(aliases, "aliases"))
}

fn properties(json: &Json, reserved: &[&str]) -> Members {
    json.members().iter().filter(|(key, _)| !reserved.contains(&key.as_str())).cloned().collect()
}

fn distinct(mut names: Vec<String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    names
}

fn reject_duplicates<'a>(what: &str, mut names: impl Iterator<Item = &'a str>) -> Result<()> {
    let mut seen = BTreeSet::new();
    let duplicate = names.find(|name| !seen.insert(*name));
    duplicate.map_or(Ok(()), |name| Err(invalid(format!("duplicate {what} {}", quote(name)))))
}
