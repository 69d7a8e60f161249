//! WriteShareGroupState (key 85): writes share-partition state to the share coordinator
//! (inter-broker only).
//!
//! Supports versions 0 and 1, both flexible. v1 adds the delivery complete count. In Corelog each
//! write replaces the whole previous state.

use crate::error_code::ErrorCode;
use crate::ids::TopicId;
use crate::kafka::share_state_log::{EpochStart, StateBatch};

crate::message! {
    /// The WriteShareGroupState request.
    struct WriteShareGroupStateRequest<'a> {
        /// The group id.
        group_id: &'a str, in 0..;
        /// One entry for each topic.
        topics: Vec<WriteStateTopic>, in 0.., capped Topics;
    }

    /// One topic in the WriteShareGroupState request.
    struct WriteStateTopic {
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// One entry for each partition.
        partitions: Vec<WriteStatePartition>, in 0.., capped Partitions;
    }

    /// One partition in the WriteShareGroupState request.
    struct WriteStatePartition {
        /// The partition index.
        partition: i32, in 0..;
        /// The state epoch, incremented when an administrator resets the state.
        state_epoch: i32, in 0..;
        /// The requesting leader's epoch.
        leader_epoch: i32, in 0..;
        /// The share-partition start offset. Delivery of all earlier records is complete.
        start_offset: i64, in 0..;
        /// The number of records at or after the start offset whose delivery is complete, or -1.
        delivery_complete_count: i32 = -1, in 1.., else ignored;
        /// The delivery state of records at or after the start offset.
        state_batches: Vec<StateBatch>, in 0..;
    } tagged {
        /// The latest leader epochs of the log that the state describes, oldest first.
        10_000 => epoch_history: Vec<EpochStart>, in 0..;
    }

    /// The WriteShareGroupState response.
    struct WriteShareGroupStateResponse<'a> {
        /// One entry for each topic.
        results: Vec<WriteStateResult<'a>>, in 0.., capped Topics;
    }

    /// One topic in the WriteShareGroupState response.
    struct WriteStateResult<'a> {
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// One entry for each partition.
        partitions: Vec<WriteStatePartitionResult<'a>>, in 0.., capped Partitions;
    }

    /// One partition in the WriteShareGroupState response.
    struct WriteStatePartitionResult<'a> {
        /// The partition index.
        partition: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
    }
}
