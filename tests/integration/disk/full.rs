//! What operators and clients see when a disk fills up, and how the cluster recovers.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::PathBuf;
use std::time::Duration;

use tests::broker::Broker;
use tests::layout::Partition;
use tests::wire::Wire;

use super::{Volume, offsets, one};
use crate::cli;
use crate::deleted_topics::corelog;
use crate::fixture::{Fixture, end_cluster, is_apache_kafka, start_cluster};
use crate::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);
const CONFIG: &str = "any-file-system = true\n";

impl Volume {
    /// Uses all free space, as another process could. Returns the file that holds it.
    fn fill(&self) -> PathBuf {
        let path = self.0.join("ballast");
        let mut file = File::options().create(true).append(true).open(&path).unwrap();
        let error = io::copy(&mut io::repeat(1).take(1 << 30), &mut file).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        path
    }
}

/// Prepares `corelog dev` on a small volume.
fn on_volume(name: &str) -> Option<(Fixture, Volume)> {
    if is_apache_kafka() {
        return None;
    }
    let mut fixture = Fixture::prepare(name, CONFIG);
    let volume = Volume::of(&fixture.dir.join("volume"), 128)?;
    fixture.plan.dir = volume.0.join("broker");
    fixture.launch();
    let has_reserve = |dir| fs::metadata(fixture.plan.dir.join(dir)).is_ok_and(|it| it.len() > 0);
    eventually("the reserves exist", || {
        has_reserve("reserve") && has_reserve("coordinator/log/reserve")
    });
    Some((fixture, volume))
}

#[test]
fn broker_with_a_full_disk_hands_over_its_partitions_and_rejoins() {
    let Some(mut cluster) = start_cluster("disk-handover", 3, CONFIG) else { return };
    let Some(volume) = Volume::of(&cluster.dir.join("volume"), 64) else { return };
    cluster.brokers[2].stop().unwrap();
    cluster.brokers[2].plan.dir = volume.0.join("broker");
    cluster.brokers[2].start().unwrap();
    let (full, plan) = (i64::from(cluster.brokers[2].id), cluster.brokers[2].plan.clone());
    // Each new topic is led by the broker with the fewest leaderships.
    let topics = ["a", "b", "c"];
    for topic in topics {
        let create =
            ["topic", "create", topic, "-p", "1", "-r", "3", "-s", "min.insync.replicas=2"];
        cluster.corelog(&create).unwrap();
    }
    cluster.await_layout(TIMEOUT, Partition::is_healthy).unwrap();
    assert!(cluster.layout().unwrap().iter().any(|it| it.leader == full));
    let connect = |topic: &str| {
        let leader = cluster.layout().unwrap().iter().find(|it| it.topic == topic)?.leader;
        let node = cluster.brokers.iter().find(|it| i64::from(it.id) == leader)?;
        Wire::connect(node.plan.kafka).ok()
    };
    let mut acknowledged = Vec::new();
    let mut write_all = || {
        for topic in topics {
            eventually("a write is acknowledged", || {
                let response =
                    connect(topic).map(|mut it| it.produce(topic, 0, &one(&vec![7; 99_999])));
                let Some(Ok((0, offset))) = response else { return false };
                acknowledged.push((topic, offset));
                true
            });
        }
    };
    write_all();

    let ballast = volume.fill();
    write_all();
    cluster
        .await_layout(TIMEOUT, |it| it.in_sync.len() == 2 && !it.in_sync.contains(&full))
        .unwrap();
    write_all();
    let health = plan.get("/health").unwrap();
    assert!(health.starts_with("HTTP/1.1 503") && health.contains("disk is full"), "{health}");
    assert!(plan.get("/health/live").unwrap().starts_with("HTTP/1.1 200"));
    assert!(plan.metric("corelog_disk_full").unwrap() > 0.0);
    eventually("the log says so", || {
        fs::read_to_string(&plan.log).unwrap().contains("disk is full")
    });
    cluster.corelog(&["topic", "create", "new", "-p", "3", "-r", "2"]).unwrap();
    cluster.await_layout(TIMEOUT, |it| it.topic != "new" || !it.replicas.contains(&full)).unwrap();

    fs::remove_file(ballast).unwrap();
    cluster.await_layout(TIMEOUT, Partition::is_healthy).unwrap();
    assert!(plan.get("/health").unwrap().starts_with("HTTP/1.1 200"));
    write_all();
    for (topic, offset) in acknowledged {
        let stored = offsets(&mut connect(topic).unwrap(), topic);
        assert!(stored.contains(&offset), "offset {offset} of {topic} is not in {stored:?}");
    }
    cluster.brokers.pop().unwrap().stop().unwrap();
    drop(volume);
    end_cluster(cluster);
}

#[test]
fn dev_starts_on_a_full_disk_and_recovers_when_a_topic_is_deleted() {
    let Some((mut fixture, volume)) = on_volume("disk-start") else { return };
    let mut wire = fixture.topic("hog", &[]);
    for _ in 0..40 {
        assert_eq!(wire.produce("hog", 0, &one(&vec![1; 500_000])).unwrap().0, 0);
    }
    assert_eq!(fixture.topic("kept", &[]).produce("kept", 0, &one(b"before")).unwrap(), (0, 0));
    fixture.kill();
    volume.fill();
    fixture.launch();
    assert!(fixture.plan.get("/health").unwrap().contains("disk full"));
    assert_eq!(offsets(&mut fixture.connect(), "kept"), [0], "reads work");
    let rejected = corelog(&fixture, &["produce", "kept", "--timeout", "3s"], "x\n");
    let error = String::from_utf8_lossy(&rejected.stderr);
    assert!(!rejected.status.success() && error.contains("disk of broker 1 is full"), "{error}");

    cli::run(&fixture.plan, &["topic", "delete", "hog"]);
    eventually("writes resume", || {
        fixture.connect().produce("kept", 0, &one(b"after")).unwrap().0 == 0
    });
    eventually("health recovers", || fixture.plan.get("/health").unwrap().contains("\"ok\""));
    assert_eq!(cli::run(&fixture.plan, &["topic", "list", "--deleted", "--json"]), "");
    fixture.kill();
    drop(volume);
    fixture.clean_up();
}

#[test]
fn dev_exits_when_its_coordinator_fails() {
    let Some((mut fixture, volume)) = on_volume("disk-coordinator") else { return };
    fixture.kill();
    fs::remove_file(fixture.plan.dir.join("coordinator/log/reserve")).unwrap();
    // Without this file, the coordinator has to write it after it has started.
    fs::remove_file(fixture.plan.dir.join("coordinator/quorum")).unwrap();
    volume.fill();
    // The broker fails too, before or after the coordinator. Neither order may end the process by a
    // signal, which systemd takes for a clean stop.
    for _ in 0..10 {
        fs::write(&fixture.plan.log, "").unwrap();
        let status = Broker::launch(&fixture.plan).unwrap().wait(TIMEOUT).unwrap();
        assert_eq!(status.code(), Some(1), "{status}: {}", fixture.log());
        fixture.await_log("No space left on device");
    }
    drop(volume);
    fixture.clean_up();
}
