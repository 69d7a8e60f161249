//! ElectLeaders (key 43): triggers preferred or unclean leader elections.
//!
//! Supports versions 0 to 2. Changes: v1 unclean elections (KIP-460); v2 flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The ElectLeaders request.
    struct ElectLeadersRequest<'a> {
        /// 0 for a preferred election; 1 for an unclean election of a leaderless partition.
        election_type: i8, in 1..;
        /// The partitions to elect leaders for; null for all.
        topic_partitions: Option<Vec<TopicPartitions<'a>>>, in 0.., capped Topics;
        /// How long to wait for the elections, in milliseconds.
        timeout_ms: i32 = 60000, in 0..;
    }

    /// One topic in the ElectLeaders request.
    struct TopicPartitions<'a> {
        /// The topic name.
        topic: &'a str, in 0..;
        /// The topic's partitions.
        partitions: Vec<i32>, in 0.., capped Partitions;
    }

    /// The ElectLeaders response.
    struct ElectLeadersResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The top-level error code, or `NONE` on success.
        error_code: ErrorCode, in 1..;
        /// One entry for each topic.
        replica_election_results: Vec<ReplicaElectionResult<'a>>, in 0.., capped Topics;
    }

    /// The election results of one topic.
    struct ReplicaElectionResult<'a> {
        /// The topic name.
        topic: &'a str, in 0..;
        /// One entry for each partition.
        partition_result: Vec<PartitionResult<'a>>, in 0.., capped Partitions;
    }

    /// The election result of one partition.
    struct PartitionResult<'a> {
        /// The partition index.
        partition_id: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
    }
}
