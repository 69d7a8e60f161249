//! OffsetCommit (key 8): commits a group's offsets.
//!
//! Supports versions 1 to 10. Changes: v2 retention time; v3 throttle time; v5 no retention time;
//! v6 leader epochs; v7 static members (KIP-345); v8 flexible; v9 member epochs (KIP-848); v10
//! topics by id.

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The OffsetCommit request.
    struct OffsetCommitRequest<'a> {
        /// The group id.
        group_id: &'a str, in 0..;
        /// The generation id, or the member epoch in a KIP-848 group; -1 from a non-member.
        generation_id_or_member_epoch: i32 = -1, in 1.., else ignored;
        /// The member id, or empty.
        member_id: &'a str, in 1.., else ignored;
        /// The group instance id of a static member (KIP-345).
        group_instance_id: Option<&'a str>, in 7..;
        /// The requested offset retention in milliseconds; the broker decides the actual retention.
        retention_time_ms: i64 = -1, in 2..=4, else ignored;
        /// One entry for each topic.
        topics: Vec<OffsetCommitRequestTopic<'a>>, in 0.., capped Topics;
    }

    /// One topic in the OffsetCommit request.
    struct OffsetCommitRequestTopic<'a> {
        /// The topic name.
        name: &'a str, in 0..=9, else ignored;
        /// The topic id.
        topic_id: TopicId, in 10.., else ignored;
        /// One entry for each partition.
        partitions: Vec<OffsetCommitRequestPartition<'a>>, in 0.., capped Partitions;
    }

    /// One partition in the OffsetCommit request.
    struct OffsetCommitRequestPartition<'a> {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The next offset to read.
        committed_offset: i64, in 0..;
        /// The leader epoch of the last record read, or -1.
        committed_leader_epoch: i32 = -1, in 6.., else ignored;
        /// The time of the commit in milliseconds since 1970, or -1. The broker uses its own clock.
        commit_timestamp: i64 = -1, in 1..=1, else ignored;
        /// Client-defined metadata stored with the offset.
        committed_metadata: Option<&'a str>, in 0..;
    }

    /// The OffsetCommit response.
    struct OffsetCommitResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 3.., else ignored;
        /// One entry for each topic.
        topics: Vec<OffsetCommitResponseTopic<'a>>, in 0.., capped Topics;
    }

    /// One topic in the OffsetCommit response.
    struct OffsetCommitResponseTopic<'a> {
        /// The topic name.
        name: &'a str, in 0..=9, else ignored;
        /// The topic id.
        topic_id: TopicId, in 10.., else ignored;
        /// One entry for each partition.
        partitions: Vec<OffsetCommitResponsePartition>, in 0.., capped Partitions;
    }

    /// One partition in the OffsetCommit response.
    struct OffsetCommitResponsePartition {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
    }
}
