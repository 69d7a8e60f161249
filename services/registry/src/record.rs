//! The records of `_schemas`, in the format of Confluent Schema Registry.
//!
//! Keys are written byte for byte as Confluent writes them, because compaction compares bytes.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use schema_records::{Definition, SchemaValue};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use uuid::Uuid;

/// One version of a subject.
#[derive(Clone, Debug)]
pub(crate) struct SchemaVersion {
    pub(crate) subject: Arc<str>,
    pub(crate) version: i32,
    pub(crate) id: i32,
    /// See [`Definition::guids`].
    pub(crate) guids: [Uuid; 2],
    pub(crate) definition: Arc<Definition>,
    pub(crate) deleted: bool,
    /// The timestamp of its record, in milliseconds since the Unix epoch.
    pub(crate) timestamp_ms: i64,
}

/// The value of a CONFIG record without its `subject`. Unknown fields are preserved.
pub(crate) type Config = Map<String, Value>;

/// Which changes a subject, a context or the registry accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(crate) enum Mode {
    #[default]
    Readwrite,
    Readonly,
    /// Read-only, regardless of the modes of the subjects.
    ReadonlyOverride,
    /// Schemas are registered with given ids, and without a compatibility check.
    Import,
    /// Confluent forwards writes to another registry. Corelog rejects them.
    Forward,
}

/// A decoded record. A `scope` is a subject or a context; the empty scope is `null` in the key.
#[derive(Clone, Debug)]
pub(crate) enum Record {
    Schema(SchemaVersion),
    /// The tombstone of a SCHEMA record: a permanent deletion.
    RemoveSchema {
        subject: Arc<str>,
        version: i32,
    },
    Config {
        scope: String,
        config: Option<Config>,
    },
    Mode {
        scope: String,
        mode: Option<Mode>,
    },
    /// Soft-deletes all versions up to `version`.
    DeleteSubject {
        subject: String,
        version: i32,
    },
    /// Removes the soft-deleted versions in `scope`.
    ClearSubject {
        scope: String,
    },
    Context {
        context: String,
        exists: bool,
    },
    /// The highest id assigned in each context, in the value of a NOOP record, which Confluent
    /// does not read. It outlives the compaction of a permanently deleted schema.
    MaxIds(BTreeMap<String, i32>),
}

#[derive(Deserialize)]
struct Key<'a> {
    #[serde(borrow)]
    keytype: Cow<'a, str>,
    subject: Option<String>,
    version: Option<i32>,
    context: Option<String>,
}

impl SchemaVersion {
    pub(crate) fn tombstone(&self) -> Record {
        Record::RemoveSchema { subject: Arc::clone(&self.subject), version: self.version }
    }
}

impl Record {
    /// Whether applying it can make the state larger by more than a few bytes.
    pub(crate) fn adds_data(&self) -> bool {
        matches!(
            self,
            Self::Schema(SchemaVersion { deleted: false, .. })
                | Self::Config { config: Some(_), .. }
        )
    }

