//! Kafka's `simple` share group assignor. Every partition is assigned, to several members if there
//! are more members than partitions.

use std::collections::BTreeSet;
use std::rc::Rc;

use protocol::TopicPartition;

use super::super::subscribers::{SUBSCRIPTIONS_TOO_COSTLY, Subscribers, TopicGroup, TopicNames};
use super::{GroupError, Member, Partitions, ShareGroup, TopicCatalog, partitions_of};

impl ShareGroup {
    /// Checks that the subscriptions cost at most `max` if member `id` changes its topics.
    pub(super) fn check_cost(
        &self,
        id: &str,
        names: &TopicNames,
        max: usize,
    ) -> Result<(), GroupError> {
        if self.members.get(id).is_some_and(|member| member.topic_names == *names) {
            return Ok(());
        }
        let others = self.members.iter().filter(|(other, _)| ***other != *id);
        let lists = others.map(|(_, member)| &member.topic_names).chain([names]);
        // A group that is above the limit already still accepts a subscription that it has.
        let current = || self.members.values().map(|member| &member.topic_names);
        let is_tolerated = || {
            current().any(|it| it == names)
                && Subscribers::new(current().map(|it| [&it[..], &[]])).cost_exceeds(max)
        };
        match Subscribers::new(lists.map(|it| [&it[..], &[]])).cost_exceeds(max) && !is_tolerated()
        {
            true => Err(SUBSCRIPTIONS_TOO_COSTLY),
            false => Ok(()),
        }
    }

    /// Recomputes the assignment, and increments the group epoch if it changed.
    pub(super) fn rebalance(&mut self, topics: &dyn TopicCatalog) {
        self.metadata_version = self.added_partitions(topics).is_empty().then(|| topics.version());
        let mut members: Vec<&mut Member> = self.members.values_mut().collect();
        members.sort_by_key(|member| member.joined);
        let subscribers = Subscribers::new(members.iter().map(|it| [&it.topic_names[..], &[]]));
        let mut assignments = vec![Partitions::new(); members.len()];
        let mut new_names: BTreeSet<Rc<str>> = BTreeSet::new();
        for TopicGroup { members, names } in subscribers.topic_groups() {
            let mut partitions = Vec::new();
            for name in names {
                let Some((id, count)) = topics.find(name) else { continue };
                let (_, initialized) = self.initialized_topics.entry(id).or_insert_with(|| {
                    let name: Rc<str> = Rc::from(name);
                    new_names.insert(Rc::clone(&name));
                    (name, count)
                });
                // A member must not fetch from an added partition before its start offset is
                // written, or the leader would apply `share.auto.offset.reset`.
                partitions.extend(partitions_of(id, 0..count.min(*initialized)));
            }
            distribute(&partitions, &members, &mut assignments);
        }
        let mut changed = members.is_empty();
        for (member, assignment) in members.into_iter().zip(assignments) {
            changed |= member.assigned != assignment || member.epoch == 0;
            member.assigned = assignment;
        }
        self.epoch += i32::from(changed);
        if !new_names.is_empty() {
            // A deleted topic of the same name would stay in the group's record for ever. One that
            // was restored under another name must stay.
            self.initialized_topics
                .retain(|id, (name, _)| !new_names.contains(name) || topics.name(*id).is_some());
            self.dirty = true;
        }
    }
}

/// Assigns `partitions` to `members`. If the division is uneven, earlier members get more.
pub(super) fn distribute(
    partitions: &[TopicPartition],
    members: &[usize],
    assignments: &mut [Partitions],
) {
    // Assign each partition often enough that every member gets at least one.
    let repeats = members.len().div_ceil(partitions.len().max(1));
    let slots = partitions.iter().cycle().take(repeats * partitions.len());
    for (partition, member) in slots.zip(members.iter().cycle()) {
        assignments[*member].insert(*partition);
    }
}
