//! Schedules in which a standby with an object store mirrors a source, and loses its metadata.
//!
//! Topics and partitions are added, settings change on either side, the source loses its records,
//! and mirrors are copied again or promoted, between a backup and a quorum recovery.
//!
//! At the end the standby is lost and restored. After each step it must have
//! every record of the tiered topics, also those that the source has deleted, and the latest value
//! of each key of the compacted one.

use std::collections::{BTreeMap, BTreeSet};

use client::tiering::restore::{ItemKind, RestoreOptions, restore};
use client::{Consumer, ConsumerConfig, Isolation, OffsetQuery, Producer, ProducerConfig};
use client::{Record, Seek};
use coordinator::{Quorum, RecoveryOptions};
use futures_lite::future::zip;
use inspect::links::{LinkAction, LinkSettings, PartitionState, SourceAccess};
use metadata::backup::Backup;
use protocol::BrokerId;
use runtime::sim::{Sim, SimObjects};
use runtime::{ObjectStore, World};

use super::{COMPACTED, NAME, SECOND, Site};
use crate::Totals;
use crate::disaster::back_up;
use crate::health::{admin_at, eventually};
use crate::load::create_topic;
use crate::machines::{ClusterNode, QUORUM, coordinator_config};

/// The value of `--only` that selects these schedules.
pub(crate) const STANDBY: &str = "standby";
pub(super) const KEYED: &str = "keyed";
/// Compacted at first, with a key for each record; later not compacted, with one key.
const HISTORY: &str = "history";
const TIERED: &[(&str, &str)] = &[("segment.ms", "500"), ("retention.ms", "-1")];
const KEYS: u64 = 4;

/// The value of each key in a partition. Outside [`KEYED`], a record's value serves as its key.
pub(crate) type State = BTreeMap<u64, u64>;

struct Schedule {
    world: World,
    source: Site,
    standby: Site,
    objects: SimObjects,
    /// Whether the link makes its mirrors keep the records that the source deletes.
    is_archive: bool,
    has_history: bool,
    has_lost_source: bool,
    backups: Vec<Backup>,
    expected: BTreeMap<String, Vec<State>>,
    written: u64,
}

pub(crate) async fn simulate(sim: Sim, world: World) -> Totals {
    let objects = SimObjects::default();
    let standby = Site::with_store(&sim, &world, 2, Some(objects.clone()));
    let (source, standby) = zip(Site::start(&sim, &world, 1), standby).await;
    let (is_archive, backups, expected) =
        (world.random().is_multiple_of(2), Vec::new(), BTreeMap::new());
    let mut this = Schedule {
        world,
        source,
        standby,
        objects,
        is_archive,
        has_history: false,
        has_lost_source: false,
        backups,
        expected,
        written: 0,
    };
    this.link().await;
    for _ in 0..4 + this.draw(4) {
        this.write(false, None).await;
        this.step().await;
        this.until_copied().await;
        this.check(&this.standby).await;
    }
    // The object store does not show a topic or a partition without records.
    this.write(false, None).await;
    this.until_copied().await;
    // The store does not have it, and a lost promotion keeps the backup's cleanup policy.
    this.expected.remove(HISTORY);
    if this.draw(2) == 0 {
        this.lose_promotion().await;
    }
    this.until_uploaded().await;
    this.standby.kill_all();
    let new = Site::with_store(&sim, &this.world, 3, Some(this.objects.clone())).await;
    this.restore(&new, this.expected.keys().cloned().collect()).await;
    this.check(&new).await;
    let failed = [this.source, this.standby, new].map(|it| it.machines.take_failed()).concat();
    assert!(failed.is_empty(), "{failed:?}");
    Totals { acknowledged: this.written, ..Totals::default() }
}

impl Site {
    fn kill_all(&self) {
        self.nodes.iter().for_each(|it| self.machines.sim.kill(it.machine()));
    }

    pub(super) async fn set_config(&self, topic: &str, key: &str, value: &str) {
        let changes = [client::ConfigChange::Set(key.into(), value.into())];
        eventually(&self.world, key, async || self.admin.alter_configs(topic, &changes).await)
            .await;
    }

