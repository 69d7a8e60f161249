//! Reading on behalf of a client: records now, or as soon as there are some, over several
//! partitions and shards, for both dialects.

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

/// No client needs to wait longer than this between two answers.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60 * 5);

/// One partition a client wants to read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wanted {
    pub(crate) partition: TopicPartition,
    /// The first offset wanted.
    pub(crate) offset: i64,
    /// How many bytes of records at most; a first batch may be larger.
    pub(crate) max_bytes: u32,
    /// The leader epoch the client knows, or -1. An older one is fenced (KIP-320).
    pub(crate) current_epoch: i32,
    /// Whose records it gets. Of a partition that is read elsewhere only the offsets are told.
    pub(crate) source: Source,
    /// It gets nothing of transactions that are open, and is told which were aborted.
    pub(crate) committed: bool,
}

/// What a fetch as a whole may take and wait for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    pub(crate) max_bytes: u32,
    pub(crate) min_bytes: u32,
    pub(crate) max_wait: Duration,
}

/// What one partition gave.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) error: ErrorCode,
    pub(crate) high_watermark: i64,
    pub(crate) last_stable_offset: i64,
    pub(crate) log_start_offset: i64,
    pub(crate) pieces: Vec<Piece>,
    pub(crate) bytes: usize,
    /// Transactions among what was read that do not count, by where they begin.
    pub(crate) aborted: Vec<AbortedTransaction>,
    /// Who should be asked instead: see [`Source::Preferred`].
    pub(crate) preferred: Option<BrokerId>,
}

impl Found {
    /// Nothing but an error.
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

/// A [`Found`] that can travel between shards: its records are copied out of the cache.
struct Sent {
    error: ErrorCode,
    offsets: [i64; 3],
    records: Vec<Bytes>,
    bytes: usize,
    aborted: Vec<AbortedTransaction>,
    preferred: Option<BrokerId>,
}

/// Reads what is wanted. Waits, at most as long as the bounds say, while fewer than the least
/// bytes are there; an error of any partition ends the wait at once, and so does a client that leaves.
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

/// Reads without waiting for records that are not there yet.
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

/// Reads a partition this shard owns. `first` lets one batch through whatever its size (KIP-74).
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

/// Compares the leader epoch that a client believes in with ours (KIP-320); -1 is no belief.
pub(crate) fn check_epoch(theirs: i32, ours: LeaderEpoch) -> Result<(), ErrorCode> {
    match theirs {
        -1 => Ok(()),
        epoch if epoch < ours.get() => Err(ErrorCode::FencedLeaderEpoch),
        epoch if epoch > ours.get() => Err(ErrorCode::UnknownLeaderEpoch),
        _ => Ok(()),
    }
}

impl Found {
    /// Makes it fit to travel.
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

/// Waits until a wanted partition has more than was found, the deadline, the broker's stop, or the client has left.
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

/// Waits until one of the `news` comes, the deadline, the broker's stop, or the client has left.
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

/// A partition, up to where its reader has seen it, and whether that reads committed records only.
type Awaited = (TopicPartition, i64, bool);

/// Ends when the reader may see more of the partition, or that is gone.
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
        // A broker that was told to stop serves on until others have taken over.
        Box::pin(async move { stop.until_stopping().await }),
    ]
}

/// Ends when the first of them does.
pub(crate) async fn first_of(mut futures: Vec<LocalFuture<()>>) {
    poll_fn(|context| {
        let ended = futures.iter_mut().any(|future| future.as_mut().poll(context).is_ready());
        if ended { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}
