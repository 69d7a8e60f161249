//! [`Store`]: a shard's journal and the logs it owns.
//!
//! ```text
//! Log::append ──▶ pending groups ──▶ writer ──▶ journal file (O_DSYNC) ──▶ durable, waiters wake
//!     │            (store/gather)         └──▶ segment (large runs are written directly)
//!     └─▶ chunks ──▶ flusher ──▶ segment + index, synced ──▶ checkpoint, superblock ──▶ ring reuse
//! ```

pub(crate) mod background;
pub(crate) mod budget;
mod cache;
mod durable;
pub(crate) mod files;
pub(crate) mod flush;
pub(crate) mod gather;
mod init;
mod open;
mod pace;
mod prepare;
mod producers;
mod replay;
mod report;
mod reshard;
pub(crate) mod ring;
pub(crate) mod round;
mod save;
mod scan;
mod schedule;
pub(crate) mod scheduler;
mod space;
mod stats;
mod transfer;
mod writer;

pub use report::{DamagedRange, RecoveryReport, RecoveryRule};
pub use reshard::ReshardReport;
pub use space::WriteProgress;
pub use stats::StoreStats;
pub(crate) use stats::add as count;
pub use transfer::{DetachedLog, FilePart, LogFiles};

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use protocol::epoch::LeaderEpoch;
use protocol::ids::TopicPartition;
use runtime::recorder::Purpose;
use runtime::sync::{Notify, Semaphore};
use runtime::{Disk, Nanos, World};

use crate::config::{CompactionLimits, LogConfig, StoreConfig};
use crate::error::{FenceReason, Fenced, OpenError, StoreError};
use crate::journal::entry::Entry;
use crate::journal::superblock::Superblock;
use crate::log::Log;
use crate::log::state::{Lifecycle, LogState};
use crate::store::durable::InFlightGroup;
use crate::store::files::{OpenFiles, Paths};
use crate::store::gather::PendingGroups;
use crate::store::ring::Ring;
use crate::store::stats::Counters;

/// Identifies the journal group that contains a change. Tickets of a shard are totally ordered:
/// once a ticket is durable, all earlier tickets are durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Ticket(pub(crate) u64);

impl Ticket {
    /// The journal group's sequence number, by which the flight recorder finds the group.
    pub const fn sequence(self) -> u64 {
        self.0
    }
}

/// One shard's journal and logs. Clones share the store. Tied to one shard.
#[derive(Clone)]
pub struct Store(pub(crate) Rc<StoreInner>);

/// Identifies a cached chunk for eviction: (log id, segment base offset, start position).
pub(crate) type CachedChunk = (u32, i64, u32);

pub(crate) struct StoreInner {
    pub(crate) world: World,
    pub(crate) disk: Disk,
    pub(crate) config: StoreConfig,
    pub(crate) paths: Paths,
    pub(crate) journal: JournalState,
    pub(crate) durability: Durability,
    pub(crate) memory: Memory,
    pub(crate) health: Health,
    pub(crate) logs: RefCell<BTreeMap<TopicPartition, Log>>,
    /// All logs by id, including those being deleted.
    pub(crate) by_id: RefCell<BTreeMap<u32, Log>>,
    /// Partitions whose files are being removed.
    pub(crate) deleting: RefCell<BTreeSet<TopicPartition>>,
    /// Detached logs and unfinished copies. Their partitions are also in `deleting`.
    pub(crate) transfers: RefCell<BTreeMap<TopicPartition, Log>>,
    pub(crate) next_log: Cell<u32>,
    pub(crate) scheduler: scheduler::Scheduler,
    /// The time and the shard's busy time at the last check, and whether it was CPU bound.
    pub(crate) cpu_check: Cell<(Nanos, Duration, bool)>,
    pub(crate) files: OpenFiles,
    pub(crate) topic_dirs: RefCell<BTreeSet<[u8; 16]>>,
    /// Number of producer states over all logs.
    pub(crate) producers: Cell<usize>,
    /// How often `producers` exceeded its limit.
    pub(crate) producer_evictions: Cell<u64>,
    /// Producer state expires after this long without an append.
    pub(crate) producer_expiration_ms: Cell<i64>,
    pub(crate) compaction: crate::compact::CompactionState,
    pub(crate) retention: schedule::RetentionSchedule,
    pub(crate) counters: Counters,
}

