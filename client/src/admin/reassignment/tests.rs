//! Tests for the reassignment planner: balancing, draining, rack awareness and replication factor
//! changes.

use super::*;

fn plan(
    partitions: &[ReplicaAssignment],
    brokers: &[BrokerStatus],
    goal: &ReassignmentGoal,
) -> Result<Vec<PlannedMove>, String> {
    super::plan(partitions, brokers, goal, &BalancerReport::default())
}

fn broker(id: i32, rack: &str) -> BrokerStatus {
    let rack = Some(rack.to_owned()).filter(|rack| !rack.is_empty());
    BrokerStatus { id, rack, is_up: true, ..BrokerStatus::default() }
}

fn assignment(index: i32, replicas: &[i32], bytes: u64) -> ReplicaAssignment {
    ReplicaAssignment { partition: ("t".to_owned(), index), replicas: replicas.to_vec(), bytes }
}

fn goal(drain: &[i32], replication_factor: Option<usize>) -> ReassignmentGoal {
    ReassignmentGoal {
        drain: drain.to_vec(),
        topics: Vec::new(),
        replication_factor,
        balance: true,
    }
}

fn of_topic(topic: &str, replicas: &[i32]) -> ReplicaAssignment {
    ReplicaAssignment { partition: (topic.to_owned(), 0), ..assignment(0, replicas, 1) }
}

fn targets(moves: &[PlannedMove]) -> Vec<(&str, &[i32])> {
    moves.iter().map(|it| (it.current.partition.0.as_str(), &it.to[..])).collect()
}

fn replica_counts(partitions: &[ReplicaAssignment], moves: &[PlannedMove]) -> BTreeMap<i32, usize> {
    let mut counts = BTreeMap::new();
    for partition in partitions {
        let moved = moves.iter().find(|it| it.current.partition == partition.partition);
        for broker in moved.map_or(&partition.replicas, |it| &it.to) {
            *counts.entry(*broker).or_default() += 1;
        }
    }
    counts
}

#[test]
fn balanced_cluster_needs_no_moves() {
    let partitions =
        [assignment(0, &[1, 2], 5), assignment(1, &[2, 3], 5), assignment(2, &[3, 1], 5)];
    let brokers = [broker(1, ""), broker(2, ""), broker(3, "")];
    assert_eq!(plan(&partitions, &brokers, &goal(&[], None)), Ok(Vec::new()));
}

#[test]
fn new_broker_gets_even_share_with_minimal_moves() {
    let partitions: Vec<ReplicaAssignment> =
        (0..12).map(|at| assignment(at, &[1 + at % 3, 1 + (at + 1) % 3], 100)).collect();
    let brokers = [broker(1, ""), broker(2, ""), broker(3, ""), broker(4, "")];
    let moves = plan(&partitions, &brokers, &goal(&[], None)).unwrap();
    assert_eq!(replica_counts(&partitions, &moves), [(1, 6), (2, 6), (3, 6), (4, 6)].into());
    assert_eq!(moves.iter().map(PlannedMove::copied_bytes).sum::<u64>(), 600);
    assert!(moves.iter().all(|it| it.to.len() == 2 && it.to[0] != it.to[1]));
    let leader = |it: &ReplicaAssignment| {
        moves.iter().find(|to| to.current == *it).map_or(it.replicas[0], |it| it.to[0])
    };
    assert_eq!(
        [1, 2, 3, 4].map(|id| partitions.iter().filter(|it| leader(it) == id).count()),
        [3; 4]
    );
}

#[test]
fn drain_empties_broker_or_fails_if_too_few_remain() {
    let partitions: Vec<ReplicaAssignment> =
        (0..9).map(|at| assignment(at, &[1 + at % 3, 1 + (at + 1) % 3], 10)).collect();
    let brokers = [broker(1, ""), broker(2, ""), broker(3, "")];
    let moves = plan(&partitions, &brokers, &goal(&[3], None)).unwrap();
    assert_eq!(replica_counts(&partitions, &moves), [(1, 9), (2, 9)].into());
    let error = plan(&partitions, &brokers, &goal(&[2, 3], None)).unwrap_err();
    assert!(error.contains("too few brokers"), "{error}");
}

#[test]
fn replicas_stay_in_different_racks() {
    let partitions: Vec<ReplicaAssignment> = (0..8).map(|at| assignment(at, &[1, 2], 10)).collect();
    let brokers = [broker(1, "a"), broker(2, "b"), broker(3, "a"), broker(4, "b")];
    let moves = plan(&partitions, &brokers, &goal(&[], None)).unwrap();
    assert_eq!(replica_counts(&partitions, &moves), [(1, 4), (2, 4), (3, 4), (4, 4)].into());
    for it in &moves {
        let rack = |id: i32| brokers.iter().find(|broker| broker.id == id).unwrap().rack.clone();
        assert_ne!(rack(it.to[0]), rack(it.to[1]), "{it:?}");
    }
}

