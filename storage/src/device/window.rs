//! Limits background I/O by the latency of the producers' journal writes on all shards.
//!
//! The *window* is the number of background bytes in flight. It grows while journal writes beside
//! background I/O stay under a target latency, and shrinks when they exceed it. A window below one
//! operation becomes a pause between operations. This is the congestion control of Swift (Kumar et
//! al., SIGCOMM 2020), applied to a disk.
//!
//! Concurrent updates from two shards may overwrite each other, which only loses a sample.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use runtime::Nanos;

use super::{Clock, LEAD_MAX, nanos};

/// Smaller operations are hardly faster, and cost more per byte.
pub(crate) const PIECE_BYTES_MIN: usize = 64 << 10;
/// The smallest window keeps one piece in flight a quarter of the time, which guarantees progress.
const BYTES_MIN: u64 = PIECE_BYTES_MIN as u64 / 4;
const BYTES_MAX: u64 = 16 << 20;
const BYTES_INITIAL: u64 = 256 << 10;
/// The target is 1.5 times the latency without background I/O, plus this.
const TOLERANCE: Duration = Duration::from_micros(200);
/// The largest share by which one journal write changes the window or the average latency.
const GAIN: f64 = 0.125;
/// The longest wait for the window. A stalled operation would otherwise cause a multiple of its
/// time.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(1);
/// Producers count as active for this long after a journal write.
const ACTIVE_TIME: Duration = Duration::from_millis(100);

/// Times are in nanoseconds.
#[derive(Debug, Default)]
pub(crate) struct Window {
    /// 0 until it is first adjusted.
    bytes: AtomicU64,
    /// The average latency of journal writes without background I/O; 0 if unknown.
    undisturbed: AtomicU64,
    /// The number of journal writes in flight that producers wait for.
    writes: AtomicU64,
    active_until: AtomicU64,
    /// The sum, over the shards, of the producers' bytes in the last journal write.
    foreground_bytes: AtomicU64,
    /// The background bytes in flight, now and when the last operation began.
    in_flight: AtomicU64,
    used: AtomicU64,
    last_completion: AtomicU64,
    clock: Clock,
}

impl Window {
    /// The window in bytes, or `None` if no producer is active.
    pub(crate) fn bytes(&self, now: Nanos) -> Option<usize> {
        let is_active =
            self.writes.load(Relaxed) > 0 || nanos(now) < self.active_until.load(Relaxed);
        is_active.then(|| self.size() as usize)
    }

    /// At least twice what the producers have in flight, so that background work catches up with
    /// any load.
    pub(super) fn size(&self) -> u64 {
        self.adjusted().max(2 * self.foreground_bytes.load(Relaxed)).min(BYTES_MAX)
    }

    fn adjusted(&self) -> u64 {
        Some(self.bytes.load(Relaxed)).filter(|it| *it != 0).unwrap_or(BYTES_INITIAL)
    }

    /// Reserves `bytes` of the window for the time `takes`, and returns when that time begins.
    pub(crate) fn reserve(&self, now: Nanos, bytes: usize, takes: Duration) -> Nanos {
        let Some(window) = self.bytes(now) else { return now };
        let seconds = takes.as_secs_f64() * bytes as f64 / window as f64;
        self.clock.advance_within(now, seconds.min(LEAD_MAX.as_secs_f64()), WAIT_MAX)
    }

    /// Counts an operation as in flight until [`Self::end`].
    pub(crate) fn begin(&self, bytes: usize) {
        self.used.store(self.in_flight.fetch_add(bytes as u64, Relaxed) + bytes as u64, Relaxed);
    }

    pub(crate) fn end(&self, now: Nanos, bytes: usize) {
        self.in_flight.fetch_sub(bytes as u64, Relaxed);
        self.last_completion.store(nanos(now), Relaxed);
    }

    /// Notes the start of a journal write with records of producers.
    pub(crate) fn begin_write(&self) {
        self.writes.fetch_add(1, Relaxed);
    }

    /// Takes a shard's journal write that began at `since` and has `bytes` of producers' records.
    /// The shard's previous one had `previous_bytes`.
    pub(crate) fn record_write(&self, since: Nanos, now: Nanos, previous_bytes: u64, bytes: u64) {
        if bytes != previous_bytes {
            self.foreground_bytes.fetch_add(bytes.wrapping_sub(previous_bytes), Relaxed);
        }
        if bytes == 0 {
            return;
        }
        self.writes.fetch_sub(1, Relaxed);
        self.active_until.store(nanos(now + ACTIVE_TIME), Relaxed);
        let took = (nanos(now) - nanos(since)) as f64;
        let usual = self.undisturbed.load(Relaxed) as f64;
        let is_disturbed =
            self.in_flight.load(Relaxed) > 0 || self.last_completion.load(Relaxed) > nanos(since);
        // While background I/O never pauses, no write is undisturbed. A much faster write then
        // shows that the average dates from a time when the disk was slow.
        if !is_disturbed || took * 2.0 < usual {
            let average = usual + GAIN * (took.min(usual * 2.0) - usual);
            self.undisturbed.store(if usual == 0.0 { took } else { average } as u64, Relaxed);
        }
        if is_disturbed {
            let target = usual * 1.5 + TOLERANCE.as_nanos() as f64;
            let (window, used) = (self.adjusted(), self.used.load(Relaxed));
            self.bytes.store(next_window(window, used, took / target), Relaxed);
        }
    }
}

/// The window after a journal write that took `ratio` times the target. A window that is mostly
/// unused does not grow, because the latency says nothing about it.
fn next_window(window: u64, used: u64, ratio: f64) -> u64 {
    let next = (window as f64 * (1.0 + GAIN * (1.0 - ratio).max(-1.0))) as u64;
    next.min(window.max(2 * used)).clamp(BYTES_MIN, BYTES_MAX)
}
