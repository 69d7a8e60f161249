//! The part of a window that is persisted.

use protocol::kafka::share_state_log::StateBatch;

use super::OffsetRange;

/// The persistent state of a share-partition: its start offset and state batches.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ShareSnapshot {
    pub start: i64,
    pub batches: Vec<StateBatch>,
}

impl ShareSnapshot {
    /// Returns the number of accepted or archived records at or after the start offset.
    pub fn finished(&self) -> i64 {
        self.count(|state| matches!(state, ACCEPTED | ARCHIVED))
    }

    /// Returns the number of records waiting to be copied to the dead-letter queue.
    pub fn archiving(&self) -> i64 {
        self.count(|state| state == ARCHIVING)
    }

    /// Whether this snapshot could deliver a record that `other` will never deliver again.
    /// A window's later snapshots are never behind its earlier ones, unless the log lost records.
    pub fn is_behind(&self, other: &Self) -> bool {
        let own = self.settled();
        other.settled().into_iter().any(|(first, last)| {
            let candidate = own.get(own.partition_point(|range| range.1 < last));
            candidate.is_none_or(|range| range.0 > first)
        })
    }

    /// Returns the longest ranges of offsets that are never delivered again, in ascending order.
    fn settled(&self) -> Vec<OffsetRange> {
        let mut ranges = vec![(i64::MIN, self.start.saturating_sub(1))];
        for batch in self.batches.iter().filter(|it| it.delivery_state != AVAILABLE) {
            match ranges.last_mut() {
                Some((_, last)) if batch.first_offset <= last.saturating_add(1) => {
                    *last = batch.last_offset.max(*last);
                }
                _ => ranges.push((batch.first_offset, batch.last_offset)),
            }
        }
        ranges
    }

    fn count(&self, predicate: impl Fn(i8) -> bool) -> i64 {
        let matching = self.batches.iter().filter(|batch| predicate(batch.delivery_state));
        matching.map(|batch| batch.last_offset - batch.first_offset + 1).sum()
    }
}

/// The delivery state codes of a persisted state batch.
pub(super) const AVAILABLE: i8 = 0;
pub(super) const ACCEPTED: i8 = 2;
pub(super) const ARCHIVING: i8 = 3;
pub(super) const ARCHIVED: i8 = 4;

#[cfg(test)]
mod tests {
    use super::*;

    /// Bit `n` of `settled` says whether offset `n` has been accepted.
    fn snapshot(start: i64, settled: u8) -> ShareSnapshot {
        let batch = |offset| StateBatch {
            first_offset: offset,
            last_offset: offset,
            delivery_state: if settled >> offset & 1 == 1 { ACCEPTED } else { AVAILABLE },
            delivery_count: 1,
        };
        ShareSnapshot { start, batches: (start..5).map(batch).collect() }
    }

    #[test]
    fn snapshot_is_behind_exactly_if_it_lacks_a_settled_offset() {
        let all = || (0..=5).flat_map(|start| (0..32).map(move |bits| (start, bits)));
        let offsets = |(start, bits): (i64, u8)| bits | ((1 << start) - 1);
        for (one, other) in all().flat_map(|one| all().map(move |other| (one, other))) {
            let is_behind = snapshot(one.0, one.1).is_behind(&snapshot(other.0, other.1));
            assert_eq!(is_behind, offsets(other) & !offsets(one) != 0, "{one:?} and {other:?}");
        }
    }
}
