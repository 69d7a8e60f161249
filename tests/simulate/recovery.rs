//! Schedules in which an operator keeps changing a topic before and after a quorum recovery from an
//! older backup, while brokers are down or lack one of their two disks.
//!
//! Every acknowledged record must be in its partition. If the backup lacks that partition, the
//! record must be in a `.stray` directory, and not in a new partition with the same index.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::{NewTopic, Producer, Record};
use metadata::Image;
use metadata::backup::Backup;
use runtime::World;
use runtime::sim::{Sim, SimDisk};

use crate::Totals;
use crate::health::eventually;
use crate::linking::Site;
use crate::machines::{ClusterNode, Machines};

/// The value of `--only` that selects these schedules.
pub(crate) const NAME: &str = "gradual-recovery";
const TOPIC: &str = "recovered";
const BROKERS: [ClusterNode; 3] =
    [ClusterNode::Broker(1), ClusterNode::Broker(2), ClusterNode::Broker(3)];
const DIRS: [&str; 2] = ["/data", "/second"];
const PARTITIONS_MAX: i32 = 8;
/// Requests may get no response while brokers are down.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

struct Schedule {
    world: World,
    site: Site,
    /// The brokers that are down or lack a disk.
    impaired: BTreeSet<ClusterNode>,
    /// The second disks that are not mounted.
    unmounted: BTreeMap<ClusterNode, SimDisk>,
    backups: Vec<Backup>,
    /// The highest partition count that a broker has reported since the last recovery.
    partitions: i32,
    written: u64,
    /// The partition of each acknowledged value, or `None` if a recovery has lost that partition.
    acknowledged: BTreeMap<u64, Option<i32>>,
}

pub(crate) async fn simulate(sim: Sim, world: World) -> Totals {
    let mut machines = Machines::new(&sim, 1);
    machines.log_dirs = &DIRS;
    let mut this = Schedule {
        site: Site::on(machines, &world, 1).await,
        world,
        impaired: BTreeSet::new(),
        unmounted: BTreeMap::new(),
        backups: Vec::new(),
        partitions: 1,
        written: 0,
        acknowledged: BTreeMap::new(),
    };
    // Half of the topics have one replica: with more, the check finds a deleted log's records in
    // the copy on another broker.
    let replicas = [1, 1, 2, 3][this.draw(4) as usize];
    let topic = NewTopic::named(TOPIC).partitions(1).replication_factor(replicas);
    let topic = topic.config("min.insync.replicas", "1");
    eventually(&this.world, "a topic", async || this.site.admin.create_topic(&topic).await).await;
    for _ in 0..1 + this.draw(2) {
        this.heal().await;
        this.write().await;
        this.backups.push(this.site.back_up().await);
        this.take_steps().await;
        this.recover().await;
        this.take_steps().await;
    }
    this.heal().await;
    this.check().await;
    let failed = this.site.machines.take_failed();
    assert!(failed.is_empty(), "{failed:?}");
    Totals { acknowledged: this.acknowledged.len() as u64, ..Totals::default() }
}

/// A record's value, which is long enough to occur nowhere else in a file.
fn value_of(number: u64) -> Vec<u8> {
    [&number.to_be_bytes(), TOPIC.as_bytes()].concat()
}

impl Schedule {
    fn draw(&self, below: u64) -> u64 {
        self.world.random() % below
    }

    async fn attempt<T, E>(&self, request: impl Future<Output = Result<T, E>>) -> Option<T> {
        self.world.timeout(REQUEST_TIMEOUT, request).await.ok()?.ok()
    }

    async fn take_steps(&mut self) {
        for _ in 0..3 + self.draw(8) {
            let (step, id, admin) = (self.draw(9), 1 + self.draw(3) as i32, &self.site.admin);
            let partition = (TOPIC.to_owned(), self.draw(self.partitions as u64) as i32);
            tracing::info!(step, id, ?partition, "the next step");
            match step {
                0..3 => {
                    let count = PARTITIONS_MAX.min(self.partitions + 1 + self.draw(4) as i32);
                    self.attempt(admin.create_partitions(TOPIC, count)).await;
                }
                3 => {
                    let replicas = (0..=self.draw(3) as i32).map(|it| 1 + (id + it) % 3).collect();
                    self.attempt(admin.reassign(&[(partition, Some(replicas))])).await;
                }
                4 => {
                    let path = DIRS[self.draw(2) as usize];
                    self.attempt(admin.move_to_log_dir(id, path, &[partition])).await;
                }
                5 => self.kill(ClusterNode::broker(id)),
                _ => self.restart(ClusterNode::broker(id), self.draw(3) > 0),
            }
            self.site.pause_randomly(3_000).await;
            self.write().await;
        }
    }

