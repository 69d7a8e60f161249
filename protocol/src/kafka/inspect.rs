//! Inspect (key 10100): returns broker state that the Kafka protocol has no API for.
//!
//! This API is Corelog's own, and its key is far above those that Kafka assigns. The `inspect`
//! crate defines the queries. Supports version 0, which is flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// One query to the broker that receives the request.
    struct InspectRequest<'a> {
        /// The name of the query.
        query: &'a str, in 0..;
        /// The query's parameters, as a JSON value.
        parameters: &'a [u8], in 0..;
    }

    /// The result.
    struct InspectResponse<'a> {
        /// How long the client is throttled, in milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error, if any.
        error_code: ErrorCode, in 0..;
        /// A description of the error.
        error_message: Option<&'a str>, in 0..;
        /// The report, as a JSON value. Empty after an error.
        report: &'a [u8], in 0..;
    }
}
