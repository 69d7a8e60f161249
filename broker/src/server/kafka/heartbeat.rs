//! Heartbeat (key 12), versions 0 to 4: keeps a group member's session alive and signals
//! rebalances.

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::heartbeat::{HeartbeatRequest, HeartbeatResponse};

use super::{Request, RequestError};
use crate::coordinators::groups;
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Renews the member's session.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<HeartbeatRequest<'_>>()?;
    if !authorizer.authorize(Operation::Read, ResourceType::Group, body.group_id) {
        let error_code = ErrorCode::GroupAuthorizationFailed;
        return request
            .encode_response(&HeartbeatResponse { error_code, ..HeartbeatResponse::default() });
    }
    let error_code = groups::heartbeat(
        &request.shard,
        body.group_id,
        body.member_id,
        body.group_instance_id,
        body.generation_id,
    )
    .await;
    request.encode_response(&HeartbeatResponse { error_code, ..HeartbeatResponse::default() })
}
