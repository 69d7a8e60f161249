//! The leadership lease: decides whether this broker can still assume that it leads its partitions.
//! Does no I/O; the caller passes in the time.
//!
//! A broker that was isolated, paused or fenced may have been replaced as leader. A new heartbeat
//! response does not rule that out, because heartbeats and metadata use different connections. The
//! lease is valid again once the broker has applied all the metadata that the controller had when
//! it responded.

use std::time::Duration;

use metadata::record::BrokerState;
use protocol::Offset;
use runtime::Nanos;

/// The controller does not fence a broker within this time of a heartbeat being sent; its session
/// timeout is 2 s.
pub(super) const FENCED_AFTER: Duration = Duration::from_millis(1_800);
/// If followers keep fetching for this long while no controller responds, they have no other
/// leader: the coordinators are down.
const FOLLOWER_CONFIRMATION_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Uncertainty {
    None,
    /// Uncertain since this time, until the controller responds.
    AwaitingController(Nanos),
    /// Uncertain until the metadata is applied up to this version.
    Behind(Offset),
}

/// Tracks whether this broker's view of its leaderships is still valid.
#[derive(Debug)]
pub(super) struct LeadershipLease {
    /// The broker state last reported by the controller.
    pub(super) state: BrokerState,
    uncertainty: Uncertainty,
    /// Whether clients are being redirected to other brokers.
    is_isolated: bool,
}

impl LeadershipLease {
    pub(super) const NEW: Self =
        Self { state: BrokerState::Fenced, uncertainty: Uncertainty::None, is_isolated: false };

    /// Returns true if there is no sign that other brokers have taken over this broker's
    /// partitions.
    pub(super) fn is_valid(&self) -> bool {
        self.state != BrokerState::Fenced && self.uncertainty == Uncertainty::None
    }

    /// Records a heartbeat response with `state` from a controller whose metadata was at `version`.
    pub(super) fn on_heartbeat_response(
        &mut self,
        state: BrokerState,
        version: Offset,
        applied: Offset,
    ) {
        let is_fenced = state == BrokerState::Fenced;
        self.is_isolated |= is_fenced && self.state == BrokerState::Serving && applied < version;
        self.state = state;
        if is_fenced || matches!(self.uncertainty, Uncertainty::AwaitingController(_)) {
            self.uncertainty = Uncertainty::Behind(version);
        }
        if matches!(self.uncertainty, Uncertainty::Behind(version) if applied >= version) {
            self.uncertainty = Uncertainty::None;
        }
    }

    /// Records that a timer due at `due` fired at `now`. After a long pause the process reads stale
    /// messages, so the lease becomes uncertain.
    pub(super) fn on_timer(&mut self, due: Nanos, now: Nanos) {
        if now.since(due) > FENCED_AFTER {
            self.uncertainty = Uncertainty::AwaitingController(now);
        }
    }

    /// Returns true if clients should be redirected to other leaders. `is_silent` means that
    /// neither the controller nor a follower has been in contact recently.
    pub(super) fn check_isolation(&mut self, now: Nanos, is_silent: bool) -> bool {
        self.uncertainty = match self.uncertainty {
            _ if is_silent => Uncertainty::AwaitingController(now),
            Uncertainty::AwaitingController(since)
                if now.since(since) > FOLLOWER_CONFIRMATION_TIME =>
            {
                Uncertainty::None
            }
            uncertainty => uncertainty,
        };
        self.is_isolated = is_silent || self.is_isolated && !self.is_valid();
        self.is_isolated
    }
}

#[cfg(test)]
mod tests {
    use BrokerState::{Fenced, Serving};

    use super::super::tail::version;
    use super::*;

    fn serving() -> LeadershipLease {
        let mut lease = LeadershipLease::NEW;
        lease.on_heartbeat_response(Fenced, version(5), version(4));
        assert!(!lease.check_isolation(Nanos::ZERO, false), "a starting broker is not isolated");
        lease.on_heartbeat_response(Serving, version(9), version(5));
        assert!(lease.is_valid());
        lease
    }

    #[test]
    fn lease_recovers_without_controller_when_followers_keep_fetching() {
        let mut lease = serving();
        assert!(lease.check_isolation(Nanos::ZERO, true));
        assert!(!lease.check_isolation(Nanos::ZERO + 2 * FOLLOWER_CONFIRMATION_TIME, false));
        assert!(lease.is_valid());
    }

    #[test]
    fn isolation_ends_once_missed_metadata_is_applied() {
        let mut lease = serving();
        assert!(lease.check_isolation(Nanos::ZERO, true));
        assert!(
            lease.check_isolation(Nanos::ZERO, false),
            "a follower fetch alone does not end isolation"
        );
        lease.on_heartbeat_response(Serving, version(20), version(9));
        assert!(lease.check_isolation(Nanos::ZERO, false));
        lease.on_heartbeat_response(Serving, version(30), version(20));
        assert!(!lease.check_isolation(Nanos::ZERO, false));
    }

    #[test]
    fn fenced_broker_with_stale_metadata_redirects_clients() {
        let mut lease = serving();
        lease.on_heartbeat_response(Fenced, version(20), version(9));
        assert!(lease.check_isolation(Nanos::ZERO, false));
        lease.on_heartbeat_response(Serving, version(21), version(9));
        assert!(lease.check_isolation(Nanos::ZERO, false));
    }

    #[test]
    fn lease_is_invalid_after_pause_until_metadata_catches_up() {
        let mut lease = serving();
        lease.on_timer(Nanos::ZERO, Nanos::ZERO + 2 * FENCED_AFTER);
        lease.on_heartbeat_response(Serving, version(20), version(9));
        assert!(!lease.is_valid());
        lease.on_heartbeat_response(Serving, version(20), version(20));
        assert!(lease.is_valid());
    }
}
