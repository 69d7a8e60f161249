//! [`Log`], the handle to one partition's log.
//!
//! Invariant: `log start <= durable <= end`. The order of an append is fixed when the call returns,
//! and the append is durable once its journal ticket is.

mod append;
mod compaction;
mod directory;
pub(crate) mod disk;
pub(crate) mod epochs;
mod export;
mod leadership;
pub(crate) mod producers;
mod read;
mod readers;
mod rebuild;
pub(crate) mod retention;
pub(crate) mod state;
pub(crate) mod tail;
mod tails;
mod time_lookup;
pub(crate) mod transactions;
mod truncate;
mod verify;
mod watch;

pub use append::{AppendContext, AppendInfo, AppendOrigin};
pub use compaction::CompactionBounds;
pub(crate) use compaction::EmptiedMarkers;
pub use export::{AbortedSpan, SegmentSummary};
pub use producers::ActiveProducer;
pub use read::{ReadLimit, ReadOutcome, TimestampedOffset};
pub use time_lookup::TimeSearch;
pub use transactions::{AbortedTransaction, TransactionEnd};
pub use watch::{LogObserver, ReadWatcher, VisibleEnd};

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::{Rc, Weak};

use protocol::epoch::LeaderEpoch;
use protocol::ids::TopicPartition;
use protocol::offset::Offset;
use runtime::sync::Notify;

use crate::config::LogConfig;
use crate::error::StoreError;
use crate::journal::entry::Entry;
use crate::log::state::{Lifecycle, LogState, SegmentState};
use crate::log::tail::SegmentTail;
use crate::segment::SegmentName;
use crate::store::{StoreInner, Ticket};

/// A handle to one partition's log. Clones share the log. Tied to one shard.
#[derive(Clone)]
pub struct Log(Rc<Shared>);

struct Shared {
    store: Weak<StoreInner>,
    id: u32,
    partition: TopicPartition,
    config: RefCell<LogConfig>,
    state: RefCell<LogState>,
    tails: RefCell<VecDeque<SegmentTail>>,
    /// Size of the next memory chunk. It grows with the log's traffic.
    chunk_bytes: Cell<usize>,
    durable: Cell<i64>,
    last_ticket: Cell<u64>,
    /// The log's latest run of batches in a pending journal group, as the group's ticket and the
    /// run's index.
    open_run: Cell<(u64, usize)>,
    readers: Cell<readers::Readers>,
    dirty: Cell<Option<u64>>,
    flushing: Cell<bool>,
    /// How many more attempts are made to check the log's files against its recovered state; 0
    /// after a success. The limit keeps one unreadable file from failing all reads.
    checks_left: Cell<u8>,
    /// The base offset of the last segment whose file this process has allocated space in.
    allocated_segment: Cell<Option<i64>>,
    /// The journal group of the last `Quarantine` entry; `u64::MAX` if the store could not write
    /// it.
    last_loss_sequence: Cell<u64>,
    /// Whether the log's directory exists. The directory may not be durable yet.
    dir_made: Cell<bool>,
    /// The log cannot be used until an operator repairs it.
    offline: Cell<bool>,
    /// Compaction failed on this log and skips the log from now on.
    uncompactable: Cell<bool>,
    /// A read of the log failed with a device error.
    unreadable: Cell<bool>,
    /// See [`Log::set_catching_up`].
    is_catching_up: Cell<bool>,
    /// The segment that compaction is currently writing.
    compacting_segment: Cell<Option<SegmentName>>,
    /// A truncation is in progress, so appends are rejected.
    truncating: Cell<bool>,
    /// The log was truncated and all remaining data is in segment files. The truncation holds the
    /// file lock until the truncation is confirmed as durable.
    truncation_pending: Cell<bool>,
    /// Number of truncations. Data that was read before a truncation may be stale.
    truncations: Cell<u32>,
    directory: directory::DirectoryUse,
    is_being_copied: Cell<bool>,
    removals: compaction::Removals,
    emptied_markers: Cell<Option<EmptiedMarkers>>,
    /// The high watermark, if the partition is replicated.
    committed: Cell<Option<i64>>,
    /// The high watermark in the last journal entry that this process wrote for it.
    saved_high_watermark: Cell<i64>,
    /// See [`Log::ignore_sequences_below`].
    sequences_from: Cell<i64>,
    /// See [`Log::allow_sequence_gaps_below`].
    gaps_below: Cell<i64>,
    /// See [`Log::retain_after_epoch`].
    retained_after: Cell<Option<LeaderEpoch>>,
    on_durable: Notify,
    on_append: Notify,
    is_watched: Cell<bool>,
    watch: RefCell<Option<Rc<dyn LogObserver>>>,
    watchers: watch::ReadWatchers,
}

