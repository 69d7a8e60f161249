//! A share-partition: one group's view of a partition, on the shard that leads the partition. The
//! window makes the decisions; this module persists its changes, expires acquisition locks and
//! wakes waiting fetches.
//!
//! At most one write is in progress. Changes made meanwhile go into the next write, so
//! acknowledgements from many members share one record, and the records of all partitions on a
//! shard share one journal entry. If a member queues for records after acknowledging, its
//! acknowledgements are written only when it reaches the front or after [`LINGER`], because its
//! response does not need them sooner.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use protocol::kafka::share_fetch::AcknowledgementBatch;
use protocol::{ErrorCode, LeaderEpoch};
use runtime::sync::{Notify, Semaphore};
use runtime::{Nanos, TaskClass};

use super::epochs::{self, EpochStart};
use super::readers::Readers;
use super::settings::{GroupSettings, OffsetReset};
use super::states::{SharePartitionKey, ShareState, StateWrite};
use super::window::{AcknowledgeError, Acknowledged, ShareSnapshot, Window};
use super::{InFlightStats, dead_letters, persister};
use crate::coordinators::engine::timers::Timer;
use crate::coordinators::groups;
use crate::partitions::partition::Partition;
use crate::partitions::tiered;
use crate::shard::Shard;
use crate::shard::metrics::Count;

/// Maximum delay before writing a change that no request is waiting for.
const LINGER: Duration = Duration::from_millis(5);
/// How long loading waits for followers or for an epoch lookup in the remote tier. It is short
/// because the other partitions of the ShareFetch request wait too.
const LOG_WAIT_MAX: Duration = Duration::from_secs(1);

/// The lifecycle phase of a share-partition.
enum Phase {
    /// The stored state is being read.
    Loading,
    Serving(Window),
    /// The share-partition failed with this error. The next request replaces it with one that
    /// reloads the state.
    Failed(ErrorCode),
}

/// One share group's delivery state for one partition. See the module documentation.
pub(crate) struct SharePartition {
    pub(crate) key: SharePartitionKey,
    pub(crate) partition: Rc<Partition>,
    phase: RefCell<Phase>,
    /// The state epoch of the loaded state.
    state_epoch: Cell<i32>,
    /// The log's latest epochs, read when this was opened: a former leader's log changes.
    epoch_history: RefCell<Vec<EpochStart>>,
    pub(super) readers: RefCell<Readers>,
    /// The queue of members waiting for records, in arrival order. A new record wakes only the
    /// first.
    pub(super) wait_queue: Semaphore,
    /// The number of the window's last persisted change.
    written: Cell<u64>,
    /// The number of the last change that must be written without lingering.
    flush_target: Cell<u64>,
    /// Notified when `flush_target` increases.
    flush_requested: Notify,
    is_writing: Cell<bool>,
    /// Whether a task is copying records to the dead-letter queue.
    is_archiving: Cell<bool>,
    /// Held while another thread splits a batch into records for a member.
    pub(super) splitting: Semaphore,
    /// Whether writes to the dead-letter queue have been failing for about 30 seconds.
    pub(super) dlq_unavailable: Cell<bool>,
    timer: Cell<Timer>,
    /// Notified when the phase or the window changes, or a write completes.
    changed: Notify,
    /// The recent average record size, used to size reads.
    pub(crate) record_bytes: Cell<usize>,
    /// The settings under which records were last acquired.
    pub(super) applied_settings: RefCell<Rc<GroupSettings>>,
}

/// Maps the error that closed a share-partition to the error code returned to members.
const fn client_error(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::FencedLeaderEpoch => ErrorCode::NotLeaderOrFollower,
        ErrorCode::FencedStateEpoch | ErrorCode::NetworkException | ErrorCode::NotCoordinator => {
            ErrorCode::CoordinatorNotAvailable
        }
        code => code,
    }
}

