//! The leader epoch cache: the start offset of each leader epoch (KIP-101).

/// Pairs of leader epoch and start offset, both increasing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LeaderEpochCache(Vec<(i32, i64)>);

impl LeaderEpochCache {
    pub(crate) const fn from_pairs(pairs: Vec<(i32, i64)>) -> Self {
        Self(pairs)
    }

    pub(crate) fn pairs(&self) -> &[(i32, i64)] {
        &self.0
    }

    /// Whether epochs and offsets are increasing and within the log (recovery rule R9 in
    /// `docs/internals/format.md`).
    pub(crate) fn is_consistent(&self, log_end: i64) -> bool {
        self.0.is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1)
            && self.0.iter().all(|&(epoch, start)| epoch >= 0 && (0..=log_end).contains(&start))
    }

    /// Removes the entries that a later entry contradicts, and those that have no record below
    /// `log_end` (recovery rule R9). The others must stay: a follower finds out by its records'
    /// epochs whether it has diverged.
    pub(crate) fn repair(&mut self, log_end: i64) {
        let mut kept: Vec<(i32, i64)> = Vec::new();
        for &(epoch, start) in self.0.iter().rev() {
            let next = kept.last().copied().unwrap_or((i32::MAX, log_end));
            if (0..next.0).contains(&epoch) && (0..next.1).contains(&start) {
                kept.push((epoch, start));
            }
        }
        kept.reverse();
        self.0 = kept;
    }

    /// Records that `epoch` wrote a batch at `offset` to a log that ended at `end`.
    ///
    /// A replica may have started another epoch without writing in it. That epoch is removed, so
    /// that it claims neither this batch nor the offsets that compaction has skipped before it.
    pub(crate) fn record_write(&mut self, epoch: i32, offset: i64, end: i64) {
        while self.0.last().is_some_and(|&(last, start)| last != epoch && start >= end) {
            self.0.pop();
        }
        self.assign(epoch, offset);
    }

    /// Records that `epoch` starts at `offset`. Returns whether the cache changed.
    pub(crate) fn assign(&mut self, epoch: i32, offset: i64) -> bool {
        match self.0.last_mut() {
            Some(last) if last.0 >= epoch => false,
            // Replace the previous epoch if it wrote nothing.
            Some(last) if last.1 == offset => {
                *last = (epoch, offset);
                true
            }
            _ if epoch < 0 => false,
            _ => {
                self.0.push((epoch, offset));
                true
            }
        }
    }

    /// The latest epoch in the cache.
    pub(crate) fn latest(&self) -> Option<i32> {
        self.0.last().map(|it| it.0)
    }

    /// The largest epoch at or below `epoch` and its end offset, as for Kafka's
    /// OffsetForLeaderEpoch. `None` if `epoch` is above all known epochs.
    pub(crate) fn end_of(&self, epoch: i32, log_end: i64) -> Option<(i32, i64)> {
        let latest = self.latest()?;
        if epoch == latest {
            return Some((latest, log_end));
        }
        let above = self.0.partition_point(|&(it, _)| it <= epoch);
        let &(_, end) = self.0.get(above)?;
        let floor = above.checked_sub(1).map_or(epoch, |at| self.0[at].0);
        Some((floor, end))
    }

    /// The epoch of the last record below `log_end`.
    pub(crate) fn last_written(&self, log_end: i64) -> Option<i32> {
        self.0.iter().rev().find(|it| it.1 < log_end).map(|it| it.0)
    }

    /// Removes the epochs that start at or after `end`.
    pub(crate) fn truncate(&mut self, end: i64) {
        self.0.retain(|it| it.1 < end);
    }

    /// Removes the epochs that end at or before `start`, and moves the start of the first remaining
    /// one up to `start`.
    pub(crate) fn trim(&mut self, start: i64) {
        let above = self.0.partition_point(|&(_, it)| it <= start);
        if above > 1 {
            self.0.drain(..above - 1);
        }
        if let Some(first) = self.0.first_mut()
            && first.1 < start
        {
            first.1 = start;
        }
    }
}

#[cfg(test)]
mod tests;
