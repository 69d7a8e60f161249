//! The fetch path for both wire protocols: reads records across partitions and shards, waiting for
//! new records if necessary.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_lite::future::or;
use protocol::mutation::{self, Bug};
use protocol::{BrokerId, ErrorCode, LeaderEpoch, Offset, TopicPartition};
use runtime::sync::Permit;
use runtime::{Map, Nanos, ShardId};
use storage::AbortedTransaction;

use crate::partitions::closest_replica::ReadSource;
use crate::partitions::response::RecordSlice;
use crate::partitions::tiered;
use crate::shard::latency::Note;
use crate::shard::latency::trace::Stage;
use crate::shard::metrics::Count;
use crate::shard::{LocalFuture, Shard};

pub(crate) mod cancellation;
pub(crate) mod cross_shard;
pub(crate) mod session;
mod shards;
pub(crate) mod signal;
pub(crate) mod visible;
pub(crate) mod walk;

use cancellation::CancellationToken;
use signal::ChangeSignal;

/// Upper bound on how long a fetch waits for records.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60 * 5);

/// A fetch request for one partition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PartitionFetch {
    pub(crate) partition: TopicPartition,
    /// The fetch offset.
    pub(crate) offset: i64,
    /// Maximum bytes of records; the first batch may exceed it.
    pub(crate) max_bytes: u32,
    /// The client's current leader epoch, or -1. An older epoch is fenced (KIP-320).
    pub(crate) current_epoch: i32,
    /// The leader epoch of the record before `offset` in the client's copy of the log, or -1. If
    /// this log differs there, the result has a [`PartitionFetchResult::diverging`] (KIP-595).
    pub(crate) last_fetched_epoch: i32,
    /// The replica to read from. If another replica is preferred, only offsets are returned.
    pub(crate) source: ReadSource,
    /// Whether the isolation level is `read_committed`: open transactions are excluded and aborted
    /// ones are listed.
    pub(crate) committed: bool,
    /// The key under which the partition's next change is reported to a fetch session.
    pub(crate) watch: Option<u32>,
}

/// Size and wait limits of a whole fetch request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FetchLimits {
    pub(crate) max_bytes: u32,
    /// The backlog that ends the wait: see [`is_backlog_sufficient`].
    pub(crate) min_bytes: u32,
    pub(crate) max_wait: Duration,
}

/// Where the records at a fetch offset are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tier {
    Local,
    /// The result holds records from the object store. More are available, so the fetch does not
    /// wait for its minimum size.
    Remote,
    /// The result is empty, because the records are being loaded from the object store.
    Loading,
}

/// Whether a partition has more records for the consumer than a read returned. A fetch waits for
/// `min_bytes` only if it has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Backlog {
    /// The read reached the high watermark, or the last stable offset for `read_committed`.
    Returned,
    /// A size limit ended the read, and more records are visible.
    Larger,
    /// The read began in an older segment than the last visible record. Kafka then responds at
    /// once.
    OlderSegment,
}

/// The result of fetching one partition.
#[derive(Debug)]
pub(crate) struct PartitionFetchResult {
    pub(crate) error: ErrorCode,
    pub(crate) high_watermark: i64,
    pub(crate) last_stable_offset: i64,
    pub(crate) log_start_offset: i64,
    pub(crate) pieces: Vec<RecordSlice>,
    pub(crate) bytes: usize,
    /// Aborted transactions that overlap the returned records, ordered by first offset.
    pub(crate) aborted: Vec<AbortedTransaction>,
    /// The preferred read replica: see [`ReadSource::Preferred`].
    pub(crate) preferred: Option<BrokerId>,
    /// The last leader epoch that the client's log shares with this one, and its end offset here.
    /// It is set, and no records are returned, if the client must truncate its log.
    pub(crate) diverging: Option<(LeaderEpoch, Offset)>,
    pub(crate) tier: Tier,
    pub(crate) backlog: Backlog,
    /// Whether this read has registered its [`PartitionFetch::watch`].
    pub(crate) is_watched: bool,
}

impl PartitionFetchResult {
    /// Creates a result that holds only an error.
    pub(crate) const fn error(error: ErrorCode) -> Self {
        Self {
            error,
            high_watermark: -1,
            last_stable_offset: -1,
            log_start_offset: -1,
            pieces: Vec::new(),
            bytes: 0,
            aborted: Vec::new(),
            preferred: None,
            diverging: None,
            tier: Tier::Local,
            backlog: Backlog::Returned,
            is_watched: false,
        }
    }

