//! Splits a JSON Schema into the groups of keywords that are compared with each other.
//!
//! Confluent's registry treats a schema with several groups as an implicit `allOf`, and a list of
//! types as an implicit `anyOf`. For example, `{"type": "string", "enum": ["a"]}` is the `allOf` of
//! a string and an enum. Its results depend on this, so the comparison uses the same structure.

use std::collections::BTreeSet;

use super::{JsonSchema, Node, NodeId};
use crate::error::Result;
use crate::json::Json;
use crate::limits::{MAX_TRAVERSAL_DEPTH, WorkBudget, at_most};

pub(super) const TYPES: [&str; 7] =
    ["null", "boolean", "integer", "number", "string", "array", "object"];

/// The keywords that imply a group even if `type` does not name it.
const IMPLIED: [(Group, &[&str]); 9] = [
    (Group::Enum, &["enum"]),
    (Group::Const, &["const"]),
    (Group::Not, &["not"]),
    (Group::Conditional, &["if", "then", "else"]),
    (Group::Reference, &["$ref"]),
    (Group::Number, &["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"]),
    (Group::String, &["minLength", "maxLength", "pattern", "format"]),
    (
        Group::Array,
        &[
            "items",
            "prefixItems",
            "minItems",
            "maxItems",
            "uniqueItems",
            "contains",
            "unevaluatedItems",
        ],
    ),
    (
        Group::Object,
        &[
            "properties",
            "required",
            "minProperties",
            "maxProperties",
            "dependentRequired",
            "dependentSchemas",
            "patternProperties",
            "additionalProperties",
            "unevaluatedProperties",
            "propertyNames",
        ],
    ),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Group {
    /// Accepts every value.
    Any,
    /// Accepts no value.
    Nothing,
    Null,
    Boolean,
    Integer,
    Number,
    String,
    Array,
    Object,
    Enum,
    Const,
    Not,
    Conditional,
    Reference,
    AllOf,
    AnyOf,
    OneOf,
    /// An array under `type`.
    TypeList,
    /// Several groups in one schema.
    Several,
}

/// One group of keywords in one node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shape {
    pub(super) node: NodeId,
    pub(super) group: Group,
}

impl Shape {
    /// A number that is unique within the schema.
    pub(super) fn id(self) -> usize {
        self.node * (Group::Several as usize + 1) + self.group as usize
    }
}

impl Group {
    fn of_type(name: &Json) -> Self {
        match name.as_str() {
            Some("null") => Self::Null,
            Some("boolean") => Self::Boolean,
            Some("integer") => Self::Integer,
            Some("number") => Self::Number,
            Some("string") => Self::String,
            Some("array") => Self::Array,
            Some("object") => Self::Object,
            _ => Self::TypeList,
        }
    }

    /// Groups are compared keyword by keyword only if their families are equal.
    pub(super) fn family(self) -> Self {
        match self {
            Self::Integer => Self::Number,
            Self::TypeList => Self::AnyOf,
            Self::Several => Self::AllOf,
            other => other,
        }
    }

    pub(super) fn is_combination(self) -> bool {
        matches!(self.family(), Self::AllOf | Self::AnyOf | Self::OneOf)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Any => "any value",
            Self::Nothing => "no value",
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::String => "string",
            Self::Array => "array",
            Self::Object => "object",
            Self::Enum => "enum",
            Self::Const => "const",
            Self::Not => "not",
            Self::Conditional => "if",
            Self::Reference => "$ref",
            Self::AllOf => "allOf",
            Self::AnyOf => "anyOf",
            Self::OneOf => "oneOf",
            Self::TypeList => "a list of types",
            Self::Several => "a combination of keywords",
        }
    }
}

impl Node {
    fn listed_types(&self) -> BTreeSet<Group> {
        self.value("type").map_or(&[][..], Json::items).iter().map(Group::of_type).collect()
    }

    fn groups(&self) -> Vec<Group> {
        let mut groups: Vec<_> = self.value("type").map(Group::of_type).into_iter().collect();
        let typed: Vec<_> =
            self.listed_types().iter().chain(&groups).map(|group| group.family()).collect();
        for (group, keywords) in IMPLIED {
            let is_implied = keywords.iter().any(|keyword| self.has(keyword))
                || group == Group::Array && self.unused_additional_items.is_some();
            if is_implied && !typed.contains(&group) {
                groups.push(group);
            }
        }
        let combinations = [Group::AllOf, Group::AnyOf, Group::OneOf];
        groups.extend(combinations.into_iter().filter(|group| self.has(group.name())));
        groups
    }

    fn charge_for_groups(&self, budget: &WorkBudget) -> Result<()> {
        budget.spend(4 + self.value("type").map_or(0, Json::weight))
    }
}

impl JsonSchema {
    /// The shape of a whole node, after following `$ref`.
    pub(super) fn shape(&self, mut id: NodeId, budget: &WorkBudget) -> Result<Shape> {
        let mut followed = 0;
        loop {
            let node = &self.nodes[id];
            node.charge_for_groups(budget)?;
            let group = match (&node.groups()[..], node.schema("$ref")) {
                ([_], Some(target)) => {
                    followed += 1;
                    at_most(followed, MAX_TRAVERSAL_DEPTH, "consecutive $ref")?;
                    id = target;
                    continue;
                }
                ([], _) if node.constant == Some(false) => Group::Nothing,
                ([], _) => Group::Any,
                ([group], _) => *group,
                _ => Group::Several,
            };
            return Ok(Shape { node: id, group });
        }
    }

    /// The distinct members of a combination; empty for any other shape.
    pub(super) fn members(&self, shape: Shape, budget: &WorkBudget) -> Result<Vec<Shape>> {
        let node = &self.nodes[shape.node];
        node.charge_for_groups(budget)?;
        let of_group = |group| match (group, node.schema("$ref")) {
            (Group::Reference, Some(target)) => self.shape(target, budget),
            _ => Ok(Shape { node: shape.node, group }),
        };
        let members: Result<BTreeSet<_>> = match shape.group {
            Group::Several => node.groups().into_iter().map(of_group).collect(),
            Group::TypeList => node.listed_types().into_iter().map(of_group).collect(),
            group => node.list(group.name()).iter().map(|&id| self.shape(id, budget)).collect(),
        };
        Ok(members?.into_iter().collect())
    }
}