    pub(crate) async fn back_up(&self) -> Backup {
        self.back_up_from(self.nodes[1]).await
    }

    pub(super) async fn back_up_from(&self, broker: ClusterNode) -> Backup {
        let admin = admin_at(&self.machines.sim.world(broker.machine()), broker).await;
        let ClusterNode::Broker(id) = broker else { panic!("{broker:?} is not a broker") };
        back_up(&self.world, &admin, id.into()).await
    }

    /// Returns a metadata backup without the records of cluster links, as if it had been taken
    /// before the topics became mirrors.
    pub(super) async fn back_up_without_links(&self) -> Backup {
        let mut backup = self.back_up().await;
        backup.records.retain(|it| !matches!(it, metadata::Record::Link(_)));
        backup
    }

    pub(super) async fn leader_of(&self, topic: &str) -> ClusterNode {
        let leader = eventually(&self.world, "a leader", async || {
            let described = self.admin.describe_topic(topic).await.ok();
            described.and_then(|it| it.partitions[0].leader).ok_or("there is none")
        });
        ClusterNode::Broker(leader.await.try_into().expect("a simulated broker"))
    }

    /// Lets another broker lead the first partition of `topic` without appending, and stops it.
    pub(super) async fn stop_idle_leader(&self, topic: &str) {
        let first = self.leader_of(topic).await;
        self.machines.sim.kill(first.machine());
        self.world.sleep(10 * SECOND).await;
        let idle = self.leader_of(topic).await;
        self.machines.start(first);
        self.world.sleep(8 * SECOND).await;
        self.until_whole().await;
        self.machines.sim.kill(idle.machine());
        self.world.sleep(10 * SECOND).await;
    }

    /// Stops the cluster, and replaces the disk of the broker that led `topic`'s first partition.
    pub(super) async fn lose_disk_of_leader(&self, topic: &str) {
        let leader = self.leader_of(topic).await;
        self.kill_all();
        self.machines.sim.replace_disk(leader.machine(), self.world.random());
    }

    /// Loses the disk of the coordinator `id`, or all disks, and recovers from `backup`.
    pub(super) async fn recover(&self, id: u8, backup: Backup, loses_all: bool) {
        self.recover_stopped(id, backup, loses_all).await;
        self.nodes.iter().for_each(|it| self.machines.start(*it));
        self.world.sleep(8 * SECOND).await;
        self.until_whole().await;
    }

    /// Like [`Self::recover`], but starts no node.
    pub(crate) async fn recover_stopped(&self, id: u8, backup: Backup, loses_all: bool) {
        let Self { machines, nodes, world, .. } = self;
        self.kill_all();
        for node in if loses_all { &nodes[..] } else { &nodes[..1] } {
            machines.sim.replace_disk(node.machine(), world.random());
        }
        // Each recovery has a generation of its own only if the clock has reached the next minute.
        world.sleep(60 * SECOND).await;
        let brokers = (3 * id - 2..=3 * id).filter_map(|it| BrokerId::new(it.into()));
        let lost_brokers = brokers.filter(|_| loses_all).collect();
        let options = RecoveryOptions { backup: Some(backup), lost_brokers, apply: true };
        let mut config = coordinator_config(id);
        let address = ClusterNode::Coordinator(id).address(QUORUM).to_string();
        config.quorum = Quorum::alone(id.into(), address);
        let machine = machines.sim.world(nodes[0].machine());
        coordinator::recover(&machine, &config, options).await.expect("the backup is valid");
        machines.sim.kill(nodes[0].machine());
    }