/// Guard for exclusive access to a log's files, held during a flush.
pub(crate) struct FlushGuard(Log);

impl Drop for FlushGuard {
    fn drop(&mut self) {
        self.0.0.flushing.set(false);
        if let Some(store) = self.0.0.store.upgrade() {
            store.memory.io_progress.notify_all();
        }
    }
}

impl Log {
    pub(crate) fn new(store: &Rc<StoreInner>, state: LogState, config: LogConfig) -> Self {
        let durable = state.end;
        Self(Rc::new(Shared {
            store: Rc::downgrade(store),
            id: state.id,
            partition: state.partition,
            config: RefCell::new(config),
            state: RefCell::new(state),
            tails: RefCell::default(),
            chunk_bytes: Cell::new(runtime::BLOCK_BYTES),
            durable: Cell::new(durable),
            last_ticket: Cell::new(0),
            open_run: Cell::new((0, 0)),
            readers: Cell::default(),
            dirty: Cell::new(None),
            flushing: Cell::new(false),
            checks_left: Cell::new(3),
            allocated_segment: Cell::new(None),
            last_loss_sequence: Cell::new(0),
            dir_made: Cell::new(false),
            offline: Cell::new(false),
            uncompactable: Cell::new(false),
            unreadable: Cell::new(false),
            is_catching_up: Cell::new(false),
            compacting_segment: Cell::new(None),
            truncating: Cell::new(false),
            truncation_pending: Cell::new(false),
            truncations: Cell::new(0),
            directory: directory::DirectoryUse::default(),
            is_being_copied: Cell::new(false),
            removals: compaction::Removals::default(),
            emptied_markers: Cell::new(None),
            committed: Cell::new(None),
            saved_high_watermark: Cell::new(0),
            sequences_from: Cell::new(i64::MIN),
            gaps_below: Cell::new(i64::MIN),
            retained_after: Cell::new(None),
            on_durable: Notify::new(),
            on_append: Notify::new(),
            is_watched: Cell::new(false),
            watch: RefCell::default(),
            watchers: watch::ReadWatchers::default(),
        }))
    }

    /// The partition that this log stores.
    pub fn partition(&self) -> TopicPartition {
        self.0.partition
    }

    /// The first offset that can be read. It never decreases.
    pub fn log_start_offset(&self) -> Offset {
        offset(self.0.state.borrow().log_start)
    }

    /// The offset that the next record will get.
    pub fn log_end_offset(&self) -> Offset {
        offset(self.0.state.borrow().end)
    }

    /// All offsets below this are durable on this replica.
    pub fn durable_offset(&self) -> Offset {
        offset(self.0.durable.get())
    }

