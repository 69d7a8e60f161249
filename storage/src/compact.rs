//! Log compaction: keeps only the latest record of each key (`docs/internals/format.md` 5.3).
//!
//! ```text
//! plan ──▶ scan ──▶ keys ──▶ scan ──▶ filter ──▶ output ──▶ swap
//! pick     dirty    latest   all      records    a new      one journal entry, then
//! a log    records  offsets  segments to keep    segment    the old files are deleted
//! ```
//! A pass covers the log from its start to the last offset in the key map. Each set of adjacent
//! segments is replaced separately, in order. After a crash some sets may be replaced and others
//! not, and the next pass starts over. Readers of an old segment keep the file they have open.

mod dirty;
mod keys;
mod output;
mod plan;
mod scan;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::rc::Rc;

use protocol::Offset;
use protocol::batch::filter::{DeleteHorizon, FilterResult};
use protocol::batch::{CheckedBatch, Compression, HEADER_BYTES, RawBatch};
use protocol::mutation::{self, Bug};

use crate::config::{CompactionConfig, CompactionLimits};
use crate::error::{Fenced, ReadError};
use crate::journal::entry::Entry;
use crate::log::state::SegmentState;
use crate::log::transactions::AbortedIndex;
use crate::log::{CompactionBounds, EmptiedMarkers, Log, offset};
use crate::segment::SegmentName;
use crate::store::round::FlushDepth;
use crate::store::{StoreInner, count};
use keys::KeyMap;
use output::SegmentWriter;
use plan::CompactionBacklog;
use scan::Throttle;

/// Compaction state and the backlog found by the most recent check.
#[derive(Debug)]
pub(crate) struct CompactionState {
    /// Memory and I/O limits.
    pub(crate) limits: Cell<CompactionLimits>,
    /// Whether a compaction pass is running. Two concurrent passes would write the same files.
    running: Cell<bool>,
    /// The ids of the logs that have had a pass since every due log last had one.
    attempted: RefCell<BTreeSet<u32>>,
    /// Dirty bytes that can be compacted, summed over all logs.
    pub(crate) bytes: Cell<u64>,
    /// The highest dirty ratio (parts per million) that any log has.
    pub(crate) ratio_max: Cell<u64>,
}

impl CompactionState {
    pub(crate) fn new(key_bytes: u64) -> Self {
        Self {
            limits: Cell::new(CompactionLimits { key_bytes, bytes_per_second: None }),
            running: Cell::default(),
            attempted: RefCell::default(),
            bytes: Cell::default(),
            ratio_max: Cell::default(),
        }
    }
}

/// Clears the `running` flag when a pass ends.
struct RunningGuard<'a>(&'a Cell<bool>);

impl Drop for RunningGuard<'_> {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

/// Why a compaction pass was aborted. No data is lost.
#[derive(Debug)]
pub(crate) enum CompactionError {
    /// The log or its segments changed, or the store is closing. Compaction is retried later.
    Changed,
    /// The disk is full. Compaction is retried later.
    Full,
    /// A segment cannot be read. Compaction of the log is not retried until the next restart.
    Unreadable(ReadError),
    /// The new segment would exceed the maximum segment size, or one batch has more keys than fit
    /// in the key map.
    TooLarge,
    /// The disk failed.
    Failed(io::Error),
}

impl From<io::Error> for CompactionError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull => Self::Full,
            io::ErrorKind::FileTooLarge => Self::TooLarge,
            io::ErrorKind::Interrupted => Self::Changed,
            _ => Self::Failed(error),
        }
    }
}

impl From<ReadError> for CompactionError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Deleted
            | ReadError::Io(io::ErrorKind::OutOfMemory | io::ErrorKind::Interrupted) => {
                Self::Changed
            }
            ReadError::Io(io::ErrorKind::StorageFull) => Self::Full,
            ReadError::OutOfRange { .. } | ReadError::Lost(_) | ReadError::Io(_) => {
                Self::Unreadable(error)
            }
        }
    }
}