    /// The committed state of a partition, once no transaction is open in it.
    pub(crate) async fn state(&self, topic: &str, partition: i32) -> State {
        let end = async || {
            self.admin.describe_topic(topic).await?;
            self.admin.list_offset(topic, partition, OffsetQuery::Latest).await
        };
        let end = eventually(&self.world, topic, end).await.offset;
        let config = ConsumerConfig { isolation: Isolation::Committed, ..Default::default() };
        let (consumer, began) = (Consumer::new(&self.cluster, config), self.world.now());
        consumer.assign(topic, partition, Seek::Earliest).await.expect("the partition exists");
        let number = |bytes: &[u8]| u64::from_be_bytes(*bytes.first_chunk().expect("a number"));
        let mut state = State::new();
        while consumer.position(topic, partition) < end {
            assert!(
                self.world.now().since(began) < 60 * SECOND,
                "{topic}:{partition} stays at {:?} of {end:?}",
                consumer.position(topic, partition)
            );
            let fetched = consumer.poll(SECOND / 10).await.expect("valid batches");
            for record in fetched.iter().flat_map(client::Fetched::records) {
                let key =
                    number(if topic == KEYED { record.key } else { record.value }.expect("a key"));
                match record.value {
                    Some(value) => state.insert(key, number(value)),
                    None => state.remove(&key),
                };
            }
        }
        state
    }
}

impl Schedule {
    fn draw(&self, below: u64) -> u64 {
        self.world.random() % below
    }

    async fn add_topic(&mut self, name: String, configs: &[(&str, &str)]) {
        create_topic(&self.source.cluster, &name, 1, configs).await;
        self.expected.insert(name, vec![State::new()]);
    }

    async fn link(&mut self) {
        self.add_topic(KEYED.to_owned(), COMPACTED).await;
        self.add_topic(HISTORY.to_owned(), &[&COMPACTED[..2], &COMPACTED[3..]].concat()).await;
        self.add_topic("tiered".to_owned(), TIERED).await;
        // The mirror starts at an offset above all that it has after a loss of the source.
        for _ in 0..20 {
            self.write(false, None).await;
        }
        self.trim_source().await;
        self.expected.insert("tiered".to_owned(), vec![State::new()]);
        self.create_link(false).await;
    }

    async fn create_link(&mut self, adopt: bool) {
        let tiered = [("remote.storage.enable", "true"), ("local.retention.ms", "500")];
        let configs = tiered.into_iter().chain(self.is_archive.then_some(("retention.ms", "-1")));
        let bootstrap = self.source.bootstrap.clone();
        let settings = LinkSettings {
            source: Some(SourceAccess { bootstrap, ..Default::default() }),
            topics: Some(".*".into()),
            configs: configs.map(|(key, value)| (key.into(), Some(value.into()))).collect(),
            adopt,
            ..Default::default()
        };
        self.standby.alter(LinkAction::Create(Box::new(settings))).await;
        self.until_copied().await;
        self.back_up().await;
    }

    /// Writes a record to every partition, with `producer` or a new one.
    async fn write(&mut self, is_promoted: bool, producer: Option<&Producer>) {
        let site = if is_promoted { &self.standby } else { &self.source };
        let plain = Producer::new(&site.cluster, ProducerConfig::default()).expect("valid");
        for (topic, partitions) in &mut self.expected {
            eventually(&self.world, topic, async || {
                let count = site.admin.describe_topic(topic).await.map(|it| it.partitions.len());
                count.ok().filter(|it| *it == partitions.len()).ok_or("a partition is missing")
            })
            .await;
            for (partition, state) in (0..).zip(partitions) {
                self.written += 1;
                let is_keyed = topic == KEYED;
                let key = if is_keyed { self.world.random() % KEYS } else { self.written };
                let value =
                    (!is_keyed || !self.world.random().is_multiple_of(3)).then_some(self.written);
                let sent_key = if topic == HISTORY && self.has_history { 0 } else { key };
                let (key_bytes, bytes) = (sent_key.to_be_bytes(), value.map(u64::to_be_bytes));
                let record = Record::to(topic).partition(partition).key(&key_bytes);
                let record = Record { value: bytes.as_ref().map(|it| &it[..]), ..record };
                let sent = producer.unwrap_or(&plain).send(record).await.expect("it is valid");
                sent.await.expect("the cluster is healthy");
                match value {
                    Some(value) => state.insert(key, value),
                    None => state.remove(&key),
                };
            }
        }
    }

