//! AlterReplicaLogDirs (key 34): moves replicas to another log directory on the same broker
//! (KIP-113).
//!
//! Supports versions 1 and 2. Changes: v2 flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The AlterReplicaLogDirs request.
    struct AlterReplicaLogDirsRequest<'a> {
        /// One entry for each directory.
        dirs: Vec<AlterReplicaLogDir<'a>>, in 0..;
    }

    /// A log directory and the replicas to move into it.
    struct AlterReplicaLogDir<'a> {
        /// The directory's absolute path.
        path: &'a str, in 0..;
        /// One entry for each topic.
        topics: Vec<AlterReplicaLogDirTopic<'a>>, in 0.., capped Topics;
    }

    /// One topic in the AlterReplicaLogDirs request.
    struct AlterReplicaLogDirTopic<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// The topic's partitions.
        partitions: Vec<i32>, in 0.., capped Partitions;
    }

    /// The AlterReplicaLogDirs response.
    struct AlterReplicaLogDirsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// One entry for each topic.
        results: Vec<AlterReplicaLogDirTopicResult<'a>>, in 0.., capped Topics;
    }

    /// One topic in the AlterReplicaLogDirs response.
    struct AlterReplicaLogDirTopicResult<'a> {
        /// The topic name.
        topic_name: &'a str, in 0..;
        /// One entry for each partition.
        partitions: Vec<AlterReplicaLogDirPartitionResult>, in 0.., capped Partitions;
    }

    /// One replica in the AlterReplicaLogDirs response.
    struct AlterReplicaLogDirPartitionResult {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
    }
}
