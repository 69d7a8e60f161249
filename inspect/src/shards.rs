//! The load of each shard of one broker.

use serde::{Deserialize, Serialize};

use crate::Query;
use crate::topics::{PartitionStats, Rates};

/// Requests a [`ShardsReport`].
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct ShardsQuery {}

impl Query for ShardsQuery {
    const NAME: &'static str = "shards";
    type Report = ShardsReport;
}

/// A broker's shards.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ShardsReport {
    /// In shard order.
    pub shards: Vec<ShardStats>,
}

/// One shard. Rates and shares are averages of the last second.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ShardStats {
    /// The shard's number.
    pub shard: usize,
    /// The share of the time in which the shard was working, from 0 to 1.
    pub busy: f64,
    /// Open connections.
    pub connections: usize,
    /// The partitions that the shard leads.
    pub partitions: usize,
    /// Requests per second.
    pub requests: f64,
    /// The traffic of the shard.
    pub rates: Rates,
    /// The shard's journal.
    pub journal: JournalStats,
    /// Up to 5 partitions with the most bytes in and out in the last 10 s sample, busiest first.
    pub hottest: Vec<PartitionStats>,
}

/// The activity of a shard's journal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct JournalStats {
    /// Journal groups written per second.
    pub writes: f64,
    /// Bytes written per second.
    pub bytes: f64,
    /// The mean time until a journal group was durable, in seconds.
    pub write_seconds: f64,
    /// Writes that waited for a free journal file, since the broker started.
    pub stalls: u64,
    /// Bytes in the journal that are not yet in a segment.
    pub unflushed_bytes: u64,
}
