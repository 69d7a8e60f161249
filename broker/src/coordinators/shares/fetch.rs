//! Acquires records for a member from all partitions of its session, on any shard of this broker,
//! waiting if none are available.
//!
//! Records are sent as slices of the log, as for ordinary consumers. Batches with no record
//! acquired for the member are omitted.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use metadata::acl::{Operation, ResourceType};
use protocol::{ErrorCode, TopicPartition};
use runtime::sync::Permit;
use runtime::{Map, Nanos, ShardId};

use super::partition::SharePartition;
use super::sessions::ShareMemberKey;
use super::settings::GroupSettings;
use super::states::SharePartitionKey;
use super::wakeup::{ObservedState, PendingAcks, wakeups};
use super::window::{AcquireRequest, AcquiredRecords, Window};
use crate::partitions::read::cancellation::CancellationToken;
use crate::partitions::read::walk::BatchIter;
use crate::partitions::read::{Tier, wait_for_any};
use crate::partitions::response::RecordSlice;
use crate::partitions::tiered;
use crate::shard::Shard;
use crate::shard::acl_subject::AclSubject;
use crate::shard::metrics::Count;
use acquire::acquire_batches;

mod acquire;

/// The minimum and maximum size of one read from a partition.
const READ_BYTES: Range<usize> = 16 * 1024..1024 * 1024;
/// How often a read is repeated while its records are loaded from the object store.
pub(super) const REMOTE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum number of consecutive reads of one partition that yield no acquirable records.
const ROUNDS_MAX: usize = 100;
/// How many partitions without records a fetch visits before it considers yielding.
const PARTITIONS_PER_YIELD: usize = 256;
/// The delay before reading again after [`ROUNDS_MAX`] such reads.
const EMPTY_READ_BACKOFF: Duration = Duration::from_millis(1);

/// The member and the limits of a ShareFetch request.
#[derive(Debug, Clone)]
pub(crate) struct ShareFetchParams {
    pub(crate) member: ShareMemberKey,
    /// The client, if ACLs apply to it.
    pub(crate) subject: Option<Arc<AclSubject>>,
    pub(crate) records: i64,
    /// Treat `records` as a strict limit, even if that splits a batch.
    pub(crate) strict_limit: bool,
    pub(crate) max_bytes: usize,
    /// Until the deadline no records are acquired while fewer bytes are available.
    pub(crate) min_bytes: usize,
    /// Return a partition's first batch even if it exceeds `max_bytes` (KIP-74).
    pub(crate) at_least_one: bool,
    /// Until this time, the response may be delayed to accumulate more records.
    pub(crate) gathers_until: Nanos,
    /// At this time, the request takes any available records without yielding to other members, or
    /// returns empty.
    pub(crate) deadline: Nanos,
}

impl ShareFetchParams {
    /// Whether the client may still read, which can change while its request waits. Call it before
    /// acquiring records, because releasing them would use up their delivery attempts.
    fn may_read(&self, shard: &Shard, partition: TopicPartition) -> bool {
        let Some(subject) = &self.subject else { return true };
        let image = shard.view.image();
        image.topic(partition.topic).is_none_or(|topic| {
            subject.is_allowed(image.acls(), Operation::Read, ResourceType::Topic, &topic.name)
        })
    }

    /// Whether the client still has Read on the share group, which can change while it waits.
    fn may_use_group(&self, shard: &Shard) -> bool {
        self.subject.as_ref().is_none_or(|subject| {
            let (image, group) = (shard.view.image(), &self.member.group);
            subject.is_allowed(image.acls(), Operation::Read, ResourceType::Group, group)
        })
    }
}

/// The per-request state that accompanies [`ShareFetchParams`].
pub(super) struct FetchContext<'a> {
    pub(super) client: &'a Rc<CancellationToken>,
    pub(super) pending_acks: &'a Rc<PendingAcks>,
    /// The member was registered with all partitions when the request arrived. If it no longer is,
    /// its session has ended.
    pub(super) was_reader: bool,
}

/// The records that a member acquired from one partition, or an error.
#[derive(Debug)]
pub(crate) struct FetchedSharePartition {
    pub(crate) error: ErrorCode,
    pub(crate) pieces: Vec<RecordSlice>,
    pub(crate) bytes: usize,
    pub(crate) acquired: Vec<AcquiredRecords>,
    pub(super) seen: ObservedState,
}

