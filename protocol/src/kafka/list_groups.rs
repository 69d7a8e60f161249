//! ListGroups (key 16): lists the groups that a broker coordinates.
//!
//! Supports versions 0 to 5. Changes: v1 throttle time; v3 flexible; v4 by state (KIP-518); v5 by
//! type (KIP-848).

use crate::error_code::ErrorCode;

crate::message! {
    /// The ListGroups request.
    struct ListGroupsRequest<'a> {
        /// Only groups in one of these states; empty for all.
        states_filter: Vec<&'a str>, in 4..;
        /// Only groups of one of these types; empty for all.
        types_filter: Vec<&'a str>, in 5..;
    }

    /// The ListGroups response.
    struct ListGroupsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 1.., else ignored;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// One entry for each group.
        groups: Vec<ListedGroup<'a>>, in 0.., capped Entities;
    }

    /// One group in the ListGroups response.
    struct ListedGroup<'a> {
        /// The group id.
        group_id: &'a str, in 0..;
        /// The protocol type; empty if the group only has offsets.
        protocol_type: &'a str, in 0..;
        /// The group state.
        group_state: &'a str, in 4.., else ignored;
        /// The group type: `classic` or `consumer`.
        group_type: &'a str, in 5.., else ignored;
    }
}
