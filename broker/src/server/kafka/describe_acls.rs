//! DescribeAcls (key 29), versions 1 to 3: lists ACLs.

use std::collections::BTreeMap;

use metadata::acl::{
    Acl, AclFilter, CLUSTER, Operation, Pattern, PatternFilter, Permission, ResourceType,
};
use metadata::control::CommandError;
use protocol::ErrorCode;
use protocol::kafka::describe_acls::{
    AclDescription, DescribeAclsRequest, DescribeAclsResource, DescribeAclsResponse,
};

use super::{Request, RequestError};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::{Authorizer, disabled};

/// Lists the ACLs that match the filter.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<DescribeAclsRequest<'_>>()?;
    let filter = if authorizer.is_enabled() {
        let allowed = authorizer.check(Operation::Describe, ResourceType::Cluster, CLUSTER);
        allowed.and_then(|()| filter(&RawAclFilter::from(&body)))
    } else {
        Err(disabled())
    };
    let found: Vec<Acl> = match &filter {
        Ok(filter) => request.shard.view.acls().matching(filter).collect(),
        Err(api_error) => {
            return request.encode_response(&DescribeAclsResponse {
                error_code: api_error.code,
                error_message: Some(&api_error.message),
                ..DescribeAclsResponse::default()
            });
        }
    };
    let mut resources: BTreeMap<(ResourceType, &str, Pattern), Vec<AclDescription<'_>>> =
        BTreeMap::new();
    for acl in &found {
        let of_resource = resources.entry((acl.resource, &acl.name, acl.pattern)).or_default();
        of_resource.push(AclDescription {
            principal: &acl.entry.principal,
            host: &acl.entry.host,
            operation: acl.entry.operation.code(),
            permission_type: acl.entry.permission.code(),
        });
    }
    let resources = resources.into_iter().map(|((resource, resource_name, pattern), acls)| {
        let (resource_type, pattern_type) = (resource.code(), pattern.code());
        DescribeAclsResource { resource_type, resource_name, pattern_type, acls }
    });
    request.encode_response(&DescribeAclsResponse {
        resources: resources.collect(),
        ..DescribeAclsResponse::default()
    })
}

/// An ACL filter with the numeric codes used on the wire.
pub(super) struct RawAclFilter<'a> {
    pub(super) resource: i8,
    pub(super) name: Option<&'a str>,
    pub(super) pattern: i8,
    pub(super) principal: Option<&'a str>,
    pub(super) host: Option<&'a str>,
    pub(super) operation: i8,
    pub(super) permission: i8,
}

impl<'a> From<&DescribeAclsRequest<'a>> for RawAclFilter<'a> {
    fn from(body: &DescribeAclsRequest<'a>) -> Self {
        Self {
            resource: body.resource_type_filter,
            name: body.resource_name_filter,
            pattern: body.pattern_type_filter,
            principal: body.principal_filter,
            host: body.host_filter,
            operation: body.operation,
            permission: body.permission_type,
        }
    }
}

/// The wire code that matches any value in a filter.
const ANY_CODE: i8 = 1;

/// Converts a wire filter to an `AclFilter`, validating its numeric codes.
pub(super) fn filter(raw: &RawAclFilter<'_>) -> Result<AclFilter, CommandError> {
    fn one<T>(
        what: &str,
        code: i8,
        known: impl FnOnce(i8) -> Option<T>,
    ) -> Result<Option<T>, CommandError> {
        if code == ANY_CODE {
            return Ok(None);
        }
        let unknown = || CommandError {
            code: ErrorCode::InvalidRequest,
            message: format!("The filter has an unknown {what}: {code}"),
        };
        known(code).map(Some).ok_or_else(unknown)
    }
    let owned = |text: Option<&str>| text.map(str::to_owned);
    Ok(AclFilter {
        resource: one("resource type", raw.resource, ResourceType::new)?,
        pattern: one("pattern type", raw.pattern, PatternFilter::new)?.unwrap_or_default(),
        name: owned(raw.name),
        principal: owned(raw.principal),
        host: owned(raw.host),
        operation: one("operation", raw.operation, Operation::new)?,
        permission: one("permission type", raw.permission, Permission::new)?,
    })
}