/// A [`FetchedSharePartition`] in a form that can be sent between shards.
pub(super) struct SendablePartitionData {
    error: ErrorCode,
    records: Vec<Bytes>,
    bytes: usize,
    acquired: Vec<AcquiredRecords>,
    seen: ObservedState,
}

impl FetchedSharePartition {
    /// Creates a result that has only an error code.
    pub(super) fn error(error: ErrorCode) -> Self {
        Self {
            error,
            pieces: Vec::new(),
            bytes: 0,
            acquired: Vec::new(),
            seen: ObservedState::default(),
        }
    }

    fn empty(seen: ObservedState) -> Self {
        Self { seen, ..Self::error(ErrorCode::None) }
    }

    fn session_ended() -> Self {
        Self::empty(ObservedState { has_left: true, ..ObservedState::default() })
    }

    /// Whether the result has neither records nor an error.
    pub(super) fn is_empty(&self) -> bool {
        self.error == ErrorCode::None && self.acquired.is_empty()
    }

    pub(super) fn needs_state(&self) -> bool {
        self.seen.needs_state
    }

    fn records(&self) -> i64 {
        self.acquired.iter().map(|one| one.last - one.first + 1).sum()
    }

    pub(super) fn pack(self) -> SendablePartitionData {
        let records = self.pieces.into_iter().map(RecordSlice::into_bytes).collect();
        let Self { error, bytes, acquired, seen, .. } = self;
        SendablePartitionData { error, records, bytes, acquired, seen }
    }
}

impl SendablePartitionData {
    pub(super) fn unpack(self) -> FetchedSharePartition {
        let pieces = self.records.into_iter().map(RecordSlice::Bytes).collect();
        let Self { error, bytes, acquired, seen, .. } = self;
        FetchedSharePartition { error, pieces, bytes, acquired, seen }
    }
}

/// Acquires records, waiting until the deadline if there are none. An error on any partition or a
/// client disconnect ends the wait. Returns one result per partition, in order, and the memory
/// permit that covers them.
pub(super) async fn fetch(
    shard: &Rc<Shard>,
    params: &ShareFetchParams,
    partitions: &[TopicPartition],
    FetchContext { client, pending_acks, was_reader }: FetchContext<'_>,
) -> (Vec<FetchedSharePartition>, Option<Permit>) {
    let permit_bytes = params.max_bytes.min(READ_BYTES.end * partitions.len()) as u64;
    let (mut waited, mut is_registered) = (false, was_reader);
    let mut must_load = client.needs_share_state.take();
    loop {
        // Fetch memory is shared with all consumers, so none is held while share state is awaited.
        let mut loaded = None;
        if std::mem::take(&mut must_load) {
            loaded =
                Some(acquire_all(shard, params, partitions, (Pass::Load, is_registered)).await);
            if !is_registered {
                super::requests::release_untracked(shard, &params.member, partitions.to_vec())
                    .await;
            }
            is_registered = true;
        }
        let may_wait = shard.reads.waiting_fetches.get() < shard.config.limits.waiting_fetches_max;
        let is_due = || shard.world.now() >= params.deadline || shard.is_stopping();
        let measures = params.min_bytes > 1 && may_wait && !is_due();
        let mut pass = if measures { Pass::Measure } else { Pass::Acquire };
        let mut permit = shard.reads.fetch_memory.acquire(permit_bytes).await;
        let mut parts = acquire_all(shard, params, partitions, (pass, is_registered)).await;
        let available = parts.iter().map(|part| part.seen.available_bytes);
        if measures && available.fold(0, usize::saturating_add) >= params.min_bytes {
            pass = Pass::Acquire;
            parts = acquire_all(shard, params, partitions, (pass, is_registered)).await;
        }
        let bytes: usize = parts.iter().map(|part| part.bytes).sum();
        match loaded {
            Some(loaded) => {
                for (part, loaded) in parts.iter_mut().zip(loaded) {
                    if part.is_empty() && !loaded.is_empty() {
                        *part = loaded;
                    }
                }
            }
            None if bytes == 0 && parts.iter().any(FetchedSharePartition::needs_state) => {
                must_load = true;
                continue;
            }
            None => {}
        }
        let any = |part: &FetchedSharePartition| {
            !part.is_empty() || part.seen.has_left || part.seen.is_too_large
        };
        if parts.iter().any(any) || pass == Pass::Acquire && is_due() || client.is_cancelled() {
            shard.metrics.add(Count::FetchBytes, bytes as u64);
            permit.release(permit.units().saturating_sub(bytes as u64));
            return (parts, Some(permit));
        }
        drop(permit);
        if !may_wait {
            return (parts, None);
        }
        is_registered = true;
        if !waited {
            waited = true;
            shard.metrics.add(Count::FetchWaits, 1);
        }
        shard.reads.waiting_fetches.set(shard.reads.waiting_fetches.get() + 1);
        let again = parts.iter().filter_map(|part| part.seen.retry_at);
        let deadline = again.fold(params.deadline, Nanos::min);
        let wakeups =
            wakeups(shard, &params.member.group, (partitions, &parts), deadline, pending_acks);
        wait_for_any(shard, wakeups, (deadline, client)).await;
        debug_assert!(shard.reads.waiting_fetches.get() > 0, "a waiting fetch was not counted");
        shard.reads.waiting_fetches.set(shard.reads.waiting_fetches.get() - 1);
        if client.is_cancelled() {
            return (parts, None);
        }
    }
}