#[test]
fn replication_factor_can_be_raised_and_lowered() {
    let partitions: Vec<ReplicaAssignment> = (0..6).map(|at| assignment(at, &[1], 10)).collect();
    let brokers = [broker(1, "a"), broker(2, "a"), broker(3, "b"), broker(4, "b")];
    let grown = plan(&partitions, &brokers, &goal(&[], Some(3))).unwrap();
    assert_eq!(grown.len(), 6);
    assert!(grown.iter().all(|it| it.to.len() == 3), "{grown:?}");
    assert!(
        replica_counts(&partitions, &grown).values().all(|count| [4, 5].contains(count)),
        "{grown:?}"
    );
    let apart = |it: &PlannedMove| it.to.iter().any(|id| *id < 3) && it.to.iter().any(|id| *id > 2);
    assert!(grown.iter().all(apart), "{grown:?}");

    let all: Vec<ReplicaAssignment> = grown
        .iter()
        .map(|it| ReplicaAssignment { replicas: it.to.clone(), ..it.current.clone() })
        .collect();
    let shrunk = plan(&all, &brokers, &goal(&[4], Some(2))).unwrap();
    assert!(shrunk.iter().all(|it| it.to.len() == 2 && !it.to.contains(&4)), "{shrunk:?}");
    let error = plan(&all, &brokers, &goal(&[], Some(5))).unwrap_err();
    assert_eq!(
        error,
        "replication factor 5 must be between 1 and the number of available brokers (4)"
    );
}

#[test]
fn cordoned_and_down_brokers_receive_nothing() {
    let partitions: Vec<ReplicaAssignment> = (0..6).map(|at| assignment(at, &[1], 10)).collect();
    let cordoned = BrokerStatus { is_cordoned: true, ..broker(3, "") };
    let down = BrokerStatus { is_up: false, ..broker(4, "") };
    let brokers = [broker(1, ""), broker(2, ""), cordoned, down];
    let moves = plan(&partitions, &brokers, &goal(&[], None)).unwrap();
    assert_eq!(replica_counts(&partitions, &moves), [(1, 3), (2, 3)].into());
    let lowered = plan(&[of_topic("t", &[4, 1, 2])], &brokers, &goal(&[], Some(2))).unwrap();
    assert_eq!(targets(&lowered), [("t", &[1, 2][..])]);
}

#[test]
fn named_topics_limit_the_plan() {
    let partitions = [of_topic("one", &[1]), of_topic("other", &[1]), of_topic("third", &[1])];
    let brokers = [broker(1, ""), broker(2, ""), broker(3, "")];
    let only =
        ReassignmentGoal { topics: vec!["one".to_owned()], balance: false, ..goal(&[], Some(3)) };
    assert_eq!(targets(&plan(&partitions, &brokers, &only).unwrap()), [("one", &[1, 2, 3][..])]);
}

#[test]
fn internal_topics_are_lowered_only_by_name_or_for_lack_of_brokers() {
    let offsets = "__consumer_offsets";
    let partitions = [of_topic(offsets, &[1, 2, 3]), of_topic("t", &[1, 2, 3])];
    let brokers = [broker(1, ""), broker(2, ""), broker(3, "")];
    let lengths = |goal: &ReassignmentGoal| {
        let moves =
            plan(&partitions, &brokers, &ReassignmentGoal { balance: false, ..goal.clone() })
                .unwrap();
        moves.into_iter().map(|it| (it.current.partition.0, it.to.len())).collect::<Vec<_>>()
    };
    assert_eq!(lengths(&goal(&[], Some(2))), [("t".to_owned(), 2)]);
    assert_eq!(lengths(&goal(&[3], Some(1))), [(offsets.to_owned(), 2), ("t".to_owned(), 1)]);
    let named = ReassignmentGoal { topics: vec![offsets.to_owned()], ..goal(&[], Some(2)) };
    assert_eq!(lengths(&named), [(offsets.to_owned(), 2)]);
}

#[test]
fn lower_replication_factor_keeps_replicas_in_different_racks() {
    let brokers = [broker(1, "a"), broker(2, "a"), broker(3, "b")];
    let partitions: Vec<_> = (0..6).map(|index| assignment(index, &[2, 1, 3], 10)).collect();
    let moves = plan(&partitions, &brokers, &goal(&[], Some(2))).unwrap();
    assert_eq!(replica_counts(&partitions, &moves)[&3], 6);
}

#[test]
fn lower_factor_keeps_a_cordoned_broker_rather_than_a_dead_one() {
    let down = BrokerStatus { is_up: false, ..broker(1, "") };
    let brokers = [down, BrokerStatus { is_cordoned: true, ..broker(2, "") }, broker(3, "")];
    let moves = plan(&[assignment(0, &[1, 2], 1)], &brokers, &goal(&[], Some(1))).unwrap();
    assert_eq!(targets(&moves), [("t", &[2][..])]);
}
