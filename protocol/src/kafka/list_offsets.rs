//! ListOffsets (key 2): looks up the earliest offset, the latest offset, or the offset for a
//! timestamp.
//!
//! Supports versions 0 to 11. Changes: v1 a single offset with its timestamp; v2 isolation level;
//! v4 leader epochs; v6 flexible; v7 largest timestamp; v8 earliest local; v9 latest tiered; v10
//! timeout; v11 earliest not yet uploaded.

use crate::error_code::ErrorCode;

crate::message! {
    /// The ListOffsets request.
    struct ListOffsetsRequest<'a> {
        /// The follower's broker id, or -1 for a consumer.
        replica_id: i32, in 0..;
        /// The isolation level: 0 for `read_uncommitted`, 1 for `read_committed`.
        isolation_level: i8, in 2..;
        /// One entry for each topic.
        topics: Vec<ListOffsetsTopic<'a>>, in 0.., capped Topics;
        /// The request timeout, in milliseconds.
        timeout_ms: i32, in 10.., else ignored;
    }

    /// One topic in the ListOffsets request.
    struct ListOffsetsTopic<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// One entry for each partition.
        partitions: Vec<ListOffsetsPartition>, in 0.., capped Partitions;
    }

    /// One partition in the ListOffsets request.
    struct ListOffsetsPartition {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The client's current leader epoch, or -1. The broker rejects both older and newer
        /// epochs.
        current_leader_epoch: i32 = -1, in 4.., else ignored;
        /// Finds the first record at or after this timestamp. Special values: -1 latest, -2
        /// earliest, -3 largest timestamp, -4 earliest local, -5 latest tiered, -6 earliest not yet
        /// uploaded.
        timestamp: i64, in 0..;
        /// The most offsets to return.
        max_num_offsets: i32 = 1, in 0..=0, else ignored;
    }

    /// The ListOffsets response.
    struct ListOffsetsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 2.., else ignored;
        /// One entry for each topic.
        topics: Vec<ListOffsetsTopicResponse<'a>>, in 0.., capped Topics;
    }

    /// One topic in the ListOffsets response.
    struct ListOffsetsTopicResponse<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// One entry for each partition.
        partitions: Vec<ListOffsetsPartitionResponse>, in 0.., capped Partitions;
    }

    /// One partition in the ListOffsets response.
    struct ListOffsetsPartitionResponse {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The offsets, in descending order.
        old_style_offsets: Vec<i64>, in 0..=0, else ignored;
        /// The timestamp of the record at that offset, or -1.
        timestamp: i64 = -1, in 1.., else ignored;
        /// An offset, or -1.
        offset: i64 = -1, in 1.., else ignored;
        /// The leader's epoch, or -1.
        leader_epoch: i32 = -1, in 4.., else ignored;
    }
}
