//! Tracks how far a log's consumers and followers are behind, so that the cache keeps the records
//! that they are about to read and no others.

use crate::log::Log;
use crate::log::read::position_before;
use crate::log::state::LogState;

use protocol::offset::Offset;

/// Readers that fall behind by this many bytes more than their usual lag are considered gone. If
/// they return, they read from disk, and their new lag is recorded.
const ABSENCE_BYTES_MAX: u64 = 32 << 20;

/// The recent reads of a log.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Readers {
    /// The largest lag, in offsets, during the current and the previous maintenance interval.
    lags: [Option<i64>; 2],
    /// The log end offset at the time of the last read.
    end: i64,
}

impl LogState {
    /// Estimates the size of `offsets` records from the newest segment that has any.
    fn estimate_bytes(&self, offsets: i64) -> u64 {
        let segment = self.segments.iter().rev().take(2).find(|it| it.end > it.base);
        let size = segment.map_or(0.0, |it| f64::from(it.length) / (it.end - it.base) as f64);
        (offsets as f64 * size) as u64
    }
}

impl Log {
    /// Records that a consumer or follower reads, or waits, at offset `from`. The cache then keeps
    /// the records that a reader with this lag will need, if they fit. Without such calls, records
    /// are evicted soon after they are flushed.
    pub fn note_reader(&self, from: Offset) {
        let state = self.0.state.borrow();
        let mut readers = self.0.readers.get();
        let lag = (state.end - from.get()).max(0);
        if readers.lags[0].is_none_or(|largest| lag > largest) {
            let cache_bytes = self.0.store.upgrade().map_or(0, |it| it.config.cache_bytes);
            if state.estimate_bytes(lag) > cache_bytes {
                return;
            }
            readers.lags[0] = Some(lag);
        }
        readers.end = state.end;
        self.0.readers.set(readers);
    }

    /// Starts a new maintenance interval, and forgets the reads before the previous one. A
    /// watcher is a reader that waits at the end of the log, however long ago it has read.
    pub(crate) fn age_readers(&self) {
        let readers = self.0.readers.get();
        let waiting = self.prune_watchers().then_some(0);
        self.0.readers.set(Readers { lags: [waiting, readers.lags[0]], ..readers });
    }

    /// The lowest offset that a recent reader is expected to read.
    fn wanted_from(&self, state: &LogState) -> i64 {
        let Readers { lags, end } = self.0.readers.get();
        let Some(lag) = lags[0].max(lags[1]) else { return i64::MAX };
        if state.estimate_bytes(state.end - end - lag) > ABSENCE_BYTES_MAX {
            return i64::MAX;
        }
        // The margin covers a lag that is growing.
        end.saturating_sub(lag).saturating_sub(lag / 4)
    }

    /// Evicts flushed memory chunks that no reader is expected to read, oldest first, until
    /// `bytes_max` are freed. Returns the number of chunks and their total capacity.
    pub(crate) fn evict_unwanted(&self, bytes_max: u64) -> (usize, u64) {
        let state = self.0.state.borrow();
        let wanted_from = self.wanted_from(&state);
        let (mut chunks, mut bytes) = (0, 0);
        for tail in self.0.tails.borrow_mut().iter_mut() {
            let until = match state.segment(tail.base).filter(|it| wanted_from < it.end) {
                Some(segment) => position_before(tail, segment, wanted_from).unwrap_or(0),
                None => u32::MAX,
            };
            while bytes < bytes_max
                && let Some(capacity) = tail.evict_before(until)
            {
                chunks += 1;
                bytes += capacity as u64;
            }
        }
        (chunks, bytes)
    }
}
