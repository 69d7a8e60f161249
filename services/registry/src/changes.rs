//! Deletions and changes of configs and modes. Each function validates a request against the state
//! and returns the records that carry it out.

use serde_json::{Value, json};
use service_http::ApiError;
use service_schemas::CompatibilityLevel;

use crate::error::{INVALID_CONFIG, Result, error, subject_not_found};
use crate::record::{Config, Mode, Record, SchemaVersion};
use crate::state::{State, Stored, VersionSelector};
use crate::subject::context_scope;

/// Settings of Confluent that have no effect here, and are rejected for that reason.
const UNSUPPORTED_CONFIGS: [&str; 10] = [
    "alias",
    "aliasForDeks",
    "compatibilityGroup",
    "compatibilityPolicy",
    "defaultMetadata",
    "defaultRuleSet",
    "overrideMetadata",
    "overrideRuleSet",
    "validateFields",
    "validateRules",
];

/// A validated change. Without records, the state already satisfies the request.
pub(crate) struct Change {
    pub(crate) records: Vec<Record>,
    pub(crate) response: Value,
}

/// Returns the mode of `scope`, or fails with 42205 if the mode allows no changes.
pub(crate) fn require_writable(state: &State, scope: &str) -> Result<Mode> {
    match state.effective_mode(scope) {
        mode @ (Mode::Readwrite | Mode::Import) => Ok(mode),
        mode => Err(error!(NOT_PERMITTED, "Changes are not permitted in mode {}.", json!(mode))),
    }
}

pub(crate) fn delete_version(
    state: &State,
    subject: &str,
    selector: VersionSelector,
    permanent: bool,
) -> Result<Change> {
    let schema =
        state.version(subject, selector, permanent || selector != VersionSelector::Latest)?;
    let version = schema.version;
    require_writable(state, subject)?;
    if schema.deleted && !permanent {
        return Err(error!(
            VERSION_SOFT_DELETED,
            "Version {version} of '{subject}' is soft-deleted; set permanent=true to remove it."
        ));
    }
    if permanent && !schema.deleted {
        return Err(error!(
            VERSION_NOT_SOFT_DELETED,
            "Version {version} of '{subject}' must be soft-deleted before it is removed."
        ));
    }
    if let Some(referrer) = state.referrers(schema, false).next() {
        return Err(still_referenced(schema, referrer));
    }
    let records = if permanent {
        remove(state, subject, &[schema])
    } else {
        vec![Record::Schema(SchemaVersion { deleted: true, ..SchemaVersion::clone(schema) })]
    };
    Ok(Change { records, response: json!(version) })
}

pub(crate) fn delete_subject(state: &State, subject: &str, permanent: bool) -> Result<Change> {
    let latest = state.version(subject, VersionSelector::Latest, true)?.version;
    require_writable(state, subject)?;
    let is_live = state.versions(subject, false).next().is_some();
    if !is_live && !permanent {
        return Err(error!(
            SUBJECT_SOFT_DELETED,
            "Subject '{subject}' is soft-deleted; set permanent=true to remove it."
        ));
    }
    if is_live && permanent {
        return Err(error!(
            SUBJECT_NOT_SOFT_DELETED,
            "Subject '{subject}' must be soft-deleted before it is removed."
        ));
    }
    let mut versions: Vec<_> = state.versions(subject, permanent).collect();
    for schema in &versions {
        if let Some(referrer) = state.referrers(schema, false).find(|it| &*it.subject != subject) {
            return Err(still_referenced(schema, referrer));
        }
    }
    let response = versions.iter().map(|it| it.version).collect();
    versions.reverse();
    let records = if permanent {
        remove(state, subject, &versions)
    } else {
        vec![Record::DeleteSubject { subject: subject.to_owned(), version: latest }]
    };
    Ok(Change { records, response })
}

/// Removes `versions`. The config and the mode of a subject are removed with its last version.
fn remove(state: &State, subject: &str, versions: &[&Stored]) -> Vec<Record> {
    let mut records = state.removal(versions);
    if versions.len() == state.versions(subject, true).count() {
        if state.modes.contains_key(subject) {
            records.push(Record::Mode { scope: subject.to_owned(), mode: None });
        }
        if state.configs.contains_key(subject) {
            records.push(Record::Config { scope: subject.to_owned(), config: None });
        }
    }
    records
}

