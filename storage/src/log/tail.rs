//! The in-memory write state of a segment, [`SegmentTail`]. This state holds the data that is not
//! yet flushed to the segment file, and serves recent reads without copying.

use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;

use protocol::crc::crc32c_append;
use runtime::{BLOCK_BYTES, Chunk, ChunkSlice, World};

use crate::limits::{round_down, round_up};
use crate::segment::index::IndexEntry;

/// The most recent bytes of a segment, in memory, and their flush state. Positions are byte offsets
/// in the segment.
///
/// Invariant: `flushed <= submitted <= append_at`. The first two are block-aligned.
pub(crate) struct SegmentTail {
    pub(crate) base: i64,
    /// Position of the next batch.
    pub(crate) append_at: u32,
    /// The segment is sealed and accepts no more appends.
    pub(crate) sealed: bool,
    /// Segment writes were submitted for all bytes below this.
    pub(crate) submitted: u32,
    /// The submitted ranges that are not synced yet.
    pub(crate) outstanding: Vec<Range<u32>>,
    /// All bytes below this are in the segment file and synced.
    pub(crate) flushed: u32,
    /// All bytes below this are durable, in the journal or in the segment.
    pub(crate) durable: u32,
    /// All bytes below this were assigned to a journal group.
    pub(crate) journaled: u32,
    /// End of the last batch. Padding may follow.
    data_end: u32,
    /// Pairs of journal file generation and segment position: the segment's bytes from that
    /// position on are in the journal file of that generation.
    marks: VecDeque<(u64, u32)>,
    /// Memory chunks in position order, each starting on a block boundary. Gaps between them are in
    /// the segment file or are lost.
    chunks: VecDeque<TailChunk>,
    /// Index entries that were already written to the index file but whose bytes are still in
    /// memory.
    pub(crate) index: VecDeque<IndexEntry>,
    /// Bytes preallocated in the file, or 0 if it has not been opened for writing.
    pub(crate) allocated: u64,
    /// The file is being created or extended.
    pub(crate) preparing: bool,
    /// The file's directory entry is durable.
    pub(crate) name_is_durable: bool,
    /// Memory chunks that start below this position accept no bytes beyond this position.
    closed_at: u32,
    /// End of the bytes that were last copied to a newer journal group (`docs/internals/format.md`,
    /// section 3.6), or 0 if no bytes were copied.
    repeated: u32,
}

struct TailChunk {
    start: u32,
    chunk: Chunk,
}

/// Prints the positions but not the data.
impl fmt::Debug for SegmentTail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SegmentTail")
            .field("base", &self.base)
            .field("flushed", &self.flushed)
            .field("submitted", &self.submitted)
            .field("outstanding", &self.outstanding)
            .field("journaled", &self.journaled)
            .field("data_end", &self.data_end)
            .field("append_at", &self.append_at)
            .field("cached_until", &self.chunks.back().map(TailChunk::end))
            .finish_non_exhaustive()
    }
}

impl TailChunk {
    fn end(&self) -> u32 {
        self.start + self.chunk.len() as u32
    }
}

/// One part of a segment write: a byte range of a memory chunk and its position in the segment.
pub(crate) struct WritePiece {
    pub(crate) chunk: Chunk,
    pub(crate) range: Range<usize>,
    pub(crate) position: u32,
}

impl SegmentTail {
    /// Creates an empty write state for a segment whose bytes below `flushed` are in its file.
    /// Appends continue at `flushed`, which must be block-aligned.
    pub(crate) fn new(base: i64, flushed: u32) -> Self {
        Self {
            base,
            append_at: flushed,
            sealed: false,
            submitted: flushed,
            outstanding: Vec::new(),
            flushed,
            durable: flushed,
            journaled: flushed,
            data_end: flushed,
            marks: VecDeque::new(),
            chunks: VecDeque::new(),
            index: VecDeque::new(),
            allocated: 0,
            preparing: false,
            name_is_durable: flushed > 0,
            closed_at: 0,
            repeated: 0,
        }
    }

