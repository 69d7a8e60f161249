//! OffsetFetch (key 9): fetches a group's committed offsets.
//!
//! Supports versions 1 to 10. Changes: v2 all topics, group-level error code; v3 throttle time; v5
//! leader epochs; v6 flexible; v7 require stable (KIP-447); v8 many groups (KIP-709); v9 member
//! epochs (KIP-848); v10 topics by id.

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The OffsetFetch request.
    struct OffsetFetchRequest<'a> {
        /// The group id.
        group_id: &'a str, in 0..=7;
        /// One entry for each topic, or null for all.
        topics: Option<Vec<OffsetFetchRequestTopic<'a>>>, in 0..=7, nullable 2..=7, capped Topics;
        /// One entry for each group, since version 8.
        groups: Vec<OffsetFetchRequestGroup<'a>>, in 8.., capped Entities;
        /// Whether pending transactional offset commits cause an error instead of being ignored.
        require_stable: bool, in 7..;
    }

    /// One topic in the OffsetFetch request.
    struct OffsetFetchRequestTopic<'a> {
        /// The topic name.
        name: &'a str, in 0..=7;
        /// The partition indexes.
        partition_indexes: Vec<i32>, in 0..=7, capped Partitions;
    }

    /// One group in the OffsetFetch request.
    struct OffsetFetchRequestGroup<'a> {
        /// The group id.
        group_id: &'a str, in 8..;
        /// The requesting member's id, or null.
        member_id: Option<&'a str>, in 9.., else ignored;
        /// The member's epoch, or -1.
        member_epoch: i32 = -1, in 9.., else ignored;
        /// One entry for each topic, or null for all.
        topics: Option<Vec<OffsetFetchRequestTopics<'a>>>, in 8.., capped Topics;
    }

    /// One topic in the OffsetFetch request.
    struct OffsetFetchRequestTopics<'a> {
        /// The topic name.
        name: &'a str, in 8..=9, else ignored;
        /// The topic id.
        topic_id: TopicId, in 10.., else ignored;
        /// The partition indexes.
        partition_indexes: Vec<i32>, in 8.., capped Partitions;
    }

    /// The OffsetFetch response.
    struct OffsetFetchResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 3.., else ignored;
        /// One entry for each topic.
        topics: Vec<OffsetFetchResponseTopic<'a>>, in 0..=7, capped Topics;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 2..=7, else ignored;
        /// One entry for each group, since version 8.
        groups: Vec<OffsetFetchResponseGroup<'a>>, in 8.., capped Entities;
    }

    /// One topic in the OffsetFetch response.
    struct OffsetFetchResponseTopic<'a> {
        /// The topic name.
        name: &'a str, in 0..=7;
        /// One entry for each partition.
        partitions: Vec<OffsetFetchResponsePartition<'a>>, in 0..=7, capped Partitions;
    }

    /// One partition's committed offset, in both the single-group and the batched response.
    struct OffsetFetchResponsePartition<'a> {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The next offset to read, or -1 if none was committed.
        committed_offset: i64, in 0..;
        /// The leader epoch that was committed with it, or -1.
        committed_leader_epoch: i32 = -1, in 5.., else ignored;
        /// Client-defined metadata stored with the offset.
        metadata: Option<&'a str>, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
    }

    /// One group in the OffsetFetch response.
    struct OffsetFetchResponseGroup<'a> {
        /// The group id.
        group_id: &'a str, in 8..;
        /// One entry for each topic.
        topics: Vec<OffsetFetchResponseTopics<'a>>, in 8.., capped Topics;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 8.., else ignored;
    }

    /// One topic's offsets in one group.
    struct OffsetFetchResponseTopics<'a> {
        /// The topic name.
        name: &'a str, in 8..=9, else ignored;
        /// The topic id.
        topic_id: TopicId, in 10.., else ignored;
        /// One entry for each partition.
        partitions: Vec<OffsetFetchResponsePartition<'a>>, in 8.., capped Partitions;
    }
}
