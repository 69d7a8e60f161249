//! The leader-side state of one follower connection for the partitions of this shard.
//!
//! Partitions notify the feed when they change, so idle partitions cost nothing.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use protocol::native::replica::{Entry, Outcome};
use protocol::{ErrorCode, LeaderEpoch, Offset, TopicPartition};
use runtime::{Map, ShardId, TaskClass};
use storage::{ReadError, ReadLimit};

use super::ends::{Position, Standing};
use super::leader::Speaker;
use super::throttle::{self, Rates};
use crate::partitions::answer::Piece;
use crate::partitions::partition::Partition;
use crate::shard::Shard;

/// How long a high watermark update is delayed so that it can be sent together with records.
const NEWS_WAIT: Duration = Duration::from_millis(5);

/// A partition and the offset up to which it has been sent to the follower.
struct Reader {
    partition: Rc<Partition>,
    epoch: LeaderEpoch,
    position: Offset,
    /// Whether the partition is in the `ready` queue.
    is_ready: bool,
    /// Whether sending is paused by the replication throttle.
    is_held: bool,
    /// The high watermark and log start offset last sent to the follower.
    told: (i64, i64),
}

/// One partition's part of a replica fetch response: its state and its batches.
pub(crate) struct Portion {
    pub(crate) outcome: Outcome,
    pub(crate) pieces: Vec<Piece>,
}

/// Collects the records and offset changes to send to one follower connection from this shard.
pub(crate) struct Feed {
    shard: Weak<Shard>,
    speaker: Speaker,
    /// The shard that serves the follower's connection.
    served_by: ShardId,
    readers: RefCell<Map<TopicPartition, Reader>>,
    ready: RefCell<VecDeque<TopicPartition>>,
    /// Pending error and divergence responses for partitions that cannot be replicated.
    refused: RefCell<VecDeque<Outcome>>,
    /// Whether the session has been notified of pending data.
    has_rung: Cell<bool>,
    /// Whether a delayed notification is scheduled.
    will_ring: Cell<bool>,
    /// Cached number of leaders from which the follower replicates under a throttle, with the
    /// metadata version it was computed for.
    feeders: Cell<(Option<Offset>, u64)>,
}

impl Feed {
    pub(crate) fn new(shard: &Rc<Shard>, speaker: Speaker, served_by: ShardId) -> Rc<Self> {
        Rc::new(Self {
            shard: Rc::downgrade(shard),
            speaker,
            served_by,
            readers: RefCell::default(),
            ready: RefCell::default(),
            refused: RefCell::default(),
            has_rung: Cell::new(false),
            will_ring: Cell::new(false),
            feeders: Cell::default(),
        })
    }

    /// Handles a follower's position in a partition. If `wants_records` is set, sending continues
    /// from that position.
    pub(crate) fn hear(self: &Rc<Self>, shard: &Shard, entry: &Entry, wants: bool) {
        let position = Position {
            leader_epoch: entry.leader_epoch,
            end: entry.end,
            last_epoch: entry.last_epoch,
            durable: entry.durable,
        };
        let partition = shard.partition(entry.partition);
        let heard = match &partition {
            Some(partition) => partition.heard(shard.world.now(), self.speaker, &position, self),
            None => Err(ErrorCode::NotLeaderOrFollower),
        };
        if heard == Ok(Standing::Meets) {
            shard.replication.isr_manager.look_at(entry.partition);
        }
        if !wants {
            return;
        }
        self.readers.borrow_mut().remove(&entry.partition);
        let log_start = partition.as_ref().map_or(Offset::ZERO, |it| it.log.log_start_offset());
        let refusal = |error, parting| Outcome {
            partition: entry.partition,
            error,
            leader_epoch: partition.as_ref().map(|it| it.epoch()),
            parting,
            high_watermark: Offset::ZERO,
            log_start,
            from: entry.end,
            next: entry.end,
            batch_bytes: 0,
        };
        let outcome = match (heard, &partition) {
            (Ok(Standing::Meets), Some(partition)) => {
                let reader = Reader {
                    partition: Rc::clone(partition),
                    epoch: partition.epoch(),
                    position: entry.end,
                    is_ready: false,
                    is_held: false,
                    told: (-1, -1),
                };
                self.readers.borrow_mut().insert(entry.partition, reader);
                return self.has_records(entry.partition);
            }
            (Ok(Standing::Parts { epoch, end }), _) => refusal(ErrorCode::None, Some((epoch, end))),
            (Ok(_), _) => refusal(ErrorCode::OffsetOutOfRange, None),
            (Err(code), _) => refusal(code, None),
        };
        self.refused.borrow_mut().push_back(outcome);
        self.ring();
    }

