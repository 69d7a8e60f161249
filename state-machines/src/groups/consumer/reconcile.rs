//! Computes the target assignment and reconciles members towards it, so that no partition ever has
//! two owners.

use std::collections::BTreeMap;
use std::rc::Rc;

use runtime::Nanos;

use super::super::subscribers::Subscribers;
use super::assign::{self, Assignor, Subscriber};
use super::member::{Member, MemberState};
use super::{ConsumerGroup, Now, Partitions, TopicCatalog};

impl ConsumerGroup {
    /// Returns the assignor that most members selected, or the broker's default if none selected
    /// one.
    pub(super) fn assignor(&self) -> Assignor {
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for name in self.members.values().filter_map(|member| member.assignor.as_deref()) {
            *votes.entry(name).or_default() += 1;
        }
        let best = votes.into_iter().max_by_key(|(_, count)| *count);
        best.and_then(|(name, _)| Assignor::new(name))
            .or_else(|| self.config.assignors.first().copied())
            .unwrap_or(Assignor::Uniform)
    }

    /// Computes the target assignment for the current group epoch.
    pub(super) fn assign(&mut self, topics: &dyn TopicCatalog) {
        let subscriptions = self.members.values().map(|member| self.subscription_of(member));
        let groups = Subscribers::new(subscriptions).topic_groups();
        let subscribers = self.members.iter().map(|(id, member)| Subscriber {
            order: member.instance_id.as_deref().unwrap_or(id),
            previous: &member.target,
        });
        let subscribers: Vec<Subscriber<'_>> = subscribers.collect();
        let assignments =
            assign::assign(self.assignor(), &subscribers, groups, |it| topics.find(it));
        drop(subscribers);
        debug_assert_eq!(assignments.len(), self.members.len(), "each member needs an assignment");
        debug_assert_eq!(
            assignments.iter().flatten().copied().collect::<Partitions>().len(),
            assignments.iter().map(Partitions::len).sum::<usize>(),
            "the target assignment gives a partition to two members"
        );
        for ((id, member), assignment) in self.members.iter_mut().zip(assignments) {
            if member.target != assignment {
                member.target = assignment;
                self.dirty.member(id).target = true;
            }
        }
        debug_assert!(
            self.target_epoch <= self.epoch,
            "the assignment epoch is ahead of the group epoch"
        );
        self.target_epoch = self.epoch;
        self.dirty.target = true;
    }

    /// Moves a member as far towards its target assignment as currently possible. Returns whether
    /// its assigned partitions changed.
    pub(super) fn reconcile(&mut self, id: &Rc<str>, owned: Option<&Partitions>) -> bool {
        let target_epoch = self.target_epoch;
        let Some(member) = self.members.get_mut(id) else { return false };
        match member.state {
            MemberState::Stable if member.epoch == target_epoch => return false,
            MemberState::Revoking if still_owns(owned, &member.revoking) => return false,
            MemberState::Stable | MemberState::Revoking | MemberState::Waiting => {}
        }
        // If the member must revoke more partitions, it gets a full rebalance timeout again.
        member.revocation_deadline = None;
        let held = |member: &Member| -> Partitions { &member.assigned | &member.revoking };
        let before = (member.epoch, member.state, member.assigned.clone(), held(member));
        let (retained, dropped): (Partitions, Partitions) =
            member.assigned.iter().partition(|partition| member.target.contains(*partition));
        if !dropped.is_empty() && still_owns(owned, &dropped) {
            // The member keeps its epoch until it has revoked these partitions.
            member.state = MemberState::Revoking;
            member.assigned = retained;
            member.revoking = dropped;
        } else {
            let is_free = |partition: &_| {
                self.owners.get(partition).is_none_or(|owner: &Rc<str>| *owner == *id)
            };
            let all = member.target.len();
            member.assigned = member.target.iter().filter(|one| is_free(one)).copied().collect();
            member.revoking = Partitions::new();
            member.state = if member.assigned.len() == all {
                MemberState::Stable
            } else {
                MemberState::Waiting
            };
            if member.epoch != target_epoch {
                debug_assert!(member.epoch < target_epoch, "a member epoch must not decrease");
                member.set_epoch(target_epoch);
            }
        }
        let (epoch, state, assigned, held_before) = before;
        let held_now = held(member);
        for partition in held_before.difference(&held_now) {
            self.owners.remove(partition);
        }
        for partition in held_now.difference(&held_before) {
            let other = self.owners.insert(*partition, Rc::clone(id));
            debug_assert_eq!(other, None, "{partition} is assigned to two members");
        }
        let assignment_changed = assigned != member.assigned;
        if assignment_changed
            || epoch != member.epoch
            || state != member.state
            || held_before != held_now
        {
            member.update_assignment_epochs();
            self.dirty.member(id).current = true;
        }
        assignment_changed
    }

    /// Starts or clears the member's revocation timeout, depending on its state. Returns the
    /// deadline, if any.
    pub(super) fn update_revocation_deadline(&mut self, now: Now, id: &str) -> Option<Nanos> {
        // Classic members have a separate deadline for rejoining.
        let member = self.members.get_mut(id).filter(|member| member.classic.is_none())?;
        if member.state == MemberState::Revoking {
            let until = now.at + member.rebalance_timeout;
            member.revocation_deadline.get_or_insert(until);
        } else {
            member.revocation_deadline = None;
        }
        member.revocation_deadline
    }
}

/// Whether the member may still own any of `any_of`. A member that reported nothing is assumed to.
fn still_owns(owned: Option<&Partitions>, any_of: &Partitions) -> bool {
    owned.is_none_or(|owned| !owned.is_disjoint(any_of))
}
