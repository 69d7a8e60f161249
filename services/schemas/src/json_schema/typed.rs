//! JSON Schema's part of [`crate::typed`]. Only the types of a record are checked.

use std::collections::BTreeMap;

use super::{JsonSchema, NodeId, ROOT};
use crate::avro::logical::{days_since_epoch, parse_date, parse_timestamp};
use crate::decimal::Decimal;
use crate::error::{Result, invalid_data};
use crate::json::{Json, parse_data};
use crate::limits::WorkBudget;
use crate::typed::{DATUM_STEPS, Datum, Expansion, Field, ValueType, microseconds};

/// The last field of each struct, which holds the undeclared properties.
const REST: &str = "kafka_rest";
const MAX_INDIRECTIONS: usize = 16;

impl JsonSchema {
    pub(crate) fn root_field(&self) -> Result<Field> {
        self.field(ROOT, "value", &mut Expansion::new())
    }

    /// The schema that `id` stands for, if that is only a reference or an alternative to null.
    fn target(&self, id: NodeId) -> Option<NodeId> {
        let node = Some(&self.nodes[id]).filter(|it| !it.has("type") && !it.has("properties"))?;
        let is_null =
            |id: NodeId| self.nodes[id].value("type").and_then(Json::as_str) == Some("null");
        let only = |keyword| match *node.list(keyword) {
            [only] => Some(only),
            [null, only] | [only, null] if is_null(null) => Some(only),
            _ => None,
        };
        node.schema("$ref").or_else(|| ["oneOf", "anyOf", "allOf"].into_iter().find_map(only))
    }

    fn field(&self, id: NodeId, name: &str, expansion: &mut Expansion<NodeId>) -> Result<Field> {
        let id = std::iter::successors(Some(id), |id| self.target(*id))
            .take(MAX_INDIRECTIONS)
            .last()
            .unwrap_or(id);
        let (node, is_null) = (&self.nodes[id], |it: &Json| it.as_str() == Some("null"));
        let properties = node.map("properties");
        let declared = match node.value("type").map(|it| (it, it.items())) {
            Some((only, []) | (_, [only])) => only.as_str(),
            Some((_, [null, only] | [only, null])) if is_null(null) => only.as_str(),
            Some(_) => None,
            None if !properties.is_empty() => Some("object"),
            None => node
                .value("enum")
                .filter(|it| it.items().iter().all(|it| matches!(it, Json::String(_) | Json::Null)))
                .map(|_| "string"),
        };
        let items = node.schema("items").filter(|_| !node.has("prefixItems"));
        let values = node
            .schema("additionalProperties")
            .filter(|it| !node.has("patternProperties") && self.nodes[*it].constant.is_none());
        let kind = match (declared.unwrap_or_default(), items, values) {
            ("boolean", ..) => ValueType::Boolean,
            ("integer", ..) => ValueType::Long,
            ("number", ..) => ValueType::Double,
            ("string", ..) => match node.value("format").and_then(Json::as_str) {
                Some("date-time") => ValueType::TimestampTz,
                Some("date") => ValueType::Date,
                _ => ValueType::String,
            },
            ("array", Some(item), _) => {
                return expansion.nested(id, name, ValueType::List, |inner| {
                    Ok(vec![self.field(item, "element", inner)?])
                });
            }
            ("object", ..) if !properties.is_empty() => {
                return expansion.nested(id, name, ValueType::Struct, |inner| {
                    let rest = Field {
                        identities: vec![format!("#{REST}")],
                        ..inner.leaf(REST, ValueType::Json)?
                    };
                    properties
                        .iter()
                        .map(|(name, id)| self.field(*id, name, inner))
                        .chain([Ok(rest)])
                        .collect()
                });
            }
            ("object", _, Some(value)) => {
                return expansion.nested(id, name, ValueType::Map, |inner| {
                    Ok(vec![
                        inner.leaf("key", ValueType::String)?,
                        self.field(value, "value", inner)?,
                    ])
                });
            }
            _ => ValueType::Json,
        };
        expansion.leaf(name, kind)
    }
}

pub(crate) fn read(root: &Field, body: &[u8], budget: &WorkBudget) -> Result<Datum<'static>> {
    datum(parse_data(str::from_utf8(body).map_err(|it| invalid_data("", it))?)?, root, budget)
}

fn datum(value: Json, field: &Field, budget: &WorkBudget) -> Result<Datum<'static>> {
    let converted = match (field.kind, value, &field.children[..]) {
        (_, Json::Null, _) => Some(Datum::Null),
        (ValueType::Json, value, _) => Some(value.to_string().into()),
        (ValueType::Boolean, Json::Bool(it), _) => Some(Datum::Boolean(it)),
        (ValueType::String, Json::String(it), _) => Some(it.into()),
        (ValueType::Long, value @ Json::Number(_), _) => {
            // 1.0 and 1e3 are integers too.
            let exact = || Decimal::from_json(&value)?.with_scale(0)?.to_json().as_number();
            value.as_number().or_else(exact).map(Datum::Integer)
        }
        (ValueType::Double, value, _) => {
            value.as_number().filter(|it: &f64| it.is_finite()).map(Datum::Real)
        }
        (ValueType::Date, Json::String(text), _) => {
            parse_date(&text).map(|it| Datum::Integer(days_since_epoch(it)))
        }
        (ValueType::TimestampTz, Json::String(text), _) => {
            parse_timestamp(&text.to_ascii_uppercase())
                .map(|it| microseconds(it.as_nanos()))
                .transpose()?
        }
        (ValueType::List, Json::Array(items), [element]) => Some(Datum::Nested(
            items.into_iter().map(|it| datum(it, element, budget)).collect::<Result<_>>()?,
        )),
        (ValueType::Map, Json::Object(members), [_, value]) => {
            let entries = BTreeMap::from_iter(members).into_iter();
            Some(Datum::Nested(
                entries
                    .flat_map(|(key, it)| [Ok(key.into()), datum(it, value, budget)])
                    .collect::<Result<_>>()?,
            ))
        }
        (ValueType::Struct, Json::Object(members), [declared @ .., _]) => {
            budget.spend(DATUM_STEPS * field.children.len())?;
            let (mut values, mut rest) = (vec![Datum::Null; field.children.len()], Vec::new());
            for (name, value) in members {
                match declared.binary_search_by(|it| it.name.cmp(&name)) {
                    Ok(at) => {
                        values[at] =
                            datum(value, &declared[at], budget).map_err(|it| it.inside(&name))?;
                    }
                    Err(_) => rest.push((name, value)),
                }
            }
            if !rest.is_empty() {
                values[declared.len()] = Json::Object(rest).to_string().into();
            }
            Some(Datum::Nested(values))
        }
        _ => None,
    };
    converted.ok_or_else(|| invalid_data("", format!("expected a {:?}", field.kind).to_lowercase()))
}
