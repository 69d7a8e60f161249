//! Writes the checkpoints with which the object store describes itself
//! (`metadata::remote::checkpoint`).

use std::rc::Rc;
use std::time::Duration;

use client::tiering::ObjectReader;
use inspect::tiering::StoreProblem;
use metadata::remote::RemoteLog;
use metadata::remote::checkpoint::{Checkpoint, CheckpointKey, TopicDescription};
use metadata::remote::objects::{INDEX_BYTES_MAX, Namespace};
use metadata::{Image, Topic};
use protocol::{ErrorCode, TopicPartition};
use runtime::Nanos;

use super::error::TieringError;
use super::{catch_up, has_manifests, ownership, progress, recovery};
use crate::partitions::partition::Partition;
use crate::partitions::tiered;
use crate::shard::tiering::progress::Checkpoints;
use crate::shard::{Shard, settings};

const RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// Describes a topic for a checkpoint or a backup.
pub(super) fn describe(shard: &Shard, image: &Image, topic: &Topic) -> TopicDescription {
    let (mut configs, config) =
        (topic.configs.clone(), settings::topic_config(shard, image, topic));
    // With other defaults, a new cluster would delete the records that it has restored.
    if config.cleanup.compact {
        let policy = if config.cleanup.delete { "compact,delete" } else { "compact" };
        configs.entry("cleanup.policy".to_owned()).or_insert_with(|| policy.to_owned());
    }
    if config.tiering.is_some() || config.cleanup.compact && config.cleanup.delete {
        for (name, limit) in
            [("retention.ms", config.retention_ms), ("retention.bytes", config.retention_bytes)]
        {
            let limit = limit.filter(|_| config.cleanup.delete);
            let value = limit.map_or_else(|| "-1".to_owned(), |limit| limit.to_string());
            configs.entry(name.to_owned()).or_insert(value);
        }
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
    if is_current() {
        return Ok(());
    }
    ownership::check(shard).await?;
    let number = match state.next_number.get() {
        Some(number) => number,
        None => find_existing(shard, partition, state, namespace).await?,
    };
    state.next_number.set(Some(number + 1));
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
    let (leader_epoch, metadata_version) = (partition.epoch(), checkpoint.metadata_version);
    let key = CheckpointKey {
        namespace,
        partition: partition.id,
        leader_epoch,
        number,
        metadata_version,
        digest,
    };
    // If the write fails, either checkpoint may be the current one until a third replaces both.
    let replaced = state.current.take().map(|it| it.1);
    state.obsolete.borrow_mut().extend(replaced.into_iter().chain([key.to_string()]));
    shard.tiering.put_now(&key.to_string(), vec![bytes.into()]).await?;
    state.obsolete.borrow_mut().retain(|it| *it != key.to_string());
    state.current.replace(Some((digest, key.to_string())));
    Ok(())
}

/// Lists a partition's checkpoints, and returns the number of this leader's next one.
async fn find_existing(
    shard: &Rc<Shard>,
    partition: &Partition,
    state: &Checkpoints,
    namespace: Namespace,
) -> Result<u64, TieringError> {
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
    // A former leader may still replace its snapshot, so each leader needs a checkpoint of its own.
    let current = stored.pop_if(|(_, bytes)| *bytes > 0 && namespace == Namespace::Tiered);
    state.current.replace(current.map(|(key, _)| (key.digest, key.to_string())));
    state.obsolete.borrow_mut().extend(stored.iter().map(|it| it.0.to_string()));
    Ok(number)
}

impl Checkpoints {
    /// The keys that may be deleted now. None may while the current checkpoint is unknown.
    pub(super) fn deletable(&self) -> Vec<String> {
        if self.current.borrow().is_some() { self.obsolete.borrow().clone() } else { Vec::new() }
    }

    pub(super) fn forget(&self, deleted: &[String]) {
        self.obsolete.borrow_mut().retain(|key| !deleted.contains(key));
    }
}

/// Waits until the store has the log start offset of a tiered partition, so that no recovery brings
/// back the records before it.
///
/// # Errors
/// Fails if the leader changes or `deadline` passes.
pub(crate) async fn await_checkpoint(
    shard: &Rc<Shard>,
    partition: &Partition,
    deadline: Nanos,
) -> Result<(), ErrorCode> {
    if !has_manifests(shard)
        || tiered::remote_log(shard, partition.id).is_none()
        || partition.config().tiering.is_none()
    {
        return Ok(());
    }
    let written = async {
        loop {
            match Box::pin(publish_remote_log(shard, partition)).await {
                // The store describes another cluster.
                Ok(_)
                | Err(TieringError::Access(StoreProblem::Copy | StoreProblem::Replaced(_))) => {
                    return Ok(());
                }
                Err(_) if partition.has_resigned() => return Err(ErrorCode::NotLeaderOrFollower),
                Err(_) => shard.world.sleep(RETRY_BACKOFF).await,
            }
        }
    };
    let timeout = deadline.since(shard.world.now().min(deadline));
    shard.world.timeout(timeout, written).await.unwrap_or(Err(ErrorCode::RequestTimedOut))
}
