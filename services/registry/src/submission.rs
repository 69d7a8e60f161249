//! Requests that carry a schema: registration, lookup and compatibility checks.
//!
//! These functions parse schemas, which can take seconds. They run on the blocking pool and lock
//! the state only for short reads. The writer detects a change of the state in between.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use client::acl::Operation;
use serde::Deserialize;
use serde_json::{Value, json};
use service_http::Permissions;
use service_schemas::limits::{MAX_REFERENCES, is_cancelled};
use service_schemas::{CompatibilityLevel, Reference, Schema, SchemaType, check_compatibility};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::Parsing;
use crate::changes::{Change, require_writable};
use crate::error::{Result, TIMEOUT, error, invalid_schema, schema_not_found};
use crate::record::{Config, Definition, JsonText, Mode, Record, SchemaReference, SchemaVersion};
use crate::response::{ALL_FIELDS, Field, Format, schema_json};
use crate::state::{State, Stored, VersionSelector};
use crate::store::Store;
use crate::subject::{self, ANY_CONTEXT, GLOBAL_SCOPE};

/// The request body. Unknown fields are ignored.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SchemaRequest {
    schema: Option<String>,
    schema_type: Option<String>,
    pub(crate) references: Option<Vec<SchemaReference>>,
    metadata: Option<Box<Value>>,
    rule_set: Option<Box<Value>>,
    id: Option<i32>,
    version: Option<i32>,
}

/// A schema that a client submits for a subject.
pub(crate) struct Submission {
    pub(crate) subject: String,
    pub(crate) request: SchemaRequest,
    pub(crate) normalize: bool,
    pub(crate) format: Option<Format>,
    pub(crate) permissions: Permissions,
    /// No further version is parsed after this time.
    pub(crate) deadline: Instant,
    pub(crate) checked: Mutex<Option<Checked>>,
}

/// A definition that a registration has found to be new and valid.
pub(crate) struct Checked {
    inputs: Inputs,
    definition: Arc<Definition>,
    /// The schema in the response. It is built early, because formatting parses and can fail.
    text: Value,
}

/// The part of the state on which the validity of a new schema depends.
struct Inputs {
    config: Config,
    mode: Mode,
    /// The subject's versions and the schema's references. A change replaces their allocations.
    versions: Vec<Stored>,
}

impl PartialEq for Inputs {
    fn eq(&self, other: &Self) -> bool {
        (&self.config, self.mode) == (&other.config, other.mode)
            && self.versions.iter().map(Arc::as_ptr).eq(other.versions.iter().map(Arc::as_ptr))
    }
}

/// A submitted schema after parsing.
struct Candidate {
    schema: Schema,
    definition: Definition,
    is_normalized: bool,
}

/// The direct and indirect references of a schema, each after its own references.
#[derive(Default)]
struct Dependencies {
    names: BTreeSet<String>,
    resolved: Vec<(String, Stored)>,
}

impl Dependencies {
    fn of(state: &State, subject: &str, references: &[SchemaReference]) -> Result<Self> {
        let mut dependencies = Self::default();
        dependencies.add(state, subject, references)?;
        Ok(dependencies)
    }

    fn add(&mut self, state: &State, subject: &str, references: &[SchemaReference]) -> Result<()> {
        for reference in references {
            if !self.names.insert(reference.name.clone()) {
                continue;
            }
            // This also bounds the recursion.
            if self.names.len() > MAX_REFERENCES {
                return Err(error!(INVALID_SCHEMA, "More than {MAX_REFERENCES} references."));
            }
            let target = resolve(state, subject, reference, true)?;
            self.add(state, &target.subject, &target.definition.references)?;
            self.resolved.push((reference.name.clone(), target));
        }
        Ok(())
    }

    /// Requires `read` on every subject, because a response can quote any of their definitions.
    fn authorize(&self, permissions: &Permissions) -> Result<()> {
        let mut subjects = self.resolved.iter().map(|(_, target)| &target.subject);
        subjects.try_for_each(|it| permissions.require(Operation::Read, &subject::resource(it)))
    }

    fn references(&self) -> Vec<Reference<'_>> {
        let resolved = self.resolved.iter();
        resolved.map(|(name, target)| Reference { name, text: &target.definition.text }).collect()
    }
}

