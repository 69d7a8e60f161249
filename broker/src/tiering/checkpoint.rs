//! Writes the checkpoints with which the object store describes itself
//! (`metadata::remote::checkpoint`).

use std::rc::Rc;
use std::time::Duration;

use client::tiering::ObjectReader;
use inspect::tiering::StoreProblem;
use metadata::links::STORED_OVERRIDES;
use metadata::recovery::LEADER_EPOCH_STEP;
use metadata::remote::RemoteLog;
use metadata::remote::checkpoint::{Checkpoint, CheckpointKey, TopicDescription};
use metadata::remote::objects::{INDEX_BYTES_MAX, Namespace};
use metadata::{Image, Topic};
use protocol::mutation::{self, Bug};
use protocol::{ErrorCode, TopicPartition};
use runtime::Nanos;

use super::error::TieringError;
use super::{catch_up, has_manifests, ownership, progress, recovery, snapshot};
use crate::partitions::partition::Partition;
use crate::partitions::tiered;
use crate::shard::tiering::progress::Checkpoints;
use crate::shard::{Shard, settings};

const RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// Describes a topic for a checkpoint or a backup.
pub(super) fn describe(shard: &Shard, image: &Image, topic: &Topic) -> TopicDescription {
    let (mut configs, config) =
        (topic.configs.clone(), settings::topic_config(shard, image, topic));
    // While the brokers' files disagree on compaction, an unlimited lag overrides the topic's own.
    if config.min_compaction_lag_ms == i64::MAX.unsigned_abs() {
        configs.retain(|name, _| !name.ends_with(".compaction.lag.ms"));
    }
    // With other defaults, a new cluster would delete the records that it has restored.
    let mut keep = |name: &str, value: String| {
        configs.entry(name.to_owned()).or_insert(value);
    };
    match (config.cleanup.compact, config.cleanup.delete) {
        (true, true) => keep("cleanup.policy", "compact,delete".to_owned()),
        (true, false) => keep("cleanup.policy", "compact".to_owned()),
        (false, true) if config.tiering.is_some() => keep("cleanup.policy", "delete".to_owned()),
        (false, _) => {}
    }
    for (name, millis, default) in [
        ("delete.retention.ms", config.delete_retention_ms, 86_400_000),
        ("min.compaction.lag.ms", config.min_compaction_lag_ms, 0),
    ] {
        if config.cleanup.compact && millis > default {
            keep(name, millis.to_string());
        }
    }
    if config.tiering.is_some() || config.cleanup.compact && config.cleanup.delete {
        for (name, limit) in
            [("retention.ms", config.retention_ms), ("retention.bytes", config.retention_bytes)]
        {
            let limit = limit.filter(|_| config.cleanup.delete);
            keep(name, limit.map_or_else(|| "-1".to_owned(), |limit| limit.to_string()));
        }
    }
    let mirror =
        image.links().mirror(topic.id).filter(|_| !mutation::on(Bug::StandbyOverridesLost));
    if let Some(mirror) = mirror.filter(|it| !it.overrides.is_empty()) {
        keep(STORED_OVERRIDES, mirror.overrides.join(","));
    }
    let replicas = topic.partitions.first().map_or(1, |it| it.replicas.len() - it.adding.len());
    TopicDescription {
        name: topic.name.to_string(),
        partitions: u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX),
        replication_factor: i16::try_from(replicas.max(1)).unwrap_or(i16::MAX),
        configs,
    }
}

/// A checkpoint of `log` with the topic's current settings.
pub(super) fn current(
    shard: &Shard,
    partition: TopicPartition,
    log: &RemoteLog,
) -> Result<Checkpoint, TieringError> {
    let image = shard.view.image();
    let topic = image.topic(partition.topic).ok_or(TieringError::NotLeader)?;
    Ok(Checkpoint {
        cluster_id: shard.node.cluster_id.clone(),
        metadata_version: image.version().get(),
        partition,
        topic: describe(shard, &image, topic),
        log: log.clone(),
        removal: None,
    })
}

/// Makes the store's checkpoint of a partition with a remote log current, and returns the log that
/// it describes. Objects may be deleted only according to that log.
pub(super) async fn publish_remote_log(
    shard: &Rc<Shard>,
    partition: &Partition,
) -> Result<Rc<RemoteLog>, TieringError> {
    let progress = progress(shard, partition);
    let _turn = progress.checkpoints.lock.acquire(1).await;
    if !progress.is_gap_searched.get() {
        ownership::check(shard).await?;
        recovery::close_gap(shard, partition).await?;
        progress.is_gap_searched.set(true);
        shard.tiering.note(partition.id, crate::shard::tiering::Activity::Read, None);
    }
    let log = tiered::remote_log(shard, partition.id).unwrap_or_default();
    if has_manifests(shard) {
        let checkpoint = current(shard, partition.id, &log)?;
        publish(shard, partition, &progress.checkpoints, Namespace::Tiered, &checkpoint).await?;
    }
    Ok(log)
}

