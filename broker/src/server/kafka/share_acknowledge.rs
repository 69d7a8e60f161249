//! ShareAcknowledge (key 79), versions 1 and 2: a share consumer acknowledges acquired records.
//!
//! Version 2 adds lock renewal. This file also holds the helpers shared with ShareFetch.

use metadata::Image;
use metadata::acl::{Operation, ResourceType};
use metadata::control::SHARE_VERSION;
use protocol::kafka::share_acknowledge::{
    AcknowledgedPartition, ShareAcknowledgeRequest, ShareAcknowledgeResponse,
    ShareAcknowledgeTopicResponse,
};
use protocol::kafka::share_fetch::{ShareLeader, ShareNodeEndpoint};
use protocol::{ErrorCode, PartitionIndex, TopicId, TopicPartition};

use super::{Request, RequestError};
use crate::coordinators::groups;
use crate::coordinators::shares::{
    self, AckOutcome, FINAL_SESSION_EPOCH, INITIAL_SESSION_EPOCH, PartitionAcks, SessionChanges,
    SessionRequest, SessionUpdate, ShareMemberKey,
};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;
use crate::server::endpoints::{BrokerEndpoint, LeaderHints};
use crate::shard::Shard;

/// Maximum length of a member id, which the client generates as a UUID string.
const MEMBER_BYTES_MAX: usize = 36;
/// The acknowledge type that renews a lock.
const RENEW: i8 = 4;

/// An error that applies to a whole share request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ShareRequestError {
    pub(super) code: ErrorCode,
    pub(super) message: Option<&'static str>,
}

impl ShareRequestError {
    /// Creates an `INVALID_REQUEST` error with a message.
    pub(super) const fn invalid(message: &'static str) -> Self {
        Self { code: ErrorCode::InvalidRequest, message: Some(message) }
    }
}

impl From<ErrorCode> for ShareRequestError {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None }
    }
}

/// The partition data of a share request: session changes and acknowledgements.
#[derive(Debug, Default)]
pub(super) struct RequestedPartitions {
    pub(super) changes: SessionChanges,
    pub(super) acks: Vec<PartitionAcks>,
    /// Unknown or unauthorized partitions, each with its error code.
    pub(super) unknown: Vec<(TopicId, i32, ErrorCode)>,
}

/// Applies the acknowledgements. They are persisted before the response is sent.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<ShareAcknowledgeRequest<'_>>()?;
    let served = serve(request, authorizer, &body).await;
    request.yield_if_large().await;
    match served {
        Ok((member_key, outcomes)) => respond(request, &member_key, outcomes),
        Err(rejected) => request.encode_response(&ShareAcknowledgeResponse {
            error_code: rejected.code,
            error_message: rejected.message,
            ..ShareAcknowledgeResponse::default()
        }),
    }
}

async fn serve(
    request: &Request,
    authorizer: &Authorizer,
    body: &ShareAcknowledgeRequest<'_>,
) -> Result<(ShareMemberKey, Vec<AckOutcome>), ShareRequestError> {
    let shard = &request.shard;
    let member_key = validate_member(request, authorizer, body.group_id, body.member_id)?;
    let epoch = body.share_session_epoch;
    if epoch == INITIAL_SESSION_EPOCH {
        return Err(ErrorCode::InvalidShareSessionEpoch.into());
    }
    let requested = requested_partitions(request, authorizer, body).await;
    check_renewals(&requested.acks, body.is_renew_ack)?;
    let turn = advance_session(request, &member_key, epoch, None).await?;
    let outcomes = shares::acknowledge(shard, &member_key, requested.acks).await;
    if epoch == FINAL_SESSION_EPOCH {
        shares::release_acquired(shard, &member_key, turn.to_release).await;
    }
    let unknown = requested.unknown.into_iter().filter_map(|(topic, index, code)| {
        let id = TopicPartition { topic, index: PartitionIndex::new(index)? };
        Some((id, Err(code.into())))
    });
    Ok((member_key, outcomes.into_iter().chain(unknown).collect()))
}

async fn requested_partitions(
    request: &Request,
    authorizer: &Authorizer,
    body: &ShareAcknowledgeRequest<'_>,
) -> RequestedPartitions {
    let image = &request.shard.view.image();
    let mut requested = RequestedPartitions::default();
    let mut count = 0;
    for topic in &body.topics {
        for partition in &topic.partitions {
            count += 1;
            request.shard.world.yield_after(count).await;
            match find_allowed(image, authorizer, topic.topic_id, partition.partition_index) {
                Ok(id) => {
                    let batches = partition.acknowledgement_batches.clone();
                    requested.acks.push(PartitionAcks { partition: id, batches });
                }
                Err(code) => {
                    requested.unknown.push((topic.topic_id, partition.partition_index, code));
                }
            }
        }
    }
    requested
}

