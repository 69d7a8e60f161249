//! Schedules catch-up reads so that they do not delay journal writes.
//!
//! Ten lagging consumers can put ten megabytes into the device queue, and every journal write would
//! wait behind them. While clients append, reads therefore queue here and are issued in pieces,
//! each after a journal group completes. A piece is as large as the device can read in twice the
//! time of a small read. That size is measured continuously, so a device with high latency and high
//! bandwidth gets megabytes at once. A piece is also at least twice the size of the journal groups,
//! so that readers can catch up with any write load. While no client appends, reads are issued
//! immediately.
//!
//! On a device with a known budget, the budget limits the reads instead (`store/budget.rs`).

use std::cell::Cell;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use runtime::sync::{Semaphore, oneshot};
use runtime::{File, Nanos, ReadBlock, TaskClass};

use crate::limits::{BLOCK_BYTES, round_down, round_up};
use crate::store::StoreInner;
use crate::store::budget::{OPERATION_BYTES, Priority};

/// Bounds for the read window: the number of read bytes in flight.
const WINDOW_MIN: u32 = 64 << 10;
const WINDOW_MAX: u32 = 16 << 20;
/// The read window is divided into this many semaphore units, whatever its size.
const SHARES: u64 = 1 << 16;
/// Appends count as ongoing for this long after the last journal group.
const APPEND_ACTIVITY_WINDOW: Duration = Duration::from_millis(100);
/// Maximum wait for a journal group, so that a stalled journal does not block readers.
const WAIT_MAX: Duration = Duration::from_millis(20);

/// One in this many reads is a latency probe: it runs alone and starts with a small piece.
const PROBE_EVERY: u32 = 16;

/// State of the catch-up read scheduler.
pub(crate) struct ReadScheduler {
    shares: Semaphore,
    /// Maximum read bytes in flight. A multiple of the block size.
    window: Cell<u32>,
    /// Moving average of the latency of a [`WINDOW_MIN`] read without concurrent reads. Zero until
    /// first measured.
    small_read_latency: Cell<Duration>,
    /// Reads since the last probe.
    reads_since_probe: Cell<u32>,
    /// Completion time and size of the last journal group.
    last_group_at: Cell<Option<Nanos>>,
    last_group_bytes: Cell<usize>,
}

impl ReadScheduler {
    pub(crate) fn new() -> Self {
        Self {
            shares: Semaphore::new(SHARES),
            window: Cell::new(WINDOW_MIN),
            small_read_latency: Cell::default(),
            reads_since_probe: Cell::default(),
            last_group_at: Cell::default(),
            last_group_bytes: Cell::default(),
        }
    }

    /// Records that a journal group was written.
    pub(crate) fn on_group_written(&self, now: Nanos, bytes: usize) {
        self.last_group_bytes.set(bytes);
        self.last_group_at.set(Some(now));
    }

    fn is_time_to_probe(&self) -> bool {
        self.reads_since_probe.replace((self.reads_since_probe.get() + 1) % PROBE_EVERY) == 0
    }

    fn record_small_read(&self, took: Duration) {
        let usual = self.small_read_latency.get();
        // Limit the effect of a single device stall, even if it hit the first measurement.
        let average = (usual * 3 + took.min(usual * 2)) / 4;
        self.small_read_latency.set(if usual.is_zero() || took * 8 < usual {
            took
        } else {
            average
        });
    }

    fn record_window_read(&self, took: Duration) {
        let window = self.window.get();
        let step = (window / 8).next_multiple_of(BLOCK_BYTES);
        let next =
            if took > self.small_read_latency.get() * 2 { window - step } else { window + step };
        self.window.set(next.clamp(WINDOW_MIN, WINDOW_MAX));
    }
}

