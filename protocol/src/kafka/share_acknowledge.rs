//! ShareAcknowledge (key 79): acknowledges records that a share group member has acquired.
//!
//! Supports versions 1 and 2, both flexible; v0 was early access. v2 adds lock renewal (KIP-1222).

use crate::error_code::ErrorCode;
use crate::ids::TopicId;
use crate::kafka::share_fetch::{AcknowledgementBatch, ShareLeader, ShareNodeEndpoint};

crate::message! {
    /// The ShareAcknowledge request.
    struct ShareAcknowledgeRequest<'a> {
        /// The group id.
        group_id: Option<&'a str>, in 0..;
        /// The member id.
        member_id: Option<&'a str>, in 0..;
        /// The share session epoch; -1 closes the session.
        share_session_epoch: i32, in 0..;
        /// Whether the request renews acquisition locks.
        is_renew_ack: bool, in 2..;
        /// One entry for each topic.
        topics: Vec<AcknowledgeTopic>, in 0.., capped Topics;
    }

    /// One topic in the ShareAcknowledge request.
    struct AcknowledgeTopic {
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// One entry for each partition.
        partitions: Vec<AcknowledgePartition>, in 0.., capped RecordPartitions;
    }

    /// One partition in the ShareAcknowledge request.
    struct AcknowledgePartition {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The acknowledgements for this partition.
        acknowledgement_batches: Vec<AcknowledgementBatch>, in 0..;
    }

    /// The ShareAcknowledge response.
    struct ShareAcknowledgeResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// The acquisition lock duration of renewed records, in milliseconds.
        acquisition_lock_timeout_ms: i32, in 2.., else ignored;
        /// One entry for each topic.
        responses: Vec<ShareAcknowledgeTopicResponse<'a>>, in 0.., capped Topics;
        /// The endpoints of the brokers listed in `current_leader` fields.
        node_endpoints: Vec<ShareNodeEndpoint<'a>>, in 0..;
    }

    /// One topic in the ShareAcknowledge response.
    struct ShareAcknowledgeTopicResponse<'a> {
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// One entry for each partition.
        partitions: Vec<AcknowledgedPartition<'a>>, in 0.., capped Partitions;
    }

    /// One partition in the ShareAcknowledge response.
    struct AcknowledgedPartition<'a> {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// The partition's current leader, if it is another broker.
        current_leader: ShareLeader, in 0..;
    }
}
