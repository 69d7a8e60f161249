//! The read path. Returns whole batches as stored, from memory if they are cached and from disk
//! otherwise.

use std::ops::Range;

use protocol::batch::HEADER_BYTES;
use protocol::offset::Offset;
use runtime::ReadBlock;

use crate::error::ReadError;
use crate::log::state::SegmentState;
use crate::log::tail::SegmentTail;
use crate::log::{Log, offset};
use crate::segment::index::IndexEntry;
use crate::segment::walk::{header_at, next_offset};

/// Limits for a read.
#[derive(Debug, Clone, Copy)]
pub struct ReadLimit {
    /// Maximum bytes to return. Only whole batches are returned.
    pub max_bytes: usize,
    /// Exclusive upper offset: the high watermark for consumers, or the log end offset for
    /// followers.
    pub end: Offset,
    /// Return the first batch even if it exceeds `max_bytes` (KIP-74).
    pub at_least_one: bool,
}

/// The batches returned by a read, as they are stored in the log.
#[derive(Debug, Default)]
pub struct ReadOutcome {
    /// The batches in wire format, as consecutive slices.
    pub slices: Vec<ReadBlock>,
    /// Total size of `slices`.
    pub bytes: usize,
    /// The offset at which to continue reading. Equals the requested offset if nothing was read.
    pub next: Offset,
}

/// A record's timestamp and offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimestampedOffset {
    /// The timestamp, in milliseconds since the Unix epoch.
    pub timestamp: i64,
    /// The record's offset.
    pub offset: Offset,
}

/// The byte ranges of a segment that satisfy a read.
pub(crate) struct Selection {
    pub(crate) ranges: Vec<Range<u32>>,
    pub(crate) bytes: usize,
    pub(crate) next: i64,
}

/// A read request, clipped to the offsets that are available.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClippedRead {
    pub(crate) from: i64,
    pub(crate) end: i64,
    pub(crate) max_bytes: usize,
    pub(crate) at_least_one: bool,
}

/// Access to a segment's index entries and batch headers, in memory or read from disk.
pub(crate) trait BatchSource {
    fn entries(&self) -> usize;
    fn entry(&self, at: usize) -> IndexEntry;
    /// A copy of the header at a position.
    fn header(&self, position: u32) -> Option<[u8; HEADER_BYTES]>;
}

/// Selects the batches for a read from the bytes below position `until`. Returns `None` if the
/// first batch does not end by `until`.
#[inline]
pub(crate) fn select(
    source: &impl BatchSource,
    base: i64,
    wanted: &ClippedRead,
    until: u32,
) -> Option<Selection> {
    let offset_of = |at: usize| base + i64::from(source.entry(at).relative);
    if source.entries() == 0 {
        return None;
    }
    // Compaction may have removed the offsets before the first entry.
    let first = last_before(source.entries(), |at| offset_of(at) <= wanted.from).unwrap_or(0);
    let header = |position| {
        let bytes = source.header(position)?;
        let (header, size) = header_at(&bytes, position, 0)?;
        Some((next_offset(header), size as u32))
    };
    // Find the batch that contains the offset, or the first one after it.
    let mut at = first;
    let mut position = source.entry(first).position;
    let (mut next, mut size) = header(position)?;
    while next <= wanted.from {
        position += size;
        if at + 1 < source.entries()
            && source.entry(at + 1).position - source.entry(at + 1).gap <= position
        {
            at += 1;
            position = source.entry(at).position;
        }
        if position >= until {
            return None;
        }
        (next, size) = header(position)?;
    }
    let mut found = Selection { ranges: Vec::new(), bytes: 0, next: wanted.from };
    let mut start = position;
    let fits = |bytes: usize| bytes <= wanted.max_bytes;
    if position + size > until {
        return None;
    }
    if next > wanted.end || !fits(size as usize) && !wanted.at_least_one {
        return Some(found);
    }
    loop {
        found.bytes += size as usize;
        found.next = next;
        position += size;
        // Skip whole index regions while they fit.
        while at + 1 < source.entries() {
            let entry = source.entry(at + 1);
            let region_end = entry.position - entry.gap;
            let skipped = region_end.checked_sub(position).map(|it| it as usize);
            let Some(skipped) = skipped else { break };
            let wanted_all = offset_of(at + 1) <= wanted.end && fits(found.bytes + skipped);
            if !wanted_all || region_end > until {
                break;
            }
            at += 1;
            if skipped > 0 {
                found.next = offset_of(at);
                found.bytes += skipped;
            }
            if entry.gap > 0 {
                found.ranges.push(start..region_end);
                start = entry.position;
            }
            position = entry.position;
        }
        if position >= until {
            break;
        }
        let Some((following_next, following_size)) = header(position) else { break };
        if following_next > wanted.end || !fits(found.bytes + following_size as usize) {
            break;
        }
        if position + following_size > until {
            break;
        }
        (next, size) = (following_next, following_size);
    }
    if position > start {
        found.ranges.push(start..position);
    }
    Some(found)
}

/// Binary search for the last index at which `before` is true. `None` if there is none.
#[inline]
fn last_before(count: usize, before: impl Fn(usize) -> bool) -> Option<usize> {
    let (mut low, mut high) = (0, count);
    while low < high {
        let middle = low + (high - low) / 2;
        if before(middle) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low.checked_sub(1)
}

/// A segment's in-memory data (`SegmentTail`), as a source of batches.
struct InMemory<'a> {
    tail: &'a SegmentTail,
    segment: &'a SegmentState,
}

