//! ShareFetch (key 78): acquires records for a share group member and acknowledges earlier ones.
//!
//! Supports versions 1 and 2, both flexible; v0 was early access. v2 adds a strict record limit and
//! lock renewal (KIP-1206, KIP-1222).

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

pub mod head;

crate::message! {
    /// The ShareFetch request.
    struct ShareFetchRequest<'a> {
        /// The group id.
        group_id: Option<&'a str>, in 0..;
        /// The member id.
        member_id: Option<&'a str>, in 0..;
        /// The share session epoch; 0 starts a new session and -1 closes it.
        share_session_epoch: i32, in 0..;
        /// How long to wait for records, in milliseconds.
        max_wait_ms: i32, in 0..;
        /// The minimum number of bytes to accumulate before responding.
        min_bytes: i32, in 0..;
        /// The response size limit in bytes. The first batch is always returned whole.
        max_bytes: i32 = i32::MAX, in 0..;
        /// The maximum number of records to acquire.
        max_records: i32, in 1..;
        /// The preferred number of records per acquired range.
        batch_size: i32, in 1..;
        /// 0 may exceed `max_records` to reach a batch boundary; 1 enforces the limit.
        share_acquire_mode: i8, in 2.., else ignored;
        /// Whether the request only renews acquisition locks and fetches nothing.
        is_renew_ack: bool, in 2..;
        /// One entry for each topic that is new in the session or has acknowledgements.
        topics: Vec<ShareFetchTopic>, in 0.., capped Topics;
        /// Partitions to remove from the session.
        forgotten_topics_data: Vec<ShareForgottenTopic>, in 0.., capped Topics;
    }

    /// One topic to read.
    struct ShareFetchTopic {
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// One entry for each partition.
        partitions: Vec<ShareFetchPartition>, in 0.., capped RecordPartitions;
    }

    /// One partition to read.
    struct ShareFetchPartition {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The size limit for this partition, in bytes.
        partition_max_bytes: i32, in 0..=0;
        /// Acknowledgements of previously acquired records.
        acknowledgement_batches: Vec<AcknowledgementBatch>, in 0..;
    }

    /// The acknowledgement of a contiguous offset range.
    struct AcknowledgementBatch {
        /// The first offset of the range.
        first_offset: i64, in 0..;
        /// The last offset of the range, inclusive.
        last_offset: i64, in 0..;
        /// One type for the whole range, or one per offset: 0 gap, 1 accept, 2 release, 3 reject, 4
        /// renew.
        acknowledge_types: Vec<i8>, in 0..;
    }

    /// One topic's partitions to remove from the session.
    struct ShareForgottenTopic {
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// The partition indexes.
        partitions: Vec<i32>, in 0.., capped Partitions;
    }

    /// The ShareFetch response.
    struct ShareFetchResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// The acquisition lock duration, in milliseconds.
        acquisition_lock_timeout_ms: i32, in 1..;
        /// One entry for each topic.
        responses: Vec<ShareFetchableTopicResponse<'a>>, in 0.., capped Topics;
        /// The endpoints of the brokers listed in `current_leader` fields.
        node_endpoints: Vec<ShareNodeEndpoint<'a>>, in 0..;
    }

    /// One topic in the ShareFetch response.
    struct ShareFetchableTopicResponse<'a> {
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// One entry for each partition.
        partitions: Vec<SharePartitionData<'a>>, in 0.., capped Partitions;
    }

    /// One partition in the ShareFetch response.
    struct SharePartitionData<'a> {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The fetch error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The fetch error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// The acknowledgement error code, or `NONE` on success.
        acknowledge_error_code: ErrorCode, in 0..;
        /// The acknowledgement error message, if any.
        acknowledge_error_message: Option<&'a str>, in 0..;
        /// The partition's current leader, if it is another broker.
        current_leader: ShareLeader, in 0..;
        /// Concatenated record batches. They may include records that the member did not acquire.
        records: Option<&'a [u8]> = Some(&[]), in 0.., nullable 0..=0;
        /// The offset ranges that the member acquired.
        acquired_records: Vec<AcquiredRecords>, in 0..;
    }

    /// The current leader and epoch, which saves the client a Metadata request.
    struct ShareLeader {
        /// The leader's broker id, or -1.
        leader_id: i32, in 0..;
        /// The leader's epoch, or -1.
        leader_epoch: i32, in 0..;
    }

    /// A contiguous range of acquired records with the same delivery count.
    struct AcquiredRecords {
        /// The first offset of the range.
        first_offset: i64, in 0..;
        /// The last offset of the range, inclusive.
        last_offset: i64, in 0..;
        /// The delivery count, including this delivery.
        delivery_count: i16, in 0..;
    }

    /// A broker's endpoint.
    struct ShareNodeEndpoint<'a> {
        /// The broker id.
        node_id: i32, in 0..;
        /// The broker's host name.
        host: &'a str, in 0..;
        /// The broker's port.
        port: i32, in 0..;
        /// The rack id.
        rack: Option<&'a str>, in 0..;
    }
}
