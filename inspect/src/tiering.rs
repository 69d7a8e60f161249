//! The state of tiered topics: what is in the object store, and what waits to be uploaded.

use serde::{Deserialize, Serialize};

use crate::Query;

/// Requests a [`TieringReport`]. Needs `DESCRIBE` on the cluster and on each reported topic.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct TieringQuery {
    /// The topic to report; `None` for all tiered topics.
    pub topic: Option<String>,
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
}

/// Requests a [`RemoteLogsReport`]. Needs `DESCRIBE` on the cluster.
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
    /// The end offset of the last reported segment.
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
