//! The state of tiered topics: what is in the object store, and what waits to be uploaded.

use serde::{Deserialize, Serialize};

use crate::Query;

/// Requests a [`TieringReport`]. Needs `DESCRIBE` on the cluster and on each reported topic.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct TieringQuery {
    /// The topic to report; `None` for all tiered topics.
    pub topic: Option<String>,
    /// Whether to omit the partitions that have neither an error nor missing offsets.
    #[serde(default)]
    pub problems_only: bool,
}

impl Query for TieringQuery {
    const NAME: &'static str = "tiering";
    type Report = TieringReport;
}

/// The tiered partitions that one broker leads. A topic's totals are the sums over all brokers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TieringReport {
    /// The broker's object storage URL, which holds no credentials; `None` if it has none.
    pub object_storage: Option<String>,
    /// The partitions, sorted by topic and index.
    pub partitions: Vec<TieredPartition>,
    /// Why the broker cannot or must not change the object store.
    #[serde(default)]
    pub store_problem: Option<StoreProblem>,
    /// The partitions of the whole cluster that are offline until their leader has recovered them
    /// from the object store. Only the leader reports an error.
    #[serde(default)]
    pub recovering: Vec<PartitionError>,
    /// The compacted partitions whose latest snapshot failed.
    #[serde(default)]
    pub failed_snapshots: Vec<PartitionError>,
    /// The compacted partitions that the broker leads, unless only problems were requested.
    #[serde(default)]
    pub compacted: Vec<CompactedPartition>,
    /// Whether the broker has written its backup since it started.
    #[serde(default)]
    pub has_backup: bool,
    /// Why the broker's latest backup failed, or why it cannot read the store after a recovery.
    #[serde(default)]
    pub backup_error: Option<String>,
}

/// Why a broker neither uploads nor deletes objects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreProblem {
    /// The cluster has tiered topics, and the broker has no object store.
    NotConfigured,
    /// A request failed, as the text says.
    Unavailable(String),
    /// The store lacks what the cluster has written.
    WrongStore,
    /// The cluster was recovered, and waits to see that its predecessor has stopped.
    TakingOver,
    /// A copy of this cluster uses the store.
    Copy,
    /// Another cluster was restored from this one. The text is the key of the marker.
    Replaced(String),
    /// The cluster has mirrors, and the cluster with this id uses the same store.
    Shared(String),
}

impl std::fmt::Display for StoreProblem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::NotConfigured => f.write_str("this broker has no object store: start it with --object-storage"),
            Self::Unavailable(error) => f.write_str(error),
            Self::WrongStore => f.write_str(
                "the object store lacks this cluster's objects: it is another store or an outdated copy",
            ),
            Self::TakingOver => f.write_str(
                "after a quorum recovery, the cluster waits to see that no other copy of it uses the object store",
            ),
            Self::Copy => f.write_str(
                "another copy of this cluster, with newer metadata, uses or has used the object store",
            ),
            Self::Shared(other) => write!(f, "cluster {other} uses the same object store URL, and linked clusters have equal topic ids; give each cluster its own bucket or prefix"),
            Self::Replaced(marker) => {
                write!(f, "another cluster was restored from this cluster's objects ({marker})")
            }
        }
    }
}

/// A partition and the latest error of an operation on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionError {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The error, if the operation has failed.
    pub error: Option<String>,
}

/// One partition of a compacted topic, as its leader reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactedPartition {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The offset after the last record in the leader's log.
    pub log_end_offset: i64,
    /// The offset after the last record of its snapshot; `None` if the leader knows of none.
    pub snapshot_end_offset: Option<i64>,
}

/// Offsets of a partition that are in neither tier. Consumers skip them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingOffsets {
    /// The first missing offset.
    pub start: i64,
    /// The offset after the last missing one.
    pub end: i64,
    /// Milliseconds since the offsets were found to be missing.
    pub age_ms: i64,
}

/// One partition of a topic with `remote.storage.enable=true`, as its leader reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TieredPartition {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The first offset that consumers can read, in either tier.
    pub start_offset: i64,
    /// The first offset on the leader's disk.
    pub local_start_offset: i64,
    /// The offset after the last uploaded record; `None` if the object store holds no record.
    pub remote_end_offset: Option<i64>,
    /// Bytes on the leader's disk.
    pub local_bytes: u64,
    /// Bytes of records in the object store.
    pub remote_bytes: u64,
    /// The number of remote segments.
    pub remote_segments: u64,
    /// Bytes in closed segments that are due for upload and not yet uploaded.
    pub upload_lag_bytes: u64,
    /// Milliseconds since an upload was last committed or became due; 0 if none is due.
    pub upload_lag_ms: u64,
    /// Why the latest upload, deletion or remote read failed; `None` once that operation succeeds.
    pub last_error: Option<String>,
    /// The highest range of missing offsets, if there is one.
    #[serde(default)]
    pub missing_offsets: Option<MissingOffsets>,
}

/// Requests a [`RemoteLogsReport`]. Needs `DESCRIBE` on the cluster and on each reported topic.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RemoteLogsQuery {
    /// The `next` of the previous page; `None` for the first page.
    pub after: Option<RemoteLogsCursor>,
}

impl Query for RemoteLogsQuery {
    const NAME: &'static str = "remote-logs";
    type Report = RemoteLogsReport;
}

/// A position in the list of remote segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteLogsCursor {
    /// The topic id.
    pub topic: [u8; 16],
    /// The partition index.
    pub partition: i32,
    /// The end offset of the last reported segment or manifest.
    pub offset: i64,
}

/// One page of the remote segments that the cluster metadata lists.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteLogsReport {
    /// Encoded metadata records (`docs/internals/format.md`) that rebuild the remote logs.
    pub records: Vec<Vec<u8>>,
    /// Where the next page starts; `None` on the last page.
    pub next: Option<RemoteLogsCursor>,
}
