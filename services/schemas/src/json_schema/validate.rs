//! Validates records with the `jsonschema` crate, after bounding the work and depth it will need.
//!
//! The crate receives a document generated from the graph, with only local references. It therefore
//! follows exactly the edges that were measured here, and has nothing to fetch.

use serde_json::{Map, Value, json};

use super::pattern::{compile_steps, positions};
use super::{JsonSchema, Keyword, Node, NodeId, ROOT};
use crate::error::{Result, invalid, invalid_data};
use crate::json::Json;
use crate::limits::{MAX_NAME_BYTES, MAX_VALIDATOR_DEPTH, WorkBudget, at_most};

const MAX_REGEX_BYTES: usize = 1 << 20;
/// The limit for all compiled patterns of a schema together.
const MAX_TOTAL_REGEX_BYTES: usize = 16 << 20;
/// A detailed error holds the failure of every alternative, so its memory grows with the work.
const MAX_EXPLAINED_STEPS: usize = 100_000;

/// The positions of a pattern that a search advances by one byte in one step.
const POSITIONS_PER_STEP: usize = 8;

#[derive(Debug)]
pub(super) struct Validator {
    compiled: jsonschema::Validator,
    /// The [`positions`] of the patterns of each node.
    positions: Vec<usize>,
}

#[derive(Clone, Copy)]
enum Height {
    Unknown,
    InProgress,
    Known(usize),
}

impl JsonSchema {
    pub(crate) fn encode(&self, value: &Json, out: &mut Vec<u8>) -> Result<()> {
        let Validator { compiled: validator, positions } =
            self.validator.get_or_init(|| self.compile()).as_ref().map_err(Clone::clone)?;
        let budget = WorkBudget::for_record();
        self.charge(ROOT, value, 0, positions, &budget)?;
        let text = value.to_string();
        let instance: Value =
            serde_json::from_str(&text).map_err(|error| invalid_data("", error))?;
        if budget.spent() > MAX_EXPLAINED_STEPS && !validator.is_valid(&instance) {
            return Err(invalid_data("", "the value does not match the schema"));
        }
        validator
            .validate(&instance)
            .map_err(|error| invalid_data(&error.instance_path().to_string(), error.masked()))?;
        out.extend(text.as_bytes());
        Ok(())
    }

    fn compile(&self) -> Result<Validator> {
        let budget = WorkBudget::new();
        self.height(ROOT, 0, &mut vec![Height::Unknown; self.nodes.len()], &budget)?;
        let mut definitions = Map::new();
        for (id, node) in self.nodes.iter().enumerate() {
            definitions.insert(id.to_string(), node.definition(&budget)?);
        }
        let patterns = self.nodes.iter().flat_map(Node::patterns).count();
        let bytes = MAX_REGEX_BYTES.min(MAX_TOTAL_REGEX_BYTES / patterns.max(1));
        let compiled = jsonschema::options()
            .with_draft(jsonschema::Draft::Draft202012)
            .offline()
            // This engine runs in linear time; it rejects look-around and backreferences.
            .with_pattern_options(
                jsonschema::PatternOptions::regex().size_limit(bytes).dfa_size_limit(bytes),
            )
            .build(&json!({"$ref": "#/$defs/0", "$defs": definitions}))
            .map_err(|error| {
                invalid(format!("the schema cannot be used to validate records: {error}"))
            })?;
        let positions = self.nodes.iter().map(|it| it.patterns().map(positions).sum()).collect();
        Ok(Validator { compiled, positions })
    }

    /// Bounds the longest path without a repeated node, which bounds the recursion of the compiler.
    /// Returns its length from `id`, and whether that length is independent of the path to `id`.
    fn height(
        &self,
        id: NodeId,
        depth: usize,
        heights: &mut [Height],
        budget: &WorkBudget,
    ) -> Result<(usize, bool)> {
        budget.spend(1)?;
        let known = match heights[id] {
            Height::InProgress => return Ok((0, false)),
            Height::Known(height) => Some(height),
            Height::Unknown => None,
        };
        at_most(depth + known.unwrap_or(0), MAX_VALIDATOR_DEPTH, "levels of subschemas")?;
        if let Some(height) = known {
            return Ok((height, true));
        }
        heights[id] = Height::InProgress;
        let node = &self.nodes[id];
        let (mut height, mut is_final) = (0, node.passes() == 1);
        for _ in 0..node.passes() {
            for child in node.keywords.values().flat_map(Keyword::subschemas) {
                let (below, child_is_final) = self.height(child, depth + 1, heights, budget)?;
                height = height.max(below + 1);
                is_final &= child_is_final;
            }
        }
        heights[id] = if is_final { Height::Known(height) } else { Height::Unknown };
        Ok((height, is_final))
    }

