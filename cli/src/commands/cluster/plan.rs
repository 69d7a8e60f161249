//! Computes the replica moves that balance the brokers. Performs no I/O, so a plan can be shown
//! before it runs.

use std::collections::{BTreeMap, BTreeSet};

use client::{Broker, NamedPartition};

#[cfg(test)]
mod tests;

/// A partition with its replica assignment and size.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Assignment {
    pub(super) partition: NamedPartition,
    /// Broker ids, with the preferred leader first.
    pub(super) replicas: Vec<i32>,
    pub(super) bytes: u64,
}

/// A planned change to one partition's replica assignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Move {
    pub(super) current: Assignment,
    pub(super) to: Vec<i32>,
}

impl Move {
    /// Returns the total number of bytes that the new replicas must copy.
    pub(super) fn copied_bytes(&self) -> u64 {
        let new = self.to.iter().filter(|broker| !self.current.replicas.contains(broker)).count();
        self.current.bytes * new as u64
    }
}

/// The load of one broker during planning.
#[derive(Debug, Default, Clone, Copy)]
struct Load {
    replicas: usize,
    bytes: u64,
}

struct Planner<'a> {
    loads: BTreeMap<i32, Load>,
    racks: BTreeMap<i32, Option<&'a str>>,
    target: Vec<Assignment>,
}

/// Returns the moves that empty the brokers in `draining`, give every partition `factor` replicas
/// (if set), and even out the replica counts of the other brokers to within one. Replicas are kept
/// in different racks where possible.
///
/// # Errors
/// Fails if `factor` is 0 or too few brokers remain to hold the replicas.
pub(super) fn plan(
    partitions: &[Assignment],
    brokers: &[Broker],
    draining: &BTreeSet<i32>,
    factor: Option<usize>,
) -> Result<Vec<Move>, String> {
    let staying = brokers.iter().filter(|broker| !draining.contains(&broker.id));
    let racks =
        staying.map(|broker| (broker.id, broker.rack.as_deref())).collect::<BTreeMap<_, _>>();
    let mut planner = Planner {
        loads: racks.keys().map(|id| (*id, Load::default())).collect(),
        racks,
        target: partitions.to_vec(),
    };
    for assignment in partitions {
        for load in assignment.replicas.iter().copied() {
            planner.add(load, assignment.bytes);
        }
    }
    if let Some(factor) = factor {
        planner.resize(factor, draining)?;
    }
    planner.drain(draining)?;
    planner.balance();
    let moved = partitions
        .iter()
        .zip(planner.target)
        .filter(|(assignment, to)| assignment.replicas != to.replicas);
    Ok(moved
        .map(|(assignment, to)| Move { current: assignment.clone(), to: to.replicas })
        .collect())
}

impl Planner<'_> {
    /// Adds a replica to the load of `broker`. Draining and offline brokers are not tracked.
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
    fn replicas_in_same_rack(&self, assignment: &Assignment, slot: usize, broker: i32) -> usize {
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

    /// Adds or removes replicas until every partition has `factor` of them.
    fn resize(&mut self, factor: usize, draining: &BTreeSet<i32>) -> Result<(), String> {
        let most = self.loads.len();
        if factor == 0 || factor > most {
            return Err(format!(
                "replication factor {factor} must be between 1 and the number of available brokers ({most})"
            ));
        }
        for at in 0..self.target.len() {
            while self.target[at].replicas.len() > factor {
                let assignment = &self.target[at];
                // Remove replicas on draining brokers first, then those on the most loaded broker.
                // Keep the preferred leader unless its broker is draining.
                let may_go = assignment.replicas.iter().enumerate();
                let may_go = may_go.filter(|(slot, id)| *slot > 0 || draining.contains(id));
                let least_wanted = may_go.max_by_key(|(_, id)| {
                    let load = self.loads.get(id).map(|load| (load.replicas, load.bytes));
                    (draining.contains(id), load)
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
                        "partition {index} of topic {topic:?} has {count} replicas, but too few brokers remain to hold them"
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
