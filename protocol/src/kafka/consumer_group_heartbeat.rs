//! ConsumerGroupHeartbeat (key 68): joins, heartbeats in or leaves a consumer group (KIP-848).
//!
//! Supports versions 0 and 1, both flexible. Changes: v1 client-generated member ids (KIP-1082) and
//! broker-side regex subscriptions.

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The ConsumerGroupHeartbeat request.
    struct ConsumerGroupHeartbeatRequest<'a> {
        /// The group id.
        group_id: &'a str, in 0..;
        /// The member id.
        member_id: &'a str, in 0..;
        /// The member epoch; 0 to join, -1 to leave, -2 for a static member that leaves
        /// temporarily.
        member_epoch: i32, in 0..;
        /// The group instance id of a static member (KIP-345); null if unchanged.
        instance_id: Option<&'a str>, in 0..;
        /// The rack id; null if unchanged.
        rack_id: Option<&'a str>, in 0..;
        /// The time allowed for revoking partitions, in milliseconds; -1 if unchanged.
        rebalance_timeout_ms: i32 = -1, in 0..;
        /// The topics that the member subscribes to; null if unchanged.
        subscribed_topic_names: Option<Vec<&'a str>>, in 0.., capped Topics;
        /// The member's topic subscription regex; null if unchanged.
        subscribed_topic_regex: Option<&'a str>, in 1..;
        /// The member's preferred server-side assignor; null if unchanged.
        server_assignor: Option<&'a str>, in 0..;
        /// The partitions that the member owns; null if unchanged.
        topic_partitions: Option<Vec<HeartbeatTopicPartitions>>, in 0.., capped Topics;
    }

    /// One topic in the ConsumerGroupHeartbeat request.
    struct HeartbeatTopicPartitions {
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// The partition indexes.
        partitions: Vec<i32>, in 0.., capped Partitions;
    }

    /// The ConsumerGroupHeartbeat response.
    struct ConsumerGroupHeartbeatResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// The member id; set when the member joins.
        member_id: Option<&'a str>, in 0..;
        /// The new member epoch.
        member_epoch: i32, in 0..;
        /// The heartbeat interval, in milliseconds.
        heartbeat_interval_ms: i32, in 0..;
        /// The member's assigned partitions; null if unchanged.
        assignment: Option<HeartbeatAssignment>, in 0..;
    }

    /// A member's assigned partitions.
    struct HeartbeatAssignment {
        /// One entry for each topic.
        topic_partitions: Vec<HeartbeatTopicPartitions>, in 0.., capped Topics;
    }
}
