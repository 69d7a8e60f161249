//! Receive buffers for large frames. Storage can keep the buffer and write it to disk without
//! copying.

use std::ops::Range;

use bytes::Bytes;

use super::BLOCK_BYTES;
use super::arena::Piece;

/// A frame that is being received.
pub struct Frame {
    memory: Piece,
    /// The frame's byte range in `memory`.
    range: Range<usize>,
    received: usize,
}

impl Frame {
    /// Memory needed for a frame of `bytes`, including slack for alignment.
    pub(super) const fn memory_bytes(bytes: usize) -> usize {
        bytes + BLOCK_BYTES
    }

    /// Places a frame of `bytes` in `memory` so that its byte at offset `aligned` is on a block
    /// boundary.
    pub(super) fn new(memory: Piece, bytes: usize, aligned: usize) -> Self {
        let start = aligned.next_multiple_of(BLOCK_BYTES) - aligned;
        Self { memory, range: start..start + bytes, received: 0 }
    }

    /// Total size of the frame in bytes.
    pub fn bytes(&self) -> usize {
        self.range.len()
    }

    /// Number of bytes received so far.
    pub fn received(&self) -> usize {
        self.received
    }

    /// The part of the buffer that is still to be filled.
    pub fn unfilled(&mut self) -> &mut [u8] {
        &mut self.memory.as_mut()[self.range.start + self.received..self.range.end]
    }

    /// Marks the next `bytes` bytes as received.
    ///
    /// # Panics
    /// If `bytes` exceeds the unfilled part.
    pub fn advance(&mut self, bytes: usize) {
        assert!(self.received + bytes <= self.bytes(), "advanced past the end of the frame");
        self.received += bytes;
    }

    /// Returns the complete frame.
    pub fn finish(self) -> Bytes {
        Bytes::from_owner(self.memory).slice(self.range)
    }
}
