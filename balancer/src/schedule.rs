//! Decides which goals are active, and which of the planned moves start now.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::planner::Planner;
use crate::{Cluster, Goal, Mobility, Move, Partition, Stall, State};

/// The defaults of [`Settings::min_bytes`] and [`Settings::min_traffic`].
pub(crate) const MIN_BYTES: u64 = 1 << 30;
pub(crate) const MIN_TRAFFIC: u64 = 1_000_000;
/// The most moves to plan ahead for one goal.
const STEPS_MAX: usize = 2_000;
/// The most leader changes in one round.
const LEADER_MOVES_MAX: usize = 100;
/// A copy counts as its size within this range, in bytes.
const COPY_COST: [u64; 2] = [16 << 20, 256 << 20];
/// What a broker may receive at a time, and what it may send: 2 large replicas or 32 small ones.
pub(crate) const BROKER_COST_MAX: u64 = 2 * COPY_COST[1];

/// The parameters of [`Balancer::step`].
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    /// Whether [`Goal::Data`] and [`Goal::Leaders`] apply.
    pub balances_data: bool,
    /// Whether [`Goal::Leaders`] applies.
    pub balances_leaders: bool,
    /// The smallest imbalance that starts [`Goal::Data`], in bytes.
    pub min_bytes: u64,
    /// The smallest imbalance that starts [`Goal::Leaders`], in bytes per second.
    pub min_traffic: u64,
    /// How long the leader traffic must be unbalanced.
    pub leader_delay: Duration,
}

/// The result of [`Balancer::step`].
#[derive(Debug, Clone, Default)]
pub struct Round {
    /// The moves to start now; at most one for each partition.
    pub moves: Vec<Move>,
    /// The offline replicas to rebuild in another directory of the same broker, as pairs of an
    /// index into [`Cluster::partitions`] and a broker id.
    pub local_rebuilds: Vec<(usize, i32)>,
    /// The number of further moves that are planned.
    pub queued_moves: usize,
    /// The bytes that those moves will copy.
    pub queued_bytes: u64,
    /// What keeps goals from being reached.
    pub stalls: Vec<Stall>,
}

/// The goals that have started. They continue until the imbalance is well below the threshold that
/// started them, so that noise around a threshold causes no stream of moves.
#[derive(Debug, Clone, Default)]
pub struct Balancer {
    filling: BTreeSet<i32>,
    moves_data: bool,
    moves_leaders: bool,
    leaders_unbalanced_since: Option<Duration>,
    /// When a trial plan for a goal was last useless, and the numbers of active brokers and of
    /// movable partitions then. In a large cluster, a trial takes seconds.
    trials: BTreeMap<Goal, (Duration, [usize; 2])>,
}

impl Balancer {
    /// Continues [`Goal::Data`], of which a previous controller has left moves in progress.
    pub fn resume_data(&mut self) {
        self.moves_data = true;
    }

    /// Plans all goals. `now` is a monotonic time.
    pub fn step(&mut self, cluster: &Cluster, settings: &Settings, now: Duration) -> Round {
        let mut planner = Planner::new(cluster.clone(), STEPS_MAX);
        planner.rebuild();
        planner.relieve_disks(&mut self.filling);
        planner.spread_over_racks();
        if settings.balances_data {
            self.balance(&mut planner, settings, now);
        }
        planner.local_rebuilds.truncate(STEPS_MAX);
        Round {
            local_rebuilds: planner.local_rebuilds,
            stalls: planner.stalls.into_iter().collect(),
            ..limit(cluster, planner.moves)
        }
    }

