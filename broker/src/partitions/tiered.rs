//! The remote tier of a partition, as the data path uses it (KIP-405).
//!
//! ```text
//! offsets   start ─────────── remote segments ─────────── end
//!                                        local start ─────── local log ─────── log end
//! ```
//! A log's own start offset is its local start. The metadata holds the start across both tiers.
//! Replication uses only the local log, so a new replica copies only the local tail.
//!
//! A read never waits for the object store. It starts the download and reports that it is loading;
//! the fetch then serves its other partitions, and waits without holding fetch memory.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use metadata::control::{Command, CommandError, Reply};
use metadata::remote::{Entry, RemoteLog, RemoteLogChange, RemoteSegment};
use protocol::mutation::{self, Bug};
use protocol::{ErrorCode, LeaderEpoch, Offset, TopicPartition};
use runtime::Nanos;
use storage::{AbortedTransaction, Log, ReadLimit, TimeSearch};

use crate::partitions::partition::Partition;
use crate::shard::tiering::cache::{Demand, Reader};
use crate::shard::{Shard, settings};

mod leadership;
pub(crate) mod load;

use load::{Loader, Unavailable, batches};

/// A smaller result is copied, so that a pending response does not keep a whole entry in memory.
const COPY_BELOW_BYTES: usize = 256 << 10;
/// What a waiting fetch loads: the default limit of clients for one partition.
const FETCH_BYTES: u64 = 1 << 20;
/// A consumer gets as much read-ahead as it reads in this time.
const READ_AHEAD: Duration = Duration::from_secs(1);
const READ_AHEAD_BYTES_MAX: u64 = 48 << 20;

/// A partition's remote log, if it was ever tiered.
pub(crate) fn remote_log(shard: &Shard, id: TopicPartition) -> Option<Rc<RemoteLog>> {
    shard.view.image().remote_log(id).cloned()
}

/// The first offset that consumers can read, in either tier.
pub(crate) fn log_start(shard: &Shard, log: &Log) -> i64 {
    let local = log.log_start_offset().get();
    shard.view.image().remote_log(log.partition()).map_or(local, |it| it.log_start(local))
}

/// The outcome of [`read`].
pub(crate) enum RemoteRead {
    /// Whole batches, and the aborted transactions that overlap them.
    Records(Bytes, Vec<AbortedTransaction>),
    /// There are no records from the requested offset up to this one.
    Skip(i64),
}

