//! Tests for the reassignment planner: balancing, draining, rack awareness and replication factor
//! changes.

use super::*;

fn broker(id: i32, rack: &str) -> Broker {
    let rack = Some(rack.to_owned()).filter(|rack| !rack.is_empty());
    Broker { id, host: "h".to_owned(), port: 9092, rack }
}

fn assignment(index: i32, replicas: &[i32], bytes: u64) -> Assignment {
    Assignment { partition: ("t".to_owned(), index), replicas: replicas.to_vec(), bytes }
}

fn replica_counts(partitions: &[Assignment], moves: &[Move]) -> BTreeMap<i32, usize> {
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
    assert_eq!(plan(&partitions, &brokers, &BTreeSet::new(), None), Ok(Vec::new()));
}

#[test]
fn new_broker_gets_even_share_with_minimal_moves() {
    let partitions: Vec<Assignment> =
        (0..12).map(|at| assignment(at, &[1 + at % 3, 1 + (at + 1) % 3], 100)).collect();
    let brokers = [broker(1, ""), broker(2, ""), broker(3, ""), broker(4, "")];
    let moves = plan(&partitions, &brokers, &BTreeSet::new(), None).unwrap();
    assert_eq!(replica_counts(&partitions, &moves), [(1, 6), (2, 6), (3, 6), (4, 6)].into());
    assert_eq!(moves.iter().map(Move::copied_bytes).sum::<u64>(), 600);
    assert!(moves.iter().all(|it| it.to.len() == 2 && it.to[0] != it.to[1]));
}

#[test]
fn drain_empties_broker_or_fails_if_too_few_remain() {
    let partitions: Vec<Assignment> =
        (0..9).map(|at| assignment(at, &[1 + at % 3, 1 + (at + 1) % 3], 10)).collect();
    let brokers = [broker(1, ""), broker(2, ""), broker(3, "")];
    let moves = plan(&partitions, &brokers, &[3].into(), None).unwrap();
    assert_eq!(replica_counts(&partitions, &moves), [(1, 9), (2, 9)].into());
    let error = plan(&partitions, &brokers, &[2, 3].into(), None).unwrap_err();
    assert!(error.contains("too few brokers"), "{error}");
}

#[test]
fn replicas_stay_in_different_racks() {
    let partitions: Vec<Assignment> = (0..8).map(|at| assignment(at, &[1, 2], 10)).collect();
    let brokers = [broker(1, "a"), broker(2, "b"), broker(3, "a"), broker(4, "b")];
    let moves = plan(&partitions, &brokers, &BTreeSet::new(), None).unwrap();
    assert_eq!(replica_counts(&partitions, &moves), [(1, 4), (2, 4), (3, 4), (4, 4)].into());
    for it in &moves {
        let rack = |id: i32| brokers.iter().find(|broker| broker.id == id).unwrap().rack.clone();
        assert_ne!(rack(it.to[0]), rack(it.to[1]), "{it:?}");
    }
}

#[test]
fn replication_factor_can_be_raised_and_lowered() {
    let partitions: Vec<Assignment> = (0..6).map(|at| assignment(at, &[1], 10)).collect();
    let brokers = [broker(1, "a"), broker(2, "a"), broker(3, "b"), broker(4, "b")];
    let grown = plan(&partitions, &brokers, &BTreeSet::new(), Some(3)).unwrap();
    assert_eq!(grown.len(), 6);
    assert!(grown.iter().all(|it| it.to.len() == 3), "{grown:?}");
    assert!(
        replica_counts(&partitions, &grown).values().all(|count| [4, 5].contains(count)),
        "{grown:?}"
    );
    let apart = |it: &Move| it.to.iter().any(|id| *id < 3) && it.to.iter().any(|id| *id > 2);
    assert!(grown.iter().all(apart), "{grown:?}");

    let all: Vec<Assignment> = grown
        .iter()
        .map(|it| Assignment { replicas: it.to.clone(), ..it.current.clone() })
        .collect();
    let shrunk = plan(&all, &brokers, &[4].into(), Some(2)).unwrap();
    assert!(shrunk.iter().all(|it| it.to.len() == 2 && !it.to.contains(&4)), "{shrunk:?}");
    let error = plan(&all, &brokers, &BTreeSet::new(), Some(5)).unwrap_err();
    assert_eq!(
        error,
        "replication factor 5 must be between 1 and the number of available brokers (4)"
    );
}