/// What one pass over the partitions of a request does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// Waits for their share state. No other pass does.
    Load,
    /// Finds how many bytes are available, without acquiring records.
    Measure,
    Acquire,
}

/// The part of a request's record and byte limits that is still unused.
#[derive(Debug, Clone, Copy)]
struct AcquireBudget {
    records: i64,
    bytes: usize,
}

impl AcquireBudget {
    fn subtract(&mut self, part: &FetchedSharePartition) {
        self.records -= part.records();
        self.bytes = self.bytes.saturating_sub(part.bytes);
    }
}

/// Acquires the currently available records from every partition.
async fn acquire_all(
    shard: &Rc<Shard>,
    params: &ShareFetchParams,
    partitions: &[TopicPartition],
    (pass, is_registered): (Pass, bool),
) -> Vec<FetchedSharePartition> {
    let mut budget = AcquireBudget { records: params.records, bytes: params.max_bytes };
    let absent =
        |id: &TopicPartition| FetchedSharePartition::error(shard.view.not_served_error(*id));
    let mut parts: Vec<FetchedSharePartition> = partitions.iter().map(absent).collect();
    for (shard_id, slots) in group_by_shard(shard, partitions) {
        let requested: Vec<TopicPartition> = slots.iter().map(|slot| partitions[*slot]).collect();
        let taken = if shard_id == shard.id {
            acquire_local(shard, params, &requested, budget, (pass, is_registered)).await
        } else {
            let params = params.clone();
            let owner_shard = shard.on(shard_id, move |owner_shard: Rc<Shard>| async move {
                let taken =
                    acquire_local(&owner_shard, &params, &requested, budget, (pass, is_registered))
                        .await;
                taken
                    .into_iter()
                    .map(FetchedSharePartition::pack)
                    .collect::<Vec<SendablePartitionData>>()
            });
            match owner_shard.await {
                Ok(sent) => sent.into_iter().map(SendablePartitionData::unpack).collect(),
                Err(gone) => {
                    slots.iter().map(|_| FetchedSharePartition::error(gone.code())).collect()
                }
            }
        };
        for (slot, part) in slots.into_iter().zip(taken) {
            budget.subtract(&part);
            parts[slot] = part;
        }
    }
    parts
}

/// Groups the indexes of `partitions` by owning shard. The session rotates its partitions, and the
/// first partition's shard comes first, so that a backlog on one shard cannot starve the others.
pub(super) fn group_by_shard(
    shard: &Shard,
    partitions: &[TopicPartition],
) -> Vec<(ShardId, Vec<usize>)> {
    let mut by_shard: Map<ShardId, Vec<usize>> = Map::default();
    for (slot, id) in partitions.iter().enumerate() {
        if let Some(shard_id) = shard.view.owner(*id) {
            by_shard.entry(shard_id).or_default().push(slot);
        }
    }
    let mut groups: Vec<_> = by_shard.into_iter().collect();
    groups.sort_by_key(|(_, slots)| slots[0]);
    groups
}

