//! DeleteAcls (key 31): deletes ACLs.
//!
//! Supports versions 1 to 3. Changes: v2 flexible; v3 the user resource type.

use crate::error_code::ErrorCode;

crate::message! {
    /// The DeleteAcls request.
    struct DeleteAclsRequest<'a> {
        /// ACLs that match any of these filters are deleted.
        filters: Vec<DeleteAclsFilter<'a>>, in 0..;
    }

    /// An ACL filter. `metadata::acl` defines the numeric codes.
    struct DeleteAclsFilter<'a> {
        /// The resource type to match.
        resource_type_filter: i8, in 0..;
        /// The resource's name; null for any.
        resource_name_filter: Option<&'a str>, in 0..;
        /// The pattern type to match.
        pattern_type_filter: i8 = 3, in 1..;
        /// The principal to match; null for any.
        principal_filter: Option<&'a str>, in 0..;
        /// The host to match; null for any.
        host_filter: Option<&'a str>, in 0..;
        /// The ACL operation.
        operation: i8, in 0..;
        /// The permission type, such as allow or deny.
        permission_type: i8, in 0..;
    }

    /// The DeleteAcls response.
    struct DeleteAclsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// One entry for each filter.
        filter_results: Vec<DeleteAclsFilterResult<'a>>, in 0..;
    }

    /// The deletion result for one filter.
    struct DeleteAclsFilterResult<'a> {
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// The ACLs that matched the filter.
        matching_acls: Vec<DeleteAclsMatchingAcl<'a>>, in 0..;
    }

    /// An ACL that matched a delete filter.
    struct DeleteAclsMatchingAcl<'a> {
        /// The error that prevented deleting this ACL, or `NONE`.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// The resource type.
        resource_type: i8, in 0..;
        /// The resource name or prefix.
        resource_name: &'a str, in 0..;
        /// The pattern type: literal or prefixed.
        pattern_type: i8 = 3, in 1..;
        /// The principal.
        principal: &'a str, in 0..;
        /// The client host, or `*` for any.
        host: &'a str, in 0..;
        /// The ACL operation.
        operation: i8, in 0..;
        /// The permission type, such as allow or deny.
        permission_type: i8, in 0..;
    }
}
