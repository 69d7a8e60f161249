//! DeleteTopics (key 20): deletes topics.
//!
//! Supports versions 0 to 6. Changes: v4 flexible; v5 error message; v6 by id as well as by name
//! (KIP-516).

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The DeleteTopics request.
    struct DeleteTopicsRequest<'a> {
        /// One entry for each topic.
        topics: Vec<DeleteTopicState<'a>>, in 6.., capped Topics;
        /// The topics, by name.
        topic_names: Vec<&'a str>, in 0..=5, capped Topics, else ignored;
        /// The request timeout, in milliseconds.
        timeout_ms: i32, in 0..;
    }

    /// One topic to delete, by name or by id.
    struct DeleteTopicState<'a> {
        /// The topic name.
        name: Option<&'a str>, in 6..;
        /// The topic id.
        topic_id: TopicId, in 6..;
    }

    /// The DeleteTopics response.
    struct DeleteTopicsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 1.., else ignored;
        /// One entry for each topic.
        responses: Vec<DeletableTopicResult<'a>>, in 0.., capped Topics;
    }

    /// One topic in the DeleteTopics response.
    struct DeletableTopicResult<'a> {
        /// The topic name.
        name: Option<&'a str>, in 0.., nullable 6..;
        /// The topic id.
        topic_id: TopicId, in 6.., else ignored;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 5.., else ignored;
    }
}
