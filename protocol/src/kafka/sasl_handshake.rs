//! SaslHandshake (key 17): selects the SASL mechanism.
//!
//! Supports versions 0 and 1. After a v0 handshake, SASL messages would be exchanged as raw frames
//! instead of Kafka requests.

use crate::error_code::ErrorCode;

crate::message! {
    /// The SaslHandshake request.
    struct SaslHandshakeRequest<'a> {
        /// The SASL mechanism, such as `SCRAM-SHA-256`.
        mechanism: &'a str, in 0..;
    }

    /// The SaslHandshake response.
    struct SaslHandshakeResponse<'a> {
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The mechanisms enabled on this listener.
        mechanisms: Vec<&'a str>, in 0..;
    }
}