impl SharePartition {
    /// Creates a share-partition and starts loading its state.
    pub(crate) fn open(
        shard: &Rc<Shard>,
        key: SharePartitionKey,
        partition: Rc<Partition>,
    ) -> Rc<Self> {
        let share = Rc::new(Self {
            epoch_history: RefCell::new(epochs::history_of(&partition)),
            applied_settings: RefCell::new(shard.shares.settings_of(shard, &key.group)),
            key,
            partition,
            phase: RefCell::new(Phase::Loading),
            state_epoch: Cell::new(0),
            readers: RefCell::default(),
            wait_queue: Semaphore::new(1),
            written: Cell::new(0),
            flush_target: Cell::new(0),
            flush_requested: Notify::new(),
            is_writing: Cell::new(false),
            is_archiving: Cell::new(false),
            splitting: Semaphore::new(1),
            dlq_unavailable: Cell::new(false),
            timer: Cell::new(Timer::NONE),
            changed: Notify::new(),
            record_bytes: Cell::new(1024),
        });
        let (this, task_shard) = (Rc::clone(&share), Rc::clone(shard));
        shard.world.spawn(TaskClass::Serve, async move {
            let loaded = this.load(&task_shard).await;
            *this.phase.borrow_mut() = match loaded {
                Ok(window) => Phase::Serving(window),
                Err(code) => {
                    // Members hold no records yet, and must not keep a failed load in memory.
                    this.readers.take();
                    Phase::Failed(code)
                }
            };
            this.changed.notify_all();
            // A previous leader may have left records that still need archiving.
            this.archive_any(&task_shard);
            task_shard.shares.evict_if_idle(&this);
        });
        share
    }

    /// Starts copying `Archiving` records if the group has a dead-letter queue.
    fn archive_soon(self: &Rc<Self>, shard: &Rc<Shard>) {
        if self.settings(shard).window_config.has_dead_letters {
            self.archive_any(shard);
        }
    }

    /// Starts processing `Archiving` records even if the group no longer has a dead-letter queue,
    /// in which case they are simply archived.
    fn archive_any(self: &Rc<Self>, shard: &Rc<Shard>) {
        let has_dead =
            || self.inspect(|window| !window.archiving_ranges().is_empty()).unwrap_or(false);
        if self.is_archiving.get() || !has_dead() {
            return;
        }
        self.is_archiving.set(true);
        let (this, task_shard) = (Rc::clone(self), Rc::clone(shard));
        shard.world.spawn(TaskClass::Serve, async move {
            dead_letters::archive(&task_shard, &this).await;
            this.is_archiving.set(false);
            task_shard.shares.evict_if_idle(&this);
        });
    }

    /// Reads the stored state, or initializes it from the group's offset reset policy. Always
    /// writes it back, which fences earlier leaders and makes a new group's start offset survive a
    /// crash.
    async fn load(&self, shard: &Rc<Shard>) -> Result<Window, ErrorCode> {
        let current = shard.world.timeout(LOG_WAIT_MAX, self.partition.until_current()).await;
        current.map_err(|_elapsed| ErrorCode::NotLeaderOrFollower)?;
        if super::mirrored::awaits_copy(shard, self.partition.id) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let epoch = self.partition.epoch().get();
        let ShareState { snapshot, epoch: state_epoch, epoch_history } =
            persister::read(shard, &self.key, epoch).await?;
        self.state_epoch.set(state_epoch);
        let mut window = match snapshot {
            Some(snapshot) => Window::restore(&snapshot).inherited(self.partition.high_watermark()),
            None => {
                // A former member must not choose the start offset of a later group of this name.
                // If the group is deleted after this check, the state epoch fences the write.
                let SharePartitionKey { group, partition } = &self.key;
                let has_members = || groups::has_share_members(shard, group, partition.topic);
                if !persister::retry(shard, has_members).await? {
                    tracing::debug!(group = self.key.group.to_string(), partition = %self.key.partition,
                        "share group has no members for the topic; its start offset is not initialized");
                    // Clients retry after this error, and join again with their next heartbeat.
                    return Err(ErrorCode::NotLeaderOrFollower);
                }
                let start = self.first_offset(&self.settings(shard).reset, shard).await?;
                Window::restore(&ShareSnapshot { start, ..Default::default() })
            }
        };
        let epoch_end = async |epoch| {
            let Some(epoch) = LeaderEpoch::new(epoch) else { return Ok(None) };
            let found = self.partition.cached_epoch_end(shard, epoch).await?;
            Ok(found.map(|(epoch, end)| (epoch.get(), end.get())))
        };
        let end = async {
            let own = self.epoch_history.borrow().clone();
            self.epoch_history.replace(epochs::extend(own, &epoch_history, epoch_end).await?);
            epochs::divergence_offset(&epoch_history, epoch_end).await
        };
        let end = shard.world.timeout(LOG_WAIT_MAX, end).await;
        let end = end.map_err(|_elapsed| ErrorCode::NotLeaderOrFollower)??;
        if self.partition.has_resigned() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        // Discard the state of lost records now: the share coordinator lets only the first write
        // after a read make finished records deliverable again.
        let log = &self.partition.log;
        let end = end.unwrap_or_else(|| log.log_end_offset().get());
        let rewound = super::mirrored::position_max(shard, self.partition.id, &epoch_history);
        let end = end.min(rewound.unwrap_or(end));
        let start = tiered::log_start(shard, log);
        window.clamp_to_log(start, end.max(start));
        self.write(shard, window.snapshot()).await?;
        self.written.set(window.changes());
        Ok(window)
    }

