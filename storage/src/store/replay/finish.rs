//! The final steps of replay: seals and validates each log, and finishes interrupted file removals.

use std::rc::Rc;

use protocol::mutation::{self, Bug};
use runtime::TaskClass;

use super::{Replay, ReplayOutcome};
use crate::log::Log;
use crate::log::state::SegmentState;
use crate::segment::SegmentName;
use crate::store::StoreInner;
use crate::store::report::{RecoveryReport, RecoveryRule};

impl Replay {
    /// Finalizes and validates every log.
    pub(super) fn finish(&mut self, report: &mut RecoveryReport) {
        let logs: Vec<Log> = self.inner.by_id.borrow().values().cloned().collect();
        // Replay drops chunks without subtracting them, so count them again.
        let mut cached = 0;
        for log in logs {
            self.finish_log(&log, report);
            cached += log
                .with_tails(|tails| tails.iter().map(|it| it.cached_bytes() as u64).sum::<u64>());
        }
        self.inner.memory.cached.set(cached);
    }

    fn finish_log(&mut self, log: &Log, report: &mut RecoveryReport) {
        if log.is_being_deleted() {
            // The log is being deleted, so drop its data.
            log.with_tails(std::collections::VecDeque::clear);
            return;
        }
        let active = log.with_state(|state| state.active().map(|it| it.base));
        let obsolete: Vec<SegmentName> = log.with_state_mut(|state| {
            if state.end < state.log_start {
                // Never delete anything based on inconsistent state (recovery rule R12 in
                // `docs/internals/format.md`).
                return Vec::new();
            }
            let start = state.log_start;
            let is_obsolete = |it: &&SegmentState| it.end <= start && Some(it.base) != active;
            let names = state.segments.iter().filter(is_obsolete).map(SegmentState::name).collect();
            state.segments.retain(|it| it.end > start || Some(it.base) == active);
            names
        });
        if !obsolete.is_empty() {
            let is_removed = |base: i64| obsolete.iter().any(|it| it.base == base);
            log.with_tails(|tails| tails.retain(|tail| !is_removed(tail.base)));
            self.outcome.obsolete.push((log.clone(), obsolete));
        }
        let mut unflushed = 0;
        let tail_ends: Vec<(i64, u32)> = log.with_tails(|tails| {
            for tail in tails.iter_mut() {
                if Some(tail.base) != active {
                    tail.pad();
                    tail.sealed = true;
                }
                tail.durable = tail.append_at;
                unflushed += u64::from(tail.unflushed());
            }
            tails.iter().map(|tail| (tail.base, tail.append_at)).collect()
        });
        self.inner.memory.unflushed.set(self.inner.memory.unflushed.get() + unflushed);
        // Find bytes that are in neither a segment file nor the journal.
        let missing: Vec<(i64, i64)> = log.with_state(|state| {
            let unflushed_segments = state.segments.iter().filter(|it| it.flushed < it.length);
            let missing_ranges = unflushed_segments.filter_map(|segment| {
                let tail_ends = tail_ends.iter().find(|(base, _)| *base == segment.base);
                let end = tail_ends.map_or(segment.flushed, |(_, end)| *end);
                (end < segment.length).then(|| (first_beyond(segment, end), segment.end))
            });
            let is_known = |&(first, next): &(i64, i64)| {
                state.quarantined_at(first).is_some_and(|it| it.end >= next)
            };
            missing_ranges.filter(|it| !is_known(it)).collect()
        });
        let holes = log.with_state(|state| self.holes.take_missing(state));
        let holes = holes.into_iter().map(|lost| (lost.start, lost.end));
        for (first, next) in missing.into_iter().chain(holes) {
            report.count_rule(RecoveryRule::R4);
            self.mark_lost(log, first, next, report);
        }
        self.check_log(log, report);
        log.finish_recovery(&self.inner);
        self.inner.update_dirty(log);
    }

    fn check_log(&self, log: &Log, report: &mut RecoveryReport) {
        log.with_state_mut(|state| {
            if !state.epochs.is_consistent(state.end) {
                report.count_rule(RecoveryRule::R9);
                state.epochs.repair(state.end);
                state.epochs.assign(state.epoch, state.end);
            }
            if state.high_watermark > state.end {
                report.count_rule(RecoveryRule::R11);
                state.high_watermark = state.end;
            }
            if mutation::on(Bug::ProducerStateNotRebuilt) {
                state.producers = crate::log::producers::Producers::default();
            }
        });
        if log.with_state(|state| state.end < state.log_start) {
            report.count_rule(RecoveryRule::R12);
            tracing::error!(partition = %log.partition(), "the log end offset is below the log start offset; taking the log offline");
            log.set_offline();
        }
        let producers = log.with_state(|state| state.producers.len());
        self.inner.producers.set(self.inner.producers.get() + producers);
    }
}

/// The first offset that may lie at or beyond `position`, according to the segment's pending index
/// entries.
pub(super) fn first_beyond(segment: &SegmentState, position: u32) -> i64 {
    if segment.pending.first().is_none_or(|it| it.position - it.gap > position) {
        return segment.base;
    }
    let at = (0..segment.pending.len()).find(|at| segment.pending_end(*at) > position);
    at.map_or(segment.end, |at| segment.base + i64::from(segment.pending[at].relative))
}

impl StoreInner {
    /// Deletes and shortens the segment files that the previous broker process did not finish
    /// removing.
    pub(crate) async fn finish_removals(&self, outcome: ReplayOutcome) {
        // Skip deleted logs: their directory is removed as a whole, and may already belong to
        // another log.
        for (log, mut names) in
            outcome.obsolete.into_iter().filter(|(log, _)| !log.is_being_deleted())
        {
            // The segment that starts at a truncation point may have the same name as a removed
            // segment.
            names.retain(|name| !log.owns_segment(*name));
            self.remove_segment_files(&log, &names).await;
        }
        for (log, segment) in outcome.shorter.into_iter().filter(|(log, _)| !log.is_being_deleted())
        {
            let is_current = log.with_state(|state| state.segment(segment.base) == Some(&segment));
            if is_current {
                self.shorten(&log, &segment).await;
            }
        }
    }

    /// Forgets interrupted log deletions and leaves their files, for recovery rule R15 to set
    /// aside. Missing journal groups may have recorded that a deletion had ended, and the files may
    /// belong to another shard's log by now.
    pub(crate) fn abandon_deletions(&self) {
        let deleted: Vec<Log> =
            self.by_id.borrow().values().filter(|log| log.is_being_deleted()).cloned().collect();
        for log in deleted {
            tracing::warn!(partition = %log.partition(), "the journal is damaged; leaving the files of a deleted log");
            self.forget_memory(&log);
            self.by_id.borrow_mut().remove(&log.id());
        }
        self.deleting.borrow_mut().clear();
    }

    /// Resumes interrupted log deletions.
    pub(crate) fn resume_deletions(self: &Rc<Self>) {
        let deleting: Vec<Log> =
            self.by_id.borrow().values().filter(|log| log.is_being_deleted()).cloned().collect();
        for log in deleting {
            if self.logs.borrow().contains_key(&log.partition()) {
                // The partition was recreated, which is only possible after the old files were
                // removed.
                self.by_id.borrow_mut().remove(&log.id());
                self.deleting.borrow_mut().remove(&log.partition());
                continue;
            }
            let (inner, world) = (self.clone(), self.world.clone());
            world.spawn(TaskClass::Background, async move {
                inner.remove_files(log).await;
            });
        }
    }
}
