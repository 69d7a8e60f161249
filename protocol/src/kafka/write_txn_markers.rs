//! WriteTxnMarkers (key 27): writes commit or abort markers to partitions.
//!
//! Supports versions 1 and 2, both flexible. v2 adds the transaction version (KIP-1228). Sent to
//! partition leaders by the transaction coordinator, or by an operator to end a hanging
//! transaction.

use crate::error_code::ErrorCode;

crate::message! {
    /// The WriteTxnMarkers request.
    struct WriteTxnMarkersRequest<'a> {
        /// One entry for each transaction.
        markers: Vec<WritableTxnMarker<'a>>, in 1.., capped Entities;
    }

    /// The result of one transaction and the partitions it wrote to.
    struct WritableTxnMarker<'a> {
        /// The producer id.
        producer_id: i64, in 1..;
        /// The producer epoch.
        producer_epoch: i16, in 1..;
        /// True for a commit, false for an abort.
        transaction_result: bool, in 1..;
        /// One entry for each topic.
        topics: Vec<WritableTxnMarkerTopic<'a>>, in 1.., capped Topics;
        /// The transaction coordinator's epoch.
        coordinator_epoch: i32, in 1..;
        /// The transaction version. From version 2, each transaction bumps the producer epoch.
        transaction_version: i8, in 2.., else ignored;
    }

    /// One topic in the WriteTxnMarkers request.
    struct WritableTxnMarkerTopic<'a> {
        /// The topic name.
        name: &'a str, in 1..;
        /// The partition indexes.
        partition_indexes: Vec<i32>, in 1.., capped Partitions;
    }

    /// The WriteTxnMarkers response.
    struct WriteTxnMarkersResponse<'a> {
        /// One entry for each transaction.
        markers: Vec<WritableTxnMarkerResult<'a>>, in 1.., capped Entities;
    }

    /// One transaction in the WriteTxnMarkers response.
    struct WritableTxnMarkerResult<'a> {
        /// The producer id.
        producer_id: i64, in 1..;
        /// One entry for each topic.
        topics: Vec<WritableTxnMarkerTopicResult<'a>>, in 1.., capped Topics;
    }

    /// One topic in the WriteTxnMarkers response.
    struct WritableTxnMarkerTopicResult<'a> {
        /// The topic name.
        name: &'a str, in 1..;
        /// One entry for each partition.
        partitions: Vec<WritableTxnMarkerPartitionResult>, in 1.., capped Partitions;
    }

    /// One partition in the WriteTxnMarkers response.
    struct WritableTxnMarkerPartitionResult {
        /// The partition index.
        partition_index: i32, in 1..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 1..;
    }
}
