//! A transaction must complete whatever happens to a partition that still needs its marker.

use inspect::tiering::TieringQuery;
use protocol::kafka::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use protocol::wire::Wire;
use tests::cluster::Cluster;
use tests::layout::Partition;

use super::limits::{await_states, states};
use super::*;
use crate::acls::members::{Peer, error_code_of};
use crate::fixture::{end_cluster, start_cluster};
use crate::wait::{eventually, until};

/// One partition and one replica, so that tests can place the transaction coordinator.
const SETTINGS: &str = "[defaults]\n\
    \"transaction.state.log.num.partitions\" = 1\n\
    \"transaction.state.log.replication.factor\" = 1\n\
    \"transaction.state.log.min.isr\" = 1\n";

#[derive(Debug, Clone, Copy)]
enum Fault {
    LeaderIsPaused,
    LeaderAndCoordinatorAreKilled,
    PartitionMoves,
    TopicIsDeleted,
}

fn connect(cluster: &Cluster, broker: usize) -> Client {
    Client::connect(cluster.brokers[broker].plan.kafka)
}

/// Injects `fault` with the transaction coordinator on the first broker and an open transaction's
/// record on the second.
fn check(fault: Fault, txn_version: TxnVersion) {
    let Some(mut cluster) = start_cluster(&format!("{fault:?}"), 2, SETTINGS) else { return };
    let mut client = connect(&cluster, 0);
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    find_coordinator(&mut client, "a");
    cluster.prefer(TIMEOUT, |it| vec![if it.topic == "t" { 2 } else { 1 }]).unwrap();
    let mut producer = Producer::over(client, "a", txn_version, 60_000);
    if txn_version == TxnVersion::V1 {
        assert_eq!(with_retries(|| producer.add()), ErrorCode::None);
    }
    send_to(&cluster, 1, &mut producer, "1");

    let mut commit_without_marker = || {
        assert_eq!(producer.end(true), ErrorCode::None);
        assert_eq!(states(&mut producer.client), ["a PrepareCommit"]);
    };
    let leader = match fault {
        Fault::LeaderIsPaused => {
            cluster.brokers[1].pause().unwrap();
            commit_without_marker();
            cluster.brokers[1].resume().unwrap();
            Some(1)
        }
        Fault::LeaderAndCoordinatorAreKilled => {
            cluster.brokers[1].kill().unwrap();
            commit_without_marker();
            cluster.brokers[0].kill().unwrap();
            cluster.brokers.iter_mut().for_each(|broker| broker.start().unwrap());
            Some(1)
        }
        Fault::PartitionMoves => {
            cluster.prefer(TIMEOUT, |_| vec![1]).unwrap();
            assert_eq!(producer.end(true), ErrorCode::None);
            Some(0)
        }
        Fault::TopicIsDeleted => {
            cluster.brokers[1].kill().unwrap();
            commit_without_marker();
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
fn delayed_marker_response_completes_the_transaction() {
    TXN_VERSIONS.into_iter().for_each(|it| check(Fault::LeaderIsPaused, it));
}

#[test]
fn marker_is_written_after_leader_and_coordinator_are_killed() {
    TXN_VERSIONS.into_iter().for_each(|it| check(Fault::LeaderAndCoordinatorAreKilled, it));
}

#[test]
fn marker_follows_a_reassigned_partition() {
    TXN_VERSIONS.into_iter().for_each(|it| check(Fault::PartitionMoves, it));
}

#[test]
fn deleted_topic_needs_no_marker() {
    TXN_VERSIONS.into_iter().for_each(|it| check(Fault::TopicIsDeleted, it));
}

/// The sender may have timed out, resent the marker, and let the next transaction start.
#[test]
fn possibly_delayed_marker_is_rejected_until_resent() {
    if is_apache_kafka() {
        return;
    }
    let server = server();
    let mut coordinator = Peer::connect(server.plan.native);
    let mut producer = Producer::begin(&server, "a", TxnVersion::V1, 60_000);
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
    assert_eq!(error_code_of(&send()), ErrorCode::RequestTimedOut);
    assert_eq!(settled_values(&server), [""; 0]);
    send();
    assert_eq!(settled_values(&server), ["1"]);
}

/// Produces a record to the broker `leader`, then switches back to the transaction coordinator's
/// connection.
fn send_to(cluster: &Cluster, leader: usize, producer: &mut Producer, value: &str) {
    let coordinator = std::mem::replace(&mut producer.client, connect(cluster, leader));
    let sent = with_retries(|| match producer.produce(value) {
        // The broker may learn that it is the leader slightly later than the others.
        ErrorCode::NotLeaderOrFollower => ErrorCode::NotEnoughReplicas,
        code => code,
    });
    assert_eq!(sent, ErrorCode::None);
    producer.client = coordinator;
}

/// Starts three brokers. The transaction coordinator is on broker 1, partition 0 of `t` on brokers
/// 2 and 3, and partition 1 on brokers 2 and 1.
fn three_brokers(name: &str) -> Option<Cluster> {
    three_brokers_with(name, SETTINGS)
}

fn three_brokers_with(name: &str, settings: &str) -> Option<Cluster> {
    let cluster = start_cluster(name, 3, settings)?;
    let mut client = connect(&cluster, 0);
    assert_eq!(client.create("t", 2, &[("min.insync.replicas", "1")]), ErrorCode::None);
    find_coordinator(&mut client, "a");
    let order = |it: &Partition| match (it.topic.as_str(), it.index) {
        ("t", 0) => vec![2, 3],
        ("t", _) => vec![2, 1],
        _ => vec![1],
    };
    cluster.prefer(TIMEOUT, order).unwrap();
    Some(cluster)
}

#[test]
fn stalled_partition_does_not_delay_other_markers() {
    let Some(mut cluster) = three_brokers("markers-side-by-side") else { return };
    // An attempt on the stalled partition takes 10 s. Behind four of them, the last marker would
    // miss the deadline against hangs.
    let mut producers =
        [("a", 0), ("b", 0), ("c", 0), ("d", 0), ("e", 1)].map(|(id, partition)| {
            let producer = Producer::over(connect(&cluster, 0), id, TxnVersion::V2, 600_000);
            let mut producer = Producer { partition, ..producer };
            send_to(&cluster, 1, &mut producer, "1");
            producer
        });
    // Pause the controller so that the paused follower stays in the ISR.
    cluster.coordinators[0].pause().unwrap();
    cluster.brokers[2].pause().unwrap();
    for producer in &mut producers {
        assert_eq!(producer.end(true), ErrorCode::None);
    }
    let mut client = connect(&cluster, 0);
    let mut completed = || -> Vec<String> {
        states(&mut client).into_iter().filter(|it| it.ends_with("CompleteCommit")).collect()
    };
    until("only the last transaction completes", || completed() == ["e CompleteCommit"]);
    cluster.coordinators[0].resume().unwrap();
    cluster.brokers[2].resume().unwrap();
    eventually("all transactions complete", || completed().len() == producers.len());
    end_cluster(cluster);
}

fn elect_third_broker_uncleanly(cluster: &mut Cluster) {
    cluster.brokers[1].stop().unwrap();
    cluster.brokers[2].start().unwrap();
    // The election fails until the old leader is fenced.
    eventually("an unclean election", || {
        cluster
            .corelog(&["cluster", "elect", "--unclean", "t:0"])
            .is_ok_and(|it| it.starts_with('1'))
    });
}

/// Elects a leader that loads a snapshot, at whose end the returned producer's transaction is open.
/// `before_election` can write what the snapshot lacks.
fn load_snapshot(
    name: &str,
    store: &tempfile::TempDir,
    before_election: fn(&mut Producer),
) -> Option<(Cluster, Producer)> {
    let config = format!(
        "object-storage = \"file://{}\"\n{SETTINGS}{}",
        store.path().display(),
        crate::lookup::FAST_TIERING
    );
    let mut cluster = three_brokers_with(name, &config)?;
    let mut producer = Producer::over(connect(&cluster, 0), "a", TxnVersion::V1, 600_000);
    cluster.brokers[2].stop().unwrap();
    assert_eq!(producer.add(), ErrorCode::None);
    send_to(&cluster, 1, &mut producer, "first");
    cluster.corelog(&["topic", "alter", "t", "--set", "cleanup.policy=compact"]).unwrap();
    let mut leader = connect(&cluster, 1);
    eventually("a snapshot with the record", || {
        let compacted = crate::latency::inspect(&mut leader, &TieringQuery::default()).compacted;
        compacted.iter().any(|it| it.snapshot_end_offset == Some(1))
    });
    let away = store.path().with_extension("away");
    std::fs::rename(store.path(), &away).unwrap();
    before_election(&mut producer);
    elect_third_broker_uncleanly(&mut cluster);
    std::fs::rename(&away, store.path()).unwrap();
    let mut leader = connect(&cluster, 2);
    eventually("the snapshot is loaded", || {
        let compacted = crate::latency::inspect(&mut leader, &TieringQuery::default()).compacted;
        compacted.iter().any(|it| it.log_end_offset == 1)
    });
    // The producer's records have no keys.
    cluster.corelog(&["topic", "alter", "t", "--set", "cleanup.policy=delete"]).unwrap();
    Some((cluster, producer))
}

#[test]
fn transaction_that_is_open_at_the_end_of_a_loaded_snapshot_can_commit() {
    let store = tempfile::TempDir::new_in(tests::paths::target()).unwrap();
    let Some((mut cluster, mut producer)) = load_snapshot("snapshot-commit", &store, |_| {}) else {
        return;
    };
    assert_eq!(producer.end(true), ErrorCode::None);
    await_states(&mut connect(&cluster, 0), &["a CompleteCommit"]);
    assert_eq!(read(&mut connect(&cluster, 2), true).values, ["first"]);
    cluster.brokers[1].start().unwrap();
    end_cluster(cluster);
}

#[test]
fn next_transaction_cannot_commit_aborted_records_of_a_loaded_snapshot() {
    let store = tempfile::TempDir::new_in(tests::paths::target()).unwrap();
    let abort = |producer: &mut Producer| {
        assert_eq!(producer.end(false), ErrorCode::None);
        await_states(&mut producer.client, &["a CompleteAbort"]);
    };
    let Some((mut cluster, mut producer)) = load_snapshot("snapshot-abort", &store, abort) else {
        return;
    };
    assert_eq!(producer.add(), ErrorCode::None);
    producer.client = connect(&cluster, 2);
    eventually("the batch is rejected", || {
        let code = producer.produce("second");
        assert_ne!(code, ErrorCode::None);
        code == ErrorCode::InvalidTxnState
    });
    cluster.brokers[1].start().unwrap();
    end_cluster(cluster);
}

#[test]
fn marker_lost_in_unclean_election_leaves_transaction_open_on_all_replicas() {
    let Some(mut cluster) = three_brokers("markers-unclean") else { return };
    let mut producer = Producer::over(connect(&cluster, 0), "a", TxnVersion::V2, 60_000);
    send_to(&cluster, 1, &mut producer, "aborted");
    cluster.brokers[2].stop().unwrap();
    assert_eq!(producer.end(false), ErrorCode::None);
    send_to(&cluster, 1, &mut producer, "lost");
    assert_eq!(producer.end(true), ErrorCode::None);
    await_states(&mut connect(&cluster, 0), &["a CompleteCommit"]);
    elect_third_broker_uncleanly(&mut cluster);
    cluster.brokers[1].start().unwrap();
    cluster.prefer(TIMEOUT, |it| vec![if it.topic == "t" { 2 } else { 1 }]).unwrap();
    let mut reader = connect(&cluster, 1);
    until("the broker is the leader", || latest(&mut reader, 0) == 1);
    assert_eq!(read(&mut reader, true), ReadResult { values: vec![], ends: (0, 1) });
    end_cluster(cluster);
}
