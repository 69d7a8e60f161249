//! DeleteAcls (key 31), versions 1 to 3: removes ACLs.

use metadata::acl::{Acl, AclFilter, CLUSTER, Operation, ResourceType};
use metadata::control::{Command, CommandError, Reply};
use protocol::ErrorCode;
use protocol::kafka::delete_acls::{
    DeleteAclsFilter, DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest,
    DeleteAclsResponse,
};

use super::describe_acls::{RawAclFilter, filter};
use super::list_response::ListResponse;
use super::{Request, RequestError};
use crate::controller_client::decide::{decide, fail_all, run_valid, unexpected};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::{Authorizer, disabled};

/// Removes the ACLs. Responds once they are gone from every shard of this broker.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<DeleteAclsRequest<'_>>()?;
    let allowed = if authorizer.is_enabled() {
        authorizer.check(Operation::Alter, ResourceType::Cluster, CLUSTER)
    } else {
        Err(disabled())
    };
    let items =
        body.filters.iter().map(|one| allowed.clone().and_then(|()| filter(&raw_filter(one))));
    let delete = async |filters: Vec<AclFilter>| {
        let count = filters.len();
        match decide(&request.shard, Command::DeleteAcls(filters)).await {
            Ok(Reply::DeletedAcls(results)) => results,
            Ok(_) => fail_all(&request.shard, unexpected(), count).await,
            Err(api_error) => fail_all(&request.shard, api_error, count).await,
        }
    };
    let results: Vec<Result<Vec<Acl>, CommandError>> =
        run_valid(&request.shard, items, delete).await;
    let mut audited = Vec::new();
    let world = &request.shard.world;
    for (count, (one, result)) in body.filters.iter().zip(&results).enumerate() {
        world.yield_after(count).await;
        let name = one.resource_name_filter.unwrap_or("*");
        match result {
            Ok(rules) if rules.is_empty() => {
                audited.push((format!("no ACL matches {name}"), ErrorCode::None));
            }
            Ok(rules) => {
                for rule in rules {
                    audited.push((rule.to_string(), ErrorCode::None));
                    world.yield_after(audited.len()).await;
                }
            }
            Err(api_error) => audited.push((name.to_owned(), api_error.code)),
        }
    }
    request.audit_many_codes(audited.iter().map(|(text, code)| (text.as_str(), *code))).await;
    let filter_results = results.iter().map(|result| match result {
        Ok(removed) => DeleteAclsFilterResult {
            matching_acls: removed.iter().map(matching).collect(),
            ..DeleteAclsFilterResult::default()
        },
        Err(api_error) => DeleteAclsFilterResult {
            error_code: api_error.code,
            error_message: Some(&api_error.message),
            matching_acls: Vec::new(),
        },
    });
    let mut response = ListResponse::new::<DeleteAclsResponse<'_>>(request, results.len())?;
    for entry in filter_results {
        response.push(&entry).await?;
    }
    Ok(response.finish())
}

fn raw_filter<'a>(one: &DeleteAclsFilter<'a>) -> RawAclFilter<'a> {
    RawAclFilter {
        resource: one.resource_type_filter,
        name: one.resource_name_filter,
        pattern: one.pattern_type_filter,
        principal: one.principal_filter,
        host: one.host_filter,
        operation: one.operation,
        permission: one.permission_type,
    }
}

fn matching(acl: &Acl) -> DeleteAclsMatchingAcl<'_> {
    DeleteAclsMatchingAcl {
        error_code: ErrorCode::None,
        error_message: None,
        resource_type: acl.resource.code(),
        resource_name: &acl.name,
        pattern_type: acl.pattern.code(),
        principal: &acl.entry.principal,
        host: &acl.entry.host,
        operation: acl.entry.operation.code(),
        permission_type: acl.entry.permission.code(),
    }
}
