//! Schedules with two linked clusters: a copy under faults on both sides, a planned or forced
//! promotion, and a failback.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::{
    Admin, Cluster, ClusterConfig, Consumer, ConsumerConfig, GroupOffset, Isolation, OffsetQuery,
    Producer, ProducerConfig, PromotionOptions, PromotionProgress, Record, Seek,
};
use futures_lite::future::{or, zip};
use inspect::links::{
    LinkAction, LinkSettings, LinkStatus, PartitionState, PartitionStatus, SourceAccess,
};
use protocol::batch::BatchHeader;
use protocol::{RawBatch, TopicPartition};
use runtime::World;
use runtime::sim::{Sim, SimObjects};
use runtime::sync::Notify;

use crate::health::{eventually, is_whole};
use crate::load::{connect_to, create_topic};
use crate::machines::{ClusterNode, KAFKA, Machines};
use crate::{Totals, replicas};

pub(crate) mod failback;
mod moved_consumer;
pub(crate) mod outages;
pub(crate) mod settings;
pub(crate) mod standby;
#[cfg(test)]
mod tests;

/// The value of `--only` that selects these schedules.
pub(crate) const NAME: &str = "linking";
const TOPICS: [&str; 2] = ["plain", "transactional"];
const SECOND: Duration = Duration::from_secs(1);
const COMPACTED: &[(&str, &str)] = &[
    ("cleanup.policy", "compact"),
    ("segment.ms", "500"),
    ("delete.retention.ms", "2000"),
    ("min.cleanable.dirty.ratio", "0.01"),
];

/// A replica's log start offset, end offset, and batches by base offset.
type Contents = (i64, i64, BTreeMap<i64, Vec<u8>>);

/// A cluster of one coordinator and three brokers. Its link, if it has one, is called [`NAME`].
pub(crate) struct Site {
    pub(crate) machines: Machines,
    pub(crate) world: World,
    /// The coordinator comes first.
    nodes: Vec<ClusterNode>,
    pub(crate) bootstrap: String,
    pub(crate) cluster: Cluster,
    pub(crate) admin: Admin,
}

impl Site {
    async fn start(sim: &Sim, world: &World, number: u8) -> Self {
        Self::with_store(sim, world, number, None).await
    }

    pub(crate) async fn with_store(
        sim: &Sim,
        world: &World,
        number: u8,
        objects: Option<SimObjects>,
    ) -> Self {
        let mut machines = Machines::new(sim, 1 + usize::from(world.random().is_multiple_of(3)));
        machines.objects = objects;
        Self::on(machines, world, number).await
    }

    pub(crate) async fn on(mut machines: Machines, world: &World, number: u8) -> Self {
        machines.only_coordinator = Some(number);
        machines.settings = vec![
            ("offsets.topic.num.partitions", 3),
            ("share.coordinator.state.topic.num.partitions", 3),
            ("offsets.retention.minutes", 5),
            ("offsets.retention.check.interval.ms", 5_000),
            ("log.retention.check.interval.ms", 1_000),
            ("log.cleaner.backoff.ms", 200),
        ];
        let brokers = (3 * number - 2..=3 * number).map(ClusterNode::Broker);
        let bootstrap =
            Vec::from_iter(brokers.clone().map(|it| it.address(KAFKA).to_string())).join(",");
        let nodes = Vec::from_iter([ClusterNode::Coordinator(number)].into_iter().chain(brokers));
        nodes.iter().for_each(|it| machines.start(*it));
        world.sleep(4 * SECOND).await;
        let cluster = connect_to(world, ClusterConfig::kafka(&bootstrap)).await;
        Self {
            machines,
            world: world.clone(),
            nodes,
            bootstrap,
            admin: Admin::new(&cluster),
            cluster,
        }
    }

    async fn alter(&self, action: LinkAction) {
        eventually(&self.world, "a link is changed", async || {
            self.admin.alter_link(NAME, action.clone()).await
        })
        .await;
    }

    async fn link_to(&self, source: &Self) {
        self.link_with(source, &[]).await;
    }

    /// Creates a link that sets `configs` on its mirrors.
    async fn link_with(&self, source: &Self, configs: &[(&str, &str)]) {
        let source =
            Some(SourceAccess { bootstrap: source.bootstrap.clone(), ..Default::default() });
        let configs = [("min.insync.replicas", "2")].iter().chain(configs);
        let configs = configs.map(|&(key, value)| (key.into(), Some(value.into()))).collect();
        let settings = Box::new(LinkSettings {
            source,
            topics: Some(".*".into()),
            configs,
            adopt: true,
            ..Default::default()
        });
        self.alter(LinkAction::Create(settings)).await;
    }

