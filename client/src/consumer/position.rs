//! Tracks a consumer's position in each partition: offset lookups, fetch offsets and buffered data.
//!
//! This is a pure state machine. `T` is the data buffered per response; only its size in bytes and
//! the offset after it are used here.

use std::collections::VecDeque;

use crate::accumulator::Nanos;

/// A position at which to start or resume consuming a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seek {
    /// The log start offset: the oldest record that has not been deleted.
    Earliest,
    /// The end of the partition, so that only new records are consumed.
    Latest,
    /// At this offset.
    Offset(i64),
    /// The first record with at least this timestamp, in Unix milliseconds, or the end of the
    /// partition if there is none.
    Timestamp(i64),
}

/// What a consumer does when its fetch offset is out of range or its topic was recreated, like
/// Kafka's `auto.offset.reset`. After a log truncation (KIP-320), a running consumer continues
/// where the log was truncated, unless this is [`Self::Fail`]. Committed offsets have no leader
/// epoch, so a truncation between a commit and the next assignment is not detected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OutOfRange {
    /// Reset to the log start offset.
    #[default]
    Earliest,
    /// Reset to the end of the partition.
    Latest,
    /// Report [`crate::ConsumeError::OutOfRange`] or [`crate::ConsumeError::TopicRecreated`], and
    /// stop fetching the partition until the next seek.
    Fail,
}

/// The index of an assigned partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PartId(pub(crate) usize);

/// A per-partition counter, incremented on each seek, that identifies stale responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Generation(u32);

/// The request that a partition needs next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NextRequest {
    /// Resolve `seek` to an offset with ListOffsets.
    Lookup { seek: Seek, generation: Generation },
    /// Fetch from `offset`.
    Fetch { offset: i64, generation: Generation },
}

/// The result of a successful fetch of one partition.
#[derive(Debug)]
pub(crate) struct FetchOutcome<T> {
    /// The data to buffer and its size in bytes; `None` if there were no visible records.
    pub(crate) data: Option<(T, usize)>,
    /// The offset to fetch next.
    pub(crate) next: i64,
    /// The offset up to which the partition is readable.
    pub(crate) high_watermark: i64,
}

/// How a lookup or fetch failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FetchFailure {
    /// Retry after the backoff.
    Retriable,
    /// The offset is out of range.
    OutOfRange,
}

#[derive(Debug)]
struct Position<T> {
    state: FetchState,
    generation: u32,
    is_in_flight: bool,
    not_before: Nanos,
    paused: bool,
    buffered: VecDeque<Buffered<T>>,
    buffered_bytes: usize,
    /// The next offset to return to the application; `None` until it is known.
    consumed: Option<i64>,
    /// The application's last seek, until a fetch succeeds after it.
    pending_seek: Option<Seek>,
    high_watermark: Option<i64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FetchState {
    Unknown(Seek),
    Fetching(i64),
    /// Not fetched until the next seek: the offset is out of range, a batch is corrupt, or the
    /// partition was unassigned.
    Halted,
}

#[derive(Debug)]
struct Buffered<T> {
    data: T,
    bytes: usize,
    next: i64,
}

/// The positions and buffers of all assigned partitions; see the module documentation.
#[derive(Debug)]
pub(crate) struct Positions<T> {
    parts: Vec<Position<T>>,
    buffered_bytes: usize,
    buffered_bytes_max: usize,
    part_bytes_max: usize,
    retry_backoff: Nanos,
    out_of_range: OutOfRange,
    /// The partition to return data from next, in round-robin order.
    turn: usize,
}

impl<T> Positions<T> {
    /// Creates an empty set of positions. It buffers about `buffered_bytes_max` in total (in-flight
    /// responses may exceed that) and prefetches a partition while it has less than
    /// `part_bytes_max` buffered.
    pub(crate) fn new(
        buffered_bytes_max: usize,
        part_bytes_max: usize,
        retry_backoff: Nanos,
        out_of_range: OutOfRange,
    ) -> Self {
        Self {
            parts: Vec::new(),
            buffered_bytes: 0,
            buffered_bytes_max,
            part_bytes_max,
            retry_backoff,
            out_of_range,
            turn: 0,
        }
    }

