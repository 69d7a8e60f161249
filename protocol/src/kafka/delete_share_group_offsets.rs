//! DeleteShareGroupOffsets (key 92): deletes an empty share group's offsets for the given topics.
//!
//! Supports version 0, which is flexible.

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The DeleteShareGroupOffsets request.
    struct DeleteShareGroupOffsetsRequest<'a> {
        /// The group id.
        group_id: &'a str, in 0..;
        /// One entry for each topic.
        topics: Vec<DeleteShareTopic<'a>>, in 0.., capped Topics;
    }

    /// One topic in the DeleteShareGroupOffsets request.
    struct DeleteShareTopic<'a> {
        /// The topic name.
        topic_name: &'a str, in 0..;
    }

    /// The DeleteShareGroupOffsets response.
    struct DeleteShareGroupOffsetsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// One entry for each topic.
        responses: Vec<DeletedShareTopic<'a>>, in 0.., capped Topics;
    }

    /// One topic in the DeleteShareGroupOffsets response.
    struct DeletedShareTopic<'a> {
        /// The topic name.
        topic_name: &'a str, in 0..;
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
    }
}
