//! Runs the balancer on models of clusters, in which moves take a few rounds.

use std::collections::BTreeSet;
use std::time::Duration;

use super::*;

const GIB: u64 = 1 << 30;
const SETTINGS: Settings = Settings {
    balances_data: true,
    balances_leaders: true,
    min_bytes: GIB,
    min_traffic: 1_000_000,
    leader_delay: Duration::from_secs(3),
};

struct Model {
    cluster: Cluster,
    balancer: Balancer,
    random: u64,
    /// The largest error of a reported size or rate, in percent.
    noise: u64,
    rounds: u64,
    copied: u64,
    stalls: Vec<Stall>,
    /// Each partition with a broker that it has left.
    left: BTreeSet<(usize, i32)>,
}

impl Model {
    /// Broker `n` is in the rack with the `n`th character of `racks`; `-` is no rack.
    fn new(racks: &str, assignment: &[&[i32]]) -> Self {
        let broker = |(id, rack): (i32, char)| Broker {
            id,
            rack: (rack != '-').then(|| rack.into()),
            capacity_bytes: 100 * GIB,
            ..Broker::default()
        };
        let cluster = Cluster {
            brokers: (0..).zip(racks.chars()).map(broker).collect(),
            partitions: assignment.iter().map(|it| partition(it.to_vec(), GIB)).collect(),
        };
        let (balancer, stalls, left) = Default::default();
        Self { cluster, balancer, random: 0, noise: 0, rounds: 0, copied: 0, stalls, left }
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) % limit
    }

    fn step(&mut self) -> Vec<Move> {
        let mut reported = self.cluster.clone();
        for it in &mut reported.partitions {
            for value in [&mut it.bytes, &mut it.traffic] {
                *value = *value * (100 - self.noise + self.below(2 * self.noise + 1)) / 100;
            }
        }
        self.rounds += 1;
        let round = self.balancer.step(&reported, &SETTINGS, Duration::from_secs(self.rounds));
        for Move { partition, target, goal, .. } in &round.moves {
            let it = &mut self.cluster.partitions[*partition];
            assert!(
                (it.goal.is_none() || *goal == Goal::Rebuild) && target.len() == it.replicas.len()
            );
            it.goal = Some(*goal).filter(|it| *it != Goal::Leaders);
            it.adding = target.iter().copied().filter(|id| !it.replicas.contains(id)).collect();
            it.removing = it.replicas.iter().copied().filter(|id| !target.contains(id)).collect();
            assert!(it.adding.len() <= 1 || *goal == Goal::Rebuild);
            assert!(
                it.adding.iter().all(|id| !self.left.contains(&(*partition, *id))),
                "a move is undone"
            );
            self.left.extend(it.removing.iter().map(|id| (*partition, *id)));
            it.recent.extend(it.adding.iter().chain(&it.removing));
            it.has_new_leader |= *goal == Goal::Leaders;
            it.replicas.clone_from(target);
            self.copied += it.bytes * it.adding.len() as u64;
        }
        self.stalls = round.stalls;
        round.moves
    }

    /// Runs until nothing has moved for longer than the leader delay. Returns the number of moves.
    fn settle(&mut self) -> usize {
        let (mut moves, mut idle) = (0, 0);
        while idle < 5 {
            let started = self.step().len();
            (moves, idle) = (moves + started, if started == 0 { idle + 1 } else { 0 });
            for index in 0..self.cluster.partitions.len() {
                if !self.cluster.partitions[index].adding.is_empty() {
                    idle = 0;
                    if self.below(3) > 0 {
                        let it = &mut self.cluster.partitions[index];
                        it.goal = None;
                        (it.adding, it.removing, it.leader) =
                            (vec![], vec![], Some(it.replicas[0]));
                    }
                }
            }
            assert!(self.rounds < 1_000, "the balancer does not stop");
        }
        moves
    }

    /// Forgets the recent moves, and returns the bytes that are copied then.
    fn pass_an_hour(&mut self) -> u64 {
        let before = self.copied;
        self.cluster.partitions.iter_mut().for_each(|it| it.recent.clear());
        self.left.clear();
        self.settle();
        self.copied - before
    }

    fn by_broker(&self, value: impl Fn(&Partition, usize) -> u64) -> Vec<u64> {
        let mut sums = vec![0; self.cluster.brokers.len()];
        for it in &self.cluster.partitions {
            it.replicas.iter().enumerate().for_each(|(at, id)| sums[*id as usize] += value(it, at));
        }
        sums
    }

    fn counts(&self) -> Vec<u64> {
        self.by_broker(|_, _| 1)
    }

    fn set(&mut self, state: State, brokers: &[usize]) {
        brokers.iter().for_each(|it| self.cluster.brokers[*it].state = state);
    }

    #[track_caller]
    fn assert_stalled(&mut self, text: &str) {
        assert_eq!(self.settle(), 0);
        assert!(self.stalls.iter().any(|it| it.reason.contains(text)), "{:?}", self.stalls);
    }
}

