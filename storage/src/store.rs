//! A shard's store: its journal, and the logs it owns.
//!
//! ```text
//! Log::append ──▶ gathers ──▶ writer ──▶ ring file (O_DSYNC) ──▶ durable, tickets wake
//!     │            (store/gather)  └──▶ segment, the direct way
//!     └─▶ chunks ──▶ flusher ──▶ segment + index, synced ──▶ checkpoint, superblock ──▶ ring file free
//! ```

pub(crate) mod background;
mod catch_up;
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
mod stats;
mod writer;

pub use report::{DamagedRange, RecoveryReport, Rule};
pub use reshard::Resharded;
pub use stats::StoreStats;
pub(crate) use stats::add as count;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use protocol::epoch::LeaderEpoch;
use protocol::ids::TopicPartition;
use runtime::sync::{Notify, Semaphore};
use runtime::{Disk, World};

use crate::config::{CompactionLimits, LogConfig, StoreConfig};
use crate::error::{FenceReason, Fenced, OpenError, StoreError};
use crate::journal::entry::Entry;
use crate::journal::superblock::Superblock;
use crate::log::Log;
use crate::log::state::{Lifecycle, LogState};
use crate::store::durable::Flying;
use crate::store::files::{OpenFiles, Paths};
use crate::store::gather::Gathers;
use crate::store::ring::Ring;
use crate::store::stats::Counters;

/// A place in a shard's journal. Tickets are totally ordered per shard: what waits for the largest
/// waits for all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Ticket(pub(crate) u64);

/// One shard's journal and logs. Clones share it. Belongs to one shard.
#[derive(Clone)]
pub struct Store(pub(crate) Rc<Inner>);

/// A chunk that may leave memory: log, segment base, where it starts.
pub(crate) type CachedChunk = (u32, i64, u32);

pub(crate) struct Inner {
    pub(crate) world: World,
    pub(crate) disk: Disk,
    pub(crate) config: StoreConfig,
    pub(crate) paths: Paths,
    pub(crate) journal: JournalState,
    pub(crate) durability: Durability,
    pub(crate) memory: Memory,
    pub(crate) health: Health,
    pub(crate) logs: RefCell<BTreeMap<TopicPartition, Log>>,
    /// Also those being deleted.
    pub(crate) by_id: RefCell<BTreeMap<u32, Log>>,
    /// Partitions whose files are being removed.
    pub(crate) going: RefCell<BTreeSet<TopicPartition>>,
    pub(crate) next_log: Cell<u32>,
    pub(crate) catch_up: catch_up::CatchUp,
    pub(crate) files: OpenFiles,
    pub(crate) topic_dirs: RefCell<BTreeSet<[u8; 16]>>,
    /// Idempotent producers that all logs together remember.
    pub(crate) producers: Cell<usize>,
    /// One that was silent for longer is forgotten.
    pub(crate) producer_silence_max_ms: Cell<i64>,
    pub(crate) compaction: crate::compact::Progress,
    pub(crate) retention: schedule::Schedule,
    pub(crate) counters: Counters,
}

/// The journal writer: the groups being collected or written, the ring files and the superblock.
pub(crate) struct JournalState {
    pub(crate) gathers: RefCell<Gathers>,
    /// Groups being written, in order.
    pub(crate) flight: RefCell<VecDeque<Flying>>,
    pub(crate) ring: RefCell<Ring>,
    pub(crate) pace: pace::Pace,
    pub(crate) superblock: RefCell<Superblock>,
    /// Of those who write it, one at a time.
    pub(crate) superblock_turn: Semaphore,
    pub(crate) incarnation: Cell<u32>,
    /// A checkpoint waits for groups below this: they may use the last free file.
    pub(crate) reserved_below: Cell<u64>,
    pub(crate) growing: Cell<bool>,
    pub(crate) marker_due: Cell<bool>,
    pub(crate) last_group_said_something: Cell<bool>,
    pub(crate) wake_writer: Notify,
}

/// How much of the journal is durable, and the tasks that wait for more.
pub(crate) struct Durability {
    /// Every group up to this sequence is durable.
    pub(crate) durable_sequence: Cell<u64>,
    /// Every group that ends here or before is durable.
    pub(crate) durable_position: Cell<u64>,
    /// How long the last group took to the disk.
    pub(crate) group_took: Cell<Duration>,
    /// Tasks that wait for a ticket, in order of tickets.
    pub(crate) waiting: RefCell<VecDeque<(u64, Vec<std::task::Waker>)>>,
}

