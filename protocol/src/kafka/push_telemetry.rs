//! PushTelemetry (key 72): carries a client's own metrics (KIP-714).
//!
//! Supports version 0, which is flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The PushTelemetry request.
    struct PushTelemetryRequest<'a> {
        /// The id of the client instance.
        client_instance_id: [u8; 16], in 0..;
        /// The subscription that the push follows.
        subscription_id: i32, in 0..;
        /// Whether the client is closing.
        terminating: bool, in 0..;
        /// The codec of `metrics`, numbered as in a record batch.
        compression_type: i8, in 0..;
        /// OpenTelemetry's `MetricsData` in Protobuf.
        metrics: &'a [u8], in 0..;
    }

    /// The PushTelemetry response.
    struct PushTelemetryResponse {
        /// How long the client is throttled, in milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
    }
}
