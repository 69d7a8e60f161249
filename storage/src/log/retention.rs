//! Retention by time, size and log start offset. Only whole segments are deleted, and the active
//! segment is never deleted by size.

use protocol::LeaderEpoch;

use crate::journal::entry::Entry;
use crate::log::Log;
use crate::log::state::SegmentState;
use crate::segment::SegmentName;
use crate::store::StoreInner;

/// Which retention rules to apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetentionScope {
    /// Delete only segments below the log start offset.
    LogStart,
    /// Also apply `retention.ms` and `retention.bytes`.
    Limits,
}

impl Log {
    /// Keeps the records of the leader epochs after `epoch` from `retention.ms` and
    /// `retention.bytes`, so that [`Log::epoch_end`] stays exact for `epoch`. `None` ends that. The
    /// setting is not persisted.
    pub fn retain_after_epoch(&self, epoch: Option<LeaderEpoch>) {
        self.0.retained_after.set(epoch);
    }

    /// Rolls the active segment if it is too old, advances the log start offset according to
    /// retention, and returns the segments that are now below that offset.
    pub(crate) fn apply_retention(
        &self,
        store: &StoreInner,
        now_ms: i64,
        scope: RetentionScope,
    ) -> Vec<SegmentName> {
        let limited = scope == RetentionScope::Limits;
        let config = self.0.config.borrow().clone();
        let old = {
            let state = self.0.state.borrow();
            state.active().is_some_and(|active| {
                let aged = now_ms - active.created_ms > self.segment_age_max(&config);
                let expired = limited
                    && config.retention_ms >= 0
                    && active.max_timestamp >= 0
                    && now_ms.saturating_sub(active.max_timestamp) > config.retention_ms;
                // A segment that is younger than the limit stays open, so that records with old
                // timestamps do not cause a segment for each call. A timestamp in the future does
                // not keep a segment open.
                let newest = Some(active.max_timestamp).filter(|it| *it <= now_ms).unwrap_or(0);
                let idle_ms = now_ms.saturating_sub(newest.max(active.created_ms));
                let idle = config.idle_roll_ms.is_some_and(|limit| idle_ms > limit);
                active.length > 0 && (aged || expired || idle)
            })
        };
        if old {
            let end = self.0.state.borrow().end;
            self.roll(store, end, now_ms);
        }
        let retained_from = self.0.retained_after.get().and_then(|it| self.epoch_end(it));
        let retained_from = retained_from.map_or(i64::MAX, |(_, end)| end.get());
        let start = {
            let state = self.0.state.borrow();
            let mut size = state.size_bytes();
            let mut start = state.log_start;
            let sealed = state.segments.len().saturating_sub(1);
            for segment in state.segments.iter().take(sealed) {
                let settled = segment.end <= self.settled_offset();
                // Without record timestamps, use the segment's creation time.
                let newest = if segment.max_timestamp >= 0 {
                    segment.max_timestamp
                } else {
                    segment.created_ms
                };
                let by_time =
                    config.retention_ms >= 0 && now_ms.saturating_sub(newest) > config.retention_ms;
                let left = size - u64::from(segment.length);
                let by_size = u64::try_from(config.retention_bytes).is_ok_and(|most| left >= most);
                let beyond = limited && (by_time || by_size) && segment.end <= retained_from;
                if !settled || !(beyond || segment.end <= state.log_start) {
                    break;
                }
                size = left;
                start = start.max(segment.end);
            }
            start
        };
        let advanced = self.0.state.borrow_mut().trim(start);
        if advanced {
            self.notify_watchers();
            store.queue_entry(self, &Entry::LogStart { log: self.id(), to: start });
        }
        let state = self.0.state.borrow();
        let sealed = state.segments.len().saturating_sub(1);
        let below = state.segments.iter().take(sealed).take_while(|it| it.end <= state.log_start);
        below.map(SegmentState::name).collect()
    }

    /// Removes a segment that is being deleted from the log state and from memory.
    pub(crate) fn drop_segment(&self, store: &StoreInner, base: i64) {
        self.with_state_mut(|state| {
            let first = state.segments.partition_point(|it| it.base < base);
            let next = state.segments.partition_point(|it| it.base <= base);
            state.segments.drain(first..next);
        });
        self.forget_segment(store, base);
    }
}
