//! DescribeShareGroupOffsets (key 90): describes the start offsets of share groups.
//!
//! Supports versions 0 and 1, both flexible. v1 adds lag (KIP-1226).
//!
//! Tags from 10,000 up are Corelog extensions: `corelog group` sets the request tag to get the
//! extra response fields. Other clients neither send nor receive them, and other brokers ignore
//! them.

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The DescribeShareGroupOffsets request.
    struct DescribeShareGroupOffsetsRequest<'a> {
        /// One entry for each group.
        groups: Vec<ShareOffsetsGroup<'a>>, in 0.., capped Entities;
    } tagged {
        /// Whether to also report in-flight records.
        10_000 => with_work: bool, in 0..;
        /// Between brokers only: the stored state was reset or deleted, so the partition leader
        /// must check the state that it holds in memory.
        10_001 => verify_state: bool, in 0..;
    }

    /// One group in the DescribeShareGroupOffsets request.
    struct ShareOffsetsGroup<'a> {
        /// The group id.
        group_id: &'a str, in 0..;
        /// The topics; null for all topics that the group has consumed.
        topics: Option<Vec<ShareOffsetsTopic<'a>>>, in 0.., capped Topics;
    }

    /// One topic in the DescribeShareGroupOffsets request.
    struct ShareOffsetsTopic<'a> {
        /// The topic name.
        topic_name: &'a str, in 0..;
        /// The partition indexes.
        partitions: Vec<i32>, in 0.., capped Partitions;
    }

    /// The DescribeShareGroupOffsets response.
    struct DescribeShareGroupOffsetsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// One entry for each group.
        groups: Vec<ShareOffsetsGroupResponse<'a>>, in 0.., capped Entities;
    }

    /// One group in the DescribeShareGroupOffsets response.
    struct ShareOffsetsGroupResponse<'a> {
        /// The group id.
        group_id: &'a str, in 0..;
        /// One entry for each topic.
        topics: Vec<ShareOffsetsTopicResponse<'a>>, in 0.., capped Topics;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
    }

    /// One topic in the DescribeShareGroupOffsets response.
    struct ShareOffsetsTopicResponse<'a> {
        /// The topic name.
        topic_name: &'a str, in 0..;
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// One entry for each partition.
        partitions: Vec<ShareOffsetsPartition<'a>>, in 0.., capped Partitions;
    }

    /// One partition in the DescribeShareGroupOffsets response.
    struct ShareOffsetsPartition<'a> {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The share-partition start offset, or -1.
        start_offset: i64, in 0..;
        /// The epoch of the partition's leader.
        leader_epoch: i32, in 0..;
        /// The number of records whose delivery is not complete, or -1.
        lag: i64 = -1, in 1.., else ignored;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
    } tagged {
        /// The number of currently acquired records, or -1.
        10_000 => acquired: i64 = -1, in 0..;
        /// The age of the oldest acquisition lock since it was taken or renewed, in milliseconds,
        /// or -1.
        10_001 => acquired_for_ms: i64 = -1, in 0..;
        /// The number of records being archived that are not yet copied to the dead-letter topic,
        /// or -1.
        10_002 => archiving: i64 = -1, in 0..;
    }
}
