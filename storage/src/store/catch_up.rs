//! How reads from the disk share it with the journal.
//!
//! Ten consumers that catch up put ten megabytes into the device's queue, and every write of the journal waits behind all of
//! them. So while clients append, reads stand in line here instead, and go in pieces, each when a group has landed. A piece
//! is as large as the device reads in twice the time of a small one. That is measured all the time: a device that is slow to
//! answer but wide gets megabytes at once. Or it is twice as large as the groups are: readers must be able to gain on any load
//! of writes. While nobody appends, reads go as they come.

use std::cell::Cell;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use runtime::sync::{Semaphore, oneshot};
use runtime::{File, Nanos, ReadBlock, TaskClass};

use crate::limits::{BLOCK_BYTES, round_down, round_up};
use crate::store::Inner;

/// Bytes of reads that may be under way: at least, and at most.
const WINDOW_MIN: u32 = 64 << 10;
const WINDOW_MAX: u32 = 16 << 20;
/// The window, however wide, is lent in so many shares.
const SHARES: u64 = 1 << 16;
/// So long after the last group the next one is not expected any more.
const APPENDS_LAST: Duration = Duration::from_millis(100);
/// A journal that hangs does not stop readers.
const WAIT_MAX: Duration = Duration::from_millis(20);

/// Of so many reads one has the device for itself, and begins with a small piece.
const PROBE_EVERY: u32 = 16;

/// What reads may take of the device.
pub(crate) struct CatchUp {
    shares: Semaphore,
    /// Bytes that may be under way; whole blocks.
    window: Cell<u32>,
    /// How long [`WINDOW_MIN`] takes without other reads, as a moving average; zero before the first.
    small_takes: Cell<Duration>,
    /// Reads since the last probe.
    unprobed: Cell<u32>,
    /// When the last group landed, and its bytes.
    landed: Cell<Option<Nanos>>,
    landed_bytes: Cell<usize>,
}

impl CatchUp {
    pub(crate) fn new() -> Self {
        Self {
            shares: Semaphore::new(SHARES),
            window: Cell::new(WINDOW_MIN),
            small_takes: Cell::default(),
            unprobed: Cell::default(),
            landed: Cell::default(),
            landed_bytes: Cell::default(),
        }
    }

    /// A group of the journal is on disk.
    pub(crate) fn group_landed(&self, now: Nanos, bytes: usize) {
        self.landed_bytes.set(bytes);
        self.landed.set(Some(now));
    }

    fn is_time_to_probe(&self) -> bool {
        self.unprobed.replace((self.unprobed.get() + 1) % PROBE_EVERY) == 0
    }

    fn small_took(&self, took: Duration) {
        let usual = self.small_takes.get();
        // One stall of the device says little of the next read, also if the first one met it.
        let average = (usual * 3 + took.min(usual * 2)) / 4;
        self.small_takes.set(if usual.is_zero() || took * 8 < usual { took } else { average });
    }

    fn window_took(&self, took: Duration) {
        let window = self.window.get();
        let step = (window / 8).next_multiple_of(BLOCK_BYTES);
        let next = if took > self.small_takes.get() * 2 { window - step } else { window + step };
        self.window.set(next.clamp(WINDOW_MIN, WINDOW_MAX));
    }
}

impl Inner {
    /// Reads bytes of a segment, fewer only at the file's end, without being in the journal's way.
    pub(crate) async fn read_between_groups(
        self: &Rc<Self>,
        file: Rc<File>,
        range: Range<u32>,
    ) -> io::Result<ReadBlock> {
        let reads = &self.catch_up;
        let lately = reads.landed.get().is_some_and(|it| self.world.now().since(it) < APPENDS_LAST);
        if !lately && self.journal.flight.borrow().is_empty() {
            return file.read_at(range.start.into(), range.len()).await;
        }
        // In a task of its own. The caller's may be one in the background, or wait for a peer that does not read, and all
        // who stand behind it in line would wait as long.
        let (store, (sender, receiver)) = (Rc::clone(self), oneshot());
        self.world.spawn(TaskClass::Serve, async move {
            // The caller may have left.
            drop(sender.send(store.read_in_pieces(&file, range).await));
        });
        receiver.await.unwrap_or(Err(io::ErrorKind::Interrupted.into()))
    }

    async fn read_in_pieces(&self, file: &File, range: Range<u32>) -> io::Result<ReadBlock> {
        let reads = &self.catch_up;
        let blocks = round_down(range.start)..round_up(range.end);
        let shares =
            blocks.len() as u64 * SHARES / u64::from(reads.window.get().max(self.readers_due()));
        let mut probes = reads.is_time_to_probe() && (self.readers_due() as usize) < blocks.len();
        let turn = reads.shares.acquire(if probes { SHARES } else { shares }).await;
        let mut chunk = self.world.chunk(blocks.len());
        let mut at = blocks.start;
        while at < blocks.end {
            let due = self.readers_due();
            // Where more is written than this is long, bytes matter and not tails.
            if (due as usize) < blocks.len() {
                self.let_a_group_land().await;
            }
            let (window, began) = (reads.window.get(), self.world.now());
            let most = if std::mem::take(&mut probes) { WINDOW_MIN } else { window.max(due) };
            let piece = most.min(blocks.end - at);
            chunk = file.read_on(chunk, at.into(), piece as usize).await?;
            let took = self.world.now().since(began);
            let is_alone = turn.units() == SHARES;
            if is_alone && piece == WINDOW_MIN {
                reads.small_took(took);
            }
            // Of a window that is mostly empty nothing is learned.
            if piece >= window || !is_alone && reads.shares.free() <= SHARES / 2 {
                reads.window_took(took);
            }
            at += piece;
            if chunk.len() < (at - blocks.start) as usize {
                break;
            }
        }
        let within = |position: u32| chunk.len().min((position - blocks.start) as usize);
        Ok(chunk.slice(within(range.start)..within(range.end)).into())
    }

    /// Bytes of reads that may be under way for what is being written; whole blocks.
    fn readers_due(&self) -> u32 {
        let flying: usize = self.journal.flight.borrow().iter().map(|it| it.bytes).sum();
        let written = flying.max(self.catch_up.landed_bytes.get());
        round_down((2 * written).min(WINDOW_MAX as usize) as u32)
    }

    /// A durable write is two requests to most devices, and would wait for a piece before each.
    async fn let_a_group_land(&self) {
        let oldest =
            self.journal.flight.borrow().front().map(|it| (it.sequence, it.since + WAIT_MAX));
        let now = self.world.now();
        if let Some((sequence, until)) = oldest.filter(|(_, until)| now < *until) {
            // What has become of it is for those who append: a store that is fenced can still be read.
            let _landed = self.world.timeout(until.since(now), self.durable(sequence)).await;
        }
    }
}