fn still_referenced(schema: &SchemaVersion, referrer: &SchemaVersion) -> ApiError {
    let SchemaVersion { subject, version, .. } = schema;
    let id = referrer.id;
    error!(STILL_REFERENCED, "Version {version} of '{subject}' is referenced by schema {id}.")
}

/// Merges `request`, the body of `PUT /config`, into the config of `scope`.
pub(crate) fn set_config(state: &State, scope: &str, request: &Config) -> Result<Change> {
    let field = |name: &str| request.get(name).filter(|it| !it.is_null());
    let is_set = |name: &&str| field(name).is_some_and(|it| *it != false && *it != "");
    if let Some(name) = UNSUPPORTED_CONFIGS.into_iter().find(is_set) {
        return Err(error!(INVALID_CONFIG, "The setting {name} is not supported."));
    }
    let mut config = state.configs.get(scope).cloned().unwrap_or_default();
    let mut response = Config::new();
    if let Some(level) = field("compatibility") {
        let level = level.as_str().unwrap_or_default().parse::<CompatibilityLevel>();
        let level = json!(level.map_err(|error| ApiError::new(INVALID_CONFIG, error))?.as_str());
        config.insert("compatibilityLevel".to_owned(), level.clone());
        response.insert("compatibility".to_owned(), level);
    }
    if let Some(normalize) = field("normalize") {
        if !normalize.is_boolean() {
            return Err(error!(INVALID_CONFIG, "The setting normalize must be true or false."));
        }
        config.insert("normalize".to_owned(), normalize.clone());
        response.insert("normalize".to_owned(), normalize.clone());
    }
    if response.is_empty() {
        return Err(error!(
            INVALID_CONFIG,
            "The request sets neither compatibility nor normalize."
        ));
    }
    require_writable(state, scope)?;
    let is_changed = state.configs.get(scope) != Some(&config);
    let record =
        is_changed.then(|| Record::Config { scope: scope.to_owned(), config: Some(config) });
    Ok(Change { records: record.into_iter().collect(), response: response.into() })
}

pub(crate) fn delete_config(state: &State, scope: &str) -> Result<Change> {
    let exists = state.configs.contains_key(scope);
    if !exists && !scope.is_empty() {
        return Err(subject_not_found(scope));
    }
    require_writable(state, scope)?;
    let record = exists.then(|| Record::Config { scope: scope.to_owned(), config: None });
    Ok(Change {
        records: record.into_iter().collect(),
        response: state.effective_config(scope).into(),
    })
}

/// Sets the mode of `scope` to the one in `request`, the body of `PUT /mode`.
pub(crate) fn set_mode(
    state: &State,
    scope: &str,
    request: &Config,
    force: bool,
) -> Result<Change> {
    let name = request.get("mode").and_then(Value::as_str).unwrap_or_default().to_ascii_uppercase();
    let Ok(mode) = serde_json::from_value::<Mode>(json!(name)) else {
        return Err(error!(
            INVALID_MODE,
            "The mode must be READWRITE, READONLY, READONLY_OVERRIDE, IMPORT or FORWARD."
        ));
    };
    let mut records = Vec::new();
    if mode == Mode::Import && state.effective_mode(scope) != Mode::Import && !force {
        let existing: Vec<_> = state.in_scope(scope).collect();
        if existing.iter().any(|it| !it.deleted) {
            return Err(error!(
                NOT_PERMITTED,
                "Cannot import because schemas exist; delete them or set force=true."
            ));
        }
        // CLEAR_SUBJECT alone would depend on DELETE_SUBJECT records that compaction can replace.
        records = state.removal(&existing);
        records.push(Record::ClearSubject { scope: scope.to_owned() });
    }
    records.push(Record::Mode { scope: scope.to_owned(), mode: Some(mode) });
    Ok(Change { records, response: json!({ "mode": mode }) })
}

/// If `recursive` is set and `scope` is a context, also deletes the modes of its subjects.
pub(crate) fn delete_mode(state: &State, scope: &str, recursive: bool) -> Result<Change> {
    let response = match state.modes.get(scope) {
        Some(mode) => json!({ "mode": mode }),
        None if recursive => json!({}),
        None => return Err(subject_not_found(scope)),
    };
    let is_deleted = |it: &&String| *it == scope || recursive && context_scope(it) == scope;
    let deleted = state.modes.keys().filter(is_deleted).cloned();
    Ok(Change {
        records: deleted.map(|scope| Record::Mode { scope, mode: None }).collect(),
        response,
    })
}
