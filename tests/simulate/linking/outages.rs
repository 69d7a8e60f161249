//! Schedules in which a mirror's brokers go down in any order while its source compacts, so that
//! different leaders copy the same offsets. The mirror may have been promoted before, and its
//! quorum may be recovered afterwards. All replicas must end up with the same batches, and with the
//! latest value of each key.

use client::{Acks, Producer, ProducerConfig, Record};
use futures_lite::future::zip;
use inspect::links::{LinkAction, LinkSettings, PartitionState, SourceAccess};
use protocol::batch::BatchHeader;
use runtime::World;
use runtime::sim::Sim;

use super::standby::{KEYED, State};
use super::{COMPACTED, NAME, SECOND, Site};
use crate::Totals;
use crate::health::eventually;
use crate::load::create_topic;
use crate::machines::ClusterNode;

/// The value of `--only` that selects these schedules.
pub(crate) const OUTAGES: &str = "mirror-outages";

struct Schedule {
    world: World,
    source: Site,
    mirror: Site,
    /// The mirror's brokers that are down, in the order in which they went down.
    down: Vec<ClusterNode>,
    expected: State,
    written: u64,
}

pub(crate) async fn simulate(sim: Sim, world: World) -> Totals {
    let (source, mirror) = zip(Site::start(&sim, &world, 1), Site::start(&sim, &world, 2)).await;
    let mut this =
        Schedule { world, source, mirror, down: Vec::new(), expected: State::new(), written: 0 };
    // Tombstones that expire soon make most mirrors stale, and their resync would hide a fault.
    let keeps_tombstones = this.draw(4) > 0;
    let configs = COMPACTED.iter().filter(|it| !keeps_tombstones || it.0 != "delete.retention.ms");
    create_topic(&this.source.cluster, KEYED, 1, &Vec::from_iter(configs.copied())).await;
    this.write().await;
    this.link().await;
    this.until_copied().await;
    if this.draw(3) == 0 {
        this.call_off_failover().await;
    }
    for _ in 0..this.draw(12) {
        this.stop_or_start().await;
        this.write().await;
    }
    this.start_all_but(1).await;
    this.write().await;
    this.until_copied().await;
    if this.draw(2) == 0 {
        let backup = this.mirror.back_up_from(this.mirror.leader_of(KEYED).await).await;
        this.mirror.recover(2, backup, false).await;
        this.down.clear();
    }
    this.start_all_but(0).await;
    this.check().await;
    let failed = [this.source, this.mirror].map(|it| it.machines.take_failed()).concat();
    assert!(failed.is_empty(), "{failed:?}");
    Totals { acknowledged: this.written, ..Totals::default() }
}

impl Schedule {
    fn draw(&self, below: u64) -> u64 {
        self.world.random() % below
    }

    /// The mirror does not compact, so that its replicas can be compared.
    async fn link(&self) {
        let configs = [("min.insync.replicas", "2"), ("min.compaction.lag.ms", "86400000")];
        let bootstrap = self.source.bootstrap.clone();
        let settings = LinkSettings {
            source: Some(SourceAccess { bootstrap, ..Default::default() }),
            topics: Some(KEYED.into()),
            configs: configs.map(|(key, value)| (key.into(), Some(value.into()))).into(),
            adopt: true,
            ..Default::default()
        };
        self.mirror.alter(LinkAction::Create(Box::new(settings))).await;
    }

    /// Updates or deletes some keys, and gives the source time to compact.
    async fn write(&mut self) {
        let producer = Producer::new(&self.source.cluster, Default::default()).expect("valid");
        for _ in 0..1 + self.draw(4) {
            self.written += 1;
            let (key, value) = (self.draw(3), (self.draw(4) > 0).then_some(self.written));
            let (key_bytes, bytes) = (key.to_be_bytes(), value.map(u64::to_be_bytes));
            let record = Record::to(KEYED).partition(0).key(&key_bytes);
            let record = Record { value: bytes.as_ref().map(|it| &it[..]), ..record };
            producer.send(record).await.expect("valid").await.expect("the source is healthy");
            match value {
                Some(value) => self.expected.insert(key, value),
                None => self.expected.remove(&key),
            };
            self.source.pause_randomly(1_500).await;
        }
    }

