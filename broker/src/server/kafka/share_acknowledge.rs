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

use super::{Broken, Request};
use crate::coordinators::shares::{self, Acks, Changes, FIRST, LAST, Outcome, Who};
use crate::partitions::answer::Answer;
use crate::server::endpoints::{Hints, Seen};
use crate::server::rights::Rights;
use crate::shard::Shard;

/// Maximum length of a member id, which the client generates as a UUID string.
const MEMBER_BYTES_MAX: usize = 36;
/// The acknowledge type that renews a lock.
const RENEW: i8 = 4;

/// An error that applies to a whole share request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Refused {
    pub(super) code: ErrorCode,
    pub(super) message: Option<&'static str>,
}

impl Refused {
    /// Creates an `INVALID_REQUEST` error with a message.
    pub(super) const fn bad(message: &'static str) -> Self {
        Self { code: ErrorCode::InvalidRequest, message: Some(message) }
    }
}

impl From<ErrorCode> for Refused {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None }
    }
}

/// The partition data of a share request: session changes and acknowledgements.
#[derive(Debug, Default)]
pub(super) struct Asked {
    pub(super) changes: Changes,
    pub(super) acks: Vec<Acks>,
    /// Unknown or unauthorized partitions, each with its error code.
    pub(super) unknown: Vec<(TopicId, i32, ErrorCode)>,
}

/// Applies the acknowledgements. They are persisted before the response is sent.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<ShareAcknowledgeRequest<'_>>()?;
    match serve(request, rights, &body).await {
        Ok((who, outcomes)) => respond(request, &who, outcomes),
        Err(refused) => request.answer(&ShareAcknowledgeResponse {
            error_code: refused.code,
            error_message: refused.message,
            ..ShareAcknowledgeResponse::default()
        }),
    }
}

async fn serve(
    request: &Request,
    rights: &Rights,
    body: &ShareAcknowledgeRequest<'_>,
) -> Result<(Who, Vec<Outcome>), Refused> {
    let shard = &request.shard;
    let who = who(request, rights, body.group_id, body.member_id)?;
    let epoch = body.share_session_epoch;
    if epoch == FIRST {
        return Err(ErrorCode::InvalidShareSessionEpoch.into());
    }
    let asked = asked(&shard.view.image(), rights, body);
    check_renewals(&asked.acks, body.is_renew_ack)?;
    let turn = shares::turn(shard, &who, epoch, None).await?;
    let outcomes = shares::acknowledge(shard, &who, asked.acks).await;
    if epoch == LAST {
        request.client.forget(&super::share_fetch::about(&who));
        shares::leave(shard, &who, turn.left).await;
    }
    let unknown = asked.unknown.into_iter().filter_map(|(topic, index, code)| {
        let id = TopicPartition { topic, index: PartitionIndex::new(index)? };
        Some((id, Err(code.into())))
    });
    Ok((who, outcomes.into_iter().chain(unknown).collect()))
}

fn asked(image: &Image, rights: &Rights, body: &ShareAcknowledgeRequest<'_>) -> Asked {
    let mut asked = Asked::default();
    for topic in &body.topics {
        for partition in &topic.partitions {
            match find_allowed(image, rights, topic.topic_id, partition.partition_index) {
                Ok(id) => {
                    let batches = partition.acknowledgement_batches.clone();
                    asked.acks.push(Acks { partition: id, batches });
                }
                Err(code) => asked.unknown.push((topic.topic_id, partition.partition_index, code)),
            }
        }
    }
    asked
}

fn respond(request: &Request, who: &Who, mut outcomes: Vec<Outcome>) -> Result<Answer, Broken> {
    let shard = &request.shard;
    let image = shard.view.image();
    let mut hints = Hints::new(&image, &request.caller.listener.name);
    outcomes.sort_by_key(|(id, _)| *id);
    let mut responses: Vec<ShareAcknowledgeTopicResponse<'_>> = Vec::new();
    for (id, outcome) in outcomes {
        let (error_code, message) = match outcome {
            Ok(()) => (ErrorCode::None, ""),
            Err(wrong) => (wrong.code, wrong.message),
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
    request.answer(&ShareAcknowledgeResponse {
        acquisition_lock_timeout_ms: lock_ms(shard, who),
        responses,
        node_endpoints: hints.endpoints().map(endpoint).collect(),
        ..ShareAcknowledgeResponse::default()
    })
}

/// Validates and authorizes the request's group and member id.
pub(super) fn who(
    request: &Request,
    rights: &Rights,
    group: Option<&str>,
    member: Option<&str>,
) -> Result<Who, Refused> {
    if request.shard.view.image().feature(SHARE_VERSION).unwrap_or(0) < 1 {
        return Err(ErrorCode::UnsupportedVersion.into());
    }
    let group = group.filter(|group| !group.is_empty()).ok_or(ErrorCode::InvalidGroupId)?;
    if !rights.may(Operation::Read, ResourceType::Group, group) {
        return Err(ErrorCode::GroupAuthorizationFailed.into());
    }
    let fits = |member: &&str| !member.is_empty() && member.len() <= MEMBER_BYTES_MAX;
    let member = member.filter(fits).ok_or(Refused::bad("MemberId is invalid."))?;
    Ok(Who { group: group.into(), member: member.into() })
}

/// Rejects renewals in a request that does not set `is_renew_ack`.
pub(super) fn check_renewals(acks: &[Acks], is_renewal: bool) -> Result<(), Refused> {
    let mut types = acks.iter().flat_map(|one| &one.batches).flat_map(|one| &one.acknowledge_types);
    if !is_renewal && types.any(|one| *one == RENEW) {
        return Err(Refused::bad("The request renews locks but IsRenewAck is not set."));
    }
    Ok(())
}

/// Resolves a topic id and partition index, if the client may read the topic.
pub(super) fn find_allowed(
    image: &Image,
    rights: &Rights,
    topic: TopicId,
    index: i32,
) -> Result<TopicPartition, ErrorCode> {
    match rights.id(Operation::Read, image, topic) {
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
pub(super) fn lock_ms(shard: &Shard, who: &Who) -> i32 {
    let lock = shard.shares.settings_of(shard, &who.group).rules.lock;
    i32::try_from(lock.as_millis()).unwrap_or(i32::MAX)
}

/// Returns the current leader of a partition that was requested from the wrong broker.
pub(super) fn leader<'a>(
    shard: &'a Shard,
    hints: &mut Hints<'a>,
    id: TopicPartition,
    code: ErrorCode,
) -> ShareLeader {
    let (leader_id, leader_epoch) = hints.leader(shard, Some(id), code).unwrap_or((-1, -1));
    ShareLeader { leader_id, leader_epoch }
}

/// Converts a broker endpoint to its wire form.
pub(super) fn endpoint<'a>(broker: &Seen<'a>) -> ShareNodeEndpoint<'a> {
    ShareNodeEndpoint {
        node_id: broker.id.get(),
        host: broker.host,
        port: broker.port.into(),
        rack: broker.rack,
    }
}
