//! What tiered storage needs from a log: its sealed segments, aborted transactions and epochs.
//!
//! The log itself has no remote tier. Its log start offset is the first offset on the local disk.

use std::ops::Range;

use protocol::epoch::LeaderEpoch;

use crate::error::Fenced;
use crate::log::Log;
use crate::log::retention::RetentionScope;

/// A segment that is not entirely below the log start offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentSummary {
    /// The segment's first offset.
    pub base: i64,
    /// The offset after the segment's last batch.
    pub end: i64,
    /// The segment's size in bytes.
    pub bytes: u64,
    /// The largest record timestamp, or else the creation time, in Unix milliseconds.
    pub newest_ms: i64,
    /// Whether the segment accepts no more appends.
    pub is_sealed: bool,
}

/// An aborted transaction with the offsets that it spans.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AbortedSpan {
    /// The producer id.
    pub producer: i64,
    /// The offset of the transaction's first record.
    pub first: i64,
    /// The offset of the abort marker.
    pub marker: i64,
}

impl Log {
    /// The segments that hold offsets from the log start offset on, in offset order.
    pub fn segments(&self) -> Vec<SegmentSummary> {
        self.with_state(|state| {
            let active = state.segments.len().saturating_sub(1);
            let all = state.segments.iter().enumerate();
            all.filter(|(_, it)| it.end > state.log_start)
                .map(|(at, it)| SegmentSummary {
                    base: it.base,
                    end: it.end,
                    bytes: it.length.into(),
                    newest_ms: if it.max_timestamp >= 0 { it.max_timestamp } else { it.created_ms },
                    is_sealed: at < active,
                })
                .collect()
        })
    }

    /// The aborted transactions that overlap `range`, ordered by first offset.
    pub fn aborted_spans(&self, range: Range<i64>) -> Vec<AbortedSpan> {
        self.with_state(|state| state.transactions.aborted_spans(range))
    }

    /// The leader epoch of the record at `offset`; `None` if the log does not hold that offset.
    pub fn epoch_at(&self, offset: i64) -> Option<LeaderEpoch> {
        self.with_state(|state| {
            let found = state.epochs.pairs().iter().rev().find(|(_, start)| *start <= offset);
            let found = found.filter(|_| (state.log_start..state.end).contains(&offset));
            LeaderEpoch::new(found?.0)
        })
    }

    /// Seals the active segment if it is due, and deletes the segments below the log start offset
    /// without waiting for the next [`crate::Store::tick`].
    ///
    /// # Errors
    /// Fails if the store is fenced or closing.
    pub async fn delete_trimmed(&self, now_ms: i64) -> Result<(), Fenced> {
        let store = self.0.store.upgrade().filter(|it| !it.rejects_writes()).ok_or(Fenced)?;
        if self.is_being_deleted() || self.is_offline() || self.0.truncating.get() {
            return Ok(());
        }
        store.enforce_retention(self, now_ms, RetentionScope::LogStart).await
    }
}
