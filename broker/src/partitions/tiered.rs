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

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use metadata::control::{Command, CommandError, Reply};
use metadata::remote::{RemoteLog, RemoteLogChange, RemoteSegment};
use protocol::{ErrorCode, LeaderEpoch, Offset, TopicPartition};
use runtime::TaskClass;
use storage::{AbortedTransaction, Log, ReadLimit, TimeSearch};

use crate::partitions::partition::Partition;
use crate::shard::tiering::Activity;
use crate::shard::{Shard, settings};

pub(crate) mod load;

use load::{Unavailable, batches};

/// A smaller result is copied, so that a pending response does not keep a whole block in memory.
const COPY_BELOW_BYTES: usize = 256 << 10;
const RESTART_RETRY_BACKOFF: Duration = Duration::from_secs(1);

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
    /// The segment has no records from the requested offset up to this one.
    Skip(i64),
}

/// Reads cached batches from `offset` on, and starts loading the blocks that follow.
///
/// # Errors
/// Fails if the block is not in the cache yet or cannot be read.
pub(crate) fn read(
    shard: &Shard,
    id: TopicPartition,
    offset: i64,
    limit: ReadLimit,
) -> Result<RemoteRead, Unavailable> {
    let tiering = &shard.tiering;
    let remote = remote_log(shard, id).unwrap_or_default();
    let Some(segment) = remote.segment_at(offset) else {
        // A follower's metadata can be older than its log, and its consumer goes to the leader.
        if shard.partition(id).is_some() {
            let error = format!("offset {offset} is in neither tier");
            tiering.note(id, Activity::Read, Some(error));
        }
        return Err(Unavailable::Failed);
    };
    let index = load::index(tiering, id, segment)?;
    let number = index.blocks.partition_point(|it| it.end <= offset);
    if number == index.blocks.len() {
        return Ok(RemoteRead::Skip(segment.name.end));
    }
    let block = load::block(tiering, &index, number);
    load::read_ahead(tiering, &remote, &index, number);
    let block = block?;

    let mark = block.positions.partition_point(|(base, _)| *base <= offset).saturating_sub(1);
    let from = block.positions.get(mark).map_or(0, |(_, position)| *position);
    let (mut taken, mut next) = (0..0, offset);
    for batch in batches(&block.bytes, from).skip_while(|it| it.next <= offset) {
        let start = if taken.is_empty() { batch.bytes.start } else { taken.start };
        let fits =
            batch.bytes.end - start <= limit.max_bytes || taken.is_empty() && limit.at_least_one;
        if !fits || batch.next > limit.end.get() {
            break;
        }
        (taken, next) = (start..batch.bytes.end, batch.next);
    }
    load::set_drained(tiering, &index, number, taken.end == block.bytes.len());
    let overlapping = index.aborted.iter().take_while(|it| it.first < next);
    let aborted = overlapping.filter(|it| it.marker >= offset).map(|it| AbortedTransaction {
        first: Offset::new(it.first).unwrap_or_default(),
        producer: it.producer,
    });
    let records = match taken.len() {
        ..COPY_BELOW_BYTES => Bytes::copy_from_slice(&block.bytes[taken]),
        _ => block.bytes.slice(taken),
    };
    Ok(RemoteRead::Records(records, aborted.collect()))
}

