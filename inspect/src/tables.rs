//! The topics that are written to Iceberg tables.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Query;
use crate::tiering::StoreProblem;

/// The compacted topic that names the current metadata file of each table.
pub const TOPIC: &str = "_iceberg";

/// Lists the topics with `iceberg.enable=true`. Any broker reports all of them.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct TablesQuery {
    /// Whether to wait for a current check of the object store, if there is such a topic or
    /// [`TOPIC`] exists.
    pub check_store: bool,
}

impl Query for TablesQuery {
    const NAME: &'static str = "tables";
    type Report = TablesReport;
}

/// The response to a [`TablesQuery`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct TablesReport {
    /// The topics. One that the caller may not describe has only its id.
    pub topics: Vec<TableTopic>,
    /// Whether [`TOPIC`] exists.
    pub has_log: bool,
    /// The URL of the broker's object store.
    pub object_storage: Option<String>,
    /// Why the cluster cannot or must not change the object store.
    pub store_problem: Option<StoreProblem>,
    /// Whether the cluster is known not to be a copy of a running one.
    pub may_delete: bool,
}

/// A topic and the settings of its table. Times are in milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableTopic {
    /// The topic's name.
    pub name: String,
    /// The topic id.
    pub id: [u8; 16],
    /// `iceberg.commit.interval.ms`, if it is set.
    pub commit_interval_ms: Option<u64>,
    /// `iceberg.sweep.interval.ms`, if it is set.
    pub sweep_interval_ms: Option<u64>,
    /// `iceberg.retention.ms`, if it is a limit.
    pub retention_ms: Option<u64>,
    /// `iceberg.upsert`.
    pub upsert: bool,
    /// `delete.retention.ms`, if the topic is compacted.
    pub tombstone_retention_ms: Option<u64>,
    /// The link, if the topic is a read-only mirror.
    #[serde(default)]
    pub link: Option<String>,
    /// If the topic has an upsert table and is or was a mirror: for each partition, a number that
    /// changes when the partition is copied again.
    #[serde(default)]
    pub copies: Vec<i32>,
    /// The partitions of a mirror whose records were replaced by a resync. Each has the leader
    /// epoch and the first replaced offset of its resyncs, in ascending order.
    #[serde(default)]
    pub resyncs: BTreeMap<i32, Vec<(i32, i64)>>,
}