/// The version that `reference` in a schema of `subject` points to. Version -1 is the latest.
fn resolve(
    state: &State,
    subject: &str,
    reference: &SchemaReference,
    include_deleted: bool,
) -> Result<Stored> {
    let target = subject::qualify(subject::split(subject).0, &reference.subject);
    let selector = match reference.version {
        -1 => VersionSelector::Latest,
        number => VersionSelector::Number(number),
    };
    let found = state.version(&target, selector, include_deleted && reference.version != -1);
    found.cloned().map_err(|cause| {
        error!(INVALID_SCHEMA, "Cannot resolve the reference {:?}: {cause}", reference.name)
    })
}

/// Parses a stored schema with its references.
pub(crate) fn parse_stored(store: &Store, stored: &SchemaVersion) -> Result<Schema> {
    let SchemaVersion { subject, version, definition, .. } = stored;
    let dependencies = Dependencies::of(&store.state(), subject, &definition.references)?;
    let parsed = definition.schema_type.parse().and_then(|schema_type| {
        Schema::parse_stored(schema_type, &definition.text, &dependencies.references())
    });
    parsed.map_err(|cause| error!(INVALID_SCHEMA, "Stored version {version} is unusable: {cause}"))
}

/// The text of a stored schema in `format`. The resolved form needs `read` on all references.
pub(crate) fn formatted(
    store: &Store,
    stored: &SchemaVersion,
    format: Format,
    permissions: &Permissions,
) -> Result<String> {
    let text = match format {
        Format::Serialized => parse_stored(store, stored)?.serialized(),
        Format::Resolved => parse_readable_avro(store, stored, permissions)?.resolved(false),
    };
    text.map_err(invalid_schema)
}

/// Like [`parse_stored`], and requires `read` on all references.
fn parse_readable_avro(
    store: &Store,
    stored: &SchemaVersion,
    permissions: &Permissions,
) -> Result<Schema> {
    // The same versions must be authorized and parsed, because an import can replace one.
    let dependencies =
        Dependencies::of(&store.state(), &stored.subject, &stored.definition.references)?;
    dependencies.authorize(permissions)?;
    let parsed =
        Schema::parse_stored(SchemaType::Avro, &stored.definition.text, &dependencies.references());
    parsed.map_err(invalid_schema)
}

impl Submission {
    /// `POST /subjects/{subject}`. A subject of the default context that does not exist is
    /// searched in the other contexts, where the caller may read it.
    pub(crate) fn lookup(mut self, store: &Store, include_deleted: bool) -> Result<Value> {
        let failure = match self.lookup_in_subject(store, include_deleted) {
            Err(error) if error.status() == 404 => error,
            result => return result,
        };
        let mut others = store.state().in_other_contexts(&self.subject);
        others.retain(|it| self.permissions.allows(Operation::Read, &subject::resource(it)));
        for other in others {
            self.check_deadline()?;
            self.subject = other;
            match self.lookup_in_subject(store, include_deleted) {
                // The request's references need not exist in every context.
                Err(error) if error.code != TIMEOUT => {}
                result => return result,
            }
        }
        Err(failure)
    }

    fn response(&self, store: &Store, schema: &SchemaVersion, fields: &[Field]) -> Result<Value> {
        let mut response = schema_json(schema, fields);
        if let Some(format) = self.format.filter(|it| it.applies_to(schema)) {
            response["schema"] = formatted(store, schema, format, &self.permissions)?.into();
        }
        Ok(response)
    }

    fn lookup_in_subject(&self, store: &Store, include_deleted: bool) -> Result<Value> {
        store.state().version(&self.subject, VersionSelector::Latest, include_deleted)?;
        let candidate = self.parse(store)?;
        let found = self.find(store, &candidate, include_deleted)?.ok_or_else(schema_not_found)?;
        // Confluent adds the status only if the texts differ.
        let is_identical = found.definition.text == candidate.definition.text;
        let fields = [Field::Subject, Field::Version, Field::Id];
        self.response(store, &found, if is_identical { &fields } else { ALL_FIELDS })
    }

    /// `POST /compatibility/subjects/{subject}/versions[/{version}]`. Returns the violations.
    pub(crate) fn check(
        &self,
        store: &Store,
        version: Option<VersionSelector>,
    ) -> Result<Vec<String>> {
        let previous: Vec<Stored> = match version {
            None => store.state().versions(&self.subject, false).cloned().collect(),
            Some(selector) => match store.state().version(&self.subject, selector, false) {
                Ok(schema) => vec![Arc::clone(schema)],
                Err(_) if selector == VersionSelector::Latest => Vec::new(),
                Err(cause) => return Err(error!(VERSION_NOT_FOUND, "{cause}")),
            },
        };
        self.violations(store, &self.parse(store)?.schema, &previous)
    }

