//! Log truncation: a follower removes records that its leader does not have, or restarts at the
//! leader's log start offset.
//!
//! First the whole log is flushed to its segments, so that it no longer depends on the journal.
//! Then one journal entry records the truncation. Files are shortened and deleted only once that
//! entry is durable and recovery no longer checks them. After a crash, the log has either its old
//! or its new state.

use std::io;
use std::rc::Rc;

use protocol::batch::BatchHeader;
use protocol::crc::crc32c;
use protocol::offset::Offset;
use runtime::ReadBlock;

use crate::error::{ReadError, StoreError};
use crate::journal::entry::Entry;
use crate::limits::{PAGE_BYTES, round_up};
use crate::log::Log;
use crate::log::producers::{Producers, codec};
use crate::log::state::SegmentState;
use crate::log::tail::SegmentTail;
use crate::segment::index::IndexEntry;
use crate::segment::walk::BatchIter;
use crate::store::round::FlushDepth;
use crate::store::{RecoveryRule, StoreInner, Ticket};

/// Guard that blocks appends during a truncation.
struct TruncationGuard<'a>(&'a Log);

impl Drop for TruncationGuard<'_> {
    fn drop(&mut self) {
        self.0.0.truncating.set(false);
        self.0.0.truncation_pending.set(false);
        if let Some(store) = self.0.0.store.upgrade() {
            store.memory.io_progress.notify_all();
        }
    }
}

/// Where a log is truncated.
struct TruncationPoint {
    /// The new log end offset. It is below the requested offset if that falls inside a batch.
    end: i64,
    /// The segment that is shortened, before and after the truncation.
    inside: Option<(SegmentState, SegmentState)>,
}

/// The remainder of an index region after truncation.
struct TruncatedRegion {
    entry: IndexEntry,
    /// Segment position at which the last retained batch ends.
    length: u32,
    /// The offset after the last retained batch.
    next: i64,
    /// The new log end offset.
    end: i64,
}

impl Log {
    /// Removes all records from offset `to` on, with their leader epochs and producer state, and
    /// lowers the durable offset. The log may end below `to`: a batch that spans `to` is removed
    /// whole. If that reaches below the log start offset, the log is emptied and starts there. Does
    /// nothing if the log ends at or before `to`. The truncation is durable on return; until then,
    /// appends fail with [`crate::AppendError::Busy`].
    ///
    /// # Errors
    /// Fails if `to` is below the log start offset, the log was deleted, or the disk fails. If the
    /// records just below `to` cannot be read, the log then counts as damaged and must be emptied.
    pub async fn truncate(&self, to: Offset) -> Result<(), StoreError> {
        let store = self.store()?;
        let guard = self.begin_truncation(&store).await?;
        loop {
            if to < self.log_start_offset() {
                return Err(StoreError::OutOfRange);
            }
            if to >= self.log_end_offset() {
                return Ok(());
            }
            self.flush_completely(&store).await?;
            // `None` means that an index is being rebuilt; retry.
            let Some(point) = self.find_truncation_point(&store, to.get()).await? else { continue };
            if point.end < self.log_start_offset().get() {
                // A log must not end before it starts (recovery rule R12), and it would keep only
                // deleted records.
                let end = Offset::new(point.end).unwrap_or_default();
                drop(guard);
                return self.start_copy(end, &self.producers_before(end)).await;
            }
            let held = self.lock_files(&store).await.map_err(|_ended| self.lock_error())?;
            let unchanged = point.inside.as_ref().is_none_or(|(before, _)| {
                self.with_state(|state| state.segment(before.base) == Some(before))
            });
            if unchanged && self.is_fully_flushed(&store) {
                let kept = point.inside.map(|(_, after)| after);
                self.apply_truncation(&store, point.end, kept, None).await?;
                drop(held);
                return Ok(());
            }
        }
    }

    /// Removes all records and restarts the log at `start`, which may be any offset. The change is
    /// durable on return; until then, appends fail with [`crate::AppendError::Busy`].
    ///
    /// # Errors
    /// Fails if the log was deleted or the disk fails.
    pub async fn start_at(&self, start: Offset) -> Result<(), StoreError> {
        self.start_copy(start, &[]).await
    }

