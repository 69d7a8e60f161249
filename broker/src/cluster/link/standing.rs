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
const FOLLOWERS_PROVE: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Doubt {
    None,
    /// Uncertain since this time, until the controller responds.
    Unanswered(Nanos),
    /// Uncertain until the metadata is applied up to this version.
    Behind(Offset),
}

/// Tracks whether this broker's view of its leaderships is still valid.
#[derive(Debug)]
pub(super) struct Standing {
    /// The broker state last reported by the controller.
    pub(super) state: BrokerState,
    doubt: Doubt,
    /// Whether clients are being redirected to other brokers.
    is_cut_off: bool,
}

impl Standing {
    pub(super) const NEW: Self =
        Self { state: BrokerState::Fenced, doubt: Doubt::None, is_cut_off: false };

    /// Returns true if there is no sign that other brokers have taken over this broker's
    /// partitions.
    pub(super) fn is_in_charge(&self) -> bool {
        self.state != BrokerState::Fenced && self.doubt == Doubt::None
    }

    /// Records a heartbeat response with `state` from a controller whose metadata was at `version`.
    pub(super) fn answered(&mut self, state: BrokerState, version: Offset, applied: Offset) {
        let is_fenced = state == BrokerState::Fenced;
        self.is_cut_off |= is_fenced && self.state == BrokerState::Serving && applied < version;
        self.state = state;
        if is_fenced || matches!(self.doubt, Doubt::Unanswered(_)) {
            self.doubt = Doubt::Behind(version);
        }
        if matches!(self.doubt, Doubt::Behind(version) if applied >= version) {
            self.doubt = Doubt::None;
        }
    }

    /// Records that a timer due at `due` fired at `now`. After a long pause the process reads stale
    /// messages, so the lease becomes uncertain.
    pub(super) fn note_delay(&mut self, due: Nanos, now: Nanos) {
        if now.since(due) > FENCED_AFTER {
            self.doubt = Doubt::Unanswered(now);
        }
    }

    /// Returns true if clients should be redirected to other leaders. `is_silent` means that
    /// neither the controller nor a follower has been in contact recently.
    pub(super) fn look_around(&mut self, now: Nanos, is_silent: bool) -> bool {
        self.doubt = match self.doubt {
            _ if is_silent => Doubt::Unanswered(now),
            Doubt::Unanswered(since) if now.since(since) > FOLLOWERS_PROVE => Doubt::None,
            doubt => doubt,
        };
        self.is_cut_off = is_silent || self.is_cut_off && !self.is_in_charge();
        self.is_cut_off
    }
}

#[cfg(test)]
mod tests {
    use BrokerState::{Fenced, Serving};

    use super::super::tail::version;
    use super::*;

    fn serving() -> Standing {
        let mut standing = Standing::NEW;
        standing.answered(Fenced, version(5), version(4));
        assert!(!standing.look_around(Nanos::ZERO, false), "a starting broker is not isolated");
        standing.answered(Serving, version(9), version(5));
        assert!(standing.is_in_charge());
        standing
    }

    #[test]
    fn without_coordinators_one_goes_on_whose_followers_are_back_for_good() {
        let mut standing = serving();
        assert!(standing.look_around(Nanos::ZERO, true));
        assert!(!standing.look_around(Nanos::ZERO + 2 * FOLLOWERS_PROVE, false));
        assert!(standing.is_in_charge());
    }

    #[test]
    fn one_that_was_cut_off_waits_for_what_was_decided_meanwhile_and_no_more() {
        let mut standing = serving();
        assert!(standing.look_around(Nanos::ZERO, true));
        assert!(standing.look_around(Nanos::ZERO, false), "a follower fetch alone does not end isolation");
        standing.answered(Serving, version(20), version(9));
        assert!(standing.look_around(Nanos::ZERO, false));
        standing.answered(Serving, version(30), version(20));
        assert!(!standing.look_around(Nanos::ZERO, false));
    }

    #[test]
    fn one_that_hears_that_it_is_fenced_before_it_hears_who_leads_sends_clients_away() {
        let mut standing = serving();
        standing.answered(Fenced, version(20), version(9));
        assert!(standing.look_around(Nanos::ZERO, false));
        standing.answered(Serving, version(21), version(9));
        assert!(standing.look_around(Nanos::ZERO, false));
    }

    #[test]
    fn one_that_stood_still_is_in_doubt_until_it_has_caught_up() {
        let mut standing = serving();
        standing.note_delay(Nanos::ZERO, Nanos::ZERO + 2 * FENCED_AFTER);
        standing.answered(Serving, version(20), version(9));
        assert!(!standing.is_in_charge());
        standing.answered(Serving, version(20), version(20));
        assert!(standing.is_in_charge());
    }
}
