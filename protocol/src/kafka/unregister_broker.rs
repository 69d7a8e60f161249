//! UnregisterBroker (key 64): removes a broker's registration.
//!
//! Supports version 0, flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The UnregisterBroker request.
    struct UnregisterBrokerRequest {
        /// The broker id.
        broker_id: i32, in 0..;
    }

    /// The UnregisterBroker response.
    struct UnregisterBrokerResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
    }
}
