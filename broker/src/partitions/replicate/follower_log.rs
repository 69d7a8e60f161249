//! A partition that this broker replicates from its leader.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};

use bytes::Bytes;
use protocol::native::replica::{Entry, Outcome};
use protocol::{BrokerId, ErrorCode, LeaderEpoch, Offset, TopicPartition};
use runtime::sync::Notify;
use runtime::{Nanos, TaskClass};
use storage::{AppendContext, AppendError, Log, Origin, StoreError, Watch};

use super::ends::{Ends, Position};
use super::fetcher::Fetcher;
use super::follower::{Follower, Next, Told};
use crate::partitions::partition::is_bulk;
use crate::partitions::read::visible::Visible;
use crate::partitions::read::{Found, Wanted, check_epoch};
use crate::shard::Shard;
use crate::shard::metrics::Count;

/// The state of a partition's replication from the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// From this time on, the log end offset is due to be sent to the leader, which resumes from
    /// there.
    Unnamed(Nanos),
    /// The leader is sending records.
    Flowing,
    /// The log is being truncated.
    Cutting,
}

/// The log and replication state of a partition that this broker follows.
pub(crate) struct FollowerLog {
    pub(crate) id: TopicPartition,
    pub(crate) log: Log,
    follower: RefCell<Follower>,
    phase: Cell<Phase>,
    /// The offset from which the leader is expected to send next.
    expected: Cell<Offset>,
    /// Whether replication of this partition has stopped.
    has_ended: Cell<bool>,
    /// Notified when the high watermark advances or replication stops.
    changed: Notify,
    fetcher: Weak<Fetcher>,
}

/// Notifies the fetcher when replicated records become durable.
struct Watcher {
    id: TopicPartition,
    fetcher: Weak<Fetcher>,
}

impl Watch for Watcher {
    fn appended(&self) {}

    fn became_durable(&self) {
        if let Some(fetcher) = self.fetcher.upgrade() {
            fetcher.landed(self.id);
        }
    }
}

impl FollowerLog {
    /// Starts following `leader` in `epoch`. `fetcher` is notified when records become durable.
    pub(super) fn new(
        log: Log,
        (leader, epoch): (BrokerId, LeaderEpoch),
        fetcher: &Rc<Fetcher>,
    ) -> Rc<Self> {
        let known = log.high_watermark();
        // From now on, records above the high watermark must not be deleted.
        log.note_high_watermark(known);
        let id = log.partition();
        log.watch(Some(Rc::new(Watcher { id, fetcher: Rc::downgrade(fetcher) })));
        Rc::new(Self {
            id,
            follower: RefCell::new(Follower::new(leader, epoch, known)),
            phase: Cell::new(Phase::Unnamed(Nanos::ZERO)),
            expected: Cell::new(Offset::ZERO),
            has_ended: Cell::new(false),
            changed: Notify::new(),
            fetcher: Rc::downgrade(fetcher),
            log,
        })
    }

    /// The leader and its leader epoch.
    pub(super) fn leader(&self) -> (BrokerId, LeaderEpoch) {
        let follower = self.follower.borrow();
        (follower.leader, follower.epoch)
    }

    /// Returns true while the log is being truncated.
    pub(super) fn is_cutting(&self) -> bool {
        self.phase.get() == Phase::Cutting
    }

    /// When the position is due to be sent to the leader, if it is scheduled.
    pub(super) fn due(&self) -> Option<Nanos> {
        match self.phase.get() {
            Phase::Unnamed(at) => Some(at),
            Phase::Flowing | Phase::Cutting => None,
        }
    }

    /// Marks the position as due at `at`: see [`Fetcher::schedule_position`].
    pub(super) fn is_due_at(&self, at: Nanos) {
        self.phase.set(Phase::Unnamed(at));
    }

    /// Returns the position to send to the leader, and starts accepting records from there.
    pub(super) fn name(&self) -> Entry {
        self.expected.set(self.log.log_end_offset());
        self.phase.set(Phase::Flowing);
        self.entry()
    }

