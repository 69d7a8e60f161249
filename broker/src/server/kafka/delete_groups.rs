//! DeleteGroups (key 42), versions 0 to 3: deletes empty groups and their offsets.

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::delete_groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse,
};

use super::{Broken, Request};
use crate::coordinators::groups;
use crate::partitions::answer::Answer;
use crate::server::rights::Rights;

/// Deletes each group.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<DeleteGroupsRequest<'_>>()?;
    let mut results = Vec::with_capacity(body.groups_names.len());
    for group_id in body.groups_names {
        let deleted = match rights.may(Operation::Delete, ResourceType::Group, group_id) {
            true => groups::delete(&request.shard, group_id).await,
            false => Err(ErrorCode::GroupAuthorizationFailed),
        };
        let error_code = deleted.err().unwrap_or(ErrorCode::None);
        // These error codes are self-explanatory, so no message is sent.
        results.push(DeletableGroupResult { group_id, error_code, error_message: None });
    }
    request.note_codes(results.iter().map(|it| (it.group_id, it.error_code)));
    request.answer(&DeleteGroupsResponse { results, ..DeleteGroupsResponse::default() })
}
