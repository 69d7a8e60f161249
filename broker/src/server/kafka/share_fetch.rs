//! ShareFetch (key 78), versions 1 and 2: a share consumer acquires records and acknowledges
//! earlier ones.
//!
//! Version 2 adds a strict record limit and lock renewal.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use metadata::Image;
use metadata::acl::Operation;
use protocol::kafka::share_fetch::head::{self, ShareFetchHead, TopicParts};
use protocol::kafka::share_fetch::{AcquiredRecords, ShareFetchRequest, SharePartitionData};
use protocol::{ErrorCode, PartitionIndex, TopicId, TopicPartition};
use runtime::TaskClass;
use runtime::sync::Permit;

use super::share_acknowledge::{self, Asked, Refused};
use super::{Broken, Request, with_length};
use crate::coordinators::shares::{
    self, Acks, Changes, Demand, Exchanged, FIRST, LAST, Outcome, Part, Turn, Who, Wrong,
};
use crate::partitions::answer::{Answer, Piece};
use crate::partitions::read::WAIT_MAX;
use crate::server::account::Account;
use crate::server::endpoints::Hints;
use crate::server::rights::Rights;
use crate::shard::metrics::Count;

/// The acquire mode that limits the number of records exactly, rather than rounding up to a batch
/// boundary.
const RECORD_LIMIT: i8 = 1;
/// Maximum time to wait for more records to fill a response. Other members with smaller requests
/// may keep acquiring records as soon as they are available.
const GATHER_MAX: Duration = Duration::from_millis(50);
/// Maximum throttle time per request, unless the locks expire sooner, so that the client does not
/// consider the broker dead.
const HELD_BACK_MAX: Duration = Duration::from_secs(10);

/// The per-partition results of a share fetch.
#[derive(Default)]
struct Found {
    parts: Vec<(TopicPartition, Part)>,
    /// The result of each partition's acknowledgements.
    acks: Vec<Outcome>,
    /// Unknown or unauthorized partitions, each with its error code.
    unknown: Vec<(TopicId, i32, ErrorCode)>,
    /// The partitions that had acknowledgements; filled only if `unknown` is not empty.
    with_acks: BTreeSet<(TopicId, i32)>,
    loan: Option<Permit>,
}

/// Applies the acknowledgements and acquires records, waiting for them if necessary.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    request.shard.metrics.add(Count::FetchRequests, 1);
    let body = request.decode::<ShareFetchRequest<'_>>()?;
    match serve(request, rights, &body).await {
        Ok((who, found)) => respond(request, &who, found),
        Err(refused) => {
            let head = ShareFetchHead {
                throttle_time_ms: request.held_back(Account::held_back),
                error_code: refused.code,
                error_message: refused.message,
                ..ShareFetchHead::default()
            };
            let mut bytes = request.answer_head();
            head::write(&mut bytes, request.version, head, (&[], &[]))?;
            Ok(Answer::new(with_length(bytes, 0)))
        }
    }
}