    /// Asserts the position invariants in debug builds. Replay may violate them temporarily.
    fn check_invariants(&self) {
        debug_assert!(self.flushed <= self.submitted, "flushed is beyond submitted: {self:?}");
        debug_assert!(
            self.submitted <= self.append_at,
            "submitted is beyond the append position: {self:?}"
        );
        debug_assert!(
            self.data_end <= self.append_at,
            "data ends beyond the append position: {self:?}"
        );
        debug_assert!(
            self.journaled <= self.append_at,
            "journaled is beyond the append position: {self:?}"
        );
        // After replay, an extent may follow the last chunk.
        let ends_with_memory = self.chunks.back().is_none_or(|entry| {
            entry.end() == self.append_at
                || entry.end() < self.append_at && self.append_at == round_down(self.append_at)
        });
        debug_assert!(
            ends_with_memory,
            "the last chunk does not end at the append position: {self:?}"
        );
    }

    /// Number of bytes that are not yet flushed to the segment file.
    pub(crate) fn unflushed(&self) -> u32 {
        self.append_at - self.flushed
    }

    /// The position up to which bytes that are in the journal can be written to the segment: whole
    /// blocks, or everything if `all` is set. Bytes that are not in the journal yet are excluded,
    /// because they may be about to be written directly to the segment.
    pub(crate) fn writable(&self, all: bool) -> u32 {
        if self.journaled < self.data_end {
            round_down(self.journaled)
        } else if all || self.sealed {
            self.append_at
        } else {
            round_down(self.append_at)
        }
    }

    /// Makes further appends start a new memory chunk once the current block is full. A segment
    /// write that starts at a chunk boundary needs no copy.
    pub(crate) fn close_chunk(&mut self) {
        self.closed_at = round_up(self.append_at);
    }

    /// Appends bytes, and calls `on_new_chunk` with the start and capacity of each memory chunk
    /// that it allocates.
    pub(crate) fn push(
        &mut self,
        world: &World,
        bytes: &[u8],
        chunk_bytes: usize,
        on_new_chunk: impl FnMut(u32, usize),
    ) {
        self.fill(world, bytes, chunk_bytes, on_new_chunk);
        self.check_invariants();
    }

    fn fill(
        &mut self,
        world: &World,
        mut bytes: &[u8],
        chunk_bytes: usize,
        mut on_new_chunk: impl FnMut(u32, usize),
    ) {
        while !bytes.is_empty() {
            let available = match self.chunks.back() {
                Some(entry) if entry.end() == self.append_at => {
                    let closed = entry.start < self.closed_at;
                    let until = if closed { self.closed_at } else { u32::MAX };
                    entry.chunk.remaining().min(until.saturating_sub(entry.end()) as usize)
                }
                _ => 0,
            };
            if available == 0 {
                debug_assert!(self.append_at.is_multiple_of(BLOCK_BYTES as u32));
                let chunk = world.lazy_chunk(chunk_bytes);
                on_new_chunk(self.append_at, chunk.capacity());
                self.chunks.push_back(TailChunk { start: self.append_at, chunk });
                continue;
            }
            let (now, later) = bytes.split_at(available.min(bytes.len()));
            let entry =
                self.chunks.back().expect("a chunk with free capacity was just found or added");
            entry.chunk.push(now).expect("the length is limited to the free capacity");
            self.append_at += now.len() as u32;
            self.data_end = self.append_at;
            bytes = later;
        }
    }

    /// Appends a memory chunk of whole blocks without copying. The append position must be
    /// block-aligned.
    pub(crate) fn push_zero_copy(&mut self, chunk: Chunk, on_new_chunk: impl FnOnce(u32, usize)) {
        debug_assert!(self.append_at.is_multiple_of(BLOCK_BYTES as u32));
        on_new_chunk(self.append_at, chunk.capacity());
        let start = self.append_at;
        self.append_at += chunk.len() as u32;
        self.data_end = self.append_at;
        self.chunks.push_back(TailChunk { start, chunk });
        self.check_invariants();
    }

