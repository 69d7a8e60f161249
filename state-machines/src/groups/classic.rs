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
use crate::groups::size;

mod join;
mod leave;
mod member;
mod migrate;
mod persist;
mod rebalance;
mod sync;

pub use join::{JoinParams, JoinResult};
pub use leave::LeavingMember;
pub use member::{ClassicMemberDescription, Member, Protocol};
pub use migrate::{MigratingGroup, MigratingMember};
pub use sync::{SyncParams, SyncResult};

/// Identifies a pending request. The caller chooses the number.
pub type WaiterId = u64;

/// A new member whose join is pending for this long is removed: its client has retried or
/// disconnected.
const NEW_MEMBER_JOIN_TIMEOUT: Duration = Duration::from_secs(300);

/// Configuration shared by all classic groups.
#[derive(Debug, Clone)]
pub struct ClassicGroupConfig {
    /// How long an empty group waits for more members before its first rebalance
    /// (`group.initial.rebalance.delay.ms`).
    pub initial_delay: Duration,
    /// The maximum number of members in a group.
    pub size_max: usize,
}

/// The state of a classic group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClassicGroupState {
    /// The group has no members.
    Empty,
    /// The group is waiting for its members to rejoin.
    PreparingRebalance,
    /// The members have joined and are waiting for their assignments.
    CompletingRebalance,
    /// The assignment of the current generation is stored and available to every member.
    Stable,
}

impl ClassicGroupState {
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
    Joined(WaiterId, JoinResult),
    /// Send a SyncGroup response.
    Synced(WaiterId, SyncResult),
    /// Write this value under the group's key, and report the outcome with
    /// [`ClassicGroup::on_write_complete`].
    Write(u64, Vec<u8>),
}

/// The member identity that a request presents.
#[derive(Debug, Clone, Copy)]
pub struct MemberIdentity<'a> {
    pub member_id: &'a str,
    pub instance_id: Option<&'a str>,
}

/// The operation that is waiting for a record to be committed.
#[derive(Debug)]
enum PendingWrite {
    /// The assignments of a generation.
    Assignments { generation: i32, assignments: BTreeMap<Rc<str>, Bytes> },
    /// A static member rejoined under a new member ID; `response` is sent once the write completes.
    Replaced { waiter: WaiterId, response: JoinResult },
    /// No request is waiting for this write.
    Nothing,
}

/// A group that uses the classic rebalance protocol (JoinGroup and SyncGroup).
#[derive(Debug)]
pub struct ClassicGroup {
    config: Rc<ClassicGroupConfig>,
    state: ClassicGroupState,
    state_since_ms: i64,
    protocol_type: Option<Rc<str>>,
    protocol: Option<Rc<str>>,
    generation: i32,
    leader: Option<Rc<str>>,
    members: BTreeMap<Rc<str>, Member>,
    /// Maps the `group.instance.id` of each static member to its member ID.
    static_members: BTreeMap<Rc<str>, Rc<str>>,
    /// Member IDs that were issued but have not joined yet, with their deadlines.
    pending: BTreeMap<Rc<str>, Nanos>,
    /// The current rebalance started from an empty group, so it waits for more members.
    is_initial: bool,
    /// A member joined during the initial rebalance delay.
    new_member_added: bool,
    /// The end of the join phase, and the time by which the initial rebalance may still extend it.
    join_deadline: Option<Nanos>,
    initial_delay_left: Duration,
    /// When members that have not sent SyncGroup are removed.
    sync_deadline: Option<Nanos>,
    writes: BTreeMap<u64, PendingWrite>,
    next_write: u64,
    /// A lower bound on the next deadline; see [`Self::wake_at`].
    wake_at: Nanos,
}

