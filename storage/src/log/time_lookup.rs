//! Finds records by timestamp (ListOffsets, KIP-79).

use protocol::batch::compress::decompress_within;
use protocol::batch::records::Records;
use protocol::batch::{Compression, RawBatch};
use runtime::World;

use crate::config::Tuning;
use crate::error::ReadError;
use crate::log::disk::Regions;
use crate::log::{Log, TimestampedOffset, offset};

impl Log {
    /// Finds the first record at or after the log start whose timestamp is at least `timestamp`,
    /// in milliseconds since the Unix epoch.
    ///
    /// # Errors
    /// Fails if the data to search is lost, the log was deleted, or the disk read fails.
    pub async fn offset_for_time(
        &self,
        timestamp: i64,
    ) -> Result<Option<TimestampedOffset>, ReadError> {
        let store = self.0.store.upgrade().ok_or(ReadError::Deleted)?;
        let mut search = TimeSearch {
            world: &store.world,
            tuning: &store.config.tuning,
            timestamp,
            from: self.log_start_offset().get(),
        };
        loop {
            let from = search.from;
            let base = self.with_state(|state| {
                let later = state.segments.iter().filter(|it| it.end > from);
                later.filter(|it| it.max_timestamp >= timestamp).map(|it| it.base).next()
            });
            let Some(base) = base else { return Ok(None) };
            let mut at = from.max(base);
            while let Some(regions) = self.regions_for_time(base, at, timestamp).await? {
                if let Some(found) = search.in_regions(&regions).await {
                    return Ok(Some(found));
                }
                at = regions.end_offset;
            }
            let end = self.with_state(|state| state.segment(base).map(|it| it.end));
            search.from = end.unwrap_or(base + 1).max(from + 1);
        }
    }
}

/// A search for the first record whose timestamp and offset are at least those given.
pub struct TimeSearch<'a> {
    /// The shard that searches.
    pub world: &'a World,
    /// Limits the work on that shard.
    pub tuning: &'a Tuning,
    /// The lowest timestamp, in milliseconds since the Unix epoch.
    pub timestamp: i64,
    /// The lowest offset.
    pub from: i64,
}

/// A batch is too expensive to search on a shard.
struct OverCost;

impl TimeSearch<'_> {
    async fn in_regions(&self, regions: &Regions) -> Option<TimestampedOffset> {
        let entries = regions.entries.iter().enumerate();
        for (at, _) in entries.filter(|(_, it)| it.max_timestamp >= self.timestamp) {
            for placed in regions.batches_of(at) {
                if placed.header.max_timestamp() >= self.timestamp
                    && placed.next_offset() > self.from
                    && let Some(found) = self.in_batch(placed.bytes).await
                {
                    return Some(found);
                }
            }
        }
        None
    }

    /// Searches one encoded batch, on another thread if that is expensive. A corrupt batch has no
    /// match.
    pub async fn in_batch(&self, batch: &[u8]) -> Option<TimestampedOffset> {
        let Self { world, tuning, timestamp, from } = *self;
        world.yield_if_needed().await;
        if let Ok(found) = find(batch, timestamp, from, tuning.inline_cost_max) {
            return found;
        }
        let batch = batch.to_vec();
        world.compute(move || find(&batch, timestamp, from, usize::MAX).ok()?).await.ok()?
    }
}

fn find(
    batch: &[u8],
    timestamp: i64,
    from: i64,
    cost_max: usize,
) -> Result<Option<TimestampedOffset>, OverCost> {
    if batch.len() > cost_max {
        return Err(OverCost);
    }
    let Ok(batch) = RawBatch(batch).check() else { return Ok(None) };
    let whole = TimestampedOffset {
        timestamp: batch.max_timestamp(),
        offset: offset(batch.base_offset().get().max(from)),
    };
    if batch.is_log_append_time() {
        return Ok(Some(whole));
    }
    let mut decompressed = Vec::new();
    let mut records = match batch.compression() {
        Compression::None => batch.records(),
        codec => {
            match decompress_within(codec, batch.record_bytes(), cost_max, &mut decompressed) {
                Some(Ok(())) => Records::new(batch.header(), &decompressed),
                Some(Err(_)) => return Ok(Some(whole)),
                None => return Err(OverCost),
            }
        }
    };
    Ok(records.find_map(|record| {
        let record = record.ok()?;
        let (at, when) = (record.offset, record.timestamp);
        (when >= timestamp && at >= from)
            .then(|| TimestampedOffset { timestamp: when, offset: offset(at) })
    }))
}
