//! EndTxn (key 26): commits or aborts a transaction.
//!
//! Supports versions 0 to 5. Changes: v2 `PRODUCER_FENCED`; v3 flexible; v4 abortable errors; v5
//! epoch bump per transaction, returned in the response (KIP-890).

use crate::error_code::ErrorCode;

crate::message! {
    /// The EndTxn request.
    struct EndTxnRequest<'a> {
        /// The transactional id.
        transactional_id: &'a str, in 0..;
        /// The producer id.
        producer_id: i64, in 0..;
        /// The producer's epoch.
        producer_epoch: i16, in 0..;
        /// True to commit the transaction, false to abort it.
        committed: bool, in 0..;
    }

    /// The EndTxn response.
    struct EndTxnResponse {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The producer id for the next transaction, or -1.
        producer_id: i64 = -1, in 5.., else ignored;
        /// The producer epoch, or -1.
        producer_epoch: i16 = -1, in 5.., else ignored;
    }
}
