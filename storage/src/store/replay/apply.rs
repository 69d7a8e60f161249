//! Applies each kind of journal entry to the log state.

use std::ops::Range;

use protocol::batch::{BatchHeader, HEADER_BYTES};
use protocol::crc::crc32c_append;
use protocol::ids::{PartitionIndex, TopicId, TopicPartition};
use protocol::mutation::{self, Bug};

use super::{GroupContext, Replay};
use crate::bytes::Decoder;
use crate::checkpoint::{decode_record, decode_segment};
use crate::journal::entry::{BytesKind, Entry, Run};
use crate::limits::{round_down, round_up};
use crate::log::Log;
use crate::log::state::{BatchPlacement, Lifecycle, LogState, SegmentState, crc_from_header};
use crate::log::tail::SegmentTail;
use crate::log::transactions::Marker;
use crate::segment::index::IndexEntry;
use crate::segment::walk::{BatchIter, batch_bytes};
use crate::store::StoreInner;
use crate::store::report::RecoveryReport;

/// Index interval used during replay, when the topic's configuration is not yet available.
const INDEX_INTERVAL: u32 = 4096;

/// The fields of an `Extent` entry other than its log id and offset range.
struct ExtentEntry<'a> {
    write_start: u32,
    start: u32,
    end: u32,
    headers: &'a [u8],
}

/// The fields of a `Bytes` entry other than its log id and offset range.
struct BytesEntry<'a> {
    position: u32,
    kind: BytesKind,
    bytes: &'a [u8],
}

impl Replay {
    pub(super) fn apply(
        &mut self,
        entry: &Entry<'_>,
        at: GroupContext,
        report: &mut RecoveryReport,
    ) {
        match *entry {
            Entry::Bytes { run, position, kind, bytes } => {
                let bytes_entry = BytesEntry { position, kind, bytes };
                if self.apply_bytes(&run, &bytes_entry, at, report) {
                    self.holes.record_run(&run);
                }
            }
            Entry::Extent { run, write_start, start, end, headers, .. } => {
                let extent = ExtentEntry { write_start, start, end, headers };
                self.apply_extent(&run, &extent, at, report);
                self.holes.record_run(&run);
            }
            Entry::Create { log, topic, partition, epoch, first } => {
                let Some(index) = PartitionIndex::new(partition) else { return };
                if self.is_unused(log) {
                    let partition = TopicPartition { topic: TopicId::new(topic), index };
                    let mut state = LogState::new(log, partition, epoch, first);
                    state.epochs.assign(epoch, first);
                    self.add_log(state);
                }
            }
            Entry::Adopt { record } => {
                if let Ok(recorded) = decode_record(&mut Decoder(record)) {
                    self.adopt(recorded.state, at);
                }
            }
            Entry::Delete { log, stray } => self.update_log(log, at, |log, inner| {
                log.set_lifecycle(if stray {
                    Lifecycle::MovingToStray
                } else {
                    Lifecycle::Deleting
                });
                let logs = &mut *inner.logs.borrow_mut();
                if logs.get(&log.partition()).is_some_and(|it| it.id() == log.id()) {
                    logs.remove(&log.partition());
                }
                inner.deleting.borrow_mut().insert(log.partition());
            }),
            Entry::EpochStart { log, epoch, start } => self.update_state(log, at, |state| {
                state.epoch = state.epoch.max(epoch);
                // The log ends after `start` only if its truncation was in a missing journal group.
                // The records that were not removed must keep their earlier leader epoch.
                state.epochs.assign(epoch, start.max(state.end));
            }),
            Entry::Truncate { log, to, emptied, kept } => {
                self.truncate(log, at, (to, emptied), kept, report);
            }
            Entry::Opened { .. } | Entry::CleanShutdown { .. } => {}
            Entry::LogStart { log, to } => self.update_state(log, at, |state| {
                state.trim(to);
            }),
            Entry::Roll { log, sealed_base, base, .. } => {
                self.roll(log, sealed_base..base, at, report);
            }
            Entry::HighWatermark { log, to } => {
                self.update_state(log, at, |state| {
                    state.high_watermark = state.high_watermark.max(to);
                });
            }
            Entry::Quarantine { log, first, next } => {
                self.update_state(log, at, |state| state.quarantine(first..next));
            }
            Entry::Swap { log, from, to, segment } => self.swap(log, at, from..to, segment),
            Entry::Cleaned { log, to, bounds } => {
                self.update_state(log, at, |state| state.mark_cleaned(to, bounds));
            }
            Entry::Disown { log, .. } => self.disown(log),
        }
    }

