//! DescribeQuorum (key 55): describes the metadata quorum and the progress of its members (KIP-595,
//! KIP-836).
//!
//! Supports versions 0 to 2, all flexible. Changes: v1 timestamps; v2 error messages, directory ids
//! and endpoints (KIP-853).

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The DescribeQuorum request.
    struct DescribeQuorumRequest<'a> {
        /// The metadata topic.
        topics: Vec<QuorumTopic<'a>>, in 0.., capped Topics;
    }

    /// One topic in the DescribeQuorum request.
    struct QuorumTopic<'a> {
        /// The topic name.
        topic_name: &'a str, in 0..;
        /// The topic's partitions.
        partitions: Vec<QuorumPartition>, in 0.., capped Partitions;
    }

    /// One partition in the DescribeQuorum request.
    struct QuorumPartition {
        /// The partition index.
        partition_index: i32, in 0..;
    }

    /// The DescribeQuorum response.
    struct DescribeQuorumResponse<'a> {
        /// The top-level error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 2..;
        /// One entry for each topic.
        topics: Vec<QuorumTopicState<'a>>, in 0.., capped Topics;
        /// The endpoints of the quorum's members.
        nodes: Vec<QuorumNode<'a>>, in 2..;
    }

    /// One topic in the DescribeQuorum response.
    struct QuorumTopicState<'a> {
        /// The topic name.
        topic_name: &'a str, in 0..;
        /// One entry for each partition.
        partitions: Vec<QuorumPartitionState<'a>>, in 0.., capped Partitions;
    }

    /// One partition in the DescribeQuorum response.
    struct QuorumPartitionState<'a> {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 2..;
        /// The active controller, or -1.
        leader_id: i32, in 0..;
        /// The leader's Raft term.
        leader_epoch: i32, in 0..;
        /// The high watermark of the metadata log.
        high_watermark: i64, in 0..;
        /// The voting members.
        current_voters: Vec<ReplicaState>, in 0..;
        /// The non-voting members.
        observers: Vec<ReplicaState>, in 0..;
    }

    /// The replication progress of one quorum member.
    struct ReplicaState {
        /// The member's node id.
        replica_id: i32, in 0..;
        /// The member's directory id.
        replica_directory_id: TopicId, in 2..;
        /// The member's log end offset; -1 if unknown.
        log_end_offset: i64, in 0..;
        /// When the member last fetched from the leader, in milliseconds since the Unix epoch; -1
        /// if unknown.
        last_fetch_timestamp: i64 = -1, in 1..;
        /// When the member was last caught up with the leader, in milliseconds since the Unix
        /// epoch; -1 if unknown.
        last_caught_up_timestamp: i64 = -1, in 1..;
    }

    /// One member in the DescribeQuorum response.
    struct QuorumNode<'a> {
        /// The member's node id.
        node_id: i32, in 2..;
        /// The member's endpoints.
        listeners: Vec<QuorumListener<'a>>, in 2..;
    }

    /// One address.
    struct QuorumListener<'a> {
        /// The listener's name.
        name: &'a str, in 2..;
        /// The host.
        host: &'a str, in 2..;
        /// The port.
        port: u16, in 2..;
    }
}