    /// Like [`Log::start_at`], for a follower whose leader's log starts at `start`. `producers` is
    /// the result of [`Log::producers_before`] on the leader.
    ///
    /// # Errors
    /// Fails if the log was deleted or the disk fails.
    pub async fn start_copy(&self, start: Offset, producers: &[u8]) -> Result<(), StoreError> {
        let store = self.store()?;
        let producers = codec::decode_snapshot(producers).unwrap_or_else(|| {
            // A replica without producer state is better than no replica.
            tracing::warn!(partition = %self.partition(), "cannot decode the leader's producer state; continuing without it");
            Producers::default()
        });
        // The producer state must fit into one journal group.
        let producers = producers.before(start.get(), store.config.tuning.group_bytes / 2);
        let _guard = self.begin_truncation(&store).await?;
        loop {
            self.flush_completely(&store).await?;
            let held = self.lock_files(&store).await.map_err(|_ended| self.lock_error())?;
            if self.is_fully_flushed(&store) {
                self.apply_truncation(&store, start.get(), None, Some(producers)).await?;
                drop(held);
                return Ok(());
            }
        }
    }

    /// Marks the log as detached at a moment when it no longer depends on the journal.
    pub(crate) async fn flush_and_detach(&self, store: &Rc<StoreInner>) -> Result<(), StoreError> {
        let _guard = self.begin_truncation(store).await?;
        loop {
            self.flush_completely(store).await?;
            let _held = self.lock_files(store).await.map_err(|_ended| self.lock_error())?;
            if self.is_fully_flushed(store) {
                self.set_detached();
                return Ok(());
            }
        }
    }

    /// Why the log's files cannot be locked.
    fn lock_error(&self) -> StoreError {
        if self.is_being_deleted() { StoreError::NotFound } else { StoreError::Fenced }
    }

