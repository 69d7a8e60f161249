//! Whether this broker still leads what it remembers as its own. Pure: it is told the time.
//!
//! One that was cut off, stood still or was fenced may have been replaced. That somebody answers again does not settle this:
//! heartbeats and metadata come by different connections. It is settled once the broker has applied all that the controller had
//! decided when it answered.

use std::time::Duration;

use metadata::record::BrokerState;
use protocol::Offset;
use runtime::Nanos;

/// The controller does not give up on a broker sooner after it has sent a heartbeat; it waits for 2 s.
pub(super) const FENCED_AFTER: Duration = Duration::from_millis(1_800);
/// Followers that keep asking for so long, while no controller answers, have no other leader: the coordinators are gone.
const FOLLOWERS_PROVE: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Doubt {
    None,
    /// From then on, until the controller has answered.
    Unanswered(Nanos),
    /// Until the metadata is applied up to this version.
    Behind(Offset),
}

/// See the module.
#[derive(Debug)]
pub(super) struct Standing {
    /// What the controller said last.
    pub(super) state: BrokerState,
    doubt: Doubt,
    /// Clients are sent to others.
    is_cut_off: bool,
}

impl Standing {
    pub(super) const NEW: Self =
        Self { state: BrokerState::Fenced, doubt: Doubt::None, is_cut_off: false };

    /// Whether nothing says that others lead in its place.
    pub(super) fn is_in_charge(&self) -> bool {
        self.state != BrokerState::Fenced && self.doubt == Doubt::None
    }

    /// A heartbeat was answered with `state` by a controller whose metadata was at `version`.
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

    /// What was due at `due` happens `now`. A process that stood still reads what was sent long ago.
    pub(super) fn note_delay(&mut self, due: Nanos, now: Nanos) {
        if now.since(due) > FENCED_AFTER {
            self.doubt = Doubt::Unanswered(now);
        }
    }

    /// Whether clients are to look for other leaders; `is_silent`: nobody has been heard for long.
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
        assert!(!standing.look_around(Nanos::ZERO, false), "one that starts is not cut off");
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
        assert!(standing.look_around(Nanos::ZERO, false), "a follower's question proves nothing");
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