    /// Whether no log has had this id yet. An id that is used but unknown belongs to a deleted log,
    /// whose entries must be skipped: its partition may have another log by now.
    fn is_unused(&self, id: u32) -> bool {
        id >= self.inner.next_log.get()
    }

    /// Replays a `Disown` journal entry, even if the checkpoint is newer: a checkpoint of an older
    /// release can still list the log as being deleted. Deleting it again would remove the files of
    /// the partition's next log.
    fn disown(&self, id: u32) {
        let Some(log) = self.inner.by_id.borrow_mut().remove(&id) else { return };
        log.set_lifecycle(Lifecycle::Deleting);
        let logs = &mut *self.inner.logs.borrow_mut();
        if logs.get(&log.partition()).is_some_and(|it| it.id() == id) {
            logs.remove(&log.partition());
        }
        self.inner.deleting.borrow_mut().remove(&log.partition());
    }

    /// Runs `change` unless the checkpoint already reflects the entry.
    fn update_log(&self, id: u32, at: GroupContext, change: impl FnOnce(&Log, &StoreInner)) {
        if self.is_reflected(id, at) {
            return;
        }
        if let Some(log) = self.log(id) {
            change(&log, &self.inner);
        }
    }

    fn update_state(&self, id: u32, at: GroupContext, change: impl FnOnce(&mut LogState)) {
        self.update_log(id, at, |log, _| log.with_state_mut(change));
    }

    fn is_reflected(&self, id: u32, at: GroupContext) -> bool {
        self.as_of.get(&id).is_some_and(|as_of| at.sequence < *as_of)
    }

    /// Replays a `Roll` journal entry that seals a segment with the offsets `sealed`. After missing
    /// journal groups, those offsets show whether the groups had appended or truncated records.
    fn roll(&mut self, id: u32, sealed: Range<i64>, at: GroupContext, report: &mut RecoveryReport) {
        let Some(log) = self.log(id).filter(|_| !self.is_reflected(id, at)) else { return };
        let base = sealed.end;
        if self.outcome.damaged {
            self.redo_missing_truncation(&log, sealed, at, report);
            let end = log.with_state(|state| state.end);
            // A new segment starts at the log end, except after an offset gap beyond `i32::MAX`.
            if matches!(i32::try_from(base - end), Ok(1..)) {
                self.mark_lost(&log, end, base, report);
                log.with_state_mut(|state| state.end = base);
            }
        }
        if log.with_state(|state| state.active().is_none_or(|it| it.base < base || it.length > 0)) {
            log.with_state_mut(|state| state.roll(base, at.wall_ms));
            log.with_tails(|tails| {
                if let Some(tail) = tails.back_mut() {
                    tail.pad();
                    tail.sealed = true;
                }
            });
        }
    }

    /// Truncates the log if a `Truncate` entry must have been in missing journal groups. According
    /// to the next entry, the active segment had the offsets `active`. A truncation starts a new
    /// segment, so the log is cut at that segment's base offset.
    fn redo_missing_truncation(
        &mut self,
        log: &Log,
        active: Range<i64>,
        at: GroupContext,
        report: &mut RecoveryReport,
    ) {
        let is_contradicted = |state: &LogState| {
            let overlaps = |it: &SegmentState| it.base != active.start && active.start < it.end;
            active.end < state.end || state.active().is_some_and(overlaps)
        };
        if !log.with_state(is_contradicted) {
            return;
        }
        let to = active.start.min(active.end);
        tracing::error!(partition = %log.partition(), to, "the missing journal writes had truncated this log; truncating it again");
        self.forget_replayed_data(log, to);
        let (emptied, kept) = log.with_state(|state| {
            let emptied = to <= state.log_start;
            let cut = state.segments.iter().find(|it| !emptied && it.base < to && to < it.end);
            (emptied, cut.map(|it| regions_below(it, to)))
        });
        let lost_from = kept.as_ref().map_or(to, |it| it.end);
        truncate_state(log, (to, emptied), kept, at);
        if lost_from < to {
            self.mark_lost(log, lost_from, to, report);
        }
    }

