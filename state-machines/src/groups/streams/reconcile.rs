//! Computes the target assignment of tasks and reconciles members towards it.

use std::collections::BTreeSet;

use runtime::Nanos;

use super::assign::{Candidate, assign};
use super::persist::RecordKey;
use super::tasks::{Task, TaskSet, Tasks};
use super::{Now, StreamsGroup};

impl StreamsGroup {
    /// Computes the target assignment for the current group epoch. It is empty while the topology
    /// is not ready.
    pub(super) fn assign(&mut self) {
        let members = self.members.values();
        let candidates = members.map(|member| Candidate {
            process: &member.profile.process_id,
            previous: &member.target,
        });
        let candidates: Vec<Candidate<'_>> = candidates.collect();
        let assignments = match self.layout.is_ready() {
            true => assign(&candidates, &self.layout.subtopologies, self.standby_replicas),
            false => vec![Tasks::default(); candidates.len()],
        };
        debug_assert_eq!(
            assignments.iter().flat_map(|tasks| &tasks.active).collect::<BTreeSet<_>>().len(),
            assignments.iter().map(|tasks| tasks.active.len()).sum::<usize>(),
            "the target assignment makes a task active on two members"
        );
        for ((id, member), assignment) in self.members.iter_mut().zip(assignments) {
            if member.target != assignment {
                member.target = assignment;
                self.dirty.insert(RecordKey::TargetMember(id.clone()));
            }
        }
        debug_assert!(
            self.target_epoch <= self.epoch,
            "the assignment epoch is ahead of the group epoch"
        );
        self.target_epoch = self.epoch;
        self.dirty.insert(RecordKey::Target);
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
        let dropped = member.assigned.difference(&member.target);
        let retained = member.assigned.intersection(&member.target);
        let (assigned, revoking) = if !dropped.is_empty() && still_has(&dropped) {
            // The member keeps its epoch until it has revoked these tasks.
            (retained, dropped)
        } else {
            let free = self.free(id, &member.target.difference(&retained));
            (retained.union(&free), Tasks::default())
        };
        let Some(member) = self.members.get_mut(id) else { return false };
        let assignment_changed = member.assigned != assigned;
        let advances_epoch = revoking.is_empty() && member.epoch != target_epoch;
        if assignment_changed || advances_epoch || member.revoking != revoking {
            (member.assigned, member.revoking) = (assigned, revoking);
            // If the member must revoke more tasks, it gets a full rebalance timeout again.
            member.revocation_deadline = None;
            if advances_epoch {
                debug_assert!(member.epoch < target_epoch, "a member epoch must not decrease");
                member.set_epoch(target_epoch);
            }
            member.update_assignment_epochs();
            let id = self.members.get_key_value(id).map(|(id, _)| id.clone());
            self.dirty.extend(id.map(RecordKey::CurrentMember));
        }
        assignment_changed
    }

    /// Returns the tasks in `wanted` that no other member blocks. A task can be active on only one
    /// member, and a process can hold a task in only one role.
    fn free(&self, id: &str, wanted: &Tasks) -> Tasks {
        let process = self.members.get(id).map_or("", |member| &member.profile.process_id);
        let mut blocked: BTreeSet<&Task> = BTreeSet::new();
        let mut held_by_process: BTreeSet<&Task> = BTreeSet::new();
        for (_, other) in self.members.iter().filter(|(other, _)| ***other != *id) {
            for held in [&other.assigned, &other.revoking] {
                blocked.extend(common(&wanted.active, &held.active));
                if other.profile.process_id == process {
                    for role in wanted.roles() {
                        held_by_process.extend(held.roles().iter().flat_map(|it| common(role, it)));
                    }
                }
            }
        }
        let free = |tasks: &TaskSet, as_active: bool| -> TaskSet {
            let is_blocked =
                |task| held_by_process.contains(task) || as_active && blocked.contains(task);
            tasks.iter().filter(|task| !is_blocked(*task)).cloned().collect()
        };
        let [active, standby, warmup] = wanted.roles();
        Tasks::of([free(active, true), free(standby, false), free(warmup, false)])
    }

    /// Starts or clears the member's revocation timeout. Returns the deadline, if any.
    pub(super) fn update_revocation_deadline(&mut self, now: Now, id: &str) -> Option<Nanos> {
        let member = self.members.get_mut(id)?;
        if member.revoking.is_empty() {
            member.revocation_deadline = None;
        } else {
            let until = now.at + member.profile.rebalance_timeout;
            member.revocation_deadline.get_or_insert(until);
        }
        member.revocation_deadline
    }
}

/// Iterates over the tasks that are in both sets, with one lookup for each task of the smaller set.
fn common<'a>(one: &'a TaskSet, other: &'a TaskSet) -> impl Iterator<Item = &'a Task> {
    let (smaller, larger) = if one.len() < other.len() { (one, other) } else { (other, one) };
    smaller.iter().filter(move |task| larger.contains(*task))
}
