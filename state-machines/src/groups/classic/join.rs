//! JoinGroup handling: new members, rejoining members, and static members that replace their
//! previous instance.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use protocol::ErrorCode;

use super::member::Protocol;
use super::{
    Action, ClassicGroup, ClassicGroupState, Member, MemberIdentity, NEW_MEMBER_JOIN_TIMEOUT, Now,
    PendingWrite, WaiterId,
};
use crate::groups::size;

/// A JoinGroup request, as input to the state machine.
#[derive(Debug, Clone)]
pub struct JoinParams {
    /// Empty if the client has no member ID yet.
    pub member_id: Rc<str>,
    pub instance_id: Option<Rc<str>>,
    pub client_id: Rc<str>,
    pub client_host: Rc<str>,
    pub session_timeout: Duration,
    pub rebalance_timeout: Duration,
    pub protocol_type: Rc<str>,
    pub protocols: Vec<Protocol>,
    /// An unused member ID, assigned if the client has none.
    pub new_id: Rc<str>,
    /// A new dynamic member must rejoin with its assigned ID before it is admitted (KIP-394).
    pub require_known_member_id: bool,
    /// The client supports the `skip_assignment` response field (KIP-814).
    pub supports_skip_assignment: bool,
}

impl JoinParams {
    /// An estimate of the member's settings and subscription, in bytes.
    pub fn bytes(&self) -> usize {
        let texts = size::texts([self.instance_id.as_deref(), Some(&self.client_id)]);
        texts + size::protocols(&self.protocols)
    }
}

/// The content of a JoinGroup response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinResult {
    pub code: ErrorCode,
    pub generation: i32,
    pub protocol_type: Option<String>,
    pub protocol: Option<String>,
    pub leader: String,
    pub skip_assignment: bool,
    pub member_id: String,
    /// The member ID, instance ID and metadata of every member. Sent only to the group leader.
    pub members: Vec<(String, Option<String>, Bytes)>,
}

impl JoinResult {
    /// Creates an error response.
    pub fn error(code: ErrorCode, member_id: &str) -> Self {
        Self {
            code,
            generation: -1,
            protocol_type: None,
            protocol: None,
            leader: String::new(),
            skip_assignment: false,
            member_id: member_id.to_owned(),
            members: Vec::new(),
        }
    }
}

impl ClassicGroup {
    /// Handles a JoinGroup request.
    pub fn join(&mut self, now: Now, waiter: WaiterId, join: JoinParams, out: &mut Vec<Action>) {
        if !self.has_capacity_for(&join.member_id) {
            self.remove(&join.member_id, ErrorCode::GroupMaxSizeReached, out);
            out.push(Action::Joined(waiter, JoinResult::error(ErrorCode::GroupMaxSizeReached, "")));
            self.maybe_complete_join(now, out);
        } else if !self.supports_protocols(&join) {
            let rejection =
                JoinResult::error(ErrorCode::InconsistentGroupProtocol, &join.member_id);
            out.push(Action::Joined(waiter, rejection));
        } else if join.member_id.is_empty() {
            self.join_new(now, waiter, join, out);
        } else {
            self.rejoin(now, waiter, join, out);
        }
    }

    /// How many members the group has.
    pub fn size(&self) -> usize {
        self.members.len()
    }

    fn has_capacity_for(&self, member_id: &str) -> bool {
        let max = self.config.size_max;
        match self.state {
            ClassicGroupState::Empty => self.pending.len() < max,
            ClassicGroupState::PreparingRebalance => {
                let awaited = self.members.values().filter(|member| member.joining.is_some());
                self.members.get(member_id).is_some_and(|member| member.joining.is_some())
                    || awaited.count() < max && self.pending.len() < max
            }
            ClassicGroupState::CompletingRebalance | ClassicGroupState::Stable => {
                self.members.contains_key(member_id)
                    || self.members.len() < max && self.pending.len() < max
            }
        }
    }

    /// Whether the request has the group's protocol type and a protocol that all members support.
    fn supports_protocols(&self, join: &JoinParams) -> bool {
        if self.members.is_empty() {
            return !join.protocol_type.is_empty() && !join.protocols.is_empty();
        }
        self.protocol_type.as_deref() == Some(&*join.protocol_type)
            && join
                .protocols
                .iter()
                .any(|(name, _)| self.members.values().all(|member| member.supports(name)))
    }

