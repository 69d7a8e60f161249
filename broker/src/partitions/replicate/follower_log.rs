//! A partition that this broker replicates from its leader.

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use metadata::links::MirrorPartition;
use protocol::batch::BatchHeader;
use protocol::mutation::{self, Bug};
use protocol::native::replica::{ReplicaFetchEntry, ReplicaFetchOutcome};
use protocol::{BrokerId, ErrorCode, LeaderEpoch, Offset, TopicPartition};
use runtime::sync::Notify;
use runtime::{Nanos, TaskClass};
use storage::{
    AppendContext, AppendError, AppendOrigin, CompactionBounds, Log, LogObserver, StoreError,
};

use super::compaction::FollowerCopy;
use super::fetcher::Fetcher;
use super::follower::{Follower, FollowerAction, LeaderResponse};
use super::log_bounds::{FollowerPosition, LogBounds};
use crate::partitions::partition::is_bulk;
use crate::partitions::partition::mirror::committed_offset;
use crate::partitions::read::visible::VisibleLog;
use crate::partitions::read::{PartitionFetch, PartitionFetchResult, check_epoch};
use crate::shard::Shard;
use crate::shard::metrics::Count;

/// The delay before a batch that is too large is requested again, which makes the leader read it.
const LARGE_BATCH_BACKOFF: Duration = Duration::from_secs(30);

/// The state of a partition's replication from the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// From this time on, the log end offset is due to be sent to the leader, which resumes from
    /// there.
    PositionDue(Nanos),
    /// The leader is sending records.
    Streaming,
    /// The log is being truncated.
    Truncating,
}

/// The log and replication state of a partition that this broker follows.
pub(crate) struct FollowerLog {
    pub(crate) id: TopicPartition,
    pub(crate) log: Log,
    follower: RefCell<Follower>,
    phase: Cell<Phase>,
    /// The offset from which the leader is expected to send next.
    expected: Cell<Offset>,
    /// The leader's log start offset, which this log adopts as far as it is durable.
    leader_start: Cell<Offset>,
    /// While a change of the log start offset is not durable: the offset before the change.
    start_before_trim: Cell<Option<Offset>>,
    /// The log start offset that was last sent to the leader, or is about to be.
    reported_start: Cell<Offset>,
    /// Whether the metadata has this replica outside the ISR.
    is_out_of_sync: Cell<bool>,
    /// Whether the leader's epoch has been started in the log since its last truncation.
    has_started_epoch: Cell<bool>,
    /// Batches below this leader epoch may have been copied from another cluster. `None` if the
    /// partition has never been a mirror.
    first_own_epoch: Option<LeaderEpoch>,
    /// How many offsets the log was behind the high watermark after the last response.
    lag: Cell<i64>,
    /// Whether replication of this partition has stopped.
    has_ended: Cell<bool>,
    /// Notified when the high watermark advances or replication stops.
    changed: Notify,
    fetcher: Weak<Fetcher>,
}

/// Notifies the fetcher when the log's durable offset or cleaned offset advances.
struct Watcher {
    id: TopicPartition,
    fetcher: Weak<Fetcher>,
}

impl LogObserver for Watcher {
    fn appended(&self) {}

    fn became_durable(&self) {
        if let Some(fetcher) = self.fetcher.upgrade() {
            fetcher.on_durable(self.id);
        }
    }

    fn compacted(&self) {
        // The same report carries both offsets.
        self.became_durable();
    }
}

fn replica_context(shard: &Shard, epoch: LeaderEpoch) -> AppendContext {
    let now_ms = shard.world.wall_ms();
    AppendContext { epoch, now_ms, origin: AppendOrigin::Replica, max_timestamp: None }
}

