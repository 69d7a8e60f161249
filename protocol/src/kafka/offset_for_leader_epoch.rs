//! OffsetForLeaderEpoch (key 23): looks up the end offset of a leader epoch.
//!
//! Supports versions 2 to 4. Changes: v3 replica id; v4 flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The OffsetForLeaderEpoch request.
    struct OffsetForLeaderEpochRequest<'a> {
        /// The follower's broker id; -1 for a consumer, -2 if not specified.
        replica_id: i32 = -2, in 3.., else ignored;
        /// One entry for each topic.
        topics: Vec<OffsetForLeaderTopic<'a>>, in 0.., capped Topics;
    }

    /// One topic in the OffsetForLeaderEpoch request.
    struct OffsetForLeaderTopic<'a> {
        /// The topic name.
        topic: &'a str, in 0..;
        /// One entry for each partition.
        partitions: Vec<OffsetForLeaderPartition>, in 0.., capped Partitions;
    }

    /// One partition in the OffsetForLeaderEpoch request.
    struct OffsetForLeaderPartition {
        /// The partition index.
        partition: i32, in 0..;
        /// The client's current leader epoch, or -1. The broker rejects both older and newer
        /// epochs.
        current_leader_epoch: i32 = -1, in 2..;
        /// The leader epoch to look up.
        leader_epoch: i32, in 0..;
    }

    /// The OffsetForLeaderEpoch response.
    struct OffsetForLeaderEpochResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 2..;
        /// One entry for each topic.
        topics: Vec<OffsetForLeaderTopicResult<'a>>, in 0.., capped Topics;
    }

    /// One topic in the OffsetForLeaderEpoch response.
    struct OffsetForLeaderTopicResult<'a> {
        /// The topic name.
        topic: &'a str, in 0..;
        /// One entry for each partition.
        partitions: Vec<EpochEndOffset>, in 0.., capped Partitions;
    }

    /// One partition in the OffsetForLeaderEpoch response.
    struct EpochEndOffset {
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The partition index.
        partition: i32, in 0..;
        /// The largest epoch at or below the requested one, or -1.
        leader_epoch: i32 = -1, in 1..;
        /// The first offset of the next epoch, or -1.
        end_offset: i64 = -1, in 0..;
    }
}