/// State of one compaction pass over one log.
struct CompactionPass<'a> {
    store: &'a Rc<StoreInner>,
    log: &'a Log,
    keys: KeyMap,
    /// The key map covers offsets below this; later records are kept unchanged. A later tombstone
    /// must not be removed, because the records it deletes would survive.
    upto: i64,
    /// The end of the last batch with keys in the map, which is above `upto` if the map is full.
    keys_end: i64,
    settings: CompactionConfig,
    now_ms: i64,
    /// The last offset of each known producer, sorted.
    producers: Vec<i64>,
    /// Aborted transactions, whose records are removed.
    aborted: AbortedIndex,
    /// Producers with records since their last transaction marker, and whether any of those records
    /// is retained.
    in_transaction: BTreeMap<i64, bool>,
    /// The leader epoch of the previous batch.
    leader_epoch: i32,
    /// The log's bounds before this pass.
    bounds: CompactionBounds,
    /// Markers whose transactions have no records left on any replica.
    removable_markers: Option<EmptiedMarkers>,
    /// Whether a follower was copying the log when the pass began.
    is_being_copied: bool,
    /// Earlier compaction passes removed all records of aborted transactions below this offset.
    cleaned: i64,
    /// The first batch that could not be decoded. Later tombstones may delete its records.
    undecodable_batch: Option<Offset>,
    pace: Throttle,
}

impl StoreInner {
    /// See [`crate::Store::compact`].
    pub(crate) async fn compact(self: &Rc<Self>, now_ms: i64) -> Result<bool, Fenced> {
        if self.rejects_writes() {
            return Err(Fenced);
        }
        if self.compaction.running.replace(true) {
            return Ok(false);
        }
        let _running = RunningGuard(&self.compaction.running);
        let Some((log, backlog)) = self.most_urgent(now_ms).await else {
            return Ok(false);
        };
        let started = self.world.now();
        let outcome = self.compact_log(&log, &backlog, now_ms).await;
        let partition = log.partition();
        match outcome {
            // Ignore errors for a log that is being deleted.
            Err(_) if log.is_being_deleted() => {}
            Ok(upto) => {
                count(&self.counters.compactions, 1);
                let took = self.world.now().since(started);
                tracing::debug!(%partition, from = backlog.from, upto, ?took, "compacted");
                return Ok(true);
            }
            Err(CompactionError::Changed) => {}
            Err(CompactionError::Full) => {
                tracing::warn!(%partition, "not enough disk space for compaction; will retry");
            }
            Err(CompactionError::Unreadable(error)) => {
                tracing::error!(%partition, %error, "cannot read a segment; the log is not compacted until restart");
                log.set_uncompactable();
            }
            Err(CompactionError::TooLarge) => {
                tracing::error!(%partition, "segment too large or too many keys; the log is not compacted until restart");
                log.set_uncompactable();
            }
            Err(CompactionError::Failed(error)) => self.fence("compact a segment", error),
        }
        if self.rejects_writes() { Err(Fenced) } else { Ok(false) }
    }

    /// The log that most needs compaction, if any is due.
    async fn most_urgent(self: &Rc<Self>, now_ms: i64) -> Option<(Log, CompactionBacklog)> {
        let logs: Vec<Log> = self.logs.borrow().values().cloned().collect();
        let (mut bytes, mut ratio_max) = (0, 0.0_f64);
        let mut found: Option<(Log, CompactionBacklog)> = None;
        for log in logs {
            self.world.yield_if_needed().await;
            let config = log.config();
            let Some(settings) = config.compaction else { continue };
            if log.is_being_deleted() || log.is_offline() || log.skips_compaction() {
                continue;
            }
            let settled = log.decided_offset();
            let backlog = log.with_state(|state| plan::assess(state, settled, &config, now_ms));
            let Some(backlog) = backlog else { continue };
            bytes += backlog.dirty_bytes;
            ratio_max = ratio_max.max(backlog.ratio());
            let is_waiting = |log: &Log| !self.compaction.attempted.borrow().contains(&log.id());
            let first = found.as_ref().is_none_or(|(other, it)| {
                is_waiting(&log).cmp(&is_waiting(other)).then(backlog.urgency(it)).is_gt()
            });
            if backlog.is_due(&settings) && first {
                found = Some((log, backlog));
            }
        }
        let (mut attempted, id) =
            (self.compaction.attempted.borrow_mut(), found.as_ref().map(|it| it.0.id()));
        if id.is_none_or(|id| attempted.contains(&id)) {
            attempted.clear();
        }
        attempted.extend(id);
        self.compaction.bytes.set(bytes);
        self.compaction.ratio_max.set((ratio_max * 1e6) as u64);
        found
    }

