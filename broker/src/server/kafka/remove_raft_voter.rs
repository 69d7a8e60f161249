//! RemoveRaftVoter (key 81), version 0: removes a coordinator from the metadata quorum.
//!
//! The response is sent once the controller has accepted the request; DescribeQuorum shows when the
//! removal is complete.

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::remove_raft_voter::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};

use super::{Broken, Request};
use crate::cluster::quorum::{self, Change};
use crate::partitions::answer::Answer;
use crate::server::rights::{Rights, words};

/// Forwards the request to the controller.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<RemoveRaftVoterRequest<'_>>()?;
    if !rights.cluster(Operation::Alter) {
        return request.answer(&RemoveRaftVoterResponse {
            error_code: ErrorCode::ClusterAuthorizationFailed,
            error_message: Some(words(ResourceType::Cluster)),
            ..RemoveRaftVoterResponse::default()
        });
    }
    // Map a negative id to one that matches no coordinator.
    let leaving = Change::Leave(u32::try_from(body.voter_id).unwrap_or(u32::MAX));
    let outcome = quorum::change(&request.shard, body.cluster_id, leaving).await;
    request.note(std::iter::once(body.voter_id.to_string().as_str()), [&outcome]);
    let refusal = outcome.err();
    request.answer(&RemoveRaftVoterResponse {
        throttle_time_ms: 0,
        error_code: refusal.as_ref().map_or(ErrorCode::None, |it| it.code),
        error_message: refusal.as_ref().map(|it| &*it.message),
    })
}
