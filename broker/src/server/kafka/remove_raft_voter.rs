//! RemoveRaftVoter (key 81), version 0: removes a coordinator from the metadata quorum.
//!
//! The response is sent once the controller has accepted the request; DescribeQuorum shows when the
//! removal is complete.

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::remove_raft_voter::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};

use super::{Request, RequestError};
use crate::cluster::quorum::{self, Change};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::{Authorizer, denied_message};

/// Forwards the request to the controller.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<RemoveRaftVoterRequest<'_>>()?;
    if !authorizer.authorize_cluster(Operation::Alter) {
        return request.encode_response(&RemoveRaftVoterResponse {
            error_code: ErrorCode::ClusterAuthorizationFailed,
            error_message: Some(denied_message(ResourceType::Cluster)),
            ..RemoveRaftVoterResponse::default()
        });
    }
    // Map a negative id to one that matches no coordinator.
    let leaving = Change::Leave(u32::try_from(body.voter_id).unwrap_or(u32::MAX));
    let outcome = quorum::change(&request.shard, body.cluster_id, leaving).await;
    request.audit(std::iter::once(body.voter_id.to_string().as_str()), [&outcome]);
    let api_error = outcome.err();
    request.encode_response(&RemoveRaftVoterResponse {
        throttle_time_ms: 0,
        error_code: api_error.as_ref().map_or(ErrorCode::None, |it| it.code),
        error_message: api_error.as_ref().map(|it| &*it.message),
    })
}