impl BatchSource for InMemory<'_> {
    fn entries(&self) -> usize {
        self.tail.index.len() + self.segment.pending.len()
    }
    fn entry(&self, at: usize) -> IndexEntry {
        match at.checked_sub(self.tail.index.len()) {
            None => self.tail.index[at],
            Some(at) => self.segment.pending[at],
        }
    }
    #[inline]
    fn header(&self, position: u32) -> Option<[u8; HEADER_BYTES]> {
        let mut header = [0; HEADER_BYTES];
        self.tail.copy(position, &mut header)?;
        Some(header)
    }
}

/// The position of the last index entry in memory at or before offset `from`. A read at `from`
/// needs the bytes from that position on.
#[inline]
pub(super) fn position_before(
    tail: &SegmentTail,
    segment: &SegmentState,
    from: i64,
) -> Option<u32> {
    let source = InMemory { tail, segment };
    let is_before = |at| segment.base + i64::from(source.entry(at).relative) <= from;
    last_before(source.entries(), is_before).map(|at| source.entry(at).position)
}

impl Log {
    /// Reads whole batches from one segment, starting at `from`. Cached data is returned without
    /// waiting; data from disk is first verified against its index region checksums.
    ///
    /// The first batch may start below `from`; consumers skip those records.
    ///
    /// # Errors
    /// Fails if `from` is out of range or lost, the log was deleted, or the disk read fails; see
    /// [`ReadError`]. Corrupt data is never returned.
    pub async fn read(&self, from: Offset, limit: ReadLimit) -> Result<ReadOutcome, ReadError> {
        if let Some(outcome) = self.try_read(from, limit)? {
            return Ok(outcome);
        }
        self.check_progress(self.read_disk(from, limit).await?, &limit)
    }

    /// Turns an empty result into an error if only lost offsets follow. The read has then started
    /// in an offset gap just before them, and the caller would wait there or take it for the end.
    fn check_progress(
        &self,
        read: ReadOutcome,
        limit: &ReadLimit,
    ) -> Result<ReadOutcome, ReadError> {
        if read.bytes > 0 || !limit.at_least_one {
            return Ok(read);
        }
        let (state, from) = (self.0.state.borrow(), read.next.get());
        let lost = state.quarantined.iter().find(|it| it.end > from);
        match lost.filter(|it| it.start.max(from) < limit.end.get().min(state.end)) {
            Some(lost) => Err(ReadError::Lost(from..lost.end)),
            None => Ok(read),
        }
    }

    /// Like [`Log::read`], but only from memory. Returns `None` if the read needs the disk.
    ///
    /// # Errors
    /// Fails if `from` is out of range or lost, or the log was deleted.
    pub fn try_read(
        &self,
        from: Offset,
        limit: ReadLimit,
    ) -> Result<Option<ReadOutcome>, ReadError> {
        let Some((wanted, at)) = self.clip(from, &limit)? else {
            let empty = ReadOutcome { next: from, ..ReadOutcome::default() };
            return self.check_progress(empty, &limit).map(Some);
        };
        let state = self.0.state.borrow();
        let segment = &state.segments[at];
        let tails = self.0.tails.borrow();
        let Some(tail) = tails.iter().rev().find(|tail| tail.base == segment.base) else {
            return Ok(None);
        };
        let source = InMemory { tail, segment };
        let first = position_before(tail, segment, wanted.from);
        let until = first.and_then(|position| tail.cached_until(position));
        let Some(until) = until else { return Ok(None) };
        let until = until.min(segment.length);
        let Some(found) = select(&source, segment.base, &wanted, until) else { return Ok(None) };
        let slices = found.ranges.into_iter().flat_map(|range| tail.slices(range));
        let slices = slices.map(ReadBlock::from).collect();
        let read = ReadOutcome { slices, bytes: found.bytes, next: offset(found.next) };
        self.check_progress(read, &limit).map(Some)
    }

    /// Whether a segment begins above `from` and at or below `end`.
    #[inline]
    pub fn has_rolled_between(&self, from: Offset, end: Offset) -> bool {
        let segments = &self.0.state.borrow().segments;
        segments.back().is_some_and(|active| active.base > from.get()) && {
            let next = segments.partition_point(|it| it.base <= from.get());
            segments[next].base <= end.get()
        }
    }

    /// Clips a read to the available offsets and finds the index of its segment. `None` if there is
    /// nothing to read.
    pub(crate) fn clip(
        &self,
        from: Offset,
        limit: &ReadLimit,
    ) -> Result<Option<(ClippedRead, usize)>, ReadError> {
        let state = self.0.state.borrow();
        if state.lifecycle != crate::log::state::Lifecycle::Live {
            return Err(ReadError::Deleted);
        }
        let from = from.get();
        if from < state.log_start || from > state.end {
            return Err(ReadError::OutOfRange {
                start: offset(state.log_start),
                end: offset(state.end),
            });
        }
        if let Some(lost) = state.quarantined_at(from) {
            return Err(ReadError::Lost(from..lost.end));
        }
        let damage = state.quarantined.partition_point(|it| it.end <= from);
        let damage = state.quarantined.get(damage).map_or(i64::MAX, |it| it.start);
        let end = limit.end.get().min(state.end).min(damage);
        if from >= end {
            return Ok(None);
        }
        // Offsets before the first segment were removed, so start at that segment.
        let mut at = state.segment_of(from).unwrap_or(0);
        if state.segments[at].end <= from {
            at += 1;
        }
        let Some(segment) = state.segments.get(at) else { return Ok(None) };
        let from = from.max(segment.base);
        if from >= end {
            // The offsets up to this segment were skipped, and the segment has no readable records
            // yet.
            return Ok(None);
        }
        let (max_bytes, at_least_one) = (limit.max_bytes, limit.at_least_one);
        Ok(Some((ClippedRead { from, end, max_bytes, at_least_one }, at)))
    }
}