    async fn write(&self, shard: &Rc<Shard>, snapshot: ShareSnapshot) -> Result<(), ErrorCode> {
        let write = StateWrite {
            leader_epoch: self.partition.epoch().get(),
            state_epoch: self.state_epoch.get(),
            snapshot,
            // A mirror's log gains the epochs of its source under one leader.
            epoch_history: match self.partition.mirror().is_some() && !self.partition.has_resigned()
            {
                true => epochs::history_of(&self.partition),
                false => self.epoch_history.borrow().clone(),
            },
        };
        persister::write(shard, &self.key, write).await
    }

    /// Returns the start offset for a group that has never consumed the partition.
    async fn first_offset(&self, reset: &OffsetReset, shard: &Shard) -> Result<i64, ErrorCode> {
        let (log_start, end) =
            (tiered::log_start(shard, &self.partition.log), self.partition.high_watermark());
        match reset {
            OffsetReset::Earliest => Ok(log_start),
            _ if super::mirrored::may_lack_start(shard, self.partition.id) => Ok(log_start),
            OffsetReset::Latest => Ok(end),
            OffsetReset::ByDuration(back_ms) => {
                let from_ms = shard.world.wall_ms().saturating_sub(*back_ms);
                let found = self.partition.offset_for_time(shard, from_ms).await?;
                Ok(found.map_or(end, |(offset, _)| offset.get().min(end)))
            }
        }
    }

    /// Returns the group's current settings.
    pub(crate) fn settings(&self, shard: &Shard) -> Rc<GroupSettings> {
        shard.shares.settings_of(shard, &self.key.group)
    }

    /// Whether the share-partition can serve requests. If not, the next request replaces it.
    pub(crate) fn is_active(&self) -> bool {
        !matches!(*self.phase.borrow(), Phase::Failed(_)) && self.partition.serves_clients()
    }

    /// Whether its state is loaded and it goes on.
    pub(super) fn is_loaded(&self) -> bool {
        matches!(*self.phase.borrow(), Phase::Serving(_)) && self.partition.serves_clients()
    }

    /// Waits until the state is loaded.
    ///
    /// # Errors
    /// Loading failed, or a later write did.
    pub(crate) async fn until_loaded(&self) -> Result<(), ErrorCode> {
        loop {
            let changed = self.changed.notified();
            match &*self.phase.borrow() {
                Phase::Loading => {}
                Phase::Serving(_) => return Ok(()),
                Phase::Failed(code) => return Err(client_error(*code)),
            }
            changed.await;
        }
    }

    /// Runs `work` on the window, then updates the timer, wakes waiters and writes any change
    /// immediately.
    ///
    /// # Errors
    /// The share-partition is still loading or has failed.
    pub(crate) fn update<T>(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        work: impl FnOnce(&mut Window) -> T,
    ) -> Result<T, ErrorCode> {
        let before = self.changes();
        let output = self.update_lazily(shard, work)?;
        if self.changes() != before {
            self.request_flush(self.changes());
        }
        Ok(output)
    }

