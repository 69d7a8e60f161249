//! RotateClusterKey (key 10103): replaces the key with which brokers authenticate each other.
//!
//! This API is Corelog's own. Supports version 0, which is flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The broker generates the key, so the request has no secret.
    struct RotateClusterKeyRequest {
        /// Only check that the caller may rotate the key.
        validate_only: bool, in 0..;
    }

    /// The result.
    struct RotateClusterKeyResponse<'a> {
        /// How long the client is throttled, in milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error, if any.
        error_code: ErrorCode, in 0..;
        /// A description of the error.
        error_message: Option<&'a str>, in 0..;
    }
}
