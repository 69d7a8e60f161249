//! DescribeClientQuotas (key 48): lists the quotas of users, client ids and IP addresses (KIP-546).
//!
//! Supports versions 0 and 1. Changes: v1 flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The DescribeClientQuotas request.
    struct DescribeClientQuotasRequest<'a> {
        /// The filter components, all of which must match.
        components: Vec<ComponentData<'a>>, in 0..;
        /// Whether to exclude entities that have components not named in the filter.
        strict: bool, in 0..;
    }

    /// One component of a quota entity filter.
    struct ComponentData<'a> {
        /// `user`, `client-id` or `ip`.
        entity_type: &'a str, in 0..;
        /// 0 exactly the name, 1 the default, 2 any name.
        match_type: i8, in 0..;
        /// The name to match, for match type 0.
        match_: Option<&'a str>, in 0..;
    }

    /// The DescribeClientQuotas response.
    struct DescribeClientQuotasResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// One entry for each matching entity; null on error.
        entries: Option<Vec<EntryData<'a>>>, in 0..;
    }

    /// A quota entity and its quota values.
    struct EntryData<'a> {
        /// The components that identify the entity.
        entity: Vec<EntityData<'a>>, in 0..;
        /// One entry for each quota.
        values: Vec<ValueData<'a>>, in 0..;
    }

    /// One component of a quota entity.
    struct EntityData<'a> {
        /// `user`, `client-id` or `ip`.
        entity_type: &'a str, in 0..;
        /// The entity name; null for the default entity.
        entity_name: Option<&'a str>, in 0..;
    }

    /// One quota.
    struct ValueData<'a> {
        /// The quota key, such as `producer_byte_rate`.
        key: &'a str, in 0..;
        /// The quota value.
        value: f64, in 0..;
    }
}