    /// Adds a partition.
    pub(crate) fn assign(&mut self, seek: Seek) -> PartId {
        let id = PartId(self.parts.len());
        self.parts.push(Position {
            state: FetchState::Unknown(seek),
            generation: 0,
            is_in_flight: false,
            not_before: 0,
            paused: false,
            buffered: VecDeque::new(),
            buffered_bytes: 0,
            consumed: None,
            pending_seek: None,
            high_watermark: None,
        });
        self.seek(id, seek);
        id
    }

    /// Discards the partition's buffered data and moves it to `seek`.
    pub(crate) fn seek(&mut self, id: PartId, seek: Seek) {
        self.reset(id, seek);
        self.parts[id.0].pending_seek = Some(seek);
    }

    /// Returns the last seek if no fetch has succeeded since.
    pub(crate) fn pending_seek(&self, id: PartId) -> Option<Seek> {
        self.parts[id.0].pending_seek
    }

    /// Like [`Self::seek`], for a position that the application did not choose.
    pub(crate) fn reset(&mut self, id: PartId, seek: Seek) {
        let part = &mut self.parts[id.0];
        self.buffered_bytes -= part.buffered_bytes;
        part.buffered_bytes = 0;
        part.buffered.clear();
        part.generation = part.generation.wrapping_add(1);
        part.is_in_flight = false;
        part.not_before = 0;
        (part.state, part.consumed) = match seek {
            Seek::Offset(offset) => (FetchState::Fetching(offset), Some(offset)),
            Seek::Earliest | Seek::Latest | Seek::Timestamp(_) => (FetchState::Unknown(seek), None),
        };
    }

    /// Discards the partition's buffered data and stops fetching it until the next seek.
    pub(crate) fn unassign(&mut self, id: PartId) {
        self.seek(id, Seek::Latest);
        self.parts[id.0].state = FetchState::Halted;
    }

    /// Pauses or resumes a partition. Its buffered data is kept but not returned while it is
    /// paused.
    pub(crate) fn set_paused(&mut self, id: PartId, paused: bool) {
        self.parts[id.0].paused = paused;
    }

    /// Returns the request that `id` needs now, if any, and marks it as in flight. Report the
    /// result with [`Self::looked_up`], [`Self::fetched`] or [`Self::failed`].
    pub(crate) fn next_request(&mut self, id: PartId, now: Nanos) -> Option<NextRequest> {
        let is_full = self.buffered_bytes >= self.buffered_bytes_max;
        let part = &mut self.parts[id.0];
        if part.is_in_flight || part.paused || now < part.not_before {
            return None;
        }
        let generation = Generation(part.generation);
        let need = match part.state {
            // A reset now would move the position past records that are still buffered.
            FetchState::Unknown(_) if !part.buffered.is_empty() => return None,
            FetchState::Unknown(seek) => NextRequest::Lookup { seek, generation },
            // A partition with an empty buffer may always fetch, so that other partitions cannot
            // starve it.
            FetchState::Fetching(_) if part.buffered_bytes >= self.part_bytes_max => return None,
            FetchState::Fetching(_) if is_full && part.buffered_bytes > 0 => return None,
            FetchState::Fetching(offset) => NextRequest::Fetch { offset, generation },
            FetchState::Halted => return None,
        };
        part.is_in_flight = true;
        Some(need)
    }

    /// Whether the partition is not fetched until the next seek.
    pub(crate) fn is_halted(&self, id: PartId) -> bool {
        self.parts[id.0].state == FetchState::Halted
    }

    /// Whether the partition has neither buffered data nor a request in flight.
    pub(crate) fn is_drained(&self, id: PartId) -> bool {
        !self.parts[id.0].is_in_flight && self.parts[id.0].buffered.is_empty()
    }

    /// Returns when the partition's retry backoff ends, or `None` if it is not backing off.
    pub(crate) fn retry_at(&self, id: PartId, now: Nanos) -> Option<Nanos> {
        let part = &self.parts[id.0];
        (!part.is_in_flight
            && !part.paused
            && part.state != FetchState::Halted
            && part.not_before > now)
            .then_some(part.not_before)
    }

