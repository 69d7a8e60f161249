//! CreateTopics (key 19): creates topics.
//!
//! Supports versions 0 to 7. Changes: v1 validation and error messages; v2 throttle time; v4 -1
//! selects the default (KIP-464); v5 flexible, the configs in the response (KIP-525); v6 quotas
//! (KIP-599); v7 topic id in the response.

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The CreateTopics request.
    struct CreateTopicsRequest<'a> {
        /// One entry for each topic.
        topics: Vec<CreatableTopic<'a>>, in 0.., capped Topics;
        /// The request timeout, in milliseconds.
        timeout_ms: i32 = 60000, in 0..;
        /// Whether to validate the request without applying it.
        validate_only: bool, in 1..;
    }

    /// One topic to create.
    struct CreatableTopic<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// The partition count; -1 for the default or if `assignments` is set.
        num_partitions: i32, in 0..;
        /// The replication factor; -1 for the default or if `assignments` is set.
        replication_factor: i16, in 0..;
        /// The replica assignment of each partition; empty for automatic assignment.
        assignments: Vec<CreatableReplicaAssignment>, in 0..;
        /// One entry for each setting.
        configs: Vec<CreatableTopicConfig<'a>>, in 0..;
    }

    /// The replica assignment of one partition.
    struct CreatableReplicaAssignment {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The replicas' broker ids, preferred leader first.
        broker_ids: Vec<i32>, in 0..;
    }

    /// One setting of a new topic.
    struct CreatableTopicConfig<'a> {
        /// The setting's name.
        name: &'a str, in 0..;
        /// The setting's value.
        value: Option<&'a str>, in 0..;
    }

    /// The CreateTopics response.
    struct CreateTopicsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 2.., else ignored;
        /// One entry for each topic.
        topics: Vec<CreatableTopicResult<'a>>, in 0.., capped Topics;
    }

    /// One topic in the CreateTopics response.
    struct CreatableTopicResult<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// The topic id.
        topic_id: TopicId, in 7.., else ignored;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 1.., else ignored;
        /// The partition count, or -1.
        num_partitions: i32 = -1, in 5.., else ignored;
        /// The replication factor, or -1.
        replication_factor: i16 = -1, in 5.., else ignored;
        /// One entry for each setting.
        configs: Option<Vec<CreatableTopicConfigs<'a>>>, in 5.., else ignored;
    } tagged {
        /// The error that prevented returning `configs`, if any.
        0 => topic_config_error_code: ErrorCode, in 5.., else ignored;
    }

    /// One setting of the topic as created.
    struct CreatableTopicConfigs<'a> {
        /// The setting's name.
        name: &'a str, in 5..;
        /// The setting's value.
        value: Option<&'a str>, in 5..;
        /// Whether the setting is read-only at runtime.
        read_only: bool, in 5..;
        /// The config source: 1 topic, 2 dynamic broker, 3 dynamic cluster-wide default, 4 static
        /// broker file, 5 default.
        config_source: i8 = -1, in 5.., else ignored;
        /// Whether the value is a secret and therefore left out.
        is_sensitive: bool, in 5..;
    }
}
