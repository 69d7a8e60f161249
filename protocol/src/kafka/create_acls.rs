//! CreateAcls (key 30): creates ACLs.
//!
//! Supports versions 1 to 3. Changes: v2 flexible; v3 the user resource type.

use crate::error_code::ErrorCode;

crate::message! {
    /// The CreateAcls request.
    struct CreateAclsRequest<'a> {
        /// One entry for each ACL.
        creations: Vec<AclCreation<'a>>, in 0..;
    }

    /// An ACL to create. `metadata::acl` defines the numeric codes.
    struct AclCreation<'a> {
        /// The resource type.
        resource_type: i8, in 0..;
        /// The resource name or prefix.
        resource_name: &'a str, in 0..;
        /// The pattern type: literal or prefixed.
        resource_pattern_type: i8 = 3, in 1..;
        /// The principal, such as `User:alice`.
        principal: &'a str, in 0..;
        /// The client host, or `*` for any.
        host: &'a str, in 0..;
        /// The ACL operation.
        operation: i8, in 0..;
        /// The permission type, such as allow or deny.
        permission_type: i8, in 0..;
    }

    /// The CreateAcls response.
    struct CreateAclsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// One entry for each ACL.
        results: Vec<AclCreationResult<'a>>, in 0..;
    }

    /// The result for one ACL.
    struct AclCreationResult<'a> {
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
    }
}
