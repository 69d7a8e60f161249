//! Tracks missing byte ranges of a log during replay. A lost journal group is detected when a later
//! run of batches does not continue the previous run.

use std::collections::BTreeMap;
use std::ops::Range;

use super::apply::append_at;
use super::finish::first_beyond;
use crate::journal::entry::Run;
use crate::log::Log;
use crate::log::state::LogState;

/// A byte range of a segment that was in no replayed journal group and may be missing from its
/// file.
struct Hole {
    segment: i64,
    positions: Range<u32>,
    /// The offsets that the range may contain.
    offsets: Range<i64>,
}

/// The missing byte ranges found so far, by log id.
#[derive(Default)]
pub(super) struct Holes {
    holes: BTreeMap<u32, Vec<Hole>>,
    /// The offset at which each log's next run of batches starts if no journal group is lost.
    next: BTreeMap<u32, i64>,
}

impl Holes {
    /// Records that a run of batches was replayed.
    pub(super) fn record_run(&mut self, run: &Run) {
        self.next.insert(run.log, run.next);
    }

    /// Checks a run of batches that is about to be applied at `position`. If `position` is beyond
    /// the data in memory and offsets were skipped, the bytes in between are missing; otherwise
    /// they are padding.
    ///
    /// The log end offset alone cannot reveal the loss, because the checkpoint may already include
    /// the lost offsets.
    pub(super) fn check_gap(&mut self, log: &Log, run: &Run, position: u32) {
        let next = self.next.get(&run.log).copied();
        if next == Some(run.first) {
            return;
        }
        let missing = log.with_state(|state| {
            let segment = state.segment(run.segment)?;
            let end = append_at(log, run.segment, segment.flushed);
            let first = first_beyond(segment, end).max(next.unwrap_or(0));
            (end < position && first < run.first).then_some((end, first))
        });
        let Some((end, first)) = missing else { return };
        let positions = end..position;
        let hole = Hole { segment: run.segment, positions, offsets: first..run.first };
        self.holes.entry(run.log).or_default().push(hole);
    }

    /// Removes the missing byte ranges that `bytes` covers, since a later copy in the journal
    /// restores them.
    pub(super) fn fill(&mut self, run: &Run, bytes: Range<u32>) {
        let Some(holes) = self.holes.get_mut(&run.log) else { return };
        holes.retain(|hole| {
            let filled = bytes.start <= hole.positions.start && hole.positions.end <= bytes.end;
            hole.segment != run.segment || !filled
        });
    }

    /// Handles a `Truncate` journal entry for offset `end`. All remaining data was in segment
    /// files, so no bytes are missing.
    pub(super) fn truncated(&mut self, log: u32, end: i64) {
        self.next.insert(log, end);
        self.holes.remove(&log);
    }

    /// Takes a log's missing offset ranges, except those that are already marked as lost or whose
    /// segment was compacted or removed.
    pub(super) fn take_missing(&mut self, state: &LogState) -> Vec<Range<i64>> {
        let holes = self.holes.remove(&state.id).unwrap_or_default().into_iter();
        let is_relevant = |hole: &Hole| {
            state.segment(hole.segment).is_some_and(|it| it.generation == 0)
                && hole.offsets.end > state.log_start
        };
        let offsets = holes.filter(is_relevant).map(|hole| hole.offsets);
        let is_known = |lost: &Range<i64>| {
            let range = state.quarantined_at(lost.start);
            range.is_some_and(|it| it.end >= lost.end)
        };
        offsets.filter(|lost| !is_known(lost)).collect()
    }
}
