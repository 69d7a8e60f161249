//! DescribeProducers (key 61): describes the active producers of partitions (KIP-664).
//!
//! Supports version 0, flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The DescribeProducers request.
    struct DescribeProducersRequest<'a> {
        /// One entry for each topic.
        topics: Vec<TopicRequest<'a>>, in 0.., capped Topics;
    }

    /// One topic in the DescribeProducers request.
    struct TopicRequest<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// The partition indexes.
        partition_indexes: Vec<i32>, in 0.., capped Partitions;
    }

    /// The DescribeProducers response.
    struct DescribeProducersResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// One entry for each topic.
        topics: Vec<TopicResponse<'a>>, in 0.., capped Topics;
    }

    /// One topic in the DescribeProducers response.
    struct TopicResponse<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// One entry for each partition.
        partitions: Vec<PartitionResponse<'a>>, in 0.., capped Partitions;
    }

    /// One partition in the DescribeProducers response.
    struct PartitionResponse<'a> {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// The partition's active producers.
        active_producers: Vec<ProducerState>, in 0..;
    }

    /// One producer.
    struct ProducerState {
        /// The producer id, or -1.
        producer_id: i64, in 0..;
        /// The producer epoch, or -1.
        producer_epoch: i32, in 0..;
        /// The sequence number of the producer's last record, or -1.
        last_sequence: i32 = -1, in 0..;
        /// The timestamp of the producer's last batch, or -1.
        last_timestamp: i64 = -1, in 0..;
        /// The epoch of the transaction coordinator that wrote the last marker.
        coordinator_epoch: i32, in 0..;
        /// The first offset of the producer's open transaction, or -1.
        current_txn_start_offset: i64 = -1, in 0..;
    }
}
