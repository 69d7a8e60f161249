//! Writes this broker's backup object: what `corelog tier restore` needs besides the segments.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use client::tiering::{ObjectReader, ReadError};
use metadata::config::{ConfigKey, broker_key};
use metadata::record::{Record, Resource};
use metadata::remote::backup::{
    BACKUP_BYTES_MAX, BACKUP_GROUPS_MAX, Backup, GroupBackup, PartitionBackup, SettingsBackup,
    TopicBackup, backup_key, encode_records,
};
use metadata::{Image, Topic, topic_name};
use protocol::crc::crc32c;
use protocol::{ErrorCode, TopicPartition};
use runtime::{Nanos, ShardId};

use super::error::TieringError;
use super::{CHECK_INTERVAL, checkpoint, has_manifests, ownership, task_interval};
use crate::coordinators::groups;
use crate::shard::Shard;

/// A backup without changes is written again after this many task intervals.
const INTERVALS_PER_REWRITE: u32 = 120;

#[derive(Default)]
struct Writer {
    /// The checksum of the last backup without its time and version, and when it was written.
    written: Option<(u32, Nanos)>,
    /// The settings of the last backup, and the image that they are from.
    settings: Option<(Image, SettingsBackup)>,
    /// The groups of the last backup, and when this broker last coordinated each; `None` until the
    /// backup from before the start has been read.
    groups: Option<BTreeMap<String, (GroupBackup, Nanos)>>,
}

/// Looks for changes once in each task interval, and as soon as a topic has begun uploading or has
/// been deleted.
pub(super) async fn run(shard: Rc<Shard>) {
    let interval = task_interval(&shard);
    let (mut last, mut writer, mut existing) = (None, Writer::default(), Vec::new());
    let (mut was_loading, started_at) = (false, shard.world.now());
    while !shard.is_stopping() {
        shard.world.sleep(CHECK_INTERVAL.min(interval)).await;
        let (image, now) = (shard.view.image(), shard.world.now());
        let mut topics: Vec<_> = image.remote_logs().map(|(id, _)| id.topic).collect();
        topics.dedup();
        let is_due = match &last {
            Some((at, known)) => {
                now.since(*at) >= interval
                    || *known != topics
                    || existing.iter().any(|id| image.topic(*id).is_none())
            }
            None => ownership::uses_store(&shard),
        };
        if !is_due
            || !shard.tiering.is_rolled_forward.get()
            || shard.tiering.access.problem().is_some()
        {
            continue;
        }
        let groups = groups::back_up(&shard).await;
        // The group coordinators need a moment after a start.
        if groups.is_err() && last.is_none() && now.since(started_at) < interval {
            continue;
        }
        let loading = groups.as_ref().err().copied();
        let mut outcome = writer.write(&shard, &image, groups).await;
        if let Some(code) = loading.filter(|_| was_loading) {
            outcome = outcome.and(Err(TieringError::GroupOffsets(code)));
        }
        was_loading = loading.is_some();
        if !matches!(outcome, Err(TieringError::Access(_))) || last.is_some() {
            (last, existing) = (Some((now, topics)), image.topics().map(|it| it.id).collect());
        }
        let Err(error) = outcome else {
            shard.tiering.backup_error.take();
            continue;
        };
        writer.written = None;
        if let Some(error) = error.of_partition() {
            shard.tiering.count(|it| it.failures += 1);
            let message = format!("cannot back up settings and group offsets: {error}");
            if shard.tiering.backup_error.replace(Some(message)).is_none() {
                tracing::warn!(
                    error,
                    "failed to back up settings and group offsets to the object store; retrying"
                );
            }
        } else {
            tracing::info!(%error, "postponing a backup to the object store");
        }
    }
}

