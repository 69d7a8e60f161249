//! IncrementalAlterConfigs (key 44): changes individual settings (KIP-339).
//!
//! Supports versions 0 and 1. Changes: v1 flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The IncrementalAlterConfigs request.
    struct IncrementalAlterConfigsRequest<'a> {
        /// One entry for each resource.
        resources: Vec<AlterConfigsResource<'a>>, in 0.., capped Topics;
        /// Whether to validate the request without applying it.
        validate_only: bool, in 0..;
    }

    /// One resource in the IncrementalAlterConfigs request.
    struct AlterConfigsResource<'a> {
        /// The kind of resource: 2 topic, 4 broker, 8 broker logger, 16 client metrics, 32 group.
        resource_type: i8, in 0..;
        /// The resource name: a topic name, broker id or group id.
        resource_name: &'a str, in 0..;
        /// One entry for each setting.
        configs: Vec<AlterableConfig<'a>>, in 0..;
    }

    /// One change.
    struct AlterableConfig<'a> {
        /// The setting's name.
        name: &'a str, in 0..;
        /// 0 set, 1 delete, 2 append to the list, 3 subtract from the list.
        config_operation: i8, in 0..;
        /// The setting's value.
        value: Option<&'a str>, in 0..;
    }

    /// The IncrementalAlterConfigs response.
    struct IncrementalAlterConfigsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// One entry for each resource.
        responses: Vec<AlterConfigsResourceResponse<'a>>, in 0..;
    }

    /// One resource in the IncrementalAlterConfigs response.
    struct AlterConfigsResourceResponse<'a> {
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// The kind of resource: 2 topic, 4 broker, 8 broker logger, 16 client metrics, 32 group.
        resource_type: i8, in 0..;
        /// The resource name: a topic name, broker id or group id.
        resource_name: &'a str, in 0..;
    }
}
