//! Replicas of real brokers that were down, removed, or restored from a backup.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};
use serde_json::Value;
use tests::cluster::{Cluster, ClusterSpec};
use tests::layout::Partition;
use tests::paths;

use crate::fixture::{is_apache_kafka, port_rng};
use crate::wire::Client;

mod outages;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Starts one coordinator and `brokers` brokers.
fn start(name: &str, brokers: usize) -> Option<Cluster> {
    start_on(None, name, brokers)
}

fn start_on(
    network: Option<tests::network::Network>,
    name: &str,
    brokers: usize,
) -> Option<Cluster> {
    if is_apache_kafka() {
        return None;
    }
    let mut seeded = port_rng(name);
    let dir = paths::scratch(name).unwrap();
    let config = dir.join("broker.toml");
    fs::write(&config, "[defaults]\n\"log.retention.check.interval.ms\" = 1000\n").unwrap();
    let arguments = ["--shards", "1", "--memory", "64MiB", "--config", &config.to_string_lossy()];
    let arguments = arguments.map(str::to_owned).to_vec();
    let spec = ClusterSpec { coordinators: 1, arguments, network, ..ClusterSpec::default() };
    let mut cluster = Cluster::start(&dir, spec, &mut seeded).unwrap();
    for _ in 0..brokers {
        cluster.add_broker(&mut seeded).unwrap().launch().unwrap();
    }
    cluster.await_all().unwrap();
    run(&cluster, "cluster config --set log.cleaner.backoff.ms=50");
    Some(cluster)
}

fn finish(cluster: Cluster) {
    let dir = cluster.dir.clone();
    drop(cluster);
    fs::remove_dir_all(dir).unwrap();
}

pub(crate) fn run(cluster: &Cluster, line: &str) -> String {
    cluster.corelog(&line.split_whitespace().collect::<Vec<_>>()).unwrap()
}

/// Writes lines of the form `key:value`, where an empty value is a tombstone.
fn produce(cluster: &Cluster, topic: &str, lines: &str) {
    let mut command = Command::new(paths::corelog().unwrap());
    command.args(["produce", topic, "-qk:", "--empty-is-null", "-b", &cluster.bootstrap()]);
    let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
    assert!(child.wait().unwrap().success());
}

fn records(cluster: &Cluster) -> String {
    run(cluster, "consume t --exit -k :")
}

/// Sends DeleteRecords for `t` to the broker `id`, and returns the new log start offset.
fn delete_records(cluster: &Cluster, id: usize, offset: i64) -> Result<i64, ErrorCode> {
    let mut leader = Client::connect(cluster.brokers[id - 1].plan.kafka);
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset }];
    let topics = vec![DeleteRecordsTopic { name: "t", partitions }];
    let response =
        leader.call(Api::DeleteRecords, 1, &DeleteRecordsRequest { topics, timeout_ms: 30_000 });
    let result = &response.read::<DeleteRecordsResponse<'_>>().topics[0].partitions[0];
    if result.error_code.is_error() { Err(result.error_code) } else { Ok(result.low_watermark) }
}

fn until(what: &str, mut is_done: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_done() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(200));
    }
}

fn create_compacted(cluster: &Cluster) {
    let settings = "-scleanup.policy=compact -ssegment.ms=100 -sdelete.retention.ms=200 \
                    -smin.cleanable.dirty.ratio=0 -smin.insync.replicas=1";
    run(cluster, &format!("topic create t -p1 -r2 {settings}"));
    cluster.prefer(TIMEOUT, |_| vec![1, 2]).unwrap();
}

/// Keeps compaction busy until the leader has neither a record nor a tombstone for `key`.
fn until_compacted_away(cluster: &Cluster, key: &str) {
    until("the tombstone is removed", || {
        produce(cluster, "t", "filler:x\n");
        !records(cluster).contains(key)
    });
}