/// The journal writer: the journal groups being collected or written, the journal files and the
/// superblock.
pub(crate) struct JournalState {
    pub(crate) pending_groups: RefCell<PendingGroups>,
    /// Journal groups being written, in sequence order.
    pub(crate) in_flight: RefCell<VecDeque<InFlightGroup>>,
    pub(crate) ring: RefCell<Ring>,
    pub(crate) pace: pace::FlushPacer,
    pub(crate) superblock: RefCell<Superblock>,
    /// Serializes superblock writes.
    pub(crate) superblock_lock: Semaphore,
    pub(crate) incarnation: Cell<u32>,
    /// A checkpoint is waiting for the journal groups below this sequence number, so those groups
    /// may use the last free journal file, which is otherwise reserved.
    pub(crate) reserved_below: Cell<u64>,
    pub(crate) growing: Cell<bool>,
    /// The writer is waiting for a free journal file.
    pub(crate) is_ring_full: Cell<bool>,
    pub(crate) marker_due: Cell<bool>,
    pub(crate) last_group_had_entries: Cell<bool>,
    pub(crate) wake_writer: Notify,
}

/// How much of the journal is durable, and the tasks that wait for more to become durable.
pub(crate) struct Durability {
    /// Every journal group up to this sequence is durable.
    pub(crate) durable_sequence: Cell<u64>,
    /// Every journal group that ends at or before this journal position is durable.
    pub(crate) durable_position: Cell<u64>,
    /// Write latency of the most recent journal group.
    pub(crate) last_group_latency: Cell<Duration>,
    /// Tasks that wait for a journal ticket, in ticket order.
    pub(crate) waiting: RefCell<VecDeque<(u64, Vec<std::task::Waker>)>>,
}

/// The log data held in memory, and the signals that drive flushing and backpressure.
pub(crate) struct Memory {
    /// Bytes that are not yet flushed to segments.
    pub(crate) unflushed: Cell<u64>,
    /// Total capacity of all cached chunks, in bytes.
    pub(crate) cached: Cell<u64>,
    pub(crate) cache_order: RefCell<VecDeque<CachedChunk>>,
    pub(crate) cache: cache::CacheState,
    /// Logs with unflushed data, as (journal file generation of the oldest unflushed byte, log id).
    pub(crate) dirty: RefCell<BTreeSet<(u64, u32)>>,
    pub(crate) reads: crate::log::disk::ReadCache,
    /// A full flush and checkpoint was requested.
    pub(crate) release_all: Cell<bool>,
    pub(crate) wake_flusher: Notify,
    /// Notified when memory, journal space or disk space becomes available.
    pub(crate) capacity_freed: Notify,
    pub(crate) io_progress: Notify,
    pub(crate) released: Notify,
}

/// Whether the store accepts writes: disk failure, full disk and shutdown.
pub(crate) struct Health {
    pub(crate) fence: RefCell<Option<FenceReason>>,
    /// Notified when the store is fenced.
    pub(crate) fencing: Notify,
    /// The last write failed because the file system was full.
    pub(crate) disk_full: Cell<bool>,
    /// See [`Store::set_out_of_space`].
    pub(crate) out_of_space: Cell<bool>,
    /// See [`Store::let_flushes_use_reserve`].
    pub(crate) flushes_use_reserve: Cell<bool>,
    /// [`Store::open`] has not returned yet.
    pub(crate) is_opening: Cell<bool>,
    /// How many tasks are waiting for the journal before they delete segments.
    pub(crate) trimming: Cell<usize>,
    pub(crate) closing: Cell<bool>,
    /// Set when the background tasks must exit.
    pub(crate) stopped: Cell<bool>,
    /// How often each recovery rule was applied since the store was opened.
    pub(crate) rules: Cell<[u32; RecoveryRule::ALL.len()]>,
}

impl Store {
    /// Opens a shard's store and recovers its journal. The store accepts appends once this returns.
    ///
    /// The directory must have a manifest; see [`crate::DataDir::open`].
    ///
    /// # Errors
    /// Fails if the configuration or the directory is invalid, or the journal cannot be recovered.
    /// Acknowledged data is never discarded to make the open succeed.
    pub async fn open(
        world: World,
        config: StoreConfig,
    ) -> Result<(Self, RecoveryReport), OpenError> {
        open::open(world, config).await
    }

    /// Creates a log that starts at offset 0, and waits until that is durable.
    ///
    /// # Errors
    /// Fails if the partition already has a log or files, or the store is fenced.
    pub async fn create(
        &self,
        partition: TopicPartition,
        config: LogConfig,
        epoch: LeaderEpoch,
    ) -> Result<Log, StoreError> {
        let log = self.begin_create(partition, config, epoch)?;
        self.durable(log.last_ticket()).await?;
        Ok(log)
    }

