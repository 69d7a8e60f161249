//! LeaveGroup (key 13): removes members from a classic group.
//!
//! Supports versions 0 to 5. Changes: v1 throttle time; v3 batched and static members (KIP-345); v4
//! flexible; v5 reason (KIP-800).

use crate::error_code::ErrorCode;

crate::message! {
    /// The LeaveGroup request.
    struct LeaveGroupRequest<'a> {
        /// The group id.
        group_id: &'a str, in 0..;
        /// The member id.
        member_id: &'a str, in 0..=2;
        /// The members, since version 3.
        members: Vec<MemberIdentity<'a>>, in 3.., capped Entities;
    }

    /// One leaving member.
    struct MemberIdentity<'a> {
        /// The member id; may be empty if the group instance id is set.
        member_id: &'a str, in 3..;
        /// The group instance id of a static member (KIP-345).
        group_instance_id: Option<&'a str>, in 3..;
        /// The human-readable reason for leaving.
        reason: Option<&'a str>, in 5.., else ignored;
    }

    /// The LeaveGroup response.
    struct LeaveGroupResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 1.., else ignored;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// One entry for each member, since version 3.
        members: Vec<MemberResponse<'a>>, in 3..;
    }

    /// The result for one leaving member.
    struct MemberResponse<'a> {
        /// The member id.
        member_id: &'a str, in 3..;
        /// The group instance id of a static member (KIP-345).
        group_instance_id: Option<&'a str>, in 3..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 3..;
    }
}
