//! Reads a log for compaction: verified batches in order, decompressed where needed, and throttled
//! so that client latency is not affected.

use std::rc::Rc;
use std::time::Duration;

use protocol::batch::compress::{decompress, output_limit};
use protocol::batch::{CheckedBatch, Compression};
use runtime::Nanos;

use crate::compact::Stopped;
use crate::log::Log;
use crate::log::disk::Regions;
use crate::log::state::SegmentState;
use crate::segment::walk::Walk;
use crate::store::Inner;

/// Read size while clients are appending. It bounds how long their writes wait behind a read.
const SMALL_READ_BYTES: usize = 64 << 10;
/// Read size while no client is appending. Larger reads cost less per byte.
const READ_BYTES: usize = 256 << 10;
/// Batches of at least this size are decompressed and compressed on the blocking pool.
const THREAD_FROM_BYTES: usize = 32 << 10;
/// While clients are appending, compaction pauses this many times as long as it worked. The 5 %
/// duty cycle keeps it out of the p99 latency.
const REST_FACTOR: u32 = 19;
/// The pause factor once compaction has been behind for `BEHIND_AFTER`, so that the disk does not
/// fill up.
const REST_FACTOR_BEHIND: u32 = 4;
const PATIENCE: Duration = Duration::from_secs(300);
/// Upper bound for one pause.
const REST_MAX: Duration = Duration::from_millis(50);
/// Bounds for one rate-limiting sleep. A changed limit takes effect after at most the upper bound.
const PAID_MIN: Duration = Duration::from_millis(10);
const PAID_MAX: Duration = Duration::from_secs(1);

/// Reads and verifies index regions of a segment, starting at offset `from`.
pub(crate) async fn read(
    log: &Log,
    segment: &SegmentState,
    from: i64,
    pace: &Pace,
) -> Result<Rc<Regions>, Stopped> {
    log.verified_regions(segment.name(), from, pace.read_bytes).await?.ok_or(Stopped::Changed)
}

/// Iterates over the batches in `regions`.
pub(crate) fn batches(regions: &Regions) -> Walk<'_> {
    // A region starts with a batch, so accept any offset for the first one.
    Walk::new(&regions.block, regions.start, 0)
}

/// Decompresses a batch's records. Returns `None` if that fails or exceeds the size limit.
pub(crate) async fn unpack(store: &Inner, batch: &CheckedBatch<'_>) -> Option<Vec<u8>> {
    let (codec, packed) = (batch.compression(), batch.record_bytes());
    debug_assert_ne!(codec, Compression::None);
    if packed.len() < THREAD_FROM_BYTES {
        return decompress(codec, packed, output_limit(packed.len())).ok();
    }
    let packed = packed.to_vec();
    let unpacked = store
        .world
        .blocking(move || decompress(codec, &packed, output_limit(packed.len())).ok())
        .await;
    unpacked.ok().flatten()
}

/// Encodes and compresses a filtered batch, on the blocking pool if it is large.
pub(crate) async fn pack(
    store: &Inner,
    thinned: protocol::batch::thin::Thinned,
) -> Option<Vec<u8>> {
    if thinned.uncompressed_bytes() < THREAD_FROM_BYTES {
        return thinned.pack().ok();
    }
    store.world.blocking(move || thinned.pack().ok()).await.ok().flatten()
}

/// Throttles compaction in favour of appends and to the configured I/O rate.
pub(crate) struct Pace {
    since: Nanos,
    batches: u64,
    /// The current read size.
    read_bytes: usize,
    /// Total bytes that compaction had read and written at the last pause.
    moved: u64,
    /// Bytes read and written in excess of the rate limit.
    owed: f64,
}

impl Pace {
    pub(crate) fn new(store: &Inner) -> Self {
        let (since, batches) = (store.world.now(), store.counters.batches.get());
        Self { since, batches, read_bytes: SMALL_READ_BYTES, moved: moved(store), owed: 0.0 }
    }

    /// Yields after a unit of work, and sleeps if clients are appending.
    pub(crate) async fn rest(&mut self, store: &Inner) -> Result<(), Stopped> {
        let took = store.world.now().since(self.since);
        let appended = store.counters.batches.get();
        if appended == self.batches {
            self.read_bytes = READ_BYTES;
            store.world.turn().await;
        } else {
            self.read_bytes = SMALL_READ_BYTES;
            let late = store
                .compaction
                .since
                .get()
                .is_some_and(|since| store.world.now().since(since) > PATIENCE);
            let factor = if late { REST_FACTOR_BEHIND } else { REST_FACTOR };
            store.world.sleep((took * factor).min(REST_MAX)).await;
        }
        self.keep_rate(store).await;
        self.batches = store.counters.batches.get();
        self.since = store.world.now();
        if store.refuses() { Err(Stopped::Changed) } else { Ok(()) }
    }

    /// Sleeps until compaction I/O is within `log.cleaner.io.max.bytes.per.second`.
    async fn keep_rate(&mut self, store: &Inner) {
        let before = std::mem::replace(&mut self.moved, moved(store));
        self.owed += (self.moved - before) as f64;
        while !store.refuses() {
            let Some(rate) = store.compaction.limits.get().bytes_per_second else {
                self.owed = 0.0;
                return;
            };
            let rest =
                Duration::try_from_secs_f64(self.owed / rate).unwrap_or(PAID_MAX).min(PAID_MAX);
            if rest < PAID_MIN {
                return;
            }
            store.world.sleep(rest).await;
            self.owed -= rate * rest.as_secs_f64();
        }
    }
}

/// Total bytes that compaction has read and written since the store was opened.
fn moved(store: &Inner) -> u64 {
    store.counters.compact_in_bytes.get() + store.counters.compact_out_bytes.get()
}