    /// Total size of all segments in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.0.state.borrow().size_bytes()
    }

    /// The largest timestamp, in milliseconds, and the base offset of the batch that contains it.
    /// `None` if no batch has a timestamp.
    pub fn max_timestamp(&self) -> Option<(i64, Offset)> {
        let state = self.0.state.borrow();
        let largest = state.segments.iter().max_by_key(|it| it.max_timestamp)?;
        (largest.max_timestamp >= 0)
            .then(|| (largest.max_timestamp, offset(largest.max_timestamp_offset)))
    }

    /// Says whether the appends come from a replica copy, which no producer waits for. Background
    /// work does not yield to them.
    pub fn set_catching_up(&self, is_catching_up: bool) {
        self.0.is_catching_up.set(is_catching_up);
    }

    pub(crate) fn is_catching_up(&self) -> bool {
        self.0.is_catching_up.get()
    }

    /// The offset ranges that are lost or unreadable on this replica.
    pub fn lost_ranges(&self) -> Vec<Range<i64>> {
        self.0.state.borrow().quarantined.clone()
    }

    /// Whether the log is unusable because of corruption (recovery rule R12 in
    /// `docs/internals/format.md`).
    pub fn is_offline(&self) -> bool {
        self.0.offline.get()
    }

    /// The log's current configuration.
    pub fn config(&self) -> LogConfig {
        self.0.config.borrow().clone()
    }

    /// Replaces the log's configuration. The configuration applies from the next append, retention
    /// check or compaction pass.
    pub fn configure(&self, config: LogConfig) {
        *self.0.config.borrow_mut() = config;
    }

    /// The journal ticket of the log's most recent change.
    pub fn last_ticket(&self) -> Ticket {
        Ticket(self.0.last_ticket.get())
    }

    /// Waits until the durable offset exceeds `offset`, the log is deleted or the store shuts down.
    pub async fn on_durable(&self, offset: Offset) {
        loop {
            let woken = self.0.on_durable.notified();
            let ended =
                self.is_being_deleted() || self.0.store.upgrade().is_none_or(|it| it.is_stopped());
            if self.0.durable.get() > offset.get() || ended {
                return;
            }
            woken.await;
        }
    }

    /// Waits until the log end offset exceeds `offset`, the log is deleted or the store shuts down.
    /// Does not wait for durability.
    pub async fn on_append(&self, offset: Offset) {
        loop {
            let woken = self.0.on_append.notified();
            let ended =
                self.is_being_deleted() || self.0.store.upgrade().is_none_or(|it| it.is_stopped());
            if self.0.state.borrow().end > offset.get() || ended {
                return;
            }
            woken.await;
        }
    }

    /// Advances the log start offset to `to` (DeleteRecords, KIP-107). The change is durable once
    /// the returned journal ticket is. Segments below `to` are deleted by the next
    /// [`crate::Store::tick`].
    ///
    /// # Errors
    /// Fails if `to` is beyond the durable offset, the log was deleted, or the store is fenced.
    pub fn trim(&self, to: Offset) -> Result<Ticket, StoreError> {
        let store = self.store()?;
        if to.get() > self.0.durable.get() {
            return Err(StoreError::OutOfRange);
        }
        if !self.0.state.borrow_mut().trim(to.get()) {
            return Ok(self.last_ticket());
        }
        self.check_invariants();
        self.notify_watchers();
        Ok(store.queue_entry(self, &Entry::LogStart { log: self.0.id, to: to.get() }))
    }

    /// Asserts the offset invariants in debug builds, unless the log is offline.
    fn check_invariants(&self) {
        if !cfg!(debug_assertions) || self.is_offline() {
            return;
        }
        let (state, durable) = (self.0.state.borrow(), self.0.durable.get());
        let (start, end) = (state.log_start, state.end);
        let partition = self.0.partition;
        debug_assert!(start <= durable, "{partition}: starts at {start}, durable below {durable}");
        debug_assert!(durable <= end, "{partition}: durable below {durable}, ends at {end}");
        debug_assert!(state.high_watermark <= end, "{partition}: committed beyond its end");
        debug_assert!(state.cleaned <= end, "{partition}: compacted beyond its end");
        debug_assert!(state.epochs.is_consistent(end), "{partition}: leader epochs out of order");
    }

    fn store(&self) -> Result<Rc<StoreInner>, StoreError> {
        let store = self.0.store.upgrade().ok_or(StoreError::Fenced)?;
        if store.rejects_writes() {
            return Err(StoreError::Fenced);
        }
        if self.is_being_deleted() {
            return Err(StoreError::NotFound);
        }
        Ok(store)
    }
}

/// Operations used by the store.
impl Log {
    pub(crate) fn id(&self) -> u32 {
        self.0.id
    }

    /// Whether the log is being deleted, or is leaving this store.
    pub(crate) fn is_being_deleted(&self) -> bool {
        self.0.state.borrow().lifecycle != Lifecycle::Live || self.is_detached()
    }

    pub(crate) fn set_lifecycle(&self, lifecycle: Lifecycle) {
        self.0.state.borrow_mut().lifecycle = lifecycle;
        self.wake();
    }

    pub(crate) fn set_offline(&self) {
        self.0.offline.set(true);
    }

    pub(crate) fn is_uncompactable(&self) -> bool {
        self.0.uncompactable.get()
    }

    pub(crate) fn set_uncompactable(&self) {
        self.0.uncompactable.set(true);
    }

    pub(crate) fn set_compacting_segment(&self, name: Option<SegmentName>) {
        self.0.compacting_segment.set(name);
    }

    /// Whether `name` is a segment of this log, or the one that compaction is writing.
    pub(crate) fn owns_segment(&self, name: SegmentName) -> bool {
        self.segment_name(name.base) == Some(name) || self.0.compacting_segment.get() == Some(name)
    }

