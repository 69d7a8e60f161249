//! RestoreTopic (key 10101): undoes the deletion of a topic whose records are still on disk.
//!
//! This API is Corelog's own. Supports version 0, which is flexible.

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The deleted topic to restore.
    struct RestoreTopicRequest<'a> {
        /// The name that the topic had.
        name: &'a str, in 0..;
        /// The topic id, or zero for the most recently deleted topic with the name.
        topic_id: TopicId, in 0..;
        /// The name of the restored topic, or null to keep the name.
        new_name: Option<&'a str>, in 0..;
    }

    /// The result.
    struct RestoreTopicResponse<'a> {
        /// How long the client is throttled, in milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error, if any.
        error_code: ErrorCode, in 0..;
        /// A description of the error.
        error_message: Option<&'a str>, in 0..;
        /// The id of the restored topic. Zero after an error.
        topic_id: TopicId, in 0..;
    }
}
