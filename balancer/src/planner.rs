//! The assignment during planning, and the load that it puts on each broker.

use std::collections::{BTreeMap, BTreeSet};

use crate::schedule::BROKER_COST_MAX;
use crate::{Broker, Cluster, Goal, Mobility, Move, Partition, Stall, State};

/// The share up to which moves fill a disk.
const USED_MAX: f64 = 0.75;
/// The same limit for the use that is expected in an hour.
const PROJECTED_MAX: f64 = 0.85;
/// Disks whose used shares differ by less count as equally full.
pub(crate) const USED_MARGIN: f64 = 0.002;

/// A broker with the sums over its planned replicas.
#[derive(Debug, Clone, Default)]
pub(crate) struct Load {
    pub(crate) broker: Broker,
    /// Its share of the data is proportional to this.
    pub(crate) weight: f64,
    pub(crate) bytes: f64,
    pub(crate) growth: f64,
    pub(crate) replicas: f64,
    pub(crate) traffic: f64,
    pub(crate) leaders: f64,
    /// How many of `replicas`, and of `leaders`, are pinned.
    pub(crate) pinned: [f64; 2],
    /// The size of the replicas that are moving away, and still use its disk.
    pub(crate) outgoing: f64,
    /// The size of the replicas that it has yet to copy.
    pub(crate) incoming: f64,
}

impl Load {
    pub(crate) fn can_receive(&self) -> bool {
        matches!(self.broker.state, State::Active | State::Restarted)
    }

    pub(crate) fn has_disk_for(&self, partition: &Partition) -> bool {
        self.broker.replica_bytes_max.is_none_or(|it| partition.bytes <= it)
    }

    /// The used share of the disk with `more` bytes; 0 if the capacity is unknown.
    pub(crate) fn used(&self, more: f64) -> f64 {
        match self.broker.capacity_bytes {
            0 => 0.0,
            capacity => (self.broker.other_bytes as f64 + self.bytes + more) / capacity as f64,
        }
    }

    /// The current or the expected use as a multiple of its limit, whichever is higher, with
    /// additional `bytes` and `growth`.
    pub(crate) fn pressure(&self, bytes: f64, growth: f64) -> f64 {
        (self.used(bytes) / USED_MAX).max(self.used(bytes + self.growth + growth) / PROJECTED_MAX)
    }

    /// By how much the current or the expected use exceeds its limit.
    pub(crate) fn excess_bytes(&self) -> u64 {
        let share = (self.used(0.0) - USED_MAX).max(self.used(self.growth) - PROJECTED_MAX);
        (share * self.broker.capacity_bytes as f64) as u64
    }

    /// Whether the disk stays within its limits with a replica of `source`, or at least does not
    /// become fuller than that of `source`.
    pub(crate) fn has_space(&self, partition: &Partition, source: &Self) -> bool {
        let (bytes, growth) = (partition.bytes as f64, partition.growth as f64);
        let now = USED_MAX.max(source.used(-bytes) + USED_MARGIN);
        let later = PROJECTED_MAX.max(source.used(source.growth) + USED_MARGIN);
        self.has_disk_for(partition)
            && self.used(self.outgoing + bytes) <= now
            && self.used(bytes + self.growth + growth) <= later
    }

    /// [`Self::pressure`] with another replica, before any outgoing move has completed.
    pub(crate) fn pressure_with(&self, partition: &Partition) -> f64 {
        self.pressure(self.outgoing + partition.bytes as f64, partition.growth as f64)
    }
}

#[derive(Clone)]
pub(crate) struct Planner {
    pub(crate) loads: BTreeMap<i32, Load>,
    pub(crate) partitions: Vec<Partition>,
    /// Each move assumes that the earlier moves of its partition have completed.
    pub(crate) moves: Vec<Move>,
    pub(crate) stalls: BTreeSet<Stall>,
    pub(crate) local_rebuilds: Vec<(usize, i32)>,
    /// The most moves to plan for the data, and for the leaders.
    pub(crate) steps_max: usize,
    mean_bytes: f64,
}

impl Planner {
    pub(crate) fn new(Cluster { brokers, partitions }: Cluster, steps_max: usize) -> Self {
        let known = brokers.iter().map(|it| it.capacity_bytes as f64).filter(|it| *it > 0.0);
        let mean = known.clone().sum::<f64>() / known.count().max(1) as f64;
        let load = |broker: Broker| {
            let weight =
                if broker.capacity_bytes == 0 { 1.0 } else { broker.capacity_bytes as f64 / mean };
            (broker.id, Load { broker, weight, ..Load::default() })
        };
        let bytes: f64 = partitions.iter().map(|it| it.bytes as f64).sum();
        let mut planner = Self {
            loads: brokers.into_iter().map(load).collect(),
            mean_bytes: (bytes / partitions.len().max(1) as f64).max(1.0),
            partitions,
            moves: Vec::new(),
            stalls: BTreeSet::new(),
            local_rebuilds: Vec::new(),
            steps_max,
        };
        (0..planner.partitions.len()).for_each(|index| planner.count(index, 1.0));
        planner
    }

