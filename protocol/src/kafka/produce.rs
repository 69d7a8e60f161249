//! Produce (key 0): appends record batches to partitions.
//!
//! Supports versions 0 to 13. Changes: v1 throttle time; v2 log append time; v3 transactional id
//! and magic 2 batches; v5 log start offset; v7 zstd; v8 record errors (KIP-467); v9 flexible; v10
//! current leader (KIP-951); v12 implicit transaction partitions (KIP-890); v13 topic ids
//! (KIP-516).

pub mod head;
pub mod walk;

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The Produce request.
    struct ProduceRequest<'a> {
        /// The transactional id; null if the producer is not transactional.
        transactional_id: Option<&'a str>, in 3..;
        /// The required acknowledgements: 0 (no response), 1 (the leader), or -1 (all in-sync
        /// replicas).
        acks: i16, in 0..;
        /// The request timeout, in milliseconds.
        timeout_ms: i32, in 0..;
        /// One entry for each topic.
        topic_data: Vec<TopicProduceData<'a>>, in 0.., capped Topics;
    }

    /// One topic in the Produce request.
    struct TopicProduceData<'a> {
        /// The topic name.
        name: &'a str, in 0..=12, else ignored;
        /// The topic id.
        topic_id: TopicId, in 13.., else ignored;
        /// One entry for each partition.
        partition_data: Vec<PartitionProduceData<'a>>, in 0.., capped RecordPartitions;
    }

    /// One partition's batch, still as the bytes that the client sent.
    struct PartitionProduceData<'a> {
        /// The partition index.
        index: i32, in 0..;
        /// Exactly one record batch of magic 2; before version 3 also a message set.
        records: Option<&'a [u8]>, in 0..;
    }

    /// The Produce response.
    struct ProduceResponse<'a> {
        /// One entry for each topic.
        responses: Vec<TopicProduceResponse<'a>>, in 0.., capped Topics;
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 1.., else ignored;
    } tagged {
        /// The endpoints of the brokers listed in `current_leader` fields.
        0 => node_endpoints: Vec<NodeEndpoint<'a>>, in 10.., else ignored;
    }

    /// One topic in the Produce response.
    struct TopicProduceResponse<'a> {
        /// The topic name.
        name: &'a str, in 0..=12, else ignored;
        /// The topic id.
        topic_id: TopicId, in 13.., else ignored;
        /// One entry for each partition.
        partition_responses: Vec<PartitionProduceResponse<'a>>, in 0.., capped Partitions;
    }

    /// The append result for one partition.
    struct PartitionProduceResponse<'a> {
        /// The partition index.
        index: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The offset given to the first record, or -1.
        base_offset: i64, in 0..;
        /// The append time if the topic uses `LogAppendTime`; otherwise -1.
        log_append_time_ms: i64 = -1, in 2.., else ignored;
        /// The log start offset, or -1.
        log_start_offset: i64 = -1, in 5.., else ignored;
        /// The records that caused the batch to be rejected.
        record_errors: Vec<BatchIndexAndErrorMessage<'a>>, in 8.., else ignored;
        /// The error message, if any.
        error_message: Option<&'a str>, in 8.., else ignored;
    } tagged {
        /// The partition's current leader, if it is another broker.
        0 => current_leader: LeaderIdAndEpoch, in 10.., else ignored;
    }

    /// A record that caused its batch to be rejected.
    struct BatchIndexAndErrorMessage<'a> {
        /// The record's zero-based index in the batch.
        batch_index: i32, in 8..;
        /// Why the record is invalid.
        batch_index_error_message: Option<&'a str>, in 8..;
    }

    /// The current leader and epoch, which saves the client a Metadata request.
    struct LeaderIdAndEpoch {
        /// The leader's broker id, or -1.
        leader_id: i32 = -1, in 10..;
        /// The leader's epoch, or -1.
        leader_epoch: i32 = -1, in 10..;
    }

    /// A broker's endpoint.
    struct NodeEndpoint<'a> {
        /// The broker id.
        node_id: i32, in 10..;
        /// The broker's host name.
        host: &'a str, in 10..;
        /// The broker's port.
        port: i32, in 10..;
        /// The rack id.
        rack: Option<&'a str>, in 10..;
    }
}
