//! The history that transactional clients record: one JSON line per transaction, poll or partition.

use serde::{Deserialize, Serialize};

use super::Instant;

/// How a transaction ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// The commit was acknowledged.
    Committed,
    /// The abort was acknowledged, or the client never requested a commit.
    Aborted,
    /// The client requested a commit but got no definite response. Either all records are visible
    /// or none.
    Unknown,
}

/// The location of a record; `p` is topic/partition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RecordLocation {
    pub p: String,
    pub offset: u64,
}

/// One record of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentRecord {
    pub p: String,
    /// The value, which is unique in the history and increases per producer.
    pub v: u64,
    /// The acknowledged offset, if the send was acknowledged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// The source record, if this record is a copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<RecordLocation>,
}

/// One transaction from its beginning to its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// The producer's transactional id.
    pub w: String,
    /// The consumer group whose offsets were committed in this transaction. Each offset follows the
    /// last record copied from that partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// When the transaction started. The records it copies were read before this time.
    pub began: Instant,
    /// When the client requested the commit or abort.
    #[serde(rename = "asked")]
    pub end_requested: Instant,
    pub ended: Instant,
    pub outcome: Outcome,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
    pub r: Vec<SentRecord>,
}

/// One line of the history. Consumed records are `(offset, value)` pairs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "f", rename_all = "lowercase")]
pub enum Entry {
    Transaction(Transaction),
    /// Records returned by one poll of a consumer that reads the partition from its start.
    /// `committed` is true for `read_committed`.
    Poll {
        w: String,
        committed: bool,
        p: String,
        ended: Instant,
        r: Vec<(u64, u64)>,
    },
    /// Records read by a fresh consumer after the last fault and transaction, up to the `end`
    /// offset that the broker reports.
    Drain {
        committed: bool,
        p: String,
        end: u64,
        r: Vec<(u64, u64)>,
    },
    /// A group's committed offset at the end of the run.
    Group {
        group: String,
        p: String,
        offset: u64,
    },
}
