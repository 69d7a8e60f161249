//! FindCoordinator (key 10): finds the coordinating broker for a group or a transactional id.
//!
//! Supports versions 0 to 6. Changes: v1 transactional ids; v3 flexible; v4 batched keys (KIP-699);
//! v5 abortable errors (KIP-890); v6 share groups (KIP-932).

use crate::error_code::ErrorCode;

crate::message! {
    /// The FindCoordinator request.
    struct FindCoordinatorRequest<'a> {
        /// The group, transactional id or share partition.
        key: &'a str, in 0..=3;
        /// What the keys are: 0 groups, 1 transactional ids, 2 share partitions.
        key_type: i8, in 1..;
        /// The keys, since version 4.
        coordinator_keys: Vec<&'a str>, in 4.., capped Entities;
    }

    /// The FindCoordinator response.
    struct FindCoordinatorResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 1.., else ignored;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..=3;
        /// The error message, if any.
        error_message: Option<&'a str>, in 1..=3, else ignored;
        /// The broker id.
        node_id: i32, in 0..=3;
        /// The broker's host name.
        host: &'a str, in 0..=3;
        /// The broker's port.
        port: i32, in 0..=3;
        /// One entry for each key, since version 4.
        coordinators: Vec<Coordinator<'a>>, in 4.., capped Entities;
    }

    /// The coordinator for one key.
    struct Coordinator<'a> {
        /// The group, transactional id or share partition.
        key: &'a str, in 4..;
        /// The broker id.
        node_id: i32, in 4..;
        /// The broker's host name.
        host: &'a str, in 4..;
        /// The broker's port.
        port: i32, in 4..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 4..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 4.., else ignored;
    }
}
