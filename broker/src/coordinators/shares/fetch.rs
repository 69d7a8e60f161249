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
use protocol::{ErrorCode, TopicPartition};
use runtime::sync::Permit;
use runtime::{Map, Nanos, ShardId};
use storage::AbortedTransaction;

use super::news::{Owed, Seen, news};
use super::partition::SharePartition;
use super::records;
use super::sessions::Who;
use super::states::Key;
use super::window::{Acquired, Ask, Batch, Window};
use crate::partitions::answer::Piece;
use crate::partitions::read::patience::Patience;
use crate::partitions::read::until_news;
use crate::partitions::read::walk::{Lies, Walk};
use crate::shard::Shard;
use crate::shard::metrics::Count;

/// The minimum and maximum size of one read from a partition.
const READ_BYTES: Range<usize> = 16 * 1024..1024 * 1024;
/// Maximum number of consecutive reads of one partition that yield no acquirable records.
const ROUNDS_MAX: usize = 100;
/// The delay before reading again after [`ROUNDS_MAX`] such reads.
const AFTER_ROUNDS: Duration = Duration::from_millis(1);

/// The member and the limits of a ShareFetch request.
#[derive(Debug, Clone)]
pub(crate) struct Demand {
    pub(crate) who: Who,
    pub(crate) records: i64,
    /// Treat `records` as a strict limit, even if that splits a batch.
    pub(crate) exactly: bool,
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

/// The per-request state that accompanies [`ShareFetchParams`].
pub(super) struct Asker<'a> {
    pub(super) client: &'a Rc<Patience>,
    pub(super) owed: &'a Rc<Owed>,
    /// The member was registered with all partitions when the request arrived. If it no longer is,
    /// its session has ended.
    pub(super) was_reader: bool,
}

/// The records that a member acquired from one partition, or an error.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) error: ErrorCode,
    pub(crate) pieces: Vec<Piece>,
    pub(crate) bytes: usize,
    pub(crate) acquired: Vec<Acquired>,
    pub(super) seen: Seen,
}

/// A [`FetchedSharePartition`] in a form that can be sent between shards.
pub(super) struct Sent {
    error: ErrorCode,
    records: Vec<Bytes>,
    bytes: usize,
    acquired: Vec<Acquired>,
    seen: Seen,
}

impl Part {
    /// Creates a result that has only an error code.
    pub(super) fn error(error: ErrorCode) -> Self {
        Self { error, pieces: Vec::new(), bytes: 0, acquired: Vec::new(), seen: Seen::default() }
    }

    fn nothing(seen: Seen) -> Self {
        Self { seen, ..Self::error(ErrorCode::None) }
    }

