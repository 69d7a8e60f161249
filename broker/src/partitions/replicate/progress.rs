//! The leader's record of one follower's replication progress.

use std::time::Duration;

use protocol::{BrokerId, Offset};
use runtime::Nanos;

/// Identifies the broker process and connection that sent a replica fetch. Newer identities win,
/// because messages from a dead process or an abandoned connection may still arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PeerIdentity {
    pub(crate) broker: BrokerId,
    /// The broker epoch of the sender's registration.
    pub(crate) broker_epoch: i64,
    /// The session id, which increases with every connection that the leader accepts.
    pub(crate) session: u64,
}

impl PeerIdentity {
    /// Returns true if `other`, from the same broker, is newer.
    pub(crate) fn is_before(&self, other: &Self) -> bool {
        (self.broker_epoch, self.session) < (other.broker_epoch, other.session)
    }
}

/// A follower's progress in the current leader epoch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Progress {
    pub(crate) peer: PeerIdentity,
    /// The follower's durable offset; `None` until its log is found to match the leader's.
    pub(crate) durable: Option<Offset>,
    /// When the follower last reported its position in this partition.
    pub(super) last_fetch: Nanos,
    /// When the follower was last fully caught up.
    caught_up: Nanos,
    /// A past log end offset and its time. A follower that reaches the offset was caught up as of
    /// that time.
    goal: (Offset, Nanos),
}

impl Progress {
    pub(crate) fn new(peer: PeerIdentity, since: Nanos) -> Self {
        Self {
            peer,
            durable: None,
            last_fetch: since,
            caught_up: since,
            goal: (Offset::MAX, since),
        }
    }

    /// Records that the follower's log is durable below `durable`, while the leader's log ends at
    /// `end`.
    pub(crate) fn reached(&mut self, now: Nanos, durable: Offset, end: Offset) {
        self.durable = Some(durable);
        if durable >= end {
            self.caught_up = now;
        } else if durable >= self.goal.0 {
            self.caught_up = self.caught_up.max(self.goal.1);
        }
        if durable >= self.goal.0 || self.goal.0 == Offset::MAX {
            self.goal = (end, now);
        }
    }

    /// Returns true if the follower has been behind for longer than `lag_max`.
    pub(crate) fn lags(&mut self, now: Nanos, end: Offset, lag_max: Duration) -> bool {
        if self.durable.is_some_and(|durable| durable >= end) {
            self.caught_up = now;
        }
        now.since(self.caught_up) > lag_max
    }

    /// Returns true if the follower has been both behind and silent for longer than `lag_max`. A
    /// live follower that is behind keeps reporting its position.
    pub(crate) fn is_silent(&mut self, now: Nanos, end: Offset, lag_max: Duration) -> bool {
        self.lags(now, end, lag_max) && now.since(self.last_fetch) > lag_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follower_is_silent_only_when_behind_and_not_fetching() {
        let at = |seconds| Nanos::ZERO + Duration::from_secs(seconds);
        let offset = |value| Offset::new(value).expect("not negative");
        let broker = BrokerId::new(2).expect("not negative");
        let lag_max = Duration::from_secs(3);
        let peer = PeerIdentity { broker, broker_epoch: 1, session: 1 };
        let mut progress = Progress::new(peer, at(0));
        progress.reached(at(0), offset(5), offset(5));
        assert!(
            !progress.is_silent(at(60), offset(5), lag_max),
            "a caught-up follower need not report"
        );
        assert!(!progress.is_silent(at(62), offset(9), lag_max));
        progress.last_fetch = at(62);
        assert!(
            !progress.is_silent(at(64), offset(9), lag_max),
            "the follower is slow but still fetching"
        );
        assert!(progress.is_silent(at(66), offset(9), lag_max));
        assert!(progress.lags(at(66), offset(9), lag_max));
    }
}
