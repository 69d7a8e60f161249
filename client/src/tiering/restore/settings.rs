//! Restores the configs, quotas, ACLs and users of a lost cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use inspect::cluster::ClusterQuery;
use metadata::acl::Acl;
use metadata::control::{
    AlterConfigs, AlterQuotas, AlterScram, Command, ConfigOperation, ConfigTarget, Mode,
    OperationKind,
};
use metadata::record::{Record, Resource};
use metadata::recovery::generation;
use metadata::remote::backup::decode_records;
use metadata::scram::{ScramCredential, SecretBytes};

use super::source::Source;
use super::{Restore, RestoreError, markers};
use crate::ConfigSource;
use crate::tiering::{ObjectReader, ReadError};

/// How many ACLs, quotas or users are sent in one request.
const ITEMS_PER_REQUEST: usize = 500;
/// Kafka's number for the resource type of metrics subscriptions.
const CLIENT_METRICS: i8 = 16;
const STEP_MARKER_BYTES_MAX: u64 = 64;
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings of a backup, in the form in which they are sent.
#[derive(Default)]
pub(super) struct Settings {
    configs: BTreeMap<Resource, Vec<ConfigOperation>>,
    quotas: Vec<AlterQuotas>,
    acls: Vec<Acl>,
    credentials: Vec<(String, i8, ScramCredential)>,
    left_out: Vec<String>,
    /// Whether the backup has secrets that another run, with the key, could restore.
    needs_key: bool,
}

impl Settings {
    fn add(&mut self, record: Record) {
        match record {
            // The cordon was about the lost broker's disk.
            Record::ConfigSet { key, .. } if key == "cordoned.log.dirs" => {}
            Record::ConfigSet { resource, key, value } => {
                let operation =
                    ConfigOperation { key, kind: OperationKind::Set, value: Some(value) };
                self.configs.entry(resource).or_default().push(operation);
            }
            Record::QuotaChanged { entity, key, value } => {
                let names = entity
                    .names()
                    .map(|(kind, it)| (kind.to_owned(), it.name().map(str::to_owned)));
                let changes = vec![(key.name().to_owned(), value)];
                self.quotas.push(AlterQuotas { entity: names.collect(), changes });
            }
            Record::AclAdded(acl) => self.acls.push(acl),
            Record::ScramSet { user, mechanism, credential } => {
                self.credentials.push((user, mechanism.code(), credential));
            }
            _ => self
                .left_out
                .push("a setting of a kind that this release does not restore".to_owned()),
        }
    }
}

