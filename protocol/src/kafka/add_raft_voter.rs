//! AddRaftVoter (key 80): adds a coordinator to the metadata quorum (KIP-853).
//!
//! Supports versions 0 and 1, both flexible. v1 can request a response before the change is
//! committed (KIP-1186).

use crate::error_code::ErrorCode;
use crate::ids::TopicId;

crate::message! {
    /// The AddRaftVoter request.
    struct AddRaftVoterRequest<'a> {
        /// The expected cluster id; null matches any cluster.
        cluster_id: Option<&'a str>, in 0..;
        /// The request timeout, in milliseconds.
        timeout_ms: i32, in 0..;
        /// The new voter's id.
        voter_id: i32, in 0..;
        /// The new voter's directory id.
        voter_directory_id: TopicId, in 0..;
        /// The new voter's endpoints.
        listeners: Vec<VoterListener<'a>>, in 0..;
        /// Whether to respond only after the change is committed, instead of when it starts.
        ack_when_committed: bool = true, in 1..;
    }

    /// One endpoint of a voter.
    struct VoterListener<'a> {
        /// The listener's name.
        name: &'a str, in 0..;
        /// The host.
        host: &'a str, in 0..;
        /// The port.
        port: u16, in 0..;
    }

    /// The AddRaftVoter response.
    struct AddRaftVoterResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
    }
}