    /// Drops the data that was replayed into memory before a truncation to offset `to`.
    fn forget_replayed_data(&mut self, log: &Log, to: i64) {
        let bases: Vec<i64> = log.with_tails(|tails| tails.iter().map(|it| it.base).collect());
        for base in bases {
            log.forget_segment(&self.inner, base);
        }
        self.holes.truncated(log.id(), to);
    }

    /// Replays a `Swap` journal entry. The files of the replaced segments may still exist.
    fn swap(&mut self, id: u32, at: GroupContext, bases: Range<i64>, segment: &[u8]) {
        if self.is_reflected(id, at) {
            return;
        }
        let Some(log) = self.log(id) else { return };
        let Ok(segment) = decode_segment(&mut Decoder(segment)) else { return };
        let old = log.swap_segments(&self.inner, bases, segment);
        let names = old.iter().map(SegmentState::name).collect();
        self.outcome.obsolete.push((log, names));
    }

    /// Replays a `Truncate` journal entry. The log was fully flushed at that point, so everything
    /// replayed into memory so far is either in a segment or discarded. This holds even if the
    /// checkpoint already reflects the truncation.
    fn truncate(
        &mut self,
        id: u32,
        at: GroupContext,
        (to, emptied): (i64, bool),
        kept: &[u8],
        report: &mut RecoveryReport,
    ) {
        let Some(log) = self.log(id) else { return };
        self.forget_replayed_data(&log, to);
        if self.is_reflected(id, at) {
            log.with_state_mut(|state| {
                for segment in &mut state.segments {
                    if let Some(flushed) = self.checkpoint_flushed.remove(&(id, segment.base)) {
                        segment.flushed = flushed;
                    }
                }
            });
            return;
        }
        let kept = match kept {
            [] => None,
            kept => match decode_segment(&mut Decoder(kept)) {
                Ok(kept) => Some(kept),
                Err(_) => {
                    // Without the segment's state, the records below the truncation point cannot be
                    // located.
                    tracing::error!(partition = %log.partition(), "cannot decode a truncation entry; taking the log offline");
                    log.set_offline();
                    return;
                }
            },
        };
        // If the log ends below `to` and lacks the segment that was cut, the records in between
        // were appended in missing journal groups. They must be marked as lost.
        let (end, is_kept_known) = log.with_state(|state| {
            (state.end, kept.as_ref().is_some_and(|it| state.segment(it.base).is_some()))
        });
        let removed = truncate_state(&log, (to, emptied), kept.clone(), at);
        if self.outcome.damaged && !emptied && !is_kept_known && end < to {
            self.mark_lost(&log, end, to, report);
        }
        let names = removed.iter().map(SegmentState::name).collect();
        self.outcome.obsolete.push((log.clone(), names));
        self.outcome.shorter.extend(kept.map(|kept| (log, kept)));
    }

    /// Replays an `Adopt` journal entry, which replaces the whole state of a flushed log.
    fn adopt(&mut self, state: LogState, at: GroupContext) {
        if self.is_reflected(state.id, at) {
            return;
        }
        let Some(log) = self.log(state.id) else {
            // With an unused id, the log comes from another store, or its `Create` entry was in a
            // damaged journal group.
            if self.is_unused(state.id) || mutation::on(Bug::DeletedLogRevived) {
                self.add_log(state);
            }
            return;
        };
        debug_assert_eq!(log.partition(), state.partition, "a log id changed its partition");
        self.forget_replayed_data(&log, state.end);
        log.with_state_mut(|it| *it = state);
    }

