//! OffsetDelete (key 47): deletes a group's committed offsets (KIP-496).
//!
//! Supports version 0, which is not flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The OffsetDelete request.
    struct OffsetDeleteRequest<'a> {
        /// The group id.
        group_id: &'a str, in 0..;
        /// One entry for each topic.
        topics: Vec<OffsetDeleteRequestTopic<'a>>, in 0.., capped Topics;
    }

    /// One topic in the OffsetDelete request.
    struct OffsetDeleteRequestTopic<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// One entry for each partition.
        partitions: Vec<OffsetDeleteRequestPartition>, in 0.., capped RecordPartitions;
    }

    /// One partition in the OffsetDelete request.
    struct OffsetDeleteRequestPartition {
        /// The partition index.
        partition_index: i32, in 0..;
    }

    /// The OffsetDelete response.
    struct OffsetDeleteResponse<'a> {
        /// The top-level error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0.., else ignored;
        /// One entry for each topic.
        topics: Vec<OffsetDeleteResponseTopic<'a>>, in 0.., capped Topics;
    }

    /// One topic in the OffsetDelete response.
    struct OffsetDeleteResponseTopic<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// One entry for each partition.
        partitions: Vec<OffsetDeleteResponsePartition>, in 0.., capped Partitions;
    }

    /// One partition in the OffsetDelete response.
    struct OffsetDeleteResponsePartition {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
    }
}
