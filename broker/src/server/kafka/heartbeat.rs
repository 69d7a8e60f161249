//! Heartbeat (key 12), versions 0 to 4: keeps a group member's session alive and signals
//! rebalances.

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::heartbeat::{HeartbeatRequest, HeartbeatResponse};

use super::{Broken, Request};
use crate::coordinators::groups;
use crate::partitions::answer::Answer;
use crate::server::rights::Rights;

/// Renews the member's session.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<HeartbeatRequest<'_>>()?;
    if !rights.may(Operation::Read, ResourceType::Group, body.group_id) {
        let error_code = ErrorCode::GroupAuthorizationFailed;
        return request.answer(&HeartbeatResponse { error_code, ..HeartbeatResponse::default() });
    }
    let error_code = groups::heartbeat(
        &request.shard,
        body.group_id,
        body.member_id,
        body.group_instance_id,
        body.generation_id,
    )
    .await;
    request.answer(&HeartbeatResponse { error_code, ..HeartbeatResponse::default() })
}