    /// The offset up to which a consumer may read; `committed` selects `read_committed`.
    pub(crate) const fn visible_end(&self, committed: bool) -> i64 {
        if committed { self.last_stable_offset } else { self.high_watermark }
    }

    /// Whether the client must get this result without waiting for records.
    fn is_urgent(&self) -> bool {
        self.error != ErrorCode::None
            || self.tier == Tier::Remote
            || self.preferred.is_some()
            || self.diverging.is_some()
    }

    /// Drops the records and keeps the offsets and the error.
    pub(crate) fn remove_records(&mut self) {
        if self.bytes > 0 && self.backlog == Backlog::Returned {
            self.backlog = Backlog::Larger;
        }
        self.pieces.clear();
        self.aborted.clear();
        self.bytes = 0;
    }
}

/// Whether the partitions hold `min_bytes` after their fetch offsets, by the rule of Kafka's
/// `DelayedFetch`: a partition counts up to its size limit, and a fetch from an older segment does
/// not wait. The bytes read cannot decide this, because a read returns only whole batches, and only
/// from one segment.
fn is_backlog_sufficient(
    fetches: &[PartitionFetch],
    results: &[PartitionFetchResult],
    min_bytes: usize,
) -> bool {
    let backlog = fetches.iter().zip(results).map(|(fetch, result)| match result.backlog {
        Backlog::Returned => result.bytes,
        // The end of the download wakes the fetch.
        _ if result.tier == Tier::Loading => 0,
        // If the response limit ended the read, this overstates the partition's backlog, but the
        // total exceeds the response limit either way.
        Backlog::Larger => result.bytes.max(fetch.max_bytes as usize),
        Backlog::OlderSegment => usize::MAX,
    });
    backlog.fold(0, usize::saturating_add) >= min_bytes && !mutation::on(Bug::BacklogIgnored)
}

/// Reads the requested partitions, waiting up to `max_wait` for `min_bytes` of records. An error on
/// any partition or a client disconnect ends the wait immediately.
pub(crate) async fn read(
    shard: &Rc<Shard>,
    fetches: &[PartitionFetch],
    bounds: FetchLimits,
    client: &Rc<CancellationToken>,
) -> (Vec<PartitionFetchResult>, Option<Permit>) {
    let mut poll = LongPoll::begin(shard, bounds, client);
    loop {
        let results = match poll.read(fetches, None).await {
            Attempt::Complete(results, permit) => return (results, permit),
            Attempt::Insufficient(results) => results,
        };
        let wakeups = wakeups(shard, fetches.iter().zip(&results), poll.deadline);
        drop(results);
        poll.wait(first_of(wakeups)).await;
        // A wake-up that is ready at once must not keep other tasks from running.
        shard.world.yield_if_needed().await;
    }
}

/// A fetch below `min_bytes` reads all its records again after each append. With records in this
/// many partitions, it first pauses for [`REREAD_PAUSE`] per partition, which bounds its CPU share.
const REREAD_PAUSE_FROM: u32 = 100;
const REREAD_PAUSE: Duration = Duration::from_micros(20);

/// The outcome of [`LongPoll::read`], with one result for each partition.
pub(crate) enum Attempt {
    /// The response must be sent now. The permit covers the memory of its records.
    Complete(Vec<PartitionFetchResult>, Option<Permit>),
    /// The fetch must wait. No permit covers the records, so they must be dropped first.
    Insufficient(Vec<PartitionFetchResult>),
}

/// The alternation of reading and waiting during one fetch request.
pub(crate) struct LongPoll<'a> {
    shard: &'a Rc<Shard>,
    bounds: FetchLimits,
    client: &'a CancellationToken,
    /// When the last step ended.
    now: Nanos,
    deadline: Nanos,
    has_waited: bool,
    /// The number of partitions whose records were too few in the last read.
    reread: u32,
}

impl<'a> LongPoll<'a> {
    /// Starts the maximum wait time.
    pub(crate) fn begin(
        shard: &'a Rc<Shard>,
        bounds: FetchLimits,
        client: &'a CancellationToken,
    ) -> Self {
        let now = shard.world.now();
        shard.latency.note(Note::Ended(Stage::Handle, now));
        Self {
            shard,
            bounds,
            client,
            now,
            deadline: now + bounds.max_wait,
            has_waited: false,
            reread: 0,
        }
    }

