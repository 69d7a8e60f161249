//! InitProducerId (key 22): assigns a producer id and epoch.
//!
//! Supports versions 0 to 5. Changes: v2 flexible; v3 epoch bump for a known producer (KIP-360); v4
//! `PRODUCER_FENCED`; v5 abortable errors (KIP-890).

use crate::error_code::ErrorCode;

crate::message! {
    /// The InitProducerId request.
    struct InitProducerIdRequest<'a> {
        /// The transactional id; null if the producer is not transactional.
        transactional_id: Option<&'a str>, in 0..;
        /// The time after which an open transaction may be aborted, in milliseconds.
        transaction_timeout_ms: i32, in 0..;
        /// The producer id, or -1.
        producer_id: i64 = -1, in 3..;
        /// The producer epoch, or -1.
        producer_epoch: i16 = -1, in 3..;
    }

    /// The InitProducerId response.
    struct InitProducerIdResponse {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The producer id, or -1.
        producer_id: i64 = -1, in 0..;
        /// The producer epoch, or -1.
        producer_epoch: i16, in 0..;
    }
}
