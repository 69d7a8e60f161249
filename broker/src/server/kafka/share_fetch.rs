//! ShareFetch (key 78), versions 1 and 2: a share consumer acquires records and acknowledges
//! earlier ones.
//!
//! Version 2 adds a strict record limit and lock renewal.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use metadata::acl::Operation;
use protocol::kafka::share_fetch::head::{self, ShareFetchHead, TopicParts};
use protocol::kafka::share_fetch::{
    AcquiredRecords, ShareFetchRequest, ShareLeader, SharePartitionData,
};
use protocol::wire::Wire;
use protocol::{ErrorCode, PartitionIndex, TopicId, TopicPartition};
use runtime::sync::Permit;

use super::share_acknowledge::{self, RequestedPartitions, ShareRequestError};
use super::{Request, RequestError, with_length};
use crate::coordinators::shares::{
    self, AckOutcome, AcknowledgeError, FINAL_SESSION_EPOCH, FetchedSharePartition,
    INITIAL_SESSION_EPOCH, PartitionAcks, SessionChanges, SessionUpdate, ShareFetchParams,
    ShareFetchResult, ShareMemberKey,
};
use crate::partitions::read::WAIT_MAX;
use crate::partitions::response::{EncodedResponse, RecordSlice};
use crate::server::authorizer::Authorizer;
use crate::server::client_quotas::ClientQuotas;
use crate::server::endpoints::LeaderHints;
use crate::shard::metrics::Count;

/// The acquire mode that limits the number of records exactly, rather than rounding up to a batch
/// boundary.
const RECORD_LIMIT: i8 = 1;
/// Maximum time to wait for more records to fill a response. Other members with smaller requests
/// may keep acquiring records as soon as they are available.
const GATHER_MAX: Duration = Duration::from_millis(50);
/// Maximum wait for records while a partition that an earlier request added has an error. Not zero,
/// because a client without a backoff would repeat its request in a tight loop.
const ERROR_WAIT_MAX: Duration = Duration::from_millis(100);
/// Maximum throttle time per request, unless the locks expire sooner, so that the client does not
/// consider the broker dead.
const THROTTLE_MAX: Duration = Duration::from_secs(10);

/// The per-partition results of a share fetch.
#[derive(Default)]
struct PartitionResults {
    parts: Vec<(TopicPartition, FetchedSharePartition)>,
    /// The result of each partition's acknowledgements.
    acks: Vec<AckOutcome>,
    /// Unknown or unauthorized partitions, each with its error code.
    unknown: BTreeMap<(TopicId, i32), ErrorCode>,
    /// The partitions that had acknowledgements; filled only if `unknown` is not empty.
    with_acks: BTreeSet<(TopicId, i32)>,
    permit: Option<Permit>,
}

/// Applies the acknowledgements and acquires records, waiting for them if necessary.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    request.shard.metrics.add(Count::FetchRequests, 1);
    let body = request.decode::<ShareFetchRequest<'_>>()?;
    let served = serve(request, authorizer, &body).await;
    request.yield_if_large().await;
    match served {
        Ok((member_key, result)) => respond(request, &member_key, result),
        Err(rejected) => {
            request.count_outcome(rejected.code);
            let head = ShareFetchHead {
                throttle_time_ms: request.throttle_time_ms(ClientQuotas::throttle_time),
                error_code: rejected.code,
                error_message: rejected.message,
                ..ShareFetchHead::default()
            };
            let mut bytes = request.response_header();
            head::write(&mut bytes, request.version, head, (&[], &[]))?;
            Ok(EncodedResponse::new(with_length(bytes, 0)))
        }
    }
}

