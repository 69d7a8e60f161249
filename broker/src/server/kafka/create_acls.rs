//! CreateAcls (key 30), versions 1 to 3: adds ACLs.

use metadata::acl::{
    ACLS_PER_REQUEST, Acl, AclEntry, CLUSTER, Operation, Pattern, Permission, ResourceType,
};
use metadata::control::{Command, CommandError, Reply};
use protocol::ErrorCode;
use protocol::kafka::create_acls::{
    AclCreation, AclCreationResult, CreateAclsRequest, CreateAclsResponse,
};

use super::{Request, RequestError};
use crate::controller_client::decide::{decide, fail_all, run_valid, unexpected};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::{Authorizer, disabled};

/// Adds the ACLs. Responds once they are in effect on every shard of this broker.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<CreateAclsRequest<'_>>()?;
    let allowed = if authorizer.is_enabled() {
        authorizer.check(Operation::Alter, ResourceType::Cluster, CLUSTER)
    } else {
        Err(disabled())
    };
    if body.creations.len() > ACLS_PER_REQUEST {
        let error = allowed.err().unwrap_or_else(CommandError::too_many_acls);
        request.audit_codes([(CLUSTER, error.code)].into_iter());
        let result =
            AclCreationResult { error_code: error.code, error_message: Some(&error.message) };
        let results = vec![result; body.creations.len()];
        request.yield_if_large().await;
        return request.encode_response(&CreateAclsResponse { results, ..Default::default() });
    }
    let items = body.creations.iter().map(|one| allowed.clone().and_then(|()| acl(one)));
    let create = async |acls: Vec<Acl>| {
        let count = acls.len();
        match decide(&request.shard, Command::CreateAcls(acls)).await {
            Ok(Reply::CreatedAcls(results)) => results,
            Ok(_) => fail_all(&request.shard, unexpected(), count).await,
            Err(api_error) => fail_all(&request.shard, api_error, count).await,
        }
    };
    let results = run_valid(&request.shard, items, create).await;
    let describe = |one| acl(one).map_or_else(|invalid| invalid.message, |acl| acl.to_string());
    let rules: Vec<String> = request.shard.world.collect(body.creations.iter().map(describe)).await;
    request.audit_many(rules.iter().map(String::as_str), &results).await;
    let results = results.iter().map(|result| AclCreationResult {
        error_code: result.as_ref().err().map_or(ErrorCode::None, |api_error| api_error.code),
        error_message: result.as_ref().err().map(|api_error| api_error.message.as_str()),
    });
    request.encode_response(&CreateAclsResponse {
        results: results.collect(),
        ..CreateAclsResponse::default()
    })
}

/// Converts a creation entry to an ACL, validating its numeric codes.
fn acl(one: &AclCreation<'_>) -> Result<Acl, CommandError> {
    let invalid = |what: &str, code: i8| CommandError {
        code: ErrorCode::InvalidRequest,
        message: format!("Invalid {what} {code}"),
    };
    let entry = AclEntry {
        principal: one.principal.to_owned(),
        host: one.host.to_owned(),
        operation: Operation::new(one.operation)
            .ok_or_else(|| invalid("operation", one.operation))?,
        permission: Permission::new(one.permission_type)
            .ok_or_else(|| invalid("permissionType", one.permission_type))?,
    };
    Ok(Acl {
        resource: ResourceType::new(one.resource_type)
            .ok_or_else(|| invalid("resourceType", one.resource_type))?,
        pattern: Pattern::new(one.resource_pattern_type)
            .ok_or_else(|| invalid("patternType", one.resource_pattern_type))?,
        name: one.resource_name.to_owned(),
        entry,
    })
}