impl StoreInner {
    /// Reads a byte range of a segment without delaying journal writes. Returns fewer bytes only at
    /// the end of the file.
    pub(crate) async fn read_between_groups(
        self: &Rc<Self>,
        file: Rc<File>,
        range: Range<u32>,
    ) -> io::Result<ReadBlock> {
        let reads = &self.catch_up;
        let appended_recently = reads
            .last_group_at
            .get()
            .is_some_and(|it| self.world.now().since(it) < APPEND_ACTIVITY_WINDOW);
        if !appended_recently && self.journal.in_flight.borrow().is_empty() {
            // No producer needs the budgets, so the read is only counted.
            let (class, read) = (
                (Priority::Background, range.len()),
                file.read_at(range.start.into(), range.len()),
            );
            return self.within_budget(class, || true, read).await;
        }
        // Use a separate task. The caller may be a background task or may be blocked on a slow
        // peer, which would delay all reads queued behind it.
        let (store, (sender, receiver)) = (Rc::clone(self), oneshot());
        self.world.spawn(TaskClass::Serve, async move {
            let read = match store.config.device.is_limited() {
                true => store.read_within_budget(&file, range).await,
                false => store.read_in_pieces(&file, range).await,
            };
            // The caller may have been cancelled.
            drop(sender.send(read));
        });
        receiver.await.unwrap_or(Err(io::ErrorKind::Interrupted.into()))
    }

    async fn read_within_budget(&self, file: &File, range: Range<u32>) -> io::Result<ReadBlock> {
        let blocks = round_down(range.start)..round_up(range.end);
        let mut chunk = self.world.chunk(blocks.len());
        for at in blocks.clone().step_by(OPERATION_BYTES) {
            let piece = OPERATION_BYTES.min((blocks.end - at) as usize);
            chunk = self.in_background(piece, file.read_into(chunk, at.into(), piece)).await?;
            if chunk.len() < (at - blocks.start) as usize + piece {
                break;
            }
        }
        let within = |position: u32| chunk.len().min((position - blocks.start) as usize);
        Ok(chunk.slice(within(range.start)..within(range.end)).into())
    }

    async fn read_in_pieces(&self, file: &File, range: Range<u32>) -> io::Result<ReadBlock> {
        let reads = &self.catch_up;
        let blocks = round_down(range.start)..round_up(range.end);
        let shares = blocks.len() as u64 * SHARES
            / u64::from(reads.window.get().max(self.min_read_window()));
        let mut probes =
            reads.is_time_to_probe() && (self.min_read_window() as usize) < blocks.len();
        let permit = reads.shares.acquire(if probes { SHARES } else { shares }).await;
        let mut chunk = self.world.chunk(blocks.len());
        let mut at = blocks.start;
        while at < blocks.end {
            let min_window = self.min_read_window();
            // If the journal groups are large compared to this read, throughput matters more than
            // tail latency, so do not wait.
            if (min_window as usize) < blocks.len() {
                self.wait_for_oldest_group().await;
            }
            let (window, began) = (reads.window.get(), self.world.now());
            let piece_max =
                if std::mem::take(&mut probes) { WINDOW_MIN } else { window.max(min_window) };
            let piece = piece_max.min(blocks.end - at);
            let read = file.read_into(chunk, at.into(), piece as usize);
            chunk = self.in_background(piece as usize, read).await?;
            let took = self.world.now().since(began);
            let is_alone = permit.units() == SHARES;
            if is_alone && piece == WINDOW_MIN {
                reads.record_small_read(took);
            }
            // Adjust the read window only when at least half of the window is in use.
            if piece >= window || !is_alone && reads.shares.free() <= SHARES / 2 {
                reads.record_window_read(took);
            }
            at += piece;
            if chunk.len() < (at - blocks.start) as usize {
                break;
            }
        }
        let within = |position: u32| chunk.len().min((position - blocks.start) as usize);
        Ok(chunk.slice(within(range.start)..within(range.end)).into())
    }

    /// The read window that keeps up with the current writes: twice the size of the journal groups,
    /// in whole blocks.
    fn min_read_window(&self) -> u32 {
        let in_flight_bytes: usize =
            self.journal.in_flight.borrow().iter().map(|it| it.bytes).sum();
        let written = in_flight_bytes.max(self.catch_up.last_group_bytes.get());
        round_down((2 * written).min(WINDOW_MAX as usize) as u32)
    }

    /// Delays a catch-up read until the oldest journal write in flight completes. A durable write
    /// is usually two device requests, a write and a flush, and each could queue behind the read.
    async fn wait_for_oldest_group(&self) {
        let oldest =
            self.journal.in_flight.borrow().front().map(|it| (it.sequence, it.since + WAIT_MAX));
        let now = self.world.now();
        if let Some((sequence, until)) = oldest.filter(|(_, until)| now < *until) {
            // Ignore the result: a fenced store can still be read.
            let _result = self.world.timeout(until.since(now), self.durable(sequence)).await;
        }
    }
}
