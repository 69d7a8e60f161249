//! Rebalancing: waits for the members to rejoin, then starts the next generation.

use std::rc::Rc;
use std::time::Duration;

use protocol::ErrorCode;

use super::{
    Action, ClassicGroup, ClassicGroupState, JoinResult, Member, Now, PendingWrite, entry_id,
};

impl ClassicGroup {
    /// Starts a rebalance, or completes the current one if all members have joined.
    pub(super) fn rebalance(&mut self, now: Now, out: &mut Vec<Action>) {
        match self.state {
            ClassicGroupState::PreparingRebalance => self.maybe_complete_join(now, out),
            ClassicGroupState::Empty => {
                // More members are likely to join soon; waiting for them avoids repeated
                // rebalances.
                self.is_initial = true;
                self.new_member_added = false;
                let delay = self.config.initial_delay;
                self.initial_delay_left = self.rebalance_timeout().saturating_sub(delay);
                self.transition_to(now, ClassicGroupState::PreparingRebalance);
                self.set_join_deadline(now, delay);
                if delay.is_zero() {
                    self.complete_join(now, out);
                }
            }
            ClassicGroupState::CompletingRebalance | ClassicGroupState::Stable => {
                self.fail_pending_syncs(ErrorCode::RebalanceInProgress, out);
                self.sync_deadline = None;
                self.is_initial = false;
                self.transition_to(now, ClassicGroupState::PreparingRebalance);
                self.set_join_deadline(now, self.rebalance_timeout());
                self.maybe_complete_join(now, out);
            }
        }
    }

    /// Handles the join deadline: extends the initial delay or completes the join phase.
    pub(super) fn on_join_timeout(&mut self, now: Now, out: &mut Vec<Action>) {
        if self.is_initial && self.new_member_added && !self.initial_delay_left.is_zero() {
            self.new_member_added = false;
            let delay = self.config.initial_delay.min(self.initial_delay_left);
            self.initial_delay_left = self.initial_delay_left.saturating_sub(delay);
            self.set_join_deadline(now, delay);
        } else {
            self.complete_join(now, out);
        }
    }

    pub(super) fn maybe_complete_join(&mut self, now: Now, out: &mut Vec<Action>) {
        let all =
            self.pending.is_empty() && self.members.values().all(|member| member.joining.is_some());
        if self.state == ClassicGroupState::PreparingRebalance && !self.is_initial && all {
            self.complete_join(now, out);
        }
    }

    /// Starts the next generation with the members that have joined.
    fn complete_join(&mut self, now: Now, out: &mut Vec<Action>) {
        self.join_deadline = None;
        let absent = self.members.iter().filter(|(_, member)| {
            // A static member that has not rejoined stays in the group until its session expires.
            member.joining.is_none() && member.instance_id.is_none()
        });
        for id in absent.map(entry_id).collect::<Vec<_>>() {
            self.remove(&id, ErrorCode::UnknownMemberId, out);
        }
        if !self.members.is_empty() && !self.elect_leader() {
            // Only absent static members remain. Keep waiting until they rejoin or their sessions
            // expire.
            self.set_join_deadline(now, self.rebalance_timeout());
            return;
        }
        self.is_initial = false;
        self.generation = self.generation.checked_add(1).unwrap_or(0);
        if self.members.is_empty() {
            self.protocol = None;
            self.leader = None;
            self.transition_to(now, ClassicGroupState::Empty);
            self.write(None, PendingWrite::Nothing, out);
            return;
        }
        self.protocol = self.choose_protocol();
        self.transition_to(now, ClassicGroupState::CompletingRebalance);
        let ids: Vec<Rc<str>> = self.members.keys().cloned().collect();
        for id in &ids {
            let Some(member) = self.members.get_mut(id) else { continue };
            member.is_new = false;
            member.has_synced = false;
            let waiter = member.joining.take();
            self.renew_session(now, id);
            if let Some(waiter) = waiter {
                out.push(Action::Joined(waiter, self.join_result_for(id)));
            }
        }
        let until = now.at + self.rebalance_timeout();
        self.sync_deadline = Some(until);
        self.wake_by(until);
    }