    fn balance(&mut self, planner: &mut Planner, settings: &Settings, now: Duration) {
        let is_copying = planner.partitions.iter().any(|it| it.goal.is_some());
        // A goal that finds no move now may find one when the cluster is complete again.
        let is_unsettled = is_copying
            || planner.has_absent_broker()
            || planner.partitions.iter().any(|it| it.mobility == Mobility::Degraded);
        let sizes = [
            planner.loads.values().filter(|it| it.broker.state == State::Active).count(),
            planner.partitions.iter().filter(|it| it.mobility == Mobility::Free).count(),
        ];
        let mut should_start = |planner: &Planner, goal, threshold| {
            if self
                .trials
                .get(&goal)
                .is_some_and(|(at, then)| *then == sizes && now < *at + settings.leader_delay)
            {
                return false;
            }
            let is_useful = planner.is_worth_starting(goal, threshold);
            self.trials.extend((!is_useful).then_some((goal, (now, sizes))));
            is_useful
        };
        let mut run =
            |planner: &mut Planner, goal, threshold, is_active: &mut bool, is_due: bool| {
                let imbalance = planner.imbalance(goal, threshold).filter(|_| is_due);
                let has_moves = (*is_active
                    || imbalance.is_some() && should_start(planner, goal, threshold))
                    && planner.spread(goal, threshold) > 0;
                *is_active = has_moves || *is_active && is_unsettled;
                if let Some(imbalance) = imbalance.filter(|_| !has_moves) {
                    planner.stall(
                        goal,
                        format!("{imbalance}, and the permitted moves would hardly improve that"),
                    );
                }
            };
        run(planner, Goal::Data, settings.min_bytes, &mut self.moves_data, true);
        if is_copying || !planner.moves.is_empty() {
            // Leaderships move with their replicas, so they are balanced afterwards.
            self.moves_leaders = true;
        } else if settings.balances_leaders {
            let imbalance = planner.imbalance(Goal::Leaders, settings.min_traffic);
            let since = imbalance.and(self.leaders_unbalanced_since.or(Some(now)));
            self.leaders_unbalanced_since = since;
            let is_due = since.is_some_and(|it| now >= it + settings.leader_delay);
            run(planner, Goal::Leaders, settings.min_traffic, &mut self.moves_leaders, is_due);
        }
    }
}

/// Selects the moves that fit beside the balancer's copies of the same or a higher priority.
fn limit(Cluster { brokers, partitions }: &Cluster, planned: Vec<Move>) -> Round {
    // The keys are a broker and whether it is the sender.
    let costs = |it: &Partition, added: &[i32]| {
        let cost = it.bytes.clamp(COPY_COST[0], COPY_COST[1]);
        let ends = added.iter().flat_map(|to| [(Some(*to), false), (it.leader, true)]);
        Vec::from_iter(ends.map(|key| (key, cost)))
    };
    let mut used = BTreeMap::<_, [u64; Goal::ALL.len()]>::new();
    let is_up = |id: &i32| {
        brokers.iter().any(|it| it.id == *id && !matches!(it.state, State::Down | State::Lost))
    };
    for (it, goal) in partitions.iter().filter_map(|it| Some((it, it.goal?))) {
        for (key, cost) in costs(it, &Vec::from_iter(it.adding.iter().copied().filter(is_up))) {
            used.entry(key).or_default()[goal as usize] += cost;
        }
    }
    let (mut round, mut seen) = (Round::default(), BTreeSet::new());
    for next in planned {
        let partition = &partitions[next.partition];
        let added = Vec::from_iter(
            next.target.iter().copied().filter(|it| !partition.replicas.contains(it)),
        );
        let costs = costs(partition, &added);
        // A rebuild extends the move in progress, or replaces its lost destination.
        let is_idle = partition.goal.is_none() || next.goal == Goal::Rebuild;
        let taken = |key| used.get(key).map_or(0, |it| it[..=next.goal as usize].iter().sum());
        let fits = match next.goal {
            Goal::Leaders => round.moves.len() < LEADER_MOVES_MAX,
            _ => costs.iter().all(|(key, cost)| taken(key) + cost <= BROKER_COST_MAX),
        };
        if seen.insert(next.partition) && is_idle && fits {
            costs
                .into_iter()
                .for_each(|(key, cost)| used.entry(key).or_default()[next.goal as usize] += cost);
            round.moves.push(next);
        } else {
            round.queued_moves += 1;
            round.queued_bytes += if added.is_empty() { 0 } else { partition.bytes };
        }
    }
    round
}
