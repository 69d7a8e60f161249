//! Reads the partitions of a fetch on the shards that own them, within the size limit of the
//! response.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use protocol::mutation::{self, Bug};
use protocol::{BrokerId, ErrorCode, LeaderEpoch, Offset};
use runtime::{Nanos, ShardId};
use storage::{AbortedTransaction, Log, VisibleEnd};

use super::signal::ChangeSignal;
use super::{Backlog, PartitionFetch, PartitionFetchResult, Tier};
use crate::partitions::closest_replica::ReadSource;
use crate::partitions::commit_point::CommitPoint;
use crate::partitions::response::RecordSlice;
use crate::shard::reply::CrossShardReply;
use crate::shard::{Shard, ShardGone};

type Signal<'a> = Option<&'a Arc<ChangeSignal>>;

/// The number of partitions that a shard reads without yielding.
const PARTITIONS_PER_STEP: usize = 1024;

/// A response takes no further records once it lists this many aborted transactions. The size
/// limits count only records, and one small batch can overlap thousands of transactions.
const ABORTED_MAX: usize = 100_000;

/// A response that has records takes no further ones after this long. The size limits do not bound
/// the disk reads, and the fetch holds memory that other fetches wait for.
const READ_TIME_MAX: Duration = Duration::from_millis(500);

/// The records that a response can still take.
#[derive(Debug, Clone, Copy)]
struct ResponseBudget {
    bytes: usize,
    /// How many more aborted transactions the response may list.
    aborted: usize,
    /// Whether the next batch is returned regardless of its size (KIP-74).
    is_first: bool,
    deadline: Nanos,
}

impl ResponseBudget {
    const fn new(bytes: usize, deadline: Nanos) -> Self {
        Self { bytes, aborted: ABORTED_MAX, is_first: true, deadline }
    }

    fn spend(&mut self, result: &PartitionFetchResult) {
        self.aborted = self.aborted.saturating_sub(result.aborted.len());
        self.bytes = if self.aborted == 0 { 0 } else { self.bytes.saturating_sub(result.bytes) };
        self.is_first &= result.bytes == 0;
    }
}

/// The partitions of one shard.
struct ShardFetch {
    owner: ShardId,
    fetches: Vec<PartitionFetch>,
    /// The sum of their size limits.
    max_bytes: usize,
}

/// A read that has been sent to another shard, or that this shard has yet to do.
enum PendingRead {
    Local(Vec<PartitionFetch>, ResponseBudget),
    CrossShard(CrossShardReply<Vec<SendableResult>>),
}

/// Reads the records that are available now, without waiting, and returns one result for each of
/// `fetches`. The first partition that has records returns at least one batch.
pub(super) async fn read(
    shard: &Rc<Shard>,
    fetches: &[PartitionFetch],
    max_bytes: usize,
    signal: Signal<'_>,
) -> Vec<PartitionFetchResult> {
    let mut budget = ResponseBudget::new(max_bytes, shard.world.polled_at() + READ_TIME_MAX);
    // A partition without an owner gets its error on this shard.
    let owner = |fetch: &PartitionFetch| shard.view.owner(fetch.partition).unwrap_or(shard.id);
    let first = fetches.first().filter(|_| shard.count() > 1).map_or(shard.id, owner);
    let gone = || PartitionFetchResult::error(ShardGone.code());
    // A session reads only its changed partitions, which often belong to one shard.
    if shard.count() == 1 || fetches.iter().skip(1).all(|fetch| owner(fetch) == first) {
        if first == shard.id {
            return read_local(shard, fetches, budget, signal).await;
        }
        let group = ShardFetch { owner: first, fetches: fetches.to_vec(), max_bytes };
        let mut results = begin(shard, group, budget, signal).results(shard, signal).await;
        results.resize_with(fetches.len(), gone);
        return results;
    }
    // The shards are ordered by their first partition, so that a client can give any partition
    // priority. `positions` has each partition's index in `groups`.
    let mut groups: Vec<ShardFetch> = Vec::new();
    let mut positions = Vec::with_capacity(fetches.len());
    for fetch in fetches {
        let owner = owner(fetch);
        let at = groups.iter().position(|it| it.owner == owner).unwrap_or_else(|| {
            let fetches = Vec::with_capacity(fetches.len().div_ceil(shard.count()) + 2);
            groups.push(ShardFetch { owner, fetches, max_bytes: 0 });
            groups.len() - 1
        });
        groups[at].fetches.push(*fetch);
        groups[at].max_bytes += fetch.max_bytes as usize;
        positions.push(at);
    }
    let mut by_shard = Vec::with_capacity(groups.len());
    let (mut groups, mut pending) = (groups.into_iter().peekable(), Vec::new());
    while let Some(group) = groups.next() {
        // Shards read concurrently as far as their largest possible results fit together.
        let mut unreserved = budget.bytes.saturating_sub(group.max_bytes);
        pending.push(begin(shard, group, budget, signal));
        while let Some(group) = groups.next_if(|it| it.max_bytes.min(budget.bytes) <= unreserved) {
            unreserved = unreserved.saturating_sub(group.max_bytes);
            pending.push(begin(shard, group, ResponseBudget { is_first: false, ..budget }, signal));
        }
        for read in pending.drain(..) {
            let results = read.results(shard, signal).await;
            results.iter().for_each(|it| budget.spend(it));
            by_shard.push(results.into_iter());
        }
    }
    let results = positions.iter().map(|at| by_shard[*at].next().unwrap_or_else(gone));
    let mut results: Vec<_> = results.collect();
    let with_records = results.iter().position(|it| it.bytes > 0).unwrap_or(results.len());
    for (fetch, result) in fetches.iter().zip(&mut results).take(with_records) {
        if was_skipped(fetch, result) {
            let is_watched = result.is_watched;
            let group = ShardFetch { owner: owner(fetch), fetches: vec![*fetch], max_bytes: 0 };
            let read = begin(shard, group, ResponseBudget { is_first: true, ..budget }, None);
            *result = read.results(shard, None).await.pop().unwrap_or_else(gone);
            result.is_watched = is_watched;
            if result.bytes > 0 {
                break;
            }
        }
    }
    // Only the first batch may exceed a limit, and it displaces the records of later partitions.
    let mut budget = ResponseBudget::new(max_bytes, budget.deadline);
    for (fetch, result) in fetches.iter().zip(&mut results) {
        if result.bytes > budget.bytes.min(fetch.max_bytes as usize) && !budget.is_first {
            result.remove_records();
        }
        budget.spend(result);
    }
    results
}

