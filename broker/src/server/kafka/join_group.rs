//! JoinGroup (key 11), versions 0 to 9: joins a classic group and waits for its next generation.
//!
//! Version 4 requires a member id before joining (KIP-394); version 5 adds static members
//! (KIP-345); version 9 lets the group leader skip the assignment (KIP-814).

use bytes::Bytes;
use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::join_group::{JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember};

use super::{Request, RequestError};
use crate::coordinators::groups::{self, JoinRequest};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Joins the group. The response may be delayed until the rebalance completes.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<JoinGroupRequest<'_>>()?;
    if !authorizer.authorize(Operation::Read, ResourceType::Group, body.group_id) {
        return request.encode_response(&JoinGroupResponse {
            error_code: ErrorCode::GroupAuthorizationFailed,
            generation_id: -1,
            protocol_name: (request.version.number < 7).then_some(""),
            member_id: body.member_id,
            ..JoinGroupResponse::default()
        });
    }
    let protocols = body.protocols.iter().map(|protocol| {
        // Copy the metadata, because the member outlives the request buffer.
        (protocol.name.to_owned(), Bytes::copy_from_slice(protocol.metadata))
    });
    let command = JoinRequest {
        group: body.group_id.to_owned(),
        member_id: body.member_id.to_owned(),
        instance_id: body.group_instance_id.map(str::to_owned),
        client_id: request.client_id().to_owned(),
        client_host: request.client_host(),
        session_ms: body.session_timeout_ms,
        rebalance_ms: body.rebalance_timeout_ms,
        protocol_type: body.protocol_type.to_owned(),
        protocols: protocols.collect(),
        require_known_member_id: request.version.number >= 4,
        supports_skip_assignment: request.version.number >= 9,
    };
    let joined = groups::join(&request.shard, command).await;
    let members = joined.members.iter().map(|(id, instance, metadata)| JoinGroupResponseMember {
        member_id: id,
        group_instance_id: instance.as_deref(),
        metadata,
    });
    let no_name = (request.version.number < 7).then_some("");
    request.encode_response(&JoinGroupResponse {
        error_code: joined.code,
        generation_id: joined.generation,
        protocol_type: joined.protocol_type.as_deref(),
        protocol_name: joined.protocol.as_deref().or(no_name),
        leader: &joined.leader,
        skip_assignment: joined.skip_assignment && request.version.number >= 9,
        member_id: &joined.member_id,
        members: members.collect(),
        ..JoinGroupResponse::default()
    })
}