    /// Runs one compaction pass over a log. Returns the offset below which the log is now
    /// compacted.
    async fn compact_log(
        self: &Rc<Self>,
        log: &Log,
        backlog: &CompactionBacklog,
        now_ms: i64,
    ) -> Result<i64, CompactionError> {
        let _directory = log.use_directory().ok_or(CompactionError::Changed)?;
        log.check_files().await?;
        let truncations = log.truncations();
        self.flush_logs(std::slice::from_ref(log), FlushDepth::Blocks).await?;
        let config = log.config();
        let settings = config.compaction.ok_or(CompactionError::Changed)?;
        let segments = log.segments_to_compact(backlog.until);
        // Data that is not flushed yet is left for the next compaction pass.
        let until = segments.last().map_or(0, |it| it.end).min(backlog.until);
        if until <= backlog.from {
            return Err(CompactionError::Changed);
        }
        let dirty = (until - backlog.from).cast_unsigned();
        let seed = [self.world.random(), self.world.random()];
        let (cleaned, before) = (log.cleaned_offset(), log.compaction_bounds());
        let mut bounds = before;
        if !log.is_replicated() {
            bounds.removal = bounds.removal.max(cleaned);
        }
        let horizon_ms = now_ms.saturating_add(settings.delete_retention_ms);
        let is_valid =
            |it: &EmptiedMarkers| it.truncations == truncations && it.horizon_ms < horizon_ms;
        let emptied = log.emptied_markers().get().filter(is_valid);
        let awaited = emptied.filter(|it| it.superseding > bounds.removal);
        log.emptied_markers().set(awaited);
        let mut pass = CompactionPass {
            store: self,
            log,
            keys: KeyMap::new(dirty, self.compaction.limits.get().key_bytes, seed),
            upto: 0,
            keys_end: 0,
            settings,
            now_ms,
            producers: log.with_state(|state| state.producers.last_offsets()),
            aborted: log.with_state(|state| state.transactions.all_aborted()),
            in_transaction: BTreeMap::new(),
            leader_epoch: 0,
            bounds,
            removable_markers: emptied.filter(|_| awaited.is_none()),
            is_being_copied: log.is_being_copied(),
            cleaned: cleaned.get(),
            undecodable_batch: None,
            pace: Throttle::new(self),
        };
        let upto = pass.build_key_map(&segments, backlog.from..until).await?;
        pass.upto = upto;
        // The bounds must cover everything that the pass removes, even if it is interrupted.
        let current = log.compaction_bounds();
        let widened = CompactionBounds {
            removal: current.removal.max(bounds.removal),
            superseding: current.superseding.max(offset(upto.max(pass.keys_end))),
        };
        // The unclean election of an unfinished copy lowers the bounds.
        let is_outdated = log.truncations() != truncations || current.removal < before.removal;
        if is_outdated || log.set_compaction_bounds(widened).is_err() {
            return Err(CompactionError::Changed);
        }
        let segments = segments.into_iter().filter(|it| it.base < upto).collect();
        for group in plan::groups(segments, config.segment_bytes) {
            let new = pass.write(&group).await?;
            self.swap((log, truncations), &group, new).await?;
        }
        if let Some(offset) = pass.undecodable_batch {
            count(&self.counters.incomplete_compactions, 1);
            tracing::warn!(partition = %log.partition(), %offset, "a batch is malformed or decompresses to more than 64 MiB; compaction keeps it and all later tombstones");
        }
        let keys = pass.keys;
        // Freeing a large key map takes time per page, so do it off the shard thread.
        drop(self.world.blocking(move || drop(keys)).await);
        if log.is_being_deleted() || log.truncations() != truncations || self.rejects_writes() {
            return Err(CompactionError::Changed);
        }
        log.record_compaction(self, upto, log.compaction_bounds());
        let superseding = log.compaction_bounds().superseding;
        let emptied = EmptiedMarkers { below: upto, horizon_ms, superseding, truncations };
        log.emptied_markers().set(awaited.or(Some(emptied)));
        log.notify_compacted();
        Ok(upto)
    }

    /// Replaces adjacent segments with their compacted segment, and deletes the old files once the
    /// replacement is durable in the journal.
    async fn swap(
        self: &Rc<Self>,
        (log, truncations): (&Log, u32),
        group: &[SegmentState],
        new: SegmentState,
    ) -> Result<(), CompactionError> {
        let held = log.lock_files(self).await?;
        let unchanged = log.truncations() == truncations
            && group.iter().all(|old| log.segment_name(old.base) == Some(old.name()));
        let bases = bases(group);
        if !unchanged || log.is_being_deleted() || self.rejects_writes() {
            log.set_compacting_segment(None);
            self.remove_segment_files(log, &[new.name()]).await;
            return Err(CompactionError::Changed);
        }
        let mut segment = Vec::new();
        crate::checkpoint::encode_segment(&mut segment, &new);
        let old = log.swap_segments(self, bases.clone(), new);
        let entry =
            Entry::Swap { log: log.id(), from: bases.start, to: bases.end, segment: &segment };
        let ticket = self.queue_entry(log, &entry);
        log.set_compacting_segment(None);
        self.update_dirty(log);
        self.memory.io_progress.notify_all();
        drop(held);
        // Until the `Swap` journal entry is durable, recovery would use the old segments.
        self.durable(ticket.0).await.map_err(|_fenced| CompactionError::Changed)?;
        self.confirm_durable().await.map_err(|_fenced| CompactionError::Changed)?;
        // The log may have been emptied meanwhile, and a new segment may have an old one's name.
        let _held = log.lock_files(self).await?;
        let names = old.iter().map(SegmentState::name).filter(|it| !log.owns_segment(*it));
        let names: Vec<SegmentName> = names.collect();
        self.remove_segment_files(log, &names).await;
        Ok(())
    }
}