    /// Prepares to replay a run of batches: rolls to the run's segment if needed, and marks any
    /// offset gap before the run as lost. Returns false if the log already contains the run.
    fn begin_run(
        &mut self,
        log: &Log,
        run: &Run,
        at: GroupContext,
        report: &mut RecoveryReport,
    ) -> bool {
        if self.outcome.damaged {
            self.redo_missing_truncation(log, run.segment..run.first, at, report);
        }
        let end = log.with_state(|state| state.end);
        if run.next <= end {
            return false;
        }
        let active = log.with_state(|state| state.active().map(|it| it.base));
        if active.is_none_or(|it| it < run.segment) {
            log.with_state_mut(|state| state.roll(run.segment, at.wall_ms));
        }
        if run.first > end {
            self.mark_lost(log, end, run.first, report);
        }
        true
    }

    /// Replays a `Bytes` entry. Returns false if the entry repeats older bytes and was rejected.
    fn apply_bytes(
        &mut self,
        run: &Run,
        entry: &BytesEntry<'_>,
        at: GroupContext,
        report: &mut RecoveryReport,
    ) -> bool {
        let BytesEntry { position, kind, bytes } = *entry;
        let Some(log) = self.log(run.log) else { return true };
        let new = kind == BytesKind::Whole && !self.is_reflected(run.log, at);
        if new && self.begin_run(&log, run, at, report) {
            log.with_state_mut(|state| {
                for placed in BatchIter::new(bytes, position, run.first) {
                    let placement = BatchPlacement {
                        header: placed.header,
                        position: placed.position,
                        bytes: placed.bytes.len() as u32,
                        now_ms: at.wall_ms,
                        index_interval: INDEX_INTERVAL,
                        marker: Marker::of(placed.header, &placed.bytes[HEADER_BYTES..]),
                        settled: 0,
                    };
                    apply_batch(state, &placement, |crc| crc32c_append(crc, placed.bytes));
                }
            });
        }
        let segment = |state: &LogState| state.segment(run.segment).and_then(journaled_range);
        let Some((flushed, length)) = log.with_state(segment) else { return true };
        if kind == BytesKind::Repeated && position as usize + bytes.len() > length as usize {
            // The journal groups with the original bytes are damaged; that loss is reported for
            // those groups.
            return false;
        }
        let skipped = flushed.saturating_sub(position) as usize;
        let Some(bytes) = bytes.get(skipped..).filter(|bytes| !bytes.is_empty()) else {
            return true;
        };
        let position = position + skipped as u32;
        match kind {
            BytesKind::Whole => self.holes.check_gap(&log, run, position),
            BytesKind::Repeated if append_at(&log, run.segment, flushed) < position => {
                return false;
            }
            BytesKind::Continues | BytesKind::Repeated => {}
        }
        self.holes.fill(run, position..position + bytes.len() as u32);
        let inner = self.inner.clone();
        with_tail(&log, run.segment, flushed, |tail| {
            let mut on_new_chunk = |start, capacity| {
                inner.register_chunk((run.log, run.segment, start), capacity);
            };
            if position < tail.append_at {
                tail.truncate(&inner.world, position, &mut on_new_chunk);
            } else if position > tail.append_at {
                tail.skip_to(&inner.world, position, &mut on_new_chunk);
            }
            let chunk_bytes = bytes.len().clamp(4096, inner.config.tuning.chunk_bytes);
            tail.push(&inner.world, bytes, chunk_bytes, &mut on_new_chunk);
            tail.mark_journaled(at.generation, position, position + bytes.len() as u32);
        });
        true
    }