async fn serve(
    request: &Request,
    rights: &Rights,
    body: &ShareFetchRequest<'_>,
) -> Result<(Who, Found), Refused> {
    let shard = &request.shard;
    let who = share_acknowledge::who(request, rights, body.group_id, body.member_id)?;
    let epoch = body.share_session_epoch;
    let asked = asked(&shard.view.image(), rights, body);
    if epoch == FIRST && !asked.acks.is_empty() {
        return Err(Refused::bad("The first request of a share session must not have acknowledgements."));
    }
    if body.is_renew_ack
        && [body.max_bytes, body.min_bytes, body.max_records, body.max_wait_ms] != [0; 4]
    {
        return Err(Refused::bad("A request that renews locks must not fetch records."));
    }
    share_acknowledge::check_renewals(&asked.acks, body.is_renew_ack)?;
    let wait = Duration::from_millis(u64::try_from(body.max_wait_ms).unwrap_or(0)).min(WAIT_MAX);
    let deadline = shard.world.now() + wait;
    let turn = shares::turn(shard, &who, epoch, Some(asked.changes)).await;
    if turn == Err(ErrorCode::ShareSessionLimitReached) {
        // Delay the error, or clients would retry in a tight loop while the session limit is
        // reached.
        let _either_way = shard.world.timeout(wait, shard.until_stopping()).await;
    }
    let Turn { mut partitions, begun, left } = turn?;
    if let Some(number) = begun {
        end_with_connection(request, &who, number);
    }
    let mut found = Found { unknown: asked.unknown, ..Found::default() };
    for topic in body.topics.iter().filter(|_| !found.unknown.is_empty()) {
        let with_acks = topic.partitions.iter().filter(|it| !it.acknowledgement_batches.is_empty());
        found.with_acks.extend(with_acks.map(|it| (topic.topic_id, it.partition_index)));
    }
    if epoch == LAST {
        request.client.forget(&about(&who));
        found.acks = shares::acknowledge(shard, &who, asked.acks).await;
        shares::leave(shard, &who, left).await;
        return Ok((who, found));
    }
    shares::leave(shard, &who, left).await;
    if rights.are_checked() {
        // ACLs may have changed since a partition was added to the session.
        let image = shard.view.image();
        partitions.retain(|id| {
            let may = rights.id(Operation::Read, &image, id.topic);
            if !may {
                let code = ErrorCode::TopicAuthorizationFailed;
                found.unknown.push((id.topic, id.index.get(), code));
            }
            may
        });
    }
    // Acknowledgements are applied even if the client is throttled.
    let now = shard.world.now();
    let quota_bytes = request.account.as_ref().map_or(u32::MAX, |it| it.fetch_bytes_max(now));
    if body.is_renew_ack || quota_bytes == 0 {
        found.acks = shares::acknowledge(shard, &who, asked.acks).await;
    } else {
        let demand = Demand {
            who: who.clone(),
            records: body.max_records.into(),
            exactly: body.share_acquire_mode == RECORD_LIMIT,
            gathers_until: now + GATHER_MAX,
            // Report partition errors without waiting.
            deadline: if found.unknown.is_empty() { deadline } else { now },
            at_least_one: true,
            min_bytes: usize::try_from(body.min_bytes.min(body.max_bytes)).unwrap_or(0),
            max_bytes: usize::try_from(body.max_bytes)
                .unwrap_or(0)
                .min(shard.config.limits.fetch_max_bytes.min(quota_bytes) as usize),
        };
        let Exchanged { acks, parts, loan } =
            shares::exchange(shard, asked.acks, demand, &partitions, &request.client).await;
        (found.acks, found.loan) = (acks, loan);
        found.parts = partitions.into_iter().zip(parts).collect();
    }
    Ok((who, found))
}

/// The key of the disconnect callback that closes this member's share session.
pub(super) fn about(who: &Who) -> String {
    format!("share session {} {}", who.group, who.member)
}

/// Closes the share session when the connection closes.
fn end_with_connection(request: &Request, who: &Who, number: u64) {
    let (shard, lost) = (Rc::clone(&request.shard), who.clone());
    request.client.when_left(about(who), move || {
        let there = Rc::clone(&shard);
        shard.world.spawn(TaskClass::Serve, async move {
            shares::lose(&there, lost, number).await;
        });
    });
}

/// Extracts the request's session changes and acknowledgements.
fn asked(image: &Image, rights: &Rights, body: &ShareFetchRequest<'_>) -> Asked {
    let mut asked = Asked::default();
    for topic in &body.topics {
        for partition in &topic.partitions {
            let batches = &partition.acknowledgement_batches;
            let index = partition.partition_index;
            match share_acknowledge::find_allowed(image, rights, topic.topic_id, index) {
                Ok(id) => {
                    asked.changes.added.push(id);
                    if !batches.is_empty() {
                        asked.acks.push(Acks { partition: id, batches: batches.clone() });
                    }
                }
                Err(code) => asked.unknown.push((topic.topic_id, partition.partition_index, code)),
            }
        }
    }
    let forgotten = body.forgotten_topics_data.iter().flat_map(|topic| {
        let indexes = topic.partitions.iter().filter_map(|index| PartitionIndex::new(*index));
        indexes.map(|index| TopicPartition { topic: topic.topic_id, index })
    });
    let changes: &mut Changes = &mut asked.changes;
    changes.forgotten = forgotten.collect();
    asked
}

