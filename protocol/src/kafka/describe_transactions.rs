//! DescribeTransactions (key 65): describes the state of transactions (KIP-664).
//!
//! Supports version 0, flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The DescribeTransactions request.
    struct DescribeTransactionsRequest<'a> {
        /// The transactional ids to describe.
        transactional_ids: Vec<&'a str>, in 0.., capped Entities;
    }

    /// The DescribeTransactions response.
    struct DescribeTransactionsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// One entry for each transactional id.
        transaction_states: Vec<TransactionState<'a>>, in 0.., capped Entities;
    }

    /// One transactional id.
    struct TransactionState<'a> {
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The transactional id.
        transactional_id: &'a str, in 0..;
        /// The transaction state, by its Kafka name.
        transaction_state: &'a str, in 0..;
        /// The transaction timeout, in milliseconds.
        transaction_timeout_ms: i32, in 0..;
        /// When the transaction began, in milliseconds since the Unix epoch, or -1.
        transaction_start_time_ms: i64, in 0..;
        /// The producer id.
        producer_id: i64, in 0..;
        /// The producer's epoch.
        producer_epoch: i16, in 0..;
        /// The partitions in the transaction, excluding those whose marker is already written.
        topics: Vec<TopicData<'a>>, in 0.., capped Topics;
    }

    /// One topic in the DescribeTransactions response.
    struct TopicData<'a> {
        /// The topic name.
        topic: &'a str, in 0..;
        /// The partition indexes.
        partitions: Vec<i32>, in 0.., capped Partitions;
    }
}