    /// The follower's current position, as sent in a fetch.
    pub(super) fn entry(&self) -> Entry {
        let position = self.follower.borrow().position(&self.log);
        Entry {
            partition: self.id,
            leader_epoch: position.leader_epoch,
            end: position.end,
            last_epoch: position.last_epoch,
            durable: position.durable,
            log_start: self.log.log_start_offset(),
        }
    }

    /// Handles this partition's part of the leader's `response`: its state and batches.
    pub(super) async fn take_in(
        self: &Rc<Self>,
        (shard, fetcher): (&Rc<Shard>, &Rc<Fetcher>),
        outcome: &Outcome,
        batches: &[u8],
        answer: &Bytes,
    ) {
        if self.phase.get() != Phase::Flowing {
            return;
        }
        let (_, epoch) = self.leader();
        let fits = outcome.leader_epoch == Some(epoch)
            && (outcome.from == self.expected.get() || outcome.error != ErrorCode::None);
        if !fits {
            return fetcher.name_later(shard, self);
        }
        let told = Told {
            error: outcome.error,
            high_watermark: outcome.high_watermark,
            log_start: outcome.log_start,
            parts: outcome.parting,
        };
        let here = Position {
            leader_epoch: epoch,
            end: self.log.end(),
            last_epoch: None,
            durable: Offset::ZERO,
        };
        let next = self.follower.borrow_mut().judge(&here, &told, &self.log);
        match next {
            Next::Take => match self.append(shard, epoch, (batches, answer)).await {
                Ok(()) => {
                    self.expected.set(outcome.next);
                    self.settle(&told);
                }
                Err(error) => {
                    if !matches!(error, AppendError::Full | AppendError::Busy) {
                        tracing::warn!(partition = %self.id, %error, "a replicated batch was rejected");
                    }
                    if self.phase.get() == Phase::Flowing {
                        fetcher.name_later(shard, self);
                    }
                }
            },
            Next::Truncate(to) if !self.log.knows_transactions_at(to) => {
                tracing::warn!(partition = %self.id, %epoch, %to, "log diverged among committed transactions; replicating it again");
                self.begin_anew(shard, fetcher);
            }
            Next::Truncate(to) => {
                let end = self.log.log_end_offset();
                tracing::info!(partition = %self.id, %epoch, %end, %to, "log diverged from its leader; truncating");
                self.cut(shard, fetcher, Next::Truncate(to), &[]);
            }
            Next::BeginAt(start) => {
                let end = self.log.log_end_offset();
                tracing::info!(partition = %self.id, %epoch, %end, %start, "restarting the log at the leader's log start offset");
                // This response carries the leader's producer state instead of batches.
                self.cut(shard, fetcher, Next::BeginAt(start), batches);
            }
            Next::Rest | Next::Nothing => fetcher.name_later(shard, self),
        }
    }

    /// Validates the batches and appends them unchanged. Yields between batches, so the partition's
    /// leader may change meanwhile.
    async fn append(
        &self,
        shard: &Shard,
        epoch: LeaderEpoch,
        (batches, answer): (&[u8], &Bytes),
    ) -> Result<(), AppendError> {
        let context = AppendContext {
            epoch,
            now_ms: shard.world.wall_ms(),
            origin: Origin::Replica,
            max_timestamp: None,
        };
        let memory = is_bulk(batches, answer).then_some(answer);
        let mut rest = batches;
        while !rest.is_empty() {
            let batch = protocol::RawBatch::split_first(rest)
                .and_then(|(batch, behind)| Ok((batch.check()?, behind)));
            let (batch, behind) = batch.map_err(|error| {
                tracing::error!(partition = %self.id, %error, "the leader sent a damaged batch");
                AppendError::InvalidRecord
            })?;
            if self.has_ended.get() || self.phase.get() != Phase::Flowing {
                return Err(AppendError::Busy);
            }
            self.log.append_received(&batch, context, memory)?;
            rest = behind;
            shard.world.turn_if_needed().await;
        }
        Ok(())
    }