    /// Stops sending a partition that the follower no longer replicates.
    pub(crate) fn forget(&self, partition: TopicPartition) {
        self.readers.borrow_mut().remove(&partition);
    }

    /// Signals that a partition has unsent records or is no longer led by this broker.
    pub(crate) fn has_records(self: &Rc<Self>, partition: TopicPartition) {
        if self.note(partition) {
            self.ring();
        }
    }

    /// Signals that only a partition's offsets changed. The notification is delayed briefly in case
    /// records follow.
    pub(crate) fn has_news(self: &Rc<Self>, partition: TopicPartition) {
        if !self.note(partition) || self.has_rung.get() || self.will_ring.replace(true) {
            return;
        }
        let Some(shard) = self.shard.upgrade() else { return };
        let (feed, world) = (Rc::downgrade(self), shard.world.clone());
        shard.world.spawn(TaskClass::Serve, async move {
            world.sleep(NEWS_WAIT).await;
            if let Some(feed) = feed.upgrade() {
                feed.will_ring.set(false);
                if !feed.ready.borrow().is_empty() {
                    feed.ring();
                }
            }
        });
    }

    /// Queues the partition as ready. Returns false if it is throttled or not replicated over this
    /// feed.
    fn note(&self, partition: TopicPartition) -> bool {
        let mut readers = self.readers.borrow_mut();
        let Some(reader) = readers.get_mut(&partition).filter(|it| !it.is_held) else {
            return false;
        };
        if !std::mem::replace(&mut reader.is_ready, true) {
            self.ready.borrow_mut().push_back(partition);
        }
        true
    }

    /// Notifies the session, at most once until the next call to `take`.
    fn ring(&self) {
        if self.has_rung.replace(true) {
            return;
        }
        let Some(shard) = self.shard.upgrade() else { return };
        let (session, home) = (self.speaker.session, shard.id);
        if self.served_by == home {
            return shard.replication.ring(session, home);
        }
        // No reply is awaited: a stopped shard has no connections.
        drop(shard.send(self.served_by, move |there: Rc<Shard>| {
            there.replication.ring(session, home);
            async {}
        }));
    }

    /// Takes the pending updates, up to about `bytes_max` bytes. If `first` is set, one batch is
    /// returned regardless of its size.
    pub(crate) async fn take(self: &Rc<Self>, bytes_max: usize, first: bool) -> Vec<Portion> {
        self.has_rung.set(false);
        let mut portions: Vec<Portion> = Vec::new();
        let mut left = bytes_max;
        while left > 0 {
            let Some(outcome) = self.refused.borrow_mut().pop_front() else { break };
            let portion = self.refusal(outcome);
            left = left.saturating_sub(portion.outcome.batch_bytes as usize);
            portions.push(portion);
        }
        let mut any = !first;
        let count = self.ready.borrow().len();
        for _ in 0..count {
            if left == 0 {
                break;
            }
            let Some(partition) = self.ready.borrow_mut().pop_front() else { break };
            let rates = self.rates(partition);
            if rates.is_some_and(|rates| self.holds(partition, rates)) {
                continue;
            }
            let Some((portion, more)) = self.read(partition, left, !any).await else { continue };
            let bytes = portion.outcome.batch_bytes as usize;
            if let Some((rates, shard)) = rates.zip(self.shard.upgrade()) {
                shard.replication.followers.pace.pay(
                    shard.world.now(),
                    self.speaker.broker,
                    rates,
                    bytes,
                );
            }
            left = left.saturating_sub(bytes);
            any |= bytes > 0;
            if more {
                self.note(partition);
            }
            portions.push(portion);
        }
        if !self.ready.borrow().is_empty() || !self.refused.borrow().is_empty() {
            self.ring();
        }
        portions
    }

    /// Builds the update for a partition that cannot continue. A follower that must restart at the
    /// log start offset never receives the earlier batches, so it is sent the producer state at
    /// that offset.
    fn refusal(&self, mut outcome: Outcome) -> Portion {
        let partition = match outcome.error {
            ErrorCode::OffsetOutOfRange => {
                self.shard.upgrade().and_then(|it| it.partition(outcome.partition))
            }
            _ => None,
        };
        let producers = partition.map(|it| it.log.producers_before(outcome.log_start));
        let producers = producers.filter(|it| !it.is_empty()).map(Bytes::from);
        outcome.batch_bytes = producers.as_ref().map_or(0, |it| it.len() as u32);
        Portion { outcome, pieces: producers.into_iter().map(Piece::Bytes).collect() }
    }

