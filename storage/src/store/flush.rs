//! The flusher. When the journal or memory fills up, the flusher writes data from the journal to
//! the segments and syncs them. The flusher takes a checkpoint before journal files are reused.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use protocol::mutation::{self, Bug};
use runtime::File;
use runtime::recorder::Purpose;

use crate::error::Fenced;
use crate::journal::entry::{BYTES_FIXED, BytesKind, Run, put_bytes_front};
use crate::limits::{BLOCK_BYTES, ENTRY_HEADER_BYTES};
use crate::log::Log;
use crate::store::StoreInner;
use crate::store::gather::PendingRun;
use crate::store::ring::Generation;
use crate::store::round::{FlushDepth, NEW_FILE_BYTES, ROUND_BYTES};
use crate::store::stats::add;

/// Maximum number of cached chunks that an append tries to evict when the cache is full.
pub(crate) const EVICT_TRIES: usize = 16;

/// When journal files are freed for reuse, a log's last partial block may be copied to a new
/// journal group instead of being flushed. These copies may total at most 1/`REPEATED_SHARE` of the
/// freed bytes.
const REPEATED_SHARE: u64 = 4;

/// The reason for a flush pass.
enum FlushReason {
    /// Free the journal files older than this journal file generation for reuse.
    Release(Generation),
    /// Reduce the unflushed data in memory.
    MemoryPressure,
    /// Flush everything and take a checkpoint.
    All,
}

/// The flusher task. Runs until the store stops.
pub(crate) async fn run(inner: Rc<StoreInner>) {
    let mut has_warned = false;
    loop {
        inner.world.recorder().set_purpose(Purpose::Flush);
        let woken = inner.memory.wake_flusher.notified();
        if inner.is_stopped() {
            return;
        }
        let Some(reason) = inner.flush_reason() else {
            woken.await;
            continue;
        };
        match inner.flush_pass(reason).await {
            Ok(false) => woken.await,
            Ok(true) => {
                has_warned = false;
                if inner.health.disk_full.replace(false) {
                    inner.memory.capacity_freed.notify_all();
                }
            }
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                inner.health.disk_full.set(true);
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(%error, "the disk is full; rejecting appends until space is freed");
                }
                if !inner.release_reserve_for_flush().await {
                    inner.world.sleep(Duration::from_millis(50)).await;
                }
            }
            Err(error) => inner.fence("write a segment", error),
        }
    }
}

impl StoreInner {
    fn flush_reason(&self) -> Option<FlushReason> {
        if self.memory.release_all.get() || self.memory.cache.wants_flush.get() {
            return Some(FlushReason::All);
        }
        let ring = self.journal.ring.borrow();
        if ring.wants_release()
            && !(ring.wants_growth(self.busy_logs()) && ring.free.len() > 1)
            && let Some(cut) = ring.release_boundary()
        {
            return Some(FlushReason::Release(cut));
        }
        let full = self.memory.unflushed.get() > self.flush_threshold();
        (full || self.health.disk_full.get()).then_some(FlushReason::MemoryPressure)
    }

    /// Number of logs with unflushed data. These logs share the memory and the journal space.
    pub(crate) fn busy_logs(&self) -> usize {
        self.memory.dirty.borrow().len()
    }

    /// Unflushed bytes above which the flusher starts writing. The flusher then keeps pace with
    /// appends instead of writing everything at once. Each log is flushed about once per twice this
    /// many bytes, so the threshold is below half of the journal's size if the journal cannot grow.
    pub(crate) fn flush_threshold(&self) -> u64 {
        let memory = self.config.unflushed_bytes / 4 * 3;
        let ring = self.journal.ring.borrow();
        if ring.may_grow(self.busy_logs()) { memory } else { memory.min(ring.bytes() / 8 * 3) }
    }

    /// Wakes the flusher if the unflushed data exceeds the threshold.
    pub(crate) fn flush_if_full(&self) {
        if self.memory.unflushed.get() > self.flush_threshold() {
            self.memory.wake_flusher.notify_one();
        }
    }

