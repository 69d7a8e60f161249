//! Heartbeat (key 12): keeps a classic group member's session alive and signals rebalances.
//!
//! Supports versions 0 to 4. Changes: v1 throttle time; v3 static members (KIP-345); v4 flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The Heartbeat request.
    struct HeartbeatRequest<'a> {
        /// The group id.
        group_id: &'a str, in 0..;
        /// The member's current generation id.
        generation_id: i32, in 0..;
        /// The member id.
        member_id: &'a str, in 0..;
        /// The group instance id of a static member (KIP-345).
        group_instance_id: Option<&'a str>, in 3..;
    }

    /// The Heartbeat response.
    struct HeartbeatResponse {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 1.., else ignored;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
    }
}