/// Reads cached batches from `offset` on, and starts loading the blocks that follow.
///
/// # Errors
/// Fails if the block is not in the cache yet or cannot be read.
pub(crate) fn read(
    shard: &Shard,
    log: &Log,
    offset: i64,
    limit: ReadLimit,
) -> Result<RemoteRead, Unavailable> {
    let (id, tiering) = (log.partition(), &shard.tiering);
    let loader = Loader { tiering, partition: id, demand: Demand::Requested };
    let (remote, local_start) =
        (remote_log(shard, id).unwrap_or_default(), log.log_start_offset().get());
    let segment = match loader.find_segment(&remote, offset, |_| true)? {
        Some(segment) if segment.name.base <= offset => segment,
        _ if mutation::on(Bug::HoleNotSkipped) => return Err(Unavailable::Failed),
        Some(segment) => return Ok(RemoteRead::Skip(segment.name.base.min(local_start))),
        None => return skip_gap(shard, id, offset..local_start),
    };
    let index = loader.index(&segment)?;
    let number = index.blocks.partition_point(|it| it.end <= offset);
    if number == index.blocks.len() {
        return Ok(RemoteRead::Skip(segment.name.end));
    }
    let cached = loader.blocks(&index, number, limit.max_bytes as u64)?;
    let blocks = &cached.loaded;

    let mark = blocks.positions.partition_point(|(base, _)| *base <= offset).saturating_sub(1);
    let from = blocks.positions.get(mark).map_or(0, |(_, position)| *position);
    let (mut taken, mut next) = (0..0, offset);
    for batch in batches(&blocks.bytes, from).skip_while(|it| it.next <= offset) {
        let start = if taken.is_empty() { batch.bytes.start } else { taken.start };
        let fits =
            batch.bytes.end - start <= limit.max_bytes || taken.is_empty() && limit.at_least_one;
        if !fits || batch.next > limit.end.get() {
            break;
        }
        (taken, next) = (start..batch.bytes.end, batch.next);
    }
    let now = tiering.world.now();
    if let Some(reader) = tiering.cache.note_read(id, offset..next, taken.len() as u64, now) {
        let unread = (blocks.bytes.len() - taken.end.max(from)) as u64;
        let window = read_ahead_bytes(reader, now, limit.max_bytes as u64).saturating_sub(unread);
        let ahead = Loader { demand: Demand::ReadAhead, ..loader };
        ahead.read_ahead(&remote, (Rc::clone(&index), cached.end), window, local_start);
    }
    tiering.cache.set_drained(&cached.key, taken.end == blocks.bytes.len());
    if next >= segment.name.end {
        loader.release(&remote, &segment, false);
    }
    let overlapping = index.aborted.iter().take_while(|it| it.first < next);
    let aborted = overlapping.filter(|it| it.marker >= offset).map(|it| AbortedTransaction {
        first: Offset::new(it.first).unwrap_or_default(),
        producer: it.producer,
    });
    let records = match taken.len() {
        ..COPY_BELOW_BYTES => Bytes::copy_from_slice(&blocks.bytes[taken]),
        _ => blocks.bytes.slice(taken),
    };
    Ok(RemoteRead::Records(records, aborted.collect()))
}

/// How much to load ahead of a consumer that fetches up to `fetch_bytes` at a time: at least its
/// next fetch, and no more than it has read so far.
fn read_ahead_bytes(reader: Reader, now: Nanos, fetch_bytes: u64) -> u64 {
    let elapsed = now.since(reader.began_at).max(READ_AHEAD);
    let by_rate = u128::from(reader.bytes) * READ_AHEAD.as_millis() / elapsed.as_millis();
    let by_rate = u64::try_from(by_rate).unwrap_or(u64::MAX);
    by_rate.max(fetch_bytes.min(reader.bytes)).min(READ_AHEAD_BYTES_MAX)
}

/// Handles a read between the remote tier and the local log. Retention had deleted those records
/// from this replica before tiering was enabled, or their objects were lost.
fn skip_gap(
    shard: &Shard,
    id: TopicPartition,
    gap: std::ops::Range<i64>,
) -> Result<RemoteRead, Unavailable> {
    // A follower's metadata can be older than its log, and its consumer goes to the leader.
    let partition = shard.partition(id).ok_or(Unavailable::Failed)?;
    let progress = shard.tiering.progress.borrow();
    if progress.get(&(id, partition.epoch().get())).is_some_and(|it| it.is_gap_searched.get()) {
        return Ok(RemoteRead::Skip(gap.end));
    }
    let error =
        format!("offset {} is in neither tier, and the store has yet to be searched", gap.start);
    shard.tiering.note_failed_read(id, None, error);
    Err(Unavailable::Failed)
}

/// Whether objects that the metadata does not list yet may hold the records just below the local
/// log.
pub(crate) fn has_unsearched_gap(shard: &Shard, log: &Log) -> bool {
    let (id, local_start) = (log.partition(), log.log_start_offset().get());
    let end = remote_log(shard, id).and_then(|it| it.end());
    end.is_some_and(|end| end < local_start && skip_gap(shard, id, end..local_start).is_err())
}

