//! The JSON forms of a schema in responses.

use schema_records::{JsonText, SchemaReference};
use serde::Serialize;
use serde_json::{Value, json};

use crate::record::SchemaVersion;

/// An optional part of a response about a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    Subject,
    Version,
    Id,
    /// `ts` and `deleted`.
    Status,
    /// `maxId`, which the caller of [`SchemaResponse::new`] fills in.
    MaxId,
}

/// A value of the parameter `format`. Each applies to one schema type, and leaves the others as is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// Avro with its references written inline.
    Resolved,
    /// A Protobuf descriptor in base64.
    Serialized,
}

impl Format {
    pub(crate) fn applies_to(self, schema: &SchemaVersion) -> bool {
        match self {
            Self::Resolved => schema.definition.schema_type == "AVRO",
            Self::Serialized => schema.definition.schema_type == "PROTOBUF",
        }
    }
}

pub(crate) const ALL_FIELDS: &[Field] = &[Field::Subject, Field::Version, Field::Id, Field::Status];

/// A schema in a response. It borrows the text, to keep lookups by id cheap.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SchemaResponse<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<i32>,
    guid: String,
    schema_type: &'a str,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    pub(crate) references: &'a [SchemaReference],
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<&'a JsonText>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rule_set: Option<&'a JsonText>,
    pub(crate) schema: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    ts: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) max_id: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) aliases: Option<&'a Vec<String>>,
}

impl<'a> SchemaResponse<'a> {
    /// The GUID and the definition of `schema`, and the given `fields`.
    pub(crate) fn new(schema: &'a SchemaVersion, fields: &[Field]) -> Self {
        let (definition, has_status) = (&schema.definition, fields.contains(&Field::Status));
        Self {
            subject: fields.contains(&Field::Subject).then_some(&schema.subject),
            version: fields.contains(&Field::Version).then_some(schema.version),
            id: fields.contains(&Field::Id).then_some(schema.id),
            guid: schema.guids[0].to_string(),
            schema_type: &definition.schema_type,
            references: &definition.references,
            metadata: definition.metadata.as_ref(),
            rule_set: definition.rule_set.as_ref(),
            schema: &definition.text,
            ts: has_status.then_some(schema.timestamp_ms),
            deleted: has_status.then_some(schema.deleted),
            max_id: None,
            aliases: None,
        }
    }
}

/// A [`SchemaResponse`] as a JSON value.
pub(crate) fn schema_json(schema: &SchemaVersion, fields: &[Field]) -> Value {
    json!(SchemaResponse::new(schema, fields))
}