impl Writer {
    /// Adds the groups that have recently left this broker to `current`, because their new
    /// coordinator has yet to write them. If `current` is unknown, all earlier groups stay.
    async fn with_former_groups(
        &mut self,
        shard: &Shard,
        current: Option<Vec<GroupBackup>>,
    ) -> Result<Vec<GroupBackup>, TieringError> {
        let now = shard.world.now();
        let seen = |it: GroupBackup| (it.id.clone(), (it, now));
        if self.groups.is_none() {
            let key = backup_key(&shard.node.cluster_id, shard.node.broker_id);
            let stored = match shard.tiering.read(&key, BACKUP_BYTES_MAX, Backup::decode).await {
                Ok(backup) => backup.groups,
                Err(ReadError::Missing(_) | ReadError::Corrupt(..)) => Vec::new(),
                Err(error) => return Err(error.into()),
            };
            self.groups = Some(stored.into_iter().map(seen).collect());
        }
        let groups = self.groups.get_or_insert_default();
        if let Some(current) = current {
            // One interval may pass before the move, and one after it.
            let kept = task_interval(shard) * 3 + Duration::from_secs(2);
            groups.retain(|_, (it, seen_at)| it.omitted().is_none() && now.since(*seen_at) < kept);
            for group in current {
                groups.extend([seen(group)]);
                shard.world.yield_if_needed().await;
            }
        }
        Ok(shard.world.collect(groups.values().map(|it| it.0.clone())).await)
    }

    async fn write(
        &mut self,
        shard: &Rc<Shard>,
        image: &Image,
        groups: Result<(Vec<GroupBackup>, Vec<String>), ErrorCode>,
    ) -> Result<(), TieringError> {
        let (groups, share_groups) = groups.ok().unzip();
        let (groups, share_groups) =
            (self.with_former_groups(shard, groups).await?, share_groups.unwrap_or_default());
        let group_count = groups.len();
        let settings = has_manifests(shard).then(|| self.settings(shard, image)).transpose()?;
        let mut backup = Backup {
            taken_ms: 0,
            interval_ms: i64::try_from(task_interval(shard).as_millis()).unwrap_or(i64::MAX),
            metadata_version: 0,
            broker: shard.node.broker_id,
            brokers: image.brokers().map(|it| it.broker).collect(),
            topics: Vec::new(),
            high_watermarks: Vec::new(),
            groups,
            settings: settings.map(|it| SettingsBackup { share_groups, ..it }),
        };
        for topic in image.topics().filter(|it| !topic_name::is_internal(&it.name)) {
            backup.topics.push(describe(shard, image, topic));
            shard.world.yield_if_needed().await;
        }
        for id in ShardId::all(shard.count()) {
            let led = shard.on(id, |owner: Rc<Shard>| async move {
                let led = owner.partitions().into_iter().filter(|it| !it.is_internal);
                led.map(|it| (it.id, it.high_watermark())).collect::<Vec<_>>()
            });
            backup.high_watermarks.extend(led.await?);
        }
        let (now, taken_ms, version) =
            (shard.world.now(), shard.world.wall_ms(), image.version().get());
        let period = task_interval(shard).saturating_mul(INTERVALS_PER_REWRITE);
        // Below the format level of claims, the backups show that the cluster is running.
        let written =
            self.written.filter(|(_, at)| now.since(*at) < period && has_manifests(shard));
        let encode = move || {
            backup.high_watermarks.sort_unstable();
            let bytes = backup.encode();
            let digest = crc32c(&bytes[..bytes.len() - size_of::<u32>()]);
            (written.map(|it| it.0) != Some(digest)).then(|| {
                let readable = |backup: &Backup| {
                    let fits = |it: &Vec<u8>| it.len() as u64 <= BACKUP_BYTES_MAX;
                    Some(backup.encode()).filter(|it| fits(it) && Backup::decode(it).is_ok())
                };
                let mut backup = Backup { taken_ms, metadata_version: version, ..backup };
                let mut omitted = 0;
                let bytes = readable(&backup).or_else(|| {
                    omitted = backup.shrink(BACKUP_BYTES_MAX as usize, BACKUP_GROUPS_MAX);
                    readable(&backup)
                });
                (digest, bytes, omitted)
            })
        };
        let Some((digest, bytes, omitted)) = shard.world.blocking(encode).await? else {
            return Ok(());
        };
        let bytes = bytes.ok_or(TieringError::TooLarge("backup"))?;
        if bytes.len() as u64 > BACKUP_BYTES_MAX / 5 * 4 || group_count > BACKUP_GROUPS_MAX / 5 * 4
        {
            tracing::warn!(
                bytes = bytes.len(),
                bytes_max = BACKUP_BYTES_MAX,
                groups = group_count,
                groups_max = BACKUP_GROUPS_MAX,
                "the backup exceeds 80% of its size limit; delete unused groups"
            );
        }
        ownership::check(shard).await?;
        let key = backup_key(&shard.node.cluster_id, shard.node.broker_id);
        shard.tiering.put_now(&key, vec![bytes.into()]).await?;
        self.written = Some((digest, now));
        shard.tiering.has_backup.set(true);
        if omitted > 0 { Err(TieringError::GroupsOmitted(omitted)) } else { Ok(()) }
    }

