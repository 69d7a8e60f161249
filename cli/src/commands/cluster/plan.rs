//! Which replicas to move so that brokers carry alike: pure, so that a plan can be shown before anything moves.

use std::collections::{BTreeMap, BTreeSet};

use client::{Broker, Place};

#[cfg(test)]
mod tests;

/// A partition and who holds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Held {
    pub(super) place: Place,
    /// The preferred leader first.
    pub(super) replicas: Vec<i32>,
    pub(super) bytes: u64,
}

/// A partition that is to be held by others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Move {
    pub(super) held: Held,
    pub(super) to: Vec<i32>,
}

impl Move {
    /// Bytes that new replicas copy.
    pub(super) fn copied_bytes(&self) -> u64 {
        let new = self.to.iter().filter(|broker| !self.held.replicas.contains(broker)).count();
        self.held.bytes * new as u64
    }
}

/// What a broker carries while the plan is made.
#[derive(Debug, Default, Clone, Copy)]
struct Load {
    replicas: usize,
    bytes: u64,
}

struct Planner<'a> {
    loads: BTreeMap<i32, Load>,
    racks: BTreeMap<i32, Option<&'a str>>,
    target: Vec<Held>,
}

/// The moves after which no broker in `draining` holds anything, every partition has `factor` replicas if that is given, and
/// the other brokers hold as many replicas as each other, give or take one. Replicas stay in different racks where they can.
///
/// # Errors
/// There are too few brokers.
pub(super) fn plan(
    partitions: &[Held],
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
    for held in partitions {
        for load in held.replicas.iter().copied() {
            planner.add(load, held.bytes);
        }
    }
    if let Some(factor) = factor {
        planner.resize(factor, draining)?;
    }
    planner.empty(draining)?;
    planner.level();
    let moved =
        partitions.iter().zip(planner.target).filter(|(held, to)| held.replicas != to.replicas);
    Ok(moved.map(|(held, to)| Move { held: held.clone(), to: to.replicas }).collect())
}

impl Planner<'_> {
    /// Counts a replica; brokers that are going or gone do not matter.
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

    /// How many replicas, without the one in `slot`, stand in the rack of `broker`.
    fn neighbours(&self, held: &Held, slot: usize, broker: i32) -> usize {
        let Some(Some(rack)) = self.racks.get(&broker) else { return 0 };
        let others = held.replicas.iter().enumerate().filter(|(at, _)| *at != slot);
        others.filter(|(_, other)| self.racks.get(other) == Some(&Some(rack))).count()
    }

    /// Puts another broker in the place of a replica: its share of leaderships goes with it.
    fn replace(&mut self, partition: usize, slot: usize, to: i32) {
        let bytes = self.target[partition].bytes;
        let from = std::mem::replace(&mut self.target[partition].replicas[slot], to);
        self.remove(from, bytes);
        self.add(to, bytes);
    }

    /// Gives every partition this many replicas.
    fn resize(&mut self, factor: usize, draining: &BTreeSet<i32>) -> Result<(), String> {
        let most = self.loads.len();
        if factor == 0 || factor > most {
            return Err(format!("{factor} replicas: there are {most} brokers to hold them"));
        }
        for at in 0..self.target.len() {
            while self.target[at].replicas.len() > factor {
                let held = &self.target[at];
                // What is to be emptied goes first, then what the fullest broker has. Who leads stays.
                let may_go = held.replicas.iter().enumerate();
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
                let held = &self.target[at];
                let free = self.loads.iter().filter(|(id, _)| !held.replicas.contains(id));
                let slot = held.replicas.len();
                let least = free.min_by_key(|(id, load)| {
                    (self.neighbours(held, slot, **id), load.replicas, load.bytes)
                });
                let Some((&to, _)) = least else { break };
                let bytes = held.bytes;
                self.target[at].replicas.push(to);
                self.add(to, bytes);
            }
        }
        Ok(())
    }

    fn empty(&mut self, draining: &BTreeSet<i32>) -> Result<(), String> {
        for partition in 0..self.target.len() {
            for slot in 0..self.target[partition].replicas.len() {
                let held = &self.target[partition];
                if !draining.contains(&held.replicas[slot]) {
                    continue;
                }
                let free = self.loads.iter().filter(|(id, _)| !held.replicas.contains(id));
                let least = free.min_by_key(|(id, load)| {
                    (self.neighbours(held, slot, **id), load.replicas, load.bytes)
                });
                let Some((&to, _)) = least else {
                    let ((topic, index), count) = (&held.place, held.replicas.len());
                    return Err(format!(
                        "partition {index} of topic {topic:?} has {count} replicas, and too few brokers stay to hold them"
                    ));
                };
                self.replace(partition, slot, to);
            }
        }
        Ok(())
    }

    /// Moves one replica after the other from brokers that have more to those that have fewer.
    fn level(&mut self) {
        while let Some((at, slot, to)) = self.next_move() {
            self.replace(at, slot, to);
        }
    }

    /// A partition, the place among its replicas, and who takes it: between the two brokers that are furthest apart and
    /// have a replica that can go.
    fn next_move(&self) -> Option<(usize, usize, i32)> {
        let mut brokers: Vec<(Load, i32)> =
            self.loads.iter().map(|(id, load)| (*load, *id)).collect();
        brokers.sort_by_key(|(load, id)| (load.replicas, load.bytes, *id));
        for (most, from) in brokers.iter().rev() {
            for (fewest, to) in brokers.iter().take_while(|(it, _)| it.replicas + 1 < most.replicas)
            {
                // The one that brings the two closest in bytes as well.
                let wanted = most.bytes.saturating_sub(fewest.bytes) / 2;
                let fitting = self.target.iter().enumerate().filter_map(|(at, held)| {
                    let slot = held.replicas.iter().position(|broker| broker == from)?;
                    let crowds =
                        self.neighbours(held, slot, *to) > self.neighbours(held, slot, *from);
                    (!held.replicas.contains(to) && !crowds).then_some((at, slot, held.bytes))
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
