//! SyncGroup (key 14), versions 0 to 5: the group leader submits a generation's assignments, and
//! each member receives its own.
//!
//! Version 5 validates the protocol type and name (KIP-559).

use bytes::Bytes;
use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::sync_group::{SyncGroupRequest, SyncGroupResponse};

use super::{Request, RequestError};
use crate::coordinators::groups::{self, SyncRequest};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Returns the member's assignment once the group leader has submitted it and it is durable.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<SyncGroupRequest<'_>>()?;
    if !authorizer.authorize(Operation::Read, ResourceType::Group, body.group_id) {
        return request.encode_response(&SyncGroupResponse {
            error_code: ErrorCode::GroupAuthorizationFailed,
            ..SyncGroupResponse::default()
        });
    }
    let assignments = body.assignments.iter().map(|assignment| {
        (assignment.member_id.to_owned(), Bytes::copy_from_slice(assignment.assignment))
    });
    let command = SyncRequest {
        group: body.group_id.to_owned(),
        member_id: body.member_id.to_owned(),
        instance_id: body.group_instance_id.map(str::to_owned),
        generation: body.generation_id,
        protocol_type: body.protocol_type.map(str::to_owned),
        protocol: body.protocol_name.map(str::to_owned),
        assignments: request.shard.world.collect(assignments).await,
    };
    let synced = groups::sync(&request.shard, command).await;
    request.encode_response(&SyncGroupResponse {
        error_code: synced.code,
        protocol_type: synced.protocol_type.as_deref(),
        protocol_name: synced.protocol.as_deref(),
        assignment: &synced.assignment,
        ..SyncGroupResponse::default()
    })
}
