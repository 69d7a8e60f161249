//! Restores the configs, quotas, ACLs and users of a lost cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use inspect::cluster::ClusterQuery;
use metadata::acl::{Acl, Permission};
use metadata::control::{
    AlterConfigs, AlterQuotas, AlterScram, Command, ConfigOperation, ConfigTarget, Mode,
    OperationKind,
};
use metadata::quota::QuotaEntity;
use metadata::record::{Record, Resource};
use metadata::recovery::generation;
use metadata::remote::backup::decode_records;
use metadata::scram::{ScramCredential, SecretBytes};

use super::in_doubt::is_refused;
use super::source::Source;
use super::{ItemKind, Restore, RestoreError, markers};
use crate::tiering::{ObjectReader, ReadError};
use crate::{ClientError, ConfigSource};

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
    pub(super) needs_key: bool,
    /// Whether the backup has credentials, which this run may lack the key for.
    has_users: bool,
}

impl Settings {
    /// Whether there are ACLs or users to restore.
    pub(super) fn grants_access(&self) -> bool {
        !self.acls.is_empty() || !self.credentials.is_empty()
    }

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
                let changes = vec![(key.name().to_owned(), value)];
                self.quotas.push(AlterQuotas { entity: entity_names(&entity), changes });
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

/// Identifies a config or a quota: what it applies to, and its key.
type Name = (String, String);

fn config_names(what: &str, change: &AlterConfigs) -> impl Iterator<Item = Name> {
    change.operations.iter().map(|it| (what.to_owned(), it.key.clone()))
}

fn entity_names(entity: &QuotaEntity) -> Vec<(String, Option<String>)> {
    entity.names().map(|(kind, it)| (kind.to_owned(), it.name().map(str::to_owned))).collect()
}

fn describe_entity(names: &[(String, Option<String>)]) -> String {
    format!("quota {}", serde_json::json!(names))
}

fn quota_names(quota: &AlterQuotas) -> impl Iterator<Item = Name> {
    let what = describe_entity(&quota.entity);
    quota.changes.iter().map(move |it| (what.clone(), it.0.clone()))
}

fn describe((what, key): &Name) -> String {
    format!("{key} of {what}")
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
        settings.has_users =
            is_authenticated && newest.secret_names.iter().any(|it| it.starts_with("user "));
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
        if settings.has_users {
            // The users come last, or in a later run with the key. If the operator deletes one of
            // this cluster's own before that, it must not return with the lost cluster's password.
            let attempted = self.attempted(ItemKind::Users).await?;
            let own = self.admin.list_users().await?.into_keys();
            self.write_intent(ItemKind::Users, own.filter(|it| !attempted.contains(it))).await?;
        }
        let before = self.report.left_out.len();
        let has_configs = !settings.configs.is_empty() || !settings.quotas.is_empty();
        if has_configs && !self.is_done("settings").await? {
            self.restore_configs(settings).await?;
            self.finish("settings", self.report.left_out.len() == before && !settings.needs_key)
                .await?;
        }
        if !settings.acls.is_empty() && !self.is_done("ACLs").await? {
            let before = self.report.left_out.len();
            self.restore_acls(&settings.acls).await?;
            self.finish("ACLs", self.report.left_out.len() == before).await?;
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

    /// Whether an earlier run has finished `step`, with no quorum recovery of the cluster since.
    /// Repeating it would undo the operator's changes, and give back access that was revoked.
    async fn is_done(&mut self, step: &str) -> Result<bool, RestoreError> {
        // The markers of an older release have no generation.
        let decode = |bytes: &[u8]| Ok(markers::decode::<Option<u32>>(bytes).ok().flatten());
        let then = match self.store.read(&self.marker(step), STEP_MARKER_BYTES_MAX, decode).await {
            Err(ReadError::Missing(_)) => return Ok(false),
            read => read?,
        };
        if then.zip(self.generation().await?).is_some_and(|(then, now)| then != now) {
            return Ok(false);
        }
        self.report.notes.push(format!("the {step} are already restored"));
        Ok(true)
    }

    async fn finish(&self, step: &str, is_complete: bool) -> Result<(), RestoreError> {
        if is_complete {
            self.write_marker(&self.marker(step), &self.generation().await?).await?;
        }
        Ok(())
    }

    /// The names of the new cluster's dynamic settings for all brokers, a broker or a group.
    async fn dynamic_settings(&self, resource: &Resource) -> Result<BTreeSet<String>, ClientError> {
        let (entries, source) = match resource {
            Resource::BrokerDefault => {
                (self.admin.describe_cluster_configs(None).await?, ConfigSource::Cluster)
            }
            Resource::Broker(id) => {
                (self.admin.describe_cluster_configs(Some(id.get())).await?, ConfigSource::Broker)
            }
            Resource::Group(name) => {
                (self.admin.describe_group_configs(name).await?, ConfigSource::Group)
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
        // A quorum recovery may have undone what the markers of an earlier generation list.
        let generation = self.generation().await?.map_or("unknown".to_owned(), |it| it.to_string());
        let directory = markers::key(&self.own_id, &format!("settings/{generation}"));
        let done: Vec<((), Vec<Name>)> = self.read_markers(&directory, |_| Some(())).await?;
        let done = BTreeSet::from_iter(done.into_iter().flat_map(|it| it.1));
        // `added` starts with the settings that the cluster already has; `configs` gets the others.
        let (mut added, mut configs) = (Vec::new(), Vec::new());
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
            let mut operations = operations.clone();
            operations.retain(|it| !done.contains(&(what.clone(), it.key.clone())));
            if operations.is_empty() {
                continue;
            }
            let present = match self.dynamic_settings(resource).await {
                Ok(present) => present,
                // The broker is down, or the new cluster has none with this id.
                Err(error) if matches!(resource, Resource::Broker(_)) => {
                    self.report.left_out.push(format!("the settings of {what}: {error}"));
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            for ConfigOperation { key, .. } in
                operations.extract_if(.., |it| present.contains(&it.key))
            {
                added.push((what.clone(), key));
            }
            configs.push((what, AlterConfigs { target, operations, replace: false }));
        }
        let mut quotas = settings.quotas.clone();
        quotas.retain(|it| !quota_names(it).all(|name| done.contains(&name)));
        if !quotas.is_empty() {
            let listed = self.admin.list_quotas().await?.into_iter().flat_map(|it| {
                let what = describe_entity(&entity_names(&it.entity));
                it.values.into_keys().map(move |key| (what.clone(), key))
            });
            let present = BTreeSet::from_iter(listed);
            for quota in quotas.extract_if(.., |it| quota_names(it).all(|it| present.contains(&it)))
            {
                added.extend(quota_names(&quota));
            }
        }
        let kept = added
            .iter()
            .map(|(what, key)| format!("{what} already sets {key}, and keeps its value"));
        self.report.notes.extend(kept);

        let names = |configs: &[(String, AlterConfigs)], quotas: &[AlterQuotas]| {
            let configs = configs.iter().flat_map(|(what, change)| config_names(what, change));
            Vec::from_iter(configs.chain(quotas.iter().flat_map(quota_names)))
        };
        let attempted = self.attempted(ItemKind::Settings).await?;
        let in_doubt = names(&configs, &quotas);
        let in_doubt = in_doubt.iter().map(describe).filter(|it| attempted.contains(it));
        let skipped = self.skipped(ItemKind::Settings, in_doubt)?;
        if !skipped.is_empty() {
            let is_new = |name: Name| !attempted.contains(&describe(&name));
            for (what, change) in &mut configs {
                change.operations.retain(|it| is_new((what.clone(), it.key.clone())));
            }
            quotas.retain(|it| quota_names(it).all(is_new));
        }
        self.report.left_out.extend(skipped);

        self.write_intent(ItemKind::Settings, added.iter().map(describe)).await?;
        let new = names(&configs, &quotas);
        let intent = self.begin_change(ItemKind::Settings, new.iter().map(describe)).await?;
        let mut refused = BTreeSet::new();
        for (what, change) in configs.into_iter().filter(|it| !it.1.operations.is_empty()) {
            let names = Vec::from_iter(config_names(&what, &change));
            let outcome =
                self.admin.send_restore_command(&Command::AlterConfigs(vec![change], mode)).await;
            refused.extend(names.iter().filter(|_| is_refused(&outcome)).map(describe));
            if self.succeeded(&format!("the settings of {what}"), outcome)? {
                self.report.settings += names.len();
                added.extend(names);
            }
        }
        // One request may name an entity only once.
        let mut by_entity: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for AlterQuotas { entity, changes } in quotas {
            by_entity.entry(entity).or_default().extend(changes);
        }
        let quotas = by_entity.into_iter().map(|(entity, changes)| AlterQuotas { entity, changes });
        for quotas in quotas.collect::<Vec<_>>().chunks(ITEMS_PER_REQUEST) {
            let names = names(&[], quotas);
            let outcome =
                self.admin.send_restore_command(&Command::AlterQuotas(quotas.to_vec(), mode)).await;
            if self.succeeded("some quotas", outcome)? {
                self.report.quotas += names.len();
                added.extend(names);
            }
        }
        if !added.is_empty() {
            self.add_marker(&directory, &added).await?;
        }
        Ok(self.withdraw(intent, &refused).await?)
    }

    /// Fails instead of leaving out ACLs that the operator has not asked to skip, because the
    /// topics could then be open to everyone.
    async fn restore_acls(&mut self, acls: &[Acl]) -> Result<(), RestoreError> {
        // Also tests the permission, and whether the cluster has an authorizer, in a dry run.
        let existing = self.admin.list_acls(&metadata::acl::AclFilter::default()).await;
        let existing = existing.map_err(|error| {
            RestoreError::Options(format!(
                "the lost cluster had ACLs, which cannot be restored: {error}. Enable authorization \
                 and run the command as a super user, or restore single topics with --topic"
            ))
        })?;
        let (existing, attempted) =
            (BTreeSet::from_iter(existing), self.attempted(ItemKind::Acls).await?);
        let is_in_doubt = |it: &Acl| !existing.contains(it) && attempted.contains(&it.to_string());
        let in_doubt = acls.iter().filter(|it| is_in_doubt(it)).map(|it| format!("ACL {it}"));
        let skipped = self.skipped(ItemKind::Acls, in_doubt)?;
        let mut acls = acls.to_vec();
        acls.retain(|it| skipped.is_empty() || !is_in_doubt(it));
        self.report.left_out.extend(skipped);
        self.report.acls = acls.len();
        // Existing ACLs are not sent again: the operator may have deleted one since the listing.
        let present = acls.extract_if(.., |it| existing.contains(it)).map(|it| it.to_string());
        self.write_intent(ItemKind::Acls, present.filter(|it| !attempted.contains(it))).await?;
        // Create the DENY ACLs first, so that an interruption leaves no ALLOW ACL without them.
        acls.sort_by_key(|it| it.entry.permission != Permission::Deny);
        for acls in acls.chunks(ITEMS_PER_REQUEST).filter(|_| !self.options.dry_run) {
            self.begin_change(ItemKind::Acls, acls.iter().map(Acl::to_string)).await?;
            self.admin.create_acls(acls).await?;
        }
        Ok(())
    }

    pub(super) async fn restore_users(&mut self, settings: Settings) -> Result<(), RestoreError> {
        let mut credentials = settings.credentials;
        if credentials.is_empty() || self.is_done("users").await? {
            return Ok(());
        }
        let before = self.report.left_out.len();
        let existing = self.admin.list_users().await?;
        let mut users: BTreeSet<String> = credentials.iter().map(|it| it.0.clone()).collect();
        let mut in_doubt = self.attempted(ItemKind::Users).await?;
        in_doubt.retain(|it| users.contains(it) && !existing.contains_key(it));
        let skipped =
            self.skipped(ItemKind::Users, in_doubt.iter().map(|it| format!("user {it}")))?;
        users.retain(|it| skipped.is_empty() || !in_doubt.contains(it));
        self.report.left_out.extend(skipped);
        let kept = users.iter().filter(|it| existing.contains_key(*it));
        self.report.notes.extend(kept.map(|it| format!("user {it} exists and keeps its password")));
        credentials.retain(|it| users.contains(&it.0) && !existing.contains_key(&it.0));
        self.report.users = users.len();
        let new = credentials.iter().map(|it| it.0.clone());
        self.begin_change(ItemKind::Users, new).await?;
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
