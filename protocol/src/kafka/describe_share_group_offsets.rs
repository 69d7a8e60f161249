//! DescribeShareGroupOffsets (key 90): how far share groups have come.
//!
//! Served in versions 0 and 1, both flexible. 1 how much is left (KIP-1226).
//!
//! Tags from 10,000 on are our own: `corelog group` asks by one for what Kafka's tools do not know of, and gets the others.
//! Every other client neither sends nor gets them, and a broker that does not know them passes them over.

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// Whose offsets, and where.
    struct DescribeShareGroupOffsetsRequest<'a> {
        /// One entry for each group.
        groups: Vec<ShareOffsetsGroup<'a>>, in 0.., capped Groups;
    } tagged {
        /// Whether to tell what members have in flight, too.
        10_000 => with_work: bool, in 0..;
    }

    /// One group.
    struct ShareOffsetsGroup<'a> {
        /// The group.
        group_id: &'a str, in 0..;
        /// The topics; null for all that it has read.
        topics: Option<Vec<ShareOffsetsTopic<'a>>>, in 0.., capped Topics;
    }

    /// One topic.
    struct ShareOffsetsTopic<'a> {
        /// The topic, by name.
        topic_name: &'a str, in 0..;
        /// The partitions.
        partitions: Vec<i32>, in 0.., capped Partitions;
    }

    /// The offsets.
    struct DescribeShareGroupOffsetsResponse<'a> {
        /// How long the client was held back because of a quota, in milliseconds.
        throttle_time_ms: i32, in 0..;
        /// One entry for each group.
        groups: Vec<ShareOffsetsGroupResponse<'a>>, in 0.., capped Groups;
    }

    /// One group.
    struct ShareOffsetsGroupResponse<'a> {
        /// The group.
        group_id: &'a str, in 0..;
        /// One entry for each topic.
        topics: Vec<ShareOffsetsTopicResponse<'a>>, in 0.., capped Topics;
        /// What went wrong, if anything.
        error_code: ErrorCode, in 0..;
        /// What went wrong, for a human.
        error_message: Option<&'a str>, in 0..;
    }

    /// One topic.
    struct ShareOffsetsTopicResponse<'a> {
        /// The topic, by name.
        topic_name: &'a str, in 0..;
        /// The topic, by id.
        topic_id: TopicId, in 0..;
        /// One entry for each partition.
        partitions: Vec<ShareOffsetsPartition<'a>>, in 0.., capped Partitions;
    }

    /// One partition.
    struct ShareOffsetsPartition<'a> {
        /// The partition.
        partition_index: i32, in 0..;
        /// Everything below is finished, or -1.
        start_offset: i64, in 0..;
        /// The epoch of the partition's leader.
        leader_epoch: i32, in 0..;
        /// How many records are not finished yet, or -1.
        lag: i64 = -1, in 1.., else ignored;
        /// What went wrong, if anything.
        error_code: ErrorCode, in 0..;
        /// What went wrong, for a human.
        error_message: Option<&'a str>, in 0..;
    } tagged {
        /// How many records members have now, or -1.
        10_000 => acquired: i64 = -1, in 0..;
        /// For how long a member has had the one that was handed out or renewed first, in milliseconds, or -1.
        10_001 => acquired_for_ms: i64 = -1, in 0..;
        /// How many records are given up and not yet copied to the dead letters, or -1.
        10_002 => archiving: i64 = -1, in 0..;
    }
}
