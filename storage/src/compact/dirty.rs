//! The first half of a compaction pass: finds the latest offset of each key in the dirty range.

use std::ops::Range;

use protocol::batch::{Compression, RawBatch};

use super::keys::{KeyMap, KeyMapFull};
use super::{CompactionError, CompactionPass, scan};
use crate::log::state::SegmentState;
use crate::segment::walk::PositionedBatch;
use crate::store::count;

/// The size limit, in bytes, of the key map for one batch with more keys than the configured map
/// holds. It is enough for 1.5 million keys.
const BATCH_KEY_BYTES_MAX: u64 = 48 << 20;

impl CompactionPass<'_> {
    /// Builds the key map from the dirty range. Returns the offset up to which the map covers all
    /// keys.
    pub(super) async fn build_key_map(
        &mut self,
        segments: &[SegmentState],
        dirty: Range<i64>,
    ) -> Result<i64, CompactionError> {
        for segment in segments.iter().filter(|it| it.end > dirty.start) {
            let mut at = segment.base.max(dirty.start);
            while at < segment.end {
                let regions = scan::read(self.log, segment, at, &self.pace).await?;
                count(&self.store.counters.compact_in_bytes, regions.block.len() as u64);
                for placed in regions.batches() {
                    if placed.next_offset() <= at {
                        continue;
                    }
                    self.keys_end = placed.next_offset();
                    if self.add_keys(&placed, dirty.start).await.is_err() {
                        let upto = placed.header.base_offset();
                        if upto > dirty.start {
                            return Ok(upto);
                        }
                        // A pass cannot end inside a batch, so this one gets a map of its own.
                        let seed = [self.store.world.random(), self.store.world.random()];
                        let offsets = (placed.next_offset() - upto).cast_unsigned();
                        self.keys = KeyMap::new(offsets, BATCH_KEY_BYTES_MAX, seed);
                        let added = self.add_keys(&placed, dirty.start).await;
                        return added
                            .map(|()| placed.next_offset())
                            .or(Err(CompactionError::TooLarge));
                    }
                    self.store.world.yield_if_needed().await;
                }
                at = regions.end_offset;
                self.pace.pause(self.store).await?;
            }
        }
        Ok(dirty.end)
    }

    /// Adds a batch's keys at or above offset `from` to the key map.
    async fn add_keys(
        &mut self,
        placed: &PositionedBatch<'_>,
        from: i64,
    ) -> Result<(), KeyMapFull> {
        let Ok(batch) = RawBatch(placed.bytes).check() else { return Ok(()) };
        if batch.is_control() || batch.record_count() == 0 || self.is_aborted(&batch) {
            return Ok(());
        }
        let decompressed;
        let section = match batch.compression() {
            Compression::None => batch.record_bytes(),
            Compression::Gzip | Compression::Snappy | Compression::Lz4 | Compression::Zstd => {
                // A batch that cannot be decompressed is kept unchanged.
                let Some(bytes) = scan::decompress_records(self.store, &batch).await else {
                    return Ok(());
                };
                decompressed = bytes;
                &decompressed
            }
        };
        let records = protocol::batch::records::Records::new(batch.header(), section);
        for record in records.map_while(Result::ok).filter(|it| it.offset >= from) {
            let Some(key) = record.key else { continue };
            self.keys.put(key, record.offset)?;
        }
        Ok(())
    }
}
