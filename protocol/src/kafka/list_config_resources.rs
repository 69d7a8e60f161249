//! ListConfigResources (key 74): lists the resources that have settings.
//!
//! Supports versions 0 and 1, both flexible. v0 lists only client metrics; v1 lists all resource
//! types (KIP-1142).

use crate::error_code::ErrorCode;

crate::message! {
    /// The ListConfigResources request.
    struct ListConfigResourcesRequest {
        /// The resource types to list; empty for all.
        resource_types: Vec<i8>, in 1..;
    }

    /// The ListConfigResources response.
    struct ListConfigResourcesResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// One entry for each resource.
        config_resources: Vec<ConfigResource<'a>>, in 0..;
    }

    /// One resource in the ListConfigResources response.
    struct ConfigResource<'a> {
        /// The resource name: a topic name, broker id or group id.
        resource_name: &'a str, in 0..;
        /// The kind of resource: 2 topic, 4 broker, 8 broker logger, 16 client metrics, 32 group.
        resource_type: i8 = 16, in 1.., else ignored;
    }
}
