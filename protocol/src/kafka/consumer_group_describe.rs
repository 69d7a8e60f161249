//! ConsumerGroupDescribe (key 69): describes the state and members of consumer groups (KIP-848).
//!
//! Supports versions 0 and 1, both flexible. Changes: v1 the type of each member.

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The ConsumerGroupDescribe request.
    struct ConsumerGroupDescribeRequest<'a> {
        /// The group ids.
        group_ids: Vec<&'a str>, in 0.., capped Entities;
        /// Whether to include the client's authorized operations for each group.
        include_authorized_operations: bool, in 0..;
    }

    /// The ConsumerGroupDescribe response.
    struct ConsumerGroupDescribeResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// One entry for each group.
        groups: Vec<ConsumerGroupDescribed<'a>>, in 0.., capped Entities;
    }

    /// One group in the ConsumerGroupDescribe response.
    struct ConsumerGroupDescribed<'a> {
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// The group id.
        group_id: &'a str, in 0..;
        /// The group state.
        group_state: &'a str, in 0..;
        /// The group epoch.
        group_epoch: i32, in 0..;
        /// The epoch of the group's target assignment.
        assignment_epoch: i32, in 0..;
        /// The assignor in use.
        assignor_name: &'a str, in 0..;
        /// The group's members.
        members: Vec<ConsumerGroupMember<'a>>, in 0..;
        /// A bit field of the client's authorized operations for the group; `i32::MIN` if not
        /// requested.
        authorized_operations: i32 = i32::MIN, in 0..;
    }

    /// One member in the ConsumerGroupDescribe response.
    struct ConsumerGroupMember<'a> {
        /// The member id.
        member_id: &'a str, in 0..;
        /// The group instance id of a static member (KIP-345).
        instance_id: Option<&'a str>, in 0..;
        /// The rack id.
        rack_id: Option<&'a str>, in 0..;
        /// The member epoch.
        member_epoch: i32, in 0..;
        /// The client id.
        client_id: &'a str, in 0..;
        /// The client's host.
        client_host: &'a str, in 0..;
        /// The topics that the member subscribes to.
        subscribed_topic_names: Vec<&'a str>, in 0.., capped Topics;
        /// The member's topic subscription regex.
        subscribed_topic_regex: Option<&'a str>, in 0..;
        /// The member's current assignment.
        assignment: MemberAssignment<'a>, in 0..;
        /// The member's target assignment.
        target_assignment: MemberAssignment<'a>, in 0..;
        /// 0 for a classic member, 1 for one of the new protocol, -1 if unknown.
        member_type: i8 = -1, in 1.., else ignored;
    }

    /// A member's current assignment.
    struct MemberAssignment<'a> {
        /// One entry for each topic.
        topic_partitions: Vec<AssignedTopic<'a>>, in 0.., capped Topics;
    }

    /// One topic in the ConsumerGroupDescribe response.
    struct AssignedTopic<'a> {
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// The topic name.
        topic_name: &'a str, in 0..;
        /// The partition indexes.
        partitions: Vec<i32>, in 0.., capped Partitions;
    }
}
