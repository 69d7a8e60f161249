//! Tests the health probes on a standalone broker and in a cluster that loses nodes.

use std::process::Command;
use std::time::Duration;

use tests::cluster::{Cluster, ClusterSpec};
use tests::layout::Partition;
use tests::paths;
use tests::seeded::SeededRng;

use crate::fixture::{Fixture, is_apache_kafka};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn health_endpoints_and_command_report_ok() {
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start("health");
    for path in ["/health", "/health/live", "/health/ready"] {
        let response = fixture.plan.get(path).unwrap();
        assert!(response.starts_with("HTTP/1.1 200 OK"), "{path}: {response}");
        assert!(response.contains("\"status\":\"ok\""), "{path}: {response}");
    }
    assert!(fixture.plan.get("/health/other").unwrap().starts_with("HTTP/1.1 404 "));

    // `corelog health` does the same where curl is not installed.
    let run_health = |admin: u16, probe: &str| {
        let mut command = Command::new(paths::corelog().unwrap());
        command.args(["health", probe, "--admin", &format!("127.0.0.1:{admin}")]);
        command.output().unwrap()
    };
    for probe in ["live", "ready"] {
        let output = run_health(fixture.plan.admin, probe);
        assert!(output.status.success(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains("\"status\":\"ok\""));
    }
    let elsewhere = run_health(fixture.plan.kafka, "live");
    assert_eq!(elsewhere.status.code(), Some(1), "{elsewhere:?}");
    fixture.finish();
}

#[test]
fn broker_without_cluster_is_live_but_not_ready() {
    if is_apache_kafka() {
        return;
    }
    let dir = paths::scratch("health-cluster").unwrap();
    let shape = ClusterSpec { coordinators: 1, brokers: 2, ..ClusterSpec::default() };
    let mut seeded = SeededRng::new(u64::from(std::process::id()) ^ 0x4EA1);
    let mut cluster = Cluster::start(&dir, shape, &mut seeded).unwrap();
    cluster.corelog(&["topic", "create", "t", "--replication-factor", "2"]).unwrap();
    cluster.await_layout(TIMEOUT, Partition::is_healthy).unwrap();
    for broker in &cluster.brokers {
        broker.plan.await_readiness(true, TIMEOUT).unwrap();
    }

    // Kill all other nodes, leaving the first broker isolated.
    cluster.coordinators[0].kill().unwrap();
    cluster.brokers[1].kill().unwrap();
    let alone = cluster.brokers[0].plan.clone();
    alone.await_readiness(false, TIMEOUT).unwrap();
    assert!(alone.get("/health/ready").unwrap().contains("cannot reach the cluster"));
    assert!(alone.get("/health/live").unwrap().starts_with("HTTP/1.1 200 "));

    cluster.coordinators[0].start().unwrap();
    alone.await_readiness(true, TIMEOUT).unwrap();
    cluster.brokers[1].start().unwrap();
    cluster.brokers[1].plan.await_readiness(true, TIMEOUT).unwrap();
    cluster.await_layout(TIMEOUT, Partition::is_healthy).unwrap();
    for member in cluster.brokers.iter_mut().chain(&mut cluster.coordinators) {
        member.stop().unwrap();
    }
    std::fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn idle_connections_do_not_block_probes() {
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start("health-silent");
    let connect = |_| std::net::TcpStream::connect(("127.0.0.1", fixture.plan.admin)).unwrap();
    let silent: Vec<_> = (0..100).map(connect).collect();
    assert!(fixture.plan.get("/health/live").unwrap().starts_with("HTTP/1.1 200 OK"));
    drop(silent);
    fixture.finish();
}
