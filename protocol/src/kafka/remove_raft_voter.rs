//! RemoveRaftVoter (key 81): removes a coordinator from the metadata quorum (KIP-853).
//!
//! Supports version 0, flexible.

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The RemoveRaftVoter request.
    struct RemoveRaftVoterRequest<'a> {
        /// The expected cluster id; null matches any cluster.
        cluster_id: Option<&'a str>, in 0..;
        /// The voter's id.
        voter_id: i32, in 0..;
        /// The member's directory id.
        voter_directory_id: TopicId, in 0..;
    }

    /// The RemoveRaftVoter response.
    struct RemoveRaftVoterResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
    }
}
