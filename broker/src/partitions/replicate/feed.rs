//! The leader-side state of one follower connection for the partitions of this shard.
//!
//! Partitions notify the feed when they change, so idle partitions cost nothing.

mod cold;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use protocol::native::PAYLOAD_BYTES_MAX;
use protocol::native::replica::{ReplicaFetchEntry, ReplicaFetchOutcome};
use protocol::{BrokerId, ErrorCode, LeaderEpoch, Offset, TopicPartition};
use runtime::{Map, Nanos, ShardId, TaskClass};
use storage::{ReadError, ReadLimit};

use self::cold::{ColdRead, ColdReads};
use super::leader::PeerIdentity;
use super::log_bounds::{FollowerPosition, LogMatch};
use super::throttle::{self, Rates};
use crate::partitions::partition::Partition;
use crate::partitions::response::RecordSlice;
use crate::shard::Shard;
use crate::shard::latency::trace::LastFollower;

/// How long a high watermark update is delayed so that it can be sent together with records.
const HIGH_WATERMARK_LINGER: Duration = Duration::from_millis(5);
/// How long one response may read from disk for in-sync replicas. The follower sends no request
/// meanwhile, so hundreds of slow reads would remove it from the ISR of every partition.
const DISK_TIME_MAX: Duration = Duration::from_millis(20);
/// A connected follower sends a request at least every 500 ms.
const CONNECTED_WITHIN: Duration = Duration::from_millis(1_500);
/// How long a follower's request shows that the follower has no other leader. The controller can
/// replace a leader 1.5 s after the leader was isolated.
pub(crate) const CONFIRMS_LEADER_FOR: Duration = Duration::from_secs(1);

/// A partition and the offset up to which it has been sent to the follower.
struct Reader {
    partition: Rc<Partition>,
    epoch: LeaderEpoch,
    position: Offset,
    /// Whether the partition is in the `ready` queue.
    is_ready: bool,
    /// Whether sending is paused by the replication throttle.
    is_throttled: bool,
    /// The high watermark, log start offset and removal offset last sent to the follower.
    last_sent: (i64, i64, i64),
    /// The read from disk at `position`, if one was requested.
    cold: Option<ColdRead>,
}

/// One partition's part of a replica fetch response: its state and its batches.
pub(crate) struct PartitionUpdate {
    pub(crate) outcome: ReplicaFetchOutcome,
    pub(crate) pieces: Vec<RecordSlice>,
}

/// Timestamps, as [`Nanos`], that the shard with a follower's connection writes and that the shards
/// with its partitions read.
#[derive(Default)]
pub(crate) struct SessionTimes {
    /// When a request last showed that the follower is connected.
    pub(super) last_request: AtomicU64,
    /// Until when the follower wants no reads from disk for replicas outside the ISR.
    pub(super) catch_up_paused_until: AtomicU64,
}

/// Collects the records and offset changes to send to one follower connection from this shard.
pub(crate) struct Feed {
    shard: Weak<Shard>,
    peer: PeerIdentity,
    /// The shard that serves the follower's connection.
    served_by: ShardId,
    times: Arc<SessionTimes>,
    readers: RefCell<Map<TopicPartition, Reader>>,
    ready: RefCell<VecDeque<TopicPartition>>,
    /// Pending error and divergence responses for partitions that cannot be replicated.
    errors: RefCell<VecDeque<ReplicaFetchOutcome>>,
    /// Of the partitions without a throttle, and of those with one, which wait to be sent.
    cold_reads: [ColdReads; 2],
    /// Whether the session has been notified of pending data.
    has_notified: Cell<bool>,
    /// Whether a delayed notification is scheduled.
    will_notify: Cell<bool>,
    /// Cached number of leaders from which the follower replicates under a throttle, with the
    /// metadata version it was computed for.
    source_count: Cell<(Option<Offset>, u64)>,
}

impl Feed {
    pub(crate) fn new(
        shard: &Rc<Shard>,
        peer: PeerIdentity,
        served_by: ShardId,
        times: Arc<SessionTimes>,
    ) -> Rc<Self> {
        Rc::new(Self {
            shard: Rc::downgrade(shard),
            peer,
            served_by,
            times,
            readers: RefCell::default(),
            ready: RefCell::default(),
            errors: RefCell::default(),
            cold_reads: [ColdReads::new(), ColdReads::new()],
            has_notified: Cell::new(false),
            will_notify: Cell::new(false),
            source_count: Cell::default(),
        })
    }

    /// Returns true if this feed belongs to `peer`, and that follower is still sending requests.
    pub(crate) fn is_connected_to(&self, peer: &PeerIdentity, now: Nanos) -> bool {
        self.peer == *peer && self.silence(now) <= CONNECTED_WITHIN
    }

