//! Paces the flusher's writes.
//!
//! A multi-megabyte write delays the small synchronous journal writes behind it, which clients are
//! waiting for. The flusher therefore writes in small sequential pieces, spread over half the time
//! in which the last journal file was filled. If that is too short for pauses, or a task is waiting
//! for the flusher, the flusher writes at full speed, because throughput then matters more than
//! tail latency.
//!
//! A device with a known budget has little throughput to spare. The flusher then writes only
//! slightly faster than the journal fills, and each piece also waits for the budget.

use std::cell::Cell;
use std::io;
use std::ops::Range;
use std::time::Duration;

use runtime::sync::Semaphore;
use runtime::{Chunk, File, Nanos};

use crate::store::StoreInner;
use crate::store::budget;
use crate::store::ring::Ring;
use crate::store::scheduler::Work;
use crate::store::writer::check_write_outcome;

/// Size of one paced write. Larger ones would delay journal writes.
const PACED_WRITE_BYTES: usize = 128 << 10;
/// Pacing is disabled if a journal file fills faster than this.
const FILE_FILL_TIME_MIN: Duration = Duration::from_millis(200);
/// Maximum pause. The limit ensures progress when the journal fills slowly, and bounds the delay
/// for a task that starts waiting for the flusher.
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// On a device with a known budget, the flusher writes this many bytes per 100 that the journal
/// grows, and checks the journal's growth at this interval.
const LIMITED_PERCENT: u64 = 115;
const LIMITED_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The flusher's pacing state.
pub(crate) struct FlushPacer {
    /// Allows one paced write at a time.
    lock: Semaphore,
    /// The pause after each full piece. `None` disables pacing.
    pause: Cell<Option<Duration>>,
    /// On a device with a known budget: the journal position at which the next piece is due.
    next_piece: Cell<u64>,
    /// When the last flush pass started, and the newest journal file generation at that time.
    began: Cell<Nanos>,
    newest: Cell<u64>,
    /// Number of journal files that the flush pass frees. As many files may fill up before the next
    /// pass must start.
    releases: Cell<u64>,
}

impl FlushPacer {
    pub(crate) fn new(now: Nanos) -> Self {
        Self {
            lock: Semaphore::new(1),
            pause: Cell::new(None),
            next_piece: Cell::new(0),
            began: Cell::new(now),
            newest: Cell::new(0),
            releases: Cell::new(0),
        }
    }

    /// Starts a flush pass that frees `files` journal files, while journal file generation `newest`
    /// is being written.
    fn begin(&self, now: Nanos, newest: u64, (files, file_bytes): (u64, u64)) {
        self.releases.set(files);
        let filled = newest.saturating_sub(self.newest.replace(newest)).max(1);
        let took = now.since(self.began.replace(now));
        let time_per_file = took / u32::try_from(filled).unwrap_or(u32::MAX);
        let pieces =
            u32::try_from(file_bytes / PACED_WRITE_BYTES as u64).unwrap_or(u32::MAX).max(1);
        let pause = (time_per_file / 2 / pieces).min(PAUSE_MAX);
        self.pause.set((time_per_file >= FILE_FILL_TIME_MIN).then_some(pause));
    }
}

impl StoreInner {
    /// Sets the pace of a flush pass that frees the journal file generations below `cut`.
    pub(crate) fn set_pace(&self, cut: u64) {
        let ring = self.journal.ring.borrow();
        let newest = ring.live.back().map_or(0, |it| it.number);
        let files = ring.bytes_below(cut) / ring.file_bytes;
        self.journal.pace.next_piece.set(ring.next.position);
        self.journal.pace.begin(self.world.now(), newest, (files, ring.file_bytes));
    }

    /// The pause after each piece, or `None` if the flusher must write at full speed.
    fn pause(&self) -> Option<Duration> {
        let pause = self.journal.pace.pause.get()?;
        let newest = self.journal.ring.borrow().live.back().map_or(0, |it| it.number);
        let is_late = newest >= self.journal.pace.newest.get() + self.journal.pace.releases.get();
        let waiting =
            [&self.memory.io_progress, &self.memory.released].iter().any(|it| it.waiting() > 0);
        if is_late || waiting || self.is_flush_urgent() || self.memory.release_all.get() {
            self.journal.pace.pause.set(None);
            return None;
        }
        Some(pause)
    }

    /// Whether the flush pass that frees journal files has time to spare.
    pub(crate) fn can_flush_wait(&self) -> bool {
        // A flush pass begins with a quarter of the journal files free, and frees none before it
        // ends. Stop waiting early, or producers would find the journal full.
        let has_slack = |ring: &Ring| ring.free.len() * 5 > ring.slots();
        self.pause().is_some()
            && !self.must_exceed_budget()
            && has_slack(&self.journal.ring.borrow())
    }

    /// Whether appends are about to wait for the flusher, or already do.
    fn is_flush_urgent(&self) -> bool {
        self.memory.unflushed.get() > self.config.unflushed_bytes / 8 * 7
            || self.memory.capacity_freed.waiting() > 0
            || self.rejects_writes()
    }

    /// Whether a flush must not wait for the device's budgets.
    fn must_exceed_budget(&self) -> bool {
        self.is_flush_urgent() || self.journal.ring.borrow().free.len() < 2
    }