    /// Pads the last block with zeros, so that the next batch starts on a new block. Returns the
    /// number of bytes added.
    pub(crate) fn pad(&mut self) -> u32 {
        let padding = round_up(self.append_at) - self.append_at;
        if padding > 0 {
            let entry = self.chunks.back().expect("a block that is partly filled is in memory");
            entry.chunk.pad_to_block();
            self.append_at += padding;
        }
        padding
    }

    /// During recovery, advances the append position to `position`. Skipped bytes become padding
    /// within the current block, and are left out of memory beyond that block.
    pub(crate) fn skip_to(
        &mut self,
        world: &World,
        position: u32,
        mut on_new_chunk: impl FnMut(u32, usize),
    ) {
        if position <= round_up(self.append_at)
            && !self.append_at.is_multiple_of(BLOCK_BYTES as u32)
        {
            let zeros = vec![0; (position - self.append_at) as usize];
            self.push(world, &zeros, BLOCK_BYTES, &mut on_new_chunk);
            return;
        }
        self.pad();
        let start = round_down(position);
        self.append_at = start;
        if position > start {
            let zeros = vec![0; (position - start) as usize];
            self.push(world, &zeros, BLOCK_BYTES, &mut on_new_chunk);
        }
    }

    /// During recovery, records that the whole blocks `[from, end)` are in the segment file.
    /// Appends continue at `end`.
    pub(crate) fn recover_extent(
        &mut self,
        world: &World,
        from: u32,
        end: u32,
        on_new_chunk: impl FnMut(u32, usize),
    ) {
        if self.append_at > from {
            self.truncate(world, from, on_new_chunk);
        } else {
            self.pad();
        }
        if self.flushed >= from {
            self.flushed = self.flushed.max(end);
            self.submitted = self.flushed;
        }
        self.append_at = end;
        self.durable = end;
        self.journaled = end;
        self.data_end = end;
    }

    /// Discards the bytes at and after `position`. The part of a memory chunk that remains is
    /// copied, because readers or writes may share the chunk.
    pub(crate) fn truncate(
        &mut self,
        world: &World,
        position: u32,
        mut on_new_chunk: impl FnMut(u32, usize),
    ) {
        while let Some(entry) = self.chunks.back() {
            if entry.start >= position {
                self.chunks.pop_back();
                continue;
            }
            if entry.end() > position {
                let bytes = entry.chunk.as_bytes();
                let kept = bytes[..(position - entry.start) as usize].to_vec();
                let start = entry.start;
                self.chunks.pop_back();
                self.append_at = start;
                self.fill(world, &kept, kept.len(), &mut on_new_chunk);
            }
            break;
        }
        self.append_at = position;
        self.marks.retain(|&(_, from)| from < position);
        self.durable = self.durable.min(position);
        self.data_end = position;
        self.journaled = self.journaled.min(position);
    }

    /// Records that bytes `from..to` are in journal file generation `generation`. This supersedes
    /// any earlier generation.
    pub(crate) fn mark_journaled(&mut self, generation: u64, from: u32, to: u32) {
        self.journaled = self.journaled.max(to);
        while self.marks.back().is_some_and(|last| last.1 >= from) {
            self.marks.pop_back();
        }
        if to > self.flushed && self.marks.back().is_none_or(|last| last.0 != generation) {
            self.marks.push_back((generation, from));
        }
    }

    /// The journal file generation that holds the byte at `position`, if the journal still has it.
    pub(crate) fn generation_of(&self, position: u32) -> Option<u64> {
        let after = self.marks.partition_point(|&(_, from)| from <= position);
        self.marks.get(after.saturating_sub(1)).map(|mark| mark.0)
    }