/// The log data held in memory, and the signals that drive flushing and backpressure.
pub(crate) struct Memory {
    /// Bytes in memory and journal only.
    pub(crate) unflushed: Cell<u64>,
    /// Capacity of all chunks of logs.
    pub(crate) cached: Cell<u64>,
    pub(crate) cache_order: RefCell<VecDeque<CachedChunk>>,
    /// Logs with bytes that are not flushed, by the ring generation of the oldest.
    pub(crate) dirty: RefCell<BTreeSet<(u64, u32)>>,
    pub(crate) reads: crate::log::disk::ReadCache,
    /// Everything is to be flushed and checkpointed.
    pub(crate) release_all: Cell<bool>,
    pub(crate) wake_flusher: Notify,
    /// Room in memory, in the ring, or a group came back.
    pub(crate) room: Notify,
    pub(crate) landed: Notify,
    pub(crate) released: Notify,
}

/// Whether the store accepts writes: disk failure, full disk and shutdown.
pub(crate) struct Health {
    pub(crate) fence: RefCell<Option<FenceReason>>,
    /// The disk failed.
    pub(crate) fencing: Notify,
    /// The file system had no room at the last attempt.
    pub(crate) disk_full: Cell<bool>,
    pub(crate) closing: Cell<bool>,
    /// Background tasks end.
    pub(crate) stopped: Cell<bool>,
    /// Rules applied since the start.
    pub(crate) rules: Cell<[u32; Rule::ALL.len()]>,
}

impl Store {
    /// Opens a shard's store: recovers the journal, and is ready to append when it returns.
    ///
    /// The directory must have a manifest: see [`crate::DataDir::open`].
    ///
    /// # Errors
    /// The directory is not fit or the journal cannot be recovered. Nothing acknowledged is
    /// dropped to open it.
    pub async fn open(
        world: World,
        config: StoreConfig,
    ) -> Result<(Self, RecoveryReport), OpenError> {
        open::open(world, config).await
    }

    /// Creates a log whose first offset is 0; durable when it returns.
    ///
    /// # Errors
    /// It exists, or the directory is fenced.
    pub async fn create(
        &self,
        partition: TopicPartition,
        config: LogConfig,
        epoch: LeaderEpoch,
    ) -> Result<Log, StoreError> {
        let log = self.create_soon(partition, config, epoch)?;
        self.durable(log.last_ticket()).await?;
        Ok(log)
    }

    /// Creates a log; it is durable when its [`Log::last_ticket`] is. For many at once.
    ///
    /// # Errors
    /// It exists, or the directory is fenced.
    pub fn create_soon(
        &self,
        partition: TopicPartition,
        config: LogConfig,
        epoch: LeaderEpoch,
    ) -> Result<Log, StoreError> {
        let inner = &self.0;
        if inner.refuses() {
            return Err(StoreError::Fenced);
        }
        if self.has_files_of(partition) {
            return Err(StoreError::Exists);
        }
        let id = inner.next_log.get();
        inner.next_log.set(id + 1);
        let mut state = LogState::new(id, partition, epoch.get(), 0);
        state.epochs.note(epoch.get(), 0);
        let log = Log::new(inner, state, config);
        inner.logs.borrow_mut().insert(partition, log.clone());
        inner.by_id.borrow_mut().insert(id, log.clone());
        let entry = Entry::Create {
            log: id,
            topic: partition.topic.get(),
            partition: partition.index.get(),
            epoch: epoch.get(),
            first: 0,
        };
        inner.say(&log, &entry);
        Ok(log)
    }

    /// Deletes a log; it is gone for good when this returns, its files soon after.
    ///
    /// # Errors
    /// There is no such log, or the directory is fenced.
    pub async fn delete(&self, partition: TopicPartition) -> Result<(), StoreError> {
        let ticket = self.delete_soon(partition)?;
        Ok(self.durable(ticket).await?)
    }

    /// Deletes a log; it is gone at once, and for good when the ticket is durable. See [`Self::has_files_of`].
    ///
    /// # Errors
    /// There is no such log, or the directory is fenced.
    pub fn delete_soon(&self, partition: TopicPartition) -> Result<Ticket, StoreError> {
        self.remove(partition, false)
    }

    /// Takes a log away but keeps its directory in `.stray`, for an operator to look at (R15).
    ///
    /// # Errors
    /// There is no such log, or the directory is fenced.
    pub async fn stray(&self, partition: TopicPartition) -> Result<(), StoreError> {
        // What is kept are files, and they must have what only the journal had.
        self.flush().await?;
        let ticket = self.remove(partition, true)?;
        Ok(self.durable(ticket).await?)
    }

