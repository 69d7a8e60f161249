//! Allocates producer ids. A producer that got the id of another would have its batches taken for
//! duplicates, so ids must differ between clusters, and between a cluster and its restored copy.

use std::ops::Range;

use metadata::record::Record;
use protocol::{BrokerId, ErrorCode};

use super::{CommandError, Draft, PRODUCER_ID_BLOCK};

/// A cluster's first id is a random multiple of [`RANGE_IDS`] in this range. JSON readers can
/// represent such numbers exactly.
const FIRST_IDS: Range<i64> = 1 << 40..1 << 52;
const RANGE_IDS: i64 = 1 << 32;
/// [`Draft::skip_producer_ids`] skips at most this many blocks.
const SKIPPED_BLOCKS_MAX: i64 = 1 << 16;

impl Draft<'_> {
    /// Allocates the next block. A cluster of an older release moves to a random range first.
    pub(super) fn allocate_ids(&mut self, broker: BrokerId) -> Result<Range<i64>, CommandError> {
        let mut first = self.image.next_producer_id();
        if first < FIRST_IDS.start {
            let ranges = (FIRST_IDS.end - FIRST_IDS.start) / RANGE_IDS;
            first = FIRST_IDS.start + self.random_below(ranges) * RANGE_IDS;
        }
        let Some(next) = first.checked_add(PRODUCER_ID_BLOCK) else {
            return Err(CommandError::new(
                ErrorCode::UnknownServerError,
                "All producer ids have been allocated.",
            ));
        };
        self.add_record(Record::ProducerIdsAllocated { broker, next });
        Ok(first..next)
    }

    /// Skips a random number of blocks. If the metadata was restored from a backup, running
    /// producers have the ids that follow it.
    pub(super) fn skip_producer_ids(&mut self, broker: BrokerId) {
        let first = self.image.next_producer_id();
        if first >= FIRST_IDS.start {
            let skipped = (1 + self.random_below(SKIPPED_BLOCKS_MAX)) * PRODUCER_ID_BLOCK;
            let next = first.saturating_add(skipped);
            self.add_record(Record::ProducerIdsAllocated { broker, next });
        }
    }

    fn random_below(&mut self, end: i64) -> i64 {
        self.seed.next().cast_signed().rem_euclid(end)
    }
}