    /// Decodes a record; `None` for one that has no effect here, such as an association.
    pub(crate) fn decode(
        key: &[u8],
        value: Option<&[u8]>,
        timestamp_ms: i64,
    ) -> serde_json::Result<Option<Self>> {
        let Key { keytype, subject, version, context } = serde_json::from_slice(key)?;
        let scope = subject.unwrap_or_default();
        let field = |value: &[u8], name: &str| {
            let mut fields: Config = serde_json::from_slice(value)?;
            serde_json::Result::Ok(fields.remove(name).unwrap_or_default())
        };
        Ok(Some(match (&*keytype, value) {
            ("SCHEMA", Some(value)) => {
                let value: SchemaValue = serde_json::from_slice(value)?;
                Self::Schema(SchemaVersion {
                    subject: value.subject.into(),
                    version: value.version,
                    id: value.id,
                    guids: value.definition.guids(),
                    definition: Arc::new(value.definition),
                    deleted: value.deleted,
                    timestamp_ms,
                })
            }
            ("SCHEMA", None) => {
                Self::RemoveSchema { subject: scope.into(), version: version.unwrap_or_default() }
            }
            ("CONFIG", value) => {
                let mut config: Option<Config> = value.map(serde_json::from_slice).transpose()?;
                config.iter_mut().for_each(|it| it.retain(|k, v| k != "subject" && !v.is_null()));
                Self::Config { scope, config }
            }
            ("MODE", value) => {
                let mode = value.map(|value| serde_json::from_value(field(value, "mode")?));
                Self::Mode { scope, mode: mode.transpose()? }
            }
            ("DELETE_SUBJECT", Some(value)) => {
                let version = serde_json::from_value(field(value, "version")?)?;
                Self::DeleteSubject { subject: scope, version }
            }
            ("CLEAR_SUBJECT", Some(_)) => Self::ClearSubject { scope },
            ("CONTEXT", value) => {
                Self::Context { context: context.unwrap_or_default(), exists: value.is_some() }
            }
            ("NOOP", Some(value)) if !value.is_empty() => {
                Self::MaxIds(serde_json::from_value(field(value, "maxIds")?)?)
            }
            _ => return Ok(None),
        }))
    }

    /// The key and the value; no value is a tombstone.
    pub(crate) fn encode(&self) -> (String, Option<String>) {
        let schema_key = |subject: &str, version: i32| {
            let subject = json!(subject);
            format!(r#"{{"keytype":"SCHEMA","subject":{subject},"version":{version},"magic":1}}"#)
        };
        let scope_key = |keytype: &str, scope: &str| {
            let subject = json!(Some(scope).filter(|it| !it.is_empty()));
            format!(r#"{{"keytype":"{keytype}","subject":{subject},"magic":0}}"#)
        };
        // An object that starts with `subject`, unless the scope is empty.
        let scope_value = |scope: &str, fields: &[(&str, &Value)]| {
            let subject = (!scope.is_empty()).then(|| format!(r#""subject":{}"#, json!(scope)));
            let fields = fields.iter().map(|(name, value)| format!("{}:{value}", json!(name)));
            format!("{{{}}}", subject.into_iter().chain(fields).collect::<Vec<_>>().join(","))
        };
        match self {
            Self::Schema(schema) => {
                let value = SchemaValue {
                    subject: schema.subject.to_string(),
                    version: schema.version,
                    id: schema.id,
                    definition: Definition::clone(&schema.definition),
                    deleted: schema.deleted,
                };
                let value = serde_json::to_string(&value).expect("all map keys are strings");
                (schema_key(&schema.subject, schema.version), Some(value))
            }
            Self::RemoveSchema { subject, version } => (schema_key(subject, *version), None),
            Self::Config { scope, config } => {
                let value = config.as_ref().map(|config| {
                    let fields: Vec<_> = config.iter().map(|(k, v)| (k.as_str(), v)).collect();
                    scope_value(scope, &fields)
                });
                (scope_key("CONFIG", scope), value)
            }
            Self::Mode { scope, mode } => {
                let value = mode.map(|mode| scope_value(scope, &[("mode", &json!(mode))]));
                (scope_key("MODE", scope), value)
            }
            Self::DeleteSubject { subject, version } => {
                let value = scope_value(subject, &[("version", &json!(version))]);
                (scope_key("DELETE_SUBJECT", subject), Some(value))
            }
            Self::ClearSubject { scope } => {
                (scope_key("CLEAR_SUBJECT", scope), Some(scope_value(scope, &[])))
            }
            Self::Context { context, exists } => {
                let fields = format!(r#""tenant":"default","context":{}"#, json!(context));
                let key = format!(r#"{{"keytype":"CONTEXT",{fields},"magic":0}}"#);
                (key, exists.then(|| format!("{{{fields}}}")))
            }
            Self::MaxIds(ids) => {
                let value = json!({ "maxIds": ids }).to_string();
                // Each context has its own key. Earlier releases wrote all contexts under one.
                let contexts: String = ids.keys().map(|it| format!(":{it}:")).collect();
                (scope_key("NOOP", &contexts), Some(value))
            }
        }
    }
}
