//! New versions, deletions and changes of modes. Each function validates a request against the
//! state and returns the records that carry it out.

use std::collections::BTreeSet;
use std::sync::Arc;

use schema_records::{Contract, Definition};
use serde_json::{Value, json};
use service_http::ApiError;

use crate::error::{Result, error, subject_not_found};
use crate::record::{Config, Mode, Record, SchemaVersion};
use crate::response::{Field, schema_json};
use crate::state::{State, Stored, VersionSelector};
use crate::subject::{self, DEFAULT_CONTEXT, context_scope};

/// A validated change. Without records, the state already satisfies the request.
pub(crate) struct Change {
    pub(crate) records: Vec<Record>,
    pub(crate) response: Value,
}

/// Returns the mode of `scope`, or fails with 42205 if the mode allows no changes.
pub(crate) fn require_writable(state: &State, scope: &str) -> Result<Mode> {
    match state.effective_mode(scope) {
        mode @ (Mode::Readwrite | Mode::Import) => Ok(mode),
        mode => {
            let scopes = [scope, &context_scope(scope), subject::GLOBAL_SCOPE];
            let origin =
                scopes.into_iter().find(|it| state.modes.get(*it) == Some(&mode)).unwrap_or(scope);
            let mode = json!(mode);
            Err(error!(
                NOT_PERMITTED,
                "Changes are not permitted, because /mode/{origin} is {mode}."
            ))
        }
    }
}

/// The number of the next version of `subject`.
pub(crate) fn next_version(state: &State, subject: &str) -> Result<i32> {
    let latest = state.versions(subject, true).next_back().map_or(0, |it| it.version);
    latest.checked_add(1).ok_or_else(|| error!(NOT_PERMITTED, "The largest version is in use."))
}

/// Adds a valid, new `definition`. Only an import has an `id`, and may choose any `version`.
pub(crate) fn add_version(
    state: &State,
    subject: &str,
    definition: Arc<Definition>,
    id: Option<i32>,
    version: Option<i32>,
) -> Result<Change> {
    let version = match (version, id) {
        (Some(version), Some(_)) => version,
        _ => match next_version(state, subject)? {
            next if version.is_none_or(|it| it == next) => next,
            next => return Err(error!(INVALID_SCHEMA, "The next version is {next}.")),
        },
    };
    let (context, guids) = (subject::split(subject).0, definition.guids());
    // Otherwise a consumer that resolves the GUID could get the schema of another subject.
    let contract = |it: &Definition| it.contract().ok().map(Contract::without_empty_parts);
    if state.with_guid(guids[0]).next().is_some_and(|it| {
        let other = &it.definition;
        other.text != definition.text
            || other.references != definition.references
            || contract(other) != contract(&definition)
    }) {
        return Err(error!(
            NOT_PERMITTED,
            "A different schema or contract has the same GUID. Add a metadata property."
        ));
    }
    let is_same =
        |it: &&Stored| subject::split(&it.subject).0 == context && it.definition == definition;
    // Records may carry ids that their producers found under this name in another context.
    let others = state.with_same_name(subject);
    let is_unambiguous = |id: &i32| {
        others
            .iter()
            .filter_map(|it| state.latest_with_id(it, *id))
            .all(|it| it.definition == definition)
    };
    let shared = state.with_guid(guids[0]).filter(is_same).map(|it| it.id);
    let unused = (state.max_id(context)..i32::MAX).map(|it| it + 1);
    let id = id.or_else(|| shared.chain(unused).find(is_unambiguous));
    let id = id.ok_or_else(|| error!(NOT_PERMITTED, "The largest id is in use."))?;
    if !state.with_id(context, id).all(|it| is_same(&it)) {
        return Err(error!(NOT_PERMITTED, "The id {id} belongs to another schema."));
    }
    if state.versions(subject, true).any(|it| it.version == version && it.id != id) {
        return Err(error!(NOT_PERMITTED, "Version {version} belongs to another schema."));
    }

    let mut records = Vec::new();
    if !state.contexts().contains(context) {
        records.push(Record::Context { context: context.to_owned(), exists: true });
    }
    // The new version replaces soft-deleted versions of the same schema, unless a schema that
    // is still readable by its id depends on them.
    let replaced =
        state.versions(subject, true).filter(|it| it.deleted && it.id == id && it.guids == guids);
    let replaced = replaced.filter(|it| it.version < version && !state.is_referenced(it));
    records.extend(replaced.map(|it| it.tombstone()));
    let subject = subject.into();
    let schema =
        SchemaVersion { subject, version, id, guids, definition, deleted: false, timestamp_ms: 0 };
    let response = schema_json(&schema, &[Field::Id, Field::Version]);
    records.push(Record::Schema(schema));
    Ok(Change { records, response })
}

pub(crate) fn delete_version(
    state: &State,
    subject: &str,
    selector: VersionSelector,
    permanent: bool,
) -> Result<Change> {
    reject_alias(state, subject)?;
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
    if let Some(referrer) = state.referrers(schema, permanent).next() {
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
    reject_alias(state, subject)?;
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
        if let Some(referrer) =
            state.referrers(schema, permanent).find(|it| &*it.subject != subject)
        {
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

/// Confluent's registry deletes the target of an alias, although its name is not in the request.
fn reject_alias(state: &State, subject: &str) -> Result<()> {
    if state.alias_target(subject).is_none() {
        return Ok(());
    }
    Err(error!(
        NOT_PERMITTED,
        "Subject '{subject}' is an alias. GET /config/{subject} names its target, and DELETE \
         /config/{subject} removes the alias."
    ))
}

/// Removes an empty context from the list. Its settings stay, and its ids are not assigned again.
pub(crate) fn delete_context(state: &State, scope: &str) -> Result<Change> {
    let context = subject::split(scope).0;
    if state.in_scope(scope).next().is_some() {
        return Err(error!(
            CONTEXT_NOT_EMPTY,
            "Context '{context}' has subjects; delete them permanently first."
        ));
    }
    let exists = context != DEFAULT_CONTEXT && state.contexts().contains(context);
    let record = exists.then(|| Record::Context { context: context.to_owned(), exists: false });
    Ok(Change { records: record.into_iter().collect(), response: Value::Null })
}

/// Sets the mode of `scope` to the one in `request`, the body of `PUT /mode`. `null` removes it.
pub(crate) fn set_mode(
    state: &State,
    scope: &str,
    request: &Config,
    force: bool,
) -> Result<Change> {
    if request.get("mode").is_some_and(Value::is_null) {
        let records = delete_mode(state, scope, false).map(|it| it.records).unwrap_or_default();
        return Ok(Change { records, response: json!({ "mode": null }) });
    }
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
        let subjects = BTreeSet::from_iter(existing.iter().map(|it| &it.subject));
        for schema in &existing {
            if let Some(referrer) =
                state.referrers(schema, true).find(|it| !subjects.contains(&it.subject))
            {
                return Err(still_referenced(schema, referrer));
            }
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