    /// Like [`Self::update`], but changes are written within [`LINGER`] or when a flush is
    /// requested.
    fn update_lazily<T>(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        work: impl FnOnce(&mut Window) -> T,
    ) -> Result<T, ErrorCode> {
        let (output, availability_changed, changes) = {
            let mut phase = self.phase.borrow_mut();
            let window = match &mut *phase {
                Phase::Serving(window) => window,
                Phase::Loading => return Err(ErrorCode::CoordinatorNotAvailable),
                Phase::Failed(code) => return Err(client_error(*code)),
            };
            let before = window.availability_version();
            let output = work(window);
            let mut timer = self.timer.get();
            shard.shares.timers.set(&self.key, &mut timer, window.wake_at());
            self.timer.set(timer);
            (output, window.availability_version() != before, window.changes())
        };
        if availability_changed {
            self.changed.notify_all();
        }
        if changes > self.written.get() && !self.is_writing.replace(true) {
            let (this, task_shard) = (Rc::clone(self), Rc::clone(shard));
            shard
                .world
                .spawn(TaskClass::Serve, async move { this.write_changes(&task_shard).await });
        }
        Ok(output)
    }

    /// Returns the number of the window's last change.
    pub(super) fn changes(&self) -> u64 {
        self.inspect(Window::changes).unwrap_or(0)
    }

    /// Requests that all changes up to `change` be written without lingering.
    pub(super) fn request_flush(&self, change: u64) {
        if change > self.flush_target.get() {
            self.flush_target.set(change);
            self.flush_requested.notify_all();
        }
    }

    /// Writes snapshots until every change is persisted.
    async fn write_changes(self: &Rc<Self>, shard: &Rc<Shard>) {
        while self.changes() > self.written.get() {
            if self.flush_target.get() <= self.written.get() {
                let flush_wanted = async {
                    while self.flush_target.get() <= self.written.get() {
                        self.flush_requested.notified().await;
                    }
                };
                let _outcome = shard.world.timeout(LINGER, flush_wanted).await;
            }
            let Some((changes, snapshot)) = self.inspect(|it| (it.changes(), it.snapshot())) else {
                break;
            };
            shard.metrics.add(Count::ShareStateWrites, 1);
            match self.write(shard, snapshot).await {
                Ok(()) => self.written.set(changes),
                Err(code) => {
                    tracing::warn!(group = self.key.group.to_string(), partition = %self.key.partition, %code,
                        "failed to write share-partition state; it will be reloaded");
                    *self.phase.borrow_mut() = Phase::Failed(code);
                }
            }
            self.changed.notify_all();
        }
        self.is_writing.set(false);
        shard.shares.evict_if_idle(self);
    }

    /// Waits until all changes made so far are persisted.
    ///
    /// # Errors
    /// The write failed, so unpersisted acknowledgements are lost.
    pub(crate) async fn until_written(&self) -> Result<(), ErrorCode> {
        if let Phase::Failed(code) = &*self.phase.borrow() {
            return Err(client_error(*code));
        }
        self.until_written_to(self.changes()).await
    }

    /// Waits until all changes up to `change` are persisted.
    ///
    /// # Errors
    /// See [`Self::until_written`].
    pub(super) async fn until_written_to(&self, change: u64) -> Result<(), ErrorCode> {
        self.request_flush(change);
        loop {
            let changed = self.changed.notified();
            if self.written.get() >= change {
                return Ok(());
            }
            if let Phase::Failed(code) = &*self.phase.borrow() {
                return Err(client_error(*code));
            }
            changed.await;
        }
    }

    /// Applies a member's acknowledgements. The caller must request a flush if it needs them
    /// written immediately.
    ///
    /// # Errors
    /// The share-partition is not serving, or an acknowledgement is invalid. None is applied.
    pub(crate) fn acknowledge(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        member: &str,
        batches: &[AcknowledgementBatch],
    ) -> Result<(), AcknowledgeError> {
        let (now, settings) = (shard.world.now(), self.settings(shard));
        let work = |it: &mut Window| it.acknowledge(now, member, batches, &settings.window_config);
        let done = self.update_lazily(shard, work)??;
        let Acknowledged { accepted, released, rejected } = done;
        shard.metrics.add(Count::ShareAccepted, accepted);
        shard.metrics.add(Count::ShareReleased, released);
        shard.metrics.add(Count::ShareRejected, rejected);
        self.archive_soon(shard);
        Ok(())
    }

