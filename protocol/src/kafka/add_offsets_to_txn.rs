//! AddOffsetsToTxn (key 25): adds a group's offset commits to a transaction.
//!
//! Supports versions 0 to 4. v2 adds `PRODUCER_FENCED`; v3 is flexible; v4 adds abortable errors
//! (KIP-890). Clients that use transaction version 2 do not send it.

use crate::error_code::ErrorCode;

crate::message! {
    /// The AddOffsetsToTxn request.
    struct AddOffsetsToTxnRequest<'a> {
        /// The transactional id.
        transactional_id: &'a str, in 0..;
        /// The producer id.
        producer_id: i64, in 0..;
        /// The producer's epoch.
        producer_epoch: i16, in 0..;
        /// The group id.
        group_id: &'a str, in 0..;
    }

    /// The AddOffsetsToTxn response.
    struct AddOffsetsToTxnResponse {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
    }
}
