//! DescribeLogDirs (key 35): describes log directories and partition sizes.
//!
//! Supports versions 1 to 5. Changes: v2 flexible; v3 top-level error code; v4 volume size; v5
//! cordoned directories.

use crate::error_code::ErrorCode;

crate::message! {
    /// The DescribeLogDirs request.
    struct DescribeLogDirsRequest<'a> {
        /// The topics; null for all.
        topics: Option<Vec<DescribableLogDirTopic<'a>>>, in 0.., capped Topics;
    }

    /// One topic in the DescribeLogDirs request.
    struct DescribableLogDirTopic<'a> {
        /// The topic name.
        topic: &'a str, in 0..;
        /// The topic's partitions.
        partitions: Vec<i32>, in 0.., capped Partitions;
    }

    /// The DescribeLogDirs response.
    struct DescribeLogDirsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 3.., else ignored;
        /// One entry for each log directory.
        results: Vec<DescribeLogDirsResult<'a>>, in 0..;
    }

    /// One log directory.
    struct DescribeLogDirsResult<'a> {
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The directory's absolute path.
        log_dir: &'a str, in 0..;
        /// One entry for each topic.
        topics: Vec<DescribeLogDirsTopic<'a>>, in 0.., capped Topics;
        /// The size of the directory's volume in bytes, or -1.
        total_bytes: i64 = -1, in 4.., else ignored;
        /// The free space of the directory's volume in bytes, or -1.
        usable_bytes: i64 = -1, in 4.., else ignored;
        /// Whether the directory is cordoned and accepts no new partitions (KIP-1066).
        is_cordoned: bool, in 5.., else ignored;
    }

    /// One topic in a log directory.
    struct DescribeLogDirsTopic<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// One entry for each partition.
        partitions: Vec<DescribeLogDirsPartition>, in 0.., capped Partitions;
    }

    /// One partition in a log directory.
    struct DescribeLogDirsPartition {
        /// The partition index.
        partition_index: i32, in 0..;
        /// The total size of the partition's segments, in bytes.
        partition_size: i64, in 0..;
        /// The replica's lag, in offsets.
        offset_lag: i64, in 0..;
        /// Whether this is a future replica that will replace the one in another directory.
        is_future_key: bool, in 0..;
    }
}
