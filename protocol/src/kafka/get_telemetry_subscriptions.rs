//! GetTelemetrySubscriptions (key 71): returns the metrics that a client should push (KIP-714).
//!
//! Supports version 0, which is flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The GetTelemetrySubscriptions request.
    struct GetTelemetrySubscriptionsRequest {
        /// The id of the client instance; all zeros in its first request.
        client_instance_id: [u8; 16], in 0..;
    }

    /// The GetTelemetrySubscriptions response.
    struct GetTelemetrySubscriptionsResponse<'a> {
        /// How long the client is throttled, in milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The id that the client instance uses from now on.
        client_instance_id: [u8; 16], in 0..;
        /// Identifies this subscription in pushes.
        subscription_id: i32, in 0..;
        /// The codecs that a push may use. An uncompressed push is always accepted.
        accepted_compression_types: Vec<i8>, in 0..;
        /// The time between pushes or, without metrics, until the next request, in milliseconds.
        push_interval_ms: i32, in 0..;
        /// The largest push, in bytes.
        telemetry_max_bytes: i32, in 0..;
        /// Whether sums cover only the time since the previous push.
        delta_temporality: bool, in 0..;
        /// Prefixes of the names of the requested metrics.
        requested_metrics: Vec<&'a str>, in 0..;
    }
}
