//! Shared buffers returned by disk reads.

use std::fmt;
use std::ops::{Deref, Range};

use bytes::Bytes;

use super::ChunkSlice;

/// Bytes read from a file, or taken from a chunk: both can be cached and sent without a copy.
/// Cheap to clone; not `Send`.
#[derive(Clone)]
pub struct ReadBlock(ChunkSlice);

impl ReadBlock {
    /// Returns a sub-slice without copying.
    ///
    /// # Panics
    /// If the range extends past the end. Callers must not pass unvalidated input.
    pub fn slice(&self, range: Range<usize>) -> Self {
        Self(self.0.slice(range))
    }

    /// Converts to `Bytes`, which can be sent to another shard. Copies unless the memory is already
    /// shareable.
    pub fn to_bytes(&self) -> Bytes {
        self.0.to_bytes()
    }
}

impl From<ChunkSlice> for ReadBlock {
    fn from(slice: ChunkSlice) -> Self {
        Self(slice)
    }
}

impl Deref for ReadBlock {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl AsRef<[u8]> for ReadBlock {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for ReadBlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReadBlock({} bytes)", self.len())
    }
}