    /// `POST /subjects/{subject}/versions`. Without `parsing`, returns `None` unless an earlier
    /// call has checked the schema against the same [`Inputs`]. Blocks the thread.
    pub(crate) fn register(&self, store: &Store, parsing: Parsing) -> Result<Option<Change>> {
        let subject = self.subject.as_str();
        let (_, name) = subject::split(subject);
        if name.is_empty() || subject.starts_with(ANY_CONTEXT) || subject.starts_with(GLOBAL_SCOPE)
        {
            return Err(error!(INVALID_SUBJECT, "The subject {subject:?} is empty or reserved."));
        }
        let (mut checked, inputs) = (self.checked.blocking_lock(), self.inputs(&store.state()));
        if let Some(checked) = checked.as_ref().filter(|it| it.inputs == inputs) {
            let mut change = self.add_version(&store.state(), Arc::clone(&checked.definition))?;
            change.response["schema"] = checked.text.clone();
            return Ok(Some(change));
        }
        if parsing == Parsing::Forbidden {
            return Ok(None);
        }
        let (id, version) = self.id_and_version();
        let mut candidate = self.parse(store)?;
        if let Some(found) = self.find(store, &candidate, false)?
            && id.is_none_or(|id| id == found.id)
            && version.is_none_or(|version| version == found.version)
        {
            // Confluent adds the status only if the request has a version.
            let fields = [Field::Id, Field::Version, Field::Status];
            let fields = if self.request.version.is_some() { &fields[..] } else { &fields[..2] };
            return Ok(Some(Change {
                records: Vec::new(),
                response: self.response(store, &found, fields)?,
            }));
        }
        let is_import = require_writable(&store.state(), subject)? == Mode::Import;
        if is_import != id.is_some() {
            return Err(error!(
                NOT_PERMITTED,
                "A request must have an id if and only if subject '{subject}' is in IMPORT mode."
            ));
        }
        if !is_import {
            self.prepare_new_version(store, &mut candidate)?;
        }
        let (definition, state) = (Arc::new(candidate.definition), store.state());
        // A reference to the latest version may have resolved to one that was added and deleted
        // during the parsing. Comparing the inputs would not show that.
        let exists = |reference| resolve(&state, subject, reference, is_import).is_ok();
        let is_current = self.inputs(&state) == inputs && definition.references.iter().all(exists);
        let mut change = self.add_version(&state, Arc::clone(&definition))?;
        drop(state);
        if let Some(Record::Schema(added)) = change.records.last() {
            change.response = self.response(store, added, &[Field::Id, Field::Version])?;
        }
        let text = change.response["schema"].clone();
        *checked = is_current.then_some(Checked { inputs, definition, text });
        Ok(Some(change))
    }

    fn id_and_version(&self) -> (Option<i32>, Option<i32>) {
        (self.request.id.filter(|id| *id >= 0), self.request.version.filter(|it| *it > 0))
    }

    fn inputs(&self, state: &State) -> Inputs {
        let references = self.request.references.as_deref().unwrap_or_default();
        let mut versions: Vec<_> = state.versions(&self.subject, true).cloned().collect();
        // A reference that cannot be resolved makes the schema invalid, so nothing is cached.
        let dependencies = Dependencies::of(state, &self.subject, references).unwrap_or_default();
        versions.extend(dependencies.resolved.into_iter().map(|(_, target)| target));
        // The dependencies skip a reference whose name has occurred before.
        versions.extend(references.iter().flat_map(|it| resolve(state, &self.subject, it, true)));
        let (config, mode) =
            (state.effective_config(&self.subject), state.effective_mode(&self.subject));
        Inputs { config, mode, versions }
    }

