//! What `server::stats` keeps on a shard between two samples.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use inspect::shards::ShardStats;
use protocol::TopicPartition;
use runtime::sync::Notify;
use runtime::{Map, Nanos};

use super::history::History;
use super::timeline::Timeline;

/// The sampled state of one shard.
#[derive(Default)]
pub(crate) struct Samples {
    /// Empty except on shard 0.
    pub(crate) history: RefCell<History>,
    /// The load of each shard in the last second. Empty except on shard 0.
    pub(crate) loads: RefCell<Vec<ShardStats>>,
    /// The partitions in which this shard's groups have offsets.
    pub(crate) timelines: RefCell<Map<TopicPartition, Timeline>>,
    /// The progress of this shard's share groups, by group id.
    pub(crate) share_progress: RefCell<BTreeMap<String, BTreeMap<TopicPartition, ShareProgress>>>,
    /// When the last refresh of `timelines` and `share_progress` ended.
    pub(crate) refreshed_at: Cell<Option<Nanos>>,
    pub(crate) is_refreshing: Cell<bool>,
    /// Notified when a refresh ends.
    pub(crate) refreshed: Notify,
    /// The most CPU time that a scrape or a sample has used without yielding.
    pub(crate) step_max: Cell<Duration>,
}

/// A share group's stored progress in one partition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ShareProgress {
    /// The share-partition start offset and the number of finished records after it, or `None` if
    /// the group has never consumed the partition.
    pub(crate) position: Option<(i64, i64)>,
    pub(crate) read_at: Nanos,
}
