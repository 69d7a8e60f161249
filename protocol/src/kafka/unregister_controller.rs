//! UnregisterController (key 94): removes the registration of a decommissioned controller node.
//!
//! Supports version 0, which is flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The node to unregister.
    struct UnregisterControllerRequest {
        /// Its node id.
        controller_id: i32, in 0..;
    }

    /// The result.
    struct UnregisterControllerResponse<'a> {
        /// How long the client is throttled, in milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error, if any.
        error_code: ErrorCode, in 0..;
        /// A description of the error.
        error_message: Option<&'a str>, in 0..;
    }
}
