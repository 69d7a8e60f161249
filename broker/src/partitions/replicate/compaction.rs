//! Decides when the replicas of a compacted log may remove tombstones and transaction markers, and
//! when a follower has missed some (`docs/internals/replication.md`, "Compaction"). No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::mutation::{self, Bug};
use protocol::{BrokerId, Offset};
use runtime::Nanos;
use storage::CompactionBounds;

/// A leader's record of how far its followers have compacted their logs, in one leader epoch.
#[derive(Debug, Default)]
pub(crate) struct FollowerCompaction {
    /// Each follower's last reported cleaned offset.
    cleaned: BTreeMap<BrokerId, Offset>,
    /// The removal offset that a follower keeps from advancing, and since when. The time is `None`
    /// once the delay has been logged.
    waiting: Option<(Offset, Option<Nanos>)>,
}

impl FollowerCompaction {
    /// Records a follower's report. The offset decreases when a follower empties its log.
    pub(crate) fn on_report(&mut self, follower: BrokerId, cleaned: Offset) {
        self.cleaned.insert(follower, cleaned);
    }

    /// Returns the one of `followers` that has compacted least, with its cleaned offset.
    pub(crate) fn slowest(
        &self,
        followers: impl Iterator<Item = BrokerId>,
    ) -> Option<(Offset, BrokerId)> {
        followers.map(|id| (self.cleaned.get(&id).copied().unwrap_or(Offset::ZERO), id)).min()
    }

    /// Notes that a follower keeps the removal offset at `removal`. Returns true once for each
    /// offset, when that has lasted for longer than `limit`.
    pub(crate) fn on_waiting(&mut self, now: Nanos, removal: Offset, limit: Duration) -> bool {
        let since = self.waiting.filter(|(at, _)| *at == removal).map_or(Some(now), |it| it.1);
        let is_overdue = since.is_some_and(|it| now.since(it) > limit);
        self.waiting = Some((removal, since.filter(|_| !is_overdue)));
        is_overdue
    }
}

/// Since when the fenced brokers have been fenced, as far as one shard has observed.
#[derive(Debug, Default)]
pub(crate) struct Outages(BTreeMap<BrokerId, Nanos>);

impl Outages {
    /// Notes which brokers are fenced now.
    pub(crate) fn update(&mut self, now: Nanos, fenced: impl Iterator<Item = BrokerId>) {
        self.0 = fenced.map(|id| (id, self.0.get(&id).copied().unwrap_or(now))).collect();
    }

    /// Whether `broker` has been fenced for longer than `limit`.
    pub(crate) fn exceeds(&self, now: Nanos, broker: BrokerId, limit: Duration) -> bool {
        self.0.get(&broker).is_some_and(|since| now.since(*since) > limit)
    }
}

/// The state of a follower's log before it appends the batches of a response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FollowerCopy {
    pub(crate) bounds: CompactionBounds,
    pub(crate) cleaned: Offset,
    pub(crate) end: Offset,
    /// See [`storage::Log::is_empty`].
    pub(crate) is_empty: bool,
}

impl FollowerCopy {
    /// Returns the bounds with which the follower continues from a leader with bounds `leader`.
    /// `None` if the follower may hold records whose tombstone or marker it would never receive,
    /// and must replicate the whole log again.
    pub(crate) fn continue_from(self, leader: CompactionBounds) -> Option<CompactionBounds> {
        let own = self.bounds;
        // After an unclean election, the leader may lack the records that superseded the gaps of an
        // unfinished copy.
        if !self.is_empty && self.end.max(leader.superseding) < own.superseding {
            return None;
        }
        let removal = if self.is_empty {
            leader.removal
        } else if self.end >= own.removal.max(leader.removal) {
            // The offset also promises to later followers that this log is compacted that far.
            own.removal.max(leader.removal.min(self.cleaned))
        } else if own.removal == leader.removal || mutation::on(Bug::CompactionIgnoresReplicas) {
            // A copy in progress, all of which came from logs that were compacted that far.
            own.removal
        } else {
            return None;
        };
        let copies_gaps = self.end < leader.superseding;
        let superseding =
            if copies_gaps { own.superseding.max(leader.superseding) } else { own.superseding };
        Some(CompactionBounds { removal, superseding })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offset(value: i64) -> Offset {
        Offset::new(value).unwrap()
    }

    fn bounds((removal, superseding): (i64, i64)) -> CompactionBounds {
        CompactionBounds { removal: offset(removal), superseding: offset(superseding) }
    }

    fn at(seconds: u64) -> Nanos {
        Nanos::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn removal_waits_for_the_slowest_follower_and_says_so_once() {
        let [second, third] = [2, 3].map(|id| BrokerId::new(id).unwrap());
        let mut followers = FollowerCompaction::default();
        followers.on_report(second, offset(80));
        assert_eq!(followers.slowest([second, third].into_iter()), Some((offset(0), third)));
        followers.on_report(third, offset(90));
        assert_eq!(followers.slowest([second, third].into_iter()), Some((offset(80), second)));
        let reports = [(0, 5), (11, 5), (30, 5), (31, 6), (42, 6)].map(|(now, removal)| {
            followers.on_waiting(at(now), offset(removal), Duration::from_secs(10))
        });
        assert_eq!(reports, [false, true, false, false, true]);
    }

    #[test]
    fn each_outage_counts_from_its_start() {
        let (broker, mut outages) = (BrokerId::new(2).unwrap(), Outages::default());
        let states = [(0, true), (10, true), (11, true), (12, false), (13, true), (24, true)];
        let exceeded = states.map(|(now, is_fenced)| {
            outages.update(at(now), is_fenced.then_some(broker).into_iter());
            outages.exceeds(at(now), broker, Duration::from_secs(10))
        });
        assert_eq!(exceeded, [false, false, true, false, false, true]);
    }

    #[test]
    fn follower_continues_only_if_it_misses_no_tombstone() {
        let cases = [
            // The follower's bounds, cleaned offset and end; the leader's bounds; the result.
            ("new", (0, 0), 0, 0, (50, 70), Some((50, 70))),
            ("copying", (50, 70), 0, 30, (50, 90), Some((50, 90))),
            ("in sync", (20, 60), 60, 100, (50, 70), Some((50, 60))),
            ("not yet compacted", (20, 30), 30, 60, (50, 70), Some((30, 70))),
            ("ahead of a new leader", (50, 60), 60, 100, (20, 70), Some((50, 60))),
            ("copied gaps that a new leader lacks", (0, 70), 0, 30, (0, 0), None),
            ("offline for too long", (20, 30), 30, 49, (50, 70), None),
            ("copying from a less compacted leader", (50, 70), 0, 30, (20, 30), None),
        ];
        for (name, own, cleaned, end, leader, expected) in cases {
            let (cleaned, is_empty, end) = (offset(cleaned), end == 0, offset(end));
            let copy = FollowerCopy { bounds: bounds(own), cleaned, end, is_empty };
            assert_eq!(copy.continue_from(bounds(leader)), expected.map(bounds), "{name}");
        }
    }
}
