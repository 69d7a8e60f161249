//! DescribeConfigs (key 32): describes the configs of topics, brokers and groups.
//!
//! Supports versions 0 to 4. Changes: v1 sources and synonyms; v3 config types and documentation;
//! v4 flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The DescribeConfigs request.
    struct DescribeConfigsRequest<'a> {
        /// One entry for each resource.
        resources: Vec<DescribeConfigsResource<'a>>, in 0.., capped Topics;
        /// Whether to include synonyms, including overridden values.
        include_synonyms: bool, in 1.., else ignored;
        /// Whether to include each setting's documentation.
        include_documentation: bool, in 3..;
    }

    /// One resource in the DescribeConfigs request.
    struct DescribeConfigsResource<'a> {
        /// The kind of resource: 2 topic, 4 broker, 8 broker logger, 16 client metrics, 32 group.
        resource_type: i8, in 0..;
        /// The resource name: a topic name, broker id or group id.
        resource_name: &'a str, in 0..;
        /// The settings wanted; null for all.
        configuration_keys: Option<Vec<&'a str>>, in 0..;
    }

    /// The DescribeConfigs response.
    struct DescribeConfigsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// One entry for each resource.
        results: Vec<DescribeConfigsResult<'a>>, in 0..;
    }

    /// One resource in the DescribeConfigs response.
    struct DescribeConfigsResult<'a> {
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// The kind of resource: 2 topic, 4 broker, 8 broker logger, 16 client metrics, 32 group.
        resource_type: i8, in 0..;
        /// The resource name: a topic name, broker id or group id.
        resource_name: &'a str, in 0..;
        /// One entry for each setting.
        configs: Vec<DescribeConfigsResourceResult<'a>>, in 0..;
    }

    /// One setting in the DescribeConfigs response.
    struct DescribeConfigsResourceResult<'a> {
        /// The setting's name.
        name: &'a str, in 0..;
        /// The setting's value.
        value: Option<&'a str>, in 0..;
        /// Whether the setting is read-only at runtime.
        read_only: bool, in 0..;
        /// Whether the value is inherited or built in, rather than set for this resource.
        is_default: bool, in 0..=0, else ignored;
        /// The config source: 1 topic, 2 dynamic broker, 3 dynamic cluster-wide default, 4 static
        /// broker file, 5 default.
        config_source: i8 = -1, in 1.., else ignored;
        /// Whether the value is a secret and therefore left out.
        is_sensitive: bool, in 0..;
        /// All values configured for the setting, in order of precedence.
        synonyms: Vec<DescribeConfigsSynonym<'a>>, in 1..;
        /// The value type: 1 boolean, 2 string, 3 i32, 4 i16, 5 i64, 6 f64, 7 list, 8 class, 9
        /// password.
        config_type: i8, in 3.., else ignored;
        /// The setting's documentation.
        documentation: Option<&'a str>, in 3.., else ignored;
    }

    /// One value set for a setting.
    struct DescribeConfigsSynonym<'a> {
        /// The name under which it is set.
        name: &'a str, in 1..;
        /// The setting's value.
        value: Option<&'a str>, in 1..;
        /// Where this value comes from, as in `config_source`.
        source: i8, in 1..;
    }
}
