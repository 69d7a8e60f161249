//! DescribeGroups (key 15): describes the state and members of classic groups.
//!
//! Supports versions 0 to 6. Changes: v1 throttle time; v3 authorized operations; v4 static members
//! (KIP-345); v5 flexible; v6 error message, and an error for an unknown group (KIP-1043).

use crate::error_code::ErrorCode;

crate::message! {
    /// The DescribeGroups request.
    struct DescribeGroupsRequest<'a> {
        /// The group ids.
        groups: Vec<&'a str>, in 0.., capped Entities;
        /// Whether to include the client's authorized operations for each group.
        include_authorized_operations: bool, in 3..;
    }

    /// The DescribeGroups response.
    struct DescribeGroupsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 1.., else ignored;
        /// One entry for each group.
        groups: Vec<DescribedGroup<'a>>, in 0.., capped Entities;
    }

    /// One group in the DescribeGroups response.
    struct DescribedGroup<'a> {
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 6.., else ignored;
        /// The group id.
        group_id: &'a str, in 0..;
        /// The group state: `Empty`, `PreparingRebalance`, `CompletingRebalance`, `Stable` or
        /// `ArchivingRange`.
        group_state: &'a str, in 0..;
        /// The group's protocol type.
        protocol_type: &'a str, in 0..;
        /// The selected protocol, if the group is stable.
        protocol_data: &'a str, in 0..;
        /// The group's members.
        members: Vec<DescribedGroupMember<'a>>, in 0..;
        /// A bit field of the client's authorized operations for the group; `i32::MIN` if not
        /// requested.
        authorized_operations: i32 = i32::MIN, in 3.., else ignored;
    }

    /// One member in the DescribeGroups response.
    struct DescribedGroupMember<'a> {
        /// The member id.
        member_id: &'a str, in 0..;
        /// The group instance id of a static member (KIP-345).
        group_instance_id: Option<&'a str>, in 4.., else ignored;
        /// The client id.
        client_id: &'a str, in 0..;
        /// The client's host.
        client_host: &'a str, in 0..;
        /// The member's metadata for the selected protocol, if the group is stable.
        member_metadata: &'a [u8], in 0..;
        /// The member's assignment, if the group is stable.
        member_assignment: &'a [u8], in 0..;
    }
}