    /// The range to copy to a new journal group instead of flushing it to the segment, if part of
    /// the range is in a journal file generation below `cut` (`docs/internals/format.md`, section
    /// 3.6). The range must be less than a block. The same bytes are not copied twice: the log has
    /// then been idle while every journal file was reused.
    pub(crate) fn repeat(&mut self, cut: u64) -> Option<Range<u32>> {
        let old = self.oldest_generation().is_some_and(|it| it < cut);
        let settled = self.outstanding.is_empty() && self.submitted == self.flushed;
        let is_small = self.unflushed() < BLOCK_BYTES as u32;
        if !old || !settled || !is_small || self.sealed || self.repeated == self.append_at {
            return None;
        }
        self.repeated = self.append_at;
        Some(self.flushed..self.append_at)
    }

    /// The journal file generation of the oldest byte that is not flushed, if any.
    pub(crate) fn oldest_generation(&self) -> Option<u64> {
        if self.flushed >= self.append_at { None } else { self.generation_of(self.flushed) }
    }

    /// Records that the write of `range` is synced, and advances `flushed` up to the first
    /// outstanding write. Returns the number of bytes advanced.
    pub(crate) fn mark_flushed(&mut self, range: &Range<u32>) -> u32 {
        if let Some(at) = self.outstanding.iter().position(|it| it == range) {
            self.outstanding.swap_remove(at);
        }
        let first = self.outstanding.iter().map(|it| it.start).min();
        // `submitted` is lower if an earlier write was withdrawn.
        let flushed = first.map_or(self.submitted, |it| it.min(self.submitted));
        let advanced = flushed.saturating_sub(self.flushed);
        self.flushed += advanced;
        while self.marks.len() > 1 && self.marks[1].1 <= self.flushed {
            self.marks.pop_front();
        }
        if self.flushed >= self.append_at {
            self.marks.clear();
        }
        self.check_invariants();
        advanced
    }

    /// Marks the bytes from `submitted` to `end` as submitted, and returns their range and the
    /// pieces to write.
    pub(crate) fn submit(&mut self, end: u32) -> (Range<u32>, Vec<WritePiece>) {
        self.submit_from(self.submitted, end)
    }

    /// Like `submit`, but starts at `start` if that is lower.
    pub(crate) fn submit_from(&mut self, start: u32, end: u32) -> (Range<u32>, Vec<WritePiece>) {
        let range = self.submitted.min(start)..end;
        self.submitted = self.submitted.max(end);
        self.outstanding.push(range.clone());
        self.check_invariants();
        (range.clone(), self.pieces(range))
    }

    /// Undoes a submitted write that failed for lack of space, so that the write is retried.
    pub(crate) fn withdraw(&mut self, range: &Range<u32>) {
        if let Some(at) = self.outstanding.iter().position(|it| it == range) {
            self.outstanding.swap_remove(at);
        }
        let later = self.outstanding.iter().any(|it| it.start >= range.end);
        debug_assert!(!later || self.submitted >= range.end);
        self.submitted = self.submitted.min(range.start);
        self.check_invariants();
    }

    /// The parts of `range` that are in memory.
    pub(crate) fn pieces(&self, range: Range<u32>) -> Vec<WritePiece> {
        let mut pieces = Vec::new();
        for entry in self.chunks_from(range.start) {
            if entry.start >= range.end {
                break;
            }
            let (start, end) = (entry.start.max(range.start), entry.end().min(range.end));
            let within = (start - entry.start) as usize..(end - entry.start) as usize;
            pieces.push(WritePiece { chunk: entry.chunk.clone(), range: within, position: start });
        }
        pieces
    }

    /// The bytes of a range that is wholly in memory, chunk by chunk.
    pub(crate) fn bytes(&self, range: Range<u32>) -> impl Iterator<Item = &[u8]> {
        self.chunks_from(range.start).take_while(move |entry| entry.start < range.end).map(
            move |entry| {
                let (start, end) = (entry.start.max(range.start), entry.end().min(range.end));
                &entry.chunk.as_bytes()
                    [(start - entry.start) as usize..(end - entry.start) as usize]
            },
        )
    }

