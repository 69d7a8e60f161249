//! SyncGroup handling: the leader sends the assignments, and each member fetches its own.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use protocol::ErrorCode;

use super::{
    Action, ClassicGroup, ClassicGroupState, MemberIdentity, Now, PendingWrite, WaiterId, entry_id,
};

/// A SyncGroup request, as input to the state machine. Only the leader's request carries
/// assignments.
#[derive(Debug, Clone)]
pub struct SyncParams {
    pub member_id: Rc<str>,
    pub instance_id: Option<Rc<str>>,
    pub generation: i32,
    pub protocol_type: Option<Rc<str>>,
    pub protocol: Option<Rc<str>>,
    pub assignments: Vec<(Rc<str>, Bytes)>,
}

/// The content of a SyncGroup response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncResult {
    pub code: ErrorCode,
    pub protocol_type: Option<String>,
    pub protocol: Option<String>,
    pub assignment: Bytes,
}

impl SyncResult {
    /// Creates an error response.
    pub fn error(code: ErrorCode) -> Self {
        Self { code, protocol_type: None, protocol: None, assignment: Bytes::new() }
    }
}

impl ClassicGroup {
    /// Handles a SyncGroup request.
    pub fn sync(&mut self, now: Now, waiter: WaiterId, sync: SyncParams, out: &mut Vec<Action>) {
        if let Err(code) = self.check_sync(&sync) {
            out.push(Action::Synced(waiter, SyncResult::error(code)));
            return;
        }
        let id = sync.member_id;
        match self.state {
            ClassicGroupState::Empty => {
                out.push(Action::Synced(waiter, SyncResult::error(ErrorCode::UnknownMemberId)));
            }
            ClassicGroupState::PreparingRebalance => {
                out.push(Action::Synced(waiter, SyncResult::error(ErrorCode::RebalanceInProgress)));
            }
            ClassicGroupState::CompletingRebalance => {
                self.mark_synced(now, &id);
                let member = self.members.get_mut(&id);
                if let Some(before) = member.and_then(|member| member.syncing.replace(waiter)) {
                    // The client has abandoned its earlier request.
                    let rejection = SyncResult::error(ErrorCode::RebalanceInProgress);
                    out.push(Action::Synced(before, rejection));
                }
                if self.is_leader(&id) {
                    self.store_assignments(sync.assignments, out);
                }
            }
            ClassicGroupState::Stable => {
                self.mark_synced(now, &id);
                out.push(Action::Synced(waiter, self.sync_result_for(&id)));
            }
        }
    }

    fn check_sync(&self, sync: &SyncParams) -> Result<(), ErrorCode> {
        let identity =
            MemberIdentity { member_id: &sync.member_id, instance_id: sync.instance_id.as_deref() };
        self.validate_member(identity)?;
        if sync.generation != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        let differs = |requested: &Option<Rc<str>>, current: &Option<Rc<str>>| {
            requested.is_some() && current.is_some() && requested != current
        };
        if differs(&sync.protocol_type, &self.protocol_type)
            || differs(&sync.protocol, &self.protocol)
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        Ok(())
    }

    fn mark_synced(&mut self, now: Now, id: &str) {
        if let Some(member) = self.members.get_mut(id) {
            member.has_synced = true;
        }
        self.renew_session(now, id);
        if self.members.values().all(|member| member.has_synced) {
            self.sync_deadline = None;
        }
    }

    /// Writes the leader's assignments. They take effect once the write is committed.
    fn store_assignments(&mut self, proposed: Vec<(Rc<str>, Bytes)>, out: &mut Vec<Action>) {
        let current = self.generation;
        let in_progress = self.writes.values().any(
            |writing| matches!(writing, PendingWrite::Assignments { generation, .. } if *generation == current),
        );
        if in_progress {
            // The leader is retrying. A second record would override the first after a restart,
            // although members received the first.
            return;
        }
        let mut assignments: BTreeMap<Rc<str>, Bytes> =
            self.members.keys().map(|id| (Rc::clone(id), Bytes::new())).collect();
        for (id, assignment) in proposed {
            if let Some(slot) = assignments.get_mut(&id) {
                *slot = assignment;
            }
        }
        let writing = PendingWrite::Assignments { generation: self.generation, assignments };
        self.write_assignments(writing, out);
    }

    pub(super) fn on_assignments_written(
        &mut self,
        now: Now,
        generation: i32,
        mut assignments: BTreeMap<Rc<str>, Bytes>,
        outcome: Result<(), ErrorCode>,
        out: &mut Vec<Action>,
    ) {
        if self.state != ClassicGroupState::CompletingRebalance || generation != self.generation {
            // A rebalance has started since, and has already failed the pending requests.
            return;
        }
        if let Err(code) = outcome {
            self.fail_pending_syncs(code, out);
            self.rebalance(now, out);
            return;
        }
        self.transition_to(now, ClassicGroupState::Stable);
        for id in self.members.keys().cloned().collect::<Vec<_>>() {
            let Some(member) = self.members.get_mut(&id) else { continue };
            member.assignment = assignments.remove(&id).unwrap_or_default();
            if let Some(waiter) = member.syncing.take() {
                self.renew_session(now, &id);
                out.push(Action::Synced(waiter, self.sync_result_for(&id)));
            }
        }
    }

    fn sync_result_for(&self, id: &str) -> SyncResult {
        SyncResult {
            code: ErrorCode::None,
            protocol_type: self.protocol_type.as_deref().map(str::to_owned),
            protocol: self.protocol.as_deref().map(str::to_owned),
            assignment: self
                .members
                .get(id)
                .map(|member| member.assignment.clone())
                .unwrap_or_default(),
        }
    }

    pub(super) fn fail_pending_syncs(&mut self, code: ErrorCode, out: &mut Vec<Action>) {
        for member in self.members.values_mut() {
            // The member keeps its previous assignment until it receives a new one.
            if let Some(waiter) = member.syncing.take() {
                out.push(Action::Synced(waiter, SyncResult::error(code)));
            }
        }
    }

    /// Removes the members that sent no SyncGroup in time, and starts a rebalance.
    pub(super) fn on_sync_timeout(&mut self, now: Now, out: &mut Vec<Action>) {
        self.sync_deadline = None;
        if !matches!(self.state, ClassicGroupState::CompletingRebalance | ClassicGroupState::Stable)
        {
            return;
        }
        let missing: Vec<Rc<str>> =
            self.members.iter().filter(|(_, member)| !member.has_synced).map(entry_id).collect();
        if missing.is_empty() {
            return;
        }
        for id in missing {
            self.remove(&id, ErrorCode::UnknownMemberId, out);
        }
        self.rebalance(now, out);
    }
}
