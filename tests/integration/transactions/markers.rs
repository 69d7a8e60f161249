//! A transaction must complete whatever happens to a partition that still needs its marker.

use protocol::kafka::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use protocol::wire::Wire;
use tests::cluster::Cluster;
use tests::layout::Partition;

use super::limits::{await_states, states};
use super::*;
use crate::fixture::{end_cluster, start_cluster};
use crate::rights::members::{Peer, refused};

/// One partition and one replica, so that tests can place the transaction coordinator.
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

/// Injects `fault` with the transaction coordinator on the first broker and an open transaction's
/// record on the second.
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
    send_to(&cluster, 1, &mut producer, "1");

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

/// The sender may have timed out, resent the marker, and let the next transaction start.
#[test]
fn a_marker_that_may_have_been_held_up_counts_only_when_it_is_sent_again() {
    if is_foreign() {
        return;
    }
    let server = server();
    let mut coordinator = Peer::connect(server.plan.native);
    let mut producer = Producer::begin(&server, "a", Dialect::Classic, 60_000);
    assert_eq!(producer.send("1"), ErrorCode::None);
    let markers = vec![WritableTxnMarker {
        producer_id: producer.producer,
        producer_epoch: producer.epoch,
        transaction_result: true,
        topics: vec![WritableTxnMarkerTopic { name: "t", partition_indexes: vec![0] }],
        ..WritableTxnMarker::default()
    }];
    let (api, mut body) = (Api::WriteTxnMarkers, Vec::new());
    WriteTxnMarkersRequest { markers }.encode(&mut body, api.newest()).unwrap();
    let mut send = || coordinator.call(api.key(), api.newest().number, &body);
    std::thread::sleep(Duration::from_millis(10_100));
    assert_eq!(refused(&send()), ErrorCode::RequestTimedOut);
    assert_eq!(settled_values(&server), [""; 0]);
    send();
    assert_eq!(settled_values(&server), ["1"]);
}

/// Produces a record to the broker `leader`, then switches back to the transaction coordinator's
/// connection.
fn send_to(cluster: &Cluster, leader: usize, producer: &mut Producer, value: &str) {
    let coordinator = std::mem::replace(&mut producer.client, connect(cluster, leader));
    let sent = patiently(|| match producer.produce(value) {
        // The broker may learn that it is the leader slightly later than the others.
        ErrorCode::NotLeaderOrFollower => ErrorCode::NotEnoughReplicas,
        code => code,
    });
    assert_eq!(sent, ErrorCode::None);
    producer.client = coordinator;
}

/// Starts three brokers. The transaction coordinator is on broker 1, partition 0 of `t` on brokers
/// 2 and 3, and partition 1 on brokers 2 and 1.
fn three(name: &str) -> Option<Cluster> {
    let cluster = start_cluster(name, 3, SETTINGS)?;
    let mut client = connect(&cluster, 0);
    assert_eq!(client.create("t", 2, &[("min.insync.replicas", "1")]), ErrorCode::None);
    find_coordinator(&mut client, "a");
    let order = |it: &Partition| match (it.topic.as_str(), it.index) {
        ("t", 0) => vec![2, 3],
        ("t", _) => vec![2, 1],
        _ => vec![1],
    };
    cluster.prefer(PATIENCE, order).unwrap();
    Some(cluster)
}

#[test]
fn a_partition_that_cannot_commit_holds_up_no_other_marker() {
    let Some(mut cluster) = three("markers-side-by-side") else { return };
    let mut producers = [("a", 0), ("b", 1)].map(|(id, partition)| {
        let producer = Producer::over(connect(&cluster, 0), id, Dialect::EpochEach, 60_000);
        let mut producer = Producer { partition, ..producer };
        send_to(&cluster, 1, &mut producer, "1");
        producer
    });
    // Pause the controller so that the paused follower stays in the ISR.
    cluster.coordinators[0].pause().unwrap();
    cluster.brokers[2].pause().unwrap();
    let began = Instant::now();
    for producer in &mut producers {
        assert_eq!(producer.end(true), ErrorCode::None);
    }
    await_states(&mut connect(&cluster, 0), &["a PrepareCommit", "b CompleteCommit"]);
    assert!(began.elapsed() < Duration::from_secs(9), "one try for the other marker takes 10 s");
    cluster.coordinators[0].resume().unwrap();
    cluster.brokers[2].resume().unwrap();
    await_states(&mut connect(&cluster, 0), &["a CompleteCommit", "b CompleteCommit"]);
    end_cluster(cluster);
}

#[test]
fn a_marker_that_an_unclean_election_takes_leaves_its_transaction_open_on_every_replica() {
    let Some(mut cluster) = three("markers-unclean") else { return };
    let mut producer = Producer::over(connect(&cluster, 0), "a", Dialect::EpochEach, 60_000);
    send_to(&cluster, 1, &mut producer, "aborted");
    cluster.brokers[2].stop().unwrap();
    assert_eq!(producer.end(false), ErrorCode::None);
    send_to(&cluster, 1, &mut producer, "lost");
    assert_eq!(producer.end(true), ErrorCode::None);
    await_states(&mut connect(&cluster, 0), &["a CompleteCommit"]);
    cluster.brokers[1].stop().unwrap();
    cluster.brokers[2].start().unwrap();
    let deadline = Instant::now() + PATIENCE;
    // The election fails until the old leader is fenced.
    while !cluster
        .corelog(&["cluster", "elect", "--unclean", "t:0"])
        .is_ok_and(|it| it.starts_with('1'))
    {
        assert!(Instant::now() < deadline, "no leader was elected");
    }
    cluster.brokers[1].start().unwrap();
    cluster.prefer(PATIENCE, |it| vec![if it.topic == "t" { 2 } else { 1 }]).unwrap();
    let mut reader = connect(&cluster, 1);
    let deadline = Instant::now() + PATIENCE;
    while latest(&mut reader, 0) != 1 {
        assert!(Instant::now() < deadline, "the broker did not become leader");
    }
    assert_eq!(read(&mut reader, true), Seen { values: vec![], ends: (0, 1) });
    end_cluster(cluster);
}