    /// Tries to write a record to each partition.
    async fn write(&mut self) {
        if let Some(topic) = self.attempt(self.site.admin.describe_topic(TOPIC)).await {
            self.partitions = self.partitions.max(topic.partitions.len() as i32);
        }
        let producer = Producer::new(&self.site.cluster, Default::default()).expect("valid");
        for partition in 0..self.partitions {
            self.written += 1;
            let value = value_of(self.written);
            let record = Record::to(TOPIC).partition(partition).value(&value);
            if self.attempt(async { producer.send(record).await?.await }).await.is_some() {
                self.acknowledged.insert(self.written, Some(partition));
            }
        }
    }

    fn kill(&mut self, broker: ClusterNode) {
        self.site.machines.sim.kill(broker.machine());
        self.impaired.insert(broker);
    }

    fn restart(&mut self, broker: ClusterNode, has_both_disks: bool) {
        self.kill(broker);
        let root = self.site.machines.sim.disk(broker.machine());
        let second = self.unmounted.remove(&broker).unwrap_or_else(|| root.at(DIRS[1].as_ref()));
        if has_both_disks {
            root.mount(DIRS[1], Some(second));
            self.impaired.remove(&broker);
        } else {
            root.mount(DIRS[1], None);
            self.unmounted.insert(broker, second);
        }
        self.site.machines.start(broker);
    }

    async fn heal(&mut self) {
        self.impaired.clone().into_iter().for_each(|it| self.restart(it, true));
        self.world.sleep(Duration::from_secs(8)).await;
        self.site.until_whole().await;
    }

    /// Recovers from any backup, and starts some of the brokers.
    async fn recover(&mut self) {
        // A later backup would describe partitions that this recovery loses.
        self.backups.truncate(1 + self.draw(self.backups.len() as u64) as usize);
        let backup = self.backups.last().expect("one is kept").clone();
        let image = Image::restore(backup.version, &backup.records).expect("it is valid");
        let count = image.topic_by_name(TOPIC).expect("it is backed up").partitions.len() as i32;
        tracing::info!(count, "the quorum is recovered");
        self.partitions = count;
        self.acknowledged.values_mut().for_each(|it| *it = it.filter(|index| *index < count));
        self.site.recover_stopped(1, backup, false).await;
        self.site.machines.start(ClusterNode::Coordinator(1));
        for broker in BROKERS {
            match self.draw(4) {
                0 => self.kill(broker),
                kind => self.restart(broker, kind > 2),
            }
        }
    }

    /// The contents of all brokers' files in `.stray`.
    fn stray_files(&self) -> Vec<Vec<u8>> {
        let roots = BROKERS.iter().map(|it| self.site.machines.sim.disk(it.machine()));
        let disks = roots.flat_map(|root| DIRS.map(|it| root.at(it.as_ref())));
        let read = |disk: SimDisk| {
            let paths = disk.files().into_iter().filter(|it| it.iter().any(|it| it == ".stray"));
            paths.filter_map(move |it| disk.peek(it))
        };
        disks.flat_map(read).collect()
    }

    async fn check(&mut self) {
        self.write().await;
        let mut found = BTreeMap::new();
        for partition in 0..self.partitions {
            let values = self.site.state(TOPIC, partition).await.into_keys();
            found.extend(values.map(|it| (it, partition)));
        }
        let stray_files = self.stray_files();
        for (number, partition) in &self.acknowledged {
            assert_eq!(found.get(number), partition.as_ref(), "the partition of record {number}");
            let value = value_of(*number);
            let has_value = |file: &Vec<u8>| file.windows(value.len()).any(|it| it == value);
            assert!(
                partition.is_some() || stray_files.iter().any(has_value),
                "record {number} of a lost partition was deleted"
            );
        }
    }
}
