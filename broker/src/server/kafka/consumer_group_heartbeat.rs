//! ConsumerGroupHeartbeat (key 68), versions 0 and 1: joins, stays in or leaves a group with
//! broker-side assignment (KIP-848).
//!
//! In version 1 the client generates its member id (KIP-1082) and may subscribe by regular
//! expression.
//!
//! This file also holds the helpers shared with ShareGroupHeartbeat.

use std::time::Duration;

use metadata::acl::{Operation, ResourceType};
use metadata::control::GROUP_VERSION;
use protocol::ErrorCode;
use protocol::kafka::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, HeartbeatAssignment,
    HeartbeatTopicPartitions,
};

use super::{Request, RequestError};
use crate::coordinators::groups::{
    self, Assignor, ConsumerHeartbeatResult, GroupError, HeartbeatRequest, LEAVE_GROUP_EPOCH,
    LEAVE_GROUP_STATIC_EPOCH,
};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Passes the heartbeat to the group coordinator. The response reflects only persisted state.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<ConsumerGroupHeartbeatRequest<'_>>()?;
    let names = body.subscribed_topic_names.iter().flatten().copied();
    let allowed = authorize_member(request, authorizer, body.group_id, names).await;
    let outcome = match allowed.and_then(|()| check(request, &body)) {
        Err(api_error) => ConsumerHeartbeatResult::error(api_error),
        Ok(()) => {
            groups::consumer_heartbeat(&request.shard, command(request, authorizer, &body)).await
        }
    };
    let assignment = outcome.assignment.as_ref().map(|partitions| HeartbeatAssignment {
        topic_partitions: groups::by_topic(partitions)
            .map(|(topic_id, partitions)| HeartbeatTopicPartitions { topic_id, partitions })
            .collect(),
    });
    request.encode_response(&ConsumerGroupHeartbeatResponse {
        error_code: outcome.code,
        error_message: outcome.message,
        member_id: Some(outcome.member_id.as_str()).filter(|id| !id.is_empty()),
        member_epoch: outcome.epoch,
        heartbeat_interval_ms: i32::try_from(outcome.interval.as_millis()).unwrap_or(i32::MAX),
        assignment,
        ..ConsumerGroupHeartbeatResponse::default()
    })
}

/// Checks that the client may read the group and describe the subscribed topics, so that
/// subscribing does not reveal whether a topic exists.
pub(super) async fn authorize_member<'a>(
    request: &Request,
    authorizer: &Authorizer,
    group: &str,
    names: impl Iterator<Item = &'a str>,
) -> Result<(), GroupError> {
    if !authorizer.authorize(Operation::Read, ResourceType::Group, group) {
        return Err(ErrorCode::GroupAuthorizationFailed.into());
    }
    let rejected = authorizer
        .unauthorized_topics(Operation::Describe, &request.shard.view.image(), names)
        .await;
    if rejected.is_empty() { Ok(()) } else { Err(ErrorCode::TopicAuthorizationFailed.into()) }
}

/// Validates the request without the group's state, in the same order as Kafka.
fn check(request: &Request, body: &ConsumerGroupHeartbeatRequest<'_>) -> Result<(), GroupError> {
    let bad = |message| Err(GroupError { code: ErrorCode::InvalidRequest, message });
    let settings = &request.shard.groups.settings;
    if request.shard.view.image().feature(GROUP_VERSION).unwrap_or(0) < 1 {
        return Err(ErrorCode::UnsupportedVersion.into());
    }
    let needs_id = request.version.number >= 1
        || body.member_epoch > 0
        || body.member_epoch == LEAVE_GROUP_EPOCH;
    if needs_id && body.member_id.is_empty() {
        return bad("MemberId can't be empty.");
    }
    if body.group_id.is_empty() {
        return bad("GroupId can't be empty.");
    }
    if body.instance_id == Some("") {
        return bad("InstanceId can't be empty.");
    }
    if body.rack_id == Some("") {
        return bad("RackId can't be empty.");
    }
    match body.member_epoch {
        0 => {
            if body.rebalance_timeout_ms == -1 {
                return bad("RebalanceTimeoutMs must be provided in first request.");
            }
            if body.topic_partitions.as_ref().is_none_or(|held| !held.is_empty()) {
                return bad("TopicPartitions must be empty when (re-)joining.");
            }
            if body.subscribed_topic_names.is_none() && body.subscribed_topic_regex.is_none() {
                return bad(
                    "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.",
                );
            }
        }
        LEAVE_GROUP_STATIC_EPOCH if body.instance_id.is_none() => {
            return bad("InstanceId can't be null.");
        }
        LEAVE_GROUP_EPOCH | LEAVE_GROUP_STATIC_EPOCH | 1.. => {}
        _ => return bad("MemberEpoch is invalid."),
    }
    if let Some(name) = body.server_assignor {
        let known = Assignor::new(name);
        if !known.is_some_and(|one| settings.consumer_config.assignors.contains(&one)) {
            return Err(GroupError {
                code: ErrorCode::UnsupportedAssignor,
                message: "ServerAssignor is not supported. Supported assignors: uniform, range.",
            });
        }
    }
    if names_bytes(body) > groups::MEMBER_BYTES_MAX {
        return bad("SubscribedTopicNames are too long.");
    }
    Ok(())
}

/// The number of bytes that the broker must store for this member.
fn names_bytes(body: &ConsumerGroupHeartbeatRequest<'_>) -> usize {
    let names = body.subscribed_topic_names.iter().flatten().map(|name| name.len());
    let others =
        [body.instance_id, body.rack_id, body.server_assignor, body.subscribed_topic_regex];
    names.chain(others.into_iter().flatten().map(str::len)).sum::<usize>() + body.member_id.len()
}

fn command(
    request: &Request,
    authorizer: &Authorizer,
    body: &ConsumerGroupHeartbeatRequest<'_>,
) -> HeartbeatRequest {
    let text = |text: Option<&str>| text.map(str::to_owned);
    let owned = body.topic_partitions.as_ref().map(|held| {
        groups::partitions(held.iter().map(|one| (one.topic_id, one.partitions.as_slice())))
    });
    let names = body.subscribed_topic_names.as_ref();
    HeartbeatRequest {
        group: body.group_id.to_owned(),
        member_id: body.member_id.to_owned(),
        epoch: body.member_epoch,
        instance_id: text(body.instance_id),
        rack_id: text(body.rack_id),
        client_id: request.client_id().to_owned(),
        client_host: request.client_host(),
        rebalance_timeout: u64::try_from(body.rebalance_timeout_ms).ok().map(Duration::from_millis),
        topic_names: names.map(|names| names.iter().map(|name| (*name).to_owned()).collect()),
        topic_regex: text(body.subscribed_topic_regex),
        assignor: text(body.server_assignor),
        owned,
        who: authorizer.subject(),
    }
}