fn partition(replicas: Vec<i32>, bytes: u64) -> Partition {
    let (leader, in_sync) = (Some(replicas[0]), replicas.len());
    Partition { replicas, bytes, leader, in_sync, in_sync_min: 1, ..Partition::default() }
}

/// The largest distance from the mean, relative to it, and the sum of all excesses over it.
fn deviation(values: &[u64]) -> (f64, u64) {
    let mean = values.iter().sum::<u64>() / values.len() as u64;
    let largest = values.iter().map(|it| it.abs_diff(mean)).max().unwrap();
    (largest as f64 / mean as f64, values.iter().map(|it| it.saturating_sub(mean)).sum())
}

/// A cluster with skewed partitions, to which empty brokers were added.
fn expanded(seed: u64) -> Model {
    let mut dice = Model { random: seed, ..Model::new("", &[]) };
    let (racks, old, new) = match dice.below(3) {
        0 => ("abcabcabc", 3 + 3 * dice.below(2), 3),
        _ => ("---------", 3 + dice.below(4), 1 + dice.below(3)),
    };
    let mut model =
        Model { random: seed, noise: 3, ..Model::new(&racks[..(old + new) as usize], &[]) };
    model.cluster.brokers.iter_mut().for_each(|it| it.capacity_bytes = 4_000 * GIB);
    for index in 0..(old + new) * (8 + dice.below(8)) {
        let replicas = (0..2 + dice.below(2)).map(|it| ((index + it) % old) as i32).collect();
        let size = (1 + dice.below(10)).pow(2);
        let traffic = (size + dice.below(50)) << 18;
        model.cluster.partitions.push(Partition { traffic, ..partition(replicas, size * GIB / 8) });
    }
    model
}

#[test]
fn random_clusters_with_noisy_reports_are_balanced_with_few_copies() {
    let count = if std::env::var_os("CORELOG_QUICK").is_some() { 1_000 } else { 10_000 };
    let (mut uneven_leaders, mut continued) = (0, 0);
    for seed in 0..count {
        let mut model = expanded(seed);
        let (_, necessary) = deviation(&model.by_broker(|it, _| it.bytes));
        model.settle();
        assert!(model.copied <= necessary * 3 / 2, "seed {seed}");
        assert!(deviation(&model.by_broker(|it, _| it.bytes)).0 <= 0.1, "seed {seed}");
        let traffic = model.by_broker(|it, at| if at == 0 { it.traffic } else { 0 });
        uneven_leaders += u64::from(deviation(&traffic).0 > 0.1);
        continued += u64::from(model.pass_an_hour() > 0);
    }
    println!(
        "of {count}: {uneven_leaders} have uneven leaders, {continued} copy more an hour later"
    );
    // With eight leaderships for each broker, one of them can be a quarter of its traffic.
    assert!(uneven_leaders <= count / 1_000);
    // The replicas that would even out the counts may all have moved recently.
    assert!(continued <= count / 100);
}

#[test]
fn leaders_are_exchanged_if_each_is_too_large_to_move_alone() {
    let mut model = Model::new("--", &[&[0, 1], &[0, 1], &[1, 0], &[1, 0]]);
    for (it, traffic) in model.cluster.partitions.iter_mut().zip([62, 62, 38, 38]) {
        it.traffic = traffic << 20;
    }
    assert_eq!(model.settle(), 2);
    assert_eq!(model.by_broker(|it, at| if at == 0 { it.traffic >> 20 } else { 0 }), [100, 100]);
}

