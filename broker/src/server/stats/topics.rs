//! The size, traffic and replication state of this broker's partitions, added up by topic.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use inspect::topics::{PartitionStats, Rates};
use metadata::Image;
use protocol::TopicId;
use runtime::ShardId;

use super::timed;
use crate::partitions::partition::Partition;
use crate::partitions::tiered;
use crate::shard::Shard;
use crate::shard::metrics::traffic::Totals;

/// This broker's part of a topic: see [`inspect::topics::TopicStats`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TopicUsage {
    pub(crate) size_bytes: u64,
    pub(crate) replica_bytes: u64,
    pub(crate) offsets: u64,
    pub(crate) totals: Totals,
    pub(crate) rates: Rates,
}

/// Counts of the partitions that this broker leads.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ReplicationCounts {
    pub(crate) under_replicated: usize,
    pub(crate) under_min_isr: usize,
    pub(crate) at_min_isr: usize,
    pub(crate) reassigning: usize,
    pub(crate) not_preferred: usize,
}

/// The state of all of this broker's partitions.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    pub(crate) topics: BTreeMap<TopicId, TopicUsage>,
    pub(crate) replication: ReplicationCounts,
    pub(crate) replicas: usize,
    /// The topics to add up; `None` for all.
    selected: Option<BTreeSet<TopicId>>,
    /// Whether only `topics` is needed, which saves a metadata lookup for each partition and log.
    skips_counts: bool,
}

impl Usage {
    fn includes(&self, topic: TopicId) -> bool {
        self.selected.as_ref().is_none_or(|selected| selected.contains(&topic))
    }
}

/// Passes `value` through `step` on each shard in turn. Returns the default during shutdown.
pub(crate) async fn fold_shards<T, F>(
    shard: &Rc<Shard>,
    mut value: T,
    step: impl FnOnce(Rc<Shard>, T) -> F + Clone + Send + 'static,
) -> T
where
    T: Default + Send + 'static,
    F: Future<Output = T> + 'static,
{
    for id in ShardId::all(shard.count()) {
        let step = step.clone();
        let run = move |shard: Rc<Shard>| async move {
            timed(&shard, step(Rc::clone(&shard), value)).await
        };
        value = shard.on(id, run).await.unwrap_or_default();
    }
    value
}

/// Adds up the partitions of all shards.
pub(crate) async fn usage(shard: &Rc<Shard>) -> Usage {
    fold_shards(shard, Usage::default(), add_shard).await
}

/// Adds up the partitions of the `selected` topics, or of all. The result can have deleted topics.
pub(crate) async fn usage_of(
    shard: &Rc<Shard>,
    selected: Option<BTreeSet<TopicId>>,
) -> BTreeMap<TopicId, TopicUsage> {
    let empty = Usage { selected, skips_counts: true, ..Usage::default() };
    fold_shards(shard, empty, add_shard).await.topics
}

async fn add_shard(shard: Rc<Shard>, mut usage: Usage) -> Usage {
    let image = shard.view.image();
    for partition in shard.partitions() {
        shard.world.yield_if_needed().await;
        if !usage.includes(partition.id.topic) {
            continue;
        }
        shard.metrics.topics.transfer(partition.id.topic, &partition.traffic);
        let topic = usage.topics.entry(partition.id.topic).or_default();
        let offsets = partition.high_watermark() - tiered::log_start(&shard, &partition.log);
        topic.size_bytes += partition.log.size_bytes();
        topic.offsets = topic.offsets.saturating_add(offsets.try_into().unwrap_or(0));
        if !usage.skips_counts {
            usage.replication.add(&image, &partition);
        }
    }
    for log in shard.store.logs() {
        // The store also holds the logs of deleted topics that can still be restored.
        let id = log.partition().topic;
        if usage.includes(id) && (usage.skips_counts || image.topic(id).is_some()) {
            usage.topics.entry(id).or_default().replica_bytes += log.size_bytes();
            usage.replicas += 1;
        }
        shard.world.yield_if_needed().await;
    }
    for (id, traffic) in shard.metrics.topics.all() {
        if usage.includes(id) {
            let topic = usage.topics.entry(id).or_default();
            topic.totals += traffic.totals;
            topic.rates += traffic.rates;
        }
        shard.world.yield_if_needed().await;
    }
    usage
}

impl ReplicationCounts {
    fn add(&mut self, image: &Image, led: &Partition) {
        let Some(it) = image.partition(led.id.topic, led.id.index) else { return };
        // As in Kafka, replicas that a reassignment adds are not expected to be in sync.
        let replicas = it.replicas.len().saturating_sub(it.adding.len());
        let (in_sync, minimum) =
            (it.in_sync.len(), it.in_sync_min(led.config().min_insync_replicas));
        self.under_replicated += usize::from(in_sync < replicas);
        self.under_min_isr += usize::from(in_sync < minimum);
        self.at_min_isr += usize::from(in_sync == minimum && in_sync < replicas);
        self.reassigning += usize::from(!it.target.is_empty());
        self.not_preferred += usize::from(it.replicas.first() != it.leader.as_ref());
    }
}

/// Updates the rates of all partitions and topics, and returns those of the topics with traffic.
/// `elapsed` is the time since the previous call.
pub(super) async fn sample(shard: &Rc<Shard>, elapsed: Duration) -> BTreeMap<TopicId, Rates> {
    let step = move |shard: Rc<Shard>, mut busy: BTreeMap<TopicId, Rates>| async move {
        let topics = &shard.metrics.topics;
        for partition in shard.partitions() {
            partition.traffic.sample(elapsed);
            topics.transfer(partition.id.topic, &partition.traffic);
            shard.world.yield_if_needed().await;
        }
        for (id, _) in topics.all() {
            if shard.view.image().topic(id).is_none() {
                topics.remove(id);
            } else if let Some(rates) = topics.sample(id, elapsed) {
                *busy.entry(id).or_default() += rates;
            }
            shard.world.yield_if_needed().await;
        }
        busy
    };
    fold_shards(shard, BTreeMap::new(), step).await
}

/// Describes a partition that `shard` leads.
pub(crate) fn partition_stats(shard: &Shard, partition: &Partition) -> PartitionStats {
    let image = shard.view.image();
    PartitionStats {
        topic: image.topic(partition.id.topic).map(|it| it.name.to_string()).unwrap_or_default(),
        partition: partition.id.index.get(),
        shard: shard.id.index(),
        size_bytes: partition.log.size_bytes(),
        start_offset: tiered::log_start(shard, &partition.log),
        end_offset: partition.high_watermark(),
        rates: partition.traffic.rates.get(),
    }
}
