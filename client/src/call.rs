//! Request and response types that are independent of the wire protocol.

use std::rc::Rc;

use bytes::Bytes;
use protocol::error_code::ErrorCode;

use crate::config::Isolation;
use crate::view::TopicRef;

/// Which topics to describe.
#[derive(Debug, Clone, Copy)]
pub(crate) enum TopicSelection<'a> {
    All,
    Named { names: &'a [&'a str], auto_create: bool },
}

/// One batch to append.
#[derive(Debug, Clone)]
pub(crate) struct ProducePart {
    pub(crate) topic: Rc<TopicRef>,
    pub(crate) partition: i32,
    pub(crate) batch: Bytes,
}

/// The Produce result for one batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProduceResult {
    pub(crate) error: ErrorCode,
    pub(crate) message: Option<String>,
    /// -1 if the broker did not return an offset.
    pub(crate) base_offset: i64,
    /// -1 when the topic keeps the producer's timestamps.
    pub(crate) log_append_time_ms: i64,
}

/// The size limits, wait time and isolation level of a fetch.
#[derive(Debug, Clone, Copy)]
pub struct FetchLimits {
    /// `isolation.level`.
    pub isolation: Isolation,
    /// `fetch.max.wait.ms`.
    pub wait_ms: i32,
    /// `fetch.min.bytes`.
    pub bytes_min: i32,
    /// `fetch.max.bytes`.
    pub bytes_max: i32,
    /// `max.partition.fetch.bytes`.
    pub partition_bytes_max: i32,
}

/// One partition to fetch.
#[derive(Debug, Clone)]
pub(crate) struct FetchPart {
    pub(crate) topic: Rc<TopicRef>,
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    pub(crate) leader_epoch: i32,
    /// The leader epoch of the batch before `offset`, for the broker to check (KIP-595), or -1.
    pub(crate) last_fetched_epoch: i32,
}

/// The Fetch result for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FetchedPart {
    pub(crate) error: ErrorCode,
    /// The high watermark or, with `read_committed`, the last stable offset.
    pub(crate) readable_end: i64,
    /// The log start offset, or -1 if it was not sent.
    pub(crate) log_start: i64,
    /// If the log lacks the last fetched batch, the offset at which it was truncated.
    pub(crate) truncated_at: Option<i64>,
    /// The epoch that ends at `truncated_at`. The native protocol gives -1.
    pub(crate) diverging_epoch: i32,
    /// Aborted transactions whose records must be skipped.
    pub(crate) aborted: Vec<AbortedTransaction>,
    /// Record batches; the last one may be truncated.
    pub(crate) records: Bytes,
}

/// An aborted transaction listed in a Fetch response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AbortedTransaction {
    pub(crate) producer_id: i64,
    /// The offset of the transaction's first record.
    pub(crate) first_offset: i64,
}

/// One partition of a ListOffsets request.
#[derive(Debug, Clone)]
pub(crate) struct OffsetPart {
    pub(crate) topic: Rc<TopicRef>,
    pub(crate) partition: i32,
    /// Unix milliseconds, or [`LATEST`], [`EARLIEST`] or [`MAX_TIMESTAMP`].
    pub(crate) timestamp: i64,
}

/// ListOffsets timestamp that selects the end offset.
pub(crate) const LATEST: i64 = -1;
/// ListOffsets timestamp that selects the log start offset.
pub(crate) const EARLIEST: i64 = -2;
/// ListOffsets timestamp that selects the record with the largest timestamp.
pub(crate) const MAX_TIMESTAMP: i64 = -3;

/// The ListOffsets result for one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OffsetResult {
    /// The leader epoch that belongs to the offset, or -1.
    pub(crate) leader_epoch: i32,
    pub(crate) error: ErrorCode,
    /// -1 if no record is at or after the requested timestamp.
    pub(crate) offset: i64,
    /// -1 for earliest and latest lookups.
    pub(crate) timestamp: i64,
}

/// The error code and optional message that a broker returned for one resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ApiStatus {
    pub(crate) error: ErrorCode,
    pub(crate) message: Option<String>,
}

/// The transaction protocol that a cluster uses, from its `transaction.version` feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransactionVersion {
    /// The producer adds partitions to a transaction explicitly and keeps its epoch (KIP-98).
    V1,
    /// Partitions are added implicitly, and the epoch is bumped after every transaction (KIP-890).
    V2,
}

/// The transactional id and transaction version of a producer.
#[derive(Debug, Clone)]
pub(crate) struct TransactionalWriter {
    /// The transactional id.
    pub(crate) id: Rc<str>,
    pub(crate) version: TransactionVersion,
}
