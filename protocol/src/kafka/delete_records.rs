//! DeleteRecords (key 21): advances the log start offset of partitions.
//!
//! Supports versions 0 to 2. Changes: v2 flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The DeleteRecords request.
    struct DeleteRecordsRequest<'a> {
        /// One entry for each topic.
        topics: Vec<DeleteRecordsTopic<'a>>, in 0.., capped Topics;
        /// The request timeout, in milliseconds.
        timeout_ms: i32, in 0..;
    }

    /// One topic in the DeleteRecords request.
    struct DeleteRecordsTopic<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// One entry for each partition.
        partitions: Vec<DeleteRecordsPartition>, in 0.., capped Partitions;
    }

    /// One partition in the DeleteRecords request.
    struct DeleteRecordsPartition {
        /// The partition index.
        partition_index: i32, in 0..;
        /// Records below this offset are deleted; -1 means the high watermark.
        offset: i64, in 0..;
    }

    /// The DeleteRecords response.
    struct DeleteRecordsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// One entry for each topic.
        topics: Vec<DeleteRecordsTopicResult<'a>>, in 0.., capped Topics;
    }

    /// One topic in the DeleteRecords response.
    struct DeleteRecordsTopicResult<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// One entry for each partition.
        partitions: Vec<DeleteRecordsPartitionResult>, in 0.., capped Partitions;
    }

    /// One partition in the DeleteRecords response.
    struct DeleteRecordsPartitionResult {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The partition's low watermark (log start offset across its live replicas), or -1.
        low_watermark: i64, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
    }
}