async fn acquire_local(
    shard: &Rc<Shard>,
    params: &ShareFetchParams,
    partitions: &[TopicPartition],
    mut budget: AcquireBudget,
    (pass, is_registered): (Pass, bool),
) -> Vec<FetchedSharePartition> {
    if pass == Pass::Load {
        return load_here(shard, params, partitions, is_registered).await;
    }
    let member = &params.member.member;
    let mut parts = Vec::with_capacity(partitions.len());
    let (mut readable_topic, mut has_decoded) = (None, false);
    for id in partitions {
        if parts.len() % PARTITIONS_PER_YIELD == PARTITIONS_PER_YIELD - 1 || has_decoded {
            shard.world.yield_if_needed().await;
        }
        let may_read = readable_topic == Some(id.topic) || params.may_read(shard, *id);
        readable_topic = may_read.then_some(id.topic);
        let key = SharePartitionKey { group: Arc::clone(&params.member.group), partition: *id };
        let part = match shard.shares.get(&key).filter(|it| it.readers.borrow().has(member)) {
            None if is_registered => FetchedSharePartition::session_ended(),
            _ if !may_read => FetchedSharePartition::error(ErrorCode::TopicAuthorizationFailed),
            Some(share) if share.is_loaded() => {
                share.register(shard, member);
                acquire_from_partition(shard, &share, params, budget, pass)
                    .await
                    .unwrap_or_else(FetchedSharePartition::error)
            }
            _ => FetchedSharePartition::empty(ObservedState {
                needs_state: true,
                ..ObservedState::default()
            }),
        };
        budget.subtract(&part);
        has_decoded = part.bytes > 0 || part.seen.retry_at.is_some();
        parts.push(part);
    }
    parts
}

/// Registers the member in each partition and waits for the share state. Gives errors only.
async fn load_here(
    shard: &Rc<Shard>,
    params: &ShareFetchParams,
    partitions: &[TopicPartition],
    is_registered: bool,
) -> Vec<FetchedSharePartition> {
    // Open all share-partitions first, so that their states load concurrently.
    let find = |id: &TopicPartition| {
        let key = SharePartitionKey { group: Arc::clone(&params.member.group), partition: *id };
        let member = &params.member.member;
        if is_registered
            && shard.shares.get(&key).is_none_or(|share| !share.readers.borrow().has(member))
        {
            return None;
        }
        let share = shard.shares.get_or_open(shard, &key);
        Some(share.map(|share| (share.register(shard, member), share)))
    };
    let mut found = shard.world.collect(partitions.iter().map(find)).await;
    for (id, share) in partitions.iter().zip(&mut found) {
        if let Some(Ok((true, checked))) = share
            && checked.until_written().await.is_err()
        {
            let is_still_there = checked.readers.borrow().has(&params.member.member);
            *share = if is_still_there { find(id) } else { None };
        }
    }
    let mut parts = Vec::with_capacity(found.len());
    for share in found {
        let part = match share {
            None => FetchedSharePartition::session_ended(),
            Some(Ok((_, share))) => FetchedSharePartition::error(
                share.until_loaded().await.err().unwrap_or(ErrorCode::None),
            ),
            Some(Err(code)) => FetchedSharePartition::error(code),
        };
        parts.push(part);
        shard.world.yield_after(parts.len()).await;
    }
    parts
}