    async fn stop_or_start(&mut self) {
        let broker = self.mirror.nodes[1 + self.draw(3) as usize];
        tracing::info!(?broker, down = ?self.down, "a broker stops or starts");
        if self.down.contains(&broker) {
            self.down.retain(|it| *it != broker);
            self.mirror.machines.start(broker);
        } else {
            self.down.push(broker);
            self.mirror.machines.sim.end_process(broker.machine());
        }
        self.mirror.pause_randomly(6_000).await;
    }

    /// Leaves the last `count` brokers down, unless the partition then has no leader.
    async fn start_all_but(&mut self, count: usize) {
        let started = self.down.drain(..self.down.len().saturating_sub(count));
        started.for_each(|it| self.mirror.machines.start(it));
        self.world.sleep(10 * SECOND).await;
        let described = async || self.mirror.admin.describe_topic(KEYED).await;
        if eventually(&self.world, KEYED, described).await.partitions[0].leader.is_none() {
            self.down.drain(..).for_each(|it| self.mirror.machines.start(it));
        }
    }

    /// Promotes the mirror, lets only its leader append a record, and adopts the topic again.
    async fn call_off_failover(&mut self) {
        self.mirror.promote(true).await;
        self.mirror.alter(LinkAction::Delete).await;
        let leader = self.mirror.leader_of(KEYED).await;
        self.down = self.mirror.nodes[1..].iter().copied().filter(|it| *it != leader).collect();
        self.down.iter().for_each(|it| self.mirror.machines.sim.end_process(it.machine()));
        let config = ProducerConfig { acks: Acks::Leader, idempotent: false, ..Default::default() };
        let producer = Producer::new(&self.mirror.cluster, config).expect("valid");
        let bytes = u64::MAX.to_be_bytes();
        let record = Record::to(KEYED).partition(0).key(&bytes).value(&bytes);
        producer.send(record).await.expect("valid").await.expect("the leader is up");
        self.world.sleep(SECOND).await;
        self.mirror.machines.sim.end_process(leader.machine());
        self.down.push(leader);
        self.start_all_but(1).await;
        self.link().await;
    }

    /// Waits until the mirror has caught up, and resyncs it if it has stopped.
    async fn until_copied(&self) {
        self.world.sleep(2 * SECOND).await;
        eventually(&self.world, "a complete copy", async || {
            let link = self.mirror.admin.link(NAME, &[]).await.map_err(|it| it.to_string())?;
            let Some(it) = link.topics.first().and_then(|it| it.partitions.first()) else {
                return Err(format!("{link:?}"));
            };
            if it.state.is_stopped() {
                self.mirror.alter(LinkAction::Resync(vec![KEYED.into()])).await;
            }
            let is_copied =
                it.state == PartitionState::Mirroring && it.lag.lag_ms.is_some_and(|it| it < 1_500);
            if is_copied { Ok(()) } else { Err(format!("{link:?}")) }
        })
        .await;
    }

    async fn check(&self) {
        self.mirror.until_whole().await;
        assert_eq!(self.mirror.state(KEYED, 0).await, self.expected);
        let replicas = self.mirror.replicas(&self.mirror.topic_ids().await).await;
        // The bytes differ if the source has set a tombstone's delete horizon between two copies.
        let summary = |batch: &Vec<u8>| {
            BatchHeader::peek(batch)
                .map(|it| (it.base_offset(), it.leader_epoch(), it.record_count()))
        };
        let logs =
            Vec::from_iter(replicas.iter().map(|it| Vec::from_iter(it.1.2.values().map(summary))));
        assert!(
            logs.len() == 3 && logs.iter().all(|it| *it == logs[0]),
            "the replicas differ: {logs:?}"
        );
    }
}
