//! DeleteAcls (key 31), versions 1 to 3: removes ACLs.

use metadata::acl::{Acl, AclFilter, CLUSTER, Operation, ResourceType};
use metadata::control::{Command, Refusal, Reply};
use protocol::ErrorCode;
use protocol::kafka::delete_acls::{
    DeleteAclsFilter, DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest,
    DeleteAclsResponse,
};

use super::describe_acls::{Asked, filter};
use super::{Broken, Request};
use crate::controller::decide::{carry_out, decide, unexpected};
use crate::partitions::answer::Answer;
use crate::server::rights::{Rights, disabled};

/// Removes the ACLs. Responds once they are gone from every shard of this broker.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<DeleteAclsRequest<'_>>()?;
    let may = if rights.are_checked() {
        rights.check(Operation::Alter, ResourceType::Cluster, CLUSTER)
    } else {
        Err(disabled())
    };
    let items = body.filters.iter().map(|one| may.clone().and_then(|()| filter(&asked(one))));
    let delete = async |filters: Vec<AclFilter>| {
        let count = filters.len();
        match decide(&request.shard, Command::DeleteAcls(filters)).await {
            Ok(Reply::DeletedAcls(results)) => results,
            Ok(_) => vec![Err(unexpected()); count],
            Err(refusal) => vec![Err(refusal); count],
        }
    };
    let results: Vec<Result<Vec<Acl>, Refusal>> = carry_out(items, delete).await;
    let mut noted = Vec::new();
    for (one, result) in body.filters.iter().zip(&results) {
        let name = one.resource_name_filter.unwrap_or("*");
        match result {
            Ok(rules) if rules.is_empty() => {
                noted.push((format!("no ACL matches {name}"), ErrorCode::None));
            }
            Ok(rules) => noted.extend(rules.iter().map(|it| (it.to_string(), ErrorCode::None))),
            Err(refusal) => noted.push((name.to_owned(), refusal.code)),
        }
    }
    request.note_codes(noted.iter().map(|(words, code)| (words.as_str(), *code)));
    let filter_results = results.iter().map(|result| match result {
        Ok(removed) => DeleteAclsFilterResult {
            matching_acls: removed.iter().map(matching).collect(),
            ..DeleteAclsFilterResult::default()
        },
        Err(refusal) => DeleteAclsFilterResult {
            error_code: refusal.code,
            error_message: Some(&refusal.message),
            matching_acls: Vec::new(),
        },
    });
    request.answer(&DeleteAclsResponse {
        filter_results: filter_results.collect(),
        ..DeleteAclsResponse::default()
    })
}

fn asked<'a>(one: &DeleteAclsFilter<'a>) -> Asked<'a> {
    Asked {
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
