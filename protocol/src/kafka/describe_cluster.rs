//! DescribeCluster (key 60): describes the brokers and the cluster id.
//!
//! Supports versions 0 to 2, all flexible. Changes: v1 controller endpoints; v2 fenced brokers.

use crate::error_code::ErrorCode;

crate::message! {
    /// The DescribeCluster request.
    struct DescribeClusterRequest {
        /// Whether to include the client's authorized operations for the cluster.
        include_cluster_authorized_operations: bool, in 0..;
        /// 1 for brokers, 2 for controllers.
        endpoint_type: i8 = 1, in 1..;
        /// Whether to list brokers that are registered but fenced.
        include_fenced_brokers: bool, in 2..;
    }

    /// The DescribeCluster response.
    struct DescribeClusterResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// 1 for brokers, 2 for controllers.
        endpoint_type: i8 = 1, in 1..;
        /// The cluster's id.
        cluster_id: &'a str, in 0..;
        /// The broker that takes administrative requests, or -1.
        controller_id: i32 = -1, in 0..;
        /// Every live broker.
        brokers: Vec<DescribeClusterBroker<'a>>, in 0..;
        /// A bit field of the client's authorized operations for the cluster; `i32::MIN` if not
        /// requested.
        cluster_authorized_operations: i32 = i32::MIN, in 0..;
    }

    /// One broker in the DescribeCluster response.
    struct DescribeClusterBroker<'a> {
        /// The broker id.
        broker_id: i32, in 0..;
        /// The broker's host name.
        host: &'a str, in 0..;
        /// The broker's port.
        port: i32, in 0..;
        /// The rack id.
        rack: Option<&'a str>, in 0..;
        /// Whether the broker is fenced.
        is_fenced: bool, in 2..;
    }
}