    /// Chooses the id and the version of a valid, new `definition`.
    fn add_version(&self, state: &State, definition: Arc<Definition>) -> Result<Change> {
        let (subject, (id, version)) = (self.subject.as_str(), self.id_and_version());
        let (context, is_import) = (subject::split(subject).0, id.is_some());
        let guid = definition.guid();
        let is_same =
            |it: &&Stored| subject::split(&it.subject).0 == context && it.definition == definition;
        let id = match id.or_else(|| state.with_guid(guid).find(is_same).map(|it| it.id)) {
            Some(id) if state.with_id(context, id).all(|it| is_same(&it)) => id,
            Some(id) => {
                return Err(error!(NOT_PERMITTED, "The id {id} belongs to another schema."));
            }
            None => next(state.max_id(context), "id")?,
        };
        let latest = state.versions(subject, true).next_back().map_or(0, |it| it.version);
        let version = match version {
            None => next(latest, "version")?,
            Some(version) if !is_import && version - 1 != latest => {
                return Err(error!(INVALID_SCHEMA, "Version {version} does not follow {latest}."));
            }
            Some(version) => version,
        };
        if state.versions(subject, true).any(|it| it.version == version && it.id != id) {
            return Err(error!(NOT_PERMITTED, "Version {version} belongs to another schema."));
        }

        let mut records = Vec::new();
        if !state.contexts().contains(context) {
            records.push(Record::Context { context: context.to_owned(), exists: true });
        }
        // The new version replaces soft-deleted versions of the same schema, unless a schema that
        // is still readable by its id depends on them.
        let replaced = state.versions(subject, true).filter(|it| it.deleted && it.id == id);
        let replaced = replaced.filter(|it| it.version < version && !state.is_referenced(it));
        records.extend(replaced.map(|it| it.tombstone()));
        let subject = subject.into();
        let schema = SchemaVersion {
            subject,
            version,
            id,
            guid,
            definition,
            deleted: false,
            timestamp_ms: 0,
        };
        let response = schema_json(&schema, &[Field::Id, Field::Version]);
        records.push(Record::Schema(schema));
        Ok(Change { records, response })
    }

    /// Checks the references and the compatibility, and inherits metadata and rules.
    fn prepare_new_version(&self, store: &Store, candidate: &mut Candidate) -> Result<()> {
        let (subject, definition) = (&self.subject, &mut candidate.definition);
        for reference in &definition.references {
            resolve(&store.state(), subject, reference, false)?;
        }
        let previous: Vec<_> = store.state().versions(subject, false).cloned().collect();
        let violations = self.violations(store, &candidate.schema, &previous)?;
        if !violations.is_empty() {
            return Err(error!(
                INCOMPATIBLE,
                "Schema being registered is incompatible with an earlier schema for subject \
                 {subject:?}, details: [{}]",
                violations.join(" | ")
            ));
        }
        if let Some(latest) = previous.last().map(|it| &it.definition) {
            definition.metadata = definition.metadata.take().or_else(|| latest.metadata.clone());
            definition.rule_set = definition.rule_set.take().or_else(|| latest.rule_set.clone());
        }
        Ok(())
    }

    fn parse(&self, store: &Store) -> Result<Candidate> {
        let SchemaRequest { schema, schema_type, metadata, rule_set, .. } = &self.request;
        let schema_type = match schema_type.as_deref() {
            None | Some("") => SchemaType::Avro,
            Some(name) => name.parse().map_err(invalid_schema)?,
        };
        if [metadata, rule_set].into_iter().flatten().any(|it| !it.is_object()) {
            return Err(error!(INVALID_SCHEMA, "metadata and ruleSet must be objects."));
        }
        let mut references = self.request.references.clone().unwrap_or_default();
        let state = store.state();
        for reference in &mut references {
            reference.version = resolve(&state, &self.subject, reference, true)?.version;
        }
        let dependencies = Dependencies::of(&state, &self.subject, &references)?;
        dependencies.authorize(&self.permissions)?;
        let normalize = self.normalize
            || state.effective_config(&self.subject).get("normalize") == Some(&json!(true));
        let is_import = state.effective_mode(&self.subject) == Mode::Import;
        drop(state);

        // An import must accept what the source registry has stored.
        let parse = if is_import { Schema::parse_stored } else { Schema::parse };
        let text = schema.as_deref().unwrap_or_default();
        let schema =
            parse(schema_type, text, &dependencies.references()).map_err(invalid_schema)?;
        let text = if normalize {
            references.sort_by(|a, b| a.name.cmp(&b.name));
            schema.normalized_text().map_err(invalid_schema)?
        } else {
            schema.text().to_owned()
        };
        let definition = Definition {
            schema_type: schema_type.to_string(),
            references,
            metadata: metadata.clone().and_then(without_nulls),
            rule_set: rule_set.clone().and_then(without_nulls),
            text,
        };
        Ok(Candidate { schema, definition, is_normalized: normalize })
    }

