//! Partition reassignment: immediately after topic creation, and under a replication throttle
//! (KIP-73).

use std::fs;
use std::time::{Duration, Instant};

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignablePartition,
    ReassignableTopic,
};
use serde_json::json;
use tests::batch::{batch, record};
use tests::cluster::{Cluster, ClusterSpec};
use tests::paths;
use tests::wire::Wire;

use crate::fixture::{end_cluster, is_apache_kafka, now_ms, port_rng};
use crate::wait::eventually;
use crate::wire::Client;

const MIB: usize = 1 << 20;
/// Number of batches to move, each of nearly 1 MiB.
const BATCHES: usize = 24;
/// Minimum duration of the move. One response carries 8 MiB at any rate, so the last 8 MiB are not
/// delayed.
const LEAST: Duration = Duration::from_secs(3);

/// Reassigns the topic to broker `to`. Returns the elapsed time and the command's output.
fn move_to(cluster: &Cluster, to: i64, more: &[&str]) -> (Duration, String) {
    let file = cluster.brokers[0].plan.dir.with_extension("moves.json");
    let moves = json!([{"topic": "big", "partition": 0, "replicas": [to]}]);
    fs::write(&file, json!({"version": 1, "partitions": moves}).to_string()).unwrap();
    let name = file.to_string_lossy();
    let started_at = Instant::now();
    let printed = cluster.command(&[&["reassign", "--plan", &name], more].concat()).unwrap();
    (started_at.elapsed(), printed)
}

/// Starts two brokers with a default replication factor of 1.
fn two_brokers(name: &str) -> Cluster {
    let dir = paths::scratch(name).unwrap();
    let mut seeded = port_rng(name);
    let arguments = ["--shards", "2", "--memory", "64MiB"].map(str::to_owned).to_vec();
    let defaults = vec![("default.replication.factor", 1)];
    let shape =
        ClusterSpec { coordinators: 1, brokers: 2, arguments, defaults, ..ClusterSpec::default() };
    Cluster::start(&dir, shape, &mut seeded).unwrap()
}

/// The other broker may not have the topic's metadata yet, but the controller does.
#[test]
fn new_topic_can_be_reassigned_through_any_broker() {
    if is_apache_kafka() {
        return;
    }
    let cluster = two_brokers("move-at-once");
    let [mut one, mut other] = [0, 1].map(|at| Client::connect(cluster.brokers[at].plan.kafka));
    for number in 0..50 {
        let name = format!("t{number}");
        assert_eq!(one.create(&name, 1, &[]), ErrorCode::None);
        // Cancelling returns `NoReassignmentInProgress` only if the topic is known.
        let partitions = vec![ReassignablePartition { partition_index: 0, replicas: None }];
        let topics = vec![ReassignableTopic { name: &name, partitions }];
        let request = AlterPartitionReassignmentsRequest { topics, ..Default::default() };
        let response = other.call(Api::AlterPartitionReassignments, 0, &request);
        let decoded = response.read::<AlterPartitionReassignmentsResponse<'_>>();
        let code = decoded.responses[0].partitions[0].error_code;
        assert_eq!(code, ErrorCode::NoReassignmentInProgress, "{name}");
    }
    end_cluster(cluster);
}

#[test]
fn reassignment_respects_replication_throttle() {
    if is_apache_kafka() {
        return;
    }
    let cluster = two_brokers("throttle");
    let mut wire = Wire::connect(cluster.brokers[0].plan.kafka).unwrap();
    assert_eq!(wire.create_topic("big", 1, &[]).unwrap(), 0);
    let placed = cluster.layout().unwrap();
    let from = placed.iter().find(|it| it.topic == "big").unwrap().leader;
    let to = 3 - from;
    let leader = cluster.brokers.iter().find(|it| i64::from(it.id) == from).unwrap();
    let mut wire = Wire::connect(leader.plan.kafka).unwrap();
    let filled = batch(&[record(0, b"k", &vec![0x5A; MIB - 1_000])], now_ms());
    for _ in 0..BATCHES {
        assert_eq!(wire.produce("big", 0, &filled).unwrap().0, 0);
    }

    let (took, printed) = move_to(&cluster, to, &["--throttle", "4MiB"]);
    assert!(took >= LEAST, "{BATCHES} MiB at 4 MiB/s came within {took:?}: {printed}");
    assert!(printed.contains("replication is throttled to 4.0 MiB/s"), "{printed}");
    // The throttle was removed when the move finished.
    for broker in ["1", "2"] {
        let settings = cluster.command(&["config", "--broker", broker]).unwrap();
        assert!(!settings.contains("4194304"), "{settings}");
    }
    let (_, printed) = move_to(&cluster, from, &[]);
    assert!(!printed.contains("throttled"), "{printed}");
    // A throttle that was in effect before is restored.
    let earlier = "leader.replication.throttled.rate=987654321";
    cluster.command(&["config", "--broker", "1", "--set", earlier]).unwrap();
    move_to(&cluster, to, &["--throttle", "1GiB"]);
    eventually("the earlier throttle is back", || {
        let settings = cluster.command(&["config", "--broker", "1"]).unwrap();
        settings.contains("987654321") && !settings.contains("1073741824")
    });
    assert!(cluster.command(&["unthrottle"]).unwrap().contains("replication throttles removed"));
    end_cluster(cluster);
}