    fn left() -> Self {
        Self::nothing(Seen { has_left: true, ..Seen::default() })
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

    pub(super) fn pack(self) -> Sent {
        let records = self.pieces.into_iter().map(Piece::into_bytes).collect();
        let Self { error, bytes, acquired, seen, .. } = self;
        Sent { error, records, bytes, acquired, seen }
    }
}

impl Sent {
    pub(super) fn unpack(self) -> Part {
        let pieces = self.records.into_iter().map(Piece::Bytes).collect();
        let Self { error, bytes, acquired, seen, .. } = self;
        Part { error, pieces, bytes, acquired, seen }
    }
}

/// Acquires records, waiting until the deadline if there are none. An error on any partition or a
/// client disconnect ends the wait. Returns one result per partition, in order, and the memory
/// permit that covers them.
pub(super) async fn fetch(
    shard: &Rc<Shard>,
    demand: &Demand,
    partitions: &[TopicPartition],
    Asker { client, owed, was_reader }: Asker<'_>,
) -> (Vec<Part>, Option<Permit>) {
    let most = demand.max_bytes.min(READ_BYTES.end * partitions.len()) as u64;
    let (mut waited, mut has_entered) = (false, was_reader);
    let mut must_load = client.needs_share_state.take();
    loop {
        // Fetch memory is shared with all consumers, so none is held while share state is awaited.
        let mut loaded = None;
        if std::mem::take(&mut must_load) {
            loaded = Some(take_all(shard, demand, partitions, (Pass::Load, has_entered)).await);
            has_entered = true;
        }
        let may_wait = shard.reads.waiting_fetches.get() < shard.config.limits.waiting_fetches_max;
        let is_due = || shard.world.now() >= demand.deadline || shard.is_stopping();
        let measures = demand.min_bytes > 1 && may_wait && !is_due();
        let mut pass = if measures { Pass::Measure } else { Pass::Acquire };
        let mut loan = shard.reads.fetch_memory.acquire(most).await;
        let mut parts = take_all(shard, demand, partitions, (pass, has_entered)).await;
        let available = parts.iter().map(|part| part.seen.available_bytes);
        if measures && available.fold(0, usize::saturating_add) >= demand.min_bytes {
            pass = Pass::Acquire;
            parts = take_all(shard, demand, partitions, (pass, has_entered)).await;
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
            None if bytes == 0 && parts.iter().any(Part::needs_state) => {
                must_load = true;
                continue;
            }
            None => {}
        }
        let any = |part: &Part| !part.is_empty() || part.seen.has_left || part.seen.is_too_large;
        if parts.iter().any(any) || pass == Pass::Acquire && is_due() || client.has_left() {
            shard.metrics.add(Count::FetchBytes, bytes as u64);
            loan.release(loan.units().saturating_sub(bytes as u64));
            return (parts, Some(loan));
        }
        drop(loan);
        if !may_wait {
            return (parts, None);
        }
        has_entered = true;
        if !waited {
            waited = true;
            shard.metrics.add(Count::FetchWaits, 1);
        }
        shard.reads.waiting_fetches.set(shard.reads.waiting_fetches.get() + 1);
        let again = parts.iter().filter_map(|part| part.seen.again_at);
        let deadline = again.fold(demand.deadline, Nanos::min);
        let news = news(shard, &demand.who.group, (partitions, &parts), deadline, owed);
        until_news(shard, news, (deadline, client)).await;
        shard.reads.waiting_fetches.set(shard.reads.waiting_fetches.get() - 1);
        if client.has_left() {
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
struct Left {
    records: i64,
    bytes: usize,
}

impl Left {
    fn less(&mut self, part: &Part) {
        self.records -= part.records();
        self.bytes = self.bytes.saturating_sub(part.bytes);
    }
}

/// Acquires the currently available records from every partition.
async fn take_all(
    shard: &Rc<Shard>,
    demand: &Demand,
    partitions: &[TopicPartition],
    (pass, has_entered): (Pass, bool),
) -> Vec<Part> {
    let mut left = Left { records: demand.records, bytes: demand.max_bytes };
    let absent = |id: &TopicPartition| Part::error(shard.view.absent(*id));
    let mut parts: Vec<Part> = partitions.iter().map(absent).collect();
    for (home, slots) in homes(shard, partitions) {
        let asked: Vec<TopicPartition> = slots.iter().map(|slot| partitions[*slot]).collect();
        let taken = if home == shard.id {
            take_here(shard, demand, &asked, left, (pass, has_entered)).await
        } else {
            let demand = demand.clone();
            let there = shard.on(home, move |there: Rc<Shard>| async move {
                let taken = take_here(&there, &demand, &asked, left, (pass, has_entered)).await;
                taken.into_iter().map(Part::pack).collect::<Vec<Sent>>()
            });
            match there.await {
                Ok(sent) => sent.into_iter().map(Sent::unpack).collect(),
                Err(gone) => slots.iter().map(|_| Part::error(gone.code())).collect(),
            }
        };
        for (slot, part) in slots.into_iter().zip(taken) {
            left.less(&part);
            parts[slot] = part;
        }
    }
    parts
}

/// Groups the indexes of `partitions` by owning shard. The session rotates its partitions, and the
/// first partition's shard comes first, so that a backlog on one shard cannot starve the others.
pub(super) fn homes(shard: &Shard, partitions: &[TopicPartition]) -> Vec<(ShardId, Vec<usize>)> {
    let mut by_home: Map<ShardId, Vec<usize>> = Map::default();
    for (slot, id) in partitions.iter().enumerate() {
        if let Some(home) = shard.view.home(*id) {
            by_home.entry(home).or_default().push(slot);
        }
    }
    let mut homes: Vec<_> = by_home.into_iter().collect();
    homes.sort_by_key(|(_, slots)| slots[0]);
    homes
}

async fn take_here(
    shard: &Rc<Shard>,
    demand: &Demand,
    partitions: &[TopicPartition],
    mut left: Left,
    (pass, has_entered): (Pass, bool),
) -> Vec<Part> {
    if pass == Pass::Load {
        return load_here(shard, demand, partitions, has_entered).await;
    }
    let member = &demand.who.member;
    let mut parts = Vec::with_capacity(partitions.len());
    for id in partitions {
        let key = Key { group: Arc::clone(&demand.who.group), partition: *id };
        let part = match shard.shares.known(&key).filter(|it| it.readers.borrow().has(member)) {
            None if has_entered => Part::left(),
            Some(share) if share.is_loaded() => {
                share.enter(shard, member);
                take(shard, &share, demand, left, pass).await.unwrap_or_else(Part::error)
            }
            _ => Part::nothing(Seen { needs_state: true, ..Seen::default() }),
        };
        left.less(&part);
        parts.push(part);
    }
    parts
}

/// Registers the member in each partition and waits for the share state. Gives errors only.
async fn load_here(
    shard: &Rc<Shard>,
    demand: &Demand,
    partitions: &[TopicPartition],
    has_entered: bool,
) -> Vec<Part> {
    // Open all share-partitions first, so that their states load concurrently.
    let find = |id: &TopicPartition| {
        let key = Key { group: Arc::clone(&demand.who.group), partition: *id };
        let member = &demand.who.member;
        if has_entered
            && shard.shares.known(&key).is_none_or(|share| !share.readers.borrow().has(member))
        {
            return None;
        }
        let share = shard.shares.find(shard, &key);
        Some(share.map(|share| (share.enter(shard, member), share)))
    };
    let mut found: Vec<_> = partitions.iter().map(find).collect();
    for (id, share) in partitions.iter().zip(&mut found) {
        if let Some(Ok((true, checked))) = share
            && checked.until_written().await.is_err()
        {
            let is_still_there = checked.readers.borrow().has(&demand.who.member);
            *share = if is_still_there { find(id) } else { None };
        }
    }
    let mut parts = Vec::with_capacity(found.len());
    for share in found {
        let part = match share {
            None => Part::left(),
            Some(Ok((_, share))) => {
                Part::error(share.until_served().await.err().unwrap_or(ErrorCode::None))
            }
            Some(Err(code)) => Part::error(code),
        };
        parts.push(part);
    }
    parts
}

async fn take(
    shard: &Rc<Shard>,
    share: &Rc<SharePartition>,
    demand: &Demand,
    left: Left,
    pass: Pass,
) -> Result<Part, ErrorCode> {
    let settings = share.settings(shard);
    if share.obeyed.replace(Rc::clone(&settings)) != settings {
        share.with(shard, Window::end_rests)?;
    }
    let (partition, committed) = (&share.partition, settings.committed);
    let ask = Ask {
        member: Arc::clone(&demand.who.member),
        records: left.records,
        exactly: demand.exactly,
    };
    let mut seen = Seen::default();
    for _ in 0..ROUNDS_MAX {
        if !partition.serves_clients() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let log = &partition.log;
        let bounds = (log.log_start_offset().get(), log.log_end_offset().get());
        let (next, openings) = share.with(shard, |window| {
            window.fit(bounds.0, bounds.1);
            (window.next(&settings.rules), window.openings())
        })?;
        let end = share.end(&settings);
        let is_drained = next.is_some_and(|next| next >= end);
        seen = Seen { openings, end: next.map(|_| end), is_drained, ..Seen::default() };
        let Some(from) = next.filter(|next| *next < end) else { break };
        if left.records <= 0 || left.bytes == 0 {
            break;
        }
        if pass == Pass::Measure {
            let bytes = demand.min_bytes.min(READ_BYTES.end);
            let found = partition.visible(committed).read(shard, from, bytes, true).await;
            // A read that ends early was cut at its limit, or failed and is repeated to acquire.
            let is_all = Walk::new(&found.pieces).last().is_some_and(|it| it.last + 1 >= end);
            seen.available_bytes = if is_all { found.bytes } else { usize::MAX };
            break;
        }
        let now = shard.world.now();
        if now < demand.deadline {
            let gathers = |it: &Window| it.gathers_until(now, left.records, end, &settings.rules);
            let may_gather = settings.in_key_order && now < demand.gathers_until;
            let gathers = if may_gather { share.look(gathers).flatten() } else { None };
            let yields = || share.readers.borrow_mut().yields_until(now, &ask.member);
            if let Some(until) = gathers.or_else(yields) {
                return Ok(Part::nothing(Seen { end: None, again_at: Some(until), ..seen }));
            }
        }
        let reach = |it: &Window| it.reach(from, left.records, &settings.rules);
        let reach = if settings.looks_into_records() { share.look(reach) } else { None };
        let records = usize::try_from(reach.unwrap_or(left.records)).unwrap_or(usize::MAX);
        let bytes = records.saturating_mul(share.record_bytes.get()).saturating_mul(5) / 4;
        let bytes = bytes.clamp(READ_BYTES.start, READ_BYTES.end).min(left.bytes);
        // The size estimate must not be the reason why a batch does not fit.
        let bytes = if demand.at_least_one { bytes } else { left.bytes };
        let mut found =
            partition.visible(committed).read(shard, from, bytes, demand.at_least_one).await;
        if found.error == ErrorCode::OffsetOutOfRange {
            // The log's start or end has moved in the meantime.
            continue;
        }
        if found.error != ErrorCode::None {
            return Err(found.error);
        }
        if found.bytes == 0 {
            seen.is_too_large = !demand.at_least_one;
            break;
        }
        if !share.readers.borrow().has(&ask.member) {
            return Ok(Part::left());
        }
        found.aborted.sort_unstable();
        let mut lies = Vec::new();
        let mut judge = Judge { aborted: &found.aborted, open: Vec::new() };
        let walk = Walk::new(&found.pieces);
        let (now, rules) = (shard.now(), &settings.rules);
        let mut opened = Vec::new();
        let acquired = if settings.looks_into_records() {
            lies.extend(walk);
            share.with(shard, |it| {
                let batches = lies.iter().map(|one| {
                    let free = it.free(one.first, one.last);
                    let (counts, seen) = (judge.counts(one), it.seen(&free));
                    records::Found { lies: one.clone(), counts, free, seen }
                });
                let batches = batches.collect();
                let single = records::single(&found.pieces, batches, (&settings, now), &mut opened);
                it.acquire(now.at, &ask, (from, single), rules)
            })?
        } else {
            let batches = walk.map(|one| {
                let batch = Batch::whole(one.first, one.last, judge.counts(&one));
                lies.push(one);
                batch
            });
            share.with(shard, |it| it.acquire(now.at, &ask, (from, batches), rules))?
        };
        if acquired.is_empty() {
            // If this is the last round, records may follow immediately, so retry soon.
            seen.again_at = Some(now.at + AFTER_ROUNDS);
            continue;
        }
        share.readers.borrow_mut().served(&ask.member);
        seen.is_drained = share.is_drained(&settings);
        let pieces = records::cut_out(&found.pieces, &lies, &acquired, &opened);
        let bytes = pieces.iter().map(|piece| piece.as_slice().len()).sum();
        let read = lies.iter().map(|one| usize::try_from(one.last - one.first + 1).unwrap_or(0));
        let record_bytes = lies.last().map_or(0, |one| one.bytes.end) / read.sum::<usize>().max(1);
        let part = Part { error: ErrorCode::None, pieces, bytes, acquired, seen };
        share.record_bytes.set(record_bytes + 1);
        shard.metrics.add(Count::ShareRecords, u64::try_from(part.records()).unwrap_or(0));
        return Ok(part);
    }
    Ok(Part::nothing(seen))
}

/// Identifies the batches to skip: transaction markers and batches of aborted transactions.
struct Judge<'a> {
    /// The aborted transactions not reached yet, ordered by first offset.
    aborted: &'a [AbortedTransaction],
    /// The producers with an aborted transaction open at the current position.
    open: Vec<i64>,
}

impl Judge<'_> {
    fn counts(&mut self, batch: &Lies) -> bool {
        while let Some((next, rest)) = self.aborted.split_first()
            && next.first.get() <= batch.last
        {
            self.open.push(next.producer);
            self.aborted = rest;
        }
        if batch.is_control {
            self.open.retain(|producer| *producer != batch.producer);
            return false;
        }
        !(batch.is_transactional && self.open.contains(&batch.producer))
    }
}
