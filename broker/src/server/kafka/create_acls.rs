//! CreateAcls (key 30), versions 1 to 3: adds ACLs.

use metadata::acl::{Acl, CLUSTER, Entry, Operation, Pattern, Permission, ResourceType};
use metadata::control::{Command, Refusal, Reply};
use protocol::ErrorCode;
use protocol::kafka::create_acls::{
    AclCreation, AclCreationResult, CreateAclsRequest, CreateAclsResponse,
};

use super::{Broken, Request};
use crate::controller::decide::{carry_out, decide, unexpected};
use crate::partitions::answer::Answer;
use crate::server::rights::{Rights, disabled};

/// Adds the ACLs. Responds once they are in effect on every shard of this broker.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<CreateAclsRequest<'_>>()?;
    let may = if rights.are_checked() {
        rights.check(Operation::Alter, ResourceType::Cluster, CLUSTER)
    } else {
        Err(disabled())
    };
    let items = body.creations.iter().map(|one| may.clone().and_then(|()| acl(one)));
    let create = async |acls: Vec<Acl>| {
        let count = acls.len();
        match decide(&request.shard, Command::CreateAcls(acls)).await {
            Ok(Reply::CreatedAcls(results)) => results,
            Ok(_) => vec![Err(unexpected()); count],
            Err(refusal) => vec![Err(refusal); count],
        }
    };
    let results = carry_out(items, create).await;
    let words = |one| acl(one).map_or_else(|wrong| wrong.message, |acl| acl.to_string());
    let rules: Vec<String> = body.creations.iter().map(words).collect();
    request.note(rules.iter().map(String::as_str), &results);
    let results = results.iter().map(|result| AclCreationResult {
        error_code: result.as_ref().err().map_or(ErrorCode::None, |refusal| refusal.code),
        error_message: result.as_ref().err().map(|refusal| refusal.message.as_str()),
    });
    request
        .answer(&CreateAclsResponse { results: results.collect(), ..CreateAclsResponse::default() })
}

/// Converts a creation entry to an ACL, validating its numeric codes.
fn acl(one: &AclCreation<'_>) -> Result<Acl, Refusal> {
    let wrong = |what: &str, code: i8| Refusal {
        code: ErrorCode::InvalidRequest,
        message: format!("Invalid {what} {code}"),
    };
    let entry = Entry {
        principal: one.principal.to_owned(),
        host: one.host.to_owned(),
        operation: Operation::new(one.operation)
            .ok_or_else(|| wrong("operation", one.operation))?,
        permission: Permission::new(one.permission_type)
            .ok_or_else(|| wrong("permissionType", one.permission_type))?,
    };
    Ok(Acl {
        resource: ResourceType::new(one.resource_type)
            .ok_or_else(|| wrong("resourceType", one.resource_type))?,
        pattern: Pattern::new(one.resource_pattern_type)
            .ok_or_else(|| wrong("patternType", one.resource_pattern_type))?,
        name: one.resource_name.to_owned(),
        entry,
    })
}
