//! Decides what to do with each version of the source. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use schema_records::subject::{qualify, split};
use schema_records::{Definition, SchemaValue};
use service_schemas::limits::MAX_REFERENCES;
use service_schemas::{Reference, Schema};

use super::snapshot::{Snapshot, Version, VersionKey};

/// The highest id to copy. The highest id of a context never decreases.
pub(super) const ID_MAX: i32 = i32::MAX - 1_000_000;
const REMEDY: &str = "; if no record was written with the target's schema, remove that with \
                      'corelog schema delete --permanent'";

/// Why a version cannot be copied.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("the subject is an alias in the target")]
    Alias,
    #[error("it would leave the target almost no ids to assign")]
    IdTooHigh,
    #[error("{0}")]
    Body(service_http::ApiError),
    #[error("the target has a subject of this name with other versions{REMEDY}")]
    SubjectDiffers,
    #[error("in the target, its id belongs to another schema, in subject {0:?}{REMEDY}")]
    IdInUse(String),
    #[error("it is soft-deleted in the target{REMEDY}")]
    Deleted,
    #[error("it references version {1} of {0:?}, which is missing or was not copied")]
    Reference(String, i32),
    #[error(transparent)]
    Schema(#[from] service_schemas::Error),
    #[error("its contract is malformed: {0}")]
    Contract(#[from] serde_json::Error),
    #[error(transparent)]
    Rule(#[from] schema_records::InvalidRule),
    #[error("it exceeds {} bytes", service_registry::MAX_RECORD_BYTES)]
    TooLarge,
}

pub(super) struct Step<'a> {
    pub(super) key: &'a VersionKey,
    pub(super) version: &'a Version,
    /// The definition as the target has it or will store it.
    pub(super) outcome: Result<Definition, Obstacle>,
}

/// The versions that `value` references directly.
pub(super) fn references(value: &SchemaValue) -> impl Iterator<Item = VersionKey> {
    let context = split(&value.subject).0;
    value.definition.references.iter().map(move |it| (qualify(context, &it.subject), it.version))
}

/// One step for each version of `source`, after the steps of its references.
pub(super) fn plan<'a>(source: &'a Snapshot, target: &Snapshot) -> Vec<Step<'a>> {
    let existing = target.versions.values().map(|it| &it.value);
    let by_id: BTreeMap<_, _> = existing.map(|it| ((split(&it.subject).0, it.id), it)).collect();
    let (mut steps, mut equal) = (Vec::new(), BTreeSet::new());
    for key in dependency_order(source) {
        let version = &source.versions[key];
        let value = &version.value;
        let outcome = match by_id.get(&(split(&key.0).0, value.id)) {
            Some(it) if it.definition == value.definition => Ok(it.definition.clone()),
            other => stored_form(source, value).and_then(|definition| match other {
                Some(it) if it.definition != definition => {
                    Err(Obstacle::IdInUse(it.subject.clone()))
                }
                _ => Ok(definition),
            }),
        };
        if outcome.is_ok() && target.versions.get(key).is_some_and(|it| it.value.id == value.id) {
            equal.insert(key);
        }
        steps.push(Step { key, version, outcome });
    }
    // Versions must not be mixed into an unrelated subject that has the same name.
    let ids = BTreeSet::from_iter(target.versions.iter().map(|(key, it)| (&key.0, it.value.id)));
    let related = steps
        .iter()
        .filter(|it| it.outcome.is_ok() && ids.contains(&(&it.key.0, it.version.value.id)));
    let related = BTreeSet::from_iter(related.map(|it| &it.key.0));
    let differs = |it: &&VersionKey| {
        !related.contains(&it.0) || source.versions.contains_key(it) && !equal.contains(it)
    };
    let unrelated: BTreeSet<_> = target.versions.keys().filter(differs).map(|it| &it.0).collect();
    for Step { key, version, outcome } in &mut steps {
        let is_alias = target.configs.get(&key.0).is_some_and(|it| it.contains_key("alias"));
        if (is_alias || unrelated.contains(&key.0)) && !equal.contains(key) {
            *outcome = Err(if is_alias { Obstacle::Alias } else { Obstacle::SubjectDiffers });
        } else if !version.value.deleted
            && target.versions.get(key).is_some_and(|it| it.value.deleted)
        {
            *outcome = Err(Obstacle::Deleted);
        }
    }
    steps
}

/// A depth-first search without recursion, because the source controls the depth.
fn dependency_order(source: &Snapshot) -> Vec<&VersionKey> {
    let (mut order, mut visited) = (Vec::new(), BTreeSet::new());
    let mut stack: Vec<_> = source.versions.keys().rev().map(|it| (it, false)).collect();
    while let Some((key, is_expanded)) = stack.pop() {
        if is_expanded {
            order.push(key);
        } else if visited.insert(key) {
            stack.push((key, true));
            let found = references(&source.versions[key].value)
                .filter_map(|it| source.versions.get_key_value(&it));
            stack.extend(found.map(|(key, _)| (key, false)));
        }
    }
    order
}

/// Validates and prints a definition as Corelog's registry does.
fn stored_form(source: &Snapshot, value: &SchemaValue) -> Result<Definition, Obstacle> {
    if value.id > ID_MAX {
        return Err(Obstacle::IdTooHigh);
    }
    service_registry::validate_body_size(&serde_json::to_vec(value)?).map_err(Obstacle::Body)?;
    let mut stored = value.clone();
    let definition = &mut stored.definition;
    let contract = definition.contract()?;
    contract.validate()?;
    definition.set_contract(&contract);
    let mut texts = Vec::new();
    resolve(source, value, &mut BTreeSet::new(), &mut texts)?;
    let schema = Schema::parse_stored(definition.schema_type.parse()?, &definition.text, &texts)?;
    schema.text().clone_into(&mut definition.text);
    if serde_json::to_string(&stored)?.len() > service_registry::MAX_RECORD_BYTES {
        return Err(Obstacle::TooLarge);
    }
    Ok(stored.definition)
}

fn resolve<'a>(
    source: &'a Snapshot,
    value: &'a SchemaValue,
    names: &mut BTreeSet<&'a str>,
    texts: &mut Vec<Reference<'a>>,
) -> Result<(), Obstacle> {
    for (reference, key) in value.definition.references.iter().zip(references(value)) {
        if !names.insert(&reference.name) {
            continue;
        }
        if names.len() > MAX_REFERENCES {
            let (what, limit) = ("references", MAX_REFERENCES);
            return Err(service_schemas::Error::LimitExceeded { what, limit }.into());
        }
        let target = &source.versions.get(&key).ok_or(Obstacle::Reference(key.0, key.1))?.value;
        resolve(source, target, names, texts)?;
        texts.push(Reference { name: &reference.name, text: &target.definition.text });
    }
    Ok(())
}
