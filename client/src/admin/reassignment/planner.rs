//! Computes the replica moves that balance the brokers. Performs no I/O, so a plan can be shown
//! before it runs.

use std::collections::{BTreeMap, BTreeSet};

use inspect::cluster::BrokerStatus;
use metadata::topic_name::INTERNAL;

use super::{PlannedMove, ReassignmentGoal, ReplicaAssignment};

#[cfg(test)]
mod tests;

/// The load of one broker during planning.
#[derive(Debug, Default, Clone, Copy)]
struct Load {
    replicas: usize,
    bytes: u64,
}

struct Planner<'a> {
    /// The brokers that may receive replicas.
    loads: BTreeMap<i32, Load>,
    racks: BTreeMap<i32, Option<&'a str>>,
    up: BTreeSet<i32>,
    goal: &'a ReassignmentGoal,
    /// The planned assignments of the partitions that may move.
    target: Vec<ReplicaAssignment>,
}

/// Returns the moves that reach `goal`. Replicas are kept in different racks where possible, and
/// none moves to a broker that is down or cordoned.
///
/// # Errors
/// Fails if the replication factor is 0 or too few brokers remain to hold the replicas.
pub(super) fn plan(
    partitions: &[ReplicaAssignment],
    brokers: &[BrokerStatus],
    goal: &ReassignmentGoal,
) -> Result<Vec<PlannedMove>, String> {
    let draining: BTreeSet<i32> = goal.drain.iter().copied().collect();
    let staying = brokers.iter().filter(|broker| !draining.contains(&broker.id));
    let receiving = staying.clone().filter(|broker| broker.is_up && !broker.is_cordoned);
    let movable = partitions
        .iter()
        .filter(|it| goal.topics.is_empty() || goal.topics.contains(&it.partition.0));
    let mut planner = Planner {
        loads: receiving.map(|broker| (broker.id, Load::default())).collect(),
        racks: staying.map(|broker| (broker.id, broker.rack.as_deref())).collect(),
        up: brokers.iter().filter(|broker| broker.is_up).map(|broker| broker.id).collect(),
        goal,
        target: movable.clone().cloned().collect(),
    };
    for assignment in partitions {
        for broker in assignment.replicas.iter().copied() {
            planner.add(broker, assignment.bytes);
        }
    }
    if let Some(factor) = goal.replication_factor {
        planner.resize(factor, &draining)?;
    }
    planner.drain(&draining)?;
    if goal.balance {
        planner.balance();
    }
    let moved = movable.zip(planner.target).filter(|(from, to)| from.replicas != to.replicas);
    Ok(moved.map(|(from, to)| PlannedMove { current: from.clone(), to: to.replicas }).collect())
}