    async fn set_paused(&self, paused: bool) {
        self.alter(LinkAction::Alter(Box::new(LinkSettings {
            paused: Some(paused),
            ..Default::default()
        })))
        .await;
    }

    async fn until(&self, what: &str, holds: impl Fn(&PartitionStatus) -> bool) -> LinkStatus {
        eventually(&self.world, what, async || match self.admin.link(NAME, &[]).await {
            Ok(link)
                if !link.topics.is_empty()
                    && link.topics.iter().flat_map(|it| &it.partitions).all(&holds) =>
            {
                Ok(link)
            }
            other => Err(format!("{other:?}")),
        })
        .await
    }

    async fn until_caught_up(&self) -> LinkStatus {
        self.world.sleep(2 * SECOND).await;
        self.until("a complete copy", |it| {
            it.state == PartitionState::Mirroring && it.lag.lag_ms.is_some_and(|it| it < 1_500)
        })
        .await
    }

    pub(crate) async fn until_whole(&self) {
        eventually(&self.world, "all replicas are in sync", async || {
            match self.admin.describe_all_topics().await {
                Ok(all) if all.iter().flat_map(|it| &it.partitions).all(is_whole) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }

    async fn promote(&self, force: bool) -> LinkStatus {
        self.promote_and_notify(force, &Notify::new()).await
    }

    async fn promote_and_notify(&self, force: bool, clients_may_move: &Notify) -> LinkStatus {
        let options = PromotionOptions {
            topics: Vec::new(),
            force,
            quiet_period: SECOND,
            timeout: 30 * SECOND,
        };
        eventually(&self.world, "a promotion", async || {
            let on_progress = |progress: PromotionProgress<'_>| {
                if progress == PromotionProgress::ClientsMayMove {
                    clients_may_move.notify_all();
                }
            };
            self.admin.promote(NAME, &options, on_progress).await
        })
        .await;
        self.until("a committed promotion", |it| it.state == PartitionState::Promoted).await
    }

    async fn reset_share_group(&self, topic: &str, offset: i64) {
        let offsets = [GroupOffset { topic: topic.into(), partition: 0, offset }];
        eventually(&self.world, "a reset", async || {
            self.admin.set_share_offsets("queue", &offsets).await
        })
        .await;
    }

    fn set_cut(&self, other: &Self, is_cut: bool) {
        for (from, to) in self
            .nodes
            .iter()
            .flat_map(|from| other.nodes.iter().map(move |to| (from.machine(), to.machine())))
        {
            self.machines.sim.net().set_cut(from, to, is_cut);
            self.machines.sim.net().set_cut(to, from, is_cut);
        }
    }

    pub(crate) async fn pause_randomly(&self, ms_max: u64) {
        self.world.sleep(Duration::from_millis(self.world.random() % ms_max)).await;
    }

    /// Kills, pauses or cuts the power of one node or of all, and ends that after a while.
    pub(crate) async fn disrupt(&self) {
        let (sim, first, kind) =
            (&self.machines.sim, (self.world.random() % 5) as usize, self.world.random() % 3);
        let nodes = self.nodes.get(first..=first).unwrap_or(&self.nodes);
        tracing::info!(?nodes, kind, "a fault begins");
        for node in nodes {
            match kind {
                0 => sim.set_paused(node.machine(), true),
                1 => sim.end_process(node.machine()),
                _ => sim.cut_power(node.machine(), self.world.random()),
            }
        }
        self.pause_randomly(6_000).await;
        nodes.iter().for_each(|it| {
            if kind == 0 { sim.set_paused(it.machine(), false) } else { self.machines.start(*it) }
        });
    }

    /// What each replica of these topics would hold after a power cut.
    async fn replicas(&self, ids: &BTreeSet<protocol::TopicId>) -> Vec<(TopicPartition, Contents)> {
        let mut all = Vec::new();
        for node in &self.nodes[1..] {
            let visit = async |log: storage::Log| {
                if ids.contains(&log.partition().topic) {
                    let (replica, mut batches) = (replicas::read(0, &log).await, BTreeMap::new());
                    let mut rest = &replica.bytes[..];
                    while let Some((header, (batch, next))) =
                        BatchHeader::peek(rest).zip(RawBatch::split_first(rest).ok())
                    {
                        batches.insert(header.base_offset(), batch.0.to_vec());
                        rest = next;
                    }
                    all.push((log.partition(), (replica.start, replica.end, batches)));
                }
            };
            replicas::recover(
                &self.machines,
                self.machines.sim.disk(node.machine()).crash(1),
                visit,
            )
            .await;
        }
        all
    }

    async fn topic_ids(&self) -> BTreeSet<protocol::TopicId> {
        crate::health::describe_all(&self.world, &self.admin)
            .await
            .iter()
            .filter(|it| !it.is_internal)
            .map(client::TopicView::id)
            .collect()
    }

    /// Waits until every replica of this mirror has the same bytes as the source, and returns them.
    async fn check_equal(&self, source: &Self) -> BTreeMap<TopicPartition, Contents> {
        zip(self.until_whole(), source.until_whole()).await;
        let ids = source.topic_ids().await;
        eventually(&self.world, "equal replicas", async || {
            self.until_caught_up().await;
            let (expected, found) =
                (BTreeMap::from_iter(source.replicas(&ids).await), self.replicas(&ids).await);
            match found.iter().find(|(id, it)| expected.get(id) != Some(it)) {
                None if found.len() == 3 * expected.len() => Ok(expected),
                other => {
                    Err(other
                        .map(|(id, it)| (*id, it.0..it.1, expected.get(id).map(|it| it.0..it.1))))
                }
            }
        })
        .await
    }

    /// The committed values of a topic's first partition, once no transaction is open in it.
    async fn read(&self, topic: &str) -> Vec<u64> {
        let end = eventually(&self.world, "an end offset", async || {
            self.admin.list_offset(topic, 0, OffsetQuery::Latest).await
        })
        .await;
        let cluster = connect_to(&self.world, ClusterConfig::kafka(&self.bootstrap)).await;
        let consumer = Consumer::new(
            &cluster,
            ConsumerConfig { isolation: Isolation::Committed, ..ConsumerConfig::default() },
        );
        consumer.assign(topic, 0, Seek::Earliest).await.expect("the topic exists");
        let (mut values, began) = (Vec::new(), self.world.now());
        while consumer.position(topic, 0) < end.offset {
            assert!(
                self.world.now().since(began) < 60 * SECOND,
                "{topic} cannot be read to its end"
            );
            if let Some(fetched) = consumer.poll(SECOND / 10).await.expect("valid batches") {
                values.extend(
                    fetched
                        .records()
                        .filter_map(|it| it.value?.first_chunk().copied().map(u64::from_be_bytes)),
                );
            }
        }
        values
    }
}

/// The values that were written. Each is higher than those before it.
#[derive(Default)]
struct History {
    next: Cell<u64>,
    /// The position in [`TOPICS`] and the offset of each acknowledged or committed value.
    acknowledged: RefCell<BTreeMap<u64, (usize, i64)>>,
    aborted: RefCell<BTreeSet<u64>>,
}

impl History {
    /// The highest acknowledged offset of `TOPICS[topic]`.
    fn last_offset(&self, topic: usize) -> Option<i64> {
        self.acknowledged.borrow().values().filter(|it| it.0 == topic).map(|it| it.1).max()
    }

    async fn write_forever(&self, site: &Site, topic: usize) {
        let is_transactional = topic == 1;
        loop {
            let config = ProducerConfig {
                transactional_id: is_transactional.then(|| NAME.to_owned()),
                transaction_timeout: 5 * SECOND,
                ..Default::default()
            };
            let producer = Producer::new(&site.cluster, config).expect("a valid configuration");
            while self.write(site, &producer, topic).await.is_some() {}
        }
    }

    async fn write(&self, site: &Site, producer: &Producer, topic: usize) -> Option<()> {
        site.pause_randomly(200).await;
        let (value, is_transactional) = (self.next.replace(self.next.get() + 1), topic == 1);
        if is_transactional {
            producer.begin().await.ok()?;
        }
        let offset = producer
            .send(Record::to(TOPICS[topic]).partition(0).value(&value.to_be_bytes()))
            .await
            .ok()?
            .await
            .ok()?
            .offset?;
        if is_transactional && site.world.random().is_multiple_of(3) {
            self.aborted.borrow_mut().insert(value);
            site.pause_randomly(500).await;
            return producer.abort().await.ok();
        } else if is_transactional {
            producer.commit().await.ok()?;
        }
        self.acknowledged.borrow_mut().insert(value, (topic, offset));
        Some(())
    }

    async fn write_during(&self, site: &Site, work: impl Future<Output = ()>) {
        or(work, or(self.write_forever(site, 0), self.write_forever(site, 1))).await;
    }

    async fn check(&self, site: &Site) {
        for (topic, name) in TOPICS.iter().enumerate() {
            let values = site.read(name).await;
            assert!(
                values.is_sorted_by(|a, b| a < b),
                "{name} has duplicates or is reordered: {values:?}"
            );
            assert!(
                values.iter().all(|it| !self.aborted.borrow().contains(it)),
                "{name} shows an aborted record"
            );
            for (value, (_, offset)) in
                self.acknowledged.borrow().iter().filter(|it| it.1.0 == topic)
            {
                assert!(values.binary_search(value).is_ok(), "{name} lacks the record at {offset}");
            }
        }
    }
}

pub(crate) async fn simulate(sim: Sim, world: World) -> Totals {
    let ((old, new), history) =
        (zip(Site::start(&sim, &world, 1), Site::start(&sim, &world, 2)).await, History::default());
    for topic in TOPICS {
        create_topic(&old.cluster, topic, 1, &[("segment.ms", "3000")]).await;
    }
    history.write_during(&old, old.pause_randomly(3_000)).await;
    new.link_to(&old).await;
    old.reset_share_group(TOPICS[1], 0).await;
    let (ids, mut seen) = (old.topic_ids().await, Vec::new());
    let faults = async {
        for _ in 0..5 {
            match world.random() % 7 {
                0 => old.disrupt().await,
                1 => _ = old.admin.create_partitions(TOPICS[0], 2).await,
                2 => {
                    new.set_paused(true).await;
                    old.pause_randomly(2_000).await;
                    let end = history.last_offset(0).unwrap_or(0);
                    history.acknowledged.borrow_mut().retain(|_, it| it.0 != 0 || it.1 >= end);
                    let _may_fail = old.admin.delete_records(TOPICS[0], 0, Some(end)).await;
                    new.set_paused(false).await;
                }
                3 | 4 => new.disrupt().await,
                _ => _ = zip(old.disrupt(), new.disrupt()).await,
            }
            old.pause_randomly(3_000).await;
            seen.extend(new.replicas(&ids).await);
        }
    };
    history.write_during(&old, faults).await;
    let source = new.check_equal(&old).await;
    for (id, (start, end, batches)) in seen {
        let range = start.max(source[&id].0).min(end)..end;
        assert!(
            end <= source[&id].1 && batches.range(range.clone()).eq(source[&id].2.range(range)),
            "a replica of {id} was no prefix of the source"
        );
    }

    let is_forced = world.random().is_multiple_of(2);
    let failure = async {
        old.pause_randomly(2_000).await;
        new.set_cut(&old, is_forced);
        old.pause_randomly(2_000).await;
    };
    history.write_during(&old, failure).await;
    let finished = history.last_offset(1).unwrap_or(0);
    old.reset_share_group(TOPICS[1], finished).await;
    let disruption = async {
        new.pause_randomly(if is_forced { 30 } else { 3_000 }).await;
        new.disrupt().await;
    };
    let clients_may_move = Notify::new();
    let consumer = async {
        if !is_forced {
            clients_may_move.notified().await;
            moved_consumer::check(&old, &new, &history).await;
        }
    };
    let promotion = new.promote_and_notify(is_forced, &clients_may_move);
    let (_, report) = zip(zip(consumer, disruption), promotion).await;
    history.acknowledged.borrow_mut().retain(|_, (topic, offset)| {
        let it = &report.topics[*topic].partitions[0];
        !is_forced
            || *offset < it.end_offset && it.aborted_transactions.iter().all(|it| it.1 != *offset)
    });
    new.until_whole().await;
    history.write_during(&new, world.sleep(3 * SECOND)).await;
    history.check(&new).await;
    if !is_forced {
        let copied =
            eventually(&world, "a share group", async || new.admin.share_offsets("queue").await)
                .await;
        assert_eq!(copied[0].start, Some(finished), "the share group has another start offset");
    }

    new.set_cut(&old, false);
    // An empty log cannot be compared with its new source, and must get all of that one's records.
    let is_emptied = is_forced && world.random().is_multiple_of(3);
    if is_emptied {
        eventually(&world, "a deletion", async || {
            old.admin.delete_records(TOPICS[0], 0, None).await
        })
        .await;
    }
    old.link_to(&new).await;
    let status = old
        .until("a comparison", |it| {
            [PartitionState::Mirroring, PartitionState::Diverged, PartitionState::Overtaken]
                .contains(&it.state)
        })
        .await;
    assert!(is_forced || status.topics.iter().all(|it| !it.state.is_stopped()), "{status:?}");
    zip(old.alter(LinkAction::Resync(TOPICS.map(String::from).into())), old.disrupt()).await;
    old.check_equal(&new).await;
    old.promote(false).await;
    history.write_during(&old, world.sleep(2 * SECOND)).await;
    history.check(&old).await;
    let failed = [old, new].map(|it| it.machines.take_failed()).concat();
    assert!(failed.is_empty(), "{failed:?}");
    let acknowledged = history.acknowledged.into_inner();
    Totals {
        acknowledged: acknowledged.len() as u64,
        transactions: acknowledged.values().filter(|it| it.0 == 1).count() as u64,
        ..Totals::default()
    }
}
