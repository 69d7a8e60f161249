//! Reads the contents of a registry through its REST API.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Write, stderr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use schema_records::SchemaValue;
use schema_records::subject::{DEFAULT_CONTEXT, GLOBAL_SCOPE, context_scope, qualify};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::{setting_path, subject_path};
use crate::support::registry_client::{RegistryClient, RegistryError, escape};

/// The most bytes to read from one registry, because they are kept in memory.
const MAX_BYTES: usize = 2 << 30;
/// The memory of a list item or a version apart from its text, roughly.
const ENTRY_BYTES: usize = 256;
/// The memory of a parsed JSON value as a multiple of its text, at worst.
const TREE_FACTOR: usize = 100;
/// The subjects that are read at the same time.
const READERS: usize = 8;
/// The pauses before a failed request is repeated, in milliseconds.
const RETRY_BACKOFF_MS: [u64; 4] = [100, 400, 1_600, 6_400];

/// A subject and a version number.
pub(super) type VersionKey = (String, i32);

#[derive(Clone, Deserialize)]
pub(super) struct Version {
    #[serde(flatten)]
    pub(super) value: SchemaValue,
    pub(super) guid: Option<String>,
}

/// A scope is a subject, or a context written as a subject with an empty name.
#[derive(Default)]
pub(super) struct Snapshot {
    /// Including the soft-deleted ones.
    pub(super) versions: BTreeMap<VersionKey, Version>,
    pub(super) configs: BTreeMap<String, Map<String, Value>>,
    pub(super) modes: BTreeMap<String, String>,
    /// The highest id that was ever assigned, by the scope of its context.
    pub(super) max_ids: BTreeMap<String, i32>,
    /// All scopes whose settings were requested.
    pub(super) scopes: BTreeSet<String>,
    /// The scopes that could not be read completely, each with the error.
    pub(super) unreadable: Vec<(String, String)>,
}

struct Reader<'a> {
    client: &'a RegistryClient,
    /// What all readers of the registry have received.
    bytes: &'a AtomicUsize,
    snapshot: Snapshot,
}

/// Reads a registry. The API cannot list the settings of subjects without versions, so it also
/// requests those of `scopes`.
pub(super) fn read(
    client: &RegistryClient,
    mut scopes: BTreeSet<String>,
) -> Result<Snapshot, RegistryError> {
    let bytes = &AtomicUsize::new(0);
    let mut reader = Reader { client, bytes, snapshot: Snapshot::default() };
    // Not repeated, so that a wrong address fails at once.
    client.get::<Vec<String>>("/subjects?limit=1")?;
    let subjects = BTreeSet::<String>::from_iter(reader.list("/subjects?deleted=true")?);
    let contexts: Vec<String> = optional(get(client, "/contexts"))?.unwrap_or_default();
    scopes.extend(contexts.iter().map(|it| qualify(it, "")));
    scopes.extend(subjects.iter().flat_map(|it| [it.clone(), context_scope(it)]));
    scopes.extend([String::new(), GLOBAL_SCOPE.to_owned()]);
    scopes.extend(reader.aliases()?);
    // Under another spelling, a subject would not be compared with that of the target.
    if let Some(name) = scopes.iter().find(|it| qualify(DEFAULT_CONTEXT, it) != **it) {
        return Err(RegistryError::Response(format!("the name {name:?} is not in canonical form")));
    }
    let (queue, next) = (Vec::from_iter(&scopes), AtomicUsize::new(0));
    let read_part = || {
        let mut reader = Reader { client, bytes, snapshot: Snapshot::default() };
        loop {
            let position = next.fetch_add(1, Ordering::Relaxed);
            let Some(scope) = queue.get(position) else { return Ok(reader.snapshot) };
            if position > 0 && position.is_multiple_of(500) {
                _ = writeln!(
                    stderr(),
                    "reading {}: {position} of {} subjects",
                    client.url(),
                    queue.len()
                );
            }
            reader.read_scope(scope, subjects.contains(*scope))?;
        }
    };
    let parts = thread::scope(|threads| {
        [(); READERS]
            .map(|()| threads.spawn(read_part))
            .map(|it| it.join().expect("a reader does not panic"))
    });
    for part in parts.into_iter().collect::<Result<Vec<_>, RegistryError>>()? {
        reader.snapshot.versions.extend(part.versions);
        reader.snapshot.configs.extend(part.configs);
        reader.snapshot.modes.extend(part.modes);
        reader.snapshot.unreadable.extend(part.unreadable);
    }
    reader.read_max_ids()?;
    Ok(Snapshot { scopes, ..reader.snapshot })
}