async fn acquire_from_partition(
    shard: &Rc<Shard>,
    share: &Rc<SharePartition>,
    params: &ShareFetchParams,
    budget: AcquireBudget,
    pass: Pass,
) -> Result<FetchedSharePartition, ErrorCode> {
    let settings = share.settings(shard);
    if share.applied_settings.replace(Rc::clone(&settings)) != settings {
        share.update(shard, Window::clear_delays)?;
    }
    let (partition, committed) = (&share.partition, settings.read_committed);
    let request = AcquireRequest {
        member: Arc::clone(&params.member.member),
        records: budget.records,
        strict_limit: params.strict_limit,
    };
    let mut seen = ObservedState::default();
    for round in 0..ROUNDS_MAX {
        if round > 0 {
            shard.world.yield_if_needed().await;
        }
        if !partition.serves_clients() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let log = &partition.log;
        let bounds = (tiered::log_start(shard, log), log.log_end_offset().get());
        let (next, availability_version) = share.update(shard, |window| {
            window.clamp_to_log(bounds.0, bounds.1);
            (window.next_fetch_offset(&settings.window_config), window.availability_version())
        })?;
        let end = share.end(&settings);
        let is_drained = next.is_some_and(|next| next >= end);
        seen = ObservedState {
            availability_version,
            end: next.map(|_| end),
            is_drained,
            ..ObservedState::default()
        };
        let Some(from) = next.filter(|next| *next < end) else { break };
        if budget.records <= 0 || budget.bytes == 0 {
            break;
        }
        if pass == Pass::Measure {
            let bytes = params.min_bytes.min(READ_BYTES.end);
            let found = partition.visible(committed).read(shard, from, bytes, true).await;
            // A read that ends early was cut at its limit, or failed and is repeated to acquire.
            let is_all = BatchIter::new(&found.pieces).last().is_some_and(|it| it.last + 1 >= end);
            seen.available_bytes = if is_all { found.bytes } else { usize::MAX };
            break;
        }
        if let Some(until) = delayed_until(shard, share, params, &settings, budget.records, end) {
            (seen.end, seen.retry_at) = (None, Some(until));
            break;
        }
        if share.splitting.free() == 0 {
            // Waiting here would hold fetch memory, which all consumers share.
            (seen.end, seen.retry_at) = (None, Some(shard.world.now() + REMOTE_POLL_INTERVAL));
            break;
        }
        let bytes = estimate_read_bytes(share, &settings, from, budget);
        // The size estimate must not be the reason why a batch does not fit.
        let bytes = if params.at_least_one { bytes } else { budget.bytes };
        let found =
            partition.visible(committed).read(shard, from, bytes, params.at_least_one).await;
        if found.error == ErrorCode::OffsetOutOfRange {
            // The log's start or end has moved in the meantime.
            continue;
        }
        if found.error != ErrorCode::None {
            return Err(found.error);
        }
        if found.tier == Tier::Loading {
            (seen.end, seen.retry_at) = (None, Some(shard.world.now() + REMOTE_POLL_INTERVAL));
            break;
        }
        if found.bytes == 0 {
            seen.is_too_large = !params.at_least_one;
            break;
        }
        // Authorize after the read, so that the client gets no record that was written after its
        // permission was revoked.
        if !params.may_read(shard, partition.id) {
            return Err(ErrorCode::TopicAuthorizationFailed);
        }
        // Without permission on the group, return no records. Clients do not expect that error for
        // a partition, and their next request fails with it as a whole.
        if !share.readers.borrow().has(&request.member) || !params.may_use_group(shard) {
            return Ok(FetchedSharePartition::session_ended());
        }
        if let Some(part) = acquire_batches(shard, share, &settings, &request, from, found).await? {
            seen.is_drained = share.is_drained(&settings);
            return Ok(FetchedSharePartition { seen, ..part });
        }
        // This read had no record to acquire, but later batches may. If the loop ends here at
        // `ROUNDS_MAX`, the fetch must read again soon instead of waiting for an append.
        seen.retry_at = Some(shard.world.now() + EMPTY_READ_BACKOFF);
    }
    Ok(FetchedSharePartition::empty(seen))
}

/// Returns until when the member waits although records are available: for more records to gather,
/// or for another member to be served first.
fn delayed_until(
    shard: &Shard,
    share: &SharePartition,
    params: &ShareFetchParams,
    settings: &GroupSettings,
    records: i64,
    end: i64,
) -> Option<Nanos> {
    let now = shard.world.now();
    if now >= params.deadline {
        return None;
    }
    let gathers_until = |it: &Window| it.gathers_until(now, records, end, &settings.window_config);
    let may_gather = settings.in_key_order && now < params.gathers_until;
    let until = if may_gather { share.inspect(gathers_until).flatten() } else { None };
    until.or_else(|| share.readers.borrow_mut().yields_until(now, &params.member.member))
}

/// Estimates how many bytes at offset `from` contain the records that `budget` allows.
fn estimate_read_bytes(
    share: &SharePartition,
    settings: &GroupSettings,
    from: i64,
    budget: AcquireBudget,
) -> usize {
    let reach = |it: &Window| it.read_span(from, budget.records, &settings.window_config);
    let reach = if settings.inspects_records() { share.inspect(reach) } else { None };
    let records = usize::try_from(reach.unwrap_or(budget.records)).unwrap_or(usize::MAX);
    let bytes = records.saturating_mul(share.record_bytes.get()).saturating_mul(5) / 4;
    bytes.clamp(READ_BYTES.start, READ_BYTES.end).min(budget.bytes)
}
