//! JoinGroup (key 11): joins a classic group and waits for its next generation.
//!
//! Supports versions 0 to 9. Changes: v1 rebalance timeout; v2 throttle time; v4 member id required
//! (KIP-394); v5 static members (KIP-345); v6 flexible; v7 protocol type in the response; v8 reason
//! (KIP-800); v9 skip assignment (KIP-814).

use crate::error_code::ErrorCode;

crate::message! {
    /// The JoinGroup request.
    struct JoinGroupRequest<'a> {
        /// The group id.
        group_id: &'a str, in 0..;
        /// The session timeout, in milliseconds.
        session_timeout_ms: i32, in 0..;
        /// The rebalance timeout in milliseconds; -1 to use the session timeout.
        rebalance_timeout_ms: i32 = -1, in 1.., else ignored;
        /// The member id assigned by the group coordinator; empty on the first join.
        member_id: &'a str, in 0..;
        /// The group instance id of a static member (KIP-345).
        group_instance_id: Option<&'a str>, in 5..;
        /// The protocol type, such as `consumer`, `connect` or `sr`.
        protocol_type: &'a str, in 0..;
        /// The protocols that the member supports, in order of preference.
        protocols: Vec<JoinGroupRequestProtocol<'a>>, in 0..;
        /// The human-readable reason for joining.
        reason: Option<&'a str>, in 8.., else ignored;
    }

    /// One protocol that a member supports.
    struct JoinGroupRequestProtocol<'a> {
        /// The name.
        name: &'a str, in 0..;
        /// The member's metadata for the group leader; opaque to the broker.
        metadata: &'a [u8], in 0..;
    }

    /// The JoinGroup response.
    struct JoinGroupResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 2.., else ignored;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The generation, or -1.
        generation_id: i32 = -1, in 0..;
        /// The group's protocol type.
        protocol_type: Option<&'a str>, in 7.., else ignored;
        /// The selected protocol, which all members support.
        protocol_name: Option<&'a str>, in 0.., nullable 7..;
        /// The member id of the group leader, which computes the assignment.
        leader: &'a str, in 0..;
        /// Whether the leader must skip computing an assignment, because the last one still
        /// applies.
        skip_assignment: bool, in 9..;
        /// The id of this member.
        member_id: &'a str, in 0..;
        /// Every member, for the leader only.
        members: Vec<JoinGroupResponseMember<'a>>, in 0..;
    }

    /// One member's metadata, sent to the group leader.
    struct JoinGroupResponseMember<'a> {
        /// The member id.
        member_id: &'a str, in 0..;
        /// The group instance id of a static member (KIP-345).
        group_instance_id: Option<&'a str>, in 5.., else ignored;
        /// The member's metadata for the selected protocol.
        metadata: &'a [u8], in 0..;
    }
}
