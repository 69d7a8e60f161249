//! A log's metadata: everything that a checkpoint records and replay rebuilds. Append and replay
//! use the same functions, so that both produce the same state.

use std::collections::VecDeque;
use std::ops::Range;

use protocol::batch::{Attributes, BatchHeader, HEADER_BYTES, NO_PRODUCER};
use protocol::crc::{crc32c, crc32c_append};
use protocol::ids::TopicPartition;

use crate::checksum::{COMBINE_MIN_BYTES, combine};
use crate::log::CompactionBounds;
use crate::log::epochs::LeaderEpochCache;
use crate::log::producers::{ProducedBatch, ProducerStamp, Producers};
use crate::log::transactions::{Marker, Transactions};
use crate::segment::SegmentName;
use crate::segment::index::IndexEntry;
use crate::segment::walk::next_offset;

/// Whether a log is live or being removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lifecycle {
    Live,
    /// The log's files are being removed.
    Deleting,
    /// The log's directory is being moved to `.stray`.
    MovingToStray,
}

/// The state of one log.
///
/// `log_start <= end`; segments are in order, the last one is active; the others are sealed.
#[derive(Debug, Clone)]
pub(crate) struct LogState {
    pub(crate) id: u32,
    pub(crate) partition: TopicPartition,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) log_start: i64,
    pub(crate) end: i64,
    pub(crate) high_watermark: i64,
    /// The latest leader epoch, or -1 if there is none.
    pub(crate) epoch: i32,
    pub(crate) epochs: LeaderEpochCache,
    /// The offset below which the log has been compacted.
    pub(crate) cleaned: i64,
    pub(crate) bounds: CompactionBounds,
    /// Sorted offset ranges that are lost or unreadable on this replica.
    pub(crate) quarantined: Vec<Range<i64>>,
    /// Whether changes to the log may be missing, so that even its readable records, epochs and
    /// producers may differ from those of other replicas. Only emptying the log clears this.
    pub(crate) is_incomplete: bool,
    pub(crate) segments: VecDeque<SegmentState>,
    pub(crate) producers: Producers,
    pub(crate) transactions: Transactions,
}

/// The state of one segment. Positions and lengths are bytes from the start of its file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SegmentState {
    pub(crate) base: i64,
    /// How often compaction rewrote the segment; part of its file name. If this count is above 0,
    /// the segment is fully flushed and may have offset gaps.
    pub(crate) generation: u32,
    /// The offset after the segment's last batch.
    pub(crate) end: i64,
    /// The position where the last batch ends.
    pub(crate) length: u32,
    /// All bytes below this position are in the file and synced. Block-aligned.
    pub(crate) flushed: u32,
    /// The largest timestamp, or -1 if there is none.
    pub(crate) max_timestamp: i64,
    /// Base offset of the batch with the largest timestamp.
    pub(crate) max_timestamp_offset: i64,
    pub(crate) created_ms: i64,
    /// Number of pages in the index file.
    pub(crate) pages: u32,
    /// The largest timestamp in the regions that the index file covers.
    pub(crate) paged_timestamp: i64,
    /// Index entries that are not yet in the index file. The active segment's last entry is open
    /// and can still grow.
    pub(crate) pending: Vec<IndexEntry>,
}

impl SegmentState {
    pub(crate) const fn new(base: i64, created_ms: i64) -> Self {
        Self {
            base,
            generation: 0,
            end: base,
            length: 0,
            flushed: 0,
            max_timestamp: -1,
            max_timestamp_offset: -1,
            created_ms,
            pages: 0,
            paged_timestamp: -1,
            pending: Vec::new(),
        }
    }

    /// The name of the segment's files.
    pub(crate) fn name(&self) -> SegmentName {
        SegmentName { base: self.base, generation: self.generation }
    }

    /// The position of the next batch, unless padding is added first: after the last batch, or at
    /// the next block if the last block was already flushed.
    pub(crate) fn append_position(&self) -> u32 {
        self.length.max(self.flushed)
    }

