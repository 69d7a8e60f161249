//! The fetch path for both wire protocols: reads records across partitions and shards, waiting for
//! new records if necessary.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use protocol::{BrokerId, ErrorCode, LeaderEpoch, TopicPartition};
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
pub(crate) mod remote;
pub(crate) mod visible;
pub(crate) mod walk;

use cancellation::CancellationToken;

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
    /// The replica to read from. If another replica is preferred, only offsets are returned.
    pub(crate) source: ReadSource,
    /// Whether the isolation level is `read_committed`: open transactions are excluded and aborted
    /// ones are listed.
    pub(crate) committed: bool,
}

/// Size and wait limits of a whole fetch request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FetchLimits {
    pub(crate) max_bytes: u32,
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
    pub(crate) tier: Tier,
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
            tier: Tier::Local,
        }
    }

    /// Drops the records and keeps the offsets and the error.
    pub(crate) fn remove_records(&mut self) {
        self.pieces.clear();
        self.aborted.clear();
        self.bytes = 0;
    }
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
    tier: Tier,
}

/// Reads the requested partitions, waiting up to `max_wait` for `min_bytes` of records. An error on
/// any partition or a client disconnect ends the wait immediately.
pub(crate) async fn read(
    shard: &Rc<Shard>,
    fetches: &[PartitionFetch],
    bounds: FetchLimits,
    client: &Rc<CancellationToken>,
) -> (Vec<PartitionFetchResult>, Option<Permit>) {
    let max_bytes: u64 = fetches.iter().map(|fetch| u64::from(fetch.max_bytes)).sum();
    let max_bytes = max_bytes.min(u64::from(bounds.max_bytes));
    let began = shard.world.now();
    let deadline = began + bounds.max_wait;
    shard.latency.note(Note::Ended(Stage::Handle, began));
    let mut waited = false;
    loop {
        let mut permit = shard.reads.fetch_memory.acquire(max_bytes).await;
        shard.latency.note(Note::Ended(Stage::Memory, shard.world.now()));
        let results = read_now(shard, fetches, bounds).await;
        let now = shard.world.now();
        shard.latency.note(Note::Ended(Stage::Read, now));

        let bytes: usize = results.iter().map(|result| result.bytes).sum();
        let is_final =
            results.iter().any(|it| it.error != ErrorCode::None || it.tier == Tier::Remote);
        let is_over = now >= deadline || shard.is_stopping() || client.is_cancelled();
        if is_final || bytes >= bounds.min_bytes as usize || is_over {
            permit.release(permit.units().saturating_sub(bytes as u64));
            count_sent(shard, fetches, &results);
            return (results, Some(permit));
        }
        drop(permit);
        if shard.reads.waiting_fetches.get() >= shard.config.limits.waiting_fetches_max {
            count_sent(shard, fetches, &results);
            return (results, None);
        }
        if !waited {
            waited = true;
            shard.metrics.add(Count::FetchWaits, 1);
        }
        shard.reads.waiting_fetches.set(shard.reads.waiting_fetches.get() + 1);
        wait(shard, fetches, &results, (deadline, client)).await;
        let now = shard.world.now();
        let woken = shard.world.recorder().woken_by().unwrap_or(now).min(deadline);
        shard.latency.note(Note::Ended(Stage::Poll, woken));
        shard.latency.note(Note::Ended(Stage::Wake, now));
        debug_assert!(shard.reads.waiting_fetches.get() > 0, "a waiting fetch was not counted");
        shard.reads.waiting_fetches.set(shard.reads.waiting_fetches.get() - 1);
    }
}

fn count_sent(shard: &Shard, fetches: &[PartitionFetch], results: &[PartitionFetchResult]) {
    for (fetch, result) in fetches.iter().zip(results) {
        shard.metrics.topics.sent(fetch.partition.topic, result.bytes);
    }
}

