//! Writes this broker's backup object: what `corelog tier restore` needs besides the segments.

use std::collections::BTreeSet;
use std::rc::Rc;

use metadata::config::{ConfigKey, broker_key};
use metadata::record::{Record, Resource};
use metadata::remote::backup::{
    BACKUP_BYTES_MAX, Backup, PartitionBackup, SettingsBackup, TopicBackup, backup_key,
    encode_records,
};
use metadata::{Image, Topic, topic_name};
use protocol::TopicPartition;
use protocol::crc::crc32c;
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
}

/// Looks for changes once in each task interval, and as soon as another topic has begun uploading.
pub(super) async fn run(shard: Rc<Shard>) {
    let interval = task_interval(&shard);
    let (mut last, mut writer) = (None, Writer::default());
    while !shard.is_stopping() {
        shard.world.sleep(CHECK_INTERVAL.min(interval)).await;
        let (image, now) = (shard.view.image(), shard.world.now());
        let mut topics: Vec<_> = image.remote_logs().map(|(id, _)| id.topic).collect();
        topics.dedup();
        let is_due = match &last {
            Some((at, known)) => now.since(*at) >= interval || *known != topics,
            None => ownership::uses_store(&shard),
        };
        if !is_due
            || !shard.tiering.is_rolled_forward.get()
            || shard.tiering.access.problem().is_some()
        {
            continue;
        }
        let outcome = writer.write(&shard, &image).await;
        // The group coordinators need a moment after a start.
        if !matches!(outcome, Err(TieringError::Access(_) | TieringError::GroupOffsets(_)))
            || last.is_some()
        {
            last = Some((now, topics));
        }
        let Err(error) = outcome else {
            shard.tiering.backup_error.take();
            continue;
        };
        writer.written = None;
        if let Some(error) =
            error.of_partition().filter(|_| !matches!(error, TieringError::GroupOffsets(_)))
        {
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
    async fn write(&mut self, shard: &Rc<Shard>, image: &Image) -> Result<(), TieringError> {
        let (groups, share_groups) =
            groups::back_up(shard).await.map_err(TieringError::GroupOffsets)?;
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
            backup.groups.sort_unstable_by(|a, b| a.id.cmp(&b.id));
            let bytes = backup.encode();
            let digest = crc32c(&bytes[..bytes.len() - size_of::<u32>()]);
            (written.map(|it| it.0) != Some(digest)).then(|| {
                let bytes = Backup { taken_ms, metadata_version: version, ..backup }.encode();
                let is_readable =
                    bytes.len() as u64 <= BACKUP_BYTES_MAX && Backup::decode(&bytes).is_ok();
                (digest, is_readable.then_some(bytes))
            })
        };
        let Some((digest, bytes)) = shard.world.blocking(encode).await? else { return Ok(()) };
        let bytes = bytes.ok_or(TieringError::TooLarge("backup"))?;
        if bytes.len() as u64 > BACKUP_BYTES_MAX / 5 * 4 {
            tracing::warn!(
                bytes = bytes.len(),
                limit = BACKUP_BYTES_MAX,
                "the backup exceeds 80% of its size limit; delete unused groups"
            );
        }
        ownership::check(shard).await?;
        let key = backup_key(&shard.node.cluster_id, shard.node.broker_id);
        shard.tiering.put_now(&key, vec![bytes.into()]).await?;
        self.written = Some((digest, now));
        Ok(())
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