async fn serve(
    request: &Request,
    authorizer: &Authorizer,
    body: &ShareFetchRequest<'_>,
) -> Result<(ShareMemberKey, PartitionResults), ShareRequestError> {
    let shard = &request.shard;
    let member_key =
        share_acknowledge::validate_member(request, authorizer, body.group_id, body.member_id)?;
    let epoch = body.share_session_epoch;
    let requested = requested_partitions(request, authorizer, body).await;
    if epoch == INITIAL_SESSION_EPOCH && !requested.acks.is_empty() {
        return Err(ShareRequestError::invalid(
            "The first request of a share session must not have acknowledgements.",
        ));
    }
    if body.is_renew_ack
        && [body.max_bytes, body.min_bytes, body.max_records, body.max_wait_ms] != [0; 4]
    {
        return Err(ShareRequestError::invalid(
            "A request that renews locks must not fetch records.",
        ));
    }
    share_acknowledge::check_renewals(&requested.acks, body.is_renew_ack)?;
    let wait = Duration::from_millis(u64::try_from(body.max_wait_ms).unwrap_or(0)).min(WAIT_MAX);
    let deadline = shard.world.now() + wait;
    let turn =
        share_acknowledge::advance_session(request, &member_key, epoch, Some(requested.changes))
            .await;
    if turn == Err(ErrorCode::ShareSessionLimitReached) {
        // Delay the error, or clients would retry in a tight loop while the session limit is
        // reached.
        let _either_way = shard.world.timeout(wait, shard.until_stopping()).await;
    }
    let SessionUpdate { partitions, to_release, .. } = turn?;
    request.yield_if_large().await;
    let unknown = requested.unknown.into_iter().map(|(topic, index, code)| ((topic, index), code));
    let mut result = PartitionResults { unknown: unknown.collect(), ..PartitionResults::default() };
    for topic in body.topics.iter().filter(|_| !result.unknown.is_empty()) {
        let with_acks = topic.partitions.iter().filter(|it| !it.acknowledgement_batches.is_empty());
        result.with_acks.extend(with_acks.map(|it| (topic.topic_id, it.partition_index)));
    }
    if epoch == FINAL_SESSION_EPOCH {
        result.acks = shares::acknowledge(shard, &member_key, requested.acks).await;
        shares::release_acquired(shard, &member_key, to_release).await;
        return Ok((member_key, result));
    }
    shares::release_acquired(shard, &member_key, to_release).await;
    let lists_unknown = !result.unknown.is_empty();
    let partitions = readable(request, authorizer, partitions, &mut result.unknown).await;
    request.yield_if_large().await;
    // Acknowledgements are applied even if the client is throttled.
    let now = shard.world.now();
    let quota_bytes = request.client_quotas.as_ref().map_or(u32::MAX, |it| it.fetch_bytes_max(now));
    // An empty request on an empty session does wait, so that its client does not spin.
    let has_changes = !requested.acks.is_empty() || !body.forgotten_topics_data.is_empty();
    if body.is_renew_ack || quota_bytes == 0 || partitions.is_empty() && has_changes {
        result.acks = shares::acknowledge(shard, &member_key, requested.acks).await;
    } else {
        let demand = ShareFetchParams {
            member: member_key.clone(),
            subject: authorizer.subject(),
            records: body.max_records.into(),
            strict_limit: body.share_acquire_mode == RECORD_LIMIT,
            gathers_until: now + GATHER_MAX,
            deadline: match (lists_unknown, result.unknown.is_empty()) {
                (true, _) => now,
                (false, false) => deadline.min(now + ERROR_WAIT_MAX),
                (false, true) => deadline,
            },
            at_least_one: true,
            min_bytes: usize::try_from(body.min_bytes.min(body.max_bytes)).unwrap_or(0),
            max_bytes: usize::try_from(body.max_bytes)
                .unwrap_or(0)
                .min(shard.config.limits.fetch_max_bytes.min(quota_bytes) as usize),
        };
        let ShareFetchResult { acks, parts, permit } =
            shares::share_fetch(shard, requested.acks, demand, &partitions, &request.client).await;
        (result.acks, result.permit) = (acks, permit);
        result.parts = partitions.into_iter().zip(parts).collect();
    }
    Ok((member_key, result))
}

