//! Applies the records of `_schemas`, in Confluent Schema Registry's format, to the set of valid
//! ids. Schemas are not parsed.

use std::sync::Arc;

use protocol::schema_id::SchemaId;
use serde::Deserialize;
use serde_json::Value;

use crate::shard::schema_ids::{Subjects, Versions};

#[derive(Deserialize)]
struct Key {
    keytype: String,
    subject: Option<String>,
    #[serde(default)]
    version: i32,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SchemaValue {
    id: i32,
    schema: String,
    references: Option<Vec<Reference>>,
    metadata: Option<Value>,
    rule_set: Option<Value>,
    #[serde(default)]
    deleted: bool,
}

#[derive(Deserialize)]
struct Reference {
    name: String,
    subject: String,
    version: i32,
}

#[derive(Deserialize)]
struct DeleteSubjectValue {
    version: i32,
}

impl SchemaValue {
    /// The GUID is not stored. This must match `Definition::guid` in `services/registry`.
    fn guid(self) -> [u8; 16] {
        let mut digest = md5::Context::new();
        digest.consume(&self.schema);
        for reference in self.references.iter().flatten() {
            digest.consume(&reference.name);
            digest.consume(&reference.subject);
            digest.consume(reference.version.to_be_bytes());
        }
        for mut value in [self.metadata, self.rule_set].into_iter().flatten() {
            value.sort_all_objects();
            digest.consume(value.to_string());
        }
        digest.finalize().0
    }
}

/// Applies one record; a `value` of `None` is a tombstone. A malformed record changes nothing.
pub(super) fn apply(
    subjects: &mut Subjects,
    key: &[u8],
    value: Option<&[u8]>,
) -> serde_json::Result<()> {
    let Key { keytype, subject, version } = serde_json::from_slice(key)?;
    let Some(subject) = subject.filter(|it| it.ends_with("-key") || it.ends_with("-value")) else {
        return Ok(());
    };
    match (keytype.as_str(), value) {
        ("SCHEMA", value) => {
            let schema: Option<SchemaValue> = value.map(serde_json::from_slice).transpose()?;
            let schema = schema.filter(|it| !it.deleted);
            let ids = schema.map(|it| [SchemaId::Number(it.id), SchemaId::Guid(it.guid())]);
            update(subjects, &subject, |versions| match ids {
                Some(ids) => drop(versions.insert(version, ids)),
                None => drop(versions.remove(&version)),
            });
        }
        ("DELETE_SUBJECT", Some(value)) => {
            let DeleteSubjectValue { version: last } = serde_json::from_slice(value)?;
            update(subjects, &subject, |versions| versions.retain(|version, _| *version > last));
        }
        _ => {}
    }
    Ok(())
}

fn update(subjects: &mut Subjects, subject: &str, change: impl FnOnce(&mut Versions)) {
    let subjects = Arc::make_mut(subjects);
    let versions = Arc::make_mut(subjects.entry(subject.into()).or_default());
    change(versions);
    if versions.is_empty() {
        subjects.remove(subject);
    }
}