    /// Returns true if this feed belongs to `follower`, and that broker has just fetched
    /// `partition` over it.
    pub(crate) fn confirms_leader(
        &self,
        follower: BrokerId,
        partition: TopicPartition,
        now: Nanos,
    ) -> bool {
        self.peer.broker == follower
            && self.silence(now) <= CONFIRMS_LEADER_FOR
            && self.readers.borrow().contains_key(&partition)
    }

    /// The time since the follower's last request.
    fn silence(&self, now: Nanos) -> Duration {
        now.since(Nanos::new(self.times.last_request.load(Ordering::Relaxed)))
    }

    /// Handles a follower's position in a partition. If `wants_records` is set, sending continues
    /// from that position.
    pub(crate) fn on_fetch(
        self: &Rc<Self>,
        shard: &Shard,
        entry: &ReplicaFetchEntry,
        wants_records: bool,
    ) {
        let position = FollowerPosition {
            leader_epoch: entry.leader_epoch,
            end: entry.end,
            last_epoch: entry.last_epoch,
            durable: entry.durable,
            uncommitted_from: Offset::new(entry.end.get() - entry.uncommitted.get())
                .filter(|it| *it < entry.end),
        };
        let partition = shard.partition(entry.partition);
        let log_match = match &partition {
            Some(partition) => {
                let (before, now) = (partition.high_watermark(), shard.world.now());
                let found = partition.on_follower_fetch(now, self.peer, &position, self);
                if found.is_ok() {
                    partition.on_follower_report(self.peer.broker, entry);
                }
                let follower = LastFollower { broker: self.peer.broker, delay: entry.delay };
                partition.record_commit(shard, before, now, follower);
                let must_restart =
                    wants_records && partition.is_before_local_epochs(entry.last_epoch);
                found.map(|found| if must_restart { LogMatch::OutOfRange } else { found })
            }
            None => Err(ErrorCode::NotLeaderOrFollower),
        };
        if log_match == Ok(LogMatch::Matches) {
            shard.replication.isr_manager.schedule_check(entry.partition);
        }
        if !wants_records {
            return;
        }
        self.readers.borrow_mut().remove(&entry.partition);
        let log_start = partition.as_ref().map_or(Offset::ZERO, |it| it.log.log_start_offset());
        let error_outcome = |error, diverging_epoch| ReplicaFetchOutcome {
            partition: entry.partition,
            error,
            leader_epoch: partition.as_ref().map(|it| it.epoch()),
            diverging_epoch,
            high_watermark: Offset::ZERO,
            log_start,
            removal: Offset::ZERO,
            superseding: Offset::ZERO,
            from: entry.end,
            next: entry.end,
            reaches_epoch: false,
            batch_bytes: 0,
        };
        let outcome = match (log_match, &partition) {
            (Ok(LogMatch::Matches), Some(partition)) => {
                let reader = Reader {
                    partition: Rc::clone(partition),
                    epoch: partition.epoch(),
                    position: entry.end,
                    is_ready: false,
                    is_throttled: false,
                    last_sent: (-1, -1, -1),
                    cold: None,
                };
                self.readers.borrow_mut().insert(entry.partition, reader);
                return self.notify_records(entry.partition);
            }
            (Ok(LogMatch::Diverges { epoch, end }), _) => {
                error_outcome(ErrorCode::None, Some((epoch, end)))
            }
            (Ok(_), _) => error_outcome(ErrorCode::OffsetOutOfRange, None),
            (Err(code), _) => error_outcome(code, None),
        };
        self.errors.borrow_mut().push_back(outcome);
        self.notify_session();
    }

    /// Stops sending a partition that the follower no longer replicates.
    pub(crate) fn forget(&self, partition: TopicPartition) {
        self.readers.borrow_mut().remove(&partition);
    }

    /// Signals that a partition has unsent records or is no longer led by this broker.
    pub(crate) fn notify_records(self: &Rc<Self>, partition: TopicPartition) {
        if self.mark_ready(partition) {
            self.notify_session();
        }
    }

    /// Signals that only a partition's offsets changed. The notification is delayed briefly in case
    /// records follow.
    pub(crate) fn notify_offsets(self: &Rc<Self>, partition: TopicPartition) {
        if !self.mark_ready(partition) || self.has_notified.get() || self.will_notify.replace(true)
        {
            return;
        }
        let Some(shard) = self.shard.upgrade() else { return };
        let (feed, world) = (Rc::downgrade(self), shard.world.clone());
        shard.world.spawn(TaskClass::Serve, async move {
            world.sleep(HIGH_WATERMARK_LINGER).await;
            if let Some(feed) = feed.upgrade() {
                feed.will_notify.set(false);
                if !feed.ready.borrow().is_empty() {
                    feed.notify_session();
                }
            }
        });
    }

