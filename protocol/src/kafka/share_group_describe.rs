//! ShareGroupDescribe (key 77): describes the state and members of share groups.
//!
//! Supports version 1, which is flexible. Version 0 was early access.

use crate::error_code::ErrorCode;
use crate::ids::TopicId;
use crate::kafka::consumer_group_describe::MemberAssignment;

crate::message! {
    /// The ShareGroupDescribe request.
    struct ShareGroupDescribeRequest<'a> {
        /// The group ids.
        group_ids: Vec<&'a str>, in 0.., capped Entities;
        /// Whether to include the client's authorized operations for each group.
        include_authorized_operations: bool, in 0..;
    } tagged {
        /// A Corelog extension for inter-broker requests: a group that does not consume this topic
        /// is reported as `Empty`. The all-zero id disables the check.
        10_000 => consumed_topic: TopicId, in 0..;
    }

    /// The ShareGroupDescribe response.
    struct ShareGroupDescribeResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// One entry for each group.
        groups: Vec<ShareGroupDescribed<'a>>, in 0.., capped Entities;
    }

    /// One group in the ShareGroupDescribe response.
    struct ShareGroupDescribed<'a> {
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
        /// The epoch of the group's assignment.
        assignment_epoch: i32, in 0..;
        /// The assignor in use.
        assignor_name: &'a str, in 0..;
        /// The group's members.
        members: Vec<ShareGroupMember<'a>>, in 0..;
        /// A bit field of the client's authorized operations for the group; `i32::MIN` if not
        /// requested.
        authorized_operations: i32 = i32::MIN, in 0..;
    }

    /// One member in the ShareGroupDescribe response.
    struct ShareGroupMember<'a> {
        /// The member id.
        member_id: &'a str, in 0..;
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
        /// The member's assigned partitions.
        assignment: MemberAssignment<'a>, in 0..;
    }
}
