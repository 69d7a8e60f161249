//! The size, offsets and traffic of the topics and partitions on one broker.
//!
//! Everything except `replica_bytes` counts only the partitions that the broker leads, so the sum
//! over all brokers is the value of the topic. Rates are averages of the last 10 s sample.

use serde::{Deserialize, Serialize};

use crate::{Query, is_default};

/// Requests a [`TopicsReport`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicsQuery {
    /// The topics to report. `None` selects all topics.
    pub names: Option<Vec<String>>,
}

impl Query for TopicsQuery {
    const NAME: &'static str = "topics";
    type Report = TopicsReport;
}

/// The selected topics that have a replica on the broker.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TopicsReport {
    /// In name order.
    pub topics: Vec<TopicStats>,
}

/// One broker's part of a topic. Fields that are zero are left out of the JSON.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicStats {
    /// The topic name.
    pub name: String,
    /// The size of the partitions that the broker leads, in bytes.
    #[serde(skip_serializing_if = "is_default")]
    pub size_bytes: u64,
    /// The size of all replicas on the broker, in bytes.
    #[serde(skip_serializing_if = "is_default")]
    pub replica_bytes: u64,
    /// High watermarks minus log start offsets. Compaction and transaction markers make this
    /// larger than the number of records.
    #[serde(skip_serializing_if = "is_default")]
    pub offsets: u64,
    /// The current traffic.
    #[serde(skip_serializing_if = "is_default")]
    pub rates: Rates,
}

/// Traffic per second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rates {
    /// Bytes of record batches appended.
    pub bytes_in: f64,
    /// Records appended.
    pub records_in: f64,
    /// Bytes of record batches read by consumers.
    pub bytes_out: f64,
}

impl std::ops::AddAssign for Rates {
    fn add_assign(&mut self, other: Self) {
        self.bytes_in += other.bytes_in;
        self.records_in += other.records_in;
        self.bytes_out += other.bytes_out;
    }
}

/// Requests a [`PartitionsReport`]. Fails if the topic does not exist or the caller may not
/// describe it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PartitionsQuery {
    /// The topic name.
    pub topic: String,
}

impl Query for PartitionsQuery {
    const NAME: &'static str = "partitions";
    type Report = PartitionsReport;
}

/// The partitions of one topic that the broker leads.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct PartitionsReport {
    /// In partition order.
    pub partitions: Vec<PartitionStats>,
}

/// A partition, as its leader reports it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionStats {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The shard that owns the partition.
    pub shard: usize,
    /// The size of the log, in bytes.
    pub size_bytes: u64,
    /// The log start offset.
    pub start_offset: i64,
    /// The high watermark.
    pub end_offset: i64,
    /// The current traffic.
    pub rates: Rates,
}
