//! Reads a segment's bytes from its file, overlaid with the bytes that are only in the journal.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::bytes::BLOCK;

/// Read-ahead size for segment files.
const READ_BYTES: usize = 4 << 20;

/// The bytes of a segment that are in the journal, keyed by segment position.
#[derive(Debug, Clone, Default)]
pub(super) struct Overlay {
    pieces: BTreeMap<u32, Vec<u8>>,
}

impl Overlay {
    /// Inserts `bytes` at `position`, discarding everything at or after that position.
    pub(super) fn put(&mut self, position: u32, bytes: &[u8]) {
        self.truncate(position);
        self.pieces.insert(position, bytes.to_vec());
    }

    /// Discards everything at or after `position`.
    pub(super) fn truncate(&mut self, position: u32) {
        self.pieces.split_off(&position);
        if let Some(mut last) = self.pieces.last_entry() {
            let keep = (position - last.key()) as usize;
            last.get_mut().truncate(keep);
        }
    }

    /// Discards the journal bytes that end at or before `position`, because the segment file
    /// contains them.
    pub(super) fn drop_below(&mut self, position: u32) {
        self.pieces.retain(|&start, piece| start as usize + piece.len() > position as usize);
    }

    /// Copies the range `[position, position + out.len())` into `out`. Returns whether the overlay
    /// covered all of it.
    fn copy(&self, position: u64, out: &mut [u8]) -> bool {
        let end = position + out.len() as u64;
        let mut at = position;
        for (&start, piece) in &self.pieces {
            let (start, piece_end) = (u64::from(start), u64::from(start) + piece.len() as u64);
            if piece_end <= at || start > at {
                continue;
            }
            let count = piece_end.min(end) - at;
            let (from, to) = ((at - start) as usize, (at - position) as usize);
            out[to..to + count as usize].copy_from_slice(&piece[from..from + count as usize]);
            at += count;
            if at == end {
                return true;
            }
        }
        at == end
    }
}

/// Reads a segment from its file below `flushed` and from the journal at and above `flushed`.
#[derive(Debug)]
pub(super) struct SegmentBytes<'a> {
    pub(super) file: Option<&'a File>,
    pub(super) flushed: u64,
    pub(super) overlay: &'a Overlay,
    cached_at: u64,
    cache: Vec<u8>,
}

impl<'a> SegmentBytes<'a> {
    pub(super) fn new(file: Option<&'a File>, flushed: u64, overlay: &'a Overlay) -> Self {
        Self { file, flushed, overlay, cached_at: 0, cache: Vec::new() }
    }

    /// Returns the bytes `[position, position + count)`, or `None` if neither the file nor the
    /// journal has them.
    pub(super) fn get(&mut self, position: u64, count: usize) -> io::Result<Option<&[u8]>> {
        let end = position + count as u64;
        if position < self.cached_at || end > self.cached_at + self.cache.len() as u64 {
            self.cached_at = position;
            self.cache.clear();
            let in_file = self.flushed.saturating_sub(position);
            let ahead = (count.max(READ_BYTES) as u64).min(in_file);
            // Read ahead only from the file; take exactly the requested bytes from the journal.
            let from_file = ahead as usize;
            if from_file > 0 {
                let Some(file) = self.file else { return Ok(None) };
                let size = file.metadata()?.len();
                // Zeros pad the last batch to the end of a block. A file that was truncated within
                // them has lost no records, so read the rest of its last block as zeros.
                let available = size.next_multiple_of(BLOCK as u64).saturating_sub(position);
                let available = available.min(ahead) as usize;
                if available < from_file.min(count) {
                    return Ok(None);
                }
                self.cache.resize(available, 0);
                let stored = size.saturating_sub(position).min(ahead) as usize;
                file.read_exact_at(&mut self.cache[..stored], position)?;
            }
            self.cache.resize(self.cache.len().max(count), 0);
            if from_file < count
                && !self.overlay.copy(position + ahead, &mut self.cache[from_file..count])
            {
                self.cache.clear();
                return Ok(None);
            }
        }
        let from = (position - self.cached_at) as usize;
        Ok(Some(&self.cache[from..from + count]))
    }
}
