//! A broker restarted with a different shard count, as on another machine or container, keeps all
//! its data.

use std::fs;
use std::time::Duration;

use protocol::{ErrorCode, ProducerEpoch, ProducerId};
use tests::cluster::{Cluster, ClusterSpec};
use tests::layout::Partition;
use tests::paths;
use tests::seeded::SeededRng;
use tests::wire::Wire;

use crate::compaction::verify;
use crate::fixture::{is_apache_kafka, now_ms};
use crate::groups::member::{commit, fetch, find, look_up, retry_while_loading};
use crate::wire::{Server, batch, idempotent};

const PARTITIONS: i32 = 7;
const OUT_OF_ORDER_SEQUENCE_NUMBER: i64 = 45;
const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn records_offsets_and_producers_survive_shard_count_changes() {
    let mut server =
        Server::start(&["--shards", "2", "--storage-shards", "1", "--memory", "64MiB"]);
    if server.is_kafka() {
        return;
    }
    let mut client = server.connect();
    assert_eq!(client.create("t", PARTITIONS, &[]), ErrorCode::None);
    let id = look_up(&mut client, "t").0;
    for group in ["a", "b", "c"] {
        assert_eq!(find(&mut client, 3, group).0, ErrorCode::None);
    }
    let producer = (ProducerId::new(9_000).unwrap(), ProducerEpoch::new(0).unwrap());
    let mut sent: Vec<Vec<u8>> = Vec::new();
    let mut kept = vec![Vec::new(); PARTITIONS as usize];
    for (round, (shards, storage_shards)) in
        (0..).zip([("1", "1"), ("3", "3"), ("8", "2"), ("8", "5"), ("2", "2")])
    {
        let mut wire = Wire::connect(server.plan.kafka).unwrap();
        // The last batch is recognized as a duplicate, and a sequence gap is detected.
        for (index, last) in (0..).zip(&sent) {
            assert_eq!(wire.produce("t", index, last).unwrap(), (0, i64::from(round - 1) * 2));
            let gap = idempotent(producer, round * 2 + 1, &[now_ms()]);
            assert_eq!(wire.produce("t", index, &gap).unwrap().0, OUT_OF_ORDER_SEQUENCE_NUMBER);
        }
        sent = (0..PARTITIONS)
            .map(|index| {
                let time = now_ms() + i64::from(index);
                let records = idempotent(producer, round * 2, &[time, time]);
                let placed = wire.produce("t", index, &records).unwrap();
                assert_eq!(placed, (0, i64::from(round) * 2));
                records
            })
            .collect();
        for (index, kept) in (0..).zip(&mut kept) {
            let (code, end, records) = wire.fetch("t", index, 0).unwrap();
            assert_eq!((code, end), (0, i64::from(round + 1) * 2));
            assert!(records.starts_with(kept), "partition {index} has other records than before");
            *kept = records;
        }
        let mut client = server.connect();
        for (group, index) in [("a", 0), ("b", 3), ("c", 6)] {
            let before = i64::from(round) - 1;
            let found = retry_while_loading(|| {
                let (code, offset, _) = fetch(&mut client, 7, group, id, index);
                (code, offset)
            });
            assert_eq!(found, before, "what group {group} committed before round {round}");
            let entry = (index, i64::from(round), "");
            assert_eq!(commit(&mut client, 8, group, id, entry), ErrorCode::None);
        }
        server.plan.arguments[1] = shards.to_owned();
        server.plan.arguments[3] = storage_shards.to_owned();
        server.kill_and_restart();
        let log = fs::read_to_string(&server.plan.log).unwrap();
        let message = log.lines().rfind(|line| line.contains("the number of shards has changed"));
        assert!(
            message.is_some_and(|it| it.contains(&format!("now={shards} "))
                && it.contains(&format!("storage_shards={storage_shards} "))),
            "{log}"
        );
    }
    let mut wire = Wire::connect(server.plan.kafka).unwrap();
    for (index, kept) in (0..).zip(&kept) {
        assert_eq!(wire.fetch("t", index, 0).unwrap().2, *kept);
    }
    server.kill();
    verify(&server.plan.dir);
}

#[test]
fn cluster_brokers_restart_with_different_shard_counts() {
    if is_apache_kafka() {
        return;
    }
    let dir = paths::scratch("shards").unwrap();
    let mut seeded = SeededRng::new(u64::from(std::process::id()) << 32 | 77);
    let arguments = ["--shards", "2", "--memory", "64MiB"].map(str::to_owned).to_vec();
    let shape = ClusterSpec { coordinators: 1, brokers: 2, arguments, ..ClusterSpec::default() };
    let mut cluster = Cluster::start(&dir, shape, &mut seeded).unwrap();
    let both = ["--replication-factor", "2", "--partitions", "4"];
    cluster.corelog(&[&["topic", "create", "t"], &both[..]].concat()).unwrap();
    cluster.await_layout(TIMEOUT, Partition::is_healthy).unwrap();

    let changes = [Some((0, "3")), Some((1, "1")), Some((0, "1")), None];
    for (round, change) in (0..).zip(changes) {
        // Swap the leaders each round, and produce to each partition's leader.
        cluster.prefer(TIMEOUT, |it| it.replicas.iter().rev().copied().collect()).unwrap();
        for partition in cluster.layout().unwrap() {
            let leader = cluster.brokers.iter().find(|it| i64::from(it.id) == partition.leader);
            let mut wire = Wire::connect(leader.unwrap().plan.kafka).unwrap();
            let index = i32::try_from(partition.index).unwrap();
            assert_eq!(wire.produce("t", index, &batch(&[now_ms()])).unwrap(), (0, round));
            let (code, _, records) = wire.fetch("t", index, 0).unwrap();
            assert_eq!((code, records.len()), (0, (round as usize + 1) * batch(&[0]).len()));
        }
        let Some((at, shards)) = change else { break };
        let broker = &mut cluster.brokers[at];
        broker.kill().unwrap();
        broker.plan.arguments[1] = shards.to_owned();
        broker.start().unwrap();
        cluster.await_layout(TIMEOUT, Partition::is_healthy).unwrap();
    }
    for broker in &mut cluster.brokers {
        broker.stop().unwrap();
        verify(&broker.plan.dir);
    }
    cluster.coordinators[0].stop().unwrap();
    fs::remove_dir_all(&dir).unwrap();
}
