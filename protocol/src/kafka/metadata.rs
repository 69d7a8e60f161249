//! Metadata (key 3): describes brokers, topics and partition leaders.
//!
//! Supports versions 0 to 13. Changes: v1 null for all topics, racks, controller; v2 cluster id; v4
//! automatic creation on demand; v5 offline replicas; v7 leader epochs; v8 authorized operations;
//! v9 flexible; v10 topic ids; v11 no more cluster operations (see DescribeCluster); v12 topics by
//! id alone; v13 top-level error code (KIP-1102).

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The Metadata request.
    struct MetadataRequest<'a> {
        /// The topics; null means all, and so does an empty list in version 0.
        topics: Option<Vec<MetadataRequestTopic<'a>>>, in 0.., nullable 1.., capped Topics;
        /// Whether a topic that is missing may be created.
        allow_auto_topic_creation: bool = true, in 4..;
        /// Whether to include the client's authorized operations for the cluster.
        include_cluster_authorized_operations: bool, in 8..=10;
        /// Whether to include the client's authorized operations for each topic.
        include_topic_authorized_operations: bool, in 8..;
    }

    /// One topic to describe, by name or by id.
    struct MetadataRequestTopic<'a> {
        /// The topic id.
        topic_id: TopicId, in 10.., else ignored;
        /// The topic name.
        name: Option<&'a str>, in 0.., nullable 10..;
    }

    /// The Metadata response.
    struct MetadataResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 3.., else ignored;
        /// Every live broker.
        brokers: Vec<MetadataResponseBroker<'a>>, in 0..;
        /// The cluster's id.
        cluster_id: Option<&'a str>, in 2.., else ignored;
        /// The broker that takes administrative requests, or -1.
        controller_id: i32 = -1, in 1.., else ignored;
        /// One entry for each topic.
        topics: Vec<MetadataResponseTopic<'a>>, in 0.., capped Topics;
        /// A bit field of the client's authorized operations for the cluster; `i32::MIN` if not
        /// requested.
        cluster_authorized_operations: i32 = i32::MIN, in 8..=10;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 13.., else ignored;
    }

    /// One broker in the Metadata response.
    struct MetadataResponseBroker<'a> {
        /// The broker id.
        node_id: i32, in 0..;
        /// The broker's host name.
        host: &'a str, in 0..;
        /// The broker's port.
        port: i32, in 0..;
        /// The rack id.
        rack: Option<&'a str>, in 1.., else ignored;
    }

    /// One topic in the Metadata response.
    struct MetadataResponseTopic<'a> {
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The topic name.
        name: Option<&'a str>, in 0.., nullable 12..;
        /// The topic id.
        topic_id: TopicId, in 10.., else ignored;
        /// Whether the topic is internal.
        is_internal: bool, in 1.., else ignored;
        /// One entry for each partition.
        partitions: Vec<MetadataResponsePartition>, in 0.., capped Partitions;
        /// A bit field of the client's authorized operations for the topic; `i32::MIN` if not
        /// requested.
        topic_authorized_operations: i32 = i32::MIN, in 8..;
    }

    /// One partition in the Metadata response.
    struct MetadataResponsePartition {
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The partition index.
        partition_index: i32, in 0..;
        /// The leader's broker id, or -1.
        leader_id: i32, in 0..;
        /// The leader's epoch, or -1.
        leader_epoch: i32 = -1, in 7.., else ignored;
        /// The broker ids of all replicas.
        replica_nodes: Vec<i32>, in 0..;
        /// The in-sync replicas.
        isr_nodes: Vec<i32>, in 0..;
        /// The offline replicas.
        offline_replicas: Vec<i32>, in 5.., else ignored;
    }
}