impl Restore<'_> {
    /// Decrypts and decodes the settings. A restore of single topics has none.
    pub(super) fn read_settings(&self, source: &Source) -> Result<Settings, RestoreError> {
        let mut settings = Settings::default();
        if !self.options.topics.is_empty() {
            return Ok(settings);
        }
        let is_authenticated =
            source.newest.settings.as_ref().is_some_and(|it| !it.encrypted.is_empty());
        if self.options.key.is_some() && !is_authenticated {
            return Err(RestoreError::Options(
                "the backup was written without a key, so its ACLs cannot be verified; if the lost \
                 cluster had no backup-key-file, repeat the command without --key-file".to_owned(),
            ));
        }
        let Some(newest) = &source.newest.settings else {
            let why =
                "users, ACLs, quotas and settings: the lost cluster was at an older format level";
            return Ok(Settings { left_out: vec![why.to_owned()], ..settings });
        };
        let corrupt = |error| RestoreError::Options(format!("the backup cannot be used: {error}"));
        let mut records = decode_records(&newest.records).map_err(corrupt)?;
        let secrets = newest.secret_names.join(", ");
        match &self.options.key {
            _ if newest.encrypted.is_empty() && secrets.is_empty() => {}
            _ if newest.encrypted.is_empty() => {
                settings
                    .left_out
                    .push(format!("{secrets}: the lost cluster had no backup-key-file"));
            }
            None if secrets.is_empty() => {}
            None => {
                settings.needs_key = true;
                settings.left_out.push(format!("{secrets}: they are encrypted; pass --key-file"));
            }
            Some(key) => {
                let plain = key.decrypt(&newest.encrypted, &newest.records).ok_or_else(|| {
                    RestoreError::Options("the key is wrong, or the backup was changed".to_owned())
                })?;
                records.extend(decode_records(&plain).map_err(corrupt)?);
            }
        }
        records.into_iter().for_each(|record| settings.add(record));
        let shares =
            source.backups.iter().flat_map(|it| &it.settings).flat_map(|it| &it.share_groups);
        let shares = shares.collect::<BTreeSet<_>>().into_iter();
        settings.left_out.extend(
            shares.map(|it| format!("the state of share group {it}, which is not backed up")),
        );
        Ok(settings)
    }

    pub(super) async fn restore_settings(
        &mut self,
        settings: &Settings,
    ) -> Result<(), RestoreError> {
        self.report.left_out.extend(settings.left_out.iter().cloned());
        let before = self.report.left_out.len();
        let has_configs = !settings.configs.is_empty() || !settings.quotas.is_empty();
        if has_configs && !self.is_done("settings").await? {
            self.restore_configs(settings).await?;
            self.finish("settings", self.report.left_out.len() == before && !settings.needs_key)
                .await?;
        }
        if !settings.acls.is_empty() && !self.is_done("ACLs").await? {
            self.restore_acls(&settings.acls).await?;
            self.finish("ACLs", true).await?;
        }
        Ok(())
    }

    fn marker(&self, step: &str) -> String {
        markers::key(&self.own_id, &format!("{}-{step}", self.report.cluster_id))
    }

    /// A number that increases with each quorum recovery of the new cluster (see [`generation`]),
    /// or `None` if no broker responds.
    async fn generation(&self) -> Result<Option<u32>, RestoreError> {
        let reports = self.admin.inspect_all(&ClusterQuery {}, QUERY_TIMEOUT).await?;
        Ok(reports.into_iter().filter_map(|it| Some(generation(it.1.ok()?.metadata_offset))).max())
    }

    /// Whether an earlier run has finished a step. Repeating it would undo what the operator has
    /// changed since, and give back access that was revoked.
    async fn is_done(&mut self, step: &str) -> Result<bool, RestoreError> {
        // The markers of an older release have no generation.
        let decode = |bytes: &[u8]| Ok(markers::decode::<Option<u32>>(bytes).ok().flatten());
        let then = match self.store.read(&self.marker(step), STEP_MARKER_BYTES_MAX, decode).await {
            Err(ReadError::Missing(_)) => return Ok(false),
            read => read?,
        };
        match then.zip(self.generation().await?) {
            Some((then, now)) if then != now => self.report.left_out.push(format!(
                "the {step} were restored before a quorum recovery, which may have undone that; if \
                 it has, delete {} from the store and repeat the command",
                markers::key(&self.own_id, "")
            )),
            _ => self.report.notes.push(format!("the {step} are already restored")),
        }
        Ok(true)
    }

    async fn finish(&self, step: &str, is_complete: bool) -> Result<(), RestoreError> {
        if is_complete {
            self.write_marker(&self.marker(step), &self.generation().await?).await?;
        }
        Ok(())
    }

    /// The names of the new cluster's dynamic settings for all brokers, or for one broker.
    async fn dynamic_settings(
        &self,
        resource: &Resource,
    ) -> Result<BTreeSet<String>, RestoreError> {
        let (entries, source) = match resource {
            Resource::BrokerDefault => {
                (self.admin.describe_cluster_configs(None).await?, ConfigSource::Cluster)
            }
            // The request fails if the new cluster has no broker with this id.
            Resource::Broker(id) => {
                let entries = self.admin.describe_cluster_configs(Some(id.get())).await;
                (entries.unwrap_or_default(), ConfigSource::Broker)
            }
            _ => return Ok(BTreeSet::new()),
        };
        let names = entries.into_iter().filter(|it| it.source == source).map(|it| it.name);
        // The controller sets `min.insync.replicas` in every new cluster (KIP-966), so its presence
        // does not show that the operator has chosen a value.
        Ok(names.filter(|name| name != "min.insync.replicas").collect())
    }

    /// Restores each config and quota at most once. A shorter retention that replaced the
    /// operator's would delete records.
    async fn restore_configs(&mut self, settings: &Settings) -> Result<(), RestoreError> {
        let mode = if self.options.dry_run { Mode::Validate } else { Mode::Apply };
        let directory = markers::key(&self.own_id, "settings");
        let done: Vec<((), Vec<(String, String)>)> =
            self.read_markers(&directory, |_| Some(())).await?;
        let (done, mut added) =
            (BTreeSet::from_iter(done.into_iter().flat_map(|it| it.1)), Vec::new());
        for (resource, operations) in &settings.configs {
            let (target, what) = match resource {
                Resource::BrokerDefault => {
                    (ConfigTarget::Broker(String::new()), "the cluster".to_owned())
                }
                Resource::Broker(id) => {
                    (ConfigTarget::Broker(id.to_string()), format!("broker {id}"))
                }
                Resource::Group(name) => {
                    (ConfigTarget::Group(name.clone()), format!("group {name}"))
                }
                Resource::ClientMetrics(name) => (
                    ConfigTarget::Other(CLIENT_METRICS, name.clone()),
                    format!("metrics subscription {name}"),
                ),
                Resource::Topic(_) => continue,
            };
            let (mut operations, present) =
                (operations.clone(), self.dynamic_settings(resource).await?);
            operations.retain(|it| !done.contains(&(what.clone(), it.key.clone())));
            for ConfigOperation { key, .. } in
                operations.extract_if(.., |it| present.contains(&it.key))
            {
                self.report.notes.push(format!("{what} already sets {key}, and keeps its value"));
                added.push((what.clone(), key));
            }
            if operations.is_empty() {
                continue;
            }
            let change = AlterConfigs { target, operations: operations.clone(), replace: false };
            let outcome =
                self.admin.send_restore_command(&Command::AlterConfigs(vec![change], mode)).await;
            if self.succeeded(&format!("the settings of {what}"), outcome)? {
                self.report.settings += operations.len();
                added.extend(operations.into_iter().map(|it| (what.clone(), it.key)));
            }
        }
        // One request may name an entity only once.
        let mut quotas: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let name = |quota: &AlterQuotas, key: &String| {
            (format!("quota {}", serde_json::json!(quota.entity)), key.clone())
        };
        for quota in &settings.quotas {
            for change in quota.changes.iter().filter(|it| !done.contains(&name(quota, &it.0))) {
                quotas.entry(&quota.entity).or_default().push(change.clone());
            }
        }
        let quotas = quotas
            .into_iter()
            .map(|(entity, changes)| AlterQuotas { entity: entity.clone(), changes });
        for quotas in quotas.collect::<Vec<_>>().chunks(ITEMS_PER_REQUEST) {
            let outcome =
                self.admin.send_restore_command(&Command::AlterQuotas(quotas.to_vec(), mode)).await;
            if self.succeeded("some quotas", outcome)? {
                self.report.quotas += quotas.iter().map(|it| it.changes.len()).sum::<usize>();
                for quota in quotas {
                    added.extend(quota.changes.iter().map(|it| name(quota, &it.0)));
                }
            }
        }
        if !added.is_empty() {
            self.add_marker(&directory, &added).await?;
        }
        Ok(())
    }

    /// Fails instead of leaving ACLs out, because the topics would then be open to everyone.
    async fn restore_acls(&mut self, acls: &[Acl]) -> Result<(), RestoreError> {
        // Tests the permission, and whether the cluster has an authorizer, also in a dry run.
        let probe = self.admin.list_acls(&metadata::acl::AclFilter::default()).await;
        probe.map_err(|error| {
            RestoreError::Options(format!(
                "the lost cluster had ACLs, which cannot be restored: {error}. Enable authorization \
                 and run the command as a super user, or restore single topics with --topic"
            ))
        })?;
        for acls in acls.chunks(ITEMS_PER_REQUEST).filter(|_| !self.options.dry_run) {
            self.admin.create_acls(acls).await?;
        }
        self.report.acls = acls.len();
        Ok(())
    }

    pub(super) async fn restore_users(&mut self, settings: Settings) -> Result<(), RestoreError> {
        let mut credentials = settings.credentials;
        if credentials.is_empty() || self.is_done("users").await? {
            return Ok(());
        }
        let before = self.report.left_out.len();
        let existing = self.admin.list_users().await?;
        let users: BTreeSet<String> = credentials.iter().map(|it| it.0.clone()).collect();
        let kept = users.iter().filter(|it| existing.contains_key(*it));
        self.report.notes.extend(kept.map(|it| format!("user {it} exists and keeps its password")));
        credentials.retain(|it| !existing.contains_key(&it.0));
        self.report.users = users.len();
        for upsertions in credentials.chunks(ITEMS_PER_REQUEST).filter(|_| !self.options.dry_run) {
            // The broker chooses the decoy key.
            let (deletions, decoy_key) = (Vec::new(), SecretBytes(Vec::new()));
            let alter = AlterScram { deletions, upsertions: upsertions.to_vec(), decoy_key };
            let outcome = self.admin.send_restore_command(&Command::AlterScram(alter)).await;
            self.succeeded("some users", outcome)?;
        }
        self.finish("users", self.report.left_out.len() == before).await
    }
}