    fn join_new(&mut self, now: Now, waiter: WaiterId, join: JoinParams, out: &mut Vec<Action>) {
        let new_id = Rc::clone(&join.new_id);
        let known =
            join.instance_id.as_ref().and_then(|name| self.static_members.get(name)).cloned();
        if let Some(old_id) = known {
            self.replace_static_member(now, waiter, &old_id, join, out);
        } else if join.instance_id.is_none() && join.require_known_member_id {
            let until = now.at + join.session_timeout;
            self.pending.insert(Rc::clone(&new_id), until);
            self.wake_by(until);
            let rejection = JoinResult::error(ErrorCode::MemberIdRequired, &new_id);
            out.push(Action::Joined(waiter, rejection));
        } else {
            self.admit(now, waiter, new_id, join, out);
        }
    }

    fn rejoin(&mut self, now: Now, waiter: WaiterId, join: JoinParams, out: &mut Vec<Action>) {
        let id = Rc::clone(&join.member_id);
        if join.instance_id.is_none() && self.pending.contains_key(&id) {
            self.admit(now, waiter, id, join, out);
            return;
        }
        let identity = MemberIdentity { member_id: &id, instance_id: join.instance_id.as_deref() };
        if let Err(code) = self.validate_member(identity) {
            out.push(Action::Joined(waiter, JoinResult::error(code, &id)));
            return;
        }
        let same = self.members.get(&id).is_some_and(|member| member.protocols == join.protocols);
        let is_unchanged = match self.state {
            ClassicGroupState::PreparingRebalance => false,
            // The previous response may have been lost.
            ClassicGroupState::CompletingRebalance => same,
            // A JoinGroup from the leader always triggers a rebalance.
            ClassicGroupState::Stable => same && !self.is_leader(&id),
            ClassicGroupState::Empty => {
                let rejection = JoinResult::error(ErrorCode::UnknownMemberId, &id);
                out.push(Action::Joined(waiter, rejection));
                return;
            }
        };
        if is_unchanged {
            self.renew_session(now, &id);
            out.push(Action::Joined(waiter, self.join_result_for(&id)));
        } else {
            self.update(now, &id, waiter, join, out);
            self.rebalance(now, out);
        }
    }

    /// Adds a new member and starts or continues a rebalance.
    fn admit(
        &mut self,
        now: Now,
        waiter: WaiterId,
        id: Rc<str>,
        join: JoinParams,
        out: &mut Vec<Action>,
    ) {
        self.pending.remove(&id);
        if self.state == ClassicGroupState::PreparingRebalance && self.is_initial {
            self.new_member_added = true;
        }
        if self.members.is_empty() {
            self.protocol_type = Some(join.protocol_type);
        }
        if let Some(name) = &join.instance_id {
            self.static_members.insert(Rc::clone(name), Rc::clone(&id));
        }
        self.leader.get_or_insert_with(|| Rc::clone(&id));
        let deadline = now.at + NEW_MEMBER_JOIN_TIMEOUT;
        let member = Member {
            instance_id: join.instance_id,
            client_id: join.client_id,
            client_host: join.client_host,
            session_timeout: join.session_timeout,
            rebalance_timeout: join.rebalance_timeout,
            protocols: join.protocols,
            assignment: Bytes::new(),
            joining: Some(waiter),
            syncing: None,
            has_synced: false,
            is_new: true,
            deadline,
        };
        self.members.insert(id, member);
        self.wake_by(deadline);
        self.rebalance(now, out);
    }

    /// Updates a rejoining member's metadata and records its pending JoinGroup request.
    fn update(
        &mut self,
        now: Now,
        id: &str,
        waiter: WaiterId,
        join: JoinParams,
        out: &mut Vec<Action>,
    ) {
        let Some(member) = self.members.get_mut(id) else { return };
        member.protocols = join.protocols;
        member.session_timeout = join.session_timeout;
        member.rebalance_timeout = join.rebalance_timeout;
        member.client_id = join.client_id;
        member.client_host = join.client_host;
        if let Some(before) = member.joining.replace(waiter) {
            // The client has abandoned its earlier request.
            let rejection = JoinResult::error(ErrorCode::RebalanceInProgress, id);
            out.push(Action::Joined(before, rejection));
        }
        self.renew_session(now, id);
    }