    /// Runs one flush pass. Returns whether there was any work.
    async fn flush_pass(self: &Rc<Self>, reason: FlushReason) -> io::Result<bool> {
        match reason {
            FlushReason::Release(cut) => {
                self.set_pace(cut.number);
                self.flush_dirty(Some(cut.number), FlushDepth::Below(cut.number)).await?;
                self.checkpoint(cut.first).await?;
                self.journal.ring.borrow_mut().release(cut.number);
                self.memory.released.notify_all();
            }
            FlushReason::MemoryPressure => {
                // If memory is full of partial last blocks, flush those too.
                let depths = [FlushDepth::Blocks, FlushDepth::Everything].into_iter();
                let mut full = depths.map(|depth| (self.fullest(depth), depth));
                match full.find(|(logs, _)| !logs.is_empty()) {
                    Some((logs, depth)) => self.flush_logs(&logs, depth).await?,
                    None if self.health.disk_full.get() => {}
                    None => return Ok(false),
                }
                self.health.disk_full.set(false);
                self.memory.capacity_freed.notify_all();
            }
            FlushReason::All => {
                // A request that arrives during the flush of an idle store needs a pass of its own.
                let is_requested = self.memory.release_all.get();
                // Choose the new replay start first: data appended during the flush is in this
                // journal file generation or a later one.
                let anchor = self.journal.ring.borrow().live.back().map(|it| (it.number, it.first));
                self.flush_dirty(None, FlushDepth::Everything).await?;
                if let Some((number, first)) = anchor {
                    self.checkpoint(first).await?;
                    self.journal.ring.borrow_mut().release(number);
                }
                if is_requested {
                    self.memory.release_all.set(false);
                }
                self.memory.cache.wants_flush.set(false);
                self.memory.released.notify_all();
            }
        }
        self.evict(usize::MAX);
        Ok(true)
    }

    /// The logs with the most writable bytes, enough for one round. Empty if more than half of the
    /// unflushed data is not writable yet: the journal writer is handling that data, and writes
    /// part of it directly to segments.
    fn fullest(&self, depth: FlushDepth) -> Vec<Log> {
        let by_id = self.by_id.borrow();
        let dirty = self.memory.dirty.borrow();
        let mut candidates: Vec<(u64, &Log)> = dirty
            .iter()
            .filter_map(|(_, id)| by_id.get(id))
            .map(|log| (log.writable(matches!(depth, FlushDepth::Everything)), log))
            .filter(|(bytes, _)| *bytes > 0)
            .collect();
        let unflushed = self.memory.unflushed.get();
        let all: u64 = candidates.iter().map(|(bytes, _)| bytes).sum();
        if all < unflushed / 2 && !self.health.disk_full.get() {
            return Vec::new();
        }
        let excess = unflushed.saturating_sub(self.flush_threshold());
        let wanted = u64::from(ROUND_BYTES).min(excess + self.config.unflushed_bytes / 16);
        candidates.sort_unstable_by_key(|(bytes, log)| (std::cmp::Reverse(*bytes), log.id()));
        let mut bytes = 0;
        let enough = |it: &&(u64, &Log)| {
            let more = bytes < wanted;
            bytes += it.0;
            more
        };
        candidates
            .iter()
            .take(self.files.round_segments)
            .take_while(enough)
            .map(|(_, log)| (*log).clone())
            .collect()
    }

    /// Requests a full flush and a checkpoint, and waits for them.
    pub(crate) async fn flush_all(&self) -> Result<(), Fenced> {
        self.memory.release_all.set(true);
        self.memory.wake_flusher.notify_one();
        loop {
            let released = self.memory.released.notified();
            if self.is_stopped() {
                return Err(Fenced);
            }
            if !self.memory.release_all.get() {
                return Ok(());
            }
            released.await;
        }
    }

    /// Flushes the logs whose oldest unflushed byte is in a journal file generation below `cut`, or
    /// all logs with unflushed data.
    async fn flush_dirty(self: &Rc<Self>, cut: Option<u64>, depth: FlushDepth) -> io::Result<()> {
        let end = (cut.unwrap_or(u64::MAX), 0);
        let ids: Vec<u32> = self.memory.dirty.borrow().range(..end).map(|(_, id)| *id).collect();
        let mut logs: Vec<Log> = {
            let by_id = self.by_id.borrow();
            ids.iter().filter_map(|id| by_id.get(id).cloned()).collect()
        };
        if let FlushDepth::Below(cut) = depth {
            // Limit how much of the freed journal space is refilled with copies of partial blocks.
            let mut budget = self.journal.ring.borrow().bytes_below(cut) / REPEATED_SHARE;
            logs.retain(|log| !self.repeat(log, cut, &mut budget));
        }
        self.flush_in_rounds(logs, depth).await
    }