    /// Keeps the leader if it has rejoined, otherwise picks the first member that has. Returns
    /// `false` if no member has rejoined.
    fn elect_leader(&mut self) -> bool {
        let joined = |member: &Member| member.joining.is_some();
        let leader = self.leader.as_ref().and_then(|id| self.members.get(id));
        if leader.is_some_and(joined) {
            return true;
        }
        let next = self.members.iter().find(|(_, member)| joined(member)).map(entry_id);
        if next.is_some() {
            self.leader = next;
            return true;
        }
        false
    }

    /// Selects, among the protocols that all members support, the one most members prefer. The
    /// leader's preference breaks ties.
    pub(super) fn choose_protocol(&self) -> Option<Rc<str>> {
        let leader = self.leader.as_ref().and_then(|id| self.members.get(id));
        let order = leader.or_else(|| self.members.values().next())?;
        let mut candidates: Vec<&Rc<str>> = order.protocols.iter().map(|(name, _)| name).collect();
        candidates.retain(|name| self.members.values().all(|member| member.supports(name)));
        let votes = self.members.values().filter_map(|member| {
            member.protocols.iter().map(|(name, _)| name).find(|name| candidates.contains(name))
        });
        let votes: Vec<&Rc<str>> = votes.collect();
        let mut best: Option<(usize, Rc<str>)> = None;
        for name in candidates {
            let count = votes.iter().filter(|vote| **vote == name).count();
            if count > best.as_ref().map_or(0, |(most, _)| *most) {
                best = Some((count, Rc::clone(name)));
            }
        }
        best.map(|(_, name)| name)
    }

    /// Handles a member whose session deadline has passed. Returns whether it was removed.
    pub(super) fn on_session_timeout(&mut self, now: Now, id: &str, out: &mut Vec<Action>) -> bool {
        let Some(member) = self.members.get(id) else { return false };
        // A member with a pending request is still alive, but a new member that has waited this
        // long is removed.
        if !member.is_new && (member.joining.is_some() || member.syncing.is_some()) {
            self.renew_session(now, id);
            return false;
        }
        self.remove(id, ErrorCode::UnknownMemberId, out);
        true
    }

    /// Starts or continues a rebalance after members were removed.
    pub(super) fn on_members_removed(&mut self, now: Now, out: &mut Vec<Action>) {
        match self.state {
            ClassicGroupState::Empty => {}
            ClassicGroupState::PreparingRebalance => self.maybe_complete_join(now, out),
            ClassicGroupState::CompletingRebalance | ClassicGroupState::Stable => {
                self.rebalance(now, out);
            }
        }
    }

    /// Removes a member or a pending member ID. The member's pending requests fail with `code`.
    pub(super) fn remove(&mut self, id: &str, code: ErrorCode, out: &mut Vec<Action>) {
        self.pending.remove(id);
        let Some(member) = self.members.remove(id) else { return };
        if let Some(waiter) = member.joining {
            out.push(Action::Joined(waiter, JoinResult::error(code, "")));
        }
        if let Some(waiter) = member.syncing {
            out.push(Action::Synced(waiter, super::SyncResult::error(code)));
        }
        if let Some(name) = &member.instance_id
            && self.static_members.get(name).is_some_and(|held| **held == *id)
        {
            self.static_members.remove(name);
        }
        if self.is_leader(id) {
            self.leader = self.members.keys().next().cloned();
        }
    }

    fn set_join_deadline(&mut self, now: Now, time: Duration) {
        let until = now.at + time;
        self.join_deadline = Some(until);
        self.wake_by(until);
    }

    /// Returns the largest rebalance timeout of any member.
    pub(super) fn rebalance_timeout(&self) -> Duration {
        self.members.values().map(|member| member.rebalance_timeout).max().unwrap_or_default()
    }
}
