//! Applies the records of `_schemas`, in Confluent Schema Registry's format, to the set of valid
//! ids. Schemas are not parsed.

use std::sync::Arc;

use protocol::schema_id::SchemaId;
use schema_records::SchemaValue;
use schema_records::subject::{DEFAULT_CONTEXT, qualify};
use serde::Deserialize;

use crate::shard::schema_ids::{Subject, Subjects};

#[derive(Deserialize)]
struct Key {
    keytype: String,
    subject: Option<String>,
    #[serde(default)]
    version: i32,
}

#[derive(Deserialize)]
struct ConfigValue {
    alias: Option<String>,
}

#[derive(Deserialize)]
struct DeleteSubjectValue {
    version: i32,
}

/// Applies one record; a `value` of `None` is a tombstone. A malformed record changes nothing.
pub(super) fn apply(
    subjects: &mut Subjects,
    key: &[u8],
    value: Option<&[u8]>,
) -> serde_json::Result<()> {
    let Key { keytype, subject, version } = serde_json::from_slice(key)?;
    let Some(subject) = subject else {
        return Ok(());
    };
    match (keytype.as_str(), value) {
        ("SCHEMA", value) => {
            let schema: Option<SchemaValue> = value.map(serde_json::from_slice).transpose()?;
            let schema = schema.filter(|it| !it.deleted);
            let ids = schema.map(|it| {
                let [guid, legacy] =
                    it.definition.guids().map(|it| SchemaId::Guid(it.into_bytes()));
                [SchemaId::Number(it.id), guid, legacy]
            });
            update(subjects, &subject, |it| match ids {
                Some(ids) => drop(it.versions.insert(version, ids)),
                None => drop(it.versions.remove(&version)),
            });
        }
        ("CONFIG", value) => {
            let config: Option<ConfigValue> = value.map(serde_json::from_slice).transpose()?;
            let alias = config.and_then(|it| it.alias).filter(|it| !it.is_empty());
            update(subjects, &subject, |it| {
                it.alias = alias.map(|it| qualify(DEFAULT_CONTEXT, &it));
            });
        }
        ("DELETE_SUBJECT", Some(value)) => {
            let DeleteSubjectValue { version: last } = serde_json::from_slice(value)?;
            update(subjects, &subject, |it| it.versions.retain(|version, _| *version > last));
        }
        _ => {}
    }
    Ok(())
}

fn update(subjects: &mut Subjects, subject: &str, change: impl FnOnce(&mut Subject)) {
    let subjects = Arc::make_mut(subjects);
    let entry = Arc::make_mut(subjects.entry(subject.into()).or_default());
    change(entry);
    if entry.versions.is_empty() && entry.alias.is_none() {
        subjects.remove(subject);
    }
}