    async fn step(&mut self) {
        let step = self.draw(13);
        tracing::info!(step, "the next step");
        match step {
            0 => self.back_up().await,
            1 => {
                let name = format!("tiered-{}", self.written);
                self.add_topic(name, TIERED).await;
            }
            2 => {
                let index = self.draw(self.expected.len() as u64) as usize;
                let (topic, partitions) = self.expected.iter_mut().nth(index).expect("it exists");
                partitions.push(State::new());
                let added = self.source.admin.create_partitions(topic, partitions.len() as i32);
                added.await.expect("the cluster is healthy");
            }
            3 | 4 => {
                let has_outdated_replica = self.draw(2) == 0;
                if has_outdated_replica {
                    let away = self.source.nodes[2 + self.draw(2) as usize];
                    self.source.machines.sim.end_process(away.machine());
                    self.world.sleep(8 * SECOND).await;
                    self.write(false, None).await;
                }
                self.until_copied().await;
                for topic in self.tiered().filter(|_| !self.is_archive) {
                    self.standby.set_config(topic.0, "retention.ms", "-1").await;
                }
                self.until_uploaded().await;
                self.trim_source().await;
                if has_outdated_replica {
                    self.source.recover(1, self.source.back_up().await, false).await;
                }
            }
            5 if self.draw(2) == 0 => self.make_stale().await,
            5 => self.lose_resync().await,
            6 => self.standby.disrupt().await,
            7 => {
                self.source.set_config(HISTORY, "cleanup.policy", "delete").await;
                self.has_history = true;
                for _ in 0..4 {
                    self.write(false, None).await;
                    self.world.sleep(SECOND).await;
                }
            }
            8 => {
                let backup = self.source.back_up().await;
                self.source.recover(1, backup, true).await;
                self.has_lost_source = true;
                self.expected.values_mut().flatten().for_each(State::clear);
                self.write(false, None).await;
            }
            9 => self.lose_link().await,
            _ => {
                self.recover().await;
                self.standby.set_paused(false).await;
            }
        }
    }

    /// Lets the source remove tombstones that were not copied, so that a mirror needs a resync.
    async fn make_stale(&mut self) {
        self.standby.set_paused(true).await;
        for _ in 0..12 {
            self.write(false, None).await;
            self.world.sleep(SECOND).await;
        }
        self.standby.set_paused(false).await;
    }

    /// Resyncs a mirror while one broker is down, and recovers from a backup taken before that.
    /// Then stops each of the other brokers in turn, and checks the mirror's records each time.
    async fn lose_resync(&mut self) {
        let (sim, brokers) = (self.standby.machines.sim.clone(), self.standby.nodes[1..].to_vec());
        sim.end_process(brokers[2].machine());
        self.world.sleep(8 * SECOND).await;
        self.make_stale().await;
        self.until_copied().await;
        self.recover().await;
        self.standby.set_paused(false).await;
        self.until_copied().await;
        for other in &brokers[..2] {
            self.standby.until_whole().await;
            sim.end_process(other.machine());
            self.world.sleep(8 * SECOND).await;
            self.check(&self.standby).await;
            self.standby.machines.start(*other);
        }
    }

    /// Recovers from a backup in which the mirrors are ordinary topics, after a former leader has
    /// missed some records. The last leader's disk may be lost too. Then adopts the topics again.
    async fn lose_link(&mut self) {
        self.until_copied().await;
        self.standby.until_whole().await;
        let backup = self.standby.back_up_without_links().await;
        self.standby.stop_idle_leader(HISTORY).await;
        self.write(false, None).await;
        self.until_copied().await;
        self.until_uploaded().await;
        if self.draw(2) == 0 {
            self.standby.lose_disk_of_leader(HISTORY).await;
        }
        self.standby.recover(2, backup, false).await;
        self.check(&self.standby).await;
        // The earlier backups have the previous link.
        self.backups.clear();
        self.create_link(true).await;
    }

    fn tiered(&self) -> impl Iterator<Item = (&String, &Vec<State>)> {
        self.expected.iter().filter(|it| it.0.starts_with("tiered"))
    }

    async fn trim_source(&self) {
        for (topic, partitions) in self.tiered() {
            for partition in 0..partitions.len() as i32 {
                let delete =
                    async || self.source.admin.delete_records(topic, partition, None).await;
                eventually(&self.world, "a deletion", delete).await;
            }
        }
    }