    /// Continues a checksum over a range that is wholly in memory.
    pub(crate) fn crc(&self, crc: u32, range: Range<u32>) -> u32 {
        if range.is_empty() { crc } else { self.bytes(range).fold(crc, crc32c_append) }
    }

    #[inline]
    fn chunks_from(&self, position: u32) -> impl Iterator<Item = &TailChunk> {
        // The journal writer, and consumers that keep up, read the last chunk.
        let first = match self.chunks.back() {
            Some(last) if (last.start..last.end()).contains(&position) => self.chunks.len() - 1,
            _ => self.chunks.partition_point(|entry| entry.end() <= position),
        };
        self.chunks.range(first..)
    }

    /// The end of the contiguous in-memory data from `position`, or `None` if `position` is not in
    /// memory.
    pub(crate) fn cached_until(&self, position: u32) -> Option<u32> {
        let mut end = None;
        for entry in self.chunks_from(position) {
            match end {
                None if entry.start <= position => end = Some(entry.end()),
                Some(it) if it == entry.start => end = Some(entry.end()),
                _ => break,
            }
        }
        end
    }

    /// The first position at or after `position` that is in memory.
    pub(crate) fn first_cached_from(&self, position: u32) -> Option<u32> {
        self.chunks_from(position).next().map(|entry| entry.start.max(position))
    }

    /// Copies the bytes at `position` into `out`. Returns `None` unless all of them are in memory.
    pub(crate) fn copy(&self, position: u32, out: &mut [u8]) -> Option<()> {
        let end = position + out.len() as u32;
        if self.cached_until(position)? < end {
            return None;
        }
        let mut at = 0;
        for piece in self.bytes(position..end) {
            out[at..at + piece.len()].copy_from_slice(piece);
            at += piece.len();
        }
        Some(())
    }

    /// The memory chunk slices that make up `range`.
    pub(crate) fn slices(&self, range: Range<u32>) -> impl Iterator<Item = ChunkSlice> {
        self.pieces(range).into_iter().map(|piece| piece.chunk.slice(piece.range))
    }

    /// Whether a memory chunk starts at `start`.
    pub(crate) fn has_chunk_at(&self, start: u32) -> bool {
        self.chunks.binary_search_by_key(&start, |entry| entry.start).is_ok()
    }

    /// Evicts the memory chunk that starts at `start` if it is the oldest one and is flushed, and
    /// returns its capacity. Returns `None` if the chunk must stay for now, and `Some(0)` if it was
    /// already evicted.
    pub(crate) fn evict(&mut self, start: u32) -> Option<usize> {
        match self.chunks.front() {
            Some(first) if first.start == start => self.evict_before(u32::MAX),
            _ if self.has_chunk_at(start) => None,
            _ => Some(0),
        }
    }

    /// Evicts the oldest memory chunk if it ends by position `until` and is flushed, and returns
    /// its capacity.
    pub(crate) fn evict_before(&mut self, until: u32) -> Option<usize> {
        let first = self.chunks.front().filter(|entry| entry.end() <= until)?;
        let last = self.chunks.len() == 1;
        let is_needed =
            first.end() > self.flushed || self.journaled < first.end().min(self.data_end);
        if is_needed || last && self.append_at > self.flushed {
            return None;
        }
        let capacity = first.chunk.capacity();
        self.chunks.pop_front();
        let from = self.chunks.front().map_or(u32::MAX, |entry| entry.start);
        // Keep the last index entry before the first cached byte; that entry is needed to find the
        // batches after it.
        while self.index.len() > 1 && self.index[1].position <= from {
            self.index.pop_front();
        }
        if self.chunks.is_empty() {
            self.index.clear();
        }
        Some(capacity)
    }

    /// Total capacity of all memory chunks.
    pub(crate) fn cached_bytes(&self) -> usize {
        self.chunks.iter().map(|entry| entry.chunk.capacity()).sum()
    }

    pub(crate) fn has_no_chunks(&self) -> bool {
        self.chunks.is_empty()
    }
}