impl Planner<'_> {
    /// Adds a replica to the load of `broker`. Only receiving brokers are tracked.
    fn add(&mut self, broker: i32, bytes: u64) {
        if let Some(load) = self.loads.get_mut(&broker) {
            load.replicas += 1;
            load.bytes += bytes;
        }
    }

    fn remove(&mut self, broker: i32, bytes: u64) {
        if let Some(load) = self.loads.get_mut(&broker) {
            load.replicas -= 1;
            load.bytes -= bytes;
        }
    }

    /// Counts the partition's replicas in the same rack as `broker`, excluding the replica at index
    /// `slot`.
    fn replicas_in_same_rack(
        &self,
        assignment: &ReplicaAssignment,
        slot: usize,
        broker: i32,
    ) -> usize {
        let Some(Some(rack)) = self.racks.get(&broker) else { return 0 };
        let others = assignment.replicas.iter().enumerate().filter(|(at, _)| *at != slot);
        others.filter(|(_, other)| self.racks.get(other) == Some(&Some(rack))).count()
    }

    /// Moves the replica at index `slot` to broker `to`. The index is kept, so preferred leadership
    /// moves too.
    fn replace(&mut self, partition: usize, slot: usize, to: i32) {
        let bytes = self.target[partition].bytes;
        let from = std::mem::replace(&mut self.target[partition].replicas[slot], to);
        self.remove(from, bytes);
        self.add(to, bytes);
    }

    /// Returns the number of replicas that a partition gets when the goal is `factor`. Internal
    /// topics that the goal does not name lose a replica only if no broker can take it.
    fn factor_of(&self, assignment: &ReplicaAssignment, factor: usize) -> usize {
        if !self.goal.topics.is_empty() || !INTERNAL.contains(&assignment.partition.0.as_str()) {
            return factor;
        }
        let kept = assignment.replicas.iter().filter(|id| !self.goal.drain.contains(id)).count();
        let free = self.loads.keys().filter(|id| !assignment.replicas.contains(id)).count();
        factor.max(assignment.replicas.len().min(kept + free))
    }

    /// Adds or removes replicas until every partition has `factor` of them.
    fn resize(&mut self, factor: usize, draining: &BTreeSet<i32>) -> Result<(), String> {
        let most = self.loads.len();
        if factor == 0 || factor > most {
            return Err(format!(
                "replication factor {factor} must be between 1 and the number of available brokers ({most})"
            ));
        }
        for at in 0..self.target.len() {
            let factor = self.factor_of(&self.target[at], factor);
            while self.target[at].replicas.len() > factor {
                let assignment = &self.target[at];
                // Remove replicas on draining brokers, then on down, then on cordoned ones, then
                // in the rack with the most replicas, then on the most loaded broker. Keep the
                // preferred leader if its broker is available.
                let may_go = assignment.replicas.iter().enumerate();
                let may_go = may_go.filter(|(slot, id)| *slot > 0 || !self.loads.contains_key(id));
                let least_wanted = may_go.max_by_key(|(slot, id)| {
                    let in_rack = self.replicas_in_same_rack(assignment, *slot, **id);
                    let load = self.loads.get(id).map(|load| (load.replicas, load.bytes));
                    (draining.contains(id), !self.up.contains(id), load.is_none(), in_rack, load)
                });
                let Some((slot, _)) = least_wanted else { break };
                let (gone, bytes) = (self.target[at].replicas.remove(slot), self.target[at].bytes);
                self.remove(gone, bytes);
            }
            while self.target[at].replicas.len() < factor {
                let assignment = &self.target[at];
                let free = self.loads.iter().filter(|(id, _)| !assignment.replicas.contains(id));
                let slot = assignment.replicas.len();
                let least = free.min_by_key(|(id, load)| {
                    (self.replicas_in_same_rack(assignment, slot, **id), load.replicas, load.bytes)
                });
                let Some((&to, _)) = least else { break };
                let bytes = assignment.bytes;
                self.target[at].replicas.push(to);
                self.add(to, bytes);
            }
        }
        Ok(())
    }

    fn drain(&mut self, draining: &BTreeSet<i32>) -> Result<(), String> {
        for partition in 0..self.target.len() {
            for slot in 0..self.target[partition].replicas.len() {
                let assignment = &self.target[partition];
                if !draining.contains(&assignment.replicas[slot]) {
                    continue;
                }
                let free = self.loads.iter().filter(|(id, _)| !assignment.replicas.contains(id));
                let least = free.min_by_key(|(id, load)| {
                    (self.replicas_in_same_rack(assignment, slot, **id), load.replicas, load.bytes)
                });
                let Some((&to, _)) = least else {
                    let ((topic, index), count) =
                        (&assignment.partition, assignment.replicas.len());
                    return Err(format!(
                        "partition {index} of topic {topic:?} has {count} replicas, but too few brokers remain to hold them; add a broker, or lower the replication factor"
                    ));
                };
                self.replace(partition, slot, to);
            }
        }
        Ok(())
    }

    /// Moves replicas one at a time from brokers with more replicas to brokers with fewer.
    fn balance(&mut self) {
        while let Some((at, slot, to)) = self.next_move() {
            self.replace(at, slot, to);
        }
    }

    /// Picks the next move as (partition index, replica index, destination broker), between the two
    /// brokers with the largest difference in replica count for which a replica can move.
    fn next_move(&self) -> Option<(usize, usize, i32)> {
        let mut brokers: Vec<(Load, i32)> =
            self.loads.iter().map(|(id, load)| (*load, *id)).collect();
        brokers.sort_by_key(|(load, id)| (load.replicas, load.bytes, *id));
        for (most, from) in brokers.iter().rev() {
            for (fewest, to) in brokers.iter().take_while(|(it, _)| it.replicas + 1 < most.replicas)
            {
                // Prefer the replica that best evens out the two brokers' sizes in bytes.
                let wanted = most.bytes.saturating_sub(fewest.bytes) / 2;
                let fitting = self.target.iter().enumerate().filter_map(|(at, assignment)| {
                    let slot = assignment.replicas.iter().position(|broker| broker == from)?;
                    let crowds = self.replicas_in_same_rack(assignment, slot, *to)
                        > self.replicas_in_same_rack(assignment, slot, *from);
                    (!assignment.replicas.contains(to) && !crowds).then_some((
                        at,
                        slot,
                        assignment.bytes,
                    ))
                });
                let closest = fitting.min_by_key(|(.., bytes)| bytes.abs_diff(wanted));
                if let Some((at, slot, _)) = closest {
                    return Some((at, slot, *to));
                }
            }
        }
        None
    }
}
