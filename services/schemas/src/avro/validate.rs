//! The checks of names and defaults that apply only to a newly submitted Avro schema.

use std::collections::BTreeMap;

use super::{AvroSchema, Field, Kind, NodeId, is_non_finite};
use crate::error::{Result, invalid, quote};
use crate::json::Json;
use crate::limits::WorkBudget;

impl AvroSchema {
    pub(crate) fn validate(&self) -> Result<()> {
        let budget = WorkBudget::new();
        for node in &self.nodes[self.first_own..] {
            let names = node.named.iter().flat_map(|it| it.aliases.iter().chain([&it.name]));
            names.flat_map(|name| name.split('.')).try_for_each(validate_name)?;
            match &node.kind {
                Kind::Enum { symbols, .. } => {
                    symbols.iter().try_for_each(|it| validate_name(it))?;
                }
                Kind::Record { fields, .. } => {
                    fields
                        .iter()
                        .try_for_each(|it| self.validate_field(node.full_name(), it, &budget))?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn validate_field(&self, record: &str, field: &Field, budget: &WorkBudget) -> Result<()> {
        validate_name(&field.name)?;
        let (Some(default), node) = (&field.default, &self.nodes[field.node]) else {
            return Ok(());
        };
        // Java accepts these strings for a field, but not inside a union, array or map.
        let is_float_name = matches!(node.kind, Kind::Float | Kind::Double)
            && default.as_str().is_some_and(is_non_finite);
        if is_float_name || self.is_valid_default(field.node, default, budget)? {
            return Ok(());
        }
        let (name, expected) = (quote(&field.name), node.full_name());
        Err(invalid(format!("the default of field {name} in {record} is not a valid {expected}")))
    }

    /// As lenient as Java: any string is valid for an enum or a fixed type.
    fn is_valid_default(&self, id: NodeId, value: &Json, budget: &WorkBudget) -> Result<bool> {
        let _level = budget.descend()?;
        let parts: Vec<(NodeId, &Json)> = match (&self.nodes[id].kind, value) {
            (Kind::Null, Json::Null)
            | (Kind::Boolean, Json::Bool(_))
            | (Kind::Float | Kind::Double, Json::Number(_))
            | (Kind::Bytes | Kind::String | Kind::Fixed(_) | Kind::Enum { .. }, Json::String(_)) => {
                return Ok(true);
            }

            (Kind::Int, _) => return Ok(value.as_number::<i32>().is_some()),
            (Kind::Long, _) => return Ok(value.as_number::<i64>().is_some()),
            (Kind::Union(branches), _) => {
                for &branch in branches {
                    if self.is_valid_default(branch, value, budget)? {
                        return Ok(true);
                    }
                }
                return Ok(false);
            }
            (Kind::Array(item), Json::Array(items)) => items.iter().map(|v| (*item, v)).collect(),
            (Kind::Map(item), Json::Object(map)) => map.iter().map(|(_, v)| (*item, v)).collect(),
            (Kind::Record { fields, .. }, Json::Object(members)) => {
                members.iter().try_for_each(|(key, _)| budget.spend_on(key))?;
                fields.iter().try_for_each(|field| budget.spend_on(&field.name))?;
                let given: BTreeMap<_, _> = members.iter().map(|(k, v)| (k, v)).collect();
                let values = fields.iter().map(|field| {
                    Some((field.node, given.get(&field.name).copied().or(field.default.as_ref())?))
                });
                let Some(values) = values.collect() else { return Ok(false) };
                values
            }
            _ => return Ok(false),
        };
        budget.spend(parts.len())?;
        for (id, value) in parts {
            if !self.is_valid_default(id, value, budget)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn validate_name(name: &str) -> Result<()> {
    if name.starts_with(|c: char| c.is_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_alphanumeric() || c == '_')
    {
        return Ok(());
    }
    Err(invalid(format!(
        "{} is not a valid name; use letters, digits and '_', and do not start with a digit",
        quote(name)
    )))
}
