//! The in-memory write states (`SegmentTail`) of a log's segments, ordered by base offset.
//!
//! A log with a short `segment.ms` can have thousands of them, so they are found by binary
//! search.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;

use super::Log;
use super::state::LogState;
use super::tail::SegmentTail;
use crate::store::StoreInner;

/// The positions of the tails with this base offset.
fn positions(tails: &VecDeque<SegmentTail>, base: i64) -> Range<usize> {
    debug_assert!(tails.iter().is_sorted_by_key(|it| it.base), "unordered tails: {tails:?}");
    tails.partition_point(|it| it.base < base)..tails.partition_point(|it| it.base <= base)
}

/// Whether the segment is sealed, its data and index are on disk, and none of it is cached.
fn is_finished(tail: &SegmentTail, state: &LogState) -> bool {
    tail.sealed
        && tail.has_no_chunks()
        && tail.unflushed() == 0
        && tail.outstanding.is_empty()
        && state.segment(tail.base).is_none_or(|it| it.pending.is_empty())
}

impl Log {
    /// The base offset of the last segment whose file this process has allocated space in.
    pub(crate) fn allocated_segment(&self) -> &Cell<Option<i64>> {
        &self.0.allocated_segment
    }

    /// Number of bytes whose segment write has not been submitted. After replay this includes
    /// extents, so it can exceed 4 GiB.
    pub(crate) fn unsubmitted_bytes(&self) -> u64 {
        let tails = self.0.tails.borrow();
        tails.iter().map(|tail| u64::from(tail.append_at.saturating_sub(tail.submitted))).sum()
    }

    /// Bytes that are in the journal but not yet submitted for a segment write. Counts only whole
    /// blocks unless `all` is set.
    pub(crate) fn writable(&self, all: bool) -> u64 {
        let tails = self.0.tails.borrow();
        tails.iter().map(|tail| u64::from(tail.writable(all).saturating_sub(tail.submitted))).sum()
    }

    pub(crate) fn with_tails<R>(&self, with: impl FnOnce(&mut VecDeque<SegmentTail>) -> R) -> R {
        with(&mut self.0.tails.borrow_mut())
    }

    /// Calls `with` on the in-memory write state of the segment at `base`, if that state exists.
    pub(crate) fn with_tail<R>(
        &self,
        base: i64,
        with: impl FnOnce(&mut SegmentTail) -> R,
    ) -> Option<R> {
        let mut tails = self.0.tails.borrow_mut();
        // Nearly all calls are for the active segment.
        let at = match tails.back()?.base == base {
            true => tails.len() - 1,
            false => positions(&tails, base).next_back()?,
        };
        tails.get_mut(at).map(with)
    }

    /// Drops the write state of each segment that no longer needs it.
    pub(crate) fn drop_finished_tails(&self) {
        let state = self.0.state.borrow();
        self.0.tails.borrow_mut().retain(|tail| !is_finished(tail, &state));
    }

    /// Like [`Self::drop_finished_tails`], for the segment at `base` only.
    pub(crate) fn drop_tail_if_finished(&self, base: i64) {
        let mut tails = self.0.tails.borrow_mut();
        for at in positions(&tails, base).rev() {
            if is_finished(&tails[at], &self.0.state.borrow()) {
                tails.remove(at);
            }
        }
    }

    /// Drops a segment's write state and its cached file handles.
    pub(crate) fn forget_segment(&self, store: &StoreInner, base: i64) {
        let (mut freed, mut held) = (0, 0);
        self.with_tails(|tails| {
            for tail in tails.drain(positions(tails, base)) {
                freed += tail.unflushed();
                held += tail.cached_bytes();
            }
        });
        store.sub_unflushed(freed);
        store.memory.cached.set(store.memory.cached.get().saturating_sub(held as u64));
        store.files.forget(self.id(), base);
    }
}