    /// Where the index region at `pending[at]` ends.
    pub(crate) fn pending_end(&self, at: usize) -> u32 {
        self.pending.get(at + 1).map_or(self.length, |next| next.position - next.gap)
    }
}

/// A batch and its position in the active segment, during an append or replay.
pub(crate) struct BatchPlacement<'a> {
    /// The stored header, with base offset and leader epoch stamped.
    pub(crate) header: &'a BatchHeader,
    pub(crate) position: u32,
    pub(crate) bytes: u32,
    /// The append time, in milliseconds since the Unix epoch.
    pub(crate) now_ms: i64,
    /// Log bytes between index entries.
    pub(crate) index_interval: u32,
    /// The transaction marker, if this is a control batch that ends a transaction.
    pub(crate) marker: Option<Marker>,
    /// The records below this offset can no longer be truncated.
    pub(crate) settled: i64,
}

/// Extends an index region's checksum `crc` over a batch.
pub(crate) fn crc_over_pieces(
    crc: u32,
    header: &[u8; HEADER_BYTES],
    records: &[u8],
    batch_crc: u32,
) -> u32 {
    if HEADER_BYTES + records.len() < COMBINE_MIN_BYTES {
        return crc32c_append(crc32c_append(crc, header), records);
    }
    crc_from_header(crc, header, (HEADER_BYTES + records.len()) as u32, batch_crc)
}

/// Like `crc_over_pieces`, without reading the records. The batch's own CRC covers all but its
/// first 21 bytes.
pub(crate) fn crc_from_header(crc: u32, header: &[u8], batch_bytes: u32, batch_crc: u32) -> u32 {
    let front = protocol::batch::CRC_COVERS_FROM;
    // Starting a checksum is cheaper than resuming one, and a large batch often starts a region.
    let crc =
        if crc == 0 { crc32c(&header[..front]) } else { crc32c_append(crc, &header[..front]) };
    combine(crc, batch_crc, batch_bytes - front as u32)
}

impl LogState {
    pub(crate) fn new(id: u32, partition: TopicPartition, epoch: i32, first: i64) -> Self {
        Self {
            id,
            partition,
            lifecycle: Lifecycle::Live,
            log_start: first,
            end: first,
            high_watermark: first,
            epoch,
            epochs: LeaderEpochCache::default(),
            cleaned: first,
            bounds: CompactionBounds::implied_by(first),
            quarantined: Vec::new(),
            is_incomplete: false,
            segments: VecDeque::new(),
            producers: Producers::default(),
            transactions: Transactions::default(),
        }
    }

    /// The segment that appends go to.
    pub(crate) fn active(&self) -> Option<&SegmentState> {
        self.segments.back()
    }

    /// The index of the segment with base offset `base`, which is usually the last.
    fn position(&self, base: i64) -> Option<usize> {
        if self.active()?.base == base {
            return Some(self.segments.len() - 1);
        }
        debug_assert!(self.segments.iter().is_sorted_by_key(|it| it.base), "unordered segments");
        self.segment_of(base).filter(|at| self.segments[*at].base == base)
    }

    /// The segment with base offset `base`.
    pub(crate) fn segment_mut(&mut self, base: i64) -> Option<&mut SegmentState> {
        self.position(base).map(|at| &mut self.segments[at])
    }

    pub(crate) fn segment(&self, base: i64) -> Option<&SegmentState> {
        self.position(base).map(|at| &self.segments[at])
    }

    /// The index of the segment that contains `offset`.
    pub(crate) fn segment_of(&self, offset: i64) -> Option<usize> {
        self.segments.partition_point(|it| it.base <= offset).checked_sub(1)
    }

