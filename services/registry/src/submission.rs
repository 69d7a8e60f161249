//! Requests that carry a schema: registration, lookup and compatibility checks.
//!
//! These functions parse schemas, which can take seconds. They run on the blocking pool and lock
//! the state only for short reads. The writer detects a change of the state in between.

use std::cell::LazyCell;
use std::sync::Arc;

use client::acl::Operation;
use schema_records::{Contract, Definition, SchemaReference};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use service_http::Permissions;
use service_schemas::limits::is_cancelled;
use service_schemas::{CompatibilityLevel, Schema, SchemaType, check_compatibility};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::Parsing;
use crate::changes::{Change, add_version, next_version, require_writable};
use crate::contract::{Match, RequestedContract};
use crate::error::{
    Result, TIMEOUT, error, invalid_rule, invalid_schema, schema_not_found, unsupported,
};
use crate::record::{Config, Mode, Record, SchemaVersion};
use crate::references::{Dependencies, formatted, parse_readable_avro, parse_stored, resolve};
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
    #[serde(flatten)]
    contract: Contract,
    id: Option<i32>,
    /// The expected number of the new version, or -1 to make the schema the latest version.
    version: Option<i32>,
    schema_tags_to_add: Option<Vec<IgnoredAny>>,
    schema_tags_to_remove: Option<Vec<IgnoredAny>>,
    propagate_schema_tags: Option<bool>,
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
    contract: RequestedContract,
    config: Config,
}