/// Writes `checkpoint`, unless the current one has the same digest. Calls must not overlap.
pub(super) async fn publish(
    shard: &Rc<Shard>,
    partition: &Partition,
    state: &Checkpoints,
    namespace: Namespace,
    checkpoint: &Checkpoint,
) -> Result<(), TieringError> {
    let digest = checkpoint.digest(namespace);
    let is_current = || state.current.borrow().as_ref().is_some_and(|it| it.0 == digest);
    if is_current() && !state.needs_listing.get() {
        return Ok(());
    }
    ownership::check(shard).await?;
    if state.needs_listing.get() {
        find_existing(shard, partition, state, namespace).await?;
    }
    if is_current() {
        return Ok(());
    }
    let bytes = checkpoint.encode();
    if bytes.len() as u64 > INDEX_BYTES_MAX {
        return Err(TieringError::TooLarge("checkpoint"));
    }
    if partition.has_resigned() {
        return Err(TieringError::NotLeader);
    }
    let number = state.next_number.get().unwrap_or(0);
    state.next_number.set(Some(number.saturating_add(1)));
    let key = checkpoint.key(namespace, partition.epoch(), number).to_string();
    // If the write fails, either checkpoint may be the current one until a third replaces both.
    state.obsolete.borrow_mut().extend(state.current.take().map(|it| it.1));
    state.needs_listing.set(true);
    shard.tiering.put_now(&key, vec![bytes.into()]).await?;
    state.needs_listing.set(false);
    state.current.replace(Some((digest, key)));
    Ok(())
}

/// Updates `state` from a listing of the partition's checkpoints.
async fn find_existing(
    shard: &Rc<Shard>,
    partition: &Partition,
    state: &Checkpoints,
    namespace: Namespace,
) -> Result<(), TieringError> {
    let mut stored = Vec::new();
    let note =
        |it: runtime::ObjectInfo| stored.extend(CheckpointKey::parse(&it.key).zip(Some(it.bytes)));
    shard.tiering.for_each(&namespace.checkpoints_of(partition.id), note).await?;
    let later =
        stored.split_off(stored.partition_point(|it| it.0.leader_epoch <= partition.epoch()));
    if !later.is_empty() {
        catch_up(shard).await?;
        if partition.has_resigned() || !ownership::may_delete(shard) {
            return Err(TieringError::NotLeader);
        }
        // A copy of the cluster wrote them before it noticed this one.
        shard.tiering.delete(later.iter().map(|it| it.0.to_string()).collect()).await?;
    }
    let number = stored.last().filter(|it| it.0.leader_epoch == partition.epoch());
    let number = number.map_or(0, |it| it.0.number.saturating_add(1));
    let earlier = state.next_number.replace(state.next_number.get().max(Some(number)));
    let known = state.current.take().map(|it| it.1);
    // A recovery continues one step above the checkpoint's epoch, and must exceed every used one.
    let is_recent = |key: &CheckpointKey| {
        key.leader_epoch.get() / LEADER_EPOCH_STEP == partition.epoch().get() / LEADER_EPOCH_STEP
            || mutation::on(Bug::StandbyCheckpointOutdated)
    };
    let current = stored.pop_if(|(key, bytes)| match earlier {
        // A former leader may still replace its snapshot, so each leader writes its own checkpoint.
        None => *bytes > 0 && namespace == Namespace::Tiered && is_recent(key),
        // A failed write may yet take effect, and would then be newer than any listed checkpoint.
        Some(_) => known == Some(key.to_string()),
    });
    state.current.replace(current.map(|(key, _)| (key.digest, key.to_string())));
    state.obsolete.replace(stored.iter().map(|it| it.0.to_string()).collect());
    state.needs_listing.set(false);
    Ok(())
}

impl Checkpoints {
    /// The keys that may be deleted now. None may while the current checkpoint is unknown.
    pub(super) fn deletable(&self) -> Vec<String> {
        let is_known = self.current.borrow().is_some();
        self.obsolete.borrow().iter().filter(|_| is_known).cloned().collect()
    }

    pub(super) fn forget(&self, deleted: &[String]) {
        for key in deleted {
            self.obsolete.borrow_mut().remove(key);
        }
    }
}

/// Waits until the store has the log start offset of a tiered or compacted partition, so that no
/// recovery brings back the records before it.
///
/// # Errors
/// Fails if the leader changes or `deadline` passes.
pub(crate) async fn await_checkpoint(
    shard: &Rc<Shard>,
    partition: &Partition,
    deadline: Nanos,
) -> Result<(), ErrorCode> {
    let is_tiered = partition.config().tiering.is_some();
    if !has_manifests(shard) || is_tiered && tiered::remote_log(shard, partition.id).is_none() {
        return Ok(());
    }
    let written = async {
        loop {
            let published = match is_tiered {
                true => Box::pin(publish_remote_log(shard, partition)).await.map(drop),
                false => Box::pin(snapshot::publish_start(shard, partition)).await,
            };
            match published {
                // The store describes another cluster.
                Ok(())
                | Err(TieringError::Access(StoreProblem::Copy | StoreProblem::Replaced(_))) => {
                    return Ok(());
                }
                _ if partition.has_resigned() => return Err(ErrorCode::NotLeaderOrFollower),
                _ => shard.world.sleep(RETRY_BACKOFF).await,
            }
        }
    };
    let timeout = deadline.since(shard.world.now().min(deadline));
    shard.world.timeout(timeout, written).await.unwrap_or(Err(ErrorCode::RequestTimedOut))
}
