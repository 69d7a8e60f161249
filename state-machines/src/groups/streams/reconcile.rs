//! Computes the target assignment of tasks and reconciles members towards it.

use std::collections::BTreeSet;

use runtime::Nanos;

use super::assign::{Candidate, assign};
use super::persist::Line;
use super::tasks::{Task, TaskSet, Tasks};
use super::{Now, Streams};

impl Streams {
    /// Computes the target assignment for the current group epoch. It is empty while the topology
    /// is not ready.
    pub(super) fn assign(&mut self) {
        let members = self.members.values();
        let candidates = members
            .map(|member| Candidate { process: &member.who.process_id, before: &member.target });
        let candidates: Vec<Candidate<'_>> = candidates.collect();
        let shares = match self.layout.is_ready() {
            true => assign(&candidates, &self.layout.parts, self.copies),
            false => vec![Tasks::default(); candidates.len()],
        };
        for ((id, member), share) in self.members.iter_mut().zip(shares) {
            if member.target != share {
                member.target = share;
                self.unwritten.insert(Line::TargetMember(id.clone()));
            }
        }
        self.target_epoch = self.epoch;
        self.unwritten.insert(Line::Target);
    }

    /// Moves a member as far towards its target assignment as currently possible. Returns whether
    /// its assigned tasks changed.
    pub(super) fn reconcile(&mut self, id: &str, owned: Option<&Tasks>) -> bool {
        // The target epoch is still 0 during the initial rebalance delay.
        let target_epoch = self.target_epoch.max(1);
        let Some(member) = self.members.get(id) else { return false };
        if member.has_reached(target_epoch) {
            return false;
        }
        let still_has = |tasks: &Tasks| owned.is_none_or(|owned| owned.overlaps(tasks));
        if !member.revoking.is_empty() && still_has(&member.revoking) {
            return false;
        }
        let dropped = member.held.without(&member.target);
        let kept = member.held.common(&member.target);
        let (held, revoking) = if !dropped.is_empty() && still_has(&dropped) {
            // The member keeps its epoch until it has revoked these tasks.
            (kept, dropped)
        } else {
            let free = self.free(id, &member.target.without(&kept));
            (kept.and(&free), Tasks::default())
        };
        let Some(member) = self.members.get_mut(id) else { return false };
        let got_other = member.held != held;
        let moves_on = revoking.is_empty() && member.epoch != target_epoch;
        if got_other || moves_on || member.revoking != revoking {
            (member.held, member.revoking) = (held, revoking);
            // If the member must revoke more tasks, it gets a full rebalance timeout again.
            member.revoke_until = None;
            if moves_on {
                member.set_epoch(target_epoch);
            }
            member.note_held();
            let id = self.members.get_key_value(id).map(|(id, _)| id.clone());
            self.unwritten.extend(id.map(Line::CurrentMember));
        }
        got_other
    }

    /// Returns the tasks in `wanted` that no other member blocks.
    fn free(&self, id: &str, wanted: &Tasks) -> Tasks {
        let process = self.members.get(id).map_or("", |member| &member.who.process_id);
        let others = || self.members.iter().filter(|(other, _)| ***other != *id);
        let free = |tasks: &TaskSet, to_work: bool| -> TaskSet {
            let is_free =
                |task: &&Task| others().all(|(_, other)| !other.blocks(task, to_work, process));
            tasks.iter().filter(is_free).cloned().collect::<BTreeSet<_>>()
        };
        let [active, standby, warmup] = wanted.roles();
        Tasks::of([free(active, true), free(standby, false), free(warmup, false)])
    }

    /// Starts or clears the member's revocation timeout. Returns the deadline, if any.
    pub(super) fn watch_revocation(&mut self, now: Now, id: &str) -> Option<Nanos> {
        let member = self.members.get_mut(id)?;
        if member.revoking.is_empty() {
            member.revoke_until = None;
        } else {
            let until = now.at + member.who.rebalance_timeout;
            member.revoke_until.get_or_insert(until);
        }
        member.revoke_until
    }
}
