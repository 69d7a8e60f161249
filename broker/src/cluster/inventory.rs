//! What a start finds on the disk, held against the metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use metadata::{Image, Topic};
use protocol::{BrokerId, Offset, TopicId, TopicPartition};
use runtime::ShardId;
use storage::{DataDir, Swept};

use crate::cluster::apply::Home;
use crate::shard::{Gone, Shard};

/// The id of the internal topic `__cluster_metadata`, as Kafka has it. Brokers that were their own cluster kept it: see
/// `broker/src/lifecycle/upgrade.rs`.
pub(crate) const METADATA_TOPIC: TopicId =
    TopicId::new([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);

/// What a shard found in its store when it started.
pub(crate) struct Held {
    home: ShardId,
    logs: Vec<HeldLog>,
    /// Something durable is lost: nothing is tidied away on the store's word.
    damaged: bool,
}

#[derive(Debug, Clone, Copy)]
struct HeldLog {
    partition: TopicPartition,
    end: Offset,
    /// Nothing of it is lost.
    whole: bool,
}

/// Asks every shard which logs it has.
///
/// # Errors
/// A shard has stopped.
pub(crate) async fn survey(shard: &Rc<Shard>) -> Result<Vec<Held>, Gone> {
    let mut held = Vec::new();
    for id in ShardId::all(shard.count()) {
        held.push(shard.on(id, |there: Rc<Shard>| async move { there.held() }).await?);
    }
    Ok(held)
}

/// Replicas that by `image` have every committed record here, but whose log lost something or, on a disk that lost
/// something, is missing. On a whole disk a missing log was never made, so nothing was committed with it. Of a partition
/// that is nowhere else, what is left is all there is: its log goes on, and says itself what it lacks.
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

/// Compares the metadata with the logs on disk and says which of them count, and where they live. The others are tidied
/// away.
///
/// # Errors
/// A shard has stopped.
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
                tracing::error!(%partition, %end, "a log that the damaged metadata does not list is left alone");
            } else {
                discard(shard, home, partition, end).await?;
            }
        }
    }
    Ok(homes)
}

/// The partitions that a broker holds.
fn replicas(image: &Image, broker: BrokerId) -> BTreeSet<TopicPartition> {
    let of_topic = |topic: &Rc<Topic>| {
        let held = topic.indexed().filter(|(_, partition)| partition.replicas.contains(&broker));
        held.map(|(index, _)| TopicPartition { topic: topic.id, index }).collect::<Vec<_>>()
    };
    image.topics().flat_map(of_topic).collect()
}

/// A log that the metadata does not list. One that never held a record goes, and so does metadata that a coordinator has by
/// now; anything else is kept aside for a person to look at (R15).
async fn discard(
    shard: &Rc<Shard>,
    home: ShardId,
    partition: TopicPartition,
    end: Offset,
) -> Result<(), Gone> {
    if partition.topic == METADATA_TOPIC || end == Offset::ZERO {
        shard.on(home, move |there: Rc<Shard>| async move { there.delete_log(partition) }).await
    } else {
        tracing::error!(%partition, %end, "a log that the metadata does not list is set aside");
        shard
            .on(home, move |there: Rc<Shard>| async move { there.set_aside(partition).await })
            .await
    }
}

/// Puts files that nothing explains aside (R14, R15).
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
    /// What this shard's store holds.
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
            tracing::error!(partition = %id, %error, "a log could not be set aside");
        }
    }
}
