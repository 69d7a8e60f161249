//! A schema as Confluent Schema Registry 8.3 stores it in `_schemas` and returns it over HTTP.
//!
//! The registry assigns GUIDs and the broker validates them, so both use this crate. It does not
//! parse the text of a schema; `services/schemas` does.

mod contract;
pub mod subject;

use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};
use uuid::Uuid;

pub use crate::contract::{Contract, InvalidRule, Metadata, RuleSet};

/// A reference to a version of another subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaReference {
    /// The type name, import path or URL by which the schema uses it.
    pub name: String,
    /// Without a qualifier, the subject is in the context of the referring schema.
    pub subject: String,
    /// The version number, from 1.
    pub version: i32,
}

/// A JSON value that is kept as text, because a tree can take a hundred times the memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JsonText(Arc<str>);

impl JsonText {
    fn new(value: &impl Serialize) -> Self {
        Self(json!(value).to_string().into())
    }

    fn parse<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        serde_json::from_str(&self.0)
    }

    fn value(&self) -> Value {
        self.parse().expect("the text was written from a parsed value")
    }
}

impl Serialize for JsonText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.value().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for JsonText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self::new(&Value::deserialize(deserializer)?))
    }
}

/// Everything that a schema id stands for.
///
/// The metadata and the rules are kept as they were stored. Earlier releases did not validate them,
/// and a schema must stay readable even if they are malformed.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Definition {
    /// `AVRO`, `PROTOBUF`, `JSON`, or a type that another registry has stored.
    #[serde(default = "avro", deserialize_with = "null_as_avro")]
    pub schema_type: String,
    /// The direct references.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<SchemaReference>,
    /// The JSON form of [`Metadata`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<JsonText>,
    /// The JSON form of a [`RuleSet`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule_set: Option<JsonText>,
    /// The schema itself.
    #[serde(rename = "schema")]
    pub text: String,
}

/// The value of a SCHEMA record, and the response of `GET /subjects/{subject}/versions/{version}`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SchemaValue {
    /// The qualified name.
    pub subject: String,
    /// The version number, from 1.
    pub version: i32,
    /// Unique for the definition within the subject's context.
    pub id: i32,
    /// The schema with its references and its contract.
    #[serde(flatten)]
    pub definition: Definition,
    /// Whether the version is soft-deleted.
    #[serde(default, deserialize_with = "null_as_default")]
    pub deleted: bool,
}

/// Contracts are compared as typed values, so the spelling of unset fields makes no difference.
impl PartialEq for Definition {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
            && self.schema_type == other.schema_type
            && self.references == other.references
            && ((&self.metadata, &self.rule_set) == (&other.metadata, &other.rule_set)
                || matches!((self.contract(), other.contract()), (Ok(a), Ok(b)) if a == b))
    }
}

impl Definition {
    /// The size of the schema, its references, metadata and rules, in bytes.
    pub fn size(&self) -> usize {
        let references = self.references.iter().map(|it| 64 + it.name.len() + it.subject.len());
        let contract = [&self.metadata, &self.rule_set].into_iter().flatten().map(|it| it.0.len());
        self.text.len() + references.chain(contract).sum::<usize>()
    }

    /// Parses the metadata and the rules.
    ///
    /// # Errors
    /// One of them has a field of the wrong type, or an unknown rule kind or mode.
    pub fn contract(&self) -> serde_json::Result<Contract> {
        Contract::default().inherit(self)
    }

    /// Replaces the metadata and the rules.
    pub fn set_contract(&mut self, contract: &Contract) {
        self.metadata = contract.metadata.as_ref().map(JsonText::new);
        self.rule_set = contract.rule_set.as_ref().map(JsonText::new);
    }

    /// The parsed metadata. It is empty if the definition has none or if it is malformed.
    pub fn metadata(&self) -> Metadata {
        self.metadata.as_ref().and_then(|it| it.parse().ok()).unwrap_or_default()
    }

    /// Confluent's GUID, followed by that of earlier releases of Corelog, which existing records
    /// may carry. Both are MD5 digests, and they differ only for a schema with a contract.
    pub fn guids(&self) -> [Uuid; 2] {
        let mut digest = md5::Context::new();
        digest.consume(&self.text);
        for reference in &self.references {
            digest.consume(&reference.name);
            digest.consume(&reference.subject);
            digest.consume(reference.version.to_be_bytes());
        }
        let mut legacy = digest.clone();
        for text in [&self.metadata, &self.rule_set].into_iter().flatten() {
            let mut value = text.value();
            value.sort_all_objects();
            legacy.consume(value.to_string());
        }
        match self.contract() {
            Ok(contract) => contract.hash(&mut digest),
            Err(_) => digest = legacy.clone(),
        }
        [digest, legacy].map(|it| Uuid::from_bytes(it.finalize().0))
    }
}

fn avro() -> String {
    "AVRO".to_owned()
}

fn null_as_avro<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_else(avro))
}

fn null_as_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}