    /// Whether `name` is a leftover of an interrupted compaction: a replaced segment, or a new
    /// segment that was never swapped in. Always false if offsets are marked as lost, because the
    /// file may contain those offsets.
    pub(crate) fn is_compaction_leftover(&self, name: SegmentName) -> bool {
        let state = self.0.state.borrow();
        let covers =
            |it: &SegmentState| it.generation > 0 && (it.base..it.end).contains(&name.base);
        state.quarantined.is_empty() && (name.generation > 0 || state.segments.iter().any(covers))
    }

    /// The file name of the segment with base offset `base`, if there is one.
    pub(crate) fn segment_name(&self, base: i64) -> Option<SegmentName> {
        self.0.state.borrow().segment(base).map(SegmentState::name)
    }

    /// The sealed, fully flushed segments that end at or below `until`.
    pub(crate) fn segments_to_compact(&self, until: i64) -> Vec<SegmentState> {
        let state = self.0.state.borrow();
        let sealed = state.segments.iter().take(state.segments.len().saturating_sub(1));
        let whole =
            |it: &&SegmentState| it.end <= until && it.flushed >= it.length && it.length > 0;
        sealed.take_while(whole).cloned().collect()
    }

    /// Replaces the segments whose base offset is in `bases` with `segment`, and returns the old
    /// ones.
    pub(crate) fn swap_segments(
        &self,
        store: &StoreInner,
        bases: Range<i64>,
        segment: SegmentState,
    ) -> Vec<SegmentState> {
        let old = self.0.state.borrow_mut().swap(bases, segment);
        for segment in &old {
            self.forget_segment(store, segment.base);
        }
        store.memory.reads.forget(self.id());
        old
    }

    /// Finishes recovery: everything that was replayed is durable.
    pub(crate) fn finish_recovery(&self, store: &StoreInner) {
        self.0.durable.set(self.0.state.borrow().end);
        self.0.last_ticket.set(0);
        let active = self.0.state.borrow().active().map(|it| (it.base, it.append_position()));
        let mut tails = self.0.tails.borrow_mut();
        // Drop each `SegmentTail` without data: flushed data is read from the segment file, and the
        // next append creates a new `SegmentTail`.
        tails.retain(|tail| tail.unflushed() > 0 || !tail.has_no_chunks() || tail.sealed);
        if let Some((base, at)) = active
            && let Some(tail) = tails.iter_mut().find(|tail| tail.base == base)
            && tail.has_no_chunks()
        {
            tail.append_at = tail.append_at.max(at);
        }
        drop(tails);
        self.check_invariants();
        let _ = store;
    }

    pub(crate) fn wake(&self) {
        self.0.on_durable.notify_all();
        self.0.on_append.notify_all();
        self.notify_watchers();
    }

    /// Number of times the log was truncated.
    pub(crate) fn truncations(&self) -> u32 {
        self.0.truncations.get()
    }

    /// Records that a journal entry for this log was queued with this ticket. Later appends start a
    /// new run of batches after that entry.
    pub(crate) fn entry_queued(&self, sequence: u64) {
        self.0.last_ticket.set(sequence);
        self.0.open_run.set((0, 0));
    }

    pub(crate) fn with_state<R>(&self, with: impl FnOnce(&LogState) -> R) -> R {
        with(&self.0.state.borrow())
    }

    pub(crate) fn with_state_mut<R>(&self, with: impl FnOnce(&mut LogState) -> R) -> R {
        with(&mut self.0.state.borrow_mut())
    }

    /// Records that the log's directory exists.
    pub(crate) fn set_dir_exists(&self) {
        self.0.dir_made.set(true);
    }

    /// Whether the log's directory is known to exist.
    pub(crate) fn has_dir(&self) -> bool {
        self.0.dir_made.get()
    }

    /// Whether the directory must be created before a segment can be written.
    pub(crate) fn needs_dir(&self) -> bool {
        !self.has_dir() && self.0.tails.borrow().iter().any(|tail| !tail.name_is_durable)
    }

    pub(crate) fn begin_flush(&self) -> Option<FlushGuard> {
        (self.has_directory_access() && !self.0.flushing.replace(true))
            .then(|| FlushGuard(self.clone()))
    }

    /// Acquires exclusive access to the log's files, waiting for any flush in progress.
    pub(crate) async fn lock_files(&self, store: &StoreInner) -> std::io::Result<FlushGuard> {
        loop {
            let progress = store.memory.io_progress.notified();
            if let Some(held) = self.begin_flush() {
                return Ok(held);
            }
            if !self.has_directory_access() {
                return Err(std::io::ErrorKind::NotFound.into());
            }
            if store.is_stopped() {
                return Err(std::io::ErrorKind::Interrupted.into());
            }
            progress.await;
        }
    }