    /// Handles a static member that rejoins without a member ID. It keeps its assignment under a
    /// new ID, and the old ID is fenced.
    fn replace_static_member(
        &mut self,
        now: Now,
        waiter: WaiterId,
        old_id: &Rc<str>,
        join: JoinParams,
        out: &mut Vec<Action>,
    ) {
        let Some(mut member) = self.members.remove(old_id) else { return };
        let id = Rc::clone(&join.new_id);
        let previous_leader = self.leader.clone();
        if let Some(waiting) = member.joining.take() {
            let fenced = JoinResult::error(ErrorCode::FencedInstanceId, old_id);
            out.push(Action::Joined(waiting, fenced));
        }
        if let Some(waiting) = member.syncing.take() {
            out.push(Action::Synced(
                waiting,
                super::SyncResult::error(ErrorCode::FencedInstanceId),
            ));
        }
        if let Some(name) = &member.instance_id {
            self.static_members.insert(Rc::clone(name), Rc::clone(&id));
        }
        if self.is_leader(old_id) {
            self.leader = Some(Rc::clone(&id));
        }
        let before = std::mem::replace(&mut member.protocols, join.protocols.clone());
        self.members.insert(Rc::clone(&id), member);
        let supports_skip_assignment = join.supports_skip_assignment;
        let same_protocol =
            self.state == ClassicGroupState::Stable && self.choose_protocol() == self.protocol;
        if same_protocol && self.same_topics(&before, &id) {
            // Only the member ID changes, so no rebalance is needed. Respond once the new ID is
            // written.
            let mut response = self.join_result_for(&id);
            let is_leader = self.is_leader(&id);
            if supports_skip_assignment {
                response.skip_assignment = is_leader;
            } else {
                // The client must not compute an assignment, so report the old member ID as the
                // leader.
                response.leader = previous_leader.as_deref().unwrap_or_default().to_owned();
                response.members.clear();
            }
            if let Some(member) = self.members.get_mut(&id) {
                member.session_timeout = join.session_timeout;
                member.rebalance_timeout = join.rebalance_timeout;
                member.client_id = join.client_id;
                member.client_host = join.client_host;
            }
            self.renew_session(now, &id);
            self.write(None, PendingWrite::Replaced { waiter, response }, out);
            return;
        }
        self.update(now, &id, waiter, join, out);
        self.rebalance(now, out);
    }

    /// Whether a rejoining member subscribes to the same topics as before, under the selected
    /// protocol.
    fn same_topics(&self, before: &[Protocol], id: &str) -> bool {
        let (Some(protocol), Some(member)) = (self.protocol.as_deref(), self.members.get(id))
        else {
            return false;
        };
        let old = before.iter().find(|(name, _)| **name == *protocol).map(|(_, bytes)| bytes);
        old.is_some_and(|old| {
            let new = member.metadata(protocol);
            *old == new || super::super::subscription::same_topics(old, &new)
        })
    }

    /// Builds the JoinGroup response of the current generation for member `id`.
    pub(super) fn join_result_for(&self, id: &str) -> JoinResult {
        let protocol = self.protocol.as_deref().unwrap_or_default();
        let members = if self.is_leader(id) {
            let to_entry = |(id, member): (&Rc<str>, &Member)| {
                let instance = member.instance_id.as_deref().map(str::to_owned);
                (id.as_ref().to_owned(), instance, member.metadata(protocol))
            };
            self.members.iter().map(to_entry).collect()
        } else {
            Vec::new()
        };
        JoinResult {
            code: ErrorCode::None,
            generation: self.generation,
            protocol_type: self.protocol_type.as_deref().map(str::to_owned),
            protocol: self.protocol.as_deref().map(str::to_owned),
            leader: self.leader.as_deref().unwrap_or_default().to_owned(),
            skip_assignment: false,
            member_id: id.to_owned(),
            members,
        }
    }
}
