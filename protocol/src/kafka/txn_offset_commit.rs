//! TxnOffsetCommit (key 28): commits a group's offsets as part of a transaction.
//!
//! Supports versions 0 to 6. Changes: v2 leader epochs; v3 member and generation (KIP-447),
//! flexible; v4 abortable errors; v5 implicitly adds the group to the transaction (KIP-890); v6
//! topics by id (KIP-1319).

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The TxnOffsetCommit request.
    struct TxnOffsetCommitRequest<'a> {
        /// The transactional id.
        transactional_id: &'a str, in 0..;
        /// The group id.
        group_id: &'a str, in 0..;
        /// The producer id.
        producer_id: i64, in 0..;
        /// The producer's epoch.
        producer_epoch: i16, in 0..;
        /// The generation id, or the member epoch in a KIP-848 group; -1 if not specified.
        generation_id_or_member_epoch: i32 = -1, in 3..;
        /// The member id, or empty.
        member_id: &'a str, in 3..;
        /// The group instance id of a static member (KIP-345).
        group_instance_id: Option<&'a str>, in 3..;
        /// One entry for each topic.
        topics: Vec<TxnOffsetCommitRequestTopic<'a>>, in 0.., capped Topics;
    }

    /// One topic in the TxnOffsetCommit request.
    struct TxnOffsetCommitRequestTopic<'a> {
        /// The topic name.
        name: &'a str, in 0..=5, else ignored;
        /// The topic id.
        topic_id: TopicId, in 6.., else ignored;
        /// One entry for each partition.
        partitions: Vec<TxnOffsetCommitRequestPartition<'a>>, in 0.., capped Partitions;
    }

    /// One partition in the TxnOffsetCommit request.
    struct TxnOffsetCommitRequestPartition<'a> {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The next offset to read.
        committed_offset: i64, in 0..;
        /// The leader epoch of the last record read, or -1.
        committed_leader_epoch: i32 = -1, in 2.., else ignored;
        /// Client-defined metadata stored with the offset.
        committed_metadata: Option<&'a str>, in 0..;
    }

    /// The TxnOffsetCommit response.
    struct TxnOffsetCommitResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// One entry for each topic.
        topics: Vec<TxnOffsetCommitResponseTopic<'a>>, in 0.., capped Topics;
    }

    /// One topic in the TxnOffsetCommit response.
    struct TxnOffsetCommitResponseTopic<'a> {
        /// The topic name.
        name: &'a str, in 0..=5, else ignored;
        /// The topic id.
        topic_id: TopicId, in 6.., else ignored;
        /// One entry for each partition.
        partitions: Vec<TxnOffsetCommitResponsePartition>, in 0.., capped Partitions;
    }

    /// One partition in the TxnOffsetCommit response.
    struct TxnOffsetCommitResponsePartition {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
    }
}