    /// Flushes the given logs, a bounded number per round.
    pub(crate) async fn flush_in_rounds(
        self: &Rc<Self>,
        mut logs: Vec<Log>,
        depth: FlushDepth,
    ) -> io::Result<()> {
        while !logs.is_empty() {
            let (mut bytes, mut files_bytes) = (0, 0);
            let piece = if self.is_paced(depth) { self.piece_bytes() } else { usize::MAX };
            let fits = |log: &&Log| {
                let fits = bytes < u64::from(ROUND_BYTES) && files_bytes < piece;
                bytes += log.unsubmitted_bytes();
                files_bytes += if log.needs_dir() { NEW_FILE_BYTES } else { 0 };
                fits
            };
            let count = logs.iter().take(self.files.round_segments).take_while(fits).count();
            let round: Vec<Log> = logs.drain(..count).collect();
            self.flush_logs(&round, depth).await?;
            if self.is_stopped() {
                return Err(io::ErrorKind::Interrupted.into());
            }
            self.world.yield_if_needed().await;
        }
        Ok(())
    }

    /// Copies a log's last partial block to a new journal group, if that block is the log's only
    /// unflushed data in journal file generations below `cut`. This avoids a padded segment write
    /// and a sync. Returns whether the block was copied.
    fn repeat(&self, log: &Log, cut: u64, budget: &mut u64) -> bool {
        if *budget < u64::from(BLOCK_BYTES) || log.is_being_deleted() || log.is_flushing() {
            return false;
        }
        let Some((segment, from, bytes)) = log.repeat(cut) else { return false };
        *budget -= bytes.len() as u64;
        let end = log.log_end_offset().get();
        let run = Run { log: log.id(), segment, first: end, next: end };
        let mut entry = Vec::with_capacity(ENTRY_HEADER_BYTES + BYTES_FIXED + bytes.len());
        put_bytes_front(&mut entry, &run, from, BytesKind::Repeated, bytes.len());
        entry.extend_from_slice(&bytes);
        add(&self.counters.repeated_bytes, bytes.len() as u64);
        let pending = PendingRun { log: log.clone(), run, from, to: from + bytes.len() as u32 };
        let group_bytes = self.config.tuning.group_bytes;
        let sequence =
            self.journal.pending_groups.borrow_mut().add_repeated(group_bytes, pending, entry);
        log.entry_queued(sequence);
        self.journal.wake_writer.notify_one();
        true
    }

    /// Records that a segment write is synced.
    pub(crate) fn on_segment_write_synced(&self, log: &Log, base: i64, range: &Range<u32>) {
        self.sub_unflushed(log.mark_flushed(base, range));
        self.on_log_flushed(log);
    }

    /// Frees the journal space and the memory that the log's synced writes no longer need.
    pub(crate) fn on_log_flushed(&self, log: &Log) {
        self.update_dirty(log);
        self.trim_cache(log);
        self.memory.io_progress.notify_all();
    }

    /// Syncs a file. A failed sync must never be retried.
    pub(crate) async fn sync(&self, file: &File) -> io::Result<()> {
        add(&self.counters.syncs, 1);
        let outcome = file.sync().await;
        if mutation::on(Bug::FailedSyncRetried) && outcome.is_err() {
            return file.sync().await;
        }
        outcome
    }

    /// Syncs files and directories concurrently. A failed sync must never be retried.
    pub(crate) async fn sync_all(&self, files: &[Rc<File>], dirs: Vec<PathBuf>) -> io::Result<()> {
        if files.is_empty() && dirs.is_empty() {
            return Ok(());
        }
        add(&self.counters.syncs, (files.len() + dirs.len()) as u64);
        if mutation::on(Bug::FailedSyncRetried)
            && self.disk.sync_all(files, dirs.clone()).await.is_err()
        {
            return self.disk.sync_all(files, dirs).await;
        }
        self.disk.sync_all(files, dirs).await
    }

    /// Updates a log's entry in the set of logs with unflushed data.
    pub(crate) fn update_dirty(&self, log: &Log) {
        let oldest = log.oldest_generation().filter(|_| !log.is_being_deleted());
        let before = log.dirty_generation(oldest);
        if before == oldest {
            return;
        }
        let mut dirty = self.memory.dirty.borrow_mut();
        if let Some(before) = before {
            dirty.remove(&(before, log.id()));
        }
        if let Some(oldest) = oldest {
            dirty.insert((oldest, log.id()));
        }
    }

    /// Records which journal file generation holds a byte range of a log.
    pub(crate) fn mark_journaled(&self, log: &Log, base: i64, generation: u64, from: u32, to: u32) {
        log.with_tail(base, |tail| tail.mark_journaled(generation, from, to));
        self.update_dirty(log);
    }
}
