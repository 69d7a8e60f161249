//! A partition that another broker leads and whose log is copied to here.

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

/// Where the talk with the leader stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// From this moment on the leader is to be told where the log ends, and goes on from there.
    Unnamed(Nanos),
    /// The leader sends what comes next.
    Flowing,
    /// The log is being cut back.
    Cutting,
}

/// See the module.
pub(crate) struct FollowerLog {
    pub(crate) id: TopicPartition,
    pub(crate) log: Log,
    follower: RefCell<Follower>,
    phase: Cell<Phase>,
    /// Where the leader takes the log to end.
    expected: Cell<Offset>,
    /// Nobody copies it any more.
    has_ended: Cell<bool>,
    /// The high watermark rose, or nobody copies it any more.
    changed: Notify,
    fetcher: Weak<Fetcher>,
}

/// Told by the log when what was copied is on disk.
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
    /// Begins to follow `leader` in `epoch`; `fetcher` is told what reaches the disk.
    pub(super) fn new(
        log: Log,
        (leader, epoch): (BrokerId, LeaderEpoch),
        fetcher: &Rc<Fetcher>,
    ) -> Rc<Self> {
        let known = log.high_watermark();
        // From here on nothing above it is anybody's to remove.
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

    /// Whom it follows, and since which epoch.
    pub(super) fn leader(&self) -> (BrokerId, LeaderEpoch) {
        let follower = self.follower.borrow();
        (follower.leader, follower.epoch)
    }

    /// Whether its log is being cut back.
    pub(super) fn is_cutting(&self) -> bool {
        self.phase.get() == Phase::Cutting
    }

    /// When the leader is to be told where it stands, if it is.
    pub(super) fn due(&self) -> Option<Nanos> {
        match self.phase.get() {
            Phase::Unnamed(at) => Some(at),
            Phase::Flowing | Phase::Cutting => None,
        }
    }

    /// The leader is to be told where it stands, at `at`: see [`Fetcher::name_at`].
    pub(super) fn is_due_at(&self, at: Nanos) {
        self.phase.set(Phase::Unnamed(at));
    }

    /// Tells the leader where it stands, so that it goes on from there.
    pub(super) fn name(&self) -> Entry {
        self.expected.set(self.log.log_end_offset());
        self.phase.set(Phase::Flowing);
        self.entry()
    }

    /// Where it stands.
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

    /// Takes in what the leader says, and the batches that come with it in its `answer`.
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
                tracing::warn!(partition = %self.id, %epoch, %to, "log diverged among committed transactions; it is copied again");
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
                // No batches come with this answer, but what the leader knows of producers.
                self.cut(shard, fetcher, Next::BeginAt(start), batches);
            }
            Next::Rest | Next::Nothing => fetcher.name_later(shard, self),
        }
    }

    /// Appends batches as they are, each checked again. Others get their turn in between, and may decide that this log
    /// has another leader.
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

    /// Takes over what is committed, and where the log starts.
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
            tracing::warn!(partition = %self.id, %error, "the log start cannot be taken over");
        }
    }

    /// Reads for a consumer that stands nearer to this broker than to the leader (KIP-392). In any doubt it goes back to
    /// the leader, which alone can say that an offset does not exist.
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

    /// Waits until the high watermark that is known here passes `offset`, or nobody copies the partition any more.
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

    /// Empties the log; then the leader sends all it has, or says where that begins.
    pub(super) fn begin_anew(self: &Rc<Self>, shard: &Rc<Shard>, fetcher: &Rc<Fetcher>) {
        self.cut(shard, fetcher, Next::BeginAt(Offset::ZERO), &[]);
    }

    /// Cuts the log back beside everything else; the leader hears of it when that is done. If the log begins anew it knows
    /// the `producers` that the leader does.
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
                // What the cluster decided meanwhile had to wait for this.
                there.take_part(std::iter::once(copy.id));
            }
        });
    }

    /// Whether [`Self::end`] was called.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.get()
    }

    /// Nobody copies it any more.
    pub(super) fn end(&self) {
        self.has_ended.set(true);
        self.changed.notify_all();
        self.log.watch(None);
    }
}
