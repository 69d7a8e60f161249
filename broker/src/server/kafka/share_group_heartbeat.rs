//! ShareGroupHeartbeat (key 76), version 1: joins, stays in or leaves a share group.

use metadata::control::SHARE_VERSION;
use protocol::ErrorCode;
use protocol::kafka::share_group_heartbeat::{
    ShareAssignment, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, ShareTopicPartitions,
};

use super::consumer_group_heartbeat::authorize_member;
use super::{Request, RequestError};
use crate::coordinators::groups::{
    self, ConsumerHeartbeatResult, GroupError, LEAVE_GROUP_EPOCH, ShareHeartbeat,
};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Maximum length of a member id, which the client generates as a UUID string.
const MEMBER_BYTES_MAX: usize = 36;

/// Passes the heartbeat to the group coordinator.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<ShareGroupHeartbeatRequest<'_>>()?;
    let names = body.subscribed_topic_names.iter().flatten().copied();
    let allowed = authorize_member(request, authorizer, body.group_id, names).await;
    let outcome = match allowed.and_then(|()| check(request, &body)) {
        Err(api_error) => ConsumerHeartbeatResult::error(api_error),
        Ok(()) => {
            let names = body.subscribed_topic_names.as_ref();
            let beat = ShareHeartbeat {
                group: body.group_id.to_owned(),
                member_id: body.member_id.to_owned(),
                epoch: body.member_epoch,
                rack_id: body.rack_id.map(str::to_owned),
                client_id: request.client_id().to_owned(),
                client_host: request.client_host(),
                topic_names: names
                    .map(|names| names.iter().map(|name| (*name).to_owned()).collect()),
            };
            groups::share_heartbeat(&request.shard, beat).await
        }
    };
    let assignment = outcome.assignment.as_ref().map(|partitions| ShareAssignment {
        topic_partitions: groups::by_topic(partitions)
            .map(|(topic_id, partitions)| ShareTopicPartitions { topic_id, partitions })
            .collect(),
    });
    request.encode_response(&ShareGroupHeartbeatResponse {
        error_code: outcome.code,
        error_message: outcome.message,
        member_id: Some(outcome.member_id.as_str()).filter(|id| !id.is_empty()),
        member_epoch: outcome.epoch,
        heartbeat_interval_ms: i32::try_from(outcome.interval.as_millis()).unwrap_or(i32::MAX),
        assignment,
        ..ShareGroupHeartbeatResponse::default()
    })
}

/// Validates the request without the group's state, in the same order as Kafka.
fn check(request: &Request, body: &ShareGroupHeartbeatRequest<'_>) -> Result<(), GroupError> {
    let bad = |message| Err(GroupError { code: ErrorCode::InvalidRequest, message });
    if request.shard.view.image().feature(SHARE_VERSION).unwrap_or(0) < 1 {
        return Err(ErrorCode::UnsupportedVersion.into());
    }
    if body.group_id.is_empty() {
        return bad("GroupId can't be empty.");
    }
    if body.member_id.is_empty() {
        return bad("MemberId can't be empty.");
    }
    if body.member_id.len() > MEMBER_BYTES_MAX {
        return bad("MemberId is too long.");
    }
    if body.rack_id == Some("") {
        return bad("RackId can't be empty.");
    }
    if body.member_epoch < LEAVE_GROUP_EPOCH {
        return bad("MemberEpoch is invalid.");
    }
    let names = body.subscribed_topic_names.as_deref();
    if body.member_epoch == 0 && names.is_none_or(<[_]>::is_empty) {
        return bad("SubscribedTopicNames must be set in first request.");
    }
    let bytes = names.into_iter().flatten().chain(&body.rack_id).map(|text| text.len());
    if bytes.sum::<usize>() > groups::MEMBER_BYTES_MAX {
        return bad("SubscribedTopicNames are too long.");
    }
    Ok(())
}
