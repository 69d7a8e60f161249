//! JSON Schema. All drafts are loaded into one graph that uses the keywords of draft 2020-12 and in
//! which every `$ref` is resolved.

mod compare;
mod load;
mod matching;
mod pattern;
mod sample;
mod shape;
pub(crate) mod typed;
mod validate;

use std::collections::BTreeMap;
use std::sync::OnceLock;

use crate::error::Result;
use crate::json::Json;

/// Index into `JsonSchema::nodes`.
type NodeId = usize;

const ROOT: NodeId = 0;

#[derive(Debug)]
pub(crate) struct JsonSchema {
    document: Json,
    nodes: Vec<Node>,
    /// Compiled when the first record is encoded; the registry itself never needs it.
    validator: OnceLock<Result<validate::Validator>>,
}

/// A schema or subschema.
#[derive(Debug, Default)]
struct Node {
    /// Set for the schemas `true` and `false`.
    constant: Option<bool>,
    has_default: bool,
    /// Kafka Connect marks binary values, whose JSON type has varied between its releases.
    is_connect_bytes: bool,
    /// `additionalItems` without a tuple. It has no effect, but Confluent's registry compares it.
    unused_additional_items: Option<NodeId>,
    keywords: BTreeMap<&'static str, Keyword>,
}

#[derive(Debug)]
enum Keyword {
    Value(Json),
    Schema(NodeId),
    List(Vec<NodeId>),
    Map(BTreeMap<String, NodeId>),
}

impl JsonSchema {
    pub(crate) fn print(&self, normalize: bool) -> String {
        if normalize { self.document.sorted().to_string() } else { self.document.to_string() }
    }
}

impl Node {
    fn has(&self, keyword: &str) -> bool {
        self.keywords.contains_key(keyword)
    }

    fn value(&self, keyword: &str) -> Option<&Json> {
        if let Keyword::Value(value) = self.keywords.get(keyword)? { Some(value) } else { None }
    }

    fn schema(&self, keyword: &str) -> Option<NodeId> {
        if let Keyword::Schema(id) = self.keywords.get(keyword)? { Some(*id) } else { None }
    }

    fn list(&self, keyword: &str) -> &[NodeId] {
        if let Some(Keyword::List(ids)) = self.keywords.get(keyword) { ids } else { &[] }
    }

    fn map(&self, keyword: &str) -> &BTreeMap<String, NodeId> {
        static EMPTY: BTreeMap<String, NodeId> = BTreeMap::new();
        if let Some(Keyword::Map(ids)) = self.keywords.get(keyword) { ids } else { &EMPTY }
    }
}

impl Keyword {
    fn subschemas(&self) -> Vec<NodeId> {
        match self {
            Self::Value(_) => Vec::new(),
            Self::Schema(id) => vec![*id],
            Self::List(ids) => ids.clone(),
            Self::Map(ids) => ids.values().copied().collect(),
        }
    }
}