/// Reads the records that are available now, without waiting.
async fn read_now(
    shard: &Rc<Shard>,
    fetches: &[PartitionFetch],
    bounds: FetchLimits,
) -> Vec<PartitionFetchResult> {
    let mut results = Vec::with_capacity(fetches.len());
    let mut left_bytes = bounds.max_bytes as usize;
    let mut remote: Map<ShardId, Vec<(usize, PartitionFetch)>> = Map::default();
    let mut any = false;

    for (at, fetch) in fetches.iter().enumerate() {
        match shard.view.owner(fetch.partition) {
            Some(owner) if owner == shard.id => {
                let result = read_local(shard, fetch, left_bytes, !any).await;
                left_bytes = left_bytes.saturating_sub(result.bytes);
                any |= result.bytes > 0;
                results.push(result);
            }
            Some(owner) => {
                remote.entry(owner).or_default().push((at, *fetch));
                results.push(PartitionFetchResult::error(ErrorCode::UnknownTopicOrPartition));
            }
            None => results
                .push(PartitionFetchResult::error(shard.view.not_served_error(fetch.partition))),
        }
    }
    for (owner, parts) in remote {
        let slots: Vec<usize> = parts.iter().map(|(at, _)| *at).collect();
        let first = !any;
        let sent = shard
            .on(owner, move |target_shard: Rc<Shard>| async move {
                let mut left_bytes = left_bytes;
                let mut sent = Vec::with_capacity(parts.len());
                let mut any = !first;
                for (_, fetch) in &parts {
                    let result = read_local(&target_shard, fetch, left_bytes, !any).await;
                    left_bytes = left_bytes.saturating_sub(result.bytes);
                    any |= result.bytes > 0;
                    sent.push(result.pack());
                }
                sent
            })
            .await;
        match sent {
            Ok(sent) => {
                for (at, sent) in slots.into_iter().zip(sent) {
                    let result = sent.unpack();
                    left_bytes = left_bytes.saturating_sub(result.bytes);
                    any |= result.bytes > 0;
                    results[at] = result;
                }
            }
            Err(gone) => {
                for at in slots {
                    results[at] = PartitionFetchResult::error(gone.code());
                }
            }
        }
    }
    results
}

/// Reads a partition that this shard owns. If `first` is set, one batch is returned regardless of
/// its size (KIP-74).
async fn read_local(
    shard: &Rc<Shard>,
    fetch: &PartitionFetch,
    left_bytes: usize,
    first: bool,
) -> PartitionFetchResult {
    let max_bytes = left_bytes.min(fetch.max_bytes as usize);
    if fetch.source == ReadSource::Follower
        && let Some(copy) = shard.follower_log(fetch.partition)
    {
        return copy.read(shard, fetch, max_bytes, first).await;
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
    let visible = partition.visible(fetch.committed);
    let mut result = visible.read(shard, fetch.offset, max_bytes, first).await;
    partition.traffic.read(result.bytes);
    result.preferred = preferred.filter(|_| result.error == ErrorCode::None);
    result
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

impl PartitionFetchResult {
    /// Converts the result so that it can be sent to another shard.
    fn pack(mut self) -> SendableResult {
        let records = self.pieces.drain(..).map(RecordSlice::into_bytes).collect();
        let offsets = [self.high_watermark, self.last_stable_offset, self.log_start_offset];
        SendableResult {
            error: self.error,
            offsets,
            records,
            bytes: self.bytes,
            aborted: self.aborted,
            preferred: self.preferred,
            tier: self.tier,
        }
    }
}

impl SendableResult {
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
            tier: self.tier,
        }
    }
}

/// Waits until a partition has new records, the deadline passes, the broker stops, or the client
/// disconnects.
async fn wait(
    shard: &Rc<Shard>,
    fetches: &[PartitionFetch],
    results: &[PartitionFetchResult],
    (deadline, client): (Nanos, &Rc<CancellationToken>),
) {
    let mut wakeups: Vec<LocalFuture<()>> = Vec::with_capacity(fetches.len() + 3);
    let mut remote: Map<ShardId, Vec<Awaited>> = Map::default();
    for (fetch, result) in fetches.iter().zip(results) {
        let seen = if fetch.committed { result.last_stable_offset } else { result.high_watermark };
        let awaited = match result.tier {
            Tier::Loading => Awaited::Loaded(fetch.partition, fetch.offset),
            Tier::Local | Tier::Remote => Awaited::Records(fetch.partition, seen, fetch.committed),
        };
        match shard.view.owner(fetch.partition) {
            Some(owner) if owner == shard.id => wakeups.push(on_new_records(shard, awaited)),
            Some(owner) => remote.entry(owner).or_default().push(awaited),
            None => {}
        }
    }
    for (owner, parts) in remote {
        let make_wakeups = |target_shard: &Rc<Shard>| {
            parts.into_iter().map(|it| on_new_records(target_shard, it)).collect()
        };
        wakeups.push(Box::pin(remote::wait(Rc::clone(shard), owner, deadline, make_wakeups)));
    }
    wait_for_any(shard, wakeups, (deadline, client)).await;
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
#[derive(Clone, Copy)]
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
            copy.on_high_watermark(seen).await;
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
