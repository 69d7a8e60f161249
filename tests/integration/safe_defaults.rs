//! Advertised addresses, the replication of internal topics, and the defaults that DescribeConfigs
//! reports.

use std::process::Command;
use std::time::Duration;

use tests::cluster::{Cluster, ClusterSpec};
use tests::paths;
use tests::seeded::SeededRng;

use crate::fixture::is_apache_kafka;

const TIMEOUT: Duration = Duration::from_secs(120);

#[test]
fn unusable_advertised_addresses_are_rejected_before_anything_starts() {
    for (flags, hint) in [
        ("broker --coordinators c:1 --kafka 0.0.0.0:0", "set --advertise"),
        ("server --quorum 1@c:1 --native 0.0.0.0:0", "set --advertise"),
        ("broker --coordinators c:1 --advertise 0.0.0.0:9092", "cannot connect to the advertised"),
        ("broker --coordinators c:1 --advertise host:0", "cannot connect to the advertised"),
    ] {
        let mut command = Command::new(paths::corelog().unwrap());
        command.args(flags.split(' ')).args(["--id", "1", "--dir", "/nonexistent/corelog"]);
        let output = command.output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && printed.contains(hint), "{flags}: {printed}");
    }
}

#[test]
fn a_joining_broker_needs_its_own_address_and_replicates_internal_topics() {
    if is_apache_kafka() {
        return;
    }
    let dir = paths::scratch("safe-defaults").unwrap();
    let mut seeded = SeededRng::new(u64::from(std::process::id()) << 32 | 43);
    let arguments = ["--shards", "1", "--memory", "64MiB"].map(String::from).to_vec();
    let defaults = vec![("num.partitions", 2)];
    let spec =
        ClusterSpec { coordinators: 1, brokers: 1, arguments, defaults, ..Default::default() };
    let mut cluster = Cluster::start(&dir, spec, &mut seeded).unwrap();
    let configs = cluster.command(&["config", "--broker", "1", "--all"]).unwrap();
    let is_set = |line: &str| line.split_whitespace().take(2).eq(["num.partitions", "2"]);
    assert!(configs.lines().any(is_set), "the coordinator's value is missing: {configs}");
    cluster.corelog(&["topic", "create", "t"]).unwrap();
    cluster.corelog(&["consume", "t", "--group", "g", "--exit"]).unwrap();

    let taken = cluster.bootstrap();
    let second = cluster.add_broker(&mut seeded).unwrap();
    second.plan.arguments.extend(["--advertise".to_owned(), taken]);
    let error = second.start().unwrap_err().to_string();
    assert!(error.contains("Broker 1 already advertises"), "{error}");
    second.plan.arguments.truncate(second.plan.arguments.len() - 2);
    second.start().unwrap();
    let replicas = |topic: &str| if topic == "t" { 1 } else { 2 };
    cluster.await_layout(TIMEOUT, |it| it.in_sync.len() == replicas(&it.topic)).unwrap();
    assert!(cluster.layout().unwrap().iter().any(|it| it.topic == "__consumer_offsets"));
    drop(cluster);
    std::fs::remove_dir_all(dir).unwrap();
}
