//! Checks that all replicas of each partition end up byte-identical.

use std::collections::BTreeMap;
use std::time::Duration;

use client::Admin;
use protocol::{PartitionIndex, TopicPartition};
use runtime::World;
use storage::{Log, Manifest, ReadLimit, Store, StoreConfig};
use tests::replicas::{Replica, compare as compare_copies};

use crate::load::connect;
use crate::machines::{Machines, brokers, tiny};

/// Time for in-sync followers to fetch the last records after producing has stopped.
const SETTLED: Duration = Duration::from_secs(1);

/// What the replicas of a topic must have in common.
#[derive(Clone, Copy)]
pub(crate) enum Agreement {
    Exact,
    /// The bytes from the highest log start offset on, because retention is not synchronized.
    FromCommonStart,
    /// Only the end offset, because each replica compacts on its own.
    EndOffset,
}

/// The topic name and the replicas of each partition.
pub(crate) type Assignment = BTreeMap<TopicPartition, (String, Vec<i32>)>;

/// Waits for the followers, and returns the assignment.
pub(crate) async fn assigned(world: &World) -> Assignment {
    world.sleep(SETTLED).await;
    let admin = Admin::new(&connect(world, false).await);
    let topics = admin.list_topics().await.expect("a healthy cluster lists its topics");
    let mut assigned = BTreeMap::new();
    for name in topics.iter().map(|it| &it.name) {
        let topic =
            admin.describe_topic(name).await.expect("a healthy cluster describes its topics");
        for partition in &topic.partitions {
            let index = PartitionIndex::new(partition.index).expect("a valid partition index");
            let id = TopicPartition { topic: topic.id(), index };
            assigned.insert(id, (name.clone(), partition.replicas.clone()));
        }
    }
    assigned
}

/// Kills all brokers and compares the replicas on their disks.
pub(crate) async fn compare(
    machines: &Machines,
    assigned: Assignment,
    agreement: impl Fn(&str) -> Agreement,
) {
    brokers().for_each(|broker| machines.sim.end_process(broker.machine()));
    let mut copies: BTreeMap<TopicPartition, Vec<Replica>> = BTreeMap::new();
    for (broker, id) in brokers().zip(1..) {
        let machine = machines.sim.world(broker.machine());
        let manifest = Manifest::read(&machine, "/data".as_ref()).await;
        let shards = manifest.expect("an intact disk").shards;
        for context in machines.sim.shards(broker.machine(), shards as usize) {
            let config = StoreConfig {
                journal_bytes: 2 << 20,
                tuning: tiny(),
                ..StoreConfig::new("/data", context.shard)
            };
            let (store, _) = Store::open(context.world, config).await.expect("an intact disk");
            for log in store.logs() {
                let partition = log.partition();
                if assigned.get(&partition).is_some_and(|(_, replicas)| replicas.contains(&id)) {
                    copies.entry(partition).or_default().push(read(id, &log).await);
                }
            }
            store.close().await.expect("an intact disk");
        }
    }
    for (partition, (name, wanted)) in &assigned {
        let copies = copies.entry(*partition).or_default();
        match agreement(name) {
            Agreement::Exact => {}
            Agreement::FromCommonStart => crate::tiering::align(copies),
            Agreement::EndOffset => {
                copies.iter_mut().for_each(|it| (it.start, it.bytes) = (0, Vec::new()));
            }
        }
        let found = compare_copies(wanted, copies);
        assert!(found.is_empty(), "{name} ({partition}): {found:?}");
    }
}

async fn read(broker: i32, log: &Log) -> Replica {
    let (start, end) = (log.log_start_offset(), log.log_end_offset());
    let (mut at, mut bytes) = (start, Vec::new());
    while at < end {
        let limit = ReadLimit { max_bytes: 1 << 20, end, at_least_one: true };
        let read = log.read(at, limit).await;
        let read =
            read.unwrap_or_else(|error| panic!("broker {broker}, {}: {error}", log.partition()));
        assert!(read.next > at, "broker {broker}: nothing can be read at {at}, before {end}");
        read.slices.iter().for_each(|slice| bytes.extend_from_slice(slice));
        at = read.next;
    }
    Replica { broker, start: start.get(), end: end.get(), bytes }
}
