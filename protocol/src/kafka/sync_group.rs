//! SyncGroup (key 14): distributes the group leader's assignment to the members of a classic group.
//!
//! Supports versions 0 to 5. Changes: v1 throttle time; v3 static members (KIP-345); v4 flexible;
//! v5 protocol type and name (KIP-559).

use crate::error_code::ErrorCode;

crate::message! {
    /// The SyncGroup request.
    struct SyncGroupRequest<'a> {
        /// The group id.
        group_id: &'a str, in 0..;
        /// The member's current generation id.
        generation_id: i32, in 0..;
        /// The member id.
        member_id: &'a str, in 0..;
        /// The group instance id of a static member (KIP-345).
        group_instance_id: Option<&'a str>, in 3..;
        /// The protocol type, if the member wants it validated.
        protocol_type: Option<&'a str>, in 5.., else ignored;
        /// The protocol name, if the member wants it validated.
        protocol_name: Option<&'a str>, in 5.., else ignored;
        /// One entry for each member, from the leader only.
        assignments: Vec<SyncGroupRequestAssignment<'a>>, in 0..;
    }

    /// One member's assignment.
    struct SyncGroupRequestAssignment<'a> {
        /// The member id.
        member_id: &'a str, in 0..;
        /// The assignment; opaque to the broker.
        assignment: &'a [u8], in 0..;
    }

    /// The SyncGroup response.
    struct SyncGroupResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 1.., else ignored;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The group's protocol type.
        protocol_type: Option<&'a str>, in 5.., else ignored;
        /// The protocol.
        protocol_name: Option<&'a str>, in 5.., else ignored;
        /// The member's assignment; opaque to the broker.
        assignment: &'a [u8], in 0..;
    }
}