    /// Adds a partition to the loads of its brokers, or subtracts it if `sign` is -1.
    fn count(&mut self, index: usize, sign: f64) {
        let partition = &self.partitions[index];
        for (position, &id) in partition.replicas.iter().chain(&partition.removing).enumerate() {
            let load = self.loads.entry(id).or_insert_with(|| {
                let broker = Broker { id, state: State::Lost, ..Broker::default() };
                Load { broker, weight: 1.0, ..Load::default() }
            });
            if partition.offline.contains(&id) {
                continue;
            }
            if position >= partition.replicas.len() {
                load.outgoing += sign * partition.bytes as f64;
                continue;
            }
            load.bytes += sign * partition.bytes as f64;
            load.growth += sign * partition.growth as f64;
            if partition.adding.contains(&id) {
                load.incoming += sign * partition.bytes as f64;
            }
            load.replicas += sign;
            let pinned = if partition.mobility == Mobility::Pinned { sign } else { 0.0 };
            load.pinned[0] += pinned;
            if position == 0 {
                load.traffic += sign * partition.traffic as f64;
                load.leaders += sign;
                load.pinned[1] += pinned;
            }
        }
    }

    /// Changes a partition and updates the loads.
    pub(crate) fn update(&mut self, index: usize, change: impl FnOnce(&mut Partition)) {
        self.count(index, -1.0);
        change(&mut self.partitions[index]);
        self.count(index, 1.0);
    }

    /// Puts `to` in the position of `from`, so a preferred leadership moves with its replica.
    pub(crate) fn replace(&mut self, index: usize, from: i32, to: i32) {
        self.update(index, |partition| {
            debug_assert!(partition.replicas.contains(&from) && !partition.replicas.contains(&to));
            partition.replicas.iter_mut().filter(|it| **it == from).for_each(|it| *it = to);
            partition.removing.push(from);
            partition.adding.push(to);
            partition.recent.extend([from, to]);
        });
    }

    /// Adds the partition's changes since its previous move to the plan.
    pub(crate) fn add_move(&mut self, partition: usize, goal: Goal, reason: String) {
        let target = self.partitions[partition].replicas.clone();
        self.moves.push(Move { partition, target, goal, reason });
    }

    pub(crate) fn stall(&mut self, goal: Goal, reason: String) {
        self.stalls.insert(Stall { goal, reason });
    }

    pub(crate) fn state(&self, broker: i32) -> State {
        self.loads[&broker].broker.state
    }

    /// The number of replicas in the rack of `broker`, without the one on `except`.
    pub(crate) fn in_rack(&self, index: usize, except: Option<i32>, broker: i32) -> usize {
        let rack = &self.loads[&broker].broker.rack;
        if rack.is_none() {
            return 0;
        }
        let others = self.partitions[index].replicas.iter().filter(|it| Some(**it) != except);
        others.filter(|it| self.loads[it].broker.rack == *rack).count()
    }

    pub(crate) fn keeps_rack_spread(&self, index: usize, from: i32, to: i32) -> bool {
        self.in_rack(index, Some(from), to) <= self.in_rack(index, Some(from), from)
    }

    /// The best of the accepted brokers for a replica that replaces the one on `from`, if any.
    pub(crate) fn destination(
        &self,
        index: usize,
        from: Option<i32>,
        accepts: impl Fn(&Load) -> bool,
    ) -> Option<i32> {
        let partition = &self.partitions[index];
        let cost = |load: &Load| {
            let id = load.broker.id;
            // How much the replica adds to the squared deviations of the counts and of the bytes.
            let added =
                load.replicas + load.bytes * partition.bytes as f64 / self.mean_bytes.powi(2);
            let is_tight = load.pressure_with(partition) > 1.0;
            // Floats that are not negative have the order of their bits.
            let added = (added.abs() / load.weight).to_bits();
            // A rebuild uses all brokers at once, instead of waiting for the emptiest one.
            let is_rebuild = from.is_some_and(|it| self.state(it) == State::Lost);
            let queue = if is_rebuild { load.incoming as u64 / BROKER_COST_MAX } else { 0 };
            (self.in_rack(index, from, id), partition.recent.contains(&id), is_tight, queue, added)
        };
        let free = self
            .loads
            .values()
            .filter(|it| it.can_receive() && !partition.replicas.contains(&it.broker.id));
        free.filter(|it| accepts(it)).min_by_key(|it| cost(it)).map(|it| it.broker.id)
    }
}