impl FollowerLog {
    /// Starts following `leader` in `epoch`. `fetcher` is notified when records become durable.
    pub(super) fn new(
        log: Log,
        (leader, epoch): (BrokerId, LeaderEpoch),
        fetcher: &Rc<Fetcher>,
        mirror: Option<&MirrorPartition>,
    ) -> Rc<Self> {
        let known = log.high_watermark();
        // From now on, records above the high watermark must not be deleted.
        log.update_high_watermark(known);
        let id = log.partition();
        log.set_observer(Some(Rc::new(Watcher { id, fetcher: Rc::downgrade(fetcher) })));
        Rc::new(Self {
            id,
            follower: RefCell::new(Follower::new(leader, epoch, known)),
            phase: Cell::new(Phase::PositionDue(Nanos::ZERO)),
            expected: Cell::new(Offset::ZERO),
            leader_start: Cell::new(Offset::ZERO),
            start_before_trim: Cell::new(None),
            reported_start: Cell::new(Offset::ZERO),
            is_out_of_sync: Cell::new(false),
            has_started_epoch: Cell::new(false),
            first_own_epoch: mirror.map(|it| it.promotion.as_ref().map_or(epoch, |it| it.epoch)),
            lag: Cell::new(i64::MAX),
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
    pub(super) fn is_truncating(&self) -> bool {
        self.phase.get() == Phase::Truncating
    }

    /// When the position is due to be sent to the leader, if it is scheduled.
    pub(super) fn due(&self) -> Option<Nanos> {
        match self.phase.get() {
            Phase::PositionDue(at) => Some(at),
            Phase::Streaming | Phase::Truncating => None,
        }
    }

    /// Marks the position as due at `at`: see [`Fetcher::schedule_position`].
    pub(super) fn set_due(&self, at: Nanos) {
        self.phase.set(Phase::PositionDue(at));
    }

    /// Notes whether the metadata has this replica in the ISR.
    pub(super) fn set_in_sync(&self, is_in_sync: bool) {
        self.log.set_catching_up(!is_in_sync);
        self.is_out_of_sync.set(!is_in_sync);
    }

    /// Starts the leader's epoch in this log, which ends at `end` and has reached that epoch.
    ///
    /// A leader can commit records whose batches have lower epochs: those of earlier leaders, and
    /// all of a mirror. A follower that learned epochs only from batches would lose a quorum
    /// recovery's election to a former leader that lacks those records.
    fn start_leader_epoch(&self, epoch: LeaderEpoch, end: Offset) {
        // Starting an epoch would lower the compaction bounds of an incomplete copy.
        let is_complete = |it: CompactionBounds| it.removal.max(it.superseding) <= end;
        if !self.has_started_epoch.get()
            && is_complete(self.log.compaction_bounds())
            && self.log.log_end_offset() == end
            && self.phase.get() == Phase::Streaming
            && !self.has_ended()
            && !mutation::on(Bug::FollowerEpochNotStarted)
        {
            // It fails only if the store is fenced or the log is deleted, which has been logged.
            self.has_started_epoch.set(self.log.start_epoch(epoch).is_ok());
        }
    }

    /// Returns the position to send to the leader, and starts accepting records from there.
    pub(super) fn start_streaming(&self) -> ReplicaFetchEntry {
        self.expected.set(self.log.log_end_offset());
        self.phase.set(Phase::Streaming);
        self.entry()
    }

    /// The follower's current position, as sent in a fetch.
    pub(super) fn entry(&self) -> ReplicaFetchEntry {
        let position = self.follower.borrow().position(&self.log);
        let log_start = self.start_before_trim.get().unwrap_or_else(|| self.log.log_start_offset());
        self.reported_start.set(log_start);
        ReplicaFetchEntry {
            partition: self.id,
            leader_epoch: position.leader_epoch,
            end: position.end,
            last_epoch: position.last_epoch,
            durable: position.durable,
            log_start,
            cleaned: self.log.cleaned_offset(),
            uncommitted: self.uncommitted_copies(),
            delay: 0,
        }
    }

    /// See [`ReplicaFetchEntry::uncommitted`].
    fn uncommitted_copies(&self) -> Offset {
        // A record of this cluster's own epochs proves that the records before it agree, too.
        let is_copied = |own| self.log.last_epoch().is_some_and(|last| last < own);
        if !self.first_own_epoch.is_some_and(is_copied) {
            return Offset::ZERO;
        }
        let count = self.log.log_end_offset().get() - committed_offset(&self.log).get();
        Offset::new(count).unwrap_or_default()
    }

    /// Handles this partition's part of the leader's `response`: its state and batches.
    pub(super) async fn handle_response(
        self: &Rc<Self>,
        (shard, fetcher): (&Rc<Shard>, &Rc<Fetcher>),
        outcome: &ReplicaFetchOutcome,
        batches: &[u8],
        response: &Bytes,
    ) {
        if self.phase.get() != Phase::Streaming {
            return;
        }
        let (_, epoch) = self.leader();
        let is_expected = outcome.leader_epoch == Some(epoch)
            && (outcome.from == self.expected.get() || outcome.error != ErrorCode::None);
        if !is_expected {
            return fetcher.retry_later(shard, self);
        }
        let state = LeaderResponse {
            error: outcome.error,
            high_watermark: outcome.high_watermark,
            log_start: outcome.log_start,
            diverging_epoch: outcome.diverging_epoch,
        };
        let position = FollowerPosition {
            leader_epoch: epoch,
            end: self.log.end(),
            last_epoch: None,
            durable: Offset::ZERO,
            uncommitted_from: None,
        };
        let action = self.follower.borrow_mut().on_response(&position, &state, &self.log);
        if action == FollowerAction::Append {
            if let Some(base) = self.base_below_start(batches) {
                return self.restart_in_batch((shard, fetcher), base, outcome, batches);
            }
            let Some(bounds) = self.bounds_after(outcome) else {
                let reason = "it may lack records that compaction has removed on the leader";
                return self.rebuild(shard, fetcher, reason);
            };
            // The store is fenced or the log is deleted, and either has been logged.
            if self.log.set_compaction_bounds(bounds).is_err() {
                return fetcher.retry_later(shard, self);
            }
        }
        match action {
            FollowerAction::Append => match self.append(shard, epoch, (batches, response)).await {
                Ok(()) => {
                    self.expected.set(outcome.next);
                    if outcome.reaches_epoch {
                        self.start_leader_epoch(epoch, outcome.next);
                    }
                    self.pace_catch_up(shard, fetcher, outcome);
                    self.update_offsets(shard, &state);
                }
                Err(error) => {
                    if !matches!(error, AppendError::Full | AppendError::Busy | AppendError::Fenced)
                    {
                        tracing::warn!(partition = %self.id, %error, "the follower's log rejected a batch from the leader");
                    }
                    if self.phase.get() == Phase::Streaming {
                        // Deleting records on the leader must free space on a full follower, too.
                        if matches!(error, AppendError::Full) {
                            self.update_offsets(shard, &state);
                        }
                        fetcher.retry_later(shard, self);
                    }
                }
            },
            FollowerAction::Truncate(to) if !self.log.can_restore_state_at(to) => {
                let reason = "it diverged among committed transactions or compacted records";
                self.rebuild(shard, fetcher, reason);
            }
            FollowerAction::Truncate(to) => {
                let end = self.log.log_end_offset();
                tracing::info!(partition = %self.id, %epoch, %end, %to, "log diverged from its leader; truncating");
                self.truncate(shard, fetcher, FollowerAction::Truncate(to), &[]);
            }
            FollowerAction::RestartAt(start) => {
                let end = self.log.log_end_offset();
                tracing::info!(partition = %self.id, %epoch, %end, %start, "restarting the log at the leader's log start offset");
                // This response carries the leader's producer state instead of batches.
                self.truncate(shard, fetcher, FollowerAction::RestartAt(start), batches);
            }
            FollowerAction::BackOff if outcome.error == ErrorCode::MessageTooLarge => {
                tracing::error!(partition = %self.id, offset = %self.log.end(), "the leader's next batch is too large to replicate; this replica catches up once that batch is deleted");
                fetcher.schedule_position(self, shard.world.now() + LARGE_BATCH_BACKOFF);
            }
            FollowerAction::BackOff | FollowerAction::Ignore => fetcher.retry_later(shard, self),
        }
    }

    /// Charges the disk's scheduler for the appended bytes of a replica outside the ISR. Only the
    /// part that reduced the lag counts, so that the replica always outruns its producers.
    fn pace_catch_up(&self, shard: &Shard, fetcher: &Fetcher, outcome: &ReplicaFetchOutcome) {
        let lag = (outcome.high_watermark.get() - outcome.next.get()).max(0);
        let gained = self.lag.replace(lag) - lag;
        let appended = outcome.next.get() - outcome.from.get();
        if self.is_out_of_sync.get() && gained > 0 && appended > 0 {
            let share = gained.min(appended) as f64 / appended as f64;
            let bytes = (f64::from(outcome.batch_bytes) * share) as usize;
            fetcher.catch_up_paused_until.set(shard.store.charge_catch_up(bytes));
        }
    }

    /// The compaction bounds of the log once it has the batches of `outcome`. `None` if the log
    /// must be copied again.
    fn bounds_after(&self, outcome: &ReplicaFetchOutcome) -> Option<CompactionBounds> {
        let own = self.log.compaction_bounds();
        let leader =
            CompactionBounds { removal: outcome.removal, superseding: outcome.superseding };
        if own == leader {
            return Some(own);
        }
        let copy = FollowerCopy {
            bounds: own,
            cleaned: self.log.cleaned_offset(),
            end: self.log.log_end_offset(),
            is_empty: self.log.is_empty(),
        };
        copy.continue_from(leader)
    }

    /// Validates the batches and appends them unchanged. Yields between batches, so the partition's
    /// leader may change meanwhile.
    async fn append(
        &self,
        shard: &Shard,
        epoch: LeaderEpoch,
        (batches, response): (&[u8], &Bytes),
    ) -> Result<(), AppendError> {
        let context = replica_context(shard, epoch);
        let memory = is_bulk(batches, response).then_some(response);
        let mut rest = batches;
        while !rest.is_empty() {
            let batch = protocol::RawBatch::split_first(rest)
                .and_then(|(batch, remaining)| Ok((batch.check()?, remaining)));
            let (batch, remaining) = batch.map_err(|error| {
                tracing::error!(partition = %self.id, %error, "the leader sent a damaged batch");
                AppendError::InvalidRecord
            })?;
            if self.has_ended.get() || self.phase.get() != Phase::Streaming {
                return Err(AppendError::Busy);
            }
            self.log.append_received(&batch, context, memory)?;
            rest = remaining;
            shard.world.yield_if_needed().await;
        }
        Ok(())
    }

    /// Adopts the leader's high watermark and log start offset.
    fn update_offsets(self: &Rc<Self>, shard: &Rc<Shard>, state: &LeaderResponse) {
        let mut follower = self.follower.borrow_mut();
        if follower.update_high_watermark(state, &self.log) {
            self.log.update_high_watermark(follower.high_watermark());
            self.changed.notify_all();
        }
        self.leader_start.set(state.log_start);
        self.adopt_log_start(shard);
    }

    /// Moves the log start offset towards the leader's, and reports it once it is durable.
    pub(super) fn adopt_log_start(self: &Rc<Self>, shard: &Rc<Shard>) {
        let start = self.leader_start.get().min(self.log.durable_offset());
        // This log's own retention may have moved the offset, without a report.
        let before = self.log.log_start_offset().min(self.reported_start.get());
        if start <= before || self.start_before_trim.get().is_some() || self.has_ended() {
            return;
        }
        let ticket = match self.log.trim(start) {
            Ok(ticket) => ticket,
            Err(error) => {
                return tracing::warn!(partition = %self.id, %error, "failed to advance the log start offset to the leader's");
            }
        };
        self.start_before_trim.set(Some(before));
        let (this, task_shard) = (Rc::clone(self), Rc::clone(shard));
        shard.world.spawn(TaskClass::Serve, async move {
            // A failure fences the store, and has been logged.
            if task_shard.store.durable(ticket).await.is_ok() {
                this.start_before_trim.set(None);
                this.reported_start.set(start);
                this.fetcher.upgrade().inspect(|it| it.on_durable(this.id));
            }
        });
    }

    /// Serves a consumer in this broker's rack (KIP-392). Any error sends the consumer back to the
    /// leader, because only the leader can determine that an offset is out of range.
    pub(crate) async fn read(
        &self,
        shard: &Shard,
        fetch: &PartitionFetch,
        max_bytes: usize,
        first: bool,
    ) -> PartitionFetchResult {
        let is_responsive = self
            .fetcher
            .upgrade()
            .is_some_and(|fetcher| fetcher.is_leader_responsive(shard.world.now()));
        if !is_responsive || self.has_ended.get() || self.is_truncating() {
            return PartitionFetchResult::error(ErrorCode::NotLeaderOrFollower);
        }
        if let Err(code) = check_epoch(fetch.current_epoch, self.leader().1) {
            return PartitionFetchResult::error(code);
        }
        let high_watermark = self.follower.borrow().high_watermark().get();
        let (is_current, committed) = (false, fetch.committed);
        let visible = VisibleLog { log: &self.log, high_watermark, is_current, committed };
        if fetch.last_fetched_epoch >= 0
            && let Some(result) =
                visible.check_divergence(shard, fetch, |it| self.log.epoch_end(it))
        {
            // The end of an epoch is final only if a committed record follows it. Otherwise this
            // replica may merely be behind the client.
            return match result.diverging {
                Some((_, end)) if end.get() < high_watermark => result,
                _ => PartitionFetchResult::error(ErrorCode::NotLeaderOrFollower),
            };
        }
        let mut result = visible.read(shard, fetch.offset, max_bytes, first).await;
        if result.error != ErrorCode::None {
            result = PartitionFetchResult::error(ErrorCode::NotLeaderOrFollower);
        }
        shard.metrics.add(Count::FollowerBytes, result.bytes as u64);
        result
    }

    /// Waits until the follower's high watermark passes `offset` or replication stops. With
    /// `committed`, the last stable offset must pass it.
    pub(crate) async fn on_visible(&self, offset: i64, committed: bool) {
        loop {
            let changed = self.changed.notified();
            let known = self.follower.borrow().high_watermark();
            let undecided = self.log.first_undecided(known).filter(|_| committed);
            if self.has_ended.get() || undecided.map_or(known, |it| it.min(known)).get() > offset {
                return;
            }
            changed.await;
        }
    }

    /// Empties the log. The leader then sends all its records, or responds with its log start
    /// offset.
    pub(super) fn rebuild(self: &Rc<Self>, shard: &Rc<Shard>, fetcher: &Rc<Fetcher>, reason: &str) {
        let ((leader, epoch), end) = (self.leader(), self.log.log_end_offset());
        let topic = shard.view.image().topic(self.id.topic).map(|it| it.name.to_string());
        tracing::warn!(topic, partition = %self.id, %leader, %epoch, %end, reason, "emptying the replica and replicating it again");
        shard.metrics.add(Count::ReplicaRebuilds, 1);
        self.truncate(shard, fetcher, FollowerAction::RestartAt(Offset::ZERO), &[]);
    }

    /// The base offset of the first of `batches`, if the log has no records and starts inside that
    /// batch. DeleteRecords can move the leader's log start offset there.
    fn base_below_start(&self, batches: &[u8]) -> Option<Offset> {
        let start = self.log.log_start_offset();
        let base = Offset::new(BatchHeader::peek(batches)?.base_offset())?;
        (base < start && start == self.log.log_end_offset()).then_some(base)
    }

    /// Restarts the log at `base` and appends the first of `batches`, because the leader serves no
    /// fetch from below its log start offset.
    fn restart_in_batch(
        self: &Rc<Self>,
        (shard, fetcher): (&Rc<Shard>, &Rc<Fetcher>),
        base: Offset,
        outcome: &ReplicaFetchOutcome,
        batches: &[u8],
    ) {
        let (start, epoch) = (self.log.log_start_offset(), self.leader().1);
        tracing::info!(partition = %self.id, %base, %start, "the log starts inside a batch; copying the whole batch");
        let (outcome, batches) = (*outcome, batches.to_vec());
        self.change_log(shard, fetcher, async move |this, shard| {
            let checked = protocol::RawBatch::split_first(&batches).and_then(|it| it.0.check());
            let batch = checked.map_err(|error| error.to_string())?;
            this.log.start_copy(base, &this.log.producers_before(base)).await?;
            let bounds = this.bounds_after(&outcome).ok_or("the emptied log is not empty")?;
            this.log.set_compaction_bounds(bounds)?;
            let appended = this.log.append_received(&batch, replica_context(shard, epoch), None)?;
            shard.store.durable(appended.ticket).await?;
            // The leader takes the next reported log start offset as durable.
            shard.store.durable(this.log.trim(start)?).await?;
            Ok(())
        });
    }

    /// Truncates or restarts the log. A restarted log takes its producer state from `producers`.
    fn truncate(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        fetcher: &Rc<Fetcher>,
        action: FollowerAction,
        producers: &[u8],
    ) {
        let producers = producers.to_vec();
        self.change_log(shard, fetcher, async move |this, _| match action {
            FollowerAction::Truncate(to) => Ok(this.log.truncate(to).await?),
            FollowerAction::RestartAt(start) => Ok(this.log.start_copy(start, &producers).await?),
            FollowerAction::Append | FollowerAction::BackOff | FollowerAction::Ignore => Ok(()),
        });
    }

    /// Runs `change` in a background task, then sends the new position to the leader.
    fn change_log(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        fetcher: &Rc<Fetcher>,
        change: impl AsyncFnOnce(&Self, &Shard) -> Result<(), Box<dyn Error>> + 'static,
    ) {
        self.phase.set(Phase::Truncating);
        self.has_started_epoch.set(false);
        self.leader_start.set(Offset::ZERO);
        let (this, fetcher, task_shard) = (Rc::clone(self), Rc::clone(fetcher), Rc::clone(shard));
        shard.world.spawn(TaskClass::Serve, async move {
            let outcome = change(&this, &task_shard).await;
            match outcome {
                Ok(()) => {
                    this.follower.borrow_mut().on_truncated(&this.log);
                    fetcher.schedule_position(&this, task_shard.world.now());
                }
                Err(error) => {
                    if error.downcast_ref() != Some(&StoreError::NotFound) {
                        tracing::error!(partition = %this.id, %error, "failed to truncate a follower's log; retrying");
                    }
                    fetcher.retry_later(&task_shard, &this);
                }
            }
            if this.has_ended.get() && task_shard.store.log(this.id).is_some() {
                // Apply the role change that was deferred during the truncation.
                task_shard.update_replica_roles(std::iter::once(this.id));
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
        self.log.set_catching_up(false);
        self.changed.notify_all();
        self.log.notify_watchers();
        self.log.set_observer(None);
    }
}
