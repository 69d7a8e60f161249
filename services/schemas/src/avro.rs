//! Avro schemas, with the behavior of Apache Avro 1.12.2 for Java. Like the specification and
//! earlier releases, the parser also accepts a named type as `{"type": "Name"}`.

mod compare;
mod data;
pub(crate) mod logical;
mod parse;
mod print;
pub(crate) mod typed;
mod validate;

use crate::json::{Json, Members};

/// Index into `AvroSchema::nodes`. All uses of a named type resolve to the same node.
type NodeId = usize;

#[derive(Debug)]
pub(crate) struct AvroSchema {
    nodes: Vec<Node>,
    root: NodeId,
    /// The top-level types of the references. They are printed by name.
    referenced: Vec<NodeId>,
    /// The nodes before this one belong to references.
    first_own: NodeId,
}

#[derive(Clone, Debug, PartialEq)]
struct Node {
    kind: Kind,
    /// Present for records, enums and fixed types.
    named: Option<Named>,
    /// Attributes that the specification does not reserve, including `logicalType`.
    properties: Members,
}

#[derive(Clone, Debug, PartialEq)]
enum Kind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Array(NodeId),
    Map(NodeId),
    Union(Vec<NodeId>),
    Fixed(usize),
    Enum {
        symbols: Vec<String>,
        default: Option<String>,
    },
    Record {
        fields: Vec<Field>,
        is_error: bool,
    },
    /// A full name that is used before its definition. Unreachable once parsing is complete.
    Forward(String),
}

#[derive(Clone, Debug, PartialEq)]
struct Named {
    /// The full name, including the namespace.
    name: String,
    doc: Option<String>,
    /// Full names.
    aliases: Vec<String>,
}

#[derive(Clone, Debug, PartialEq)]
struct Field {
    name: String,
    node: NodeId,
    doc: Option<String>,
    default: Option<Json>,
    /// In lower case; absent if ascending.
    order: Option<String>,
    aliases: Vec<String>,
    properties: Members,
}

const PRIMITIVES: [Kind; 8] = [
    Kind::Null,
    Kind::Boolean,
    Kind::Int,
    Kind::Long,
    Kind::Float,
    Kind::Double,
    Kind::Bytes,
    Kind::String,
];

impl Kind {
    fn keyword(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Int => "int",
            Self::Long => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::Bytes => "bytes",
            Self::String => "string",
            Self::Array(_) => "array",
            Self::Map(_) => "map",
            Self::Union(_) => "union",
            Self::Fixed(_) => "fixed",
            Self::Enum { .. } => "enum",
            Self::Record { is_error: true, .. } => "error",
            Self::Record { .. } | Self::Forward(_) => "record",
        }
    }
}

impl Node {
    /// The name that identifies this type in a union.
    fn full_name(&self) -> &str {
        self.named.as_ref().map_or(self.kind.keyword(), |named| &named.name)
    }
}

/// Splits a full name into the namespace, which may be empty, and the simple name.
fn split_name(full_name: &str) -> (&str, &str) {
    full_name.rsplit_once('.').unwrap_or(("", full_name))
}

/// Whether `text` is the JSON string for a floating-point value that is not a JSON number.
fn is_non_finite(text: &str) -> bool {
    matches!(text, "NaN" | "Infinity" | "-Infinity")
}
