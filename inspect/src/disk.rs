//! The state of a broker's disk, and the deleted topics that can still be restored.

use serde::{Deserialize, Serialize};

use crate::Query;

/// Requests a [`DiskReport`]. Needs `DESCRIBE` on the cluster.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct DiskQuery {}

impl Query for DiskQuery {
    const NAME: &'static str = "disk";
    type Report = DiskReport;
}

/// The file system that holds a broker's data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskReport {
    /// `healthy`, `low` (at least 90 % used), `full`, `stalled` or `failed`.
    pub state: String,
    /// False if the state is `full`, `stalled` or `failed`. The broker then leads only the
    /// partitions that no healthy in-sync replica can take over.
    pub is_writable: bool,
    /// One sentence that describes the problem. `None` if the state is `healthy`.
    pub reason: Option<String>,
    /// The available space, in bytes.
    pub free_bytes: u64,
    /// The used plus the available space, in bytes. 0 if the file system does not report it.
    pub total_bytes: u64,
}

/// Requests the deleted topics that can be restored, most recently deleted first. Every broker
/// returns the same list. Needs `DESCRIBE` on the cluster, and omits the topics that the principal
/// may not describe.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct DeletedTopicsQuery {}

impl Query for DeletedTopicsQuery {
    const NAME: &'static str = "deleted-topics";
    type Report = Vec<DeletedTopicReport>;
}

/// A deleted topic whose records are still on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedTopicReport {
    /// The name that the topic had.
    pub name: String,
    /// The topic id, as Kafka's tools print it.
    pub id: String,
    /// The number of partitions.
    pub partitions: usize,
    /// When the topic was deleted, in Unix milliseconds.
    pub deleted_ms: i64,
    /// When the topic is purged at the latest, in Unix milliseconds.
    pub expires_ms: i64,
    /// The ids of the brokers that have the only in-sync replica of one of its partitions.
    #[serde(default)]
    pub needed_brokers: std::collections::BTreeSet<i32>,
}
