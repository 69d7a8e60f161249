//! ListPartitionReassignments (key 46): lists ongoing partition reassignments (KIP-455).
//!
//! Supports version 0, flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The ListPartitionReassignments request.
    struct ListPartitionReassignmentsRequest<'a> {
        /// The request timeout, in milliseconds.
        timeout_ms: i32 = 60000, in 0..;
        /// The topics to list; null for all.
        topics: Option<Vec<ListedTopic<'a>>>, in 0.., capped Topics;
    }

    /// One topic in the ListPartitionReassignments request.
    struct ListedTopic<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// The partition indexes.
        partition_indexes: Vec<i32>, in 0.., capped Partitions;
    }

    /// The ListPartitionReassignments response.
    struct ListPartitionReassignmentsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// The topics with ongoing reassignments.
        topics: Vec<OngoingTopicReassignment<'a>>, in 0.., capped Topics;
    }

    /// The ongoing reassignments of one topic.
    struct OngoingTopicReassignment<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// The partitions being reassigned.
        partitions: Vec<OngoingPartitionReassignment>, in 0.., capped Partitions;
    }

    /// The ongoing reassignment of one partition.
    struct OngoingPartitionReassignment {
        /// The partition index.
        partition_index: i32, in 0..;
        /// All current and target replicas.
        replicas: Vec<i32>, in 0..;
        /// The replicas being added.
        adding_replicas: Vec<i32>, in 0..;
        /// The replicas being removed.
        removing_replicas: Vec<i32>, in 0..;
    }
}
