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

use crate::partitions::answer::Piece;
use crate::partitions::closest_replica::Source;
use crate::shard::metrics::{Count, Stage};
use crate::shard::{LocalFuture, Shard};

pub(crate) mod away;
pub(crate) mod patience;
pub(crate) mod visible;
pub(crate) mod walk;

use patience::Patience;

/// Upper bound on how long a fetch waits for records.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60 * 5);

/// A fetch request for one partition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wanted {
    pub(crate) partition: TopicPartition,
    /// The fetch offset.
    pub(crate) offset: i64,
    /// Maximum bytes of records; the first batch may exceed it.
    pub(crate) max_bytes: u32,
    /// The client's current leader epoch, or -1. An older epoch is fenced (KIP-320).
    pub(crate) current_epoch: i32,
    /// The replica to read from. If another replica is preferred, only offsets are returned.
    pub(crate) source: Source,
    /// Whether the isolation level is `read_committed`: open transactions are excluded and aborted
    /// ones are listed.
    pub(crate) committed: bool,
}

/// Size and wait limits of a whole fetch request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    pub(crate) max_bytes: u32,
    pub(crate) min_bytes: u32,
    pub(crate) max_wait: Duration,
}

/// The result of fetching one partition.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) error: ErrorCode,
    pub(crate) high_watermark: i64,
    pub(crate) last_stable_offset: i64,
    pub(crate) log_start_offset: i64,
    pub(crate) pieces: Vec<Piece>,
    pub(crate) bytes: usize,
    /// Aborted transactions that overlap the returned records, ordered by first offset.
    pub(crate) aborted: Vec<AbortedTransaction>,
    /// The preferred read replica: see [`ReadSource::Preferred`].
    pub(crate) preferred: Option<BrokerId>,
}

