//! The state machine of a classic group: membership, and the rebalance that starts each generation.
//!
//! The state machine is pure. It receives requests and the current time, and returns actions:
//! responses to send and records to write. It reads no clock, uses no randomness and never blocks.
//!
//! ```text
//!            join                 all joined, or timeout           leader's assignment is written
//!   Empty ────────▶ PreparingRebalance ────────▶ CompletingRebalance ────────▶ Stable
//!     ▲                  │  ▲                          │                         │
//!     └── no members ────┘  └──── join, leave, session timeout, new metadata ◀───┘
//! ```

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use protocol::ErrorCode;
use runtime::Nanos;

use crate::Now;

mod join;
mod leave;
mod member;
mod migrate;
mod persist;
mod rebalance;
mod sync;

pub use join::{Join, Joined};
pub use leave::Leaving;
pub use member::{Described, Member, Protocol};
pub use migrate::{Moving, MovingMember};
pub use sync::{Sync, Synced};

/// Identifies a pending request. The caller chooses the number.
pub type Asker = u64;

/// A new member whose join is pending for this long is removed: its client has retried or
/// disconnected.
const NEW_MEMBER_PATIENCE: Duration = Duration::from_secs(300);

/// Configuration shared by all classic groups.
#[derive(Debug, Clone)]
pub struct Rules {
    /// How long an empty group waits for more members before its first rebalance
    /// (`group.initial.rebalance.delay.ms`).
    pub initial_delay: Duration,
    /// The maximum number of members in a group.
    pub size_max: usize,
}

/// The state of a classic group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// The group has no members.
    Empty,
    /// The group is waiting for its members to rejoin.
    PreparingRebalance,
    /// The members have joined and are waiting for their assignments.
    CompletingRebalance,
    /// The assignment of the current generation is stored and available to every member.
    Stable,
}

impl State {
    /// Returns Kafka's name for the state.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
        }
    }
}

/// An effect that the caller must perform. Actions must be performed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Send a JoinGroup response.
    Joined(Asker, Joined),
    /// Send a SyncGroup response.
    Synced(Asker, Synced),
    /// Write this value under the group's key, and report the outcome with
    /// [`ClassicGroup::on_write_complete`].
    Write(u64, Vec<u8>),
}

/// The member identity that a request presents.
#[derive(Debug, Clone, Copy)]
pub struct Claim<'a> {
    pub member_id: &'a str,
    pub instance_id: Option<&'a str>,
}

/// The operation that is waiting for a record to be committed.
#[derive(Debug)]
enum Writing {
    /// The assignments of a generation.
    Shares { generation: i32, shares: BTreeMap<Rc<str>, Bytes> },
    /// A static member rejoined under a new member ID; `response` is sent once the write completes.
    Replaced { asker: Asker, answer: Joined },
    /// No request is waiting for this write.
    Nothing,
}

/// A group that uses the classic rebalance protocol (JoinGroup and SyncGroup).
#[derive(Debug)]
pub struct Classic {
    rules: Rc<Rules>,
    state: State,
    state_since_ms: i64,
    protocol_type: Option<Rc<str>>,
    protocol: Option<Rc<str>>,
    generation: i32,
    leader: Option<Rc<str>>,
    members: BTreeMap<Rc<str>, Member>,
    /// Maps the `group.instance.id` of each static member to its member ID.
    statics: BTreeMap<Rc<str>, Rc<str>>,
    /// Member IDs that were issued but have not joined yet, with their deadlines.
    pending: BTreeMap<Rc<str>, Nanos>,
    /// The current rebalance started from an empty group, so it waits for more members.
    is_initial: bool,
    /// A member joined during the initial rebalance delay.
    newcomer: bool,
    /// The end of the join phase, and the time by which the initial rebalance may still extend it.
    join_until: Option<Nanos>,
    join_more: Duration,
    /// When members that have not sent SyncGroup are removed.
    sync_until: Option<Nanos>,
    writes: BTreeMap<u64, Writing>,
    next_write: u64,
    /// A lower bound on the next deadline; see [`Self::wake_at`].
    wake_at: Nanos,
}

impl Classic {
    /// Creates an empty group.
    pub fn new(rules: Rc<Rules>, now: Now) -> Self {
        Self {
            rules,
            state: State::Empty,
            state_since_ms: now.wall_ms,
            protocol_type: None,
            protocol: None,
            generation: 0,
            leader: None,
            members: BTreeMap::new(),
            statics: BTreeMap::new(),
            pending: BTreeMap::new(),
            is_initial: false,
            newcomer: false,
            join_until: None,
            join_more: Duration::ZERO,
            sync_until: None,
            writes: BTreeMap::new(),
            next_write: 0,
            wake_at: Nanos::MAX,
        }
    }

    /// Returns the group's state.
    pub fn state(&self) -> State {
        self.state
    }

    /// Returns when the group entered its current state, in milliseconds since the Unix epoch.
    pub fn state_since_ms(&self) -> i64 {
        self.state_since_ms
    }

    /// Returns the protocol type, such as `consumer`, or `None` if no member has ever joined.
    pub fn protocol_type(&self) -> Option<&str> {
        self.protocol_type.as_deref()
    }

    /// Whether the group has no members, no pending members and no writes in progress.
    pub fn is_idle(&self) -> bool {
        self.state == State::Empty
            && self.members.is_empty()
            && self.pending.is_empty()
            && self.writes.is_empty()
    }

    /// Returns when [`Self::tick`] must next be called. This may be earlier than the next actual
    /// deadline.
    pub fn wake_at(&self) -> Nanos {
        self.wake_at
    }