/// Whether an empty result may be due to a size limit.
fn was_skipped(fetch: &PartitionFetch, result: &PartitionFetchResult) -> bool {
    !result.is_urgent()
        && result.tier == Tier::Local
        && fetch.offset < result.visible_end(fetch.committed)
}

fn begin(
    shard: &Rc<Shard>,
    group: ShardFetch,
    budget: ResponseBudget,
    signal: Signal<'_>,
) -> PendingRead {
    let ShardFetch { owner, fetches, .. } = group;
    if owner == shard.id {
        return PendingRead::Local(fetches, budget);
    }
    let signal = signal.cloned();
    PendingRead::CrossShard(shard.send(owner, move |owner: Rc<Shard>| async move {
        let results = read_local(&owner, &fetches, budget, signal.as_ref()).await;
        results.into_iter().map(SendableResult::pack).collect::<Vec<_>>()
    }))
}

impl PendingRead {
    /// Returns one result for each partition, or none if the shard has stopped.
    async fn results(self, shard: &Rc<Shard>, signal: Signal<'_>) -> Vec<PartitionFetchResult> {
        match self {
            Self::Local(fetches, budget) => read_local(shard, &fetches, budget, signal).await,
            Self::CrossShard(receiver) => {
                let sent = receiver.await.unwrap_or_default();
                sent.into_iter().map(SendableResult::unpack).collect()
            }
        }
    }
}

/// Reads partitions that this shard owns.
async fn read_local(
    shard: &Rc<Shard>,
    fetches: &[PartitionFetch],
    mut budget: ResponseBudget,
    signal: Signal<'_>,
) -> Vec<PartitionFetchResult> {
    if fetches.len() > PARTITIONS_PER_STEP {
        return Box::pin(read_in_steps(shard, fetches, budget, signal)).await;
    }
    let mut results = Vec::with_capacity(fetches.len());
    for fetch in fetches {
        if !budget.is_first && shard.world.polled_at() > budget.deadline {
            budget.bytes = 0;
        }
        let result = read_partition(shard, fetch, budget, signal).await;
        budget.spend(&result);
        // A `read_committed` read may scan a long list of aborted transactions, so yield after it.
        let may_be_slow = fetch.committed && fetch.offset < result.last_stable_offset;
        results.push(result);
        if may_be_slow && results.len() < fetches.len() {
            shard.world.yield_if_needed().await;
        }
    }
    results
}

/// Like [`read_local`], but yields between partitions, as a read from the disk does.
async fn read_in_steps(
    shard: &Rc<Shard>,
    fetches: &[PartitionFetch],
    mut budget: ResponseBudget,
    signal: Signal<'_>,
) -> Vec<PartitionFetchResult> {
    let mut results = Vec::with_capacity(fetches.len());
    shard.world.yield_if_needed().await;
    for step in fetches.chunks(PARTITIONS_PER_STEP) {
        let read = read_local(shard, step, budget, signal).await;
        read.iter().for_each(|it| budget.spend(it));
        results.extend(read);
        shard.world.yield_if_needed().await;
    }
    results
}

