//! Reconciles the logs found on disk at startup with the cluster metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use metadata::{Image, Topic};
use protocol::{BrokerId, Offset, TopicId, TopicPartition};
use runtime::ShardId;
use storage::{DataDir, Swept};

use crate::cluster::apply::Home;
use crate::shard::{Gone, Shard};

/// Kafka's id for the internal topic `__cluster_metadata`. Standalone brokers of older releases
/// stored this topic: see `broker/src/lifecycle/upgrade.rs`.
pub(crate) const METADATA_TOPIC: TopicId =
    TopicId::new([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);

/// The logs that a shard found in its store at startup.
pub(crate) struct Held {
    home: ShardId,
    logs: Vec<HeldLog>,
    /// Durable data was lost, so the store's contents must not be used to decide what to clean up.
    damaged: bool,
}

#[derive(Debug, Clone, Copy)]
struct HeldLog {
    partition: TopicPartition,
    end: Offset,
    /// The log has lost no records.
    whole: bool,
}

/// Collects the list of logs from every shard.
///
/// # Errors
/// Fails if a shard has stopped.
pub(crate) async fn survey(shard: &Rc<Shard>) -> Result<Vec<Held>, Gone> {
    let mut held = Vec::new();
    for id in ShardId::all(shard.count()) {
        held.push(shard.on(id, |there: Rc<Shard>| async move { there.held() }).await?);
    }
    Ok(held)
}

/// Returns the replicas that `image` assigns to this broker but that may lack committed records:
/// the log lost data, or is missing from a disk that lost data.
///
/// On an undamaged disk a missing log was never created, so it held no committed records. A damaged
/// log that is the partition's only replica is not reported, because there is no other copy: it
/// stays in use and reports its own gaps.
pub(crate) fn lost(shard: &Shard, image: &Image, held: &[Held]) -> Vec<TopicPartition> {
    let ours = shard.node.broker_id;
    let damaged = held.iter().any(|held| held.damaged);
    let logs: BTreeMap<TopicPartition, bool> =
        held.iter().flat_map(|held| &held.logs).map(|log| (log.partition, log.whole)).collect();
    let is_only = |id: &TopicPartition| {
        image.partition(id.topic, id.index).is_some_and(|it| *it.replicas == [ours])
    };
    let is_whole = |partition: &TopicPartition| match logs.get(partition) {
        Some(whole) => *whole || is_only(partition),
        None => !damaged,
    };
    replicas(image, ours).into_iter().filter(|partition| !is_whole(partition)).collect()
}

/// Returns the owning shard of every log on disk that the metadata assigns to this broker, and
/// cleans up the other logs.
///
/// # Errors
/// Fails if a shard has stopped.
pub(crate) async fn adopt(
    shard: &Rc<Shard>,
    image: &Image,
    held: Vec<Held>,
) -> Result<Vec<Home>, Gone> {
    let ours = replicas(image, shard.node.broker_id);
    let mut homes: Vec<Home> = Vec::new();
    let damaged = held.iter().any(|held| held.damaged);
    if !damaged {
        sweep(shard, &held).await;
    }
    for Held { home, logs, .. } in held {
        for HeldLog { partition, end, .. } in logs {
            if ours.contains(&partition) {
                homes.push((partition, home));
            } else if damaged {
                tracing::error!(%partition, %end, "log is not listed in the metadata; keeping it because the store is damaged");
            } else {
                discard(shard, home, partition, end).await?;
            }
        }
    }
    Ok(homes)
}

/// Returns the partitions that have a replica on `broker`.
fn replicas(image: &Image, broker: BrokerId) -> BTreeSet<TopicPartition> {
    let of_topic = |topic: &Rc<Topic>| {
        let held = topic.indexed().filter(|(_, partition)| partition.replicas.contains(&broker));
        held.map(|(index, _)| TopicPartition { topic: topic.id, index }).collect::<Vec<_>>()
    };
    image.topics().flat_map(of_topic).collect()
}

/// Disposes of a log that the metadata does not list. An empty log is deleted, as is the old
/// metadata log that a coordinator has taken over. Any other log is moved aside for an operator to
/// inspect (R15).
async fn discard(
    shard: &Rc<Shard>,
    home: ShardId,
    partition: TopicPartition,
    end: Offset,
) -> Result<(), Gone> {
    if partition.topic == METADATA_TOPIC || end == Offset::ZERO {
        shard.on(home, move |there: Rc<Shard>| async move { there.delete_log(partition) }).await
    } else {
        tracing::error!(%partition, %end, "log is not listed in the metadata; moving it to .stray");
        shard
            .on(home, move |there: Rc<Shard>| async move { there.set_aside(partition).await })
            .await
    }
}

/// Moves aside files that belong to no known log (R14, R15).
async fn sweep(shard: &Rc<Shard>, held: &[Held]) {
    let known = held.iter().flat_map(|held| held.logs.iter().map(|log| log.partition)).collect();
    match DataDir::sweep(&shard.world, &shard.config.dir, &known).await {
        Ok(Swept { strays: 0, lost: 0 }) => {}
        Ok(Swept { strays, lost }) => {
            tracing::warn!(strays, lost, "unknown files were moved to .stray and .lost");
        }
        Err(error) => tracing::warn!(%error, "failed to scan the data directory"),
    }
}

impl Shard {
    /// Lists every log that this shard's store holds.
    fn held(&self) -> Held {
        let logs = self.store.logs().into_iter().map(|log| HeldLog {
            partition: log.partition(),
            end: log.log_end_offset(),
            whole: !self.loss.doubtful.contains(&log.partition())
                && log.lost().is_empty()
                && !log.is_offline(),
        });
        Held { home: self.id, logs: logs.collect(), damaged: self.loss.is_any }
    }

    async fn set_aside(&self, id: TopicPartition) {
        if let Err(error) = self.store.stray(id).await {
            tracing::error!(partition = %id, %error, "failed to move a log to .stray");
        }
    }
}
