//! Fetch (key 1): reads record batches from partitions.
//!
//! Supports versions 4 to 18. Changes: v5 log start offset; v7 sessions (KIP-227); v9 leader epoch
//! fencing (KIP-320); v10 zstd; v11 nearest replica (KIP-392); v12 flexible, diverging epochs; v13
//! topic ids (KIP-516); v15 replica state (KIP-903); v16 node endpoints (KIP-951); v17 directory
//! ids (KIP-853); v18 high watermark in the request (KIP-1166).

pub mod head;

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The Fetch request.
    struct FetchRequest<'a> {
        /// The follower's broker id, or -1 for a consumer.
        replica_id: i32 = -1, in 0..=14;
        /// How long to wait for `min_bytes`, in milliseconds.
        max_wait_ms: i32, in 0..;
        /// The minimum number of bytes to accumulate before responding.
        min_bytes: i32, in 0..;
        /// The response size limit in bytes. The first batch is always returned whole.
        max_bytes: i32 = i32::MAX, in 3..;
        /// The isolation level: 0 for `read_uncommitted`, 1 for `read_committed`.
        isolation_level: i8, in 4..;
        /// The fetch session, or 0 for none.
        session_id: i32, in 7.., else ignored;
        /// The fetch session epoch; 0 starts a new session and -1 closes it.
        session_epoch: i32 = -1, in 7.., else ignored;
        /// One entry for each topic.
        topics: Vec<FetchTopic<'a>>, in 0.., capped Topics;
        /// Partitions to remove from the session.
        forgotten_topics_data: Vec<ForgottenTopic<'a>>, in 7.., capped Topics;
        /// The consumer's rack, used to select a nearby replica (KIP-392).
        rack_id: &'a str, in 11.., else ignored;
    } tagged {
        /// The cluster id that the client expects.
        0 => cluster_id: Option<&'a str>, in 12.., else ignored;
        /// The follower's id and broker epoch, since version 15.
        1 => replica_state: ReplicaState, in 15..;
    }

    /// A follower's broker id and epoch.
    struct ReplicaState {
        /// The follower's broker id, or -1 for a consumer.
        replica_id: i32 = -1, in 15..;
        /// The follower's broker epoch, or -1.
        replica_epoch: i64 = -1, in 15..;
    }

    /// One topic to read.
    struct FetchTopic<'a> {
        /// The topic name.
        topic: &'a str, in 0..=12, else ignored;
        /// The topic id.
        topic_id: TopicId, in 13.., else ignored;
        /// One entry for each partition.
        partitions: Vec<FetchPartition>, in 0.., capped RecordPartitions;
    }

    /// One partition to read.
    struct FetchPartition {
        /// The partition index.
        partition: i32, in 0..;
        /// The client's current leader epoch, or -1. The broker rejects both older and newer
        /// epochs.
        current_leader_epoch: i32 = -1, in 9.., else ignored;
        /// The offset to fetch from.
        fetch_offset: i64, in 0..;
        /// The epoch of the last record that the follower has, or -1.
        last_fetched_epoch: i32 = -1, in 12..;
        /// The follower's own log start, or -1.
        log_start_offset: i64 = -1, in 5.., else ignored;
        /// The size limit for this partition in bytes. The first batch is always returned whole.
        partition_max_bytes: i32, in 0..;
    } tagged {
        /// The follower's log directory (KIP-853).
        0 => replica_directory_id: [u8; 16], in 17.., else ignored;
        /// The follower's current high watermark (KIP-1166).
        1 => high_watermark: i64 = i64::MAX, in 18.., else ignored;
    }

    /// One topic's partitions to remove from the session.
    struct ForgottenTopic<'a> {
        /// The topic name.
        topic: &'a str, in 7..=12, else ignored;
        /// The topic id.
        topic_id: TopicId, in 13.., else ignored;
        /// One entry for each partition.
        partitions: Vec<i32>, in 7.., capped Partitions;
    }

    /// The Fetch response.
    struct FetchResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 1..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 7.., else ignored;
        /// The fetch session, or 0 for none.
        session_id: i32, in 7..;
        /// One entry for each topic.
        responses: Vec<FetchableTopicResponse<'a>>, in 0.., capped Topics;
    } tagged {
        /// The endpoints of the brokers listed in `current_leader` fields.
        0 => node_endpoints: Vec<NodeEndpoint<'a>>, in 16.., else ignored;
    }

    /// One topic in the Fetch response.
    struct FetchableTopicResponse<'a> {
        /// The topic name.
        topic: &'a str, in 0..=12, else ignored;
        /// The topic id.
        topic_id: TopicId, in 13.., else ignored;
        /// One entry for each partition.
        partitions: Vec<PartitionData<'a>>, in 0.., capped Partitions;
    }

    /// One partition in the Fetch response.
    struct PartitionData<'a> {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The high watermark: the first offset not yet visible to consumers.
        high_watermark: i64, in 0..;
        /// The last stable offset, below which no transaction is open; -1 if unknown.
        last_stable_offset: i64 = -1, in 4..;
        /// The log start offset, or -1.
        log_start_offset: i64 = -1, in 5.., else ignored;
        /// Aborted transactions among the records, by first offset.
        aborted_transactions: Option<Vec<AbortedTransaction>>, in 4..;
        /// The replica to read from instead, or -1.
        preferred_read_replica: i32 = -1, in 11..;
        /// Concatenated record batches; the last one may be truncated.
        records: Option<&'a [u8]>, in 0..;
    } tagged {
        /// The point at which the follower's log diverges from the leader's.
        0 => diverging_epoch: EpochEndOffset, in 12..;
        /// The partition's current leader, if it is another broker.
        1 => current_leader: LeaderIdAndEpoch, in 12.., else ignored;
        /// The snapshot to fetch instead of the log.
        2 => snapshot_id: SnapshotId, in 12..;
    }

    /// The last leader epoch that both logs share, and its end offset.
    struct EpochEndOffset {
        /// A leader epoch, or -1.
        epoch: i32 = -1, in 12..;
        /// The first offset of the next epoch, or -1.
        end_offset: i64 = -1, in 12..;
    }

    /// The current leader and epoch, which saves the client a Metadata request.
    struct LeaderIdAndEpoch {
        /// The leader's broker id, or -1.
        leader_id: i32 = -1, in 12..;
        /// The leader's epoch, or -1.
        leader_epoch: i32 = -1, in 12..;
    }

    /// A snapshot of the metadata log.
    struct SnapshotId {
        /// The first offset of the next epoch, or -1.
        end_offset: i64 = -1, in 0..;
        /// A leader epoch, or -1.
        epoch: i32 = -1, in 0..;
    }

    /// A transaction whose records are to be skipped.
    struct AbortedTransaction {
        /// The producer id, or -1.
        producer_id: i64, in 4..;
        /// The offset of the transaction's first record.
        first_offset: i64, in 4..;
    }

    /// A broker's endpoint.
    struct NodeEndpoint<'a> {
        /// The broker id.
        node_id: i32, in 16..;
        /// The broker's host name.
        host: &'a str, in 16..;
        /// The broker's port.
        port: i32, in 16..;
        /// The rack id.
        rack: Option<&'a str>, in 16..;
    }
}