/// The offset range that contains the base offsets of the segments in `group`.
fn bases(group: &[SegmentState]) -> Range<i64> {
    let first = group.first().map_or(0, |it| it.base);
    first..group.last().map_or(first, |it| it.base + 1)
}

impl CompactionPass<'_> {
    /// Writes the retained records of the adjacent segments in `group` as one new segment.
    async fn write(&mut self, group: &[SegmentState]) -> Result<SegmentState, CompactionError> {
        let (Some(first), Some(last)) = (group.first(), group.last()) else {
            return Err(CompactionError::Changed);
        };
        let generation = group.iter().map(|it| it.generation).max().unwrap_or(0) + 1;
        let name = SegmentName { base: first.base, generation };
        let bytes: u64 = group.iter().map(|it| u64::from(it.length)).sum();
        self.log.set_compacting_segment(Some(name));
        let written = async {
            let mut output =
                SegmentWriter::create(self.store, self.log, name, bytes, last.created_ms).await?;
            for segment in group {
                self.copy(segment, last.end, &mut output).await?;
            }
            Ok(output.finish().await?)
        };
        let written: Result<SegmentState, CompactionError> = written.await;
        if written.is_err() {
            self.log.set_compacting_segment(None);
            self.store.remove_segment_files(self.log, &[name]).await;
        }
        written
    }

    /// Copies the retained records of a segment. The batch that ends at `group_end` is always kept,
    /// empty if necessary, so that readers can advance past the segment.
    async fn copy(
        &mut self,
        segment: &SegmentState,
        group_end: i64,
        output: &mut SegmentWriter,
    ) -> Result<(), CompactionError> {
        let mut at = segment.base;
        while at < segment.end {
            let regions = scan::read(self.log, segment, at, &self.pace).await?;
            count(&self.store.counters.compact_in_bytes, regions.block.len() as u64);
            for placed in regions.batches() {
                let next = placed.next_offset();
                if next <= at {
                    continue;
                }
                let Ok(batch) = RawBatch(placed.bytes).check() else {
                    return Err(CompactionError::Unreadable(ReadError::Lost(at..next)));
                };
                if let Some(bytes) = self.filter_batch(&batch, next == group_end).await
                    && output.put(bytes.as_ref().map_or(placed.bytes, |it| it)).await?
                {
                    self.pace.pause(self.store).await?;
                }
                self.store.world.yield_if_needed().await;
            }
            at = regions.end_offset;
            self.pace.pause(self.store).await?;
        }
        Ok(())
    }

    /// Whether a batch belongs to a transaction that was aborted.
    fn is_aborted(&self, batch: &CheckedBatch<'_>) -> bool {
        batch.is_transactional()
            && self.aborted.contains(batch.header().producer_id(), batch.base_offset().get())
    }

    /// Whether the batch's tombstones, or the marker that it is, may be removed: consumers have had
    /// `delete.retention.ms` to read them (KIP-534), and no replica still needs them.
    fn is_expired(&self, batch: &CheckedBatch<'_>) -> bool {
        let CompactionBounds { removal, superseding } = self.bounds;
        // A marker is needed as long as any replica has a record of its transaction. Such a record
        // can be superseded long after the marker.
        let Some(horizon) = batch.delete_horizon() else { return false };
        let covers =
            |it: EmptiedMarkers| batch.base_offset().get() < it.below && horizon <= it.horizon_ms;
        let is_emptied_everywhere = !self.is_being_copied
            && (superseding <= removal || self.removable_markers.is_some_and(covers));
        let is_compacted_everywhere =
            batch.base_offset() < removal && (!batch.is_control() || is_emptied_everywhere);
        horizon <= self.now_ms
            && (is_compacted_everywhere || mutation::on(Bug::CompactionIgnoresReplicas))
    }

    /// The delete horizon for tombstones and markers. A batch can come with a horizon from another
    /// replica or a snapshot. That is too early if this pass may remove records that it applies to,
    /// because consumers could read those until now.
    fn delete_horizon(&self, may_remove_records: bool) -> DeleteHorizon {
        let horizon = self.now_ms.saturating_add(self.settings.delete_retention_ms);
        match may_remove_records {
            true => DeleteHorizon::AtLeast(horizon),
            false => DeleteHorizon::IfUnset(horizon),
        }
    }

    /// Filters a transaction marker, like [`Self::filter_batch`]. It gets its delete horizon when
    /// the last record of its transaction is removed, and is itself removed in a later pass.
    fn filter_marker(&mut self, batch: &CheckedBatch<'_>, last: bool) -> Option<Option<Vec<u8>>> {
        let records = self.in_transaction.remove(&batch.header().producer_id());
        let end = batch.base_offset().get() + 1;
        let is_clean = end <= self.cleaned;
        match records {
            Some(true) => Some(None),
            None if is_clean
                && !last
                && self.is_expired(batch)
                && self.log.try_remove_below(end) =>
            {
                None
            }
            Some(false) | None => {
                let horizon = self.delete_horizon(records.is_some());
                match batch.filter(batch.record_bytes(), horizon, |_| true) {
                    Ok(FilterResult::Some(marker)) => Some(marker.encode().ok()),
                    Ok(FilterResult::Untouched | FilterResult::Nothing) | Err(_) => Some(None),
                }
            }
        }
    }

    /// Filters a batch. Returns `None` to drop it, `Some(None)` to keep it unchanged, or the
    /// rewritten batch.
    async fn filter_batch(
        &mut self,
        batch: &CheckedBatch<'_>,
        last: bool,
    ) -> Option<Option<Vec<u8>>> {
        if batch.base_offset().get() >= self.upto {
            return Some(None);
        }
        // A new replica takes the start of each leader epoch from the batches that it copies. With
        // a later start, it would accept a follower's diverged records of the previous epoch.
        let epoch = batch.header().leader_epoch();
        let last = std::mem::replace(&mut self.leader_epoch, epoch) < epoch || last;
        if batch.is_control() {
            return self.filter_marker(batch, last);
        }
        let filtered = self.filter_records(batch, last).await;
        if batch.is_transactional() && batch.record_count() > 0 {
            let is_retained = filtered
                .as_ref()
                .is_some_and(|it| it.as_ref().is_none_or(|bytes| bytes.len() > HEADER_BYTES));
            *self.in_transaction.entry(batch.header().producer_id()).or_default() |= is_retained;
        }
        filtered
    }

    /// Filters a batch of records, like [`Self::filter_batch`].
    async fn filter_records(
        &mut self,
        batch: &CheckedBatch<'_>,
        last: bool,
    ) -> Option<Option<Vec<u8>>> {
        let last_offset = batch.base_offset().get() + i64::from(batch.offset_count()) - 1;
        let kept = last
            || batch.producer().is_some() && self.producers.binary_search(&last_offset).is_ok();
        if batch.record_count() == 0 {
            return kept.then_some(None);
        }
        if self.is_aborted(batch) {
            return kept.then(|| Some(batch.emptied().to_vec()));
        }
        let decompressed;
        let section = match batch.compression() {
            Compression::None => batch.record_bytes(),
            Compression::Gzip | Compression::Snappy | Compression::Lz4 | Compression::Zstd => {
                let Some(bytes) = scan::decompress_records(self.store, batch).await else {
                    self.undecodable_batch.get_or_insert(batch.base_offset());
                    return Some(None);
                };
                decompressed = bytes;
                &decompressed
            }
        };
        let expired = self.undecodable_batch.is_none() && self.is_expired(batch);
        let is_dirty = last_offset >= self.cleaned.max(self.bounds.removal.get());
        let filtered = batch.filter(section, self.delete_horizon(is_dirty), |record| {
            let Some(key) = record.key else { return false };
            let newest = self.keys.get(key).is_none_or(|newest| record.offset >= newest);
            let is_removed = || expired && self.log.try_remove_below(record.offset + 1);
            newest && (record.value.is_some() || !is_removed())
        });
        match filtered {
            // Never remove records that cannot be parsed.
            Err(_) => {
                self.undecodable_batch.get_or_insert(batch.base_offset());
                Some(None)
            }
            Ok(FilterResult::Untouched) => Some(None),
            Ok(FilterResult::Nothing) => kept.then(|| Some(batch.emptied().to_vec())),
            Ok(FilterResult::Some(filtered)) => {
                match scan::compress_batch(self.store, filtered).await {
                    Some(packed) => Some(Some(packed)),
                    None => Some(None),
                }
            }
        }
    }
}
