//! Compaction planning: which log to compact, how far, and which segments to merge. No I/O.

use std::cmp::Ordering;

use crate::config::{CompactionConfig, LogConfig};
use crate::limits::SEGMENT_BYTES_MAX;
use crate::log::state::{LogState, SegmentState};

/// The compaction work available in a log.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct CompactionBacklog {
    /// First dirty offset; everything below it is already compacted.
    pub(crate) from: i64,
    /// Offset up to which the log can be compacted now.
    pub(crate) until: i64,
    /// Size of the segments that are already compacted.
    pub(crate) clean_bytes: u64,
    /// Size of the dirty segments that can be compacted now.
    pub(crate) dirty_bytes: u64,
    /// Whether the oldest dirty segment has exceeded `max.compaction.lag.ms`.
    pub(crate) overdue: bool,
}

impl CompactionBacklog {
    /// The dirty ratio, from 0 to 1.
    pub(crate) fn ratio(&self) -> f64 {
        let all = self.clean_bytes + self.dirty_bytes;
        if all == 0 { 0.0 } else { self.dirty_bytes as f64 / all as f64 }
    }

    /// Whether the log should be compacted now.
    pub(crate) fn is_due(&self, config: &CompactionConfig) -> bool {
        self.dirty_bytes > 0 && (self.overdue || self.ratio() > config.dirty_ratio_min)
    }

    /// Orders logs by how urgently they need compaction.
    pub(crate) fn urgency(&self, other: &Self) -> Ordering {
        let by_ratio = self.ratio().total_cmp(&other.ratio());
        self.overdue.cmp(&other.overdue).then(by_ratio)
    }
}

/// Computes a log's backlog. Returns `None` if there is nothing to compact, or if the range has
/// offsets that are marked as lost, which must not be rewritten.
///
/// A sealed segment can be compacted once all its records are below `settled` (durable and on all
/// in-sync replicas) and, if it is dirty, older than `min.compaction.lag.ms`.
pub(crate) fn assess(
    state: &LogState,
    settled: i64,
    config: &LogConfig,
    now_ms: i64,
) -> Option<CompactionBacklog> {
    let settings = config.compaction?;
    let from = state.cleaned.max(state.log_start);
    let mut backlog =
        CompactionBacklog { from, until: from, clean_bytes: 0, dirty_bytes: 0, overdue: false };
    for (segment, next) in state.segments.iter().zip(state.segments.iter().skip(1)) {
        if segment.end <= from {
            backlog.clean_bytes += u64::from(segment.length);
            continue;
        }
        // Without record timestamps, use the segment's creation time.
        let newest =
            if segment.max_timestamp >= 0 { segment.max_timestamp } else { segment.created_ms };
        let too_recent =
            settings.lag_min_ms > 0 && now_ms.saturating_sub(newest) < settings.lag_min_ms;
        let is_delayed = config.compaction_delay_ms > now_ms.saturating_sub(next.created_ms).max(0);
        if segment.end > settled || too_recent || is_delayed {
            break;
        }
        if backlog.dirty_bytes == 0 {
            backlog.overdue = now_ms.saturating_sub(segment.created_ms) > settings.lag_max_ms;
        }
        backlog.dirty_bytes += u64::from(segment.length);
        backlog.until = segment.end;
    }
    let mut losses = state.quarantined.iter();
    let damaged = losses.any(|lost| lost.start < backlog.until && lost.end > state.log_start);
    (backlog.until > from && !damaged).then_some(backlog)
}

/// Splits segments into sets that are each rewritten as one segment. A set has as many adjacent
/// segments as fit in `segment_bytes`.
pub(crate) fn groups(segments: Vec<SegmentState>, segment_bytes: u32) -> Vec<Vec<SegmentState>> {
    let bytes_max = u64::from(segment_bytes.min(SEGMENT_BYTES_MAX));
    let mut groups: Vec<Vec<SegmentState>> = Vec::new();
    let mut bytes = 0;
    for segment in segments {
        let more = bytes + u64::from(segment.length);
        let joins = groups.last().and_then(|group| group.first()).is_some_and(|first| {
            more <= bytes_max && segment.end - first.base <= i64::from(i32::MAX)
        });
        match groups.last_mut() {
            Some(group) if joins => {
                bytes = more;
                group.push(segment);
            }
            _ => {
                bytes = u64::from(segment.length);
                groups.push(vec![segment]);
            }
        }
    }
    groups
}

#[cfg(test)]
mod tests;
