//! AddRaftVoter (key 80), versions 0 and 1: adds a coordinator to the metadata quorum.
//!
//! The response is sent once the controller has accepted the request, regardless of
//! `ack_when_committed`: the new coordinator first replicates the whole log, which may exceed the
//! client's timeout. It becomes a voter once it has caught up, as DescribeQuorum shows. The
//! directory id is ignored, because the coordinator reports its own.

use metadata::acl::{Operation, ResourceType};
use metadata::control::CommandError;
use protocol::ErrorCode;
use protocol::kafka::add_raft_voter::{AddRaftVoterRequest, AddRaftVoterResponse};

use super::{Request, RequestError};
use crate::cluster::quorum::{self, Change};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::{Authorizer, denied_message};

/// Forwards the request to the controller.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<AddRaftVoterRequest<'_>>()?;
    if !authorizer.authorize_cluster(Operation::Alter) {
        return request.encode_response(&AddRaftVoterResponse {
            error_code: ErrorCode::ClusterAuthorizationFailed,
            error_message: Some(denied_message(ResourceType::Cluster)),
            ..AddRaftVoterResponse::default()
        });
    }
    let joining = body.listeners.first().map(|at| {
        // An IPv6 address needs its brackets.
        let host =
            if at.host.contains(':') { format!("[{}]", at.host) } else { at.host.to_owned() };
        Change::Join(format!("{}@{host}:{}", body.voter_id, at.port))
    });
    let outcome = match joining {
        Some(change) => quorum::change(&request.shard, body.cluster_id, change).await,
        None => Err(CommandError {
            code: ErrorCode::InvalidRequest,
            message: "Add voter request didn't include the endpoints".to_owned(),
        }),
    };
    request.audit(std::iter::once(body.voter_id.to_string().as_str()), [&outcome]);
    let api_error = outcome.err();
    request.encode_response(&AddRaftVoterResponse {
        throttle_time_ms: 0,
        error_code: api_error.as_ref().map_or(ErrorCode::None, |it| it.code),
        error_message: api_error.as_ref().map(|it| &*it.message),
    })
}