/// `None` if the registry has no such resource or does not implement the request.
pub(super) fn optional<T>(result: Result<T, RegistryError>) -> Result<Option<T>, RegistryError> {
    match result {
        Err(error) if matches!(error.code(), Some(400 | 404 | 405 | 501 | 40400..=40499)) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// Repeats a request after an error that may be temporary.
#[expect(clippy::disallowed_methods, reason = "this command runs no shard")]
fn get<T: DeserializeOwned>(client: &RegistryClient, path: &str) -> Result<T, RegistryError> {
    for pause in RETRY_BACKOFF_MS {
        match client.get(path) {
            Err(RegistryError::Unreachable { .. }) => {}
            Err(error)
                if matches!(
                    error.code(),
                    Some(429 | 502..=504 | 42900..=42999 | 50001..=50499)
                ) => {}
            result => return result,
        }
        thread::sleep(Duration::from_millis(pause));
    }
    client.get(path)
}

impl Reader<'_> {
    fn read_scope(&mut self, scope: &str, has_versions: bool) -> Result<(), RegistryError> {
        let mut result = self.read_settings(scope);
        if has_versions {
            result = result.and(self.read_versions(scope));
        }
        let Err(error @ RegistryError::Rejected { .. }) = result else { return result };
        self.charge(error.to_string().len())?;
        self.snapshot.unreadable.push((scope.to_owned(), error.to_string()));
        Ok(())
    }

    /// Lists `GET /schemas?{query}`. Corelog rejects a page of over 16 MiB, which 15 schemas never
    /// are.
    fn schemas<T: DeserializeOwned>(&mut self, query: &str) -> Result<Vec<T>, RegistryError> {
        match self.list(&format!("/schemas?{query}&deleted=true&limit=1000")) {
            Err(error) if error.code() == Some(42209) => {
                self.list(&format!("/schemas?{query}&deleted=true&limit=15"))
            }
            result => result,
        }
    }

    /// The GUID under which an earlier release of Corelog stored `version`, if the registry has
    /// that.
    fn legacy_guid(&self, version: &Version) -> Result<Option<String>, RegistryError> {
        let (stored, mut printed) = (&version.value.definition, version.value.definition.clone());
        printed.set_contract(&stored.contract().unwrap_or_default());
        let [_, legacy] = stored.guids();
        if printed.guids().contains(&legacy) {
            return Ok(None);
        }
        Ok(optional(get::<Value>(self.client, &format!("/schemas/guids/{legacy}")))?
            .map(|_| legacy.to_string()))
    }

    fn charge(&self, bytes: usize) -> Result<(), RegistryError> {
        if self.bytes.fetch_add(ENTRY_BYTES + bytes, Ordering::Relaxed) + bytes > MAX_BYTES {
            return Err(RegistryError::Response(format!("more than {MAX_BYTES} bytes in all")));
        }
        Ok(())
    }

    /// Reads pages until one has nothing new, because a registry may limit a page or ignore
    /// `offset`.
    fn list<T: DeserializeOwned>(&mut self, path: &str) -> Result<Vec<T>, RegistryError> {
        let mut items = BTreeSet::new();
        loop {
            let offset = items.len();
            for item in get::<Vec<Value>>(self.client, &format!("{path}&offset={offset}"))? {
                let item = item.to_string();
                self.charge(item.len())?;
                items.insert(item);
            }
            if items.len() == offset {
                let parsed: Result<_, _> =
                    items.iter().map(|it| serde_json::from_str(it)).collect();
                return parsed.map_err(|error| RegistryError::Response(error.to_string()));
            }
        }
    }

    fn aliases(&mut self) -> Result<Vec<String>, RegistryError> {
        #[derive(Deserialize)]
        struct Listed {
            aliases: Option<Vec<String>>,
        }
        let query = "subjectPrefix=:*:&aliases=true&latestOnly=true";
        let listed: Vec<Listed> = optional(self.schemas(query))?.unwrap_or_default();
        Ok(listed.into_iter().filter_map(|it| it.aliases).flatten().collect())
    }

    fn read_settings(&mut self, scope: &str) -> Result<(), RegistryError> {
        let config: Option<Value> = optional(get(self.client, &setting_path("config", scope)))?;
        let mode: Value =
            optional(get(self.client, &setting_path("mode", scope)))?.unwrap_or_default();
        self.charge(
            config.iter().chain([&mode]).map(|it| TREE_FACTOR * it.to_string().len()).sum(),
        )?;
        if let Some(Value::Object(mut config)) = config {
            config.retain(|_, value| !value.is_null() && *value != "");
            self.snapshot.configs.insert(scope.to_owned(), config);
        }
        self.snapshot
            .modes
            .extend(mode["mode"].as_str().map(|it| (scope.to_owned(), it.to_owned())));
        Ok(())
    }

    fn read_versions(&mut self, subject: &str) -> Result<(), RegistryError> {
        // For an alias, the paths under `/subjects` return the versions of its target.
        if self.snapshot.configs.get(subject).is_some_and(|it| it.contains_key("alias")) {
            let query = format!("subjectPrefix={}", escape(subject));
            let own = self
                .schemas::<Version>(&query)?
                .into_iter()
                .filter(|it| it.value.subject == subject);
            self.snapshot
                .versions
                .extend(own.map(|it| ((subject.to_owned(), it.value.version), it)));
            return Ok(());
        }
        let path = format!("{}/versions", subject_path(subject));
        // In this order, a version that is added in between is not mistaken for a deleted one.
        let all: Vec<i32> = self.list(&format!("{path}?deleted=true"))?;
        let live = optional(self.list(&format!("{path}?deleted=false")))?;
        let live = BTreeSet::<i32>::from_iter(live.unwrap_or_default());
        for number in all {
            let reason = match get::<Version>(self.client, &format!("{path}/{number}?deleted=true"))
            {
                Ok(mut version)
                    if (&*version.value.subject, version.value.version) == (subject, number) =>
                {
                    version.guid = self.legacy_guid(&version)?.or(version.guid);
                    let guid_bytes = version.guid.as_ref().map_or(0, String::len);
                    self.charge(version.value.definition.size() + guid_bytes)?;
                    version.value.deleted = !live.contains(&number);
                    self.snapshot.versions.insert((subject.to_owned(), number), version);
                    continue;
                }
                Ok(_) => "the response is for another version".to_owned(),
                Err(error @ RegistryError::Unreachable { .. }) => return Err(error),
                Err(error) => error.to_string(),
            };
            self.charge(reason.len())?;
            self.snapshot
                .unreadable
                .push((subject.to_owned(), format!("version {number}: {reason}")));
        }
        Ok(())
    }

    fn read_max_ids(&mut self) -> Result<(), RegistryError> {
        for Version { value, .. } in self.snapshot.versions.values() {
            let max = self.snapshot.max_ids.entry(context_scope(&value.subject)).or_default();
            *max = value.id.max(*max);
        }
        for (scope, max) in &mut self.snapshot.max_ids {
            let path = format!("/schemas/ids/{max}?fetchMaxId=true&subject={}", escape(scope));
            let response: Value = optional(get(self.client, &path))?.unwrap_or_default();
            *max = i32::deserialize(&response["maxId"]).unwrap_or(0).max(*max);
        }
        Ok(())
    }
}
