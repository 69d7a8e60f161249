//! Reads a segment's bytes from its file, overlaid with the bytes that are only in the journal.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::bytes::BLOCK;
use super::entry::Extent;

/// Read-ahead size for segment files.
const READ_BYTES: usize = 4 << 20;

/// The bytes of a segment that are in the journal, keyed by segment position.
#[derive(Debug, Clone, Default)]
pub(super) struct Overlay {
    pieces: BTreeMap<u32, Vec<u8>>,
}

impl Overlay {
    /// Inserts the part of `bytes` at `position` that is not below `flushed`, and discards
    /// everything after that part's start.
    pub(super) fn put(&mut self, position: u32, bytes: &[u8], flushed: u32) {
        let start = position.max(flushed);
        let Some(unflushed) = bytes.get((start - position) as usize..).filter(|it| !it.is_empty())
        else {
            return;
        };
        self.truncate(start);
        self.pieces.insert(start, unflushed.to_vec());
    }

    /// Discards everything at or after `position`.
    pub(super) fn truncate(&mut self, position: u32) {
        self.pieces.split_off(&position);
        if let Some(mut last) = self.pieces.last_entry() {
            let keep = (position - last.key()) as usize;
            last.get_mut().truncate(keep);
        }
    }

    /// Copies the overlay's bytes in `[position, position + out.len())` to their places in `out`.
    /// Returns the position from which it covers all the rest of that range.
    fn copy(&self, position: u64, out: &mut [u8]) -> u64 {
        let end = position + out.len() as u64;
        let mut covered_from = end;
        let starts_before_end = ..u32::try_from(end).unwrap_or(u32::MAX);
        for (&start, piece) in self.pieces.range(starts_before_end).rev() {
            let start = u64::from(start);
            let (from, to) = (start.max(position), (start + piece.len() as u64).min(end));
            if to <= position {
                break;
            }
            out[(from - position) as usize..(to - position) as usize]
                .copy_from_slice(&piece[(from - start) as usize..(to - start) as usize]);
            if to == covered_from {
                covered_from = from;
            }
        }
        covered_from
    }
}

/// Reads a segment from the journal where that has its bytes, and otherwise from its file below
/// `flushed`. A direct write can complete while the flush of earlier bytes never does.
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

    /// Whether the bytes of a direct write match the checksum in its journal entry.
    pub(super) fn has_extent(&mut self, extent: &Extent) -> io::Result<bool> {
        let bytes =
            self.get(extent.write_start.into(), (extent.end - extent.write_start) as usize)?;
        Ok(bytes.map(crc32c::crc32c) == Some(extent.crc))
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
            let covered_from = self.overlay.copy(position, &mut self.cache);
            if from_file < count && covered_from > position + ahead {
                self.cache.clear();
                return Ok(None);
            }
        }
        let from = (position - self.cached_at) as usize;
        Ok(Some(&self.cache[from..from + count]))
    }
}
