//! The JSON forms of a schema in responses.

use serde_json::{Map, Value, json};

use crate::record::SchemaVersion;

/// An optional part of a response about a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    Subject,
    Version,
    Id,
    /// `ts` and `deleted`.
    Status,
}

pub(crate) const ALL_FIELDS: &[Field] = &[Field::Subject, Field::Version, Field::Id, Field::Status];

/// The GUID and the definition of `schema`, and the given `fields`.
pub(crate) fn schema_json(schema: &SchemaVersion, fields: &[Field]) -> Value {
    let mut object = Map::new();
    let mut put = |name: &str, value: Value| drop(object.insert(name.to_owned(), value));
    for field in fields {
        match field {
            Field::Subject => put("subject", json!(&*schema.subject)),
            Field::Version => put("version", json!(schema.version)),
            Field::Id => put("id", json!(schema.id)),
            Field::Status => {
                put("ts", json!(schema.timestamp_ms));
                put("deleted", json!(schema.deleted));
            }
        }
    }
    let definition = &schema.definition;
    put("guid", json!(schema.guid.to_string()));
    put("schemaType", json!(definition.schema_type));
    if !definition.references.is_empty() {
        put("references", json!(definition.references));
    }
    if let Some(metadata) = &definition.metadata {
        put("metadata", json!(metadata));
    }
    if let Some(rule_set) = &definition.rule_set {
        put("ruleSet", json!(rule_set));
    }
    put("schema", json!(definition.text));
    object.into()
}