    /// The time at which the last read or wait ended.
    pub(crate) const fn now(&self) -> Nanos {
        self.now
    }

    /// Makes the next read the last one.
    pub(crate) fn end_wait(&mut self) {
        self.deadline = self.deadline.min(self.now);
    }

    /// Reads the records that are available now. `signal` is notified of the next change of each
    /// partition that has a [`PartitionFetch::watch`].
    pub(crate) async fn read(
        &mut self,
        fetches: &[PartitionFetch],
        signal: Option<&Arc<ChangeSignal>>,
    ) -> Attempt {
        let (shard, bounds) = (self.shard, self.bounds);
        let (mut results, mut permit) = (Vec::new(), None);
        if !fetches.is_empty() {
            let wanted: u64 = fetches.iter().map(|fetch| u64::from(fetch.max_bytes)).sum();
            let wanted = wanted.min(u64::from(bounds.max_bytes));
            permit = shard.reads.fetch_memory.try_acquire(wanted);
            if permit.is_none() {
                permit = Some(shard.reads.fetch_memory.acquire(wanted).await);
                shard.latency.note(Note::Ended(Stage::Memory, shard.world.now()));
            }
            results = shards::read(shard, fetches, bounds.max_bytes as usize, signal).await;
            self.now = shard.world.now();
        }
        // Even if nothing was read: without this stage, the wait would count as handling time.
        shard.latency.note(Note::Ended(Stage::Read, self.now));
        let bytes: usize = results.iter().map(|result| result.bytes).sum();
        let min_bytes = bounds.min_bytes.min(bounds.max_bytes) as usize;
        let is_complete = bytes >= min_bytes
            // Without any records, there is no backlog: the first batch ignores the size limits.
            || bytes > 0 && is_backlog_sufficient(fetches, &results, min_bytes)
            || results.iter().any(PartitionFetchResult::is_urgent)
            || self.now >= self.deadline
            || shard.is_stopping()
            || self.client.is_cancelled()
            || shard.reads.waiting_fetches.get() >= shard.config.limits.waiting_fetches_max;
        if !is_complete {
            self.reread = results.iter().filter(|it| it.bytes > 0).count() as u32;
            return Attempt::Insufficient(results);
        }
        if let Some(permit) = &mut permit {
            permit.release(permit.units().saturating_sub(bytes as u64));
        }
        for (fetch, result) in fetches.iter().zip(&results) {
            shard.metrics.topics.sent(fetch.partition.topic, result.bytes);
        }
        Attempt::Complete(results, permit)
    }

    /// Waits until `changed` completes, the deadline passes, the broker stops, or the client
    /// disconnects.
    pub(crate) async fn wait(&mut self, changed: impl Future<Output = ()>) {
        let shard = self.shard;
        if !std::mem::replace(&mut self.has_waited, true) {
            shard.metrics.add(Count::FetchWaits, 1);
        }
        let waiting = &shard.reads.waiting_fetches;
        waiting.set(waiting.get() + 1);
        if self.reread >= REREAD_PAUSE_FROM {
            let pause = REREAD_PAUSE * self.reread;
            shard.world.sleep_until(self.deadline.min(self.now + pause)).await;
        }
        let ended = or(self.client.until_cancelled(), shard.until_stopping());
        or(changed, or(shard.world.sleep_until(self.deadline), ended)).await;
        debug_assert!(waiting.get() > 0, "a waiting fetch was not counted");
        waiting.set(waiting.get() - 1);
        self.now = shard.world.now();
        let woken = shard.world.recorder().woken_by().unwrap_or(self.now).min(self.deadline);
        shard.latency.note(Note::Ended(Stage::Poll, woken));
        shard.latency.note(Note::Ended(Stage::Wake, self.now));
    }

    /// Returns futures that complete when one of the downloads that `results` report has ended.
    pub(crate) fn downloads(
        &self,
        fetches: &[PartitionFetch],
        results: &[PartitionFetchResult],
    ) -> Vec<LocalFuture<()>> {
        let loading = fetches.iter().zip(results).filter(|(_, it)| it.tier == Tier::Loading);
        wakeups(self.shard, loading, self.deadline)
    }
}