    /// Queues the partition as ready. Returns false if it is throttled or not replicated over this
    /// feed.
    fn mark_ready(&self, partition: TopicPartition) -> bool {
        let mut readers = self.readers.borrow_mut();
        let Some(reader) = readers.get_mut(&partition).filter(|it| !it.is_throttled) else {
            return false;
        };
        if !std::mem::replace(&mut reader.is_ready, true) {
            self.ready.borrow_mut().push_back(partition);
        }
        true
    }

    /// Notifies the session, at most once until the next call to `take`.
    fn notify_session(&self) {
        if self.has_notified.replace(true) {
            return;
        }
        let Some(shard) = self.shard.upgrade() else { return };
        let (session, owner) = (self.peer.session, shard.id);
        if self.served_by == owner {
            return shard.replication.notify_session(session, owner);
        }
        // No reply is awaited: a stopped shard has no connections.
        drop(shard.send(self.served_by, move |target_shard: Rc<Shard>| {
            target_shard.replication.notify_session(session, owner);
            async {}
        }));
    }

    /// Takes the pending updates, up to about `bytes_max` bytes. If `first` is set, one batch is
    /// returned regardless of its size.
    pub(crate) async fn take(
        self: &Rc<Self>,
        bytes_max: usize,
        first: bool,
    ) -> Vec<PartitionUpdate> {
        self.has_notified.set(false);
        let mut updates: Vec<PartitionUpdate> = Vec::new();
        let mut left = bytes_max;
        while left > 0 {
            let Some(outcome) = self.errors.borrow_mut().pop_front() else { break };
            let update = self.error_update(outcome);
            left = left.saturating_sub(update.outcome.batch_bytes as usize);
            updates.push(update);
        }
        let (mut any, mut disk_time) = (!first || left < bytes_max, Duration::ZERO);
        // Partitions that send bytes go behind those whose next batch no longer fits. Otherwise one
        // with a backlog would stay first, and fill every response.
        let mut served = Vec::new();
        let count = self.ready.borrow().len();
        for _ in 0..count {
            if left == 0 {
                break;
            }
            let Some(partition) = self.ready.borrow_mut().pop_front() else { break };
            let rates = self.rates(partition);
            if rates.is_some_and(|rates| self.throttle(partition, rates)) {
                continue;
            }
            let Some((update, more)) = self.read(partition, left, !any, &mut disk_time).await
            else {
                continue;
            };
            let bytes = update.outcome.batch_bytes as usize;
            if let Some((rates, shard)) = rates.zip(self.shard.upgrade()) {
                shard.replication.followers.pace.record(
                    shard.world.now(),
                    self.peer.broker,
                    rates,
                    bytes,
                );
            }
            left = left.saturating_sub(bytes);
            any |= bytes > 0;
            if more && bytes > 0 {
                served.push(partition);
            } else if more {
                self.mark_ready(partition);
            }
            updates.push(update);
        }
        for partition in served {
            self.mark_ready(partition);
        }
        if !self.ready.borrow().is_empty() || !self.errors.borrow().is_empty() {
            self.notify_session();
        }
        updates
    }

    /// Builds the update for a partition that cannot continue. A follower that must restart at the
    /// log start offset never receives the earlier batches, so it is sent the producer state at
    /// that offset.
    fn error_update(&self, mut outcome: ReplicaFetchOutcome) -> PartitionUpdate {
        let partition = match outcome.error {
            ErrorCode::OffsetOutOfRange => {
                self.shard.upgrade().and_then(|it| it.partition(outcome.partition))
            }
            _ => None,
        };
        let producers = partition.map(|it| it.log.producers_before(outcome.log_start));
        let producers = producers.filter(|it| !it.is_empty()).map(Bytes::from);
        outcome.batch_bytes = producers.as_ref().map_or(0, |it| it.len() as u32);
        PartitionUpdate { outcome, pieces: producers.into_iter().map(RecordSlice::Bytes).collect() }
    }

    /// Returns the throttle rates that apply to the follower for this partition, if any.
    fn rates(&self, id: TopicPartition) -> Option<Rates> {
        let shard = self.shard.upgrade()?;
        let partition = Rc::clone(&self.readers.borrow().get(&id)?.partition);
        throttle::rates(&shard, &partition, self.peer.broker, |image| {
            let (version, known) = self.source_count.get();
            if version == Some(image.version()) {
                return known;
            }
            let count = throttle::throttled_leader_count(image, self.peer.broker);
            self.source_count.set((Some(image.version()), count));
            count
        })
    }