    fn remove(&self, partition: TopicPartition, stray: bool) -> Result<Ticket, StoreError> {
        let inner = &self.0;
        if inner.refuses() {
            return Err(StoreError::Fenced);
        }
        let log = inner.logs.borrow_mut().remove(&partition).ok_or(StoreError::NotFound)?;
        let lifecycle = if stray { Lifecycle::Straying } else { Lifecycle::Deleting };
        log.set_lifecycle(lifecycle);
        inner.going.borrow_mut().insert(partition);
        let ticket = inner.say(&log, &Entry::Delete { log: log.id(), stray });
        let keeper = inner.clone();
        inner.world.spawn(runtime::TaskClass::Background, async move {
            // If it does not become durable the next start finds the log, or removes it.
            if keeper.durable(ticket.0).await.is_ok() {
                keeper.remove_files(log).await;
            }
        });
        Ok(ticket)
    }

    /// Whether a partition has a log here, or had one whose files are not removed yet. The shards of a broker share the
    /// directories of partitions: until none of them says so the partition must not be created on any.
    pub fn has_files_of(&self, partition: TopicPartition) -> bool {
        self.0.logs.borrow().contains_key(&partition) || self.0.going.borrow().contains(&partition)
    }

    /// The log of a partition.
    pub fn log(&self, partition: TopicPartition) -> Option<Log> {
        self.0.logs.borrow().get(&partition).cloned()
    }

    /// All logs, in order of their partitions.
    pub fn logs(&self) -> Vec<Log> {
        self.0.logs.borrow().values().cloned().collect()
    }

    /// Whether everything up to the ticket is durable.
    pub fn is_durable(&self, ticket: Ticket) -> bool {
        self.0.durability.durable_sequence.get() >= ticket.0
    }

    /// Waits until everything up to the ticket is durable.
    ///
    /// # Errors
    /// The directory is fenced: whether it is durable is not known and never will be.
    pub async fn durable(&self, ticket: Ticket) -> Result<(), Fenced> {
        self.0.durable(ticket.0).await
    }

    /// The newest ticket given out.
    pub fn newest_ticket(&self) -> Ticket {
        Ticket(self.0.journal.gathers.borrow().next_sequence - 1)
    }

    /// Why the store takes nothing more, if it does not.
    pub fn fenced(&self) -> Option<FenceReason> {
        self.0.health.fence.borrow().clone()
    }

    /// Waits until the store takes nothing more because its disk failed.
    pub async fn until_fenced(&self) -> FenceReason {
        loop {
            let fencing = self.0.health.fencing.notified();
            if let Some(reason) = self.fenced() {
                return reason;
            }
            fencing.await;
        }
    }

    /// Waits while more is in memory than there should be, or the file system is full. Whoever
    /// appends after this in the same turn, one request's batches, is not refused for want of room.
    ///
    /// # Errors
    /// The directory is fenced.
    pub async fn room(&self) -> Result<(), Fenced> {
        loop {
            let changed = self.0.memory.room.notified();
            if self.0.refuses() {
                return Err(Fenced);
            }
            if self.0.has_room() {
                return Ok(());
            }
            changed.await;
        }
    }

    /// Whether appends are refused because the file system is full, not because the disk is slower
    /// than they are.
    pub fn is_disk_full(&self) -> bool {
        self.0.health.disk_full.get()
    }

    /// Writes everything out, says that it did, and stops. The next start finds a clean mark.
    ///
    /// # Errors
    /// The directory is fenced; then the next start is an unclean one.
    pub async fn close(&self) -> Result<(), Fenced> {
        let inner = &self.0;
        inner.health.closing.set(true);
        inner.memory.room.notify_all();
        let outcome = if inner.health.fence.borrow().is_some() {
            Err(Fenced)
        } else {
            let sequence = {
                let mut gathers = inner.journal.gathers.borrow_mut();
                gathers.cut();
                let sequence = gathers.next_sequence;
                let mut entry = Vec::new();
                Entry::CleanShutdown { sequence }.encode(&mut entry);
                let given = gathers.add_entry(inner.config.tuning.group_bytes, entry);
                gathers.cut();
                given
            };
            inner.journal.wake_writer.notify_one();
            inner.durable(sequence).await
        };
        inner.stop();
        outcome
    }

