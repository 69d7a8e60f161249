//! CreatePartitions (key 37): adds partitions to topics.
//!
//! Supports versions 0 to 3. Changes: v2 flexible; v3 quotas (KIP-599).

use crate::error_code::ErrorCode;

crate::message! {
    /// The CreatePartitions request.
    struct CreatePartitionsRequest<'a> {
        /// One entry for each topic.
        topics: Vec<CreatePartitionsTopic<'a>>, in 0.., capped Topics;
        /// The request timeout, in milliseconds.
        timeout_ms: i32, in 0..;
        /// Whether to validate the request without applying it.
        validate_only: bool, in 0..;
    }

    /// One topic in the CreatePartitions request.
    struct CreatePartitionsTopic<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// The new total partition count.
        count: i32, in 0..;
        /// The replica assignments of the new partitions, in order; null for automatic assignment.
        assignments: Option<Vec<CreatePartitionsAssignment>>, in 0..;
    }

    /// The replica assignment of one new partition.
    struct CreatePartitionsAssignment {
        /// The replicas' broker ids, preferred leader first.
        broker_ids: Vec<i32>, in 0..;
    }

    /// The CreatePartitions response.
    struct CreatePartitionsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// One entry for each topic.
        results: Vec<CreatePartitionsTopicResult<'a>>, in 0.., capped Topics;
    }

    /// One topic in the CreatePartitions response.
    struct CreatePartitionsTopicResult<'a> {
        /// The topic name.
        name: &'a str, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
    }
}