/// Waits until a read at `offset` no longer reports that it is loading.
pub(crate) async fn until_loaded(shard: &Shard, id: TopicPartition, mut offset: i64) {
    let limit = ReadLimit { max_bytes: 0, end: Offset::MAX, at_least_one: false };
    loop {
        let changed = shard.tiering.cache.changed.notified();
        if remote_log(shard, id).is_none_or(|it| it.segment_at(offset).is_none()) {
            return;
        }
        match read(shard, id, offset, limit) {
            Err(Unavailable::Loading) => changed.await,
            Ok(RemoteRead::Skip(next)) => offset = next,
            Ok(RemoteRead::Records(..)) | Err(Unavailable::Failed) => return,
        }
    }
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
    let Some(remote) = remote_log(shard, id) else { return Ok(None) };
    let (start, local_start) = (remote.start(), log.log_start_offset().get());
    let search = async {
        let segments = remote.segments_from(start).take_while(|it| it.name.base < local_start);
        for segment in segments.filter(|it| it.max_timestamp >= timestamp) {
            let index = load::wait(tiering, || load::index(tiering, id, segment)).await?;
            let blocks = index.blocks.iter().enumerate();
            let from = start.max(segment.name.base);
            let search =
                TimeSearch { world: &shard.world, tuning: &shard.config.tuning, timestamp, from };
            for (number, _) in blocks.filter(|(_, b)| b.end > from && b.max_timestamp >= timestamp)
            {
                let block = load::wait(tiering, || load::block(tiering, &index, number)).await?;
                load::set_drained(tiering, &index, number, true);
                let later = batches(&block.bytes, 0).filter(|it| it.next > from);
                for batch in later.filter(|it| it.max_timestamp >= timestamp) {
                    if let Some(found) = search.in_batch(&block.bytes[batch.bytes]).await {
                        return Ok(Some((found.offset, found.timestamp)));
                    }
                }
            }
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
    let Some(remote) = remote_log(shard, id) else { return Ok(None) };
    let (start, local_start) = (remote.start(), log.log_start_offset().get());
    let search = async {
        let (mut floor, mut end) = (None, local_start);
        for segment in remote.segments_from(start).take_while(|it| it.name.base < local_start) {
            if segment.last_epoch <= epoch.get() {
                floor = floor.max(LeaderEpoch::new(segment.last_epoch));
                continue;
            }
            // A binary search for the first batch of a later epoch.
            let index = load::wait(tiering, || load::index(tiering, id, segment)).await?;
            let mut blocks = 0..index.blocks.len();
            while !blocks.is_empty() {
                let number = blocks.start.midpoint(blocks.end);
                let block = load::wait(tiering, || load::block(tiering, &index, number)).await?;
                load::set_drained(tiering, &index, number, true);
                for batch in batches(&block.bytes, 0) {
                    if batch.leader_epoch > epoch.get() {
                        (end, blocks.end) = (end.min(batch.base), number);
                        break;
                    }
                    floor = floor.max(LeaderEpoch::new(batch.leader_epoch));
                }
                if blocks.end > number {
                    blocks.start = number + 1;
                }
            }
            break;
        }
        let end = Offset::new(end.max(remote.log_start(local_start)));
        Ok(end.map(|end| (floor.unwrap_or(epoch), end)))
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
/// Fails if the controller rejects the change or its outcome is unknown.
pub(crate) async fn commit(
    shard: &Rc<Shard>,
    partition: &Partition,
    start: i64,
    segment: Option<RemoteSegment>,
) -> Result<(), CommandError> {
    let leader_epoch = partition.epoch();
    let change = RemoteLogChange { partition: partition.id, leader_epoch, start, segment };
    let decided = shard.decide(Command::ChangeRemoteLog(change)).await;
    // The log start offset may have changed.
    partition.log.notify_watchers();
    match decided {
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
        let first = || if is_empty { Some(self.epoch()) } else { self.log.epoch_at(start.get()) };
        self.config().tiering.is_some()
            && start > Offset::ZERO
            && last_epoch.is_some_and(|last| Some(last) < first())
    }
}

impl Shard {
    /// Prepares a log for leading. If the log ends before its remote tier does, or has diverged
    /// from it, starts emptying it, returns true, and updates the replica's role when that is done.
    /// This happens after a restore, the loss of an only replica's disk, or an unclean election.
    pub(crate) fn restart_after_remote_tier(self: &Rc<Self>, log: &Log) -> bool {
        let id = log.partition();
        let Some(remote) = remote_log(self, id) else { return false };
        let (next, end) = (remote.next(), log.log_end_offset().get());
        let uploaded_epoch = remote.segment_at(next - 1).map(|it| it.last_epoch);
        // Only an older epoch proves divergence. A newer one may come from a rebuilt epoch cache
        // (recovery rule R9), and the log then holds committed records that exist nowhere else.
        let has_diverged = log.high_watermark().get() < next
            && uploaded_epoch
                .zip(log.epoch_at(next - 1))
                .is_some_and(|(uploaded, own)| own.get() < uploaded);
        if end >= next && !has_diverged {
            return false;
        }
        tracing::warn!(partition = %id, end, next, "the log lacks records of its remote tier; continuing after them");
        self.tiering.restarting.borrow_mut().insert(id);
        let (shard, log) = (Rc::clone(self), log.clone());
        self.world.spawn(TaskClass::Serve, async move {
            if let Err(error) = log.start_at(Offset::new(next).unwrap_or_default()).await {
                tracing::error!(partition = %id, %error, "failed to restart a log after its remote tier; retrying");
                shard.world.sleep(RESTART_RETRY_BACKOFF).await;
            }
            shard.tiering.restarting.borrow_mut().remove(&id);
            if !shard.is_stopping() {
                shard.update_replica_roles(std::iter::once(id));
            }
        });
        true
    }
}
