//! LeaveGroup (key 13), versions 0 to 5: removes members from a group, at their own or an
//! administrator's request.
//!
//! Version 3 adds batching and removal of static members by instance id (KIP-345).

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::leave_group::{LeaveGroupRequest, LeaveGroupResponse, MemberResponse};

use super::{Request, RequestError};
use crate::coordinators::groups;
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Removes the members from the group.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<LeaveGroupRequest<'_>>()?;
    if !authorizer.authorize(Operation::Read, ResourceType::Group, body.group_id) {
        let error_code = ErrorCode::GroupAuthorizationFailed;
        return request
            .encode_response(&LeaveGroupResponse { error_code, ..LeaveGroupResponse::default() });
    }
    let many = request.version.number >= 3;
    let leaving: Vec<(&str, Option<&str>)> = if many {
        body.members.iter().map(|one| (one.member_id, one.group_instance_id)).collect()
    } else {
        vec![(body.member_id, None)]
    };
    let owned = leaving.iter().map(|(id, name)| ((*id).to_owned(), name.map(str::to_owned)));
    let outcome = groups::leave(&request.shard, body.group_id, owned.collect()).await;
    let (error_code, codes) = match outcome {
        Ok(codes) => (ErrorCode::None, codes),
        Err(code) => (code, Vec::new()),
    };
    if !many {
        // These versions have a single member, whose error code becomes the top-level one.
        let error_code = codes.first().copied().unwrap_or(error_code);
        return request
            .encode_response(&LeaveGroupResponse { error_code, ..LeaveGroupResponse::default() });
    }
    let members = leaving.iter().zip(&codes).map(|((member_id, name), code)| MemberResponse {
        member_id,
        group_instance_id: *name,
        error_code: *code,
    });
    request.encode_response(&LeaveGroupResponse {
        error_code,
        members: members.collect(),
        ..LeaveGroupResponse::default()
    })
}