fn respond(request: &Request, who: &Who, mut found: Found) -> Result<Answer, Broken> {
    let shard = &request.shard;
    let image = shard.view.image();
    let mut hints = Hints::new(&image, &request.caller.listener.name);
    let mut topics: BTreeMap<TopicId, Vec<_>> = BTreeMap::new();
    let mut pieces: Vec<Vec<Piece>> = Vec::new();
    let records_bytes = found.parts.iter().map(|(_, part)| part.bytes).sum();
    // If a partition is listed twice, its error takes precedence.
    found.acks.sort_by_key(|(_, outcome)| outcome.is_err());
    let mut acks = BTreeMap::new();
    acks.extend(found.acks);
    // Sort so that each topic's partitions, and their records, are adjacent.
    found.parts.sort_by_key(|(id, _)| *id);
    // First the partitions with records or errors; those with only acknowledgement results follow.
    for (id, part) in found.parts {
        let ack = acks.remove(&id);
        if part.error == ErrorCode::None && part.acquired.is_empty() && ack.is_none() {
            continue;
        }
        let (ack_code, ack_message) = told(ack);
        let code = if part.error == ErrorCode::None { ack_code } else { part.error };
        let data = SharePartitionData {
            partition_index: id.index.get(),
            error_code: part.error,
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
        let (ack_code, ack_message) = told(Some(outcome));
        let data = SharePartitionData {
            partition_index: id.index.get(),
            acknowledge_error_code: ack_code,
            acknowledge_error_message: ack_message,
            current_leader: share_acknowledge::leader(shard, &mut hints, id, ack_code),
            ..SharePartitionData::default()
        };
        topics.entry(id.topic).or_default().push((data, 0));
    }
    for (topic, partition_index, error_code) in found.unknown {
        let has_acks = found.with_acks.contains(&(topic, partition_index));
        let acknowledge_error_code = if has_acks { error_code } else { ErrorCode::None };
        let data = SharePartitionData {
            partition_index,
            error_code,
            acknowledge_error_code,
            ..SharePartitionData::default()
        };
        topics.entry(topic).or_default().push((data, 0));
    }
    let topics: Vec<TopicParts<'_>> = topics.into_iter().collect();
    let endpoints: Vec<_> = hints.endpoints().map(share_acknowledge::endpoint).collect();
    let lock_ms = share_acknowledge::lock_ms(shard, who);
    // A muted connection cannot send acknowledgements, so throttle for at most half the lock
    // timeout.
    let most = HELD_BACK_MAX.min(Duration::from_millis(u64::from(lock_ms.unsigned_abs()) / 2));
    let held_back = |account: &Account, now| account.consumed_within(now, records_bytes, most);
    let head = ShareFetchHead {
        throttle_time_ms: request.held_back(held_back),
        acquisition_lock_timeout_ms: lock_ms,
        ..ShareFetchHead::default()
    };
    let mut bytes = request.answer_head();
    let (cuts, more_bytes) = head::write(&mut bytes, request.version, head, (&topics, &endpoints))?;
    let with_records = topics.iter().flat_map(|(_, all)| all).zip(cuts);
    let cuts = with_records.filter(|((_, bytes), _)| *bytes > 0).map(|(_, cut)| cut);
    let pieces = pieces.into_iter().filter(|pieces| !pieces.is_empty());
    let spliced = cuts.zip(pieces).flat_map(|(cut, all)| all.into_iter().map(move |it| (cut, it)));
    let spliced = spliced.collect();
    Ok(Answer::with_pieces(with_length(bytes, more_bytes), spliced, found.loan))
}

fn told(outcome: Option<Result<(), Wrong>>) -> (ErrorCode, Option<&'static str>) {
    match outcome {
        Some(Err(wrong)) => (wrong.code, Some(wrong.message).filter(|text| !text.is_empty())),
        Some(Ok(())) | None => (ErrorCode::None, None),
    }
}

fn acquired(one: &shares::Acquired) -> AcquiredRecords {
    AcquiredRecords {
        first_offset: one.first,
        last_offset: one.last,
        delivery_count: i16::try_from(one.count).unwrap_or(i16::MAX),
    }
}