    /// Bytes in all segments.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.segments.iter().map(|it| u64::from(it.length)).sum()
    }

    /// Starts a new active segment at `base`, which seals the previous one.
    pub(crate) fn roll(&mut self, base: i64, created_ms: i64) {
        self.segments.push_back(SegmentState::new(base, created_ms));
    }

    /// Replaces the segments whose base offset is in `bases` with `segment`, and returns the old
    /// ones.
    pub(crate) fn swap(&mut self, bases: Range<i64>, segment: SegmentState) -> Vec<SegmentState> {
        let first = self.segments.partition_point(|it| it.base < bases.start);
        let next = self.segments.partition_point(|it| it.base < bases.end).max(first);
        let removed = self.segments.drain(first..next).collect();
        self.segments.insert(first, segment);
        removed
    }

    /// Updates the state for a batch appended to the active segment. `crc` extends an index
    /// region's checksum over the batch. Returns whether the batch's producer is new to this log.
    pub(crate) fn apply_batch(
        &mut self,
        placed: &BatchPlacement<'_>,
        crc: impl FnOnce(u32) -> u32,
    ) -> bool {
        let header = placed.header;
        let (base, next) = (header.base_offset(), next_offset(header));
        debug_assert!(base >= self.end, "a batch of {base} behind the end {}", self.end);
        debug_assert!(next > base, "a batch without offsets at {base}");
        let segment = self.segments.back_mut().expect("a batch is placed in a segment");
        debug_assert!(placed.position >= segment.length, "a batch over the one before it");
        let gap = placed.position - segment.length;
        let timestamp = header.max_timestamp();
        let open = segment
            .pending
            .last_mut()
            .filter(|open| gap == 0 && segment.length - open.position < placed.index_interval);
        match open {
            Some(open) => {
                open.crc = crc(open.crc);
                open.max_timestamp = open.max_timestamp.max(timestamp);
            }
            None => segment.pending.push(IndexEntry {
                relative: u32::try_from(base - segment.base).unwrap_or(u32::MAX),
                position: placed.position,
                max_timestamp: timestamp,
                crc: crc(0),
                gap,
            }),
        }
        segment.length = placed.position + placed.bytes;
        segment.end = next;
        if timestamp > segment.max_timestamp {
            segment.max_timestamp = timestamp;
            segment.max_timestamp_offset = base;
        }
        self.epochs.record_write(header.leader_epoch(), base, self.end);
        self.end = next;
        self.epoch = self.epoch.max(header.leader_epoch());
        if header.producer_id() == NO_PRODUCER {
            return false;
        }
        if header.attributes().has(Attributes::TRANSACTIONAL) {
            self.record_transaction(placed, base, next - 1);
        }
        self.record_producer(header, base, next - 1, placed.now_ms)
    }

    fn record_transaction(&mut self, placed: &BatchPlacement<'_>, base: i64, last: i64) {
        let header = placed.header;
        let producer = header.producer_id();
        if let Some(marker) = placed.marker {
            let settled = placed.settled.max(self.high_watermark);
            self.transactions.end(producer, last, marker, settled);
            self.forget_deleted_losses();
        } else if header.record_count() > 0 {
            // Ignore batches that compaction emptied, because their transaction marker may have
            // been removed.
            self.transactions.record_batch(producer, header.producer_epoch(), base);
        }
    }

    fn record_producer(&mut self, header: &BatchHeader, base: i64, last: i64, now_ms: i64) -> bool {
        // In a copy of a compacted log, this may be an old batch of a producer that has expired on
        // the leader. Its later batches are gone, so it must expire here as well.
        let is_old = base < self.bounds.superseding.get() && header.max_timestamp() >= 0;
        let now_ms = if is_old { now_ms.min(header.max_timestamp()) } else { now_ms };
        if header.base_sequence() < 0 {
            return self.producers.record_unsequenced_batch(
                header.producer_id(),
                header.producer_epoch(),
                now_ms,
            );
        }
        let first_sequence = header.base_sequence();
        let last_sequence =
            protocol::batch::sequence_plus(first_sequence, header.last_offset_delta());
        let stamp = ProducerStamp {
            id: header.producer_id(),
            epoch: header.producer_epoch(),
            first_sequence,
            last_sequence,
        };
        let batch = ProducedBatch {
            first_sequence,
            last_sequence,
            base,
            last,
            timestamp: header.max_timestamp(),
        };
        self.producers.record_batch(&stamp, batch, now_ms)
    }

    /// Marks offsets as lost. They are never reassigned.
    pub(crate) fn quarantine(&mut self, lost: Range<i64>) {
        if lost.start >= lost.end {
            return;
        }
        let at = self.quarantined.partition_point(|it| it.end < lost.start);
        let overlapping = self.quarantined[at..].partition_point(|it| it.start <= lost.end);
        let merged = self.quarantined[at..at + overlapping]
            .iter()
            .fold(lost, |all, it| all.start.min(it.start)..all.end.max(it.end));
        self.quarantined.splice(at..at + overlapping, [merged]);
    }

    /// The end of the last lost offset range that ends at or below `offset`.
    pub(crate) fn lost_before(&self, offset: i64) -> Option<i64> {
        let at = self.quarantined.partition_point(|it| it.end <= offset);
        Some(self.quarantined.get(at.checked_sub(1)?)?.end)
    }

    /// The lost offset range that contains `offset`.
    pub(crate) fn quarantined_at(&self, offset: i64) -> Option<Range<i64>> {
        let at = self.quarantined.partition_point(|it| it.end <= offset);
        self.quarantined.get(at).filter(|it| it.start <= offset).cloned()
    }

    /// Truncates the log to `end` and starts a new segment there. `kept` is the shortened state of
    /// the segment that contains `end`. Returns the removed segments.
    pub(crate) fn truncate(
        &mut self,
        end: i64,
        kept: Option<SegmentState>,
        now_ms: i64,
    ) -> Vec<SegmentState> {
        let first_removed = self.segments.partition_point(|it| it.base < end);
        let mut removed: Vec<SegmentState> = self.segments.drain(first_removed..).collect();
        if let Some(kept) = kept
            && let Some(last) = self.segments.back_mut().filter(|it| it.base == kept.base)
        {
            *last = kept;
        }
        // Also remove the last segment if it has no data below `end`.
        removed.extend(self.segments.pop_back_if(|last| last.length == 0));
        self.end = end;
        self.high_watermark = self.high_watermark.min(end);
        self.cleaned = self.cleaned.min(end);
        self.bounds = self.bounds.capped_at(end);
        self.epochs.truncate(end);
        self.producers.truncate(end);
        self.transactions.truncate(end);
        self.quarantined.retain_mut(|lost| {
            lost.end = lost.end.min(end);
            lost.start < lost.end
        });
        self.roll(end, now_ms);
        debug_assert!(self.epochs.is_consistent(end), "epochs out of order after a truncation");
        debug_assert!(
            self.segments.iter().is_sorted_by(|a, b| a.base < b.base),
            "segments overlap after a truncation"
        );
        removed
    }

    /// Empties the log and restarts it at `start`. Returns the removed segments.
    pub(crate) fn start_at(&mut self, start: i64, now_ms: i64) -> Vec<SegmentState> {
        let removed = std::mem::take(&mut self.segments).into();
        let fresh = Self::new(self.id, self.partition, self.epoch, start);
        *self = Self { lifecycle: self.lifecycle, ..fresh };
        self.roll(start, now_ms);
        removed
    }

    /// Records that the log is compacted below `to`, so no records of aborted transactions remain
    /// there.
    pub(crate) fn mark_cleaned(&mut self, to: i64, bounds: CompactionBounds) {
        self.bounds = bounds;
        self.cleaned = self.cleaned.max(to);
        self.transactions.forget_aborted(to);
    }

    /// Advances the log start offset. Returns whether it changed.
    pub(crate) fn trim(&mut self, to: i64) -> bool {
        if to <= self.log_start {
            return false;
        }
        self.log_start = to;
        self.high_watermark = self.high_watermark.max(to);
        self.epochs.trim(to);
        self.transactions.forget_aborted(to);
        self.forget_deleted_losses();
        true
    }

    /// Drops the lost ranges below the log start offset, except those that may have held the marker
    /// of a transaction that is still open here. Such a replica needs a new copy.
    fn forget_deleted_losses(&mut self) {
        if !self.quarantined.is_empty() {
            let open = self.transactions.first_undecided(i64::MAX).unwrap_or(i64::MAX);
            self.quarantined.retain(|it| it.end > self.log_start.min(open));
        }
    }
}

#[cfg(test)]
mod tests;
