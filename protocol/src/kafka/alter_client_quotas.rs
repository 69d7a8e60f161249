//! AlterClientQuotas (key 49): sets quotas for users, client ids and IP addresses (KIP-546).
//!
//! Supports versions 0 and 1. v1 is flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The AlterClientQuotas request.
    struct AlterClientQuotasRequest<'a> {
        /// One entry for each quota entity.
        entries: Vec<EntryData<'a>>, in 0.., capped Entities;
        /// Whether to validate the request without applying it.
        validate_only: bool, in 0..;
    }

    /// The quota changes for one entity.
    struct EntryData<'a> {
        /// The components that identify the entity.
        entity: Vec<EntityData<'a>>, in 0.., capped Entities;
        /// One entry for each quota.
        ops: Vec<OpData<'a>>, in 0.., capped Entities;
    }

    /// One component of a quota entity.
    struct EntityData<'a> {
        /// `user`, `client-id` or `ip`.
        entity_type: &'a str, in 0..;
        /// The entity name; null for the default entity.
        entity_name: Option<&'a str>, in 0..;
    }

    /// A change to one quota.
    struct OpData<'a> {
        /// The quota key, such as `producer_byte_rate`.
        key: &'a str, in 0..;
        /// The new value; ignored if `remove` is set.
        value: f64, in 0..;
        /// Whether to remove the quota.
        remove: bool, in 0..;
    }

    /// The AlterClientQuotas response.
    struct AlterClientQuotasResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// One result for each requested entity.
        entries: Vec<EntryResult<'a>>, in 0..;
    }

    /// One entry in the AlterClientQuotas response.
    struct EntryResult<'a> {
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// The entity from the request.
        entity: Vec<EntityData<'a>>, in 0..;
    }
}