    /// Visits every pair of a subschema and a value that validation can visit.
    fn charge(
        &self,
        id: NodeId,
        value: &Json,
        depth: usize,
        positions: &[usize],
        budget: &WorkBudget,
    ) -> Result<()> {
        at_most(depth, MAX_VALIDATOR_DEPTH, "levels of subschemas")?;
        let node = &self.nodes[id];
        let (items, members) = (value.items(), value.members());
        let visit = |id, value: &Json| self.charge(id, value, depth + 1, positions, budget);
        budget.spend(1 + value.as_str().map_or(0, |text| text.len() / 16))?;
        if positions[id] > 0 {
            let names: usize = members.iter().map(|(name, _)| name.len()).sum();
            let searched = names + value.as_str().map_or(0, str::len);
            budget.spend(searched.saturating_mul(positions[id]) / POSITIONS_PER_STEP)?;
        }
        for (&name, keyword) in (0..node.passes()).flat_map(|_| &node.keywords) {
            match (name, keyword) {
                ("uniqueItems" | "enum" | "const", Keyword::Value(expected)) => {
                    budget.spend(expected.weight() / 4 + value.weight())?;
                }
                (_, Keyword::Value(expected)) => budget.spend(expected.weight() / 4)?,
                ("properties", Keyword::Map(ids)) => {
                    budget.spend(members.len() + ids.len() / 16)?;
                    for (key, member) in members {
                        ids.get(key).map_or(Ok(()), |&id| visit(id, member))?;
                    }
                }
                ("prefixItems", Keyword::List(ids)) => {
                    ids.iter().zip(items).try_for_each(|(&id, item)| visit(id, item))?;
                }
                _ => {
                    for id in keyword.subschemas() {
                        budget.spend(1)?;
                        match name {
                            "items" | "contains" | "unevaluatedItems" => {
                                items.iter().try_for_each(|item| visit(id, item))?;
                            }
                            "propertyNames" => {
                                members
                                    .iter()
                                    .try_for_each(|it| visit(id, &it.0.as_str().into()))?;
                            }
                            "patternProperties"
                            | "additionalProperties"
                            | "unevaluatedProperties" => {
                                for (key, member) in members {
                                    budget.spend_on(key)?;
                                    visit(id, member)?;
                                }
                            }
                            _ => visit(id, value)?,
                        }
                    }
                }
            }
        }
        Ok(())
    }
}

impl Node {
    fn patterns(&self) -> impl Iterator<Item = &str> {
        let names = self.map("patternProperties").keys().map(String::as_str);
        names.chain(self.value("pattern").and_then(Json::as_str))
    }

    /// `unevaluatedProperties` and `unevaluatedItems` apply their sibling keywords again.
    fn passes(&self) -> usize {
        1 + usize::from(self.has("unevaluatedProperties"))
            + usize::from(self.has("unevaluatedItems"))
    }

    /// This node in draft 2020-12, with each subschema replaced by a reference.
    fn definition(&self, budget: &WorkBudget) -> Result<Value> {
        if let Some(constant) = self.constant {
            return Ok(constant.into());
        }
        for pattern in self.patterns() {
            at_most(pattern.len(), 4 * MAX_NAME_BYTES, "bytes in a pattern")?;
            budget.spend(compile_steps(pattern))?;
        }
        budget.spend(64)?;
        let pointer = |id: &NodeId| format!("#/$defs/{id}");
        let reference = |id: &NodeId| json!({"$ref": pointer(id)});
        let mut object = Map::new();
        for (&name, keyword) in &self.keywords {
            let value = match keyword {
                Keyword::Value(value) => {
                    serde_json::from_str(&value.to_string()).map_err(invalid)?
                }
                Keyword::Schema(id) if name == "$ref" => pointer(id).into(),
                Keyword::Schema(id) => reference(id),
                Keyword::List(ids) => ids.iter().map(reference).collect(),
                Keyword::Map(ids) => {
                    ids.iter().map(|(key, id)| (key.clone(), reference(id))).collect()
                }
            };
            object.insert(name.to_owned(), value);
        }
        // In draft 4, a boolean makes the ordinary limit exclusive.
        for (exclusive, ordinary) in
            [("exclusiveMinimum", "minimum"), ("exclusiveMaximum", "maximum")]
        {
            if let Some(&Value::Bool(is_exclusive)) = object.get(exclusive) {
                object.remove(exclusive);
                if is_exclusive && let Some(limit) = object.remove(ordinary) {
                    object.insert(exclusive.to_owned(), limit);
                }
            }
        }
        Ok(object.into())
    }
}