#[test]
fn replica_that_missed_a_tombstone_is_rebuilt() {
    let Some(mut cluster) = start("missed-tombstone", 2) else { return };
    create_compacted(&cluster);
    produce(&cluster, "t", "early:old\nlate:old\nkept:value\nearly:\n");
    until_compacted_away(&cluster, "early");
    cluster.brokers[1].stop().unwrap();
    produce(&cluster, "t", "late:\n");
    until_compacted_away(&cluster, "late");
    cluster.brokers[1].start().unwrap();
    cluster.await_layout(TIMEOUT, Partition::is_healthy).unwrap();
    cluster.prefer(TIMEOUT, |_| vec![2, 1]).unwrap();
    let found = records(&cluster);
    assert!(found.contains("kept:value") && !found.contains("late"), "{found}");
    assert_eq!(cluster.brokers[1].plan.metric("corelog_replica_rebuilds_total").unwrap(), 1.0);
    finish(cluster);
}

#[test]
fn compaction_continues_after_the_last_follower_is_removed() {
    let Some(cluster) = start("last-follower", 2) else { return };
    create_compacted(&cluster);
    cluster.prefer(TIMEOUT, |_| vec![1]).unwrap();
    produce(&cluster, "t", "key:old\nkey:\n");
    until_compacted_away(&cluster, "key");
    finish(cluster);
}

/// The segment files below `dir`, including those that were set aside.
fn segments(dir: &Path) -> Vec<PathBuf> {
    let entries = dir.read_dir().into_iter().flatten().flatten().map(|it| it.path());
    let is_segment = |path: &Path| path.extension().is_some_and(|it| it == "log");
    entries.flat_map(|path| if is_segment(&path) { vec![path] } else { segments(&path) }).collect()
}

#[test]
fn replicas_that_were_removed_during_an_outage_are_deleted() {
    let Some(mut cluster) = start("removed-replicas", 2) else { return };
    for topic in ["moved", "purged"] {
        run(&cluster, &format!("topic create {topic} -p1 -r2 -smin.insync.replicas=1"));
        // Large enough to be written to a segment file.
        produce(&cluster, topic, &format!("key:{}\n", "x".repeat(1_000)).repeat(3_000));
    }
    let dir = cluster.brokers[1].plan.dir.clone();
    cluster.brokers[1].stop().unwrap();
    assert_eq!(segments(&dir).len(), 2);
    run(&cluster, "topic delete purged --yes");
    run(&cluster, "topic purge purged");
    cluster.prefer(TIMEOUT, |_| vec![1]).unwrap();
    cluster.brokers[1].start().unwrap();
    until("the logs are deleted", || segments(&dir).is_empty());
    finish(cluster);
}

#[test]
fn sole_broker_starts_a_new_leader_epoch() {
    let Some(mut cluster) = start("sole-epoch", 1) else { return };
    run(&cluster, "topic create t -p1");
    let epoch = |cluster: &Cluster| {
        let topic: Value = serde_json::from_str(&run(cluster, "topic describe t --json")).unwrap();
        topic["partitions"][0]["leader_epoch"].as_i64().unwrap()
    };
    let before = epoch(&cluster);
    cluster.brokers[0].kill().unwrap();
    cluster.brokers[0].start().unwrap();
    assert!(epoch(&cluster) > before);
    finish(cluster);
}

#[test]
fn deleted_records_stay_deleted_after_a_failover() {
    let Some(mut cluster) = start("deleted-records", 2) else { return };
    run(&cluster, "topic create t -p1 -r2 -smin.insync.replicas=1");
    cluster.prefer(TIMEOUT, |_| vec![1, 2]).unwrap();
    produce(&cluster, "t", "a:1\nb:2\nc:3\n");
    assert_eq!(delete_records(&cluster, 1, 2), Ok(2));
    cluster.brokers[0].kill().unwrap();
    cluster.await_layout(TIMEOUT, |it| it.leader == 2).unwrap();
    assert_eq!(records(&cluster), "c:3\n");
    finish(cluster);
}