    /// The latest version of the subject that is equivalent to `candidate`.
    fn find(
        &self,
        store: &Store,
        candidate: &Candidate,
        include_deleted: bool,
    ) -> Result<Option<Stored>> {
        let wanted = &candidate.definition;
        let is_identical = |stored: &Definition| {
            // Earlier releases kept this line in normalized schemas.
            let text = stored
                .text
                .strip_prefix("syntax = \"proto2\";\n")
                .filter(|_| candidate.is_normalized);
            stored.references == wanted.references && text.unwrap_or(&stored.text) == wanted.text
        };
        // Equivalent schemas differ at most in order, so their texts have the same length.
        let may_be_reordered = |stored: &Definition| {
            stored.references == wanted.references && stored.text.len() == wanted.text.len()
        };
        let may_be_inlined = |stored: &Definition| {
            candidate.schema.schema_type() == SchemaType::Avro
                && wanted.references.is_empty()
                && !stored.references.is_empty()
        };
        let may_match = |stored: &&Stored| {
            let stored = &stored.definition;
            (may_be_reordered(stored) || may_be_inlined(stored) || is_identical(stored))
                && stored.schema_type == wanted.schema_type
                && (wanted.metadata.is_none() || stored.metadata == wanted.metadata)
                && (wanted.rule_set.is_none() || stored.rule_set == wanted.rule_set)
        };
        let versions: Vec<_> = store
            .state()
            .versions(&self.subject, include_deleted)
            .rev()
            .filter(may_match)
            .cloned()
            .collect();
        if let Some(identical) = versions.iter().find(|it| is_identical(&it.definition)) {
            return Ok(Some(Arc::clone(identical)));
        }
        let inline = LazyCell::new(|| candidate.schema.resolved(true));
        for stored in versions {
            self.check_deadline()?;
            let is_equivalent = if may_be_inlined(&stored.definition) {
                let parsed = parse_readable_avro(store, &stored, &self.permissions);
                parsed.is_ok_and(|it| inline.is_ok() && it.resolved(true) == *inline)
            } else {
                parse_stored(store, &stored).is_ok_and(|it| candidate.schema.is_equivalent(&it))
            };
            if is_equivalent {
                return Ok(Some(stored));
            }
        }
        Ok(None)
    }

    /// How `schema` violates the subject's compatibility level. `previous` is oldest first.
    fn violations(
        &self,
        store: &Store,
        schema: &Schema,
        previous: &[Stored],
    ) -> Result<Vec<String>> {
        let config = store.state().effective_config(&self.subject);
        let level = config.get("compatibilityLevel").and_then(Value::as_str).unwrap_or_default();
        let level: CompatibilityLevel =
            level.parse().map_err(|cause| error!(STORE_ERROR, "{cause}"))?;
        let count = match level {
            CompatibilityLevel::None => 0,
            level if level.is_transitive() => previous.len(),
            _ => 1,
        };
        // One version at a time, to bound the memory.
        for stored in previous.iter().rev().take(count) {
            self.check_deadline()?;
            let old = parse_stored(store, stored)?;
            let found = check_compatibility(level, schema, &[&old]).map_err(invalid_schema)?;
            if !found.is_empty() {
                let version = stored.version;
                let references = &stored.definition.references;
                let dependencies = Dependencies::of(&store.state(), &stored.subject, references)?;
                if let Err(denial) = dependencies.authorize(&self.permissions) {
                    return Ok(vec![format!("No details: {denial} ({level}, version {version})")]);
                }
                return Ok(found
                    .iter()
                    .map(|it| format!("{it} ({level}, version {version})"))
                    .collect());
            }
        }
        Ok(Vec::new())
    }

    fn check_deadline(&self) -> Result<()> {
        if Instant::now() < self.deadline && !is_cancelled() {
            return Ok(());
        }
        Err(error!(TIMEOUT, "Comparing the schema with the subject's versions timed out."))
    }
}

fn next(current: i32, what: &str) -> Result<i32> {
    current.checked_add(1).ok_or_else(|| error!(NOT_PERMITTED, "The largest {what} is in use."))
}

/// Clients differ in whether they omit an unset field or send `null`.
fn without_nulls(mut object: Box<Value>) -> Option<JsonText> {
    let fields = object.as_object_mut()?;
    fields.retain(|_, value| !value.is_null());
    (!fields.is_empty()).then(|| JsonText::new(&object))
}
