//! A transaction completes whatever has become of the partition that waits for its marker.

use tests::cluster::Cluster;

use super::limits::{await_states, states};
use super::*;
use crate::fixture::{end_cluster, start_cluster};

/// One copy, so that the coordinator is where the test wants it.
const SETTINGS: &str = "[defaults]\n\
    \"transaction.state.log.num.partitions\" = 1\n\
    \"transaction.state.log.replication.factor\" = 1\n\
    \"transaction.state.log.min.isr\" = 1\n";

#[derive(Debug, Clone, Copy)]
enum Fate {
    LeaderStandsStill,
    LeaderAndCoordinatorAreKilled,
    PartitionMoves,
    TopicIsDeleted,
}

fn connect(cluster: &Cluster, broker: usize) -> Client {
    Client::connect(cluster.brokers[broker].plan.kafka)
}

/// The coordinator is on the first broker, and the record of an open transaction on the second.
fn check(fate: Fate, dialect: Dialect) {
    let Some(mut cluster) = start_cluster(&format!("{fate:?}"), 2, SETTINGS) else { return };
    let mut client = connect(&cluster, 0);
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    find_coordinator(&mut client, "a");
    cluster.prefer(PATIENCE, |it| vec![if it.topic == "t" { 2 } else { 1 }]).unwrap();
    let mut producer = Producer::over(client, "a", dialect, 60_000);
    if dialect == Dialect::Classic {
        assert_eq!(patiently(|| producer.add()), ErrorCode::None);
    }
    let coordinator = std::mem::replace(&mut producer.client, connect(&cluster, 1));
    let sent = patiently(|| match producer.produce("1") {
        // It may hear a moment later than others that it leads.
        ErrorCode::NotLeaderOrFollower => ErrorCode::NotEnoughReplicas,
        code => code,
    });
    assert_eq!(sent, ErrorCode::None);
    producer.client = coordinator;

    let mut commit_in_vain = || {
        assert_eq!(producer.end(true), ErrorCode::None);
        assert_eq!(states(&mut producer.client), ["a PrepareCommit"]);
    };
    let leader = match fate {
        Fate::LeaderStandsStill => {
            cluster.brokers[1].pause().unwrap();
            commit_in_vain();
            cluster.brokers[1].resume().unwrap();
            Some(1)
        }
        Fate::LeaderAndCoordinatorAreKilled => {
            cluster.brokers[1].kill().unwrap();
            commit_in_vain();
            cluster.brokers[0].kill().unwrap();
            cluster.brokers.iter_mut().for_each(|broker| broker.start().unwrap());
            Some(1)
        }
        Fate::PartitionMoves => {
            cluster.prefer(PATIENCE, |_| vec![1]).unwrap();
            assert_eq!(producer.end(true), ErrorCode::None);
            Some(0)
        }
        Fate::TopicIsDeleted => {
            cluster.brokers[1].kill().unwrap();
            commit_in_vain();
            cluster.corelog(&["topic", "delete", "t"]).unwrap();
            None
        }
    };
    await_states(&mut connect(&cluster, 0), &["a CompleteCommit"]);
    match leader {
        Some(leader) => assert_eq!(read(&mut connect(&cluster, leader), true).values, ["1"]),
        None => cluster.brokers[1].start().unwrap(),
    }
    end_cluster(cluster);
}

#[test]
fn a_marker_that_is_answered_late_completes_the_transaction() {
    DIALECTS.into_iter().for_each(|it| check(Fate::LeaderStandsStill, it));
}

#[test]
fn a_marker_is_written_after_its_leader_and_its_coordinator_were_killed() {
    DIALECTS.into_iter().for_each(|it| check(Fate::LeaderAndCoordinatorAreKilled, it));
}

#[test]
fn a_marker_follows_a_partition_that_has_moved() {
    DIALECTS.into_iter().for_each(|it| check(Fate::PartitionMoves, it));
}

#[test]
fn a_topic_that_is_deleted_needs_no_marker() {
    DIALECTS.into_iter().for_each(|it| check(Fate::TopicIsDeleted, it));
}