/// Returns the session's partitions that can be read now, and adds the others to `errors`. Their
/// existence, ACLs and topic names may have changed since they were added.
async fn readable(
    request: &Request,
    authorizer: &Authorizer,
    partitions: Vec<TopicPartition>,
    errors: &mut BTreeMap<(TopicId, i32), ErrorCode>,
) -> Vec<TopicPartition> {
    let image = request.shard.view.image();
    // Each denial is audited, so check a denied topic only once.
    let mut denied = BTreeSet::new();
    let mut readable = Vec::with_capacity(partitions.len());
    for (count, id) in partitions.into_iter().enumerate() {
        let (topic, index) = (id.topic, id.index.get());
        let error = if denied.contains(&topic)
            || !authorizer.authorize_topic_id(Operation::Read, &image, topic)
        {
            denied.insert(topic);
            Some(ErrorCode::TopicAuthorizationFailed)
        } else if request.may_use_former_name(&image, topic) {
            Some(ErrorCode::UnknownTopicId)
        } else {
            share_acknowledge::find(&image, topic, index).err()
        };
        errors.extend(error.map(|code| ((topic, index), code)));
        if !errors.contains_key(&(topic, index)) {
            readable.push(id);
        }
        request.shard.world.yield_after(count).await;
    }
    readable
}

/// Extracts the request's session changes and acknowledgements.
async fn requested_partitions(
    request: &Request,
    authorizer: &Authorizer,
    body: &ShareFetchRequest<'_>,
) -> RequestedPartitions {
    let image = &request.shard.view.image();
    let mut requested = RequestedPartitions::default();
    let mut count = 0;
    for topic in &body.topics {
        for partition in &topic.partitions {
            count += 1;
            request.shard.world.yield_after(count).await;
            let batches = &partition.acknowledgement_batches;
            let index = partition.partition_index;
            match share_acknowledge::find_allowed(image, authorizer, topic.topic_id, index) {
                Ok(id) => {
                    requested.changes.added.push(id);
                    if !batches.is_empty() {
                        requested
                            .acks
                            .push(PartitionAcks { partition: id, batches: batches.clone() });
                    }
                }
                Err(code) => {
                    requested.unknown.push((topic.topic_id, index, code));
                    if let Some(index) = PartitionIndex::new(index) {
                        let id = TopicPartition { topic: topic.topic_id, index };
                        requested.changes.unresolved.push(id);
                    }
                }
            }
        }
    }
    let forgotten = body.forgotten_topics_data.iter().flat_map(|topic| {
        let indexes = topic.partitions.iter().filter_map(|index| PartitionIndex::new(*index));
        indexes.map(|index| TopicPartition { topic: topic.topic_id, index })
    });
    let changes: &mut SessionChanges = &mut requested.changes;
    changes.forgotten = forgotten.collect();
    changes.has_acks = !requested.acks.is_empty();
    requested
}

