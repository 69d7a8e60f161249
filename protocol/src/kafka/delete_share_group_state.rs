//! DeleteShareGroupState (key 86): deletes share-partition state from the share coordinator
//! (inter-broker only).
//!
//! Supports version 0, which is flexible.

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The DeleteShareGroupState request.
    struct DeleteShareGroupStateRequest<'a> {
        /// The group id.
        group_id: &'a str, in 0..;
        /// One entry for each topic.
        topics: Vec<DeleteStateTopic>, in 0.., capped Topics;
    }

    /// One topic in the DeleteShareGroupState request.
    struct DeleteStateTopic {
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// One entry for each partition.
        partitions: Vec<DeleteStatePartition>, in 0.., capped Partitions;
    }

    /// One partition in the DeleteShareGroupState request.
    struct DeleteStatePartition {
        /// The partition index.
        partition: i32, in 0..;
    } tagged {
        /// The state epoch that the state must have, or -1 for any. A Corelog extension.
        10_000 => state_epoch: i32 = -1, in 0..;
    }

    /// The DeleteShareGroupState response.
    struct DeleteShareGroupStateResponse<'a> {
        /// One entry for each topic.
        results: Vec<DeleteStateResult<'a>>, in 0.., capped Topics;
    }

    /// One topic in the DeleteShareGroupState response.
    struct DeleteStateResult<'a> {
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// One entry for each partition.
        partitions: Vec<DeleteStatePartitionResult<'a>>, in 0.., capped Partitions;
    }

    /// One partition in the DeleteShareGroupState response.
    struct DeleteStatePartitionResult<'a> {
        /// The partition index.
        partition: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
    }
}