    fn settings(&mut self, shard: &Shard, image: &Image) -> Result<SettingsBackup, TieringError> {
        if let Some((_, settings)) =
            self.settings.as_ref().filter(|it| it.0.shares_settings_with(image))
        {
            let settings = settings.clone();
            // An old image would keep all that has changed since in memory.
            self.settings = Some((image.clone(), settings.clone()));
            return Ok(settings);
        }
        let (secrets, public): (Vec<_>, Vec<_>) =
            image.settings().into_iter().partition(|it| secret_name(it).is_some());
        let secret_names: BTreeSet<String> = secrets.iter().filter_map(secret_name).collect();
        let records = encode_records(&public);
        let encrypted = match &shard.config.backup_key {
            Some(key) => {
                let encrypted = shard
                    .world
                    .secret()
                    .ok()
                    .and_then(|salt| key.encrypt(salt, encode_records(&secrets), &records));
                encrypted.ok_or(TieringError::Encrypt)?
            }
            None => Vec::new(),
        };
        let had_secrets = self.settings.as_ref().is_some_and(|it| !it.1.secret_names.is_empty());
        if encrypted.is_empty() && !secrets.is_empty() && !had_secrets {
            tracing::warn!(
                "users are not backed up to the object store, so a restore would leave them out; set backup-key-file"
            );
        }
        let settings = SettingsBackup {
            records,
            encrypted,
            secret_names: secret_names.into_iter().collect(),
            share_groups: Vec::new(),
        };
        self.settings = Some((image.clone(), settings.clone()));
        Ok(settings)
    }
}

/// What a record holds, if it must not be stored in plain text.
fn secret_name(record: &Record) -> Option<String> {
    match record {
        Record::ScramSet { user, .. } => Some(format!("user {user}")),
        // A listener's prefix makes a name unknown, and an unknown config may be a password.
        Record::ConfigSet {
            resource: Resource::Broker(_) | Resource::BrokerDefault, key, ..
        } => broker_key(key).is_none_or(ConfigKey::is_sensitive).then(|| format!("setting {key}")),
        _ => None,
    }
}

fn describe(shard: &Shard, image: &Image, topic: &Topic) -> TopicBackup {
    let described = checkpoint::describe(shard, image, topic);
    let partitions = topic.indexed().map(|(index, partition)| {
        let remote = image.remote_log(TopicPartition { topic: topic.id, index });
        PartitionBackup {
            leader_epoch: partition.leader_epoch,
            generation: remote.map_or(0, |it| it.generation()),
            start: remote.map_or(0, |it| it.start()),
            next: remote.map_or(0, |it| it.next()),
        }
    });
    TopicBackup {
        id: topic.id,
        name: described.name,
        replication_factor: described.replication_factor,
        configs: described.configs,
        partitions: partitions.collect(),
    }
}
