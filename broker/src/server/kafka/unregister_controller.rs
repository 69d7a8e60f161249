//! UnregisterController (key 94), version 0: forget a coordinator that does not vote.
//!
//! A coordinator has no registration apart from its membership in the quorum, so RemoveRaftVoter
//! also unregisters it. As in Kafka, this request never changes the set of voters.

use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::control::CommandError;
use protocol::ErrorCode;
use protocol::kafka::unregister_controller::{
    UnregisterControllerRequest, UnregisterControllerResponse,
};

use super::{Request, RequestError};
use crate::cluster::quorum::{self, Change};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Needs `ALTER` on the cluster.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let id = request.decode::<UnregisterControllerRequest>()?.controller_id;
    let mut result = authorizer.check(Operation::Alter, ResourceType::Cluster, CLUSTER);
    if result.is_ok() {
        result = unregister(request, id).await;
        request.audit(std::iter::once(id.to_string().as_str()), [&result]);
    }
    let error = result.err();
    request.encode_response(&UnregisterControllerResponse {
        throttle_time_ms: 0,
        error_code: error.as_ref().map_or(ErrorCode::None, |it| it.code),
        error_message: error.as_ref().map(|it| &*it.message),
    })
}

async fn unregister(request: &Request, id: i32) -> Result<(), CommandError> {
    let members = quorum::describe(&request.shard).await?.voters;
    if !members.iter().any(|member| member.id == id) {
        let message = format!("Coordinator {id} is not registered.");
        return Err(CommandError { code: ErrorCode::ControllerIdNotRegistered, message });
    }
    if members.iter().any(|member| member.id == id && member.is_voter) {
        let message = format!(
            "Coordinator {id} is a voter. Remove it from the quorum, which also unregisters it."
        );
        return Err(CommandError { code: ErrorCode::InvalidRequest, message });
    }
    quorum::change(&request.shard, None, Change::Leave(id.unsigned_abs())).await
}
