//! AlterPartitionReassignments (key 45): reassigns partitions to other brokers (KIP-455).
//!
//! Supports versions 0 and 1, both flexible. v1 can forbid replication factor changes.

use crate::error_code::ErrorCode;

crate::message! {
    /// The AlterPartitionReassignments request.
    struct AlterPartitionReassignmentsRequest<'a> {
        /// The request timeout, in milliseconds.
        timeout_ms: i32 = 60000, in 0..;
        /// Whether the reassignment may change a partition's replication factor.
        allow_replication_factor_change: bool = true, in 1..;
        /// One entry for each topic.
        topics: Vec<ReassignableTopic<'a>>, in 0.., capped Topics;
    }

    /// One topic in the AlterPartitionReassignments request.
    struct ReassignableTopic<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// One entry for each partition.
        partitions: Vec<ReassignablePartition>, in 0.., capped RecordPartitions;
    }

    /// One partition in the AlterPartitionReassignments request.
    struct ReassignablePartition {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The target replicas, preferred leader first; null cancels the ongoing reassignment.
        replicas: Option<Vec<i32>>, in 0..;
    }

    /// The AlterPartitionReassignments response.
    struct AlterPartitionReassignmentsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The value from the request.
        allow_replication_factor_change: bool = true, in 1..;
        /// The top-level error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// One entry for each topic.
        responses: Vec<ReassignableTopicResponse<'a>>, in 0.., capped Topics;
    }

    /// One topic in the AlterPartitionReassignments response.
    struct ReassignableTopicResponse<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// One entry for each partition.
        partitions: Vec<ReassignablePartitionResponse<'a>>, in 0.., capped Partitions;
    }

    /// One partition in the AlterPartitionReassignments response.
    struct ReassignablePartitionResponse<'a> {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
    }
}
