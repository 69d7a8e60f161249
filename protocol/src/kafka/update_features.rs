//! UpdateFeatures (key 57): changes the cluster's finalized feature levels (KIP-584).
//!
//! Supports versions 0 to 2, all flexible. v1 adds upgrade types and validate-only requests
//! (KIP-778); v2 returns one result for the whole request.

use crate::error_code::ErrorCode;

crate::message! {
    /// The UpdateFeatures request. Either all updates are applied or none.
    struct UpdateFeaturesRequest<'a> {
        /// How long the change may take, in milliseconds.
        timeout_ms: i32 = 60000, in 0..;
        /// One entry for each feature.
        feature_updates: Vec<FeatureUpdateKey<'a>>, in 0.., capped Entities;
        /// Whether to validate the request without applying it.
        validate_only: bool, in 1..;
    }

    /// One feature's new level.
    struct FeatureUpdateKey<'a> {
        /// The feature name.
        feature: &'a str, in 0..;
        /// The new level; 0 disables the feature.
        max_version_level: i16, in 0..;
        /// Whether the level may be lowered.
        allow_downgrade: bool, in 0..=0;
        /// 1 upgrade only, 2 safe (lossless) downgrade, 3 unsafe downgrade.
        upgrade_type: i8 = 1, in 1..;
    }

    /// The UpdateFeatures response.
    struct UpdateFeaturesResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// One entry for each feature, if the request succeeded.
        results: Vec<UpdatableFeatureResult<'a>>, in 0..=1, else ignored;
    }

    /// The result for one feature.
    struct UpdatableFeatureResult<'a> {
        /// The feature name.
        feature: &'a str, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
    }
}
