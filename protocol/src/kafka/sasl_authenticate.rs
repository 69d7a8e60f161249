//! SaslAuthenticate (key 36): exchanges one SASL authentication message.
//!
//! Supports versions 0 to 2. Changes: v1 session lifetime (KIP-368); v2 flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The SaslAuthenticate request.
    struct SaslAuthenticateRequest<'a> {
        /// The SASL message, as defined by the mechanism.
        auth_bytes: &'a [u8], in 0..;
    }

    /// The SaslAuthenticate response.
    struct SaslAuthenticateResponse<'a> {
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// The SASL message, as defined by the mechanism.
        auth_bytes: &'a [u8], in 0..;
        /// The session lifetime in milliseconds; 0 if the session lasts as long as the connection.
        session_lifetime_ms: i64, in 1.., else ignored;
    }
}
