//! RemoveRaftVoter (key 81), version 0: have a coordinator leave the quorum behind the metadata log.
//!
//! It is answered once the controller has taken the request; DescribeQuorum shows when it has left.

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::remove_raft_voter::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};

use super::{Broken, Request};
use crate::cluster::quorum::{self, Change};
use crate::partitions::answer::Answer;
use crate::server::rights::{Rights, words};

/// Takes the request to the controller.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<RemoveRaftVoterRequest<'_>>()?;
    if !rights.cluster(Operation::Alter) {
        return request.answer(&RemoveRaftVoterResponse {
            error_code: ErrorCode::ClusterAuthorizationFailed,
            error_message: Some(words(ResourceType::Cluster)),
            ..RemoveRaftVoterResponse::default()
        });
    }
    // A number that no coordinator can have is none's.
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
