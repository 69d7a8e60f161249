//! DeleteGroups (key 42), versions 0 to 3: deletes empty groups and their offsets.

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::delete_groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse,
};

use super::{Request, RequestError};
use crate::coordinators::groups;
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Deletes each group.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<DeleteGroupsRequest<'_>>()?;
    let mut results = Vec::with_capacity(body.groups_names.len());
    for group_id in body.groups_names {
        let deleted = match authorizer.authorize(Operation::Delete, ResourceType::Group, group_id) {
            true => groups::delete(&request.shard, group_id).await,
            false => Err(ErrorCode::GroupAuthorizationFailed),
        };
        let error_code = deleted.err().unwrap_or(ErrorCode::None);
        // These error codes are self-explanatory, so no message is sent.
        results.push(DeletableGroupResult { group_id, error_code, error_message: None });
        request.shard.world.yield_if_needed().await;
    }
    request.audit_codes(results.iter().map(|it| (it.group_id, it.error_code)));
    request.encode_response(&DeleteGroupsResponse { results, ..DeleteGroupsResponse::default() })
}