    /// Registers a fetching member. For a new member, rewrites the share state to check that it is
    /// still current: the write fails if an operator has reset or deleted the state meanwhile.
    /// Returns whether the caller must wait for that write.
    pub(crate) fn register(self: &Rc<Self>, shard: &Rc<Shard>, member: &Arc<str>) -> bool {
        let is_new = !self.readers.borrow().has(member);
        self.readers.borrow_mut().enter(shard.world.now(), member);
        is_new && self.update(shard, Window::force_write).is_ok()
    }

    /// Releases the acquired records of a member whose session has ended.
    pub(crate) fn leave(self: &Rc<Self>, shard: &Rc<Shard>, member: &str) {
        self.readers.borrow_mut().leave(member);
        let settings = self.settings(shard);
        // A share-partition that is not serving has no acquired records.
        let now = shard.world.now();
        let _released =
            self.update(shard, |window| window.leave(now, member, &settings.window_config));
        self.archive_soon(shard);
    }

    /// Whether the share-partition has no members and nothing left to write; loading ends with a
    /// write. Redelivery backoffs are not persisted, so they also keep it open; otherwise a
    /// consumer that crashes on a record would get it again immediately.
    pub(crate) fn is_idle(&self) -> bool {
        self.readers.borrow().is_empty()
            && !matches!(*self.phase.borrow(), Phase::Loading)
            && !self.is_writing.get()
            && !self.is_archiving.get()
            && self.inspect(Window::has_redelivery_backoff) != Some(true)
    }

    /// Handles the timer: expires acquisition locks and redelivery backoffs.
    pub(crate) fn wake(self: &Rc<Self>, shard: &Rc<Shard>) {
        self.timer.set(Timer::NONE);
        let (now, settings) = (shard.world.now(), self.settings(shard));
        let expired =
            self.update(shard, |window| window.tick(now, &settings.window_config)).unwrap_or(0);
        shard.metrics.add(Count::ShareTimedOut, u64::try_from(expired).unwrap_or(0));
        self.archive_soon(shard);
        shard.shares.evict_if_idle(self);
    }

    /// Completes when the phase changes, a write completes, or more records may be available.
    pub(super) async fn on_change(&self) {
        self.changed.notified().await;
    }

    /// Returns the end offset visible to members: the last stable offset for `read_committed`,
    /// otherwise the high watermark.
    pub(super) fn end(&self, settings: &GroupSettings) -> i64 {
        match settings.read_committed {
            true => self.partition.last_stable_offset(),
            false => self.partition.high_watermark(),
        }
    }

    /// Whether the log has no more records to deliver, regardless of the window's capacity.
    pub(super) fn is_drained(&self, settings: &GroupSettings) -> bool {
        let next =
            self.inspect(|window| window.next_fetch_offset(&settings.window_config)).flatten();
        next.is_some_and(|next| next >= self.end(settings))
    }

    /// Waits until `holds` is true of the window, or the share-partition stops serving.
    pub(super) async fn until(&self, holds: impl Fn(&Window) -> bool) {
        while self.inspect(&holds) == Some(false) {
            self.changed.notified().await;
        }
    }

    /// Returns the in-flight statistics, or `None` if the share-partition is not serving.
    pub(crate) fn in_flight_stats(&self, shard: &Shard) -> Option<InFlightStats> {
        let (now, lock) = (shard.world.now(), self.settings(shard).window_config.lock_duration);
        let held_for = |until: Nanos| {
            let held = lock.saturating_sub(until.since(now));
            i64::try_from(held.as_millis()).unwrap_or(i64::MAX)
        };
        self.inspect(|window| InFlightStats {
            acquired: window.acquired(),
            acquired_for_ms: window.next_lock_expiry().map_or(-1, held_for),
            archiving: window
                .archiving_ranges()
                .iter()
                .map(|dead| dead.last - dead.first + 1)
                .sum(),
        })
    }

    /// Runs a read-only closure on the window, or returns `None` if the share-partition is not
    /// serving.
    pub(crate) fn inspect<T>(&self, inspect: impl FnOnce(&Window) -> T) -> Option<T> {
        match &*self.phase.borrow() {
            Phase::Serving(window) => Some(inspect(window)),
            Phase::Loading | Phase::Failed(_) => None,
        }
    }
}
