//! Schedules all disk work that producers do not wait for.
//!
//! Work is done in pieces. A piece waits for the device's [window](crate::device::window), which
//! follows the latency of journal writes, and then for the device's budgets, if any are known. Both
//! are shared by all shards, are granted in order of arrival, and have a guaranteed minimum.

use std::cell::Cell;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use runtime::sync::{Semaphore, oneshot};
use runtime::{File, Nanos, ReadBlock, TaskClass};

use crate::device::Cost;
use crate::device::window::{PIECE_BYTES_MIN, WAIT_MAX};
use crate::limits::{round_down, round_up};
use crate::store::budget::OPERATION_BYTES;
use crate::store::stats::add;
use crate::store::{Store, StoreInner};

/// The window is divided into this many semaphore units, whatever its size.
const WINDOW_UNITS: u64 = 1 << 16;
/// How often a waiting piece checks whether it has become urgent.
const URGENCY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A kind of work that can wait. Each has its own queue, so that none can crowd out another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    /// Writes that keep the journal and memory from filling up. They must keep up with the
    /// producers, so the journal's growth paces them (`pace.rs`), and not the window.
    Flush,
    /// Zeroing new journal files, and making new segment files durable.
    Create,
    /// Reads of uncached records: for consumers, replicas, uploads, compaction and scrubbing.
    Read,
    /// The output of compaction, and objects in a directory on the same device.
    Write,
}

impl Work {
    const fn frees_journal(self) -> bool {
        matches!(self, Self::Flush | Self::Create)
    }

    /// How far the budgets may be overdrawn when a piece starts.
    const fn tolerance(self) -> Duration {
        Duration::from_millis(if self.frees_journal() { 6 } else { 1 })
    }
}

/// One shard's pieces of one kind of work.
struct Queue {
    /// Keeps the pieces in flight within one window.
    window: Semaphore,
    /// Only the first piece polls the budgets.
    budget: Semaphore,
    /// How long the last piece took, which is the estimate for the next one.
    takes: Cell<Duration>,
}

/// A store's part of the scheduler.
pub(crate) struct Scheduler {
    queues: [Queue; 4],
    /// The producers' bytes in the last journal group.
    foreground_bytes: Cell<u64>,
}

impl Scheduler {
    pub(crate) fn new() -> Self {
        let queue = |_| Queue {
            window: Semaphore::new(WINDOW_UNITS),
            budget: Semaphore::new(1),
            takes: Cell::default(),
        };
        Self { queues: std::array::from_fn(queue), foreground_bytes: Cell::new(0) }
    }
}

/// Counts bytes as in flight until it is dropped.
struct InFlight<'a>(&'a StoreInner, usize);

impl<'a> InFlight<'a> {
    fn new(store: &'a StoreInner, bytes: usize) -> Self {
        store.config.device.window().begin(bytes);
        Self(store, bytes)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.config.device.window().end(self.0.world.now(), self.1);
    }
}

const fn cost_of(bytes: usize) -> Cost {
    Cost { operations: bytes.div_ceil(OPERATION_BYTES) as u64, bytes: bytes as u64 }
}

impl Store {
    /// The broker's data directory, which all shards share.
    pub fn dir(&self) -> &Path {
        &self.0.config.dir
    }

    /// The size in bytes that a piece of background work should have now: at least 64 KiB, and
    /// `usize::MAX` while no producer is active on the device.
    pub fn piece_bytes(&self) -> usize {
        self.0.piece_bytes()
    }

    /// Runs `write`, which writes `bytes` to the store's device and must do nothing before it is
    /// polled, when the producers' latency and the device's budgets allow it.
    pub async fn write_in_background<T>(&self, bytes: usize, write: impl Future<Output = T>) -> T {
        self.0.in_background(Work::Write, bytes, write).await
    }

    /// Accounts for `bytes` that were just appended to a log that is [catching
    /// up](crate::Log::set_catching_up). Returns the time before which no more should arrive.
    pub fn charge_catch_up(&self, bytes: usize) -> Nanos {
        let (device, now) = (&self.0.config.device, self.0.world.now());
        let Some(window) = device.window().bytes(now) else { return now };
        let takes = self.0.durability.last_group_latency.get();
        let begins = device.window().reserve(now, bytes, takes);
        let in_window = begins + takes.mul_f64(bytes as f64 / window as f64);
        device.window().begin(bytes);
        device.window().end(now + takes, bytes);
        let cost = cost_of(bytes);
        device.charge_background_share(now, cost);
        let free_at = device.free_at().max(now) + Duration::from_secs_f64(device.seconds_of(cost));
        in_window.max(free_at.min(device.background_guaranteed_at())).min(now + WAIT_MAX)
    }
}

impl StoreInner {
    /// Reports a journal group that began at `since` and has `bytes` of producers' records.
    pub(crate) fn record_foreground(&self, since: Nanos, now: Nanos, bytes: u64) {
        let previous = self.scheduler.foreground_bytes.replace(bytes);
        self.config.device.window().record_write(since, now, previous, bytes);
    }