    /// Returns true if the follower has used up its throttle budget. The partition is then queued
    /// again after a pause.
    fn throttle(self: &Rc<Self>, id: TopicPartition, rates: Rates) -> bool {
        let Some(shard) = self.shard.upgrade() else { return false };
        let pace = &shard.replication.followers.pace;
        let Some(pause) = pace.pause(shard.world.now(), self.peer.broker, rates) else {
            return false;
        };
        if let Some(reader) = self.readers.borrow_mut().get_mut(&id) {
            (reader.is_ready, reader.is_throttled) = (false, true);
        }
        let (feed, world) = (Rc::downgrade(self), shard.world.clone());
        shard.world.spawn(TaskClass::Serve, async move {
            world.sleep(pause).await;
            let Some(feed) = feed.upgrade() else { return };
            if let Some(reader) = feed.readers.borrow_mut().get_mut(&id) {
                reader.is_throttled = false;
            }
            feed.notify_records(id);
        });
        true
    }

    /// Reads a partition's next update and reports whether more records remain. Returns `None` if
    /// there is nothing to send.
    async fn read(
        self: &Rc<Self>,
        id: TopicPartition,
        bytes_max: usize,
        first: bool,
        disk_time: &mut Duration,
    ) -> Option<(PartitionUpdate, bool)> {
        let (partition, from, last_sent, epoch) = {
            let mut readers = self.readers.borrow_mut();
            let reader = readers.get_mut(&id)?;
            reader.is_ready = false;
            (Rc::clone(&reader.partition), reader.position, reader.last_sent, reader.epoch)
        };
        let log = &partition.log;
        let end = log.log_end_offset();
        log.note_reader(from);
        let removal = log.compaction_bounds().removal;
        let read = if partition.has_resigned() {
            Err(ErrorCode::NotLeaderOrFollower)
        } else if from == end {
            Ok(Default::default())
        } else {
            let limit = ReadLimit { max_bytes: bytes_max, end, at_least_one: first };
            let read = match log.try_read(from, limit).transpose() {
                Some(read) => read,
                None if self.is_catching_up(id) => self.take_cold(id, removal, limit)?,
                None if *disk_time >= DISK_TIME_MAX => {
                    self.mark_ready(id);
                    return None;
                }
                None => {
                    let world = self.shard.upgrade()?.world.clone();
                    let (began, read) = (world.now(), log.read(from, limit).await);
                    *disk_time += world.now().since(began);
                    read
                }
            };
            read.map_err(|error| match error {
                ReadError::OutOfRange { .. } => ErrorCode::OffsetOutOfRange,
                ReadError::Lost(_) | ReadError::Io(_) => ErrorCode::KafkaStorageError,
                ReadError::Deleted => ErrorCode::NotLeaderOrFollower,
            })
        };
        let bounds = log.compaction_bounds();
        if bounds.removal != removal {
            // The batches may predate the compaction that the new offset promises.
            self.mark_ready(id);
            return None;
        }
        let now = (partition.high_watermark(), log.log_start_offset().get(), removal.get());
        let mut outcome = ReplicaFetchOutcome {
            partition: id,
            error: ErrorCode::None,
            leader_epoch: Some(epoch),
            diverging_epoch: None,
            high_watermark: Offset::new(now.0).unwrap_or_default(),
            log_start: Offset::new(now.1).unwrap_or_default(),
            removal,
            superseding: bounds.superseding,
            from,
            next: from,
            reaches_epoch: false,
            batch_bytes: 0,
        };
        // A batch above the frame size can exist if the partition once had only one replica.
        // Sending it would fail the whole response, including the data of other partitions.
        let read =
            read.and_then(|found: storage::ReadOutcome| match found.bytes > PAYLOAD_BYTES_MAX {
                true => Err(ErrorCode::MessageTooLarge),
                false => Ok(found),
            });
        let found = match read {
            Ok(found) => found,
            Err(error) => {
                self.readers.borrow_mut().remove(&id);
                outcome.error = error;
                return Some((self.error_update(outcome), false));
            }
        };
        let mut readers = self.readers.borrow_mut();
        // If the follower sent a new position during the read, that position wins and the read is
        // discarded.
        let reader = readers.get_mut(&id).filter(|it| it.position == from && it.epoch == epoch)?;
        if found.bytes > 0 {
            outcome.next = found.next;
            outcome.batch_bytes = u32::try_from(found.bytes).unwrap_or(u32::MAX);
            (reader.position, reader.cold) = (found.next, None);
        } else if last_sent == now {
            // The next batch did not fit after the other partitions' data.
            let more = from < end;
            drop(readers);
            if more {
                self.mark_ready(id);
            }
            return None;
        }
        reader.last_sent = now;
        outcome.reaches_epoch = partition.epoch_start().is_some_and(|it| it <= outcome.next);
        let more = reader.position < log.log_end_offset();
        let pieces = found.slices.into_iter().map(RecordSlice::Block).collect();
        Some((PartitionUpdate { outcome, pieces }, more))
    }
}