    fn apply_extent(
        &mut self,
        run: &Run,
        extent: &ExtentEntry<'_>,
        at: GroupContext,
        report: &mut RecoveryReport,
    ) {
        let ExtentEntry { write_start, start, end, headers } = *extent;
        let Some(log) = self.log(run.log) else { return };
        if !self.is_reflected(run.log, at) && self.begin_run(&log, run, at, report) {
            log.with_state_mut(|state| {
                let mut position = start;
                for header_bytes in headers.as_chunks::<HEADER_BYTES>().0 {
                    let Some(header) = BatchHeader::peek(header_bytes) else { return };
                    let Some(bytes) = batch_bytes(header).map(|it| it as u32) else { return };
                    let placement = BatchPlacement {
                        header,
                        position,
                        bytes,
                        now_ms: at.wall_ms,
                        index_interval: INDEX_INTERVAL,
                        // Transaction markers are never written directly to a segment as extents.
                        marker: None,
                        settled: 0,
                    };
                    let batch_crc = header.crc();
                    apply_batch(state, &placement, |crc| {
                        crc_from_header(crc, header_bytes, bytes, batch_crc)
                    });
                    position = position.saturating_add(bytes);
                }
            });
        }
        let segment = log.with_state(|state| state.segment(run.segment).and_then(journaled_range));
        let Some((flushed, _)) = segment.filter(|(flushed, _)| *flushed < end) else { return };
        self.holes.check_gap(&log, run, write_start);
        if self.is_reflected(run.log, at) {
            self.checkpoint_flushed.entry((run.log, run.segment)).or_insert(flushed);
        }
        let inner = self.inner.clone();
        let flushed = with_tail(&log, run.segment, flushed, |tail| {
            tail.name_is_durable = true;
            tail.recover_extent(&inner.world, write_start, end, |start, capacity| {
                inner.register_chunk((run.log, run.segment, start), capacity);
            });
            tail.mark_journaled(at.generation, start, end);
            tail.flushed
        });
        log.with_state_mut(|state| {
            if let Some(segment) = state.segment_mut(run.segment) {
                segment.flushed = flushed;
            }
        });
    }
}

/// Truncates the log's state to offset `to`, and returns the removed segments. A log is flushed
/// before it is truncated, so the remaining records are in their segment files.
fn truncate_state(
    log: &Log,
    (to, emptied): (i64, bool),
    kept: Option<SegmentState>,
    at: GroupContext,
) -> Vec<SegmentState> {
    log.with_state_mut(|state| {
        let removed = match emptied {
            true => state.start_at(to, at.wall_ms),
            false => state.truncate(to, kept, at.wall_ms),
        };
        for segment in &mut state.segments {
            segment.flushed = segment.flushed.max(round_up(segment.length));
        }
        removed
    })
}

/// `segment` without the index region that contains `offset` and all later ones. It is empty if
/// that region's entry is only in the index file, which replay does not read.
fn regions_below(segment: &SegmentState, offset: i64) -> SegmentState {
    let start = |entry: &IndexEntry| segment.base + i64::from(entry.relative);
    let mut kept = segment.clone();
    kept.pending.retain(|it| start(it) <= offset);
    let Some(cut) = kept.pending.pop() else {
        return SegmentState::new(segment.base, segment.created_ms);
    };
    let length = cut.position - cut.gap;
    SegmentState { end: start(&cut), length, flushed: round_up(length), ..kept }
}

/// A segment's flushed position and length; the bytes between them are only in the journal. `None`
/// if the segment was compacted, which makes its journal data obsolete.
fn journaled_range(segment: &SegmentState) -> Option<(u32, u32)> {
    (segment.generation == 0).then_some((segment.flushed, segment.length))
}

/// Applies a batch unless it overlaps data that the active segment already has.
fn apply_batch(state: &mut LogState, placement: &BatchPlacement<'_>, crc: impl FnOnce(u32) -> u32) {
    let fits = state.active().is_some_and(|it| it.length <= placement.position);
    if fits {
        state.apply_batch(placement, crc);
    }
}

/// The end position of a segment's in-memory data.
pub(super) fn append_at(log: &Log, base: i64, flushed: u32) -> u32 {
    log.with_tail(base, |tail| tail.append_at).unwrap_or_else(|| round_down(flushed))
}

/// Calls `with` on a segment's in-memory write state (`SegmentTail`), creating that state if
/// needed.
fn with_tail<R>(log: &Log, base: i64, flushed: u32, with: impl FnOnce(&mut SegmentTail) -> R) -> R {
    log.with_tails(|tails| {
        let at = tails.partition_point(|tail| tail.base < base);
        if tails.get(at).is_none_or(|tail| tail.base != base) {
            tails.insert(at, SegmentTail::new(base, round_down(flushed)));
        }
        with(&mut tails[at])
    })
}
