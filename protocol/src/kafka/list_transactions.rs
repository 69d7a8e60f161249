//! ListTransactions (key 66): lists the transactional ids that a broker coordinates (KIP-664).
//!
//! Supports versions 0 to 2, all flexible. Changes: v1 by duration (KIP-994); v2 by a pattern of
//! the id (KIP-1152).

use crate::error_code::ErrorCode;

crate::message! {
    /// The ListTransactions request. An empty filter matches all transactions.
    struct ListTransactionsRequest<'a> {
        /// The transaction states to match, by their Kafka names.
        state_filters: Vec<&'a str>, in 0..;
        /// The producer ids to match.
        producer_id_filters: Vec<i64>, in 0..;
        /// Matches transactions open for longer than this, in milliseconds; negative matches all.
        duration_filter: i64 = -1, in 1..;
        /// A regular expression that must match the whole transactional id.
        transactional_id_pattern: Option<&'a str>, in 2..;
    }

    /// The ListTransactions response.
    struct ListTransactionsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The state filters that are not valid state names.
        unknown_state_filters: Vec<&'a str>, in 0..;
        /// One entry for each transactional id.
        transaction_states: Vec<TransactionState<'a>>, in 0..;
    }

    /// One transactional id.
    struct TransactionState<'a> {
        /// The transactional id.
        transactional_id: &'a str, in 0..;
        /// The producer id.
        producer_id: i64, in 0..;
        /// The transaction state, by its Kafka name.
        transaction_state: &'a str, in 0..;
    }
}