    async fn back_up(&mut self) {
        self.backups.push(self.standby.back_up().await);
    }

    async fn until_uploaded(&self) {
        self.world.sleep(8 * SECOND).await;
    }

    /// Recovers the standby's quorum from any of its backups.
    async fn recover(&self) {
        self.until_uploaded().await;
        let backup = self.backups[self.draw(self.backups.len() as u64) as usize].clone();
        self.standby.recover(2, backup, false).await;
    }

    async fn restore(&self, site: &Site, topics: Vec<String>) {
        let store = ObjectStore::simulated(&self.objects);
        let options = RestoreOptions {
            topics,
            restore_in_doubt: ItemKind::ALL.to_vec(),
            ..RestoreOptions::default()
        };
        eventually(&self.world, "a restore", async || {
            let report = restore(&site.cluster, &store, &options, &|_| {}).await;
            report.map_err(|it| it.to_string()).and_then(|it| match it.failed_topics {
                0 => Ok(()),
                _ => Err(format!("{it:?}")),
            })
        })
        .await;
    }

    /// Waits until every partition is copied, and restores, adopts or resyncs topics as the link's
    /// status advises.
    async fn until_copied(&self) {
        self.world.sleep(2 * SECOND).await;
        let count: usize = self.expected.values().map(Vec::len).sum();
        eventually(&self.world, "a complete copy", async || {
            let link = self.standby.admin.link(NAME, &[]).await.map_err(|it| it.to_string())?;
            for it in &link.obstacles {
                if it.reason.contains("tier restore") {
                    self.restore(&self.standby, vec![it.subject.clone()]).await;
                } else if it.reason.contains("--adopt") {
                    let settings = LinkSettings { adopt: true, ..Default::default() };
                    self.standby.alter(LinkAction::Alter(Box::new(settings))).await;
                }
            }
            for topic in &link.topics {
                let is_lost = topic.state == PartitionState::Diverged && self.has_lost_source;
                if is_lost || topic.state == PartitionState::Stale {
                    self.standby.alter(LinkAction::Resync(vec![topic.name.clone()])).await;
                }
            }
            let copied = link.topics.iter().flat_map(|it| &it.partitions).filter(|it| {
                it.state == PartitionState::Mirroring && it.lag.lag_ms.is_some_and(|it| it < 1_500)
            });
            if copied.count() == count { Ok(()) } else { Err(format!("{link:?}")) }
        })
        .await;
    }

    /// Promotes the mirrors, and recovers metadata in which they are still mirrors.
    async fn lose_promotion(&mut self) {
        tracing::info!("the promotion is lost");
        let config = ProducerConfig {
            transactional_id: Some(NAME.to_owned()),
            transaction_timeout: 600 * SECOND,
            ..Default::default()
        };
        let producer = Producer::new(&self.standby.cluster, config).expect("valid");
        // The transaction coordinator's topic must be in the backup.
        producer.begin().await.expect("the cluster is healthy");
        let has_transaction = self.draw(2) == 0;
        if has_transaction {
            self.backups.clear();
            self.back_up().await;
        }
        self.standby.promote(false).await;
        if has_transaction {
            self.write(true, Some(&producer)).await;
        }
        self.trim_source().await;
        self.recover().await;
        if has_transaction {
            // The promotion must wait for the commit.
            let commit = async {
                self.standby.pause_randomly(5_000).await;
                producer.commit().await.expect("the transaction has all its records");
            };
            zip(commit, self.standby.promote(true)).await;
        } else {
            self.standby.promote(true).await;
        }
        let topics = async || self.standby.admin.list_topics().await;
        let found = eventually(&self.world, "the topics", topics).await;
        let found = BTreeSet::from_iter(found.into_iter().map(|it| it.name));
        for topic in self.expected.keys().filter(|it| !found.contains(*it)) {
            self.restore(&self.standby, vec![topic.clone()]).await;
        }
        self.check(&self.standby).await;
    }

    async fn check(&self, site: &Site) {
        for (topic, partitions) in &self.expected {
            for (partition, state) in (0..).zip(partitions) {
                assert_eq!(site.state(topic, partition).await, *state, "in {topic}:{partition}");
            }
        }
    }
}
