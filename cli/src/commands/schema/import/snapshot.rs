//! Reads the contents of a registry through its REST API.

use std::collections::{BTreeMap, BTreeSet};

use schema_records::SchemaValue;
use schema_records::subject::{GLOBAL_SCOPE, context_scope, qualify};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::{setting_path, subject_path};
use crate::support::registry_client::{RegistryClient, RegistryError, escape};

/// The most bytes to read from one registry, because they are kept in memory.
const MAX_BYTES: usize = 2 << 30;
/// The memory of a list item or a version apart from its text, roughly.
const ENTRY_BYTES: usize = 256;
/// Pages of `GET /schemas` with this many schemas of 1 MiB are within the registry's limit.
const SCHEMAS_PER_PAGE: usize = 15;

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
    bytes: usize,
    snapshot: Snapshot,
}

/// Reads a registry. The API cannot list the settings of subjects without versions, so it also
/// requests those of `scopes`.
pub(super) fn read(
    client: &RegistryClient,
    mut scopes: BTreeSet<String>,
) -> Result<Snapshot, RegistryError> {
    let mut reader = Reader { client, bytes: 0, snapshot: Snapshot::default() };
    let subjects = BTreeSet::<String>::from_iter(reader.list("/subjects?deleted=true")?);
    let contexts: Vec<String> = optional(client.get("/contexts"))?.unwrap_or_default();
    scopes.extend(contexts.iter().map(|it| qualify(it, "")));
    scopes.extend(subjects.iter().flat_map(|it| [it.clone(), context_scope(it)]));
    scopes.extend([String::new(), GLOBAL_SCOPE.to_owned()]);
    scopes.extend(reader.aliases()?);
    for (done, scope) in (1..).zip(&scopes) {
        let mut result = reader.read_settings(scope);
        if subjects.contains(scope) {
            result = result.and(reader.read_versions(scope));
        }
        match result {
            Err(error @ RegistryError::Rejected { .. }) => {
                reader.snapshot.unreadable.push((scope.clone(), error.to_string()))
            }
            result => result?,
        }
        if done % 100 == 0 {
            eprintln!("reading {}: {done} of {} subjects and contexts", client.url(), scopes.len());
        }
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

impl Reader<'_> {
    fn charge(&mut self, bytes: usize) -> Result<(), RegistryError> {
        self.bytes += ENTRY_BYTES + bytes;
        if self.bytes > MAX_BYTES {
            return Err(RegistryError::Response(format!("more than {MAX_BYTES} bytes in all")));
        }
        Ok(())
    }

    /// Reads pages until one has nothing new, because a registry may limit a page or ignore `offset`.
    fn list<T: DeserializeOwned>(&mut self, path: &str) -> Result<Vec<T>, RegistryError> {
        let mut items = BTreeSet::new();
        loop {
            let offset = items.len();
            for item in self.client.get::<Vec<Value>>(&format!("{path}&offset={offset}"))? {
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
        let path = format!(
            "/schemas?subjectPrefix=:*:&aliases=true&latestOnly=true&deleted=true&limit={SCHEMAS_PER_PAGE}"
        );
        let listed: Vec<Listed> = optional(self.list(&path))?.unwrap_or_default();
        Ok(listed.into_iter().filter_map(|it| it.aliases).flatten().collect())
    }

    fn read_settings(&mut self, scope: &str) -> Result<(), RegistryError> {
        let config: Option<Value> = optional(self.client.get(&setting_path("config", scope)))?;
        let mode: Value =
            optional(self.client.get(&setting_path("mode", scope)))?.unwrap_or_default();
        self.charge(config.iter().chain([&mode]).map(|it| it.to_string().len()).sum())?;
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
            let path = format!(
                "/schemas?subjectPrefix={}&deleted=true&limit={SCHEMAS_PER_PAGE}",
                escape(subject)
            );
            let own =
                self.list::<Version>(&path)?.into_iter().filter(|it| it.value.subject == subject);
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
            let reason = match self.client.get::<Version>(&format!("{path}/{number}?deleted=true"))
            {
                Ok(mut version)
                    if (&*version.value.subject, version.value.version) == (subject, number) =>
                {
                    self.charge(version.value.definition.size())?;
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
            let response: Value = optional(self.client.get(&path))?.unwrap_or_default();
            *max = i32::deserialize(&response["maxId"]).unwrap_or(0).max(*max);
        }
        Ok(())
    }
}
