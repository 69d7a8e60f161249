//! ApiVersions (key 18): lists the APIs and versions that the broker supports.
//!
//! Supports versions 0 to 5. v1 adds throttle time; v3 is flexible and adds the client name and
//! features; v4 allows features with minimum version 0; v5 adds the expected cluster and node id
//! (KIP-1242). The response header is always version 0, and an unsupported version gets a version 0
//! response body.

use crate::error_code::ErrorCode;

crate::message! {
    /// The ApiVersions request.
    struct ApiVersionsRequest<'a> {
        /// The client library's name.
        client_software_name: &'a str, in 3.., else ignored;
        /// The client library's version.
        client_software_version: &'a str, in 3.., else ignored;
        /// The cluster id that the client expects, if known. Set together with `node_id` or not at
        /// all.
        cluster_id: Option<&'a str>, in 5.., else ignored;
        /// The broker id that the client expects, or -1.
        node_id: i32 = -1, in 5.., else ignored;
    }

    /// The ApiVersions response.
    struct ApiVersionsResponse<'a> {
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// One entry for each API.
        api_keys: Vec<ApiVersion>, in 0..;
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 1.., else ignored;
    } tagged {
        /// The features that this broker supports.
        0 => supported_features: Vec<SupportedFeatureKey<'a>>, in 3.., else ignored;
        /// The epoch of the finalized features, or -1.
        1 => finalized_features_epoch: i64 = -1, in 3.., else ignored;
        /// The cluster-wide finalized features.
        2 => finalized_features: Vec<FinalizedFeatureKey<'a>>, in 3.., else ignored;
        /// Obsolete and unused.
        3 => zk_migration_ready: bool, in 3.., else ignored;
    }

    /// The versions of one API.
    struct ApiVersion {
        /// The API.
        api_key: i16, in 0..;
        /// The lowest version.
        min_version: i16, in 0..;
        /// The highest version.
        max_version: i16, in 0..;
    }

    /// A feature that the broker supports.
    struct SupportedFeatureKey<'a> {
        /// The feature name.
        name: &'a str, in 3..;
        /// The lowest version.
        min_version: i16, in 3..;
        /// The highest version.
        max_version: i16, in 3..;
    }

    /// A cluster-wide finalized feature.
    struct FinalizedFeatureKey<'a> {
        /// The feature name.
        name: &'a str, in 3..;
        /// The highest level in use.
        max_version_level: i16, in 3..;
        /// The lowest level in use.
        min_version_level: i16, in 3..;
    }
}