/// Waits until a fetch at `offset` no longer reports that it is loading.
pub(crate) async fn until_loaded(shard: &Shard, id: TopicPartition, offset: i64) {
    if let Some(partition) = shard.partition(id)
        && partition.until_epoch_lookup_ends().await
    {
        return;
    }
    let loader = Loader { tiering: &shard.tiering, partition: id, demand: Demand::Awaited };
    let attempt = || {
        let (remote, mut offset) = (remote_log(shard, id).unwrap_or_default(), offset);
        let local_start = shard.store.log(id).map_or(0, |it| it.log_start_offset().get());
        while offset < local_start
            && let Some(segment) = loader.find_segment(&remote, offset, |_| true)?
        {
            let index = loader.index(&segment)?;
            let number = index.blocks.partition_point(|it| it.end <= offset);
            if number < index.blocks.len() {
                return loader.blocks(&index, number, FETCH_BYTES).map(drop);
            }
            offset = segment.name.end;
        }
        Ok(())
    };
    // The fetch reports a failure when it reads again.
    let _failed = loader.wait(attempt).await;
}

/// Finds the first segment that has offsets from `from` on that are only in the remote tier, and
/// that `is_wanted` accepts. Each attempt uses the current metadata, because manifests are
/// replaced.
async fn find_remote_only(
    shard: &Shard,
    log: &Log,
    from: i64,
    is_wanted: impl Fn(Entry<'_>) -> bool,
) -> Result<Option<(RemoteSegment, Rc<metadata::remote::objects::SegmentIndex>)>, ErrorCode> {
    let (id, local_start) = (log.partition(), log.log_start_offset().get());
    let loader = Loader { tiering: &shard.tiering, partition: id, demand: Demand::Awaited };
    let attempt = || {
        let remote = remote_log(shard, id).unwrap_or_default();
        let is_wanted = |it: Entry<'_>| it.name().base < local_start && is_wanted(it);
        let found = loader.find_segment(&remote, from.max(remote.start()), is_wanted)?;
        let Some(segment) = found else { return Ok(None) };
        let index = loader.index(&segment)?;
        loader.release(&remote, &segment, true);
        Ok(Some((segment, index)))
    };
    loader.wait(attempt).await
}

/// Finds the offset and timestamp of the first record, among those that are only in the remote
/// tier, whose timestamp is at least `timestamp`.
///
/// # Errors
/// Fails if an object cannot be read within `remote.list.offsets.request.timeout.ms`.
pub(crate) async fn offset_for_time(
    shard: &Shard,
    log: &Log,
    timestamp: i64,
) -> Result<Option<(Offset, i64)>, ErrorCode> {
    let (id, tiering) = (log.partition(), &shard.tiering);
    let Some(mut from) = remote_log(shard, id).map(|it| it.start()) else { return Ok(None) };
    let loader = Loader { tiering, partition: id, demand: Demand::Awaited };
    let is_late = |it: Entry<'_>| it.max_timestamp() >= timestamp;
    let search = async {
        while let Some((segment, index)) = find_remote_only(shard, log, from, is_late).await? {
            from = from.max(segment.name.base);
            let search =
                TimeSearch { world: &shard.world, tuning: &shard.config.tuning, timestamp, from };
            let blocks = index.blocks.iter().enumerate();
            for (number, _) in blocks.filter(|(_, b)| b.end > from && b.max_timestamp >= timestamp)
            {
                let blocks = loader.wait(|| loader.blocks(&index, number, 0)).await?;
                tiering.cache.set_drained(&blocks.key, true);
                let bytes = &blocks.loaded.bytes;
                for batch in
                    batches(bytes, 0).filter(|it| it.next > from && it.max_timestamp >= timestamp)
                {
                    if let Some(found) = search.in_batch(&bytes[batch.bytes]).await {
                        return Ok(Some((found.offset, found.timestamp)));
                    }
                }
            }
            from = segment.name.end;
        }
        Ok(None)
    };
    with_lookup_timeout(shard, search).await
}

/// Finds the largest leader epoch at or below `epoch`, which is older than the local log's epochs,
/// and its end offset. Returns `None` if the partition was never tiered.
///
/// # Errors
/// See [`offset_for_time`].
pub(crate) async fn epoch_end(
    shard: &Shard,
    log: &Log,
    epoch: LeaderEpoch,
) -> Result<Option<(LeaderEpoch, Offset)>, ErrorCode> {
    let (id, tiering) = (log.partition(), &shard.tiering);
    let remote = remote_log(shard, id).filter(|_| !mutation::on(Bug::RemoteEpochsIgnored));
    let Some(remote) = remote else { return Ok(None) };
    let loader = Loader { tiering, partition: id, demand: Demand::Awaited };
    let (floor, local_start) = (Cell::new(None), log.log_start_offset().get());
    let is_later = |found: i32| {
        if found <= epoch.get() {
            floor.set(floor.get().max(LeaderEpoch::new(found)));
        }
        found > epoch.get()
    };
    let search = async {
        let mut end = local_start;
        if let Some((_, index)) =
            find_remote_only(shard, log, 0, |it| is_later(it.last_epoch())).await?
        {
            // A binary search for the first batch of a later epoch.
            let mut numbers = 0..index.blocks.len();
            while !numbers.is_empty() {
                let number = numbers.start.midpoint(numbers.end);
                let blocks = loader.wait(|| loader.blocks(&index, number, 0)).await?;
                tiering.cache.set_drained(&blocks.key, true);
                match batches(&blocks.loaded.bytes, 0).find(|it| is_later(it.leader_epoch)) {
                    Some(batch) => (end, numbers.end) = (end.min(batch.base), blocks.key.1),
                    None => numbers.start = blocks.end,
                }
            }
        }
        let end = Offset::new(end.max(remote.log_start(local_start)));
        Ok(end.map(|end| (floor.get().unwrap_or(epoch), end)))
    };
    with_lookup_timeout(shard, search).await
}

async fn with_lookup_timeout<T>(
    shard: &Shard,
    search: impl Future<Output = Result<T, ErrorCode>>,
) -> Result<T, ErrorCode> {
    let image = shard.view.image();
    let millis = settings::layers(shard, &image).number("remote.list.offsets.request.timeout.ms");
    let timeout = Duration::from_millis(millis.unwrap_or(30_000));
    shard.world.timeout(timeout, search).await.unwrap_or(Err(ErrorCode::RequestTimedOut))
}

/// Commits a change of the partition's remote log: deletes the records below `start`, and adds
/// `segment`. On return, this shard's metadata shows the change.
///
/// # Errors
/// See [`decide`].
pub(crate) async fn commit(
    shard: &Rc<Shard>,
    partition: &Partition,
    start: i64,
    segment: Option<RemoteSegment>,
) -> Result<(), CommandError> {
    let leader_epoch = partition.epoch();
    let change = RemoteLogChange { partition: partition.id, leader_epoch, start, segment };
    let decided = decide(shard, Command::ChangeRemoteLog(change)).await;
    // The log start offset may have changed.
    partition.log.notify_watchers();
    decided
}

/// Sends a command of tiered storage. On return, this shard's metadata shows its effects.
///
/// # Errors
/// Fails if the controller rejects the command, and with `RequestTimedOut` if the outcome is
/// unknown or the metadata is full.
pub(crate) async fn decide(shard: &Rc<Shard>, command: Command) -> Result<(), CommandError> {
    match shard.decide(command).await {
        Ok(Reply::Tiered(result)) => result,
        Ok(_) => Err(CommandError::new(ErrorCode::UnknownServerError, "unexpected reply")),
        Err(error) => Err(CommandError::new(ErrorCode::RequestTimedOut, error.to_string())),
    }
}

impl Partition {
    /// Whether a follower's last record is from an epoch that only the remote tier holds. The
    /// leader cannot check where such a log diverges, so the follower must restart at the local
    /// start with the leader's producer state.
    pub(crate) fn is_before_local_epochs(&self, last_epoch: Option<LeaderEpoch>) -> bool {
        let start = self.log.log_start_offset();
        let is_empty = start == self.log.log_end_offset();
        let first = || if is_empty { Some(self.epoch()) } else { self.log.first_epoch() };
        self.config().tiering.is_some()
            && start > Offset::ZERO
            && last_epoch.is_some_and(|last| Some(last) < first())
    }
}
