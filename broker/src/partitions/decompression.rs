//! Bounds the decompression that one produce request causes on one shard.
//!
//! A request is appended without yielding, and a batch of 100 bytes may decompress to 1 MiB. A
//! limit per batch alone would let a request with many partitions block the shard for minutes.

use protocol::batch::compress::{DECOMPRESSED_BYTES_MAX, DecompressError, decompress_into};
use protocol::batch::{CheckedBatch, Compression};

/// The request's remaining batches are rejected with a retriable error beyond this many bytes.
const REQUEST_BYTES_MAX: usize = 128 << 20;

/// Counts the bytes that were decompressed for one request.
#[derive(Debug, Default)]
pub(crate) struct DecompressionBudget {
    used_bytes: usize,
}

impl DecompressionBudget {
    /// Whether the request may not append any more batches.
    pub(crate) const fn is_exhausted(&self) -> bool {
        self.used_bytes >= REQUEST_BYTES_MAX
    }

    /// Returns the uncompressed records of `batch`. The output is counted even on failure.
    ///
    /// # Errors
    /// The records are corrupt, or exceed the limit for one batch.
    pub(crate) fn decompress(
        &mut self,
        batch: &CheckedBatch<'_>,
    ) -> Result<Vec<u8>, DecompressError> {
        self.decompress_section(batch.compression(), batch.record_bytes())
    }

    /// Like [`Self::decompress`], for the bytes after a batch header.
    ///
    /// # Errors
    /// The records are corrupt, or exceed the limit for one batch.
    pub(crate) fn decompress_section(
        &mut self,
        codec: Compression,
        input: &[u8],
    ) -> Result<Vec<u8>, DecompressError> {
        let mut output = Vec::new();
        let result = decompress_into(codec, input, DECOMPRESSED_BYTES_MAX, &mut output);
        self.used_bytes += output.len();
        result.map(|()| output)
    }
}
