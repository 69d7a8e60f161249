//! Reads a log for compaction: verified batches in order, decompressed where needed, and throttled
//! so that client latency is not affected.

use std::rc::Rc;
use std::time::Duration;

use protocol::batch::compress::{DECOMPRESSED_BYTES_MAX, decompress};
use protocol::batch::{CheckedBatch, Compression};

use crate::compact::CompactionError;
use crate::error::ReadError;
use crate::log::Log;
use crate::log::disk::Regions;
use crate::log::state::SegmentState;
use crate::store::StoreInner;

/// Read size while clients are appending. It bounds how long the work on one read holds the shard.
const SMALL_READ_BYTES: usize = 64 << 10;
/// Read size while no client is appending. Larger reads cost less per byte.
const READ_BYTES: usize = 256 << 10;
/// Batches of at least this size are decompressed and compressed on the blocking pool.
const THREAD_FROM_BYTES: usize = 32 << 10;
/// Bounds for one rate-limiting sleep. A changed limit takes effect after at most the upper bound.
const THROTTLE_SLEEP_MIN: Duration = Duration::from_millis(10);
const THROTTLE_SLEEP_MAX: Duration = Duration::from_secs(1);

/// Reads and verifies index regions of a segment, starting at offset `from`. Skips corrupt regions
/// below the log start offset.
pub(crate) async fn read(
    log: &Log,
    segment: &SegmentState,
    mut from: i64,
    pace: &Throttle,
) -> Result<Rc<Regions>, CompactionError> {
    // A segment that ends in such a region is about to be deleted.
    while from < segment.end && !log.is_being_deleted() {
        match log.verified_regions(segment.name(), from, pace.read_bytes).await {
            Err(ReadError::Lost(lost))
                if (from + 1..=log.log_start_offset().get()).contains(&lost.end) =>
            {
                from = lost.end;
            }
            read => return read?.ok_or(CompactionError::Changed),
        }
    }
    Err(CompactionError::Changed)
}

/// Decompresses a batch's records. Returns `None` if that fails or exceeds the size limit.
pub(crate) async fn decompress_records(
    store: &StoreInner,
    batch: &CheckedBatch<'_>,
) -> Option<Vec<u8>> {
    let (codec, compressed) = (batch.compression(), batch.record_bytes());
    debug_assert_ne!(codec, Compression::None);
    if compressed.len() < THREAD_FROM_BYTES {
        return decompress(codec, compressed, DECOMPRESSED_BYTES_MAX).ok();
    }
    let compressed = compressed.to_vec();
    let decompressed = store
        .world
        .blocking(move || decompress(codec, &compressed, DECOMPRESSED_BYTES_MAX).ok())
        .await;
    decompressed.ok().flatten()
}

/// Encodes and compresses a filtered batch, on the blocking pool if it is large.
pub(crate) async fn compress_batch(
    store: &StoreInner,
    filtered: protocol::batch::filter::FilteredBatch,
) -> Option<Vec<u8>> {
    if filtered.uncompressed_bytes() < THREAD_FROM_BYTES {
        return filtered.encode().ok();
    }
    store.world.blocking(move || filtered.encode().ok()).await.ok().flatten()
}

/// Yields the shard to clients, and limits compaction to the configured I/O rate.
pub(crate) struct Throttle {
    /// The current read size.
    read_bytes: usize,
    /// Total bytes that compaction had read and written at the last pause.
    io_bytes: u64,
    /// Bytes read and written in excess of the rate limit.
    debt_bytes: f64,
}

impl Throttle {
    pub(crate) fn new(store: &StoreInner) -> Self {
        Self { read_bytes: SMALL_READ_BYTES, io_bytes: io_bytes(store), debt_bytes: 0.0 }
    }

    /// Yields after a unit of work. The store's scheduler paces the reads and writes.
    pub(crate) async fn pause(&mut self, store: &StoreInner) -> Result<(), CompactionError> {
        let is_idle = store.piece_bytes() == usize::MAX;
        self.read_bytes = if is_idle { READ_BYTES } else { SMALL_READ_BYTES };
        store.world.yield_until_idle().await;
        self.limit_rate(store).await;
        if store.rejects_writes() { Err(CompactionError::Changed) } else { Ok(()) }
    }

    /// Sleeps until compaction I/O is within `log.cleaner.io.max.bytes.per.second`.
    async fn limit_rate(&mut self, store: &StoreInner) {
        let before = std::mem::replace(&mut self.io_bytes, io_bytes(store));
        self.debt_bytes += (self.io_bytes - before) as f64;
        // A log that is moving may wait for this pass to end.
        while !store.rejects_writes() && !store.transfers.borrow().values().any(Log::is_detached) {
            let Some(rate) = store.compaction.limits.get().bytes_per_second else {
                self.debt_bytes = 0.0;
                return;
            };
            let delay = Duration::try_from_secs_f64(self.debt_bytes / rate)
                .unwrap_or(THROTTLE_SLEEP_MAX)
                .min(THROTTLE_SLEEP_MAX);
            if delay < THROTTLE_SLEEP_MIN {
                return;
            }
            store.world.sleep(delay).await;
            // The delay is rounded, and a negative debt is no valid duration.
            self.debt_bytes = (self.debt_bytes - rate * delay.as_secs_f64()).max(0.0);
        }
    }
}

/// Total bytes that compaction has read and written since the store was opened.
fn io_bytes(store: &StoreInner) -> u64 {
    store.counters.compact_in_bytes.get() + store.counters.compact_out_bytes.get()
}
