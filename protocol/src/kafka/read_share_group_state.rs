//! ReadShareGroupState (key 84): reads share-partition state from the share coordinator
//! (inter-broker only).
//!
//! Supports version 0, which is flexible.

use crate::error_code::ErrorCode;
use crate::ids::TopicId;
use crate::kafka::share_state_log::{EpochStart, StateBatch};

crate::message! {
    /// The ReadShareGroupState request.
    struct ReadShareGroupStateRequest<'a> {
        /// The group id.
        group_id: &'a str, in 0..;
        /// One entry for each topic.
        topics: Vec<ReadStateTopic>, in 0.., capped Topics;
    }

    /// One topic in the ReadShareGroupState request.
    struct ReadStateTopic {
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// One entry for each partition.
        partitions: Vec<ReadStatePartition>, in 0.., capped Partitions;
    }

    /// One partition in the ReadShareGroupState request.
    struct ReadStatePartition {
        /// The partition index.
        partition: i32, in 0..;
        /// The requesting leader's epoch. Fences writes from older leader epochs.
        leader_epoch: i32, in 0..;
    }

    /// The ReadShareGroupState response.
    struct ReadShareGroupStateResponse<'a> {
        /// One entry for each topic.
        results: Vec<ReadStateResult<'a>>, in 0.., capped Topics;
    }

    /// One topic in the ReadShareGroupState response.
    struct ReadStateResult<'a> {
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// One entry for each partition.
        partitions: Vec<ReadStatePartitionResult<'a>>, in 0.., capped Partitions;
    }

    /// One partition in the ReadShareGroupState response.
    struct ReadStatePartitionResult<'a> {
        /// The partition index.
        partition: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// The state epoch, which the leader must send with its writes.
        state_epoch: i32, in 0..;
        /// The share-partition start offset; -1 if there is no state yet.
        start_offset: i64, in 0..;
        /// The delivery state of records at or after the start offset.
        state_batches: Vec<StateBatch>, in 0..;
    } tagged {
        /// The leader epochs that were written with the state. Tag 10,000 is retired.
        10_001 => epoch_history: Vec<EpochStart>, in 0..;
    }
}
