//! Reconciles the logs found on disk at startup with the cluster metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use metadata::recovery::awaits_log_ends;
use metadata::{Image, Topic};
use protocol::{BrokerId, Offset, TopicId, TopicPartition, formats};
use runtime::ShardId;
use storage::{DataDir, SweepReport};

use crate::cluster::apply::PartitionOwner;
use crate::shard::{Shard, ShardGone};

/// Kafka's id for the internal topic `__cluster_metadata`. Standalone brokers of older releases
/// stored this topic: see `broker/src/lifecycle/upgrade.rs`.
pub(crate) const METADATA_TOPIC: TopicId =
    TopicId::new([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);

/// The logs that a shard found in its store at startup.
pub(crate) struct ShardInventory {
    owner: ShardId,
    logs: Vec<LogInfo>,
    /// The partitions whose deletion was interrupted, and now continues.
    deleting: Vec<TopicPartition>,
    /// Durable data was lost, so the store's contents must not be used to decide what to clean up.
    damaged: bool,
}

#[derive(Debug, Clone, Copy)]
struct LogInfo {
    partition: TopicPartition,
    end: Offset,
    /// The log has lost no records.
    is_intact: bool,
}

/// Collects the list of logs from every shard.
///
/// # Errors
/// Fails if a shard has stopped.
pub(crate) async fn collect(shard: &Rc<Shard>) -> Result<Vec<ShardInventory>, ShardGone> {
    let mut held = Vec::new();
    for id in ShardId::all(shard.count()) {
        held.push(
            shard.on(id, |target_shard: Rc<Shard>| async move { target_shard.inventory() }).await?,
        );
    }
    Ok(held)
}

/// Returns the replicas that `image` assigns to this broker but that may lack committed records:
/// the log lost data, or is missing from a disk that lost data.
///
/// On an undamaged disk a missing log was never created, so it held no committed records. A damaged
/// log that is the partition's only replica is not reported, because there is no other copy: it
/// stays in use and reports its own gaps.
pub(crate) fn lost_replicas(
    shard: &Shard,
    image: &Image,
    held: &[ShardInventory],
) -> Vec<TopicPartition> {
    let own_id = shard.node.broker_id;
    let damaged = held.iter().any(|held| held.damaged);
    let logs: BTreeMap<TopicPartition, bool> =
        held.iter().flat_map(|held| &held.logs).map(|log| (log.partition, log.is_intact)).collect();
    let is_sole_replica = |id: &TopicPartition| {
        let topic = image.topic(id.topic).or(image.deleted_topic(id.topic).map(|it| &it.topic));
        topic.and_then(|it| it.partition(id.index)).is_some_and(|it| *it.replicas == [own_id])
    };
    let is_intact = |partition: &TopicPartition| match logs.get(partition) {
        Some(is_intact) => *is_intact || is_sole_replica(partition),
        None => !damaged,
    };
    replicas(image, own_id).into_iter().filter(|partition| !is_intact(partition)).collect()
}

/// Returns the logs with records that `image` does not assign to `broker`, of the partitions that
/// wait for their first election after a quorum recovery.
pub(crate) fn unassigned_logs(
    image: &Image,
    broker: BrokerId,
    held: &[ShardInventory],
) -> Vec<TopicPartition> {
    let is_wanted = |id: &TopicPartition| {
        let partition = image.live_or_deleted_topic(id.topic).and_then(|it| it.partition(id.index));
        image.formats() >= formats::BALANCER
            && partition.is_some_and(|it| awaits_log_ends(it) && !it.replicas.contains(&broker))
    };
    let logs = held.iter().flat_map(|it| &it.logs).filter(|it| it.end > Offset::ZERO);
    logs.map(|it| it.partition).filter(is_wanted).collect()
}

/// Returns the owning shard of every log on disk that the metadata assigns to this broker, and
/// cleans up the other logs.
///
/// # Errors
/// Fails if a shard has stopped.
pub(crate) async fn adopt(
    shard: &Rc<Shard>,
    image: &Image,
    held: Vec<ShardInventory>,
) -> Result<Vec<PartitionOwner>, ShardGone> {
    let assigned = replicas(image, shard.node.broker_id);
    let removed: BTreeSet<_> = image.removed_replicas(shard.node.broker_id).collect();
    let mut owners: Vec<PartitionOwner> = Vec::new();
    let damaged = held.iter().any(|held| held.damaged);
    if !damaged {
        sweep(shard, &held).await;
    }
    for ShardInventory { owner, logs, .. } in held {
        for LogInfo { partition, end, .. } in logs {
            if assigned.contains(&partition) {
                owners.push((partition, owner));
            } else if [None, Some(partition.index)]
                .iter()
                .any(|it| removed.contains(&(partition.topic, *it)))
            {
                tracing::info!(%partition, %end, "the replica was removed while this broker was down; deleting its log");
                delete(shard, owner, partition).await?;
            } else if damaged {
                tracing::error!(%partition, %end, "log is not listed in the metadata; keeping it because the store is damaged");
            } else {
                discard(shard, owner, partition, end).await?;
            }
        }
    }
    debug_assert!(
        damaged || owners.iter().map(|it| it.0).collect::<BTreeSet<_>>().len() == owners.len(),
        "two shards have a log of the same partition"
    );
    Ok(owners)
}

/// Returns the partitions that have a replica on `broker`, including those of restorable topics.
fn replicas(image: &Image, broker: BrokerId) -> BTreeSet<TopicPartition> {
    let of_topic = |topic: &Rc<Topic>| {
        let held = topic.indexed().filter(|(_, partition)| partition.replicas.contains(&broker));
        held.map(|(index, _)| TopicPartition { topic: topic.id, index }).collect::<Vec<_>>()
    };
    image.topics().chain(image.deleted_topics().map(|it| &it.topic)).flat_map(of_topic).collect()
}

/// Disposes of a log that the metadata does not list. An empty log is deleted, as is the old
/// metadata log that a coordinator has taken over. Any other log is moved aside for an operator to
/// inspect (R15).
async fn discard(
    shard: &Rc<Shard>,
    owner: ShardId,
    partition: TopicPartition,
    end: Offset,
) -> Result<(), ShardGone> {
    if partition.topic == METADATA_TOPIC || end == Offset::ZERO {
        delete(shard, owner, partition).await
    } else {
        tracing::error!(%partition, %end, "log is not listed in the metadata; moving it to .stray");
        shard
            .on(owner, move |target_shard: Rc<Shard>| async move {
                target_shard.set_aside(partition).await;
            })
            .await
    }
}

async fn delete(shard: &Rc<Shard>, owner: ShardId, id: TopicPartition) -> Result<(), ShardGone> {
    shard.on(owner, move |target_shard: Rc<Shard>| async move { target_shard.delete_log(id) }).await
}

/// Moves aside files that belong to no known log (recovery rules R14 and R15 in
/// `docs/internals/format.md`).
async fn sweep(shard: &Rc<Shard>, held: &[ShardInventory]) {
    let live = held.iter().flat_map(|held| held.logs.iter().map(|log| log.partition));
    let known = live.chain(held.iter().flat_map(|held| held.deleting.iter().copied())).collect();
    match DataDir::sweep(&shard.world, &shard.config.dir, &known).await {
        Ok(SweepReport { strays: 0, lost: 0 }) => {}
        Ok(SweepReport { strays, lost }) => {
            tracing::warn!(strays, lost, "unknown files were moved to .stray and .lost");
        }
        Err(error) => tracing::warn!(%error, "failed to scan the data directory"),
    }
}

impl Shard {
    /// Lists every log that this shard's store holds.
    fn inventory(&self) -> ShardInventory {
        let logs = self.store.logs().into_iter().map(|log| LogInfo {
            partition: log.partition(),
            end: log.log_end_offset(),
            is_intact: !self.loss.doubtful.contains(&log.partition())
                && log.lost_ranges().is_empty()
                && !log.is_offline(),
        });
        ShardInventory {
            owner: self.id,
            logs: logs.collect(),
            deleting: self.store.deleting(),
            damaged: self.loss.is_any,
        }
    }

    async fn set_aside(&self, id: TopicPartition) {
        if let Err(error) = self.store.move_to_stray(id).await {
            tracing::error!(partition = %id, %error, "failed to move a log to .stray");
        }
    }
}