    /// Processes all deadlines that have expired by `now`.
    pub fn tick(&mut self, now: Now, out: &mut Vec<Action>) {
        if now.at < self.wake_at {
            return;
        }
        let silent: Vec<Rc<str>> =
            self.pending.iter().filter(|(_, until)| **until <= now.at).map(first).collect();
        if !silent.is_empty() {
            for id in silent {
                self.pending.remove(&id);
            }
            self.complete_join_if_all_are_here(now, out);
        }
        let late: Vec<Rc<str>> = self
            .members
            .iter()
            .filter(|(_, member)| member.deadline <= now.at)
            .map(first)
            .collect();
        for id in late {
            self.member_is_late(now, &id, out);
        }
        if self.join_until.is_some_and(|until| until <= now.at) {
            self.join_time_is_up(now, out);
        }
        if self.sync_until.is_some_and(|until| until <= now.at) {
            self.sync_time_is_up(now, out);
        }
        self.wake_at = self.next_due();
    }

    /// Handles a Heartbeat request: validates the member and renews its session.
    pub fn heartbeat(&mut self, now: Now, claim: Claim<'_>, generation: i32) -> ErrorCode {
        if let Err(code) = self.check(claim) {
            return code;
        }
        if generation != self.generation {
            return ErrorCode::IllegalGeneration;
        }
        match self.state {
            State::Empty => ErrorCode::UnknownMemberId,
            State::PreparingRebalance => {
                self.renew(now, claim.member_id);
                ErrorCode::RebalanceInProgress
            }
            State::CompletingRebalance | State::Stable => {
                self.renew(now, claim.member_id);
                ErrorCode::None
            }
        }
    }

    /// Validates an offset commit. Clients that are not group members use generation -1.
    ///
    /// # Errors
    /// As in Kafka: the member is unknown or fenced, the generation is wrong, or the group is
    /// waiting for its assignment.
    pub fn check_commit(
        &mut self,
        now: Now,
        claim: Claim<'_>,
        generation: i32,
    ) -> Result<(), ErrorCode> {
        if generation < 0 && self.state == State::Empty {
            return Ok(());
        }
        if generation < 0 && claim.member_id.is_empty() && claim.instance_id.is_none() {
            // Only members may commit while the group is not empty.
            return Err(ErrorCode::UnknownMemberId);
        }
        self.check(claim)?;
        if generation != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        if self.state == State::CompletingRebalance {
            return Err(ErrorCode::RebalanceInProgress);
        }
        self.renew(now, claim.member_id);
        Ok(())
    }

    /// Handles the outcome of an [`Action::Write`].
    pub fn written(
        &mut self,
        now: Now,
        write: u64,
        outcome: Result<(), ErrorCode>,
        out: &mut Vec<Action>,
    ) {
        match self.writes.remove(&write) {
            Some(Writing::Shares { generation, shares }) => {
                self.shares_are_written(now, generation, shares, outcome, out);
            }
            Some(Writing::Replaced { asker, answer }) => {
                let stands = self.state == State::Stable && answer.generation == self.generation;
                let outcome = match outcome {
                    // The prepared response is stale: a rebalance has started since.
                    Ok(()) if !stands => Err(ErrorCode::RebalanceInProgress),
                    outcome => outcome,
                };
                let answer = match outcome {
                    Ok(()) => answer,
                    Err(code) => Joined::refused(code, &answer.member_id),
                };
                out.push(Action::Joined(asker, answer));
            }
            Some(Writing::Nothing) | None => {}
        }
    }

    /// Checks that `identity` belongs to a current member that has not been fenced.
    fn check(&self, claim: Claim<'_>) -> Result<(), ErrorCode> {
        if let Some(instance) = claim.instance_id {
            match self.statics.get(instance) {
                None => return Err(ErrorCode::UnknownMemberId),
                Some(id) if **id != *claim.member_id => return Err(ErrorCode::FencedInstanceId),
                Some(_) => {}
            }
        }
        if self.members.contains_key(claim.member_id) {
            Ok(())
        } else {
            Err(ErrorCode::UnknownMemberId)
        }
    }

    fn renew(&mut self, now: Now, member_id: &str) {
        let Some(member) = self.members.get_mut(member_id) else { return };
        member.deadline = now.at + member.session_timeout;
        let deadline = member.deadline;
        self.wake_by(deadline);
    }

    fn wake_by(&mut self, moment: Nanos) {
        self.wake_at = self.wake_at.min(moment);
    }

    fn next_due(&self) -> Nanos {
        let members = self.members.values().map(|member| member.deadline);
        let pending = self.pending.values().copied();
        members
            .chain(pending)
            .chain(self.join_until)
            .chain(self.sync_until)
            .min()
            .unwrap_or(Nanos::MAX)
    }

    fn enter(&mut self, now: Now, state: State) {
        let is_led = self.leader.as_ref().is_some_and(|id| self.members.contains_key(id));
        debug_assert!(
            match state {
                State::Empty => self.members.is_empty(),
                State::PreparingRebalance => true,
                State::CompletingRebalance | State::Stable => is_led && self.protocol.is_some(),
            },
            "{state:?} with {} members, has leader: {is_led}",
            self.members.len()
        );
        self.state = state;
        self.state_since_ms = now.wall_ms;
    }

    fn is_leader(&self, member_id: &str) -> bool {
        self.leader.as_deref() == Some(member_id)
    }
}

fn first<V>((id, _): (&Rc<str>, V)) -> Rc<str> {
    Rc::clone(id)
}

#[cfg(test)]
mod tests;