    /// Adopts the leader's high watermark and log start offset.
    fn settle(&self, told: &Told) {
        let mut follower = self.follower.borrow_mut();
        if follower.take_over(told, &self.log) {
            self.log.note_high_watermark(follower.high_watermark());
            self.changed.notify_all();
        }
        let start = told.log_start.min(self.log.durable_offset());
        if start > self.log.log_start_offset()
            && let Err(error) = self.log.trim(start)
        {
            tracing::warn!(partition = %self.id, %error, "failed to advance the log start offset to the leader's");
        }
    }

    /// Serves a consumer in this broker's rack (KIP-392). Any error sends the consumer back to the
    /// leader, because only the leader can determine that an offset is out of range.
    pub(crate) async fn read(
        &self,
        shard: &Shard,
        want: &Wanted,
        max_bytes: usize,
        first: bool,
    ) -> Found {
        let hears = self.fetcher.upgrade().is_some_and(|fetcher| fetcher.hears(shard.world.now()));
        if !hears || self.has_ended.get() || self.is_cutting() {
            return Found::error(ErrorCode::NotLeaderOrFollower);
        }
        if let Err(code) = check_epoch(want.current_epoch, self.leader().1) {
            return Found::error(code);
        }
        let high_watermark = self.follower.borrow().high_watermark().get();
        let (is_current, committed) = (false, want.committed);
        let visible = Visible { log: &self.log, high_watermark, is_current, committed };
        let mut found = visible.read(shard, want.offset, max_bytes, first).await;
        if found.error != ErrorCode::None {
            found = Found::error(ErrorCode::NotLeaderOrFollower);
        }
        shard.metrics.add(Count::FollowerBytes, found.bytes as u64);
        found
    }

    /// Waits until the follower's high watermark passes `offset` or replication stops.
    pub(crate) async fn on_high_watermark(&self, offset: i64) {
        loop {
            let changed = self.changed.notified();
            let known = self.follower.borrow().high_watermark().get();
            if self.has_ended.get() || known > offset {
                return;
            }
            changed.await;
        }
    }

    /// Empties the log. The leader then sends all its records, or responds with its log start
    /// offset.
    pub(super) fn begin_anew(self: &Rc<Self>, shard: &Rc<Shard>, fetcher: &Rc<Fetcher>) {
        self.cut(shard, fetcher, Next::BeginAt(Offset::ZERO), &[]);
    }

    /// Truncates or restarts the log using a background task, then sends the new position to the
    /// leader. A restarted log takes its producer state from `producers`.
    fn cut(self: &Rc<Self>, shard: &Rc<Shard>, fetcher: &Rc<Fetcher>, how: Next, producers: &[u8]) {
        self.phase.set(Phase::Cutting);
        let (copy, fetcher, there) = (Rc::clone(self), Rc::clone(fetcher), Rc::clone(shard));
        let producers = producers.to_vec();
        shard.world.spawn(TaskClass::Serve, async move {
            let outcome = match how {
                Next::Truncate(to) => copy.log.truncate(to).await,
                Next::BeginAt(start) => copy.log.start_copy(start, &producers).await,
                Next::Take | Next::Rest | Next::Nothing => Ok(()),
            };
            match outcome {
                Ok(()) => fetcher.name_at(&copy, there.world.now()),
                Err(error) => {
                    if error != StoreError::NotFound {
                        tracing::error!(partition = %copy.id, %error, "failed to truncate a log");
                    }
                    fetcher.name_later(&there, &copy);
                }
            }
            if copy.has_ended.get() && there.store.log(copy.id).is_some() {
                // Apply the role change that was deferred during the truncation.
                there.take_part(std::iter::once(copy.id));
            }
        });
    }

    /// Returns true if [`Self::end`] was called.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.get()
    }

    /// Stops replicating the partition.
    pub(super) fn end(&self) {
        self.has_ended.set(true);
        self.changed.notify_all();
        self.log.watch(None);
    }
}