/// The load of `tests/balancing/run`, in which one partition can be a third of a broker's share.
#[test]
fn few_large_leaderships_are_balanced() {
    let is_uneven = |seed: &u64| {
        let mut model = Model { random: *seed, noise: 3, ..Model::new("abcabc", &[]) };
        for index in 0..48 {
            let size = 200 + 30 * (index as u64 % 11).pow(2);
            let replicas = (index..index + 3).map(|it| it % 3).collect();
            model
                .cluster
                .partitions
                .push(Partition { traffic: size << 20, ..partition(replicas, size << 20) });
        }
        model.settle();
        deviation(&model.by_broker(|it, at| if at == 0 { it.traffic } else { 0 })).0 > 0.1
    };
    let count = if std::env::var_os("CORELOG_QUICK").is_some() { 200 } else { 1_000 };
    assert_eq!((0..count).filter(is_uneven).count(), 0);
}

#[test]
fn restarts_of_a_balanced_cluster_copy_nothing() {
    for seed in 0..100 {
        let mut model = expanded(seed);
        model.noise = 0;
        assert!((0..5).any(|_| model.pass_an_hour() == 0), "seed {seed}");
        let copied = model.copied;
        for broker in 0..model.cluster.brokers.len() {
            for state in [State::Down, State::Restarted] {
                model.set(state, &[broker]);
                model.settle();
            }
        }
        assert_eq!(model.copied, copied, "seed {seed}");
    }
}

#[test]
fn a_rebuild_starts_with_the_fewest_copies_and_with_two_at_a_time() {
    let mut model = Model::new("----", &[&[0, 1, 2][..]; 5]);
    model.set(State::Lost, &[2]);
    model.cluster.partitions[3].in_sync = 1;
    model.cluster.partitions[4].mobility = Mobility::Pinned;
    assert_eq!(Vec::from_iter(model.step().iter().map(|it| it.partition)), [3, 0]);
    assert_eq!(model.step(), []);
    model.settle();
    assert_eq!(model.counts(), [5, 5, 0, 5]);
}

#[test]
fn a_rebuild_names_its_obstacle() {
    for (racks, lost, obstacle) in [
        ("---", &[2][..], "already has"),
        ("abca", &[2], "into one rack"),
        ("abbcde", &[1, 2], "all of rack \"b\""),
        ("-----", &[1, 2], "2 of 5 brokers"),
        ("----", &[0], "no leader"),
        ("----", &[2], "85 % full"),
    ] {
        let mut model = Model::new(racks, &[&[0, 1, 2]]);
        model.cluster.partitions[0].mobility = Mobility::Degraded;
        model.set(State::Lost, lost);
        if obstacle.contains("full") {
            model.cluster.brokers[3].other_bytes = 85 * GIB;
        }
        model.assert_stalled(obstacle);
    }
}

#[test]
fn a_partition_that_accepts_no_writes_is_rebuilt_in_any_rack() {
    let mut model = Model::new("abbaa", &[&[0, 1, 2]]);
    model.set(State::Lost, &[1, 2]);
    (model.cluster.partitions[0].in_sync, model.cluster.partitions[0].in_sync_min) = (1, 3);
    assert_eq!(model.settle(), 1);
    assert_eq!(model.counts(), [1, 0, 0, 1, 1]);
}

#[test]
fn a_disk_is_relieved_from_80_to_75_percent_and_no_other_passes_75() {
    let mut model = Model::new("--", &[&[0][..]; 40]);
    model.cluster.partitions.iter_mut().for_each(|it| it.mobility = Mobility::Pinned);
    (model.cluster.brokers[0].other_bytes, model.cluster.brokers[1].other_bytes) =
        (39 * GIB, 65 * GIB);
    assert_eq!(model.settle(), 0);
    model.cluster.brokers[0].other_bytes = 41 * GIB;
    assert_eq!(model.settle(), 6);
    model.cluster.brokers[0].other_bytes = 60 * GIB;
    assert_eq!(model.settle(), 4);
    model.assert_stalled("broker 0 is 90 % full");
}

