//! DescribeTopicPartitions (key 75): describes topics with pagination and eligible leader replicas
//! (KIP-966).
//!
//! Supports version 0, flexible.

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The DescribeTopicPartitions request.
    struct DescribeTopicPartitionsRequest<'a> {
        /// One entry for each topic.
        topics: Vec<TopicRequest<'a>>, in 0.., capped Topics;
        /// How many partitions a page may have.
        response_partition_limit: i32 = 2000, in 0..;
        /// Where the page begins; null for the first.
        cursor: Option<Cursor<'a>>, in 0..;
    }

    /// One topic in the DescribeTopicPartitions request.
    struct TopicRequest<'a> {
        /// The topic name.
        name: &'a str, in 0..;
    }

    /// Where a page begins.
    struct Cursor<'a> {
        /// The topic name.
        topic_name: &'a str, in 0..;
        /// The partition index.
        partition_index: i32, in 0..;
    }

    /// The DescribeTopicPartitions response.
    struct DescribeTopicPartitionsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// One entry for each topic.
        topics: Vec<DescribeTopicPartitionsResponseTopic<'a>>, in 0.., capped Topics;
        /// Where the next page begins; null if this is the last.
        next_cursor: Option<Cursor<'a>>, in 0..;
    }

    /// One topic in the DescribeTopicPartitions response.
    struct DescribeTopicPartitionsResponseTopic<'a> {
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The topic name.
        name: Option<&'a str>, in 0..;
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// Whether the topic is internal.
        is_internal: bool, in 0..;
        /// One entry for each partition.
        partitions: Vec<DescribeTopicPartitionsResponsePartition>, in 0.., capped Partitions;
        /// A bit field of the client's authorized operations for the topic; `i32::MIN` if not
        /// requested.
        topic_authorized_operations: i32 = i32::MIN, in 0..;
    }

    /// One partition in the DescribeTopicPartitions response.
    struct DescribeTopicPartitionsResponsePartition {
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The partition index.
        partition_index: i32, in 0..;
        /// The leader's broker id, or -1.
        leader_id: i32, in 0..;
        /// The leader's epoch, or -1.
        leader_epoch: i32 = -1, in 0..;
        /// The broker ids of all replicas.
        replica_nodes: Vec<i32>, in 0..;
        /// The in-sync replicas.
        isr_nodes: Vec<i32>, in 0..;
        /// Replicas outside the ISR that can become leader without data loss (KIP-966).
        eligible_leader_replicas: Option<Vec<i32>>, in 0..;
        /// The last known eligible leader replicas, used if no eligible replica returns.
        last_known_elr: Option<Vec<i32>>, in 0..;
        /// The offline replicas.
        offline_replicas: Vec<i32>, in 0..;
    }
}
