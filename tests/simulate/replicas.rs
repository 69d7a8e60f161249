//! Checks the replicas on the brokers' disks: each in-sync replica has the committed records, and
//! all replicas of a partition end up byte-identical.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Admin, OffsetQuery, PartitionView, TopicView};
use protocol::{PartitionIndex, TopicPartition};
use runtime::World;
use runtime::sim::{DiskFaults, NodeId, SimDisk};
use storage::{Log, Manifest, ReadLimit, Store, StoreConfig};
use tests::replicas::{Replica, compare as compare_copies};

use crate::health::describe_all;
use crate::load::connect;
use crate::machines::{Machines, brokers, tiny};

/// The machine on which copies of the brokers' disks are opened.
const INSPECTOR: NodeId = NodeId(46);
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
    /// Each replica must reach the high watermark from before the shutdown. End offsets may differ,
    /// because a group coordinator can still append after a follower has stopped.
    HighWatermark,
}

/// For each partition: the topic name, the broker ids of the replicas, and the high watermark.
/// Only partitions of internal topics have the high watermark.
pub(crate) type Assignment = BTreeMap<TopicPartition, (String, Vec<i32>, Option<i64>)>;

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
            let mut high_watermark = None;
            if name.starts_with("__") {
                let end = admin.list_offset(name, partition.index, OffsetQuery::Latest).await;
                high_watermark = end.expect("a healthy cluster lists offsets").offset;
            }
            let replicas = partition.replicas.clone();
            assigned.insert(id_of(&topic, partition), (name.clone(), replicas, high_watermark));
        }
    }
    assigned
}

fn id_of(topic: &TopicView, partition: &PartitionView) -> TopicPartition {
    let index = PartitionIndex::new(partition.index).expect("a valid partition index");
    TopicPartition { topic: topic.id(), index }
}

/// Recovers the stores on `disk`, and calls `visit` with each log.
pub(crate) async fn recover(machines: &Machines, disk: SimDisk, mut visit: impl AsyncFnMut(Log)) {
    for dir in machines.log_dirs {
        recover_directory(&machines.sim, disk.at(dir.as_ref()), dir, &mut visit).await;
    }
}

async fn recover_directory(
    sim: &runtime::sim::Sim,
    disk: SimDisk,
    dir: &str,
    visit: &mut impl AsyncFnMut(Log),
) {
    disk.set_faults(DiskFaults::instant());
    sim.set_disk(INSPECTOR, disk);
    let manifest = Manifest::read(&sim.world(INSPECTOR), dir.as_ref()).await;
    for context in sim.shards(INSPECTOR, manifest.expect("an intact disk").shards as usize) {
        let config = StoreConfig {
            journal_bytes: 2 << 20,
            tuning: tiny(),
            ..StoreConfig::new(dir, context.shard)
        };
        let open = async || {
            Store::open(context.world.clone(), config.clone()).await.expect("an intact disk").0
        };
        let mut store = open().await;
        // A checkpoint can come at any time. The next start replays entries that it reflects.
        if context.world.random().is_multiple_of(2) {
            store.flush().await.expect("an intact disk");
            store.close().await.expect("an intact disk");
            store = open().await;
        }
        for log in store.logs() {
            visit(log).await;
        }
        store.close().await.expect("an intact disk");
    }
    sim.kill(INSPECTOR);
}

/// Checks that each in-sync replica would have all committed records if its broker lost power now.
/// The brokers keep running; `seed` decides which unsynced writes the copies of their disks keep.
///
/// After a real restart, replication would often repair such a loss before a client noticed it.
pub(crate) async fn check_durable(machines: &Machines, world: &World, seed: u64) {
    let admin = Admin::new(&connect(world, false).await);
    let mut committed = BTreeMap::new();
    for topic in describe_all(world, &admin).await {
        for partition in &topic.partitions {
            let end = admin.list_offset(topic.name(), partition.index, OffsetQuery::Latest).await;
            let end = end.ok().and_then(|it| it.offset).unwrap_or(0);
            committed.insert(id_of(&topic, partition), (partition.clone(), end));
        }
    }
    let disks: Vec<_> = brokers().map(|it| machines.sim.disk(it.machine()).crash(seed)).collect();
    let mut ends = BTreeMap::new();
    for (disk, id) in disks.into_iter().zip(1..) {
        let note = async |log: Log| {
            // A move leaves two logs for a moment.
            let end = ends.entry((log.partition(), id)).or_default();
            *end = log.log_end_offset().get().max(*end);
        };
        recover(machines, disk, note).await;
    }
    // A replica may have left meanwhile, and that takes time to reach every broker's metadata.
    world.sleep(crate::health::POLL_INTERVAL).await;
    for topic in describe_all(world, &admin).await {
        for partition in &topic.partitions {
            let id = id_of(&topic, partition);
            let Some((_, end)) = committed.get(&id).filter(|it| it.0 == *partition) else {
                continue;
            };
            for broker in &partition.in_sync {
                let found = ends.get(&(id, *broker));
                assert!(
                    found.unwrap_or(&0) >= end,
                    "after a power cut, the log of {} ({id}) on broker {broker} would end at {found:?}, below the high watermark {end}",
                    topic.name()
                );
            }
        }
    }
}

/// Kills all brokers and compares the replicas on their disks.
pub(crate) async fn compare(
    machines: &Machines,
    assigned: Assignment,
    agreement: impl Fn(&str) -> Agreement,
) {
    brokers().for_each(|broker| machines.sim.end_process(broker.machine()));
    let mut copies: BTreeMap<TopicPartition, Vec<Replica>> = BTreeMap::new();
    let mut epochs: BTreeMap<TopicPartition, Vec<Vec<(i32, i64)>>> = BTreeMap::new();
    for (broker, id) in brokers().zip(1..) {
        let note = async |log: Log| {
            let partition = log.partition();
            if assigned.get(&partition).is_some_and(|(_, replicas, _)| replicas.contains(&id)) {
                epochs.entry(partition).or_default().push(log.latest_epochs(usize::MAX));
                copies.entry(partition).or_default().push(read(id, &log).await);
            }
        };
        recover(machines, machines.sim.disk(broker.machine()), note).await;
    }
    for (partition, (name, wanted, high_watermark)) in &assigned {
        let copies = copies.entry(*partition).or_default();
        // A log's first epoch may have lost its first records, and one at its end has none.
        let epochs = epochs.entry(*partition).or_default();
        let first = epochs.iter().filter_map(|it| Some(it.first()?.1)).max();
        let is_inside = |offset| first < Some(offset) && copies.iter().all(|it| offset < it.end);
        epochs.iter_mut().for_each(|it| it.retain(|it| is_inside(it.1)));
        assert!(epochs.is_sorted_by(|a, b| a == b), "{name} ({partition}): epochs {epochs:?}");
        match agreement(name) {
            Agreement::Exact => {}
            Agreement::FromCommonStart => crate::tiering::align(copies),
            Agreement::EndOffset => {
                copies.iter_mut().for_each(|it| (it.start, it.bytes) = (0, Vec::new()));
            }
            Agreement::HighWatermark => {
                let end = high_watermark.expect("an internal topic");
                for it in copies.iter_mut() {
                    assert!(it.end >= end, "{name} ends below {end} on broker {}", it.broker);
                    (it.start, it.end, it.bytes) = (0, end, Vec::new());
                }
            }
        }
        let found = compare_copies(wanted, copies);
        assert!(found.is_empty(), "{name} ({partition}): {found:?}");
    }
}

pub(crate) async fn read(broker: i32, log: &Log) -> Replica {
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
