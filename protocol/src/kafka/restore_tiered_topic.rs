//! RestoreTieredTopic (key 10110): restores a topic, settings or users of a lost cluster.
//!
//! This API is Corelog's own. Supports version 0, which is flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// One step of a restore.
    struct RestoreTieredTopicRequest<'a> {
        /// A controller command, encoded as between nodes. If empty, the cluster only claims its
        /// object store.
        command: &'a [u8], in 0..;
    }

    /// The result.
    struct RestoreTieredTopicResponse<'a> {
        /// How long the client is throttled, in milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error, if any.
        error_code: ErrorCode, in 0..;
        /// A description of the error.
        error_message: Option<&'a str>, in 0..;
    }
}