fn respond(
    request: &Request,
    member_key: &ShareMemberKey,
    mut result: PartitionResults,
) -> Result<EncodedResponse, RequestError> {
    let shard = &request.shard;
    let image = shard.view.image();
    let mut hints = LeaderHints::new(&image, &request.caller.listener.name);
    let mut topics: BTreeMap<TopicId, Vec<_>> = BTreeMap::new();
    let mut pieces: Vec<Vec<RecordSlice>> = Vec::new();
    let records_bytes = result.parts.iter().map(|(_, part)| part.bytes).sum();
    // If a partition is listed twice, its error takes precedence.
    result.acks.sort_by_key(|(_, outcome)| outcome.is_err());
    let mut acks = BTreeMap::new();
    acks.extend(result.acks);
    // Sort so that each topic's partitions, and their records, are adjacent.
    result.parts.sort_by_key(|(id, _)| *id);
    // First the partitions with records or errors; those with only acknowledgement results follow.
    for (id, part) in result.parts {
        request.caller.stats.on_fetched(id.topic);
        request.caller.stats.on_result(part.error);
        let ack = acks.remove(&id);
        if part.error == ErrorCode::None && part.acquired.is_empty() && ack.is_none() {
            continue;
        }
        let (ack_code, ack_message) = ack_error(ack);
        let code = if part.error == ErrorCode::None { ack_code } else { part.error };
        let data = SharePartitionData {
            partition_index: id.index.get(),
            error_code: fetch_error(part.error),
            acknowledge_error_code: ack_code,
            acknowledge_error_message: ack_message,
            current_leader: share_acknowledge::leader(shard, &mut hints, id, code),
            acquired_records: part.acquired.iter().map(acquired).collect(),
            ..SharePartitionData::default()
        };
        topics.entry(id.topic).or_default().push((data, part.bytes));
        pieces.push(part.pieces);
    }
    for (id, outcome) in acks {
        let (ack_code, ack_message) = ack_error(Some(outcome));
        let data = SharePartitionData {
            partition_index: id.index.get(),
            error_code: result
                .unknown
                .remove(&(id.topic, id.index.get()))
                .unwrap_or(ErrorCode::None),
            acknowledge_error_code: ack_code,
            acknowledge_error_message: ack_message,
            current_leader: share_acknowledge::leader(shard, &mut hints, id, ack_code),
            ..SharePartitionData::default()
        };
        topics.entry(id.topic).or_default().push((data, 0));
    }
    for ((topic, partition_index), error_code) in result.unknown {
        request.caller.stats.on_result(error_code);
        let has_acks = result.with_acks.contains(&(topic, partition_index));
        let acknowledge_error_code = if has_acks { error_code } else { ErrorCode::None };
        let data = SharePartitionData {
            partition_index,
            error_code,
            acknowledge_error_code,
            current_leader: ShareLeader { leader_id: -1, leader_epoch: -1 },
            ..SharePartitionData::default()
        };
        topics.entry(topic).or_default().push((data, 0));
    }
    let topics: Vec<TopicParts<'_>> = topics.into_iter().collect();
    for (data, _) in topics.iter().flat_map(|(_, all)| all) {
        data.each_error_code(&mut |code| request.count_outcome(code));
    }
    let endpoints: Vec<_> = hints.endpoints().map(share_acknowledge::endpoint).collect();
    let lock_ms = share_acknowledge::lock_ms(shard, member_key);
    // A muted connection cannot send acknowledgements, so throttle for at most half the lock
    // timeout.
    let max_throttle =
        THROTTLE_MAX.min(Duration::from_millis(u64::from(lock_ms.unsigned_abs()) / 2));
    let charge = |client_quotas: &ClientQuotas, now| {
        client_quotas.consumed_within(now, records_bytes, max_throttle)
    };
    let head = ShareFetchHead {
        throttle_time_ms: request.throttle_time_ms(charge),
        acquisition_lock_timeout_ms: lock_ms,
        ..ShareFetchHead::default()
    };
    let mut bytes = request.response_header();
    let (cuts, more_bytes) = head::write(&mut bytes, request.version, head, (&topics, &endpoints))?;
    let with_records = topics.iter().flat_map(|(_, all)| all).zip(cuts);
    let cuts = with_records.filter(|((_, bytes), _)| *bytes > 0).map(|(_, cut)| cut);
    let pieces = pieces.into_iter().filter(|pieces| !pieces.is_empty());
    let spliced = cuts.zip(pieces).flat_map(|(cut, all)| all.into_iter().map(move |it| (cut, it)));
    let spliced = spliced.collect();
    Ok(EncodedResponse::with_pieces(with_length(bytes, more_bytes), spliced, result.permit))
}

/// The Java consumer throws from `poll` if a partition's error is a coordinator's or a timeout.
const fn fetch_error(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::CoordinatorNotAvailable
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::NotCoordinator
        | ErrorCode::RequestTimedOut => ErrorCode::NotLeaderOrFollower,
        code => code,
    }
}

fn ack_error(outcome: Option<Result<(), AcknowledgeError>>) -> (ErrorCode, Option<&'static str>) {
    match outcome {
        Some(Err(error)) => (error.code, Some(error.message).filter(|text| !text.is_empty())),
        Some(Ok(())) | None => (ErrorCode::None, None),
    }
}

fn acquired(one: &shares::AcquiredRecords) -> AcquiredRecords {
    AcquiredRecords {
        first_offset: one.first,
        last_offset: one.last,
        delivery_count: i16::try_from(one.count).unwrap_or(i16::MAX),
    }
}
