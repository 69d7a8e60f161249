//! The contents of `_schemas` in memory. Schemas are kept as text and parsed only when needed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;
use uuid::Uuid;

use crate::error::{Result, error, subject_not_found};
use crate::record::{Config, Mode, Record, SchemaVersion};
use crate::subject::{self, DEFAULT_CONTEXT, GLOBAL_SCOPE};

pub(crate) type Stored = Arc<SchemaVersion>;

/// The memory of a version or a JSON object apart from its contents, roughly.
const ENTRY_BYTES: usize = 640;
/// The memory of an entry in an index apart from its names, roughly.
const INDEX_BYTES: usize = 256;

/// A version number in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VersionSelector {
    Latest,
    Number(i32),
}

/// Schema versions by a secondary key, and then by subject and version.
struct Index<K>(BTreeMap<(K, Arc<str>, i32), Stored>);

#[derive(Default)]
pub(crate) struct State {
    /// The offset of the last committed record; `None` before the first.
    pub(crate) last_offset: Option<i64>,
    /// An estimate of the memory of the schemas and configs, in bytes.
    pub(crate) bytes: usize,
    subjects: BTreeMap<Arc<str>, BTreeMap<i32, Stored>>,
    by_id: Index<(i32, String)>,
    by_guid: Index<Uuid>,
    by_reference: Index<(String, i32)>,
    /// By context. Never decreases, so the id of a deleted schema is not assigned again.
    max_ids: BTreeMap<String, i32>,
    /// The contexts that have a CONTEXT record.
    contexts: BTreeSet<String>,
    pub(crate) configs: BTreeMap<String, Config>,
    pub(crate) modes: BTreeMap<String, Mode>,
}

impl<K> Default for Index<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone> Index<K> {
    fn set(&mut self, key: K, schema: &Stored, is_present: bool) {
        let key = (key, Arc::clone(&schema.subject), schema.version);
        if is_present {
            self.0.insert(key, Arc::clone(schema));
        } else {
            self.0.remove(&key);
        }
    }

    fn get(&self, key: K) -> impl Iterator<Item = &Stored> + use<'_, K> {
        let entries = self.0.range((key.clone(), Arc::default(), i32::MIN)..);
        entries.take_while(move |(found, _)| found.0 == key).map(|(_, schema)| schema)
    }
}

impl State {
    pub(crate) fn apply(&mut self, record: Record) {
        match record {
            Record::Schema(schema) => self.insert(schema),
            Record::RemoveSchema { subject, version } => self.remove(&subject, version),
            Record::Config { scope, config } => {
                self.bytes += config.as_ref().map_or(0, object_bytes);
                self.bytes -= self.configs.get(&scope).map_or(0, object_bytes);
                set(&mut self.configs, scope, config);
            }
            Record::Mode { scope, mode } => set(&mut self.modes, scope, mode),
            Record::DeleteSubject { subject, version } => {
                let live = self.versions(&subject, false).filter(|it| it.version <= version);
                for schema in live.cloned().collect::<Vec<_>>() {
                    self.insert(SchemaVersion { deleted: true, ..SchemaVersion::clone(&schema) });
                }
            }
            Record::ClearSubject { scope } => {
                let deleted = self.in_scope(&scope).filter(|it| it.deleted);
                for schema in deleted.cloned().collect::<Vec<_>>() {
                    self.remove(&schema.subject, schema.version);
                }
            }
            Record::Context { context, exists: true } => drop(self.contexts.insert(context)),
            Record::Context { context, exists: false } => drop(self.contexts.remove(&context)),
            Record::MaxIds(ids) => ids.iter().for_each(|(context, id)| self.note_id(context, *id)),
        }
    }

    fn insert(&mut self, schema: SchemaVersion) {
        self.remove(&schema.subject, schema.version);
        let schema = Arc::new(schema);
        self.note_id(subject::split(&schema.subject).0, schema.id);
        self.index(&schema, true);
        self.subjects
            .entry(Arc::clone(&schema.subject))
            .or_default()
            .insert(schema.version, schema);
    }

    fn remove(&mut self, subject: &str, version: i32) {
        let Some(versions) = self.subjects.get_mut(subject) else { return };
        let Some(schema) = versions.remove(&version) else { return };
        if versions.is_empty() {
            self.subjects.remove(subject);
        }
        self.index(&schema, false);
    }

