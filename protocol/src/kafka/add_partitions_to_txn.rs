//! AddPartitionsToTxn (key 24): adds partitions to a transaction before it writes to them.
//!
//! Supports versions 0 to 5. v2 adds `PRODUCER_FENCED`; v3 is flexible; v4 adds batching and
//! verify-only requests, sent by brokers on behalf of producers (KIP-890); v5 adds abortable
//! errors.

use crate::error_code::ErrorCode;

crate::message! {
    /// The AddPartitionsToTxn request. Versions before 4 carry a single transaction.
    struct AddPartitionsToTxnRequest<'a> {
        /// The transactions.
        transactions: Vec<AddPartitionsToTxnTransaction<'a>>, in 4.., capped Entities;
        /// The transactional id.
        v3_and_below_transactional_id: &'a str, in 0..=3;
        /// The producer id.
        v3_and_below_producer_id: i64, in 0..=3;
        /// The producer's epoch.
        v3_and_below_producer_epoch: i16, in 0..=3;
        /// One entry for each topic.
        v3_and_below_topics: Vec<AddPartitionsToTxnTopic<'a>>, in 0..=3, capped Topics;
    }

    /// One transaction in the AddPartitionsToTxn request.
    struct AddPartitionsToTxnTransaction<'a> {
        /// The transactional id.
        transactional_id: &'a str, in 4..;
        /// The producer id.
        producer_id: i64, in 4..;
        /// The producer's epoch.
        producer_epoch: i16, in 4..;
        /// Only check that the partitions are in the transaction; do not add them.
        verify_only: bool, in 4..;
        /// One entry for each topic.
        topics: Vec<AddPartitionsToTxnTopic<'a>>, in 4.., capped Topics;
    }

    /// One topic in the AddPartitionsToTxn request.
    struct AddPartitionsToTxnTopic<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// The partition indexes.
        partitions: Vec<i32>, in 0.., capped Partitions;
    }

    /// The AddPartitionsToTxn response.
    struct AddPartitionsToTxnResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The top-level error code, or `NONE` on success.
        error_code: ErrorCode, in 4.., else ignored;
        /// One entry for each transaction.
        results_by_transaction: Vec<AddPartitionsToTxnResult<'a>>, in 4.., capped Entities;
        /// The per-topic results of the single transaction.
        results_by_topic_v3_and_below: Vec<AddPartitionsToTxnTopicResult<'a>>, in 0..=3, capped Topics;
    }

    /// One transaction in the AddPartitionsToTxn response.
    struct AddPartitionsToTxnResult<'a> {
        /// The transactional id.
        transactional_id: &'a str, in 4..;
        /// One entry for each topic.
        topic_results: Vec<AddPartitionsToTxnTopicResult<'a>>, in 4.., capped Topics;
    }

    /// One topic in the AddPartitionsToTxn response.
    struct AddPartitionsToTxnTopicResult<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// One entry for each partition.
        results_by_partition: Vec<AddPartitionsToTxnPartitionResult>, in 0.., capped Partitions;
    }

    /// One partition in the AddPartitionsToTxn response.
    struct AddPartitionsToTxnPartitionResult {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The error code, or `NONE` on success.
        partition_error_code: ErrorCode, in 0..;
    }
}