    /// Records the offset that a lookup returned.
    pub(crate) fn looked_up(&mut self, id: PartId, generation: Generation, offset: i64) {
        if let Some(part) = self.current(id, generation) {
            part.state = FetchState::Fetching(offset);
            part.consumed = Some(offset);
        }
    }

    /// Stops fetching a partition until the next seek, because its data is unusable.
    pub(crate) fn halt(&mut self, id: PartId, generation: Generation) {
        if let Some(part) = self.current(id, generation) {
            part.state = FetchState::Halted;
        }
    }

    /// Records the result of a successful fetch.
    pub(crate) fn fetched(&mut self, id: PartId, generation: Generation, outcome: FetchOutcome<T>) {
        let Some(part) = self.current(id, generation) else { return };
        part.pending_seek = None;
        part.high_watermark = Some(outcome.high_watermark);
        part.state = FetchState::Fetching(outcome.next);
        if let Some((data, bytes)) = outcome.data {
            part.buffered.push_back(Buffered { data, bytes, next: outcome.next });
            part.buffered_bytes += bytes;
            self.buffered_bytes += bytes;
        } else if part.buffered.is_empty() {
            // There were no visible records and nothing is buffered, so advance the position now.
            part.consumed = Some(outcome.next);
        }
    }

    /// Records a failed lookup or fetch. Returns the fetch offset if it was out of range.
    pub(crate) fn failed(
        &mut self,
        id: PartId,
        generation: Generation,
        (now, failure): (Nanos, FetchFailure),
    ) -> Option<i64> {
        let (backoff, policy) = (self.retry_backoff, self.out_of_range);
        let part = self.current(id, generation)?;
        part.not_before = now.saturating_add(backoff);
        let FetchState::Fetching(offset) = part.state else { return None };
        if failure == FetchFailure::Retriable {
            return None;
        }
        part.state = match policy {
            OutOfRange::Earliest => FetchState::Unknown(Seek::Earliest),
            OutOfRange::Latest => FetchState::Unknown(Seek::Latest),
            OutOfRange::Fail => FetchState::Halted,
        };
        Some(offset)
    }

    /// Records that the log was truncated at `end`. Returns the position if it was beyond that.
    pub(crate) fn truncated(
        &mut self,
        id: PartId,
        generation: Generation,
        end: i64,
    ) -> Option<i64> {
        let consumed = self.current(id, generation)?.consumed.unwrap_or(end);
        self.reset(id, Seek::Offset(consumed.min(end)));
        if consumed > end && self.out_of_range == OutOfRange::Fail {
            self.parts[id.0].state = FetchState::Halted;
        }
        (consumed > end).then_some(consumed)
    }

    /// Removes the next buffered data, taking partitions in round-robin order.
    pub(crate) fn take(&mut self) -> Option<(PartId, T)> {
        let count = self.parts.len();
        let has_data = |part: &Position<T>| !part.paused && !part.buffered.is_empty();
        let index = (0..count)
            .map(|step| (self.turn + step) % count)
            .find(|&index| has_data(&self.parts[index]))?;
        self.turn = index + 1;
        let part = &mut self.parts[index];
        let buffered = part.buffered.pop_front()?;
        part.buffered_bytes -= buffered.bytes;
        self.buffered_bytes -= buffered.bytes;
        part.consumed = Some(buffered.next);
        Some((PartId(index), buffered.data))
    }

    /// Returns the next offset to return to the application; `None` while it is being looked up.
    pub(crate) fn consumed(&self, id: PartId) -> Option<i64> {
        self.parts[id.0].consumed
    }

    /// Returns the partition's readable end offset as of its last fetch.
    pub(crate) fn high_watermark(&self, id: PartId) -> Option<i64> {
        self.parts[id.0].high_watermark
    }

    /// How many partitions are assigned.
    pub(crate) fn len(&self) -> usize {
        self.parts.len()
    }

    /// Clears the in-flight flag and returns the partition, unless `generation` is stale.
    fn current(&mut self, id: PartId, generation: Generation) -> Option<&mut Position<T>> {
        let part = &mut self.parts[id.0];
        if part.generation != generation.0 {
            return None;
        }
        part.is_in_flight = false;
        Some(part)
    }
}

#[cfg(test)]
mod tests;