impl Found {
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
struct Sent {
    error: ErrorCode,
    offsets: [i64; 3],
    records: Vec<Bytes>,
    bytes: usize,
    aborted: Vec<AbortedTransaction>,
    preferred: Option<BrokerId>,
}

/// Reads the requested partitions, waiting up to `max_wait` for `min_bytes` of records. An error on
/// any partition or a client disconnect ends the wait immediately.
pub(crate) async fn read(
    shard: &Rc<Shard>,
    wanted: &[Wanted],
    bounds: Bounds,
    client: &Rc<Patience>,
) -> (Vec<Found>, Option<Permit>) {
    let most: u64 = wanted.iter().map(|want| u64::from(want.max_bytes)).sum();
    let most = most.min(u64::from(bounds.max_bytes));
    let deadline = shard.world.now() + bounds.max_wait;
    let mut waited = false;
    loop {
        let mut loan = shard.reads.fetch_memory.acquire(most).await;
        let began = shard.world.now();
        let found = read_now(shard, wanted, bounds).await;
        let now = shard.world.now();
        shard.metrics.time(Stage::FetchRead, now.since(began));

        let bytes: usize = found.iter().map(|found| found.bytes).sum();
        let failed = found.iter().any(|found| found.error != ErrorCode::None);
        let is_over = now >= deadline || shard.is_stopping() || client.has_left();
        if failed || bytes >= bounds.min_bytes as usize || is_over {
            loan.release(loan.units().saturating_sub(bytes as u64));
            return (found, Some(loan));
        }
        drop(loan);
        if shard.reads.waiting_fetches.get() >= shard.config.limits.waiting_fetches_max {
            return (found, None);
        }
        if !waited {
            waited = true;
            shard.metrics.add(Count::FetchWaits, 1);
        }
        shard.reads.waiting_fetches.set(shard.reads.waiting_fetches.get() + 1);
        wait(shard, wanted, &found, (deadline, client)).await;
        shard.reads.waiting_fetches.set(shard.reads.waiting_fetches.get() - 1);
    }
}

/// Reads the records that are available now, without waiting.
async fn read_now(shard: &Rc<Shard>, wanted: &[Wanted], bounds: Bounds) -> Vec<Found> {
    let mut found = Vec::with_capacity(wanted.len());
    let mut left_bytes = bounds.max_bytes as usize;
    let mut away: Map<ShardId, Vec<(usize, Wanted)>> = Map::default();
    let mut any = false;

    for (at, want) in wanted.iter().enumerate() {
        match shard.view.home(want.partition) {
            Some(home) if home == shard.id => {
                let here = read_here(shard, want, left_bytes, !any).await;
                left_bytes = left_bytes.saturating_sub(here.bytes);
                any |= here.bytes > 0;
                found.push(here);
            }
            Some(home) => {
                away.entry(home).or_default().push((at, *want));
                found.push(Found::error(ErrorCode::UnknownTopicOrPartition));
            }
            None => found.push(Found::error(shard.view.absent(want.partition))),
        }
    }
    for (home, parts) in away {
        let slots: Vec<usize> = parts.iter().map(|(at, _)| *at).collect();
        let first = !any;
        let sent = shard
            .on(home, move |there: Rc<Shard>| async move {
                let mut left_bytes = left_bytes;
                let mut sent = Vec::with_capacity(parts.len());
                let mut any = !first;
                for (_, want) in &parts {
                    let here = read_here(&there, want, left_bytes, !any).await;
                    left_bytes = left_bytes.saturating_sub(here.bytes);
                    any |= here.bytes > 0;
                    sent.push(here.pack());
                }
                sent
            })
            .await;
        match sent {
            Ok(sent) => {
                for (at, sent) in slots.into_iter().zip(sent) {
                    let there = sent.unpack();
                    left_bytes = left_bytes.saturating_sub(there.bytes);
                    any |= there.bytes > 0;
                    found[at] = there;
                }
            }
            Err(gone) => {
                for at in slots {
                    found[at] = Found::error(gone.code());
                }
            }
        }
    }
    found
}

/// Reads a partition that this shard owns. If `first` is set, one batch is returned regardless of
/// its size (KIP-74).
async fn read_here(shard: &Rc<Shard>, want: &Wanted, left_bytes: usize, first: bool) -> Found {
    let max_bytes = left_bytes.min(want.max_bytes as usize);
    if want.source == Source::Follower
        && let Some(copy) = shard.copy(want.partition)
    {
        return copy.read(shard, want, max_bytes, first).await;
    }
    let Some(partition) = shard.partition(want.partition) else {
        return Found::error(shard.view.absent(want.partition));
    };
    if !partition.serves_clients() {
        return Found::error(ErrorCode::NotLeaderOrFollower);
    }
    if let Err(code) = partition.check_epoch(want.current_epoch) {
        return Found::error(code);
    }
    let (max_bytes, first, preferred) = match want.source {
        Source::Preferred(near) => (0, false, Some(near)),
        Source::Leader | Source::Follower => (max_bytes, first, None),
    };
    let visible = partition.visible(want.committed);
    let mut found = visible.read(shard, want.offset, max_bytes, first).await;
    found.preferred = preferred.filter(|_| found.error == ErrorCode::None);
    found
}

/// Validates the client's leader epoch against the broker's (KIP-320); -1 skips the check.
pub(crate) fn check_epoch(theirs: i32, ours: LeaderEpoch) -> Result<(), ErrorCode> {
    match theirs {
        -1 => Ok(()),
        epoch if epoch < ours.get() => Err(ErrorCode::FencedLeaderEpoch),
        epoch if epoch > ours.get() => Err(ErrorCode::UnknownLeaderEpoch),
        _ => Ok(()),
    }
}

impl Found {
    /// Converts the result so that it can be sent to another shard.
    fn pack(mut self) -> Sent {
        let records = self.pieces.drain(..).map(Piece::into_bytes).collect();
        let offsets = [self.high_watermark, self.last_stable_offset, self.log_start_offset];
        Sent {
            error: self.error,
            offsets,
            records,
            bytes: self.bytes,
            aborted: self.aborted,
            preferred: self.preferred,
        }
    }
}

impl Sent {
    fn unpack(self) -> Found {
        let [high_watermark, last_stable_offset, log_start_offset] = self.offsets;
        Found {
            error: self.error,
            high_watermark,
            last_stable_offset,
            log_start_offset,
            pieces: self.records.into_iter().map(Piece::Bytes).collect(),
            bytes: self.bytes,
            aborted: self.aborted,
            preferred: self.preferred,
        }
    }
}

/// Waits until a partition has new records, the deadline passes, the broker stops, or the client
/// disconnects.
async fn wait(
    shard: &Rc<Shard>,
    wanted: &[Wanted],
    found: &[Found],
    (deadline, client): (Nanos, &Rc<Patience>),
) {
    let mut news: Vec<LocalFuture<()>> = Vec::with_capacity(wanted.len() + 3);
    let mut away: Map<ShardId, Vec<Awaited>> = Map::default();
    for (want, found) in wanted.iter().zip(found) {
        let seen = if want.committed { found.last_stable_offset } else { found.high_watermark };
        let awaited = (want.partition, seen, want.committed);
        match shard.view.home(want.partition) {
            Some(home) if home == shard.id => news.push(rise(shard, awaited)),
            Some(home) => away.entry(home).or_default().push(awaited),
            None => {}
        }
    }
    for (home, parts) in away {
        let risen = |there: &Rc<Shard>| parts.into_iter().map(|it| rise(there, it)).collect();
        news.push(Box::pin(away::wait(Rc::clone(shard), home, deadline, risen)));
    }
    until_news(shard, news, (deadline, client)).await;
}

/// Waits until one of `wakeups` completes, the deadline passes, the broker stops, or the client
/// disconnects.
pub(crate) async fn until_news(
    shard: &Rc<Shard>,
    mut news: Vec<LocalFuture<()>>,
    (deadline, client): (Nanos, &Rc<Patience>),
) {
    news.extend(end_of_patience(shard, deadline));
    let client = Rc::clone(client);
    news.push(Box::pin(async move { client.until_left().await }));
    first_of(news).await;
}

/// A partition, the offset up to which the consumer has seen it, and whether the consumer uses
/// `read_committed`.
type Awaited = (TopicPartition, i64, bool);

/// Completes when the consumer can read further, or when this shard no longer serves the partition.
fn rise(shard: &Shard, (id, seen, committed): Awaited) -> LocalFuture<()> {
    let (partition, copy) = (shard.partition(id), shard.copy(id));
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

fn end_of_patience(shard: &Rc<Shard>, deadline: Nanos) -> [LocalFuture<()>; 2] {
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
