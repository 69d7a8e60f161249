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
    /// Since when each offline follower has been offline.
    offline_since: BTreeMap<BrokerId, Nanos>,
}

impl FollowerCompaction {
    /// Records a follower's report. The offset decreases when a follower empties its log.
    pub(crate) fn on_report(&mut self, follower: BrokerId, cleaned: Offset) {
        self.cleaned.insert(follower, cleaned);
        self.offline_since.remove(&follower);
    }

    /// Returns the offset below which the leader, at `own`, and all `followers` are compacted. Each
    /// follower comes with whether it is offline; one that has been for longer than `offline_max`
    /// is left out.
    pub(crate) fn cleaned_everywhere(
        &mut self,
        now: Nanos,
        own: Offset,
        followers: impl Iterator<Item = (BrokerId, bool)>,
        offline_max: Duration,
    ) -> Offset {
        let mut lowest = own;
        for (follower, is_offline) in followers {
            if !is_offline {
                self.offline_since.remove(&follower);
            } else if now.since(*self.offline_since.entry(follower).or_insert(now)) > offline_max {
                continue;
            }
            lowest = lowest.min(self.cleaned.get(&follower).copied().unwrap_or(Offset::ZERO));
        }
        lowest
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

    #[test]
    fn removal_waits_for_every_follower_until_it_has_been_offline_too_long() {
        let [second, third] = [2, 3].map(|id| BrokerId::new(id).unwrap());
        let mut followers = FollowerCompaction::default();
        let at = |followers: &mut FollowerCompaction, seconds, is_third_offline| {
            let now = Nanos::ZERO + Duration::from_secs(seconds);
            let states = [(second, false), (third, is_third_offline)].into_iter();
            followers.cleaned_everywhere(now, offset(90), states, Duration::from_secs(10)).get()
        };
        followers.on_report(second, offset(80));
        assert_eq!(at(&mut followers, 0, false), 0, "the third replica has not reported");
        followers.on_report(third, offset(20));
        assert_eq!(at(&mut followers, 100, false), 20, "a slow replica is awaited");
        assert_eq!(at(&mut followers, 101, true), 20);
        assert_eq!(at(&mut followers, 111, true), 20);
        assert_eq!(at(&mut followers, 112, true), 80);
        assert_eq!(at(&mut followers, 113, false), 20);
        assert_eq!(at(&mut followers, 114, true), 20, "each outage counts from its start");
        followers.on_report(third, offset(20));
        assert_eq!(at(&mut followers, 200, true), 20, "a report ends an outage");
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
            ("copied gaps that the leader lacks", (0, 70), 0, 30, (0, 0), None),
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
