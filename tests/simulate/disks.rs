//! Fills, fails or stalls a disk of an otherwise healthy cluster, and checks that the cluster stays
//! available. The schedule's other clients keep running, so their history checks safety.

use std::time::Duration;

use client::{Admin, Cluster, PartitionView, Producer, ProducerConfig, Record};
use runtime::World;
use runtime::sim::{DiskFaults, SimDisk};

use crate::fault::Fault;
use crate::fault_injector::FaultInjector;
use crate::load::{connect, create_topic};
use crate::machines::{BROKERS, ClusterNode, brokers};

/// The longest that an `acks=all` write may take while one disk is full or has failed.
const WRITE_WITHIN: Duration = Duration::from_secs(5);
/// The same for a stalled disk, which takes 5 s to detect.
const WRITE_WITHIN_STALLED: Duration = Duration::from_secs(9);
/// How long writes are checked. It covers the broker's exit after a failure.
const CHECKED_FOR: Duration = Duration::from_secs(10);
/// Virtual time limit for any other expected event.
const TIMEOUT: Duration = Duration::from_secs(40);
const PAUSE: Duration = Duration::from_millis(300);
/// Value sizes in bytes. The large one is written directly to a segment.
const LARGE: usize = 16 << 10;
const SMALL: usize = 100;

/// A topic of which every broker leads one partition, and a producer for it.
struct Probe {
    topic: String,
    cluster: Cluster,
    producer: Producer,
}

impl Probe {
    async fn new(injector: &mut FaultInjector) -> Self {
        injector.recover_with_copies().await;
        let topic = format!("probe-{}", injector.seeded.bits());
        let cluster = connect(&injector.world, false).await;
        create_topic(&cluster, &topic, BROKERS.into(), &[]).await;
        let config = ProducerConfig { auto_create_topics: false, ..ProducerConfig::default() };
        let producer = Producer::new(&cluster, config).expect("the configuration is valid");
        let probe = Self { topic, cluster, producer };
        probe.write_all(LARGE, TIMEOUT).await;
        probe
    }

    fn world(&self) -> &World {
        self.cluster.world()
    }

    /// Writes one record to every partition, and checks that all are acknowledged in time.
    async fn write_all(&self, value_bytes: usize, limit: Duration) {
        let write = async {
            let (value, mut receipts) = (vec![b'.'; value_bytes], Vec::new());
            for partition in 0..BROKERS.into() {
                let record = Record::to(&self.topic).partition(partition).value(&value);
                receipts.push(self.producer.send(record).await.expect("the topic exists"));
            }
            for receipt in receipts {
                receipt.await.unwrap_or_else(|error| panic!("a write failed: {error}"));
            }
        };
        if self.world().timeout(limit, write).await.is_err() {
            panic!("a write took more than {limit:?}: {:#?}", self.partitions().await);
        }
    }

    async fn partitions(&self) -> Vec<PartitionView> {
        loop {
            match Admin::new(&self.cluster).describe_topic(&self.topic).await {
                Ok(topic) => return topic.partitions.clone(),
                Err(_) => self.world().sleep(PAUSE).await,
            }
        }
    }

    async fn until(&self, what: &str, mut is_done: impl AsyncFnMut() -> bool) {
        let deadline = self.world().now() + TIMEOUT;
        while !is_done().await {
            assert!(self.world().now() < deadline, "not within {TIMEOUT:?}: {what}");
            self.world().sleep(PAUSE).await;
        }
    }
}

fn fill(disk: &SimDisk) {
    disk.set_faults(DiskFaults { capacity_bytes: Some(disk.used_bytes()), ..disk.faults() });
}

/// Applies `fault` to one broker's disk. Every partition must keep accepting writes, and the broker
/// must return to the ISRs after the disk is healed.
pub(crate) async fn harm_one_disk(injector: &mut FaultInjector, fault: Fault, broker: ClusterNode) {
    let probe = Probe::new(injector).await;
    let disk = injector.machines.sim.disk(broker.machine());
    let mut limit = WRITE_WITHIN;
    match fault {
        Fault::FillOnlyDisk => fill(&disk),
        Fault::StallOnlyDisk => {
            disk.set_stalled(true);
            limit = WRITE_WITHIN_STALLED;
        }
        _ => injector.fail_disk(broker, DiskFaults { sync_error: 1.0, ..DiskFaults::default() }),
    }
    let end = probe.world().now() + CHECKED_FOR;
    let mut has_freed_space = false;
    probe.write_all(LARGE, limit).await;
    while probe.world().now() < end {
        probe.write_all(SMALL, limit).await;
        probe.world().sleep(PAUSE).await;
        has_freed_space |= disk.faults().capacity_bytes.is_some_and(|it| disk.used_bytes() < it);
    }
    let ClusterNode::Broker(id) = broker else { return };
    if injector.machines.log_dirs.len() > 1 {
        // The replicas on its other disk stay in sync.
        return injector.recover_fully().await;
    }
    let has_left = |it: &PartitionView| !it.in_sync.contains(&id.into());
    let partitions = probe.partitions().await;
    if !partitions.iter().all(has_left) {
        // Retention can free enough space for the broker to rejoin.
        assert!(has_freed_space, "{broker:?} is still in sync: {partitions:#?}");
        let leaves = async || {
            fill(&disk);
            probe.partitions().await.iter().all(has_left)
        };
        probe.until("the broker leaves while its disk is kept full", leaves).await;
    }
    if fault == Fault::FillOnlyDisk && injector.seeded.chance(50) {
        injector.machines.sim.end_process(broker.machine());
        injector.machines.start(broker);
        probe.world().sleep(WRITE_WITHIN).await;
        let failed = injector.machines.take_failed();
        assert!(failed.is_empty(), "a broker does not start on a full disk: {failed:?}");
        probe.write_all(SMALL, limit).await;
    }
    injector.recover_fully().await;
    let is_whole = |it: &PartitionView| it.in_sync.len() == it.replicas.len();
    probe.until("the broker rejoins", async || probe.partitions().await.iter().all(is_whole)).await;
}

/// Fills all brokers' disks at once. Every partition must keep a leader, and deleting a topic must
/// remove its files.
pub(crate) async fn fill_all_disks(injector: &mut FaultInjector) {
    let probe = Probe::new(injector).await;
    for _ in 0..3 {
        probe.write_all(LARGE, TIMEOUT).await;
    }
    let disks: Vec<SimDisk> = brokers()
        .flat_map(|it| {
            let root = injector.machines.sim.disk(it.machine());
            injector.machines.log_dirs.iter().map(move |dir| root.at(dir.as_ref()))
        })
        .collect();
    disks.iter().for_each(fill);
    probe.world().sleep(WRITE_WITHIN).await;
    let partitions = probe.partitions().await;
    assert!(partitions.iter().all(|it| it.leader.is_some()), "no leader: {partitions:#?}");
    let admin = Admin::new(&probe.cluster);
    let id = admin.describe_topic(&probe.topic).await.expect("the topic exists").id().get();
    // A topic's directory is named by its id as a UUID, which ends with these digits.
    let dir: String =
        id[10..].iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
    let has_files =
        |disk: &SimDisk| disk.files().iter().any(|it| it.to_string_lossy().contains(&dir));
    assert!(disks.iter().any(has_files), "the topic has no files");
    admin.delete_topic(&probe.topic).await.expect("a topic can be deleted on full disks");
    probe.until("the files are removed", async || !disks.iter().any(has_files)).await;
    injector.recover_fully().await;
}