fn respond(
    request: &Request,
    member_key: &ShareMemberKey,
    mut outcomes: Vec<AckOutcome>,
) -> Result<EncodedResponse, RequestError> {
    let shard = &request.shard;
    let image = shard.view.image();
    let mut hints = LeaderHints::new(&image, &request.caller.listener.name);
    outcomes.sort_by_key(|(id, _)| *id);
    let mut responses: Vec<ShareAcknowledgeTopicResponse<'_>> = Vec::new();
    for (id, outcome) in outcomes {
        let (error_code, message) = match outcome {
            Ok(()) => (ErrorCode::None, ""),
            Err(error) => (error.code, error.message),
        };
        let partition = AcknowledgedPartition {
            partition_index: id.index.get(),
            error_code,
            error_message: Some(message).filter(|text| !text.is_empty()),
            current_leader: leader(shard, &mut hints, id, error_code),
        };
        match responses.last_mut().filter(|topic| topic.topic_id == id.topic) {
            Some(topic) => topic.partitions.push(partition),
            None => responses.push(ShareAcknowledgeTopicResponse {
                topic_id: id.topic,
                partitions: vec![partition],
            }),
        }
    }
    request.encode_response(&ShareAcknowledgeResponse {
        acquisition_lock_timeout_ms: lock_ms(shard, member_key),
        responses,
        node_endpoints: hints.endpoints().map(endpoint).collect(),
        ..ShareAcknowledgeResponse::default()
    })
}

/// Validates and authorizes the request's group and member id.
pub(super) fn validate_member(
    request: &Request,
    authorizer: &Authorizer,
    group: Option<&str>,
    member: Option<&str>,
) -> Result<ShareMemberKey, ShareRequestError> {
    if request.shard.view.image().feature(SHARE_VERSION).unwrap_or(0) < 1 {
        return Err(ErrorCode::UnsupportedVersion.into());
    }
    let is_valid = |group: &&str| (1..=groups::ID_BYTES_MAX).contains(&group.len());
    let group = group.filter(is_valid).ok_or(ErrorCode::InvalidGroupId)?;
    if !authorizer.authorize(Operation::Read, ResourceType::Group, group) {
        return Err(ErrorCode::GroupAuthorizationFailed.into());
    }
    let is_valid = |member: &&str| !member.is_empty() && member.len() <= MEMBER_BYTES_MAX;
    let member =
        member.filter(is_valid).ok_or(ShareRequestError::invalid("MemberId is invalid."))?;
    let identity = (request.caller.principal.name.as_str(), request.caller.peer.ip());
    Ok(ShareMemberKey::new(group, member, authorizer.is_enabled().then_some(identity)))
}

/// Applies the request to its session. A session that it opens ends with its connection.
pub(super) async fn advance_session(
    request: &Request,
    member: &ShareMemberKey,
    epoch: i32,
    changes: Option<SessionChanges>,
) -> Result<SessionUpdate, ErrorCode> {
    let (shard, caller) = (&request.shard, &request.caller);
    let connection = (shard.id, caller.stats.id);
    let has_user = epoch == INITIAL_SESSION_EPOCH && shard.config.authorization.is_some();
    let user = has_user.then(|| caller.principal.name.clone());
    let session = SessionRequest { epoch, changes, connection, user };
    let update = shares::advance_session(shard, member, session).await?;
    if epoch == INITIAL_SESSION_EPOCH {
        shares::close_session_on_disconnect(shard, member, &request.client, connection);
    }
    Ok(update)
}

/// Rejects renewals in a request that does not set `is_renew_ack`.
pub(super) fn check_renewals(
    acks: &[PartitionAcks],
    is_renewal: bool,
) -> Result<(), ShareRequestError> {
    let mut types = acks.iter().flat_map(|one| &one.batches).flat_map(|one| &one.acknowledge_types);
    if !is_renewal && types.any(|one| *one == RENEW) {
        return Err(ShareRequestError::invalid(
            "The request renews locks but IsRenewAck is not set.",
        ));
    }
    Ok(())
}

/// Resolves a topic id and partition index, if the client may read the topic.
pub(super) fn find_allowed(
    image: &Image,
    authorizer: &Authorizer,
    topic: TopicId,
    index: i32,
) -> Result<TopicPartition, ErrorCode> {
    match authorizer.authorize_topic_id(Operation::Read, image, topic) {
        true => find(image, topic, index),
        false => Err(ErrorCode::TopicAuthorizationFailed),
    }
}

/// Resolves a topic id and partition index without authorization.
pub(super) fn find(image: &Image, topic: TopicId, index: i32) -> Result<TopicPartition, ErrorCode> {
    let known = image.topic(topic).ok_or(ErrorCode::UnknownTopicId)?;
    let index = PartitionIndex::new(index).filter(|index| known.partition(*index).is_some());
    let index = index.ok_or(ErrorCode::UnknownTopicOrPartition)?;
    Ok(TopicPartition { topic, index })
}

/// The group's acquisition lock timeout, in milliseconds.
pub(super) fn lock_ms(shard: &Shard, member_key: &ShareMemberKey) -> i32 {
    let lock = shard.shares.settings_of(shard, &member_key.group).window_config.lock_duration;
    i32::try_from(lock.as_millis()).unwrap_or(i32::MAX)
}

/// Returns the current leader of a partition that was requested from the wrong broker.
pub(super) fn leader<'a>(
    shard: &'a Shard,
    hints: &mut LeaderHints<'a>,
    id: TopicPartition,
    code: ErrorCode,
) -> ShareLeader {
    let (leader_id, leader_epoch) = hints.leader(shard, Some(id), code).unwrap_or((-1, -1));
    ShareLeader { leader_id, leader_epoch }
}

/// Converts a broker endpoint to its wire form.
pub(super) fn endpoint<'a>(broker: &BrokerEndpoint<'a>) -> ShareNodeEndpoint<'a> {
    ShareNodeEndpoint {
        node_id: broker.id.get(),
        host: broker.host,
        port: broker.port.into(),
        rack: broker.rack,
    }
}