async fn read_partition(
    shard: &Rc<Shard>,
    fetch: &PartitionFetch,
    budget: ResponseBudget,
    signal: Signal<'_>,
) -> PartitionFetchResult {
    // Called before the offsets are read, so that every later change is reported.
    let watch = |log: &Log, end| {
        let Some((signal, key)) = signal.zip(fetch.watch) else { return false };
        log.watch(Arc::<ChangeSignal>::clone(signal), key, end);
        true
    };
    let (max_bytes, first) = (budget.bytes.min(fetch.max_bytes as usize), budget.is_first);
    if fetch.source == ReadSource::Follower
        && let Some(copy) = shard.follower_log(fetch.partition)
    {
        let is_watched = watch(&copy.log, VisibleEnd::HighWatermark);
        let result = copy.read(shard, fetch, max_bytes, first).await;
        return PartitionFetchResult { is_watched, ..result };
    }
    let Some(partition) = shard.partition(fetch.partition) else {
        return PartitionFetchResult::error(shard.view.not_served_error(fetch.partition));
    };
    if !partition.serves_clients() {
        return PartitionFetchResult::error(ErrorCode::NotLeaderOrFollower);
    }
    if let Err(code) = partition.check_epoch(fetch.current_epoch) {
        return PartitionFetchResult::error(code);
    }
    let (max_bytes, first, preferred) = match fetch.source {
        ReadSource::Preferred(near) => (0, false, Some(near)),
        ReadSource::Leader | ReadSource::Follower => (max_bytes, first, None),
    };
    let end = if partition.is_replicated() {
        VisibleEnd::HighWatermark
    } else {
        CommitPoint::VISIBLE_END
    };
    let is_watched = watch(&partition.log, end);
    let visible = partition.visible(fetch.committed);
    // All partitions of a request share `budget.deadline`, so they wait for one heartbeat together
    // instead of one each.
    let since = || shard.world.now().min(budget.deadline);
    let is_leader = || Box::pin(partition.was_leader_at(shard, since()));
    if fetch.last_fetched_epoch >= 0
        && let Some(result) = partition.check_divergence(shard, fetch)
    {
        let (epoch, found) = (fetch.last_fetched_epoch, result.diverging);
        if partition.may_have_been_replaced(shard)
            || partition.is_completing_copy(shard)
            || !Box::pin(partition.confirm_epoch_end(shard, epoch, found, since())).await
        {
            return PartitionFetchResult::error(ErrorCode::NotLeaderOrFollower);
        }
        return PartitionFetchResult { is_watched, ..result };
    }
    let mut result = visible.read(shard, fetch.offset, max_bytes, first).await;
    // A newer leader or a mirror's source may have this offset. `OffsetOutOfRange` would make the
    // consumer apply `auto.offset.reset`, so make it look up the leader instead.
    if result.error == ErrorCode::OffsetOutOfRange
        && fetch.offset > result.log_start_offset
        && (partition.mirror().is_some() || !is_leader().await)
        && !mutation::on(Bug::ReplacedLeaderRejectsOffset)
    {
        return PartitionFetchResult::error(ErrorCode::NotLeaderOrFollower);
    }
    partition.traffic.read(result.bytes);
    result.preferred = preferred.filter(|_| result.error == ErrorCode::None);
    result.is_watched = is_watched;
    result
}

/// A [`PartitionFetchResult`] that can be sent between shards, because its records are copied out
/// of the cache.
struct SendableResult {
    error: ErrorCode,
    offsets: [i64; 3],
    records: Vec<Bytes>,
    bytes: usize,
    aborted: Vec<AbortedTransaction>,
    preferred: Option<BrokerId>,
    diverging: Option<(LeaderEpoch, Offset)>,
    tier: Tier,
    backlog: Backlog,
    is_watched: bool,
}

impl SendableResult {
    fn pack(result: PartitionFetchResult) -> Self {
        Self {
            error: result.error,
            offsets: [result.high_watermark, result.last_stable_offset, result.log_start_offset],
            records: result.pieces.into_iter().map(RecordSlice::into_bytes).collect(),
            bytes: result.bytes,
            aborted: result.aborted,
            preferred: result.preferred,
            diverging: result.diverging,
            tier: result.tier,
            backlog: result.backlog,
            is_watched: result.is_watched,
        }
    }

    fn unpack(self) -> PartitionFetchResult {
        let [high_watermark, last_stable_offset, log_start_offset] = self.offsets;
        PartitionFetchResult {
            error: self.error,
            high_watermark,
            last_stable_offset,
            log_start_offset,
            pieces: self.records.into_iter().map(RecordSlice::Bytes).collect(),
            bytes: self.bytes,
            aborted: self.aborted,
            preferred: self.preferred,
            diverging: self.diverging,
            tier: self.tier,
            backlog: self.backlog,
            is_watched: self.is_watched,
        }
    }
}