    fn index(&mut self, schema: &Stored, is_present: bool) {
        let references = schema
            .definition
            .references
            .iter()
            .map(|it| INDEX_BYTES + schema.subject.len() + it.subject.len());
        let bytes = ENTRY_BYTES
            + schema.subject.len()
            + schema.definition.size()
            + references.sum::<usize>();
        self.bytes = if is_present { self.bytes + bytes } else { self.bytes - bytes };
        let context = subject::split(&schema.subject).0;
        self.by_id.set((schema.id, context.to_owned()), schema, is_present);
        for guid in schema.guids {
            self.by_guid.set(guid, schema, is_present);
        }
        for reference in &schema.definition.references {
            let target = (subject::qualify(context, &reference.subject), reference.version);
            self.by_reference.set(target, schema, is_present);
        }
    }

    fn note_id(&mut self, context: &str, id: i32) {
        match self.max_ids.get_mut(context) {
            Some(max) => *max = id.max(*max),
            None => _ = self.max_ids.insert(context.to_owned(), id.max(0)),
        }
    }

    /// The versions of `subject`, oldest first.
    pub(crate) fn versions(
        &self,
        subject: &str,
        include_deleted: bool,
    ) -> impl DoubleEndedIterator<Item = &Stored> + use<'_> {
        let versions = self.subjects.get(subject).into_iter().flat_map(BTreeMap::values);
        versions.filter(move |it| include_deleted || !it.deleted)
    }

    /// Finds one version. Fails with 40401 or 40402.
    pub(crate) fn version(
        &self,
        subject: &str,
        selector: VersionSelector,
        include_deleted: bool,
    ) -> Result<&Stored> {
        let latest = self.versions(subject, include_deleted).next_back();
        let latest = latest.ok_or_else(|| subject_not_found(subject))?;
        let VersionSelector::Number(version) = selector else { return Ok(latest) };
        let found = self.subjects.get(subject).and_then(|versions| versions.get(&version));
        found
            .filter(|it| include_deleted || !it.deleted)
            .ok_or_else(|| error!(VERSION_NOT_FOUND, "Version {version} not found."))
    }

    /// For a missing subject of the default context, the subjects with its name in other contexts.
    pub(crate) fn in_other_contexts(&self, subject: &str) -> Vec<String> {
        // Each context numbers its schemas from 1. If a producer got an id of another context,
        // consumers would look it up in this subject first, and could find another schema.
        if self.subjects.contains_key(subject) {
            return Vec::new();
        }
        self.with_same_name(subject)
    }

    /// Like [`State::in_other_contexts`], also if `subject` exists.
    pub(crate) fn with_same_name(&self, subject: &str) -> Vec<String> {
        let (DEFAULT_CONTEXT, name) = subject::split(subject) else { return Vec::new() };
        let qualified = self.contexts.iter().map(|context| subject::qualify(context, name));
        qualified.filter(|it| self.subjects.contains_key(&**it)).collect()
    }

    /// The subjects that match `prefix`, sorted, including the soft-deleted ones.
    pub(crate) fn subjects<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        self.subjects.keys().map(|it| &**it).filter(move |it| subject::has_prefix(it, prefix))
    }

    /// All versions of a subject, of a context, or of the whole registry.
    pub(crate) fn in_scope<'a>(
        &'a self,
        scope: &'a str,
    ) -> Box<dyn Iterator<Item = &'a Stored> + 'a> {
        let prefix = match scope {
            GLOBAL_SCOPE => subject::ANY_CONTEXT,
            _ if subject::split(scope).1.is_empty() => scope,
            _ => return Box::new(self.versions(scope, true)),
        };
        Box::new(self.subjects(prefix).flat_map(|subject| self.versions(subject, true)))
    }

    /// The versions that have `id`, including the soft-deleted ones.
    pub(crate) fn with_id(
        &self,
        context: &str,
        id: i32,
    ) -> impl Iterator<Item = &Stored> + use<'_> {
        self.by_id.get((id, context.to_owned()))
    }

    /// The latest version of `subject` that has `id`, even if it is soft-deleted.
    pub(crate) fn latest_with_id(&self, subject: &str, id: i32) -> Option<&Stored> {
        let (subject, _) = self.subjects.get_key_value(subject)?;
        let last = ((id, subject::split(subject).0.to_owned()), Arc::clone(subject), i32::MAX);
        let (_, schema) = self.by_id.0.range(..=last).next_back()?;
        (schema.id == id && schema.subject == *subject).then_some(schema)
    }

    /// The versions that have `guid`, in all contexts and including the soft-deleted ones.
    pub(crate) fn with_guid(&self, guid: Uuid) -> impl Iterator<Item = &Stored> {
        self.by_guid.get(guid)
    }

    /// The versions that reference `schema`.
    pub(crate) fn referrers(
        &self,
        schema: &SchemaVersion,
        include_deleted: bool,
    ) -> impl Iterator<Item = &Stored> + use<'_> {
        let all = self.by_reference.get((schema.subject.to_string(), schema.version));
        all.filter(move |it| include_deleted || !it.deleted)
    }

    /// Whether any version references `schema`, even a soft-deleted one.
    pub(crate) fn is_referenced(&self, schema: &SchemaVersion) -> bool {
        self.referrers(schema, true).next().is_some()
    }

    /// All contexts, sorted, starting with the default context.
    pub(crate) fn contexts(&self) -> BTreeSet<&str> {
        self.contexts.iter().map(String::as_str).chain([DEFAULT_CONTEXT]).collect()
    }

    pub(crate) fn max_id(&self, context: &str) -> i32 {
        self.max_ids.get(context).copied().unwrap_or(0)
    }

    /// The records that permanently delete `schemas`.
    pub(crate) fn removal(&self, schemas: &[&Stored]) -> Vec<Record> {
        let ids = schemas.iter().map(|it| (subject::split(&it.subject).0, it.id));
        let highest = BTreeSet::from_iter(ids.filter(|(context, id)| self.max_id(context) == *id));
        let kept = highest
            .into_iter()
            .map(|(context, id)| Record::MaxIds([(context.to_owned(), id)].into()));
        kept.chain(schemas.iter().map(|it| it.tombstone())).collect()
    }

    /// The config of `scope`, or else of its context or of the global scope. Only the compatibility
    /// level and `normalize` are inherited individually.
    pub(crate) fn effective_config(&self, scope: &str) -> Config {
        let scopes = [scope, &subject::context_scope(scope), GLOBAL_SCOPE];
        let configs = scopes.iter().filter_map(|it| self.configs.get(*it));
        let mut config = configs.clone().next().cloned().unwrap_or_default();
        for name in ["compatibilityLevel", "normalize"] {
            let value = configs.clone().find_map(|it| it.get(name));
            config.extend(value.map(|it| (name.to_owned(), it.clone())));
        }
        config.entry("compatibilityLevel").or_insert_with(|| "BACKWARD".into());
        config
    }

    /// The subject for which `subject` is an alias. The target's own alias is not followed.
    pub(crate) fn alias_target(&self, subject: &str) -> Option<String> {
        let alias = self.configs.get(subject)?.get("alias")?.as_str()?;
        let (context, name) = subject::split(subject);
        (!alias.is_empty() && !name.is_empty()).then(|| subject::qualify(context, alias))
    }

    /// The mode of `scope`, or else of its context or of the global scope.
    pub(crate) fn effective_mode(&self, scope: &str) -> Mode {
        let scopes = [scope, &subject::context_scope(scope), GLOBAL_SCOPE];
        let modes = scopes.map(|scope| self.modes.get(scope).copied());
        if modes.contains(&Some(Mode::ReadonlyOverride)) {
            return Mode::ReadonlyOverride;
        }
        modes.into_iter().flatten().next().unwrap_or_default()
    }

    /// The records that cancel `aborted` for a reader that also applies aborted records.
    pub(crate) fn undo(&self, aborted: &Record) -> Vec<Record> {
        let restore = |schema: &Stored| Record::Schema(SchemaVersion::clone(schema));
        match aborted {
            Record::Schema(SchemaVersion { subject, version, .. })
            | Record::RemoveSchema { subject, version } => {
                let current = self.subjects.get(subject).and_then(|it| it.get(version));
                let absent =
                    Record::RemoveSchema { subject: Arc::clone(subject), version: *version };
                vec![current.map_or(absent, restore)]
            }
            Record::Config { scope, .. } => {
                vec![Record::Config {
                    scope: scope.clone(),
                    config: self.configs.get(scope).cloned(),
                }]
            }
            Record::Mode { scope, .. } => {
                vec![Record::Mode { scope: scope.clone(), mode: self.modes.get(scope).copied() }]
            }
            Record::DeleteSubject { subject, .. } => {
                self.versions(subject, false).map(restore).collect()
            }
            Record::ClearSubject { scope } => {
                self.in_scope(scope).filter(|it| it.deleted).map(restore).collect()
            }
            Record::Context { context, .. } => {
                let exists = self.contexts.contains(context);
                vec![Record::Context { context: context.clone(), exists }]
            }
            Record::MaxIds(_) => Vec::new(),
        }
    }
}

fn object_bytes(object: &Config) -> usize {
    ENTRY_BYTES + object.iter().map(|(key, value)| key.len() + value_bytes(value)).sum::<usize>()
}

fn value_bytes(value: &Value) -> usize {
    2 * size_of::<Value>()
        + match value {
            Value::Object(object) => object_bytes(object),
            Value::Array(items) => items.iter().map(value_bytes).sum(),
            Value::String(text) => text.len(),
            Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        }
}

fn set<T>(map: &mut BTreeMap<String, T>, scope: String, value: Option<T>) {
    match value {
        Some(value) => map.insert(scope, value),
        None => map.remove(&scope),
    };
}