    /// How often each recovery rule was applied, at the start and since, in the order of
    /// [`Rule::ALL`].
    pub fn rules(&self) -> [u32; Rule::ALL.len()] {
        self.0.health.rules.get()
    }

    /// What the store did so far.
    pub fn stats(&self) -> StoreStats {
        self.0.stats()
    }

    /// The time passes: closes segments that are old, removes those below the log start, forgets
    /// producers; and removes what retention lets go, at its own interval or when the disk fills up. Call it
    /// every few seconds; it hands over in between.
    ///
    /// # Errors
    /// The directory is fenced.
    pub async fn tick(&self, now_ms: i64) -> Result<(), Fenced> {
        self.0.tick(now_ms).await
    }

    /// Changes what compaction may use. A pass that runs keeps the memory it has.
    pub fn limit_compaction(&self, limits: CompactionLimits) {
        self.0.compaction.limits.set(limits);
    }

    /// Compacts the log that needs it most, if one does; returns whether one did. Call it again at
    /// once if so, and else after a while. It works in small pieces and rests while there are
    /// appends; run it as a background task. While one call runs, another one does nothing.
    ///
    /// # Errors
    /// The directory is fenced.
    pub async fn compact(&self, now_ms: i64) -> Result<bool, Fenced> {
        self.0.compact(now_ms).await
    }

    /// Writes all bytes to the segments and takes a checkpoint, as before a file of the ring is
    /// used again.
    ///
    /// # Errors
    /// The directory is fenced.
    pub async fn flush(&self) -> Result<(), Fenced> {
        self.0.flush_all().await
    }
}

impl Inner {
    /// Nothing more is taken.
    pub(crate) fn refuses(&self) -> bool {
        self.health.closing.get() || self.health.fence.borrow().is_some()
    }

    /// Whether appends need not wait.
    pub(crate) fn has_room(&self) -> bool {
        self.memory.unflushed.get() < self.config.unflushed_bytes && !self.health.disk_full.get()
    }

    /// Whether an append is refused. Those who wait for room first go beyond the limit by what one
    /// of them brings; this is for those who cannot wait, and for a disk that lets nobody in.
    pub(crate) fn is_full(&self) -> bool {
        let limit = self.config.unflushed_bytes.saturating_add(self.config.request_bytes);
        self.memory.unflushed.get() >= limit || self.health.disk_full.get()
    }

    /// Adds an entry for a log; returns its ticket.
    pub(crate) fn say(&self, log: &Log, entry: &Entry<'_>) -> Ticket {
        let mut bytes = Vec::new();
        entry.encode(&mut bytes);
        let sequence =
            self.journal.gathers.borrow_mut().add_entry(self.config.tuning.group_bytes, bytes);
        log.said(sequence);
        self.journal.wake_writer.notify_one();
        Ticket(sequence)
    }

    /// The disk failed: nothing more is believed of it, everybody who waits is told.
    pub(crate) fn fence(&self, what: &'static str, error: io::Error) {
        if self.health.fence.borrow().is_some() {
            return;
        }
        tracing::error!(%error, what, "log directory fenced");
        *self.health.fence.borrow_mut() = Some(FenceReason { what, error: Rc::new(error) });
        self.health.fencing.notify_all();
        self.wake_everyone();
    }

    /// Background tasks end; whoever waits is woken.
    pub(crate) fn stop(&self) {
        self.health.stopped.set(true);
        self.wake_everyone();
    }

    /// Whether background tasks should end.
    pub(crate) fn ends(&self) -> bool {
        self.health.stopped.get() || self.health.fence.borrow().is_some()
    }

    fn wake_everyone(&self) {
        let waiting = std::mem::take(&mut *self.durability.waiting.borrow_mut());
        for (_, wakers) in waiting {
            wakers.into_iter().for_each(std::task::Waker::wake);
        }
        self.journal.wake_writer.notify_one();
        self.memory.wake_flusher.notify_one();
        self.memory.room.notify_all();
        self.memory.landed.notify_all();
        self.memory.released.notify_all();
        let logs: Vec<_> = self.by_id.borrow().values().cloned().collect();
        for log in logs {
            log.wake();
        }
    }

    pub(crate) fn sub_unflushed(&self, bytes: u32) {
        self.memory.unflushed.set(self.memory.unflushed.get().saturating_sub(u64::from(bytes)));
        if bytes > 0 && self.memory.room.waiting() > 0 && self.has_room() {
            self.memory.room.notify_all();
        }
        self.flush_if_full();
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.health.stopped.set(true);
    }
}

#[cfg(test)]
mod tests;