    /// See [`Store::piece_bytes`].
    pub(crate) fn piece_bytes(&self) -> usize {
        let device = &self.config.device;
        match device.window().bytes(self.world.now()) {
            None => usize::MAX,
            // A smaller piece would cost as much of an operation budget.
            Some(_) if device.is_limited() => OPERATION_BYTES,
            Some(window) => (round_down(window as u32) as usize).max(PIECE_BYTES_MIN),
        }
    }

    /// Like [`Self::schedule`], for a piece that is never urgent.
    pub(crate) async fn in_background<T>(
        &self,
        work: Work,
        bytes: usize,
        operation: impl Future<Output = T>,
    ) -> T {
        self.schedule((work, bytes), || false, operation).await
    }

    /// Runs one disk operation of `bytes` once the window and the budgets allow it. The wait ends
    /// early when `is_urgent` returns true.
    pub(crate) async fn schedule<T>(
        &self,
        (work, bytes): (Work, usize),
        is_urgent: impl Fn() -> bool,
        operation: impl Future<Output = T>,
    ) -> T {
        let (device, queue) = (&self.config.device, &self.scheduler.queues[work as usize]);
        let (since, cost) = (self.world.now(), cost_of(bytes));
        let is_urgent = || self.rejects_writes() || is_urgent();
        let mut permit = None;
        if work != Work::Flush
            && let Some(window) = device.window().bytes(since)
            && !is_urgent()
        {
            let units = (bytes as u64 * WINDOW_UNITS / window as u64).min(WINDOW_UNITS);
            permit = Some(queue.window.acquire(units).await);
            let now = self.world.now();
            let begins = device.window().reserve(now, bytes, queue.takes.get());
            while self.world.now() < begins && !is_urgent() && self.piece_bytes() < usize::MAX {
                self.world.sleep_until(begins.min(self.world.now() + URGENCY_POLL_INTERVAL)).await;
            }
        }
        if device.is_limited() {
            self.wait_for_budget(work, is_urgent).await;
            match work.frees_journal() {
                true => device.charge_flush(self.world.now(), cost),
                false => device.charge_background(self.world.now(), cost),
            }
        }
        let began = self.world.now();
        if permit.is_some() || device.is_limited() {
            add(&self.counters.background_wait_nanos, began.since(since).as_nanos() as u64);
        }
        let _in_flight = (work != Work::Flush).then(|| InFlight::new(self, bytes));
        let outcome = operation.await;
        let now = self.world.now();
        queue.takes.set(now.since(began));
        match work.frees_journal() {
            true => device.record(now, cost),
            false => device.record_background(now, cost),
        }
        outcome
    }

    async fn wait_for_budget(&self, work: Work, is_urgent: impl Fn() -> bool) {
        // An urgent piece must not queue behind pieces that can wait.
        if is_urgent() {
            return;
        }
        let device = &self.config.device;
        let _first = self.scheduler.queues[work as usize].budget.acquire(1).await;
        while !is_urgent() {
            let now = self.world.now();
            let guaranteed_at = match work.frees_journal() {
                true => device.flush_guaranteed_at(),
                false => device.background_guaranteed_at(),
            };
            let until_free = device.free_at().since(now).saturating_sub(work.tolerance());
            let wait = until_free.min(guaranteed_at.since(now));
            if wait.is_zero() {
                return;
            }
            self.world.sleep(wait.min(URGENCY_POLL_INTERVAL)).await;
        }
    }

    /// Reads a byte range of a segment without delaying journal writes. Returns fewer bytes only at
    /// the end of the file.
    pub(crate) async fn read_in_background(
        self: &Rc<Self>,
        file: Rc<File>,
        range: Range<u32>,
    ) -> io::Result<ReadBlock> {
        if self.piece_bytes() == usize::MAX {
            // No producer needs the device, so the read is only counted.
            let read = file.read_at(range.start.into(), range.len());
            return self.schedule((Work::Read, range.len()), || true, read).await;
        }
        // Use a separate task. The caller may be a background task or may be blocked on a slow
        // peer, which would delay all reads queued behind it.
        let (store, (sender, receiver)) = (Rc::clone(self), oneshot());
        self.world.spawn(TaskClass::Serve, async move {
            // The caller may have been cancelled.
            drop(sender.send(store.read_in_pieces(&file, range).await));
        });
        receiver.await.unwrap_or(Err(io::ErrorKind::Interrupted.into()))
    }

    async fn read_in_pieces(&self, file: &File, range: Range<u32>) -> io::Result<ReadBlock> {
        let blocks = round_down(range.start)..round_up(range.end);
        let mut chunk = self.world.chunk(blocks.len());
        let mut at = blocks.start;
        while at < blocks.end {
            let piece = self.piece_bytes().min((blocks.end - at) as usize);
            let read = file.read_into(chunk, at.into(), piece);
            chunk = self.in_background(Work::Read, piece, read).await?;
            at += piece as u32;
            if chunk.len() < (at - blocks.start) as usize {
                break;
            }
        }
        let within = |position: u32| chunk.len().min((position - blocks.start) as usize);
        Ok(chunk.slice(within(range.start)..within(range.end)).into())
    }
}
