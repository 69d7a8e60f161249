//! AlterShareGroupOffsets (key 91): resets the start offsets of an empty share group.
//!
//! Supports version 0, which is flexible.

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The AlterShareGroupOffsets request.
    struct AlterShareGroupOffsetsRequest<'a> {
        /// The group id.
        group_id: &'a str, in 0..;
        /// One entry for each topic.
        topics: Vec<AlterShareTopic<'a>>, in 0.., capped Topics;
    }

    /// One topic in the AlterShareGroupOffsets request.
    struct AlterShareTopic<'a> {
        /// The topic name.
        topic_name: &'a str, in 0..;
        /// One entry for each partition.
        partitions: Vec<AlterSharePartition>, in 0.., capped Partitions;
    }

    /// One partition in the AlterShareGroupOffsets request.
    struct AlterSharePartition {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The new share-partition start offset.
        start_offset: i64, in 0..;
    }

    /// The AlterShareGroupOffsets response.
    struct AlterShareGroupOffsetsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// One entry for each topic.
        responses: Vec<AlteredShareTopic<'a>>, in 0.., capped Topics;
    }

    /// One topic in the AlterShareGroupOffsets response.
    struct AlteredShareTopic<'a> {
        /// The topic name.
        topic_name: &'a str, in 0..;
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// One entry for each partition.
        partitions: Vec<AlteredSharePartition<'a>>, in 0.., capped Partitions;
    }

    /// One partition in the AlterShareGroupOffsets response.
    struct AlteredSharePartition<'a> {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
    }
}
