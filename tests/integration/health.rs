//! Tests the health probes on a standalone broker and in a cluster that loses nodes.

use std::process::Command;
use std::time::Duration;

use tests::cluster::{Cluster, Shape};
use tests::layout::Partition;
use tests::place;
use tests::seeded::Seeded;

use crate::fixture::{Fixture, is_foreign};

const PATIENCE: Duration = Duration::from_secs(30);

#[test]
fn each_question_has_its_answer() {
    if is_foreign() {
        return;
    }
    let fixture = Fixture::start("health");
    for path in ["/health", "/health/live", "/health/ready"] {
        let answer = fixture.plan.get(path).unwrap();
        assert!(answer.starts_with("HTTP/1.1 200 OK"), "{path}: {answer}");
        assert!(answer.contains("\"status\":\"ok\""), "{path}: {answer}");
    }
    assert!(fixture.plan.get("/health/other").unwrap().starts_with("HTTP/1.1 404 "));

    // `corelog health` does the same where curl is not installed.
    let ask = |admin: u16, question: &str| {
        let mut command = Command::new(place::corelog().unwrap());
        command.args(["health", question, "--admin", &format!("127.0.0.1:{admin}")]);
        command.output().unwrap()
    };
    for question in ["live", "ready"] {
        let output = ask(fixture.plan.admin, question);
        assert!(output.status.success(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains("\"status\":\"ok\""));
    }
    let elsewhere = ask(fixture.plan.kafka, "live");
    assert_eq!(elsewhere.status.code(), Some(1), "{elsewhere:?}");
    fixture.finish();
}

#[test]
fn a_cluster_that_falls_apart_takes_brokers_out_of_service_and_kills_none() {
    if is_foreign() {
        return;
    }
    let dir = place::scratch("health-cluster").unwrap();
    let shape = Shape { coordinators: 1, brokers: 2, ..Shape::default() };
    let mut seeded = Seeded::new(u64::from(std::process::id()) ^ 0x4EA1);
    let mut cluster = Cluster::start(&dir, shape, &mut seeded).unwrap();
    cluster.corelog(&["topic", "create", "t", "--replication-factor", "2"]).unwrap();
    cluster.await_layout(PATIENCE, Partition::is_whole).unwrap();
    for broker in &cluster.brokers {
        broker.plan.await_readiness(true, PATIENCE).unwrap();
    }

    // Kill all other nodes, leaving the first broker isolated.
    cluster.coordinators[0].kill().unwrap();
    cluster.brokers[1].kill().unwrap();
    let alone = cluster.brokers[0].plan.clone();
    alone.await_readiness(false, PATIENCE).unwrap();
    assert!(alone.get("/health/ready").unwrap().contains("cannot reach the cluster"));
    assert!(alone.get("/health/live").unwrap().starts_with("HTTP/1.1 200 "));

    cluster.coordinators[0].start().unwrap();
    alone.await_readiness(true, PATIENCE).unwrap();
    cluster.brokers[1].start().unwrap();
    cluster.brokers[1].plan.await_readiness(true, PATIENCE).unwrap();
    cluster.await_layout(PATIENCE, Partition::is_whole).unwrap();
    for member in cluster.brokers.iter_mut().chain(&mut cluster.coordinators) {
        member.stop().unwrap();
    }
    std::fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn silent_connections_keep_no_probe_out() {
    if is_foreign() {
        return;
    }
    let fixture = Fixture::start("health-silent");
    let connect = |_| std::net::TcpStream::connect(("127.0.0.1", fixture.plan.admin)).unwrap();
    let silent: Vec<_> = (0..100).map(connect).collect();
    assert!(fixture.plan.get("/health/live").unwrap().starts_with("HTTP/1.1 200 OK"));
    drop(silent);
    fixture.finish();
}