    /// Like [`Self::create`], without waiting, for creating many logs at once. The log is durable
    /// once its [`Log::last_ticket`] is.
    ///
    /// # Errors
    /// Fails if the partition already has a log or files, or the store is fenced.
    pub fn begin_create(
        &self,
        partition: TopicPartition,
        config: LogConfig,
        epoch: LeaderEpoch,
    ) -> Result<Log, StoreError> {
        let inner = &self.0;
        if inner.rejects_writes() {
            return Err(StoreError::Fenced);
        }
        if self.has_files_of(partition) {
            return Err(StoreError::Exists);
        }
        let id = inner.next_log.get();
        inner.next_log.set(id + 1);
        let mut state = LogState::new(id, partition, epoch.get(), 0);
        state.epochs.assign(epoch.get(), 0);
        let log = Log::new(inner, state, config);
        inner.logs.borrow_mut().insert(partition, log.clone());
        let replaced = inner.by_id.borrow_mut().insert(id, log.clone());
        assert!(replaced.is_none(), "{partition}: the journal would mix two logs with the id {id}");
        let entry = Entry::Create {
            log: id,
            topic: partition.topic.get(),
            partition: partition.index.get(),
            epoch: epoch.get(),
            first: 0,
        };
        inner.queue_entry(&log, &entry);
        Ok(log)
    }

    /// Deletes a log and waits until that is durable. Its files are removed in the background.
    ///
    /// # Errors
    /// Fails if there is no such log, or the store is fenced.
    pub async fn delete(&self, partition: TopicPartition) -> Result<(), StoreError> {
        let ticket = self.begin_delete(partition)?;
        Ok(self.durable(ticket).await?)
    }

    /// Like [`Self::delete`], without waiting. The log disappears immediately, and the deletion is
    /// durable once the journal ticket is. See also [`Self::has_files_of`].
    ///
    /// # Errors
    /// Fails if there is no such log, or the store is fenced.
    pub fn begin_delete(&self, partition: TopicPartition) -> Result<Ticket, StoreError> {
        self.remove(partition, false)
    }

    /// Removes a log but moves its directory to `.stray` for an operator to inspect (recovery rule
    /// R15 in `docs/internals/format.md`).
    ///
    /// # Errors
    /// Fails if there is no such log, or the store is fenced.
    pub async fn move_to_stray(&self, partition: TopicPartition) -> Result<(), StoreError> {
        // Only the files are kept, so flush the data that is still only in the journal.
        self.flush().await?;
        let ticket = self.remove(partition, true)?;
        Ok(self.durable(ticket).await?)
    }

    fn remove(&self, partition: TopicPartition, stray: bool) -> Result<Ticket, StoreError> {
        let inner = &self.0;
        if inner.rejects_writes() {
            return Err(StoreError::Fenced);
        }
        let log = inner.logs.borrow_mut().remove(&partition).ok_or(StoreError::NotFound)?;
        let lifecycle = if stray { Lifecycle::MovingToStray } else { Lifecycle::Deleting };
        debug_assert!(!log.is_being_deleted(), "{partition}: a deleted log was still listed");
        log.set_lifecycle(lifecycle);
        let is_first = inner.deleting.borrow_mut().insert(partition);
        debug_assert!(is_first, "{partition}: two logs shared a directory");
        let ticket = inner.queue_entry(&log, &Entry::Delete { log: log.id(), stray });
        let store = inner.clone();
        inner.world.spawn(runtime::TaskClass::Background, async move {
            // If the deletion does not become durable, the next start either recovers the log or
            // finishes deleting it.
            if store.durable(ticket.0).await.is_ok() {
                store.remove_files(log).await;
            }
        });
        Ok(ticket)
    }

    /// Whether this store has a log for the partition, or is still removing its files. All shards
    /// of a broker share the partition directories, so a partition must not be created on any shard
    /// while this is true on any shard.
    pub fn has_files_of(&self, partition: TopicPartition) -> bool {
        self.0.logs.borrow().contains_key(&partition)
            || self.0.deleting.borrow().contains(&partition)
    }

    /// The partitions whose files this store is still removing.
    pub fn deleting(&self) -> Vec<TopicPartition> {
        self.0.deleting.borrow().iter().copied().collect()
    }

    /// The log of a partition.
    pub fn log(&self, partition: TopicPartition) -> Option<Log> {
        self.0.logs.borrow().get(&partition).cloned()
    }