    /// Returns the throttle rates that apply to the follower for this partition, if any.
    fn rates(&self, id: TopicPartition) -> Option<Rates> {
        let shard = self.shard.upgrade()?;
        let partition = Rc::clone(&self.readers.borrow().get(&id)?.partition);
        throttle::rates(&shard, &partition, self.speaker.broker, |image| {
            let (version, known) = self.feeders.get();
            if version == Some(image.version()) {
                return known;
            }
            let count = throttle::feeders(image, self.speaker.broker);
            self.feeders.set((Some(image.version()), count));
            count
        })
    }

    /// Returns true if the follower has used up its throttle budget. The partition is then queued
    /// again after a pause.
    fn holds(self: &Rc<Self>, id: TopicPartition, rates: Rates) -> bool {
        let Some(shard) = self.shard.upgrade() else { return false };
        let pace = &shard.replication.followers.pace;
        let Some(pause) = pace.pause(shard.world.now(), self.speaker.broker, rates) else {
            return false;
        };
        if let Some(reader) = self.readers.borrow_mut().get_mut(&id) {
            (reader.is_ready, reader.is_held) = (false, true);
        }
        let (feed, world) = (Rc::downgrade(self), shard.world.clone());
        shard.world.spawn(TaskClass::Serve, async move {
            world.sleep(pause).await;
            let Some(feed) = feed.upgrade() else { return };
            if let Some(reader) = feed.readers.borrow_mut().get_mut(&id) {
                reader.is_held = false;
            }
            feed.has_records(id);
        });
        true
    }

    /// Reads a partition's next update and reports whether more records remain. Returns `None` if
    /// there is nothing to send.
    async fn read(
        &self,
        id: TopicPartition,
        bytes_max: usize,
        first: bool,
    ) -> Option<(Portion, bool)> {
        let (partition, from, told, epoch) = {
            let mut readers = self.readers.borrow_mut();
            let reader = readers.get_mut(&id)?;
            reader.is_ready = false;
            (Rc::clone(&reader.partition), reader.position, reader.told, reader.epoch)
        };
        let log = &partition.log;
        let end = log.log_end_offset();
        let read = if partition.has_resigned() {
            Err(ErrorCode::NotLeaderOrFollower)
        } else if from == end {
            Ok(Default::default())
        } else {
            let limit = ReadLimit { max_bytes: bytes_max, end, at_least_one: first };
            log.read(from, limit).await.map_err(|error| match error {
                ReadError::OutOfRange { .. } => ErrorCode::OffsetOutOfRange,
                ReadError::Lost(_) | ReadError::Io(_) => ErrorCode::KafkaStorageError,
                ReadError::Deleted => ErrorCode::NotLeaderOrFollower,
            })
        };
        let now = (partition.high_watermark(), log.log_start_offset().get());
        let mut outcome = Outcome {
            partition: id,
            error: ErrorCode::None,
            leader_epoch: Some(epoch),
            parting: None,
            high_watermark: Offset::new(now.0).unwrap_or_default(),
            log_start: Offset::new(now.1).unwrap_or_default(),
            from,
            next: from,
            batch_bytes: 0,
        };
        let found: storage::ReadOutcome = match read {
            Ok(found) => found,
            Err(error) => {
                self.readers.borrow_mut().remove(&id);
                outcome.error = error;
                return Some((self.refusal(outcome), false));
            }
        };
        let mut readers = self.readers.borrow_mut();
        // If the follower sent a new position during the read, that position wins and the read is
        // discarded.
        let reader = readers.get_mut(&id).filter(|it| it.position == from && it.epoch == epoch)?;
        if found.bytes > 0 {
            outcome.next = found.next;
            outcome.batch_bytes = u32::try_from(found.bytes).unwrap_or(u32::MAX);
            reader.position = found.next;
        } else if told == now {
            // The next batch did not fit after the other partitions' data.
            let more = from < end;
            drop(readers);
            if more {
                self.note(id);
            }
            return None;
        }
        reader.told = now;
        let more = reader.position < log.log_end_offset();
        let pieces = found.slices.into_iter().map(Piece::Block).collect();
        Some((Portion { outcome, pieces }, more))
    }
}
