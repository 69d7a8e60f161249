//! Bounds the work of validating the batches of one produce request on one shard.
//!
//! A batch of 100 bytes may decompress to megabytes, so its size does not predict its cost. The
//! shard starts to validate it, and gives up at a limit; another thread then starts again.

use protocol::batch::Compression;
use protocol::batch::compress::{DecompressError, decompress_within};

use crate::partitions::partition::ProduceError;

/// The request's remaining batches are rejected with a retriable error beyond this many
/// decompressed bytes.
const REQUEST_BYTES_MAX: usize = 128 << 20;
/// The cost of the error for one invalid record (KIP-467).
const RECORD_ERROR_COST: usize = 4 << 10;
/// The highest levels at which [`Compression::cost`] holds. They are the defaults.
const GZIP_LEVEL_MAX: i32 = 6;
const ZSTD_LEVEL_MAX: i32 = 3;

/// Why a batch was not found valid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ValidationError {
    Rejected(ProduceError),
    /// The batch must be validated with [`WorkBudget::without_cost_limit`].
    OverCost,
}

impl From<ProduceError> for ValidationError {
    fn from(error: ProduceError) -> Self {
        Self::Rejected(error)
    }
}

impl From<DecompressError> for ValidationError {
    fn from(error: DecompressError) -> Self {
        ProduceError::new(error.code(), error.to_string()).into()
    }
}

/// Counts the work for one request. Costs are in the unit of [`Compression::cost`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct WorkBudget {
    /// The limit for each step of one batch.
    cost_max: usize,
    /// The cost since the last [`Self::take_cost`].
    cost: usize,
    decompressed_bytes: usize,
}

impl WorkBudget {
    pub(crate) const fn new(cost_max: usize) -> Self {
        Self { cost_max, cost: 0, decompressed_bytes: 0 }
    }

    /// Runs `work` without the limit for one batch, which a shard must not do. Also returns the
    /// budget for the request's next batch.
    pub(crate) fn without_cost_limit<T>(
        self,
        work: impl FnOnce(&mut Self) -> Result<T, ValidationError>,
    ) -> (Result<T, ProduceError>, Self) {
        let mut budget = Self { cost_max: usize::MAX, ..self };
        let result = work(&mut budget).map_err(|error| match error {
            ValidationError::Rejected(error) => error,
            ValidationError::OverCost => unreachable!("no cost exceeds the largest number"),
        });
        (result, Self { decompressed_bytes: budget.decompressed_bytes, ..self })
    }

    /// Whether the request may not append any more batches.
    pub(crate) const fn is_exhausted(&self) -> bool {
        self.decompressed_bytes >= REQUEST_BYTES_MAX
    }

    pub(crate) const fn take_cost(&mut self) -> usize {
        std::mem::replace(&mut self.cost, 0)
    }

    /// Counts a step that is about to run.
    #[inline]
    pub(crate) const fn charge(&mut self, cost: usize) -> Result<(), ValidationError> {
        if cost > self.cost_max {
            return Err(ValidationError::OverCost);
        }
        self.cost = self.cost.saturating_add(cost);
        Ok(())
    }

    /// Counts the compression of `bytes`, which is about to run.
    pub(crate) fn charge_compression(
        &mut self,
        codec: Compression,
        level: Option<i32>,
        bytes: usize,
    ) -> Result<(), ValidationError> {
        let level_max = if codec == Compression::Gzip { GZIP_LEVEL_MAX } else { ZSTD_LEVEL_MAX };
        // Setting up an encoder costs about as much as compressing a kilobyte.
        self.charge(if level > Some(level_max) { usize::MAX } else { codec.cost(bytes + 1024) })
    }

    /// Counts the errors for single records like decompressed bytes, which bounds the response.
    pub(crate) const fn charge_errors(&mut self, error: &ProduceError) {
        self.decompressed_bytes += error.records.len() * RECORD_ERROR_COST;
        self.cost = self.cost.saturating_add(error.records.len() * RECORD_ERROR_COST);
    }

    /// Returns the uncompressed form of the bytes after a batch header.
    ///
    /// # Errors
    /// The records are corrupt, or exceed a limit for one batch.
    pub(crate) fn decompress(
        &mut self,
        codec: Compression,
        input: &[u8],
    ) -> Result<Vec<u8>, ValidationError> {
        let mut output = Vec::new();
        let result = decompress_within(codec, input, self.cost_max, &mut output);
        self.cost = self.cost.saturating_add(codec.cost(input.len()) + output.len());
        let result = result.ok_or(ValidationError::OverCost)?;
        self.decompressed_bytes += output.len();
        result?;
        Ok(output)
    }
}
