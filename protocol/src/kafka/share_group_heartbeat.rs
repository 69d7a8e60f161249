//! ShareGroupHeartbeat (key 76): joins, heartbeats in or leaves a share group (KIP-932).
//!
//! Supports version 1, which is flexible. Version 0 was early access.

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The ShareGroupHeartbeat request.
    struct ShareGroupHeartbeatRequest<'a> {
        /// The group id.
        group_id: &'a str, in 0..;
        /// The client-generated member id.
        member_id: &'a str, in 0..;
        /// The member's epoch; 0 to join, -1 to leave.
        member_epoch: i32, in 0..;
        /// The rack id; null if unchanged.
        rack_id: Option<&'a str>, in 0..;
        /// The topics that the member subscribes to; null if unchanged.
        subscribed_topic_names: Option<Vec<&'a str>>, in 0.., capped Topics;
    }

    /// The ShareGroupHeartbeat response.
    struct ShareGroupHeartbeatResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// The member's id.
        member_id: Option<&'a str>, in 0..;
        /// The new member epoch.
        member_epoch: i32, in 0..;
        /// The heartbeat interval, in milliseconds.
        heartbeat_interval_ms: i32, in 0..;
        /// The member's assigned partitions; null if unchanged.
        assignment: Option<ShareAssignment>, in 0..;
    }

    /// A member's assigned partitions.
    struct ShareAssignment {
        /// One entry for each topic.
        topic_partitions: Vec<ShareTopicPartitions>, in 0.., capped Topics;
    }

    /// One topic in the ShareGroupHeartbeat response.
    struct ShareTopicPartitions {
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// The partition indexes.
        partitions: Vec<i32>, in 0.., capped Partitions;
    }
}
