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

/// The file systems of a broker's log directories: the worst state, and the space of all that are
/// online.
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
    /// Each directory, if the broker has several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub directories: Vec<DirectoryReport>,
    /// Some of the damaged logs that no other replica can repair; at most [`LOSSES_MAX`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub losses: Vec<LossReport>,
}

/// The maximum length of [`DiskReport::losses`].
pub const LOSSES_MAX: usize = 5;

/// The lost or corrupt records of a partition's only in-sync replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossReport {
    /// The topic's name; `None` if the caller may not describe the topic.
    pub topic: Option<String>,
    /// The partition index.
    pub partition: i32,
    /// The first offset that is lost.
    pub first_offset: i64,
    /// The last offset that is lost. Some between the two may be intact.
    pub last_offset: i64,
}

impl DiskReport {
    /// Whether a replica may be in the ISR although its disk accepts no writes.
    pub fn hinders_in_sync_replicas(&self) -> bool {
        !self.is_writable
            && (self.directories.is_empty()
                || self.directories.iter().any(|it| matches!(&*it.state, "full" | "stalled")))
    }
}

/// One of a broker's log directories.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryReport {
    /// Its path.
    pub path: String,
    /// As [`DiskReport::state`]; `failed` if it is offline for any reason.
    pub state: String,
    /// The number of its replicas whose topics are deleted but can be restored.
    pub deleted_replicas: usize,
    /// Why the last move to it has failed, if it has.
    pub move_error: Option<String>,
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