#[test]
fn growing_partitions_leave_a_disk_before_it_is_full() {
    let mut model = Model::new("--", &[[&[0][..]; 55], [&[1][..]; 55]].concat());
    model.cluster.partitions[..2].iter_mut().for_each(|it| it.growth = 20 << 30);
    assert_eq!(model.settle(), 1);
    assert_eq!(model.by_broker(|it, _| it.growth as u64), [20 * GIB; 2]);
}

#[test]
fn racks_are_repaired_except_in_pinned_partitions() {
    let mut model = Model::new("aab", &[&[0, 1][..]; 3]);
    model.cluster.partitions[0].mobility = Mobility::Pinned;
    model.settle();
    assert_eq!((model.counts(), &model.cluster.partitions[0].replicas), (vec![2; 3], &vec![0, 1]));
}

#[test]
fn shares_follow_capacities_and_racks_and_do_not_wait_for_an_absent_broker() {
    let mut model = Model::new("--", &[&[0][..]; 40]);
    model.cluster.brokers[1].capacity_bytes *= 3;
    model.settle();
    assert_eq!(model.counts(), [10, 30]);

    let mut model = Model::new("abca", &[&[0, 1, 2][..]; 12]);
    model.settle();
    assert_eq!(model.counts(), [6, 12, 12, 6]);

    let mut model = Model::new("---", &[&[0][..]; 30]);
    model.set(State::Unavailable, &[2]);
    model.settle();
    assert_eq!(model.counts(), [20, 10, 0]);
}

#[test]
fn leaders_move_only_after_a_lasting_imbalance() {
    let mut model = Model::new("--", &[&[0, 1][..]; 4]);
    assert_eq!(model.settle(), 0);
    model.cluster.partitions.iter_mut().for_each(|it| it.traffic = 5_000_000);
    assert_eq!([(); 5].map(|()| model.step().len()), [0, 0, 0, 2, 0]);
    assert_eq!(model.copied, 0);
}

#[test]
fn a_rebuild_waits_neither_for_other_goals_nor_for_one_destination() {
    let mut model = Model::new("----", &[&[0, 1][..]; 12]);
    assert_eq!(model.step().len(), 2);
    model.set(State::Lost, &[1]);
    assert_eq!(Vec::from_iter(model.step().iter().map(|it| it.goal)), [Goal::Rebuild; 2]);

    let mut model =
        Model::new("-------", &[&[0, 5][..], &[1, 5], &[2, 5], &[3, 5], &[4, 5]].repeat(9));
    model.set(State::Lost, &[5]);
    assert_eq!(model.step().len(), 10);
    model.set(State::Lost, &[6]);
    model
        .cluster
        .partitions
        .iter_mut()
        .filter(|it| it.adding != [6])
        .for_each(|it| (it.goal, it.mobility) = (None, Mobility::Fixed));
    assert!(!model.step().is_empty(), "a lost destination is replaced");
}

#[test]
fn a_disk_is_relieved_with_small_replicas_if_they_suffice() {
    let mut model = Model::new("--", &[&[0][..]; 42]);
    model.cluster.partitions.iter_mut().for_each(|it| it.mobility = Mobility::Pinned);
    model.cluster.partitions[0].bytes = 40 * GIB;
    model.settle();
    assert_eq!(model.copied, 6 * GIB);
}

#[test]
fn a_new_broker_gets_a_part_of_each_topic() {
    let mut model = Model::new("----", &[&[0][..], &[1], &[2]].repeat(12));
    for (index, it) in model.cluster.partitions.iter_mut().enumerate() {
        (it.topic, it.bytes) = (index / 12, [40, 15, 2][index / 12] * GIB / 10);
    }
    model.settle();
    let counts = [0, 1, 2].map(|topic| model.by_broker(|it, _| u64::from(it.topic == topic))[3]);
    assert!(counts.iter().all(|it| (1..=5).contains(it)), "{counts:?}");
}

#[test]
fn a_drain_that_would_fill_a_disk_is_refused() {
    let mut model = Model::new("--", &[&[0][..]; 9]);
    model.set(State::Draining, &[0]);
    model.cluster.brokers[1].other_bytes = 85 * GIB;
    assert_eq!(plan(model.cluster, &[1; 9], false), Err(PlanError::NoSpace(5, 1)));
}