/// Validates the client's leader epoch against the broker's (KIP-320); -1 skips the check.
pub(crate) fn check_epoch(client_epoch: i32, leader_epoch: LeaderEpoch) -> Result<(), ErrorCode> {
    match client_epoch {
        -1 => Ok(()),
        epoch if epoch < leader_epoch.get() => Err(ErrorCode::FencedLeaderEpoch),
        epoch if epoch > leader_epoch.get() => Err(ErrorCode::UnknownLeaderEpoch),
        _ => Ok(()),
    }
}

/// Returns futures of which one completes when a partition has more than its result shows.
fn wakeups<'a>(
    shard: &Rc<Shard>,
    read: impl Iterator<Item = (&'a PartitionFetch, &'a PartitionFetchResult)>,
    deadline: Nanos,
) -> Vec<LocalFuture<()>> {
    let mut wakeups: Vec<LocalFuture<()>> = Vec::new();
    let mut by_owner: Map<ShardId, Vec<Awaited>> = Map::default();
    let awaited = read.map(|(fetch, result)| {
        let seen = result.visible_end(fetch.committed);
        match result.tier {
            Tier::Loading => Awaited::Loaded(fetch.partition, fetch.offset),
            Tier::Local | Tier::Remote => Awaited::Records(fetch.partition, seen, fetch.committed),
        }
    });
    // Wait only once for a partition that the request repeats, because an append wakes all waiters
    // without yielding.
    let mut awaited: Vec<Awaited> = awaited.collect();
    awaited.sort_unstable();
    awaited.dedup();
    for awaited in awaited {
        let (Awaited::Records(id, ..) | Awaited::Loaded(id, _)) = awaited;
        match shard.view.owner(id) {
            Some(owner) if owner == shard.id => wakeups.push(on_new_records(shard, awaited)),
            Some(owner) => by_owner.entry(owner).or_default().push(awaited),
            None => {}
        }
    }
    for (owner, parts) in by_owner {
        let make_wakeups = |target_shard: &Rc<Shard>| {
            parts.into_iter().map(|it| on_new_records(target_shard, it)).collect()
        };
        wakeups.push(Box::pin(cross_shard::wait(Rc::clone(shard), owner, deadline, make_wakeups)));
    }
    wakeups
}

/// Waits until one of `wakeups` completes, the deadline passes, the broker stops, or the client
/// disconnects.
pub(crate) async fn wait_for_any(
    shard: &Rc<Shard>,
    mut wakeups: Vec<LocalFuture<()>>,
    (deadline, client): (Nanos, &Rc<CancellationToken>),
) {
    wakeups.extend(deadline_or_shutdown(shard, deadline));
    let client = Rc::clone(client);
    wakeups.push(Box::pin(async move { client.until_cancelled().await }));
    first_of(wakeups).await;
}

/// What a fetch waits for in one partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Awaited {
    /// Records after this offset; the flag is set if the consumer uses `read_committed`.
    Records(TopicPartition, i64, bool),
    /// The download of the records at this offset.
    Loaded(TopicPartition, i64),
}

/// Completes when the consumer can read further, or when this shard no longer serves the partition.
fn on_new_records(shard: &Rc<Shard>, awaited: Awaited) -> LocalFuture<()> {
    let (id, seen, committed) = match awaited {
        Awaited::Records(id, seen, committed) => (id, seen, committed),
        Awaited::Loaded(id, offset) => {
            let shard = Rc::clone(shard);
            return Box::pin(async move { tiered::until_loaded(&shard, id, offset).await });
        }
    };
    let (partition, copy) = (shard.partition(id), shard.follower_log(id));
    Box::pin(async move {
        if let Some(partition) = partition.as_ref().filter(|_| committed) {
            partition.on_stable(seen).await;
        } else if let Some(partition) = partition {
            partition.on_high_watermark(seen).await;
        } else if let Some(copy) = copy {
            copy.on_visible(seen, committed).await;
        }
    })
}

fn deadline_or_shutdown(shard: &Rc<Shard>, deadline: Nanos) -> [LocalFuture<()>; 2] {
    let (clock, stop) = (shard.world.clone(), Rc::clone(shard));
    [
        Box::pin(async move { clock.sleep_until(deadline).await }),
        // After a shutdown request the broker keeps serving until other brokers have taken over.
        Box::pin(async move { stop.until_stopping().await }),
    ]
}

/// Completes when the first of `futures` completes.
pub(crate) async fn first_of(mut futures: Vec<LocalFuture<()>>) {
    poll_fn(|context| {
        let ended = futures.iter_mut().any(|future| future.as_mut().poll(context).is_ready());
        if ended { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}