impl SchemaRequest {
    /// Checks what does not depend on the state. Fails with 400 or 42210.
    pub(crate) fn validate(&self) -> Result<()> {
        let edits = [&self.schema_tags_to_add, &self.schema_tags_to_remove];
        if edits.into_iter().flatten().any(|it| !it.is_empty())
            || self.propagate_schema_tags == Some(true)
        {
            return Err(unsupported("Editing the tags in the text of a schema"));
        }
        self.contract.validate().map_err(invalid_rule)
    }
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
        let candidate = self.parse(store, None)?;
        let found = self
            .find(store, &candidate, include_deleted, |it| candidate.contract.matches(it, true))?;
        let found = found.ok_or_else(schema_not_found)?;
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
        let mut candidate = self.parse(store, None)?;
        self.complete(store, &mut candidate)?;
        self.violations(store, &candidate, &previous)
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
        let (id, version) = self.id_and_version();
        let (mut checked, inputs) = (self.checked.blocking_lock(), self.inputs(&store.state()));
        if let Some(checked) = checked.as_ref().filter(|it| it.inputs == inputs) {
            let mut change =
                add_version(&store.state(), subject, Arc::clone(&checked.definition), id, version)?;
            change.response["schema"] = checked.text.clone();
            return Ok(Some(change));
        }
        if parsing == Parsing::Forbidden {
            return Ok(None);
        }
        let latest = store.state().versions(subject, false).next_back().cloned();
        if latest.is_none() && !self.has_schema() {
            return Err(error!(
                INVALID_SCHEMA,
                "The schema is empty, and the subject has no version."
            ));
        }
        let previous = latest.as_ref().filter(|_| id.is_none() && !self.has_schema());
        let mut candidate = self.parse(store, previous.map(|it| &*it.definition))?;
        let is_rollback = self.request.version == Some(-1);
        let required = if is_rollback { latest.map(|it| it.version) } else { version };
        let matches = |stored: &SchemaVersion| {
            let is_eligible = id.is_none_or(|it| it == stored.id)
                && required.is_none_or(|it| it == stored.version);
            let found = is_eligible.then(|| candidate.contract.matches(stored, false))??;
            // Only the repetition of a rollback may rely on the inherited contract.
            let is_numbered =
                || stored.definition.contract().is_ok_and(|mut it| it.take_version().is_some());
            (!is_rollback || found < Match::Inherited || is_numbered()).then_some(found)
        };
        if let Some(found) = self.find(store, &candidate, false, matches)? {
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
            let reason = if is_import {
                "is in IMPORT mode, so a request needs an id; if 'corelog schema import' was \
                 interrupted, run it again"
            } else {
                "is not in IMPORT mode, so a request cannot have an id"
            };
            return Err(error!(NOT_PERMITTED, "Subject '{subject}' {reason}."));
        }
        if !is_import {
            self.prepare_new_version(store, &mut candidate)?;
        }
        let allows_deleted = is_import || !self.is_validated(&candidate.config);
        let (definition, state) = (Arc::new(candidate.definition), store.state());
        // A reference to the latest version may have resolved to one that was added and deleted
        // during the parsing. Comparing the inputs would not show that.
        let exists = |reference| resolve(&state, subject, reference, allows_deleted).is_ok();
        let is_current = self.inputs(&state) == inputs && definition.references.iter().all(exists);
        let mut change = add_version(&state, subject, Arc::clone(&definition), id, version)?;
        drop(state);
        if let Some(Record::Schema(added)) = change.records.last() {
            change.response = self.response(store, added, &[Field::Id, Field::Version])?;
        }
        let text = change.response["schema"].clone();
        *checked = is_current.then_some(Checked { inputs, definition, text });
        Ok(Some(change))
    }

    fn has_schema(&self) -> bool {
        self.request.schema.as_ref().is_some_and(|it| !it.trim().is_empty())
    }

    /// Whether the checks for new schemas apply. The latest version's schema is not new.
    fn is_validated(&self, config: &Config) -> bool {
        self.has_schema() && config.get("validateNewSchemas") != Some(&json!(false))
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

    /// Validates `candidate` as a new schema, and gives it the contract of the next version.
    fn complete(&self, store: &Store, candidate: &mut Candidate) -> Result<()> {
        if self.is_validated(&candidate.config) {
            candidate.schema.validate().map_err(invalid_schema)?;
            for reference in &candidate.definition.references {
                resolve(&store.state(), &self.subject, reference, false)?;
            }
        }
        let version = next_version(&store.state(), &self.subject)?;
        let is_explicit = self.request.version.is_some_and(|it| it != 0);
        candidate
            .definition
            .set_contract(&candidate.contract.of_new_version(version, is_explicit)?);
        Ok(())
    }

    /// Completes `candidate`, and fails with 40901 if it is incompatible.
    fn prepare_new_version(&self, store: &Store, candidate: &mut Candidate) -> Result<()> {
        self.complete(store, candidate)?;
        let subject = &self.subject;
        let previous: Vec<_> = store.state().versions(subject, false).cloned().collect();
        let violations = self.violations(store, candidate, &previous)?;
        if !violations.is_empty() {
            return Err(error!(
                INCOMPATIBLE,
                "Schema being registered is incompatible with an earlier schema for subject \
                 {subject:?}, details: [{}]",
                violations.join(" | ")
            ));
        }
        Ok(())
    }

    /// Parses the schema of the request, or that of `previous` in its place. It accepts all that a
    /// registry may have stored, so that the producers of such a schema still find it.
    fn parse(&self, store: &Store, previous: Option<&Definition>) -> Result<Candidate> {
        let request = &self.request;
        let (schema_type, text, mut references) = match previous {
            Some(it) => {
                // The response contains the schema.
                self.permissions.require(Operation::Read, &subject::resource(&self.subject))?;
                (&*it.schema_type, &*it.text, it.references.clone())
            }
            None => (
                request.schema_type.as_deref().filter(|it| !it.is_empty()).unwrap_or("AVRO"),
                request.schema.as_deref().unwrap_or_default(),
                request.references.clone().unwrap_or_default(),
            ),
        };
        let schema_type: SchemaType = schema_type.parse().map_err(invalid_schema)?;
        let state = store.state();
        for reference in &mut references {
            reference.version = resolve(&state, &self.subject, reference, true)?.version;
        }
        let dependencies = Dependencies::of(&state, &self.subject, &references)?;
        dependencies.authorize(&self.permissions)?;
        // An import stores the schema and the contract as its source has them.
        let is_import = self.id_and_version().0.is_some()
            && state.effective_mode(&self.subject) == Mode::Import;
        let config = if is_import { Config::new() } else { state.effective_config(&self.subject) };
        let latest = state.versions(&self.subject, false).next_back().filter(|_| !is_import);
        let latest = latest.map(|it| Arc::clone(&it.definition));
        drop(state);

        let normalize = self.normalize || config.get("normalize") == Some(&json!(true));
        let schema = Schema::parse_stored(schema_type, text, &dependencies.references())
            .map_err(invalid_schema)?;
        let text = if normalize {
            references.sort_by(|a, b| a.name.cmp(&b.name));
            schema.normalized_text().map_err(invalid_schema)?
        } else {
            schema.text().to_owned()
        };
        if text.trim().is_empty() {
            return Err(error!(INVALID_SCHEMA, "The schema is empty."));
        }
        let schema_type = schema_type.to_string();
        let mut definition =
            Definition { schema_type, references, metadata: None, rule_set: None, text };
        definition.set_contract(&request.contract);
        let contract = RequestedContract::new(&request.contract, latest.as_deref(), &config);
        Ok(Candidate { schema, definition, is_normalized: normalize, contract, config })
    }

    /// Of the versions whose schema is equivalent to `candidate`, the latest that `matches` best.
    fn find(
        &self,
        store: &Store,
        candidate: &Candidate,
        include_deleted: bool,
        matches: impl Fn(&SchemaVersion) -> Option<Match>,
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
        };
        let versions: Vec<_> = store
            .state()
            .versions(&self.subject, include_deleted)
            .rev()
            .filter(may_match)
            .cloned()
            .collect();
        let mut ranked = Vec::new();
        for stored in versions {
            self.check_deadline()?;
            match matches(&stored) {
                Some(Match::Requested) if is_identical(&stored.definition) => {
                    return Ok(Some(stored));
                }
                Some(rank) => ranked.push((rank, stored)),
                None => {}
            }
        }
        ranked.sort_by_cached_key(|(rank, it)| (*rank, !is_identical(&it.definition)));
        let inline = LazyCell::new(|| candidate.schema.resolved(true));
        for (_, stored) in ranked {
            self.check_deadline()?;
            let is_equivalent = if is_identical(&stored.definition) {
                true
            } else if may_be_inlined(&stored.definition) {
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

    /// How `candidate` violates the subject's compatibility level. `previous` is oldest first.
    fn violations(
        &self,
        store: &Store,
        candidate: &Candidate,
        previous: &[Stored],
    ) -> Result<Vec<String>> {
        let Candidate { schema, config, .. } = candidate;
        let level = config.get("compatibilityLevel").and_then(Value::as_str).unwrap_or_default();
        let level: CompatibilityLevel =
            level.parse().map_err(|cause| error!(STORE_ERROR, "{cause}"))?;
        if level == CompatibilityLevel::None {
            return Ok(Vec::new());
        }
        let property = config.get("compatibilityGroup").and_then(Value::as_str);
        let group_of =
            |it: &Definition| property.and_then(|name| it.metadata().properties.remove(name));
        let group = group_of(&candidate.definition);
        // One version at a time, to bound the memory.
        for stored in previous.iter().rev() {
            self.check_deadline()?;
            if group_of(&stored.definition) != group {
                continue;
            }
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
            if !level.is_transitive() {
                break;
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