    /// All logs, ordered by partition.
    pub fn logs(&self) -> Vec<Log> {
        self.0.logs.borrow().values().cloned().collect()
    }

    /// Whether everything up to the journal ticket is durable.
    pub fn is_durable(&self, ticket: Ticket) -> bool {
        self.0.durability.durable_sequence.get() >= ticket.0
    }

    /// Waits until all changes up to the journal ticket are durable.
    ///
    /// # Errors
    /// Fails if the store is fenced or closed first. The changes may or may not be durable.
    pub async fn durable(&self, ticket: Ticket) -> Result<(), Fenced> {
        self.0.durable(ticket.0).await
    }

    /// The most recently issued journal ticket.
    pub fn newest_ticket(&self) -> Ticket {
        Ticket(self.0.journal.pending_groups.borrow().next_sequence - 1)
    }

    /// Why the store is fenced, or `None` if it is not.
    pub fn fenced(&self) -> Option<FenceReason> {
        self.0.health.fence.borrow().clone()
    }

    /// Fences the store if a failed sync elsewhere in the process has made its device unusable.
    /// Without this call, the store notices that only at its next write.
    pub fn check_device(&self) {
        let file = self.0.journal.ring.borrow().files.iter().flatten().next().cloned();
        if let Some(Err(error)) = file.map(|file| file.check_device()) {
            self.0.fence("use the device", error);
        }
    }

    /// Fences the store, because its directory has failed for `reason`.
    pub fn fence(&self, reason: &str) {
        self.0.fence("use the directory", io::Error::other(reason));
    }

    /// Waits until the store is fenced by a disk failure.
    pub async fn until_fenced(&self) -> FenceReason {
        loop {
            let fencing = self.0.health.fencing.notified();
            if let Some(reason) = self.fenced() {
                return reason;
            }
            fencing.await;
        }
    }

    /// Backpressure: waits while too much data is unflushed or the file system is full. If the
    /// caller then appends one request's batches without yielding, they are not rejected as
    /// [`crate::AppendError::Full`].
    ///
    /// # Errors
    /// Fails if the store is fenced or closing.
    pub async fn wait_for_capacity(&self) -> Result<(), Fenced> {
        loop {
            let changed = self.0.memory.capacity_freed.notified();
            if self.0.rejects_writes() {
                return Err(Fenced);
            }
            if self.0.has_capacity() {
                return Ok(());
            }
            changed.await;
        }
    }

    /// Whether an append can proceed without [`Self::wait_for_capacity`].
    pub fn has_capacity(&self) -> bool {
        self.0.has_capacity()
    }

    /// Whether appends are rejected because the file system is full, as opposed to the disk being
    /// too slow.
    pub fn is_disk_full(&self) -> bool {
        self.0.is_disk_full()
    }

    /// Writes all pending journal groups and a clean shutdown marker, and stops the store.
    ///
    /// # Errors
    /// Fails if the store is fenced. The next start is then an unclean one.
    pub async fn close(&self) -> Result<(), Fenced> {
        let inner = &self.0;
        inner.health.closing.set(true);
        inner.memory.capacity_freed.notify_all();
        let outcome = if inner.health.fence.borrow().is_some() {
            Err(Fenced)
        } else {
            inner.logs.borrow().values().for_each(|log| log.save_high_watermark(inner));
            let sequence = {
                let mut gathers = inner.journal.pending_groups.borrow_mut();
                gathers.close_group();
                let sequence = gathers.next_sequence;
                let mut entry = Vec::new();
                Entry::CleanShutdown { sequence }.encode(&mut entry);
                let ticket = gathers.add_entry(inner.config.tuning.group_bytes, entry);
                gathers.close_group();
                ticket
            };
            inner.journal.wake_writer.notify_one();
            inner.durable(sequence).await
        };
        inner.stop();
        outcome
    }

    /// How often each recovery rule was applied, during and since recovery, in the order of
    /// [`RecoveryRule::ALL`].
    pub fn rules(&self) -> [u32; RecoveryRule::ALL.len()] {
        self.0.health.rules.get()
    }

    /// The model of the device that holds this store.
    pub fn device(&self) -> &crate::Device {
        &self.0.config.device
    }

    /// The store's counters and gauges.
    pub fn stats(&self) -> StoreStats {
        self.0.stats()
    }