    /// Blocks appends, after waiting for any other truncation to finish.
    async fn begin_truncation(
        &self,
        store: &StoreInner,
    ) -> Result<TruncationGuard<'_>, StoreError> {
        loop {
            let progress = store.memory.io_progress.notified();
            if !self.0.truncating.replace(true) {
                return Ok(TruncationGuard(self));
            }
            if store.is_stopped() {
                return Err(StoreError::Fenced);
            }
            progress.await;
        }
    }

    /// Flushes the whole log to its segments.
    pub(crate) async fn flush_completely(&self, store: &Rc<StoreInner>) -> Result<(), StoreError> {
        loop {
            let progress = store.memory.io_progress.notified();
            if self.is_being_deleted() {
                return Err(StoreError::NotFound);
            }
            if store.is_stopped() {
                return Err(StoreError::Fenced);
            }
            if self.with_tails(|tails| tails.iter().any(|tail| tail.preparing)) {
                progress.await;
                continue;
            }
            store.durable(self.last_ticket().0).await?;
            match store.flush_logs(std::slice::from_ref(self), FlushDepth::Everything).await {
                Ok(()) => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                    return Err(StoreError::Io(error.kind()));
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    store.fence("write a segment", error);
                    return Err(StoreError::Fenced);
                }
            }
        }
    }

    /// Whether all of the log's data is in its segment files and all its journal entries are
    /// durable.
    fn is_fully_flushed(&self, store: &StoreInner) -> bool {
        let settled = |tail: &SegmentTail| {
            tail.unflushed() == 0 && tail.outstanding.is_empty() && !tail.preparing
        };
        let entries_durable = store.durability.durable_sequence.get() >= self.last_ticket().0;
        entries_durable
            && !self.is_being_deleted()
            && self.with_tails(|tails| tails.iter().all(settled))
    }

    /// Performs the truncation. The caller must hold the log's file lock. If `producers` is given,
    /// the log is emptied and gets that producer state.
    async fn apply_truncation(
        &self,
        store: &Rc<StoreInner>,
        end: i64,
        kept: Option<SegmentState>,
        producers: Option<Producers>,
    ) -> Result<(), StoreError> {
        let now_ms = store.world.wall_ms();
        let emptied = producers.is_some();
        let producers_before = self.with_state(|state| state.producers.len());
        let mut record = Vec::new();
        if let Some(kept) = &kept {
            crate::checkpoint::encode_segment(&mut record, kept);
        }
        let shorter = kept.clone();
        let removed = self.with_state_mut(|state| match producers {
            Some(producers) => {
                let removed = state.start_at(end, now_ms);
                state.producers = producers;
                removed
            }
            None => state.truncate(end, kept, now_ms),
        });
        if emptied {
            self.0.unreadable.set(false);
            self.0.offline.set(false);
        }
        store.subtract_producers(producers_before);
        let producers_after = self.with_state(|state| state.producers.len());
        store.add_producers(producers_after);
        for segment in removed.iter().chain(&shorter) {
            self.forget_segment(store, segment.base);
        }
        let shorter =
            shorter.filter(|it| self.segment_name(it.base) == Some(it.name()) && it.base < end);
        // The new segment may have the name of a file that is about to be deleted, so block the
        // segment's creation until that file is deleted.
        let mut fresh = SegmentTail::new(end, 0);
        fresh.preparing = true;
        self.with_tails(|tails| tails.push_back(fresh));
        store.memory.reads.forget(self.id());
        self.0.truncations.set(self.0.truncations.get() + 1);
        self.0.durable.set(if emptied { end } else { self.0.durable.get().min(end) });
        self.check_invariants();
        let has_producer_state = emptied && producers_after > 0;
        if has_producer_state {
            // Start a new journal group so that the `Truncate` and `Adopt` entries are in the same
            // group: a crash keeps both or neither.
            store.journal.pending_groups.borrow_mut().close_group();
        }
        let entry = Entry::Truncate { log: self.id(), to: end, emptied, kept: &record };
        let Ticket(mut sequence) = store.queue_entry(self, &entry);
        if has_producer_state {
            record.clear();
            self.with_state(|state| crate::checkpoint::encode_record(&mut record, state, 0));
            Ticket(sequence) = store.queue_entry(self, &Entry::Adopt { record: &record });
        }
        store.update_dirty(self);
        self.0.truncation_pending.set(true);
        store.memory.io_progress.notify_all();
        self.wake();
        store.durable(sequence).await?;
        store.confirm_durable().await?;
        let names: Vec<_> = removed.iter().map(SegmentState::name).collect();
        store.remove_segment_files(self, &names).await;
        // Concurrent readers may have opened files that are now deleted, possibly under the new
        // segment's name.
        self.0.truncations.set(self.0.truncations.get() + 1);
        names.iter().for_each(|name| store.files.forget(self.id(), name.base));
        if let Some(segment) = shorter {
            store.shorten(self, &segment).await;
        }
        self.with_tail(end, |tail| tail.preparing = false);
        Ok(())
    }

    /// Finds the truncation point for offset `to`. `None` if an index changed in the meantime.
    async fn find_truncation_point(
        &self,
        store: &Rc<StoreInner>,
        to: i64,
    ) -> Result<Option<TruncationPoint>, StoreError> {
        let segment = self.with_state(|state| {
            state.segments.iter().rev().find(|it| it.base < to && it.length > 0).cloned()
        });
        let Some(before) = segment.filter(|it| it.end > to) else {
            return Ok(Some(TruncationPoint { end: to, inside: None }));
        };
        let base = before.base;
        let mut after = before.clone();
        let mut to = to;
        loop {
            let in_pending =
                before.pending.first().is_some_and(|it| base + i64::from(it.relative) < to);
            let (pages, entries, entries_end) = if before.pages == 0 || in_pending {
                (before.pages, before.pending.clone(), before.length)
            } else {
                let page = self.find_page(store, base, to - 1).await?;
                let Some(page) = page else { return Ok(None) };
                (page.number, page.entries.clone(), page.end_position)
            };
            after.pages = pages;
            let below = entries.partition_point(|it| base + i64::from(it.relative) < to);
            let Some(last) = below.checked_sub(1) else {
                (after.length, after.pending) = (0, Vec::new());
                break;
            };
            let entry = entries[last];
            let region_end =
                entries.get(last + 1).map_or(entries_end, |next| next.position - next.gap);
            let block = self.load(store, base, entry.position..region_end).await;
            if self.segment_name(base) != Some(before.name()) {
                // Compaction has replaced the segment.
                return Ok(None);
            }
            match self.truncate_region(store, base, (entry, block), to)? {
                Some(remains) => {
                    after.pending = entries[..last].to_vec();
                    after.pending.push(remains.entry);
                    (after.length, after.end, to) = (remains.length, remains.next, remains.end);
                    break;
                }
                // Nothing of this index region remains, so continue with the previous region.
                None => to = base + i64::from(entry.relative),
            }
        }
        after.flushed = after.flushed.min(round_up(after.length));
        let found = self.recompute_max_timestamp(store, &before, &mut after).await?;
        Ok(found.then_some(TruncationPoint { end: to, inside: Some((before, after)) }))
    }

    /// The part of an index region that remains below `to`, if any. An unreadable region fails the
    /// truncation: removing it would drop committed records, and with them transaction markers
    /// whose effects cannot be undone.
    fn truncate_region(
        &self,
        store: &Rc<StoreInner>,
        base: i64,
        (entry, block): (IndexEntry, Result<ReadBlock, ReadError>),
        to: i64,
    ) -> Result<Option<TruncatedRegion>, StoreError> {
        let block = match block {
            Ok(block) if crc32c(&block) == entry.crc => block,
            Ok(_) => {
                // `mark_lost` ignores offsets below the log start offset, so also flag the log as a
                // whole.
                self.0.unreadable.set(true);
                self.mark_lost(store, base + i64::from(entry.relative)..to, RecoveryRule::R4);
                return Err(StoreError::Io(io::ErrorKind::InvalidData));
            }
            Err(error) => {
                self.note_read_error(&error);
                return Err(error.into());
            }
        };
        let (mut end, mut max_timestamp) = (to, -1);
        let mut last = None;
        for placed in BatchIter::new(&block, entry.position, 0) {
            if placed.next_offset() > to {
                end = placed.header.base_offset().min(to);
                break;
            }
            last = Some((placed.position + placed.bytes.len() as u32, placed.next_offset()));
            max_timestamp = placed.header.max_timestamp().max(max_timestamp);
        }
        Ok(last.map(|(length, next)| {
            let crc = crc32c(&block[..(length - entry.position) as usize]);
            TruncatedRegion { entry: IndexEntry { crc, max_timestamp, ..entry }, length, next, end }
        }))
    }

    /// Recomputes the largest timestamp of a shortened segment. Returns false if its index changed
    /// in the meantime.
    async fn recompute_max_timestamp(
        &self,
        store: &Rc<StoreInner>,
        before: &SegmentState,
        after: &mut SegmentState,
    ) -> Result<bool, StoreError> {
        after.paged_timestamp = match after.pages.checked_sub(1) {
            _ if after.pages == before.pages => before.paged_timestamp,
            None => -1,
            Some(last) => {
                let page = self.page(store, after.base, last).await?;
                let Some(page) = page else { return Ok(false) };
                page.max_timestamp
            }
        };
        if before.max_timestamp_offset < after.end {
            return Ok(true);
        }
        let pending = after.pending.iter().map(|it| it.max_timestamp).max().unwrap_or(-1);
        after.max_timestamp = after.paged_timestamp.max(pending);
        after.max_timestamp_offset = -1;
        if after.max_timestamp < 0 {
            return Ok(true);
        }
        let has_max_timestamp =
            |header: &BatchHeader| header.max_timestamp() == after.max_timestamp;
        let mut at = after.base;
        while after.max_timestamp_offset < 0 {
            let regions = self.regions_for_time(after.base, at, after.max_timestamp).await;
            let Some(regions) = regions? else {
                // The batch with that timestamp is lost.
                after.max_timestamp_offset = after.base;
                break;
            };
            let newest = regions.batches().find(|it| has_max_timestamp(it.header));
            after.max_timestamp_offset = newest.map_or(-1, |it| it.header.base_offset());
            at = regions.end_offset;
        }
        Ok(true)
    }
}

impl StoreInner {
    /// Truncates a segment's files to their logical length. Best effort: bytes beyond that length
    /// are ignored and only waste space.
    pub(crate) async fn shorten(&self, log: &Log, segment: &SegmentState) {
        let log_bytes = u64::from(round_up(segment.length));
        let index_bytes = u64::from(segment.pages) * PAGE_BYTES as u64;
        for (index, bytes) in [(false, log_bytes), (true, index_bytes)] {
            let shortened = async {
                let file = self.file_of(log, segment.name(), index).await?;
                if file.len().await? > bytes { file.truncate(bytes).await } else { Ok(()) }
            };
            match shortened.await {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    tracing::warn!(%error, partition = %log.partition(), "cannot truncate a segment file; its unused space is not freed");
                }
                Ok(()) | Err(_) => {}
            }
        }
    }
}