    /// Like `lock_files`, for the flusher. Returns `None` if the log was just truncated and has
    /// nothing to flush. Waiting could deadlock: the truncation waits for the journal, which may
    /// wait for the flusher.
    pub(crate) async fn lock_files_for_flush(
        &self,
        store: &StoreInner,
    ) -> std::io::Result<Option<FlushGuard>> {
        loop {
            let progress = store.memory.io_progress.notified();
            if self.0.truncation_pending.get() || !self.has_directory_access() {
                return Ok(None);
            }
            if let Some(held) = self.begin_flush() {
                return Ok(Some(held));
            }
            if store.is_stopped() {
                return Err(std::io::ErrorKind::Interrupted.into());
            }
            progress.await;
        }
    }

    pub(crate) fn is_flushing(&self) -> bool {
        self.0.flushing.get()
    }

    /// Base offsets of the segments that have unflushed data or unwritten index entries.
    pub(crate) fn unflushed_segments(&self) -> Vec<i64> {
        let tails = self.0.tails.borrow();
        let state = self.0.state.borrow();
        let needs_flush = |tail: &&SegmentTail| {
            tail.unflushed() > 0
                || tail.sealed && state.segment(tail.base).is_some_and(|it| !it.pending.is_empty())
        };
        tails.iter().filter(needs_flush).map(|tail| tail.base).collect()
    }

    /// Returns the segment, position and bytes to copy to a new journal group
    /// (`docs/internals/format.md`, section 3.6), if those bytes are the log's only unflushed data
    /// in journal file generations below `cut`.
    pub(crate) fn repeat(&self, cut: u64) -> Option<(i64, u32, Vec<u8>)> {
        let mut tails = self.0.tails.borrow_mut();
        let mut unflushed = tails.iter_mut().filter(|tail| tail.unflushed() > 0);
        let tail = unflushed.next().filter(|_| unflushed.next().is_none())?;
        let range = tail.repeat(cut)?;
        let (start, mut bytes) = (range.start, vec![0; range.len()]);
        tail.copy(start, &mut bytes)?;
        Some((tail.base, start, bytes))
    }

    pub(crate) fn oldest_generation(&self) -> Option<u64> {
        self.0.tails.borrow().iter().filter_map(SegmentTail::oldest_generation).min()
    }

    /// Sets the journal file generation under which the log is listed as having unflushed data, and
    /// returns the previous generation.
    pub(crate) fn dirty_generation(&self, generation: Option<u64>) -> Option<u64> {
        self.0.dirty.replace(generation)
    }

    /// Records that `range` of a segment is synced. Returns by how many bytes the flushed position
    /// advanced.
    pub(crate) fn mark_flushed(&self, base: i64, range: &Range<u32>) -> u32 {
        let outcome = self.with_tail(base, |tail| (tail.mark_flushed(range), tail.flushed));
        let Some((newly_flushed, flushed)) = outcome else { return 0 };
        if let Some(segment) = self.0.state.borrow_mut().segment_mut(base) {
            segment.flushed = flushed;
        }
        newly_flushed
    }

    pub(crate) fn became_durable(&self, segment: i64, to: u32, next: i64) {
        self.with_tail(segment, |tail| tail.durable = tail.durable.max(to));
        if next > self.0.durable.get() {
            self.0.durable.set(next);
            self.check_invariants();
            self.0.on_durable.notify_all();
            self.notify_durable();
        }
    }

    /// Records that index page `number`, with `count` entries, is durable.
    pub(crate) fn page_written(&self, base: i64, number: u32, count: usize) {
        let mut state = self.0.state.borrow_mut();
        let Some(segment) = state.segment_mut(base).filter(|it| it.pages == number) else { return };
        segment.pages += 1;
        let written: Vec<_> = segment.pending.drain(..count).collect();
        let largest = written.iter().map(|it| it.max_timestamp).max().unwrap_or(-1);
        segment.paged_timestamp = segment.paged_timestamp.max(largest);
        drop(state);
        self.with_tail(base, |tail| {
            if !tail.has_no_chunks() {
                tail.index.extend(written);
            }
        });
    }
}

pub(crate) fn offset(value: i64) -> Offset {
    Offset::new(value).unwrap_or(Offset::ZERO)
}