    /// Runs periodic maintenance: rolls old segments, deletes segments below the log start offset
    /// and expires producers. Applies time and size retention at its own interval, or sooner when
    /// the disk is filling up. Call it every few seconds; it yields between logs.
    ///
    /// # Errors
    /// Fails if the store is fenced or closing.
    pub async fn tick(&self, now_ms: i64) -> Result<(), Fenced> {
        self.0.world.recorder().set_purpose(Purpose::Retention);
        self.0.tick(now_ms).await
    }

    /// Changes the compaction limits. A running compaction pass keeps its current key map.
    pub fn limit_compaction(&self, limits: CompactionLimits) {
        self.0.compaction.limits.set(limits);
    }

    /// Compacts the log that most needs it, and returns whether a pass completed. If so, call it
    /// again immediately; otherwise wait first. Run it as a background task: it works in small
    /// steps and pauses while clients append. A concurrent call does nothing.
    ///
    /// # Errors
    /// Fails if the store is fenced or closing.
    pub async fn compact(&self, now_ms: i64) -> Result<bool, Fenced> {
        self.0.world.recorder().set_purpose(Purpose::Compaction);
        self.0.compact(now_ms).await
    }

    /// Flushes all logs to their segments and takes a checkpoint.
    ///
    /// # Errors
    /// Fails if the store is fenced or stopped.
    pub async fn flush(&self) -> Result<(), Fenced> {
        self.0.flush_all().await
    }
}

impl StoreInner {
    /// Whether the store is closing or fenced.
    pub(crate) fn rejects_writes(&self) -> bool {
        self.health.closing.get() || self.health.fence.borrow().is_some()
    }

    /// Whether appends can proceed without backpressure.
    pub(crate) fn has_capacity(&self) -> bool {
        self.memory.unflushed.get() < self.config.unflushed_bytes && !self.is_disk_full()
    }

    /// Whether appends are rejected. Callers that wait for capacity exceed the soft limit by at
    /// most one request; this hard limit applies to callers that cannot wait, and to a full disk.
    pub(crate) fn is_full(&self) -> bool {
        let limit = self.config.unflushed_bytes.saturating_add(self.config.request_bytes);
        self.memory.unflushed.get() >= limit || self.is_disk_full()
    }

    /// Queues a journal entry for a log and returns its ticket.
    pub(crate) fn queue_entry(&self, log: &Log, entry: &Entry<'_>) -> Ticket {
        let mut bytes = Vec::new();
        entry.encode(&mut bytes);
        let sequence = self
            .journal
            .pending_groups
            .borrow_mut()
            .add_entry(self.config.tuning.group_bytes, bytes);
        log.entry_queued(sequence);
        self.journal.wake_writer.notify_one();
        Ticket(sequence)
    }

    /// Fences the store after a disk failure: rejects all further writes and wakes all waiters.
    pub(crate) fn fence(&self, what: &'static str, error: io::Error) {
        if self.health.fence.borrow().is_some() {
            return;
        }
        tracing::error!(%error, what, "log directory fenced after a disk failure; rejecting all writes");
        *self.health.fence.borrow_mut() = Some(FenceReason { what, error: Rc::new(error) });
        self.health.fencing.notify_all();
        self.wake_all();
    }

    /// Stops the background tasks and wakes all waiters.
    pub(crate) fn stop(&self) {
        self.health.stopped.set(true);
        self.wake_all();
    }

    /// Whether the store is stopped or fenced, so that background tasks must exit.
    pub(crate) fn is_stopped(&self) -> bool {
        self.health.stopped.get() || self.health.fence.borrow().is_some()
    }

    fn wake_all(&self) {
        let waiting = std::mem::take(&mut *self.durability.waiting.borrow_mut());
        for (_, wakers) in waiting {
            wakers.into_iter().for_each(std::task::Waker::wake);
        }
        self.journal.wake_writer.notify_one();
        self.memory.wake_flusher.notify_one();
        self.memory.capacity_freed.notify_all();
        self.memory.io_progress.notify_all();
        self.memory.released.notify_all();
        let logs: Vec<_> = self.by_id.borrow().values().cloned().collect();
        for log in logs {
            log.wake();
        }
    }

    pub(crate) fn sub_unflushed(&self, bytes: u32) {
        self.memory.unflushed.set(self.memory.unflushed.get().saturating_sub(u64::from(bytes)));
        if bytes > 0 && self.memory.capacity_freed.waiting() > 0 && self.has_capacity() {
            self.memory.capacity_freed.notify_all();
        }
        self.flush_if_full();
    }
}

impl Drop for StoreInner {
    fn drop(&mut self) {
        self.health.stopped.set(true);
    }
}

#[cfg(test)]
mod tests;