    /// Writes part of a memory chunk to a segment or an index, within the device's budgets.
    pub(crate) async fn write_for_flush(
        &self,
        file: &File,
        chunk: &Chunk,
        range: Range<usize>,
        position: u64,
    ) -> io::Result<()> {
        let (class, write) = ((Work::Flush, range.len()), file.write_chunk(chunk, range, position));
        check_write_outcome(self.schedule(class, || self.must_exceed_budget(), write).await)
    }

    /// Writes part of a memory chunk to a segment, in paced pieces if pacing is enabled.
    pub(crate) async fn write_paced(
        &self,
        file: &File,
        chunk: &Chunk,
        range: Range<usize>,
        position: u64,
    ) -> io::Result<()> {
        if self.config.device.is_limited() {
            return self.write_with_journal(file, chunk, range, position).await;
        }
        let mut at = range.start;
        while at < range.end {
            let write_position = position + (at - range.start) as u64;
            if self.pause().is_none() {
                return self.write_for_flush(file, chunk, at..range.end, write_position).await;
            }
            let end = range.end.min(at + PACED_WRITE_BYTES);
            let lock = self.journal.pace.lock.acquire(1).await;
            if self.pause().is_none() {
                // Pacing was disabled while this task waited for the lock.
                continue;
            }
            self.write_for_flush(file, chunk, at..end, write_position).await?;
            if let Some(pause) = self.pause() {
                self.world.sleep(pause.mul_f64((end - at) as f64 / PACED_WRITE_BYTES as f64)).await;
            }
            drop(lock);
            at = end;
        }
        Ok(())
    }

    /// Starts each piece once the journal has grown by almost as much, after [`PAUSE_MAX`], or when
    /// a task such as a truncation waits for the flusher. Pieces of other tasks may still be in
    /// flight, so that the device's latency does not limit the rate.
    async fn write_with_journal(
        &self,
        file: &File,
        chunk: &Chunk,
        range: Range<usize>,
        position: u64,
    ) -> io::Result<()> {
        let pace = &self.journal.pace;
        for at in range.clone().step_by(budget::OPERATION_BYTES) {
            let end = range.end.min(at + budget::OPERATION_BYTES);
            let lock = pace.lock.acquire(1).await;
            let position_now = || self.journal.ring.borrow().next.position;
            let latest = self.world.now() + PAUSE_MAX;
            while position_now() < pace.next_piece.get()
                && self.world.now() < latest
                && !self.must_exceed_budget()
                && !self.memory.release_all.get()
                && self.memory.io_progress.waiting() == 0
            {
                self.world.sleep(LIMITED_POLL_INTERVAL).await;
            }
            let due = pace.next_piece.get().min(position_now());
            pace.next_piece.set(due + (end - at) as u64 * 100 / LIMITED_PERCENT);
            drop(lock);
            self.write_for_flush(file, chunk, at..end, position + (at - range.start) as u64)
                .await?;
        }
        Ok(())
    }

    /// Fills a new journal file with zeros. Unless a task is waiting for the file, this proceeds
    /// only three times as fast as the journal fills, so that it does not delay journal writes.
    pub(crate) async fn zero_paced(
        &self,
        file: &File,
        bytes: u64,
        is_awaited: bool,
    ) -> io::Result<()> {
        let position = || self.journal.ring.borrow().next.position;
        let start = position();
        // The caller holds the superblock lock. The journal writer needs that lock to add a file to
        // a full journal, and the flusher needs it for a checkpoint.
        let is_urgent = || {
            is_awaited
                || self.journal.is_ring_full.get()
                || self.memory.released.waiting() > 0
                || self.is_flush_urgent()
        };
        let mut at = 0;
        while at < bytes {
            let piece = if is_urgent() { usize::MAX } else { self.piece_bytes() };
            let piece = piece.min(budget::OPERATION_BYTES).min((bytes - at) as usize);
            let is_behind = || at < 3 * (position() - start) || is_urgent();
            if at > 0 && !is_behind() {
                self.world
                    .sleep(PAUSE_MAX / 2 * piece as u32 / budget::OPERATION_BYTES as u32)
                    .await;
            }
            // A known budget already paces the zeros.
            let work = if self.config.device.is_limited() { Work::Flush } else { Work::Create };
            self.schedule((work, piece), is_behind, file.zero(at..at + piece as u64)).await?;
            at += piece as u64;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: u64 = 8 << 20;

    fn at(millis: u64) -> Nanos {
        Nanos::ZERO + Duration::from_millis(millis)
    }

    #[test]
    fn ring_file_is_flushed_in_half_its_fill_time() {
        let pace = FlushPacer::new(at(0));
        let time_per_file = |pace: &FlushPacer| {
            let pause = pace.pause.get().expect("pacing is enabled");
            pause * (FILE / PACED_WRITE_BYTES as u64) as u32
        };
        pace.begin(at(1_000), 1, (1, FILE));
        assert_eq!(time_per_file(&pace), Duration::from_millis(500));
        // Two journal files fill in 0.8 s.
        pace.begin(at(1_800), 3, (2, FILE));
        assert_eq!(time_per_file(&pace), Duration::from_millis(200));
    }

    #[test]
    fn pacing_is_disabled_under_full_load_and_capped_when_idle() {
        let pace = FlushPacer::new(at(0));
        pace.begin(at(100), 1, (1, FILE));
        assert_eq!(pace.pause.get(), None);
        pace.begin(at(3_600_000), 2, (1, FILE));
        assert_eq!(pace.pause.get(), Some(PAUSE_MAX));
    }
}
