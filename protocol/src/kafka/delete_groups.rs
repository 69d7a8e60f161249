//! DeleteGroups (key 42): deletes empty groups.
//!
//! Supports versions 0 to 3. Changes: v2 flexible; v3 error message (KIP-1331).

use crate::error_code::ErrorCode;

crate::message! {
    /// The DeleteGroups request.
    struct DeleteGroupsRequest<'a> {
        /// The group ids.
        groups_names: Vec<&'a str>, in 0.., capped Entities;
    }

    /// The DeleteGroups response.
    struct DeleteGroupsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// One entry for each group.
        results: Vec<DeletableGroupResult<'a>>, in 0.., capped Entities;
    }

    /// One group in the DeleteGroups response.
    struct DeletableGroupResult<'a> {
        /// The group id.
        group_id: &'a str, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 3.., else ignored;
    }
}