impl ClassicGroup {
    /// Creates an empty group.
    pub fn new(config: Rc<ClassicGroupConfig>, now: Now) -> Self {
        Self {
            config,
            state: ClassicGroupState::Empty,
            state_since_ms: now.wall_ms,
            protocol_type: None,
            protocol: None,
            generation: 0,
            leader: None,
            members: BTreeMap::new(),
            static_members: BTreeMap::new(),
            pending: BTreeMap::new(),
            is_initial: false,
            new_member_added: false,
            join_deadline: None,
            initial_delay_left: Duration::ZERO,
            sync_deadline: None,
            writes: BTreeMap::new(),
            next_write: 0,
            wake_at: Nanos::MAX,
        }
    }

    /// Returns the group's state.
    pub fn state(&self) -> ClassicGroupState {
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

    /// Returns the generation.
    pub const fn epoch(&self) -> i32 {
        self.generation
    }

    /// Iterates over the id of each member, including pending ones, and an estimate of its settings
    /// and subscription in bytes. [`JoinParams::bytes`] is the same estimate for a request.
    pub fn member_bytes(&self) -> impl Iterator<Item = (&str, usize)> {
        let members = self.members.iter().map(|(id, it)| {
            let texts = size::texts([it.instance_id.as_deref(), Some(&it.client_id)]);
            (&**id, texts + size::protocols(&it.protocols))
        });
        members.chain(self.pending.keys().map(|id| (&**id, 0)))
    }

    /// The total length of the members' assignments.
    pub fn assignment_bytes(&self) -> usize {
        self.members.values().map(|it| it.assignment.len()).sum()
    }

    /// Returns the id of the member that has the instance id `instance`, or else the id `id`.
    pub fn find_member(&self, id: &str, instance: Option<&str>) -> Option<&str> {
        let found = instance.and_then(|it| self.static_members.get(it));
        found.or_else(|| Some(self.members.get_key_value(id)?.0)).map(|id| &**id)
    }

    /// Iterates over the member id and the client id of each member.
    pub fn client_ids(&self) -> impl ExactSizeIterator<Item = (&str, &str)> {
        self.members.iter().map(|(id, member)| (&**id, &*member.client_id))
    }

    /// Whether the group has no members, no pending members and no writes in progress.
    pub fn is_idle(&self) -> bool {
        self.state == ClassicGroupState::Empty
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
        let expired_pending: Vec<Rc<str>> =
            self.pending.iter().filter(|(_, until)| **until <= now.at).map(entry_id).collect();
        if !expired_pending.is_empty() {
            for id in expired_pending {
                self.pending.remove(&id);
            }
            self.maybe_complete_join(now, out);
        }
        let expired: Vec<Rc<str>> = self
            .members
            .iter()
            .filter(|(_, member)| member.deadline <= now.at)
            .map(entry_id)
            .collect();
        let mut any_removed = false;
        for id in expired {
            any_removed |= self.on_session_timeout(now, &id, out);
        }
        if any_removed {
            self.on_members_removed(now, out);
        }
        if self.join_deadline.is_some_and(|until| until <= now.at) {
            self.on_join_timeout(now, out);
        }
        if self.sync_deadline.is_some_and(|until| until <= now.at) {
            self.on_sync_timeout(now, out);
        }
        self.wake_at = self.next_deadline();
    }

    /// Handles a Heartbeat request: validates the member and renews its session.
    pub fn heartbeat(
        &mut self,
        now: Now,
        identity: MemberIdentity<'_>,
        generation: i32,
    ) -> ErrorCode {
        if let Err(code) = self.validate_member(identity) {
            return code;
        }
        if generation != self.generation {
            return ErrorCode::IllegalGeneration;
        }
        match self.state {
            ClassicGroupState::Empty => ErrorCode::UnknownMemberId,
            ClassicGroupState::PreparingRebalance => {
                self.renew_session(now, identity.member_id);
                ErrorCode::RebalanceInProgress
            }
            ClassicGroupState::CompletingRebalance | ClassicGroupState::Stable => {
                self.renew_session(now, identity.member_id);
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
        identity: MemberIdentity<'_>,
        generation: i32,
    ) -> Result<(), ErrorCode> {
        if generation < 0 && self.state == ClassicGroupState::Empty {
            return Ok(());
        }
        if generation < 0 && identity.member_id.is_empty() && identity.instance_id.is_none() {
            // Only members may commit while the group is not empty.
            return Err(ErrorCode::UnknownMemberId);
        }
        self.validate_member(identity)?;
        if generation != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        if self.state == ClassicGroupState::CompletingRebalance {
            return Err(ErrorCode::RebalanceInProgress);
        }
        self.renew_session(now, identity.member_id);
        Ok(())
    }

    /// Handles the outcome of an [`Action::Write`].
    pub fn on_write_complete(
        &mut self,
        now: Now,
        write: u64,
        outcome: Result<(), ErrorCode>,
        out: &mut Vec<Action>,
    ) {
        match self.writes.remove(&write) {
            Some(PendingWrite::Assignments { generation, assignments }) => {
                self.on_assignments_written(now, generation, assignments, outcome, out);
            }
            Some(PendingWrite::Replaced { waiter, response }) => {
                let is_current = self.state == ClassicGroupState::Stable
                    && response.generation == self.generation;
                let outcome = match outcome {
                    // The prepared response is stale: a rebalance has started since.
                    Ok(()) if !is_current => Err(ErrorCode::RebalanceInProgress),
                    outcome => outcome,
                };
                let response = match outcome {
                    Ok(()) => response,
                    Err(code) => JoinResult::error(code, &response.member_id),
                };
                out.push(Action::Joined(waiter, response));
            }
            Some(PendingWrite::Nothing) | None => {}
        }
    }

    /// Checks that `identity` belongs to a current member that has not been fenced.
    fn validate_member(&self, identity: MemberIdentity<'_>) -> Result<(), ErrorCode> {
        if let Some(instance) = identity.instance_id {
            match self.static_members.get(instance) {
                None => return Err(ErrorCode::UnknownMemberId),
                Some(id) if **id != *identity.member_id => return Err(ErrorCode::FencedInstanceId),
                Some(_) => {}
            }
        }
        if self.members.contains_key(identity.member_id) {
            Ok(())
        } else {
            Err(ErrorCode::UnknownMemberId)
        }
    }

    fn renew_session(&mut self, now: Now, member_id: &str) {
        let Some(member) = self.members.get_mut(member_id) else { return };
        member.deadline = now.at + member.session_timeout;
        let deadline = member.deadline;
        self.wake_by(deadline);
    }

    fn wake_by(&mut self, moment: Nanos) {
        self.wake_at = self.wake_at.min(moment);
    }

    fn next_deadline(&self) -> Nanos {
        let members = self.members.values().map(|member| member.deadline);
        let pending = self.pending.values().copied();
        members
            .chain(pending)
            .chain(self.join_deadline)
            .chain(self.sync_deadline)
            .min()
            .unwrap_or(Nanos::MAX)
    }

    fn transition_to(&mut self, now: Now, state: ClassicGroupState) {
        let has_leader = self.leader.as_ref().is_some_and(|id| self.members.contains_key(id));
        debug_assert!(
            match state {
                ClassicGroupState::Empty => self.members.is_empty(),
                ClassicGroupState::PreparingRebalance => true,
                ClassicGroupState::CompletingRebalance | ClassicGroupState::Stable =>
                    has_leader && self.protocol.is_some(),
            },
            "{state:?} with {} members, has leader: {has_leader}",
            self.members.len()
        );
        self.state = state;
        self.state_since_ms = now.wall_ms;
    }

    fn is_leader(&self, member_id: &str) -> bool {
        self.leader.as_deref() == Some(member_id)
    }
}

fn entry_id<V>((id, _): (&Rc<str>, V)) -> Rc<str> {
    Rc::clone(id)
}

#[cfg(test)]
mod tests;
