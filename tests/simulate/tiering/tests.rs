//! Scenarios of one tiered partition on a simulated cluster. Each record's value is its offset.

use client::{
    ConfigChange, Consumer, ConsumerConfig, Isolation, NewTopic, OffsetQuery, OutOfRange,
    PartitionView, Producer, ProducerConfig, Record, Seek, ShareConfig, ShareConsumer,
};
use metadata::remote::objects::Namespace;
use runtime::sim::{DiskFaults, Sim};

use super::*;
use crate::load::connect;
use crate::machines::{ClusterNode, Machines, all_nodes, brokers};

const TOPIC: &str = "tiered";
const VALUE_BYTES: usize = 1_000;
/// The records of one round of writes. No segment holds records of two full rounds.
const ROUND: u64 = 10;
/// Long enough for a segment to be sealed, uploaded and trimmed.
const SETTLED: Duration = Duration::from_secs(4);
const TIMEOUT: Duration = Duration::from_secs(120);
const DOWN: ObjectFaults = ObjectFaults { fail: 100, stall: 50, lose_response: 0, corrupt: 0 };

/// The offsets and values of the fetched records.
fn records(fetched: &client::Fetched) -> Vec<(u64, u64)> {
    let value = |value: Option<&[u8]>| u64::from_be_bytes(*value.unwrap().first_chunk().unwrap());
    fetched.records().map(|it| (it.offset.unsigned_abs(), value(it.value))).collect()
}

struct Fixture {
    machines: Machines,
    objects: SimObjects,
    world: World,
    cluster: Cluster,
    admin: Admin,
    written: Cell<u64>,
}

fn run(replicas: i16, scenario: impl AsyncFnOnce(&Fixture)) {
    run_with_seed(1, replicas, scenario);
}

fn run_with_seed(seed: u64, replicas: i16, scenario: impl AsyncFnOnce(&Fixture)) {
    let sim = Sim::new(seed);
    let (mut machines, objects) = (Machines::new(&sim, 2), SimObjects::default());
    machines.objects = Some(objects.clone());
    let played = sim.run(|world| async move {
        all_nodes().for_each(|node| machines.start(node));
        let cluster = connect(&world, false).await;
        let (admin, written) = (Admin::new(&cluster), Cell::new(0));
        let fixture = Fixture { machines, objects, world, cluster, admin, written };
        fixture.create(replicas).await;
        scenario(&fixture).await;
    });
    played.unwrap_or_else(|stuck| panic!("{stuck}"));
}

impl Fixture {
    async fn eventually(&self, what: &str, holds: impl AsyncFn() -> bool) {
        let since = self.world.now();
        while !holds().await {
            assert!(self.world.now().since(since) < TIMEOUT, "timed out: {what}");
            self.world.sleep(POLL_INTERVAL).await;
        }
    }

    async fn create(&self, replicas: i16) {
        let topic = NewTopic::named(TOPIC).partitions(1).replication_factor(replicas);
        let topic = CONFIGS.iter().fold(topic, |topic, (name, value)| topic.config(name, value));
        let topic = topic.config("segment.ms", "1000");
        self.eventually("create", async || self.admin.create_topic(&topic).await.is_ok()).await;
        self.written.set(0);
    }

    async fn set(&self, configs: &[(&str, &str)]) -> Result<(), client::ClientError> {
        let set = |(name, value): &(&str, &str)| ConfigChange::Set((*name).into(), (*value).into());
        self.admin.alter_configs(TOPIC, &configs.iter().map(set).collect::<Vec<_>>()).await
    }

    fn producer(&self) -> Producer {
        Producer::new(&self.cluster, ProducerConfig::default()).unwrap()
    }

    /// Writes one record and returns how long that took.
    async fn send(&self, producer: &Producer) -> Duration {
        let (began, offset) = (self.world.now(), self.written.replace(self.written.get() + 1));
        let mut value = offset.to_be_bytes().to_vec();
        value.resize(VALUE_BYTES, b'.');
        let receipt = producer.send(Record::to(TOPIC).partition(0).value(&value)).await.unwrap();
        assert_eq!(receipt.await.unwrap().offset, Some(offset as i64));
        self.world.now().since(began)
    }

    /// Writes `count` rounds, and returns the longest time that a record took.
    async fn write(&self, count: usize) -> Duration {
        let (producer, mut slowest) = (self.producer(), Duration::ZERO);
        for _ in 0..count {
            for _ in 0..ROUND {
                slowest = slowest.max(self.send(&producer).await);
            }
            self.world.sleep(Duration::from_millis(2_500)).await;
        }
        slowest
    }

    async fn settle(&self) -> TieredPartition {
        self.world.sleep(SETTLED).await;
        until_uploaded(&self.cluster).await;
        self.world.sleep(SETTLED).await;
        self.status().await
    }

    async fn status(&self) -> TieredPartition {
        partitions(&self.cluster).await.pop().expect("the partition has a leader")
    }

    async fn consumer(&self, from: u64, isolation: Isolation) -> Consumer {
        let config = ConsumerConfig {
            out_of_range: OutOfRange::Fail,
            isolation,
            ..ConsumerConfig::default()
        };
        // A waiting fetch would delay the responses to a producer on the same connection.
        let consumer = Consumer::new(&connect(&self.world, false).await, config);
        consumer.assign_topic(TOPIC, Seek::Offset(from as i64)).await.unwrap();
        consumer
    }

    /// Reads up to the end of the partition, and returns the offsets and values.
    async fn read(&self, from: u64, isolation: Isolation) -> Vec<(u64, u64)> {
        let (consumer, mut read) = (self.consumer(from, isolation).await, Vec::new());
        let since = self.world.now();
        while consumer.position(TOPIC, 0) < Some(self.written.get() as i64) {
            assert!(self.world.now().since(since) < TIMEOUT, "stuck after {:?}", read.last());
            read.extend(consumer.poll(POLL_INTERVAL).await.unwrap().iter().flat_map(records));
        }
        read
    }

    /// Checks that the partition starts at `start` and holds every record from there on.
    async fn assert_complete(&self, start: u64) {
        assert_eq!(self.offset(OffsetQuery::Earliest).await, Some(start as i64));
        let expected: Vec<_> = (start..self.written.get()).map(|offset| (offset, offset)).collect();
        assert_eq!(self.read(start, Isolation::Uncommitted).await, expected);
    }

    async fn offset(&self, query: OffsetQuery) -> Option<i64> {
        self.admin.list_offset(TOPIC, 0, query).await.unwrap().offset
    }

    async fn partition(&self) -> Option<PartitionView> {
        self.admin.describe_topic(TOPIC).await.ok()?.partition(0).cloned()
    }

    async fn leader(&self) -> ClusterNode {
        ClusterNode::Broker(self.partition().await.unwrap().leader.unwrap() as u8)
    }

    async fn until_leader(&self, wanted: impl Fn(ClusterNode) -> bool) {
        let leader = async || Some(ClusterNode::Broker(self.partition().await?.leader? as u8));
        self.eventually("a leader", async || leader().await.is_some_and(&wanted)).await;
    }

    fn segment_keys(&self) -> Vec<String> {
        self.objects.with_objects(|objects| {
            let is_segment =
                |key: &&String| key.starts_with("topics/") && !key.ends_with(".manifest");
            objects.keys().filter(is_segment).cloned().collect()
        })
    }
}

#[test]
fn kafka_20732_a_new_leader_deletes_nothing_within_retention() {
    run(3, async |it| {
        // Every record stays in both tiers, and retention is between once and twice their size.
        it.set(&[("local.retention.bytes", "-2"), ("retention.bytes", "80000")]).await.unwrap();
        it.write(6).await;
        assert_eq!(it.settle().await.remote_end_offset, Some(60));
        let old = it.leader().await;
        it.machines.sim.end_process(old.machine());
        it.until_leader(|leader| leader != old).await;
        it.settle().await;
        it.assert_complete(0).await;
        it.write(3).await;
        // 75 of the 90 records, with their headers, are the fewest that reach the limit.
        let start = it.settle().await.start_offset;
        assert!((1..=15).contains(&start), "retention starts the partition at {start}");
        it.assert_complete(start as u64).await;
    });
}

#[test]
fn an_outage_neither_delays_producers_nor_deletes_local_data() {
    run(3, async |it| {
        it.write(1).await;
        let usual = it.write(2).await;
        let before = it.settle().await;
        assert!(before.local_start_offset > 0);
        it.objects.set_faults(DOWN);
        let reader = it.consumer(0, Isolation::Uncommitted).await;
        assert!(reader.poll(SETTLED).await.unwrap().is_none());
        let during = it.write(8).await;
        assert!(
            during < usual + Duration::from_millis(5),
            "{during:?} during the outage, {usual:?} before"
        );
        let stalled = it.status().await;
        assert!(stalled.local_start_offset <= 30 && stalled.upload_lag_ms > 10_000, "{stalled:?}");
        assert!(stalled.last_error.is_some());
        assert_eq!(it.read(30, Isolation::Uncommitted).await.len(), 80);
        it.objects.set_faults(ObjectFaults::default());
        assert!(it.settle().await.local_start_offset > 90);
        it.assert_complete(0).await;
    });
}

#[test]
fn failed_requests_leave_no_holes_and_in_the_end_no_orphans() {
    // One run uploads too few segments for each step of an upload to fail.
    for seed in 1..=8 {
        run_with_seed(seed, 3, async |it| {
            let faults = ObjectFaults { fail: 20, lose_response: 20, ..ObjectFaults::default() };
            it.objects.set_faults(faults);
            it.write(15).await;
            it.objects.set_faults(ObjectFaults::default());
            let segments = it.settle().await.remote_segments as usize;
            it.assert_complete(0).await;
            it.eventually("no orphans", async || it.segment_keys().len() == 2 * segments).await;
        });
    }
}

#[test]
fn a_segment_whose_data_could_not_be_written_is_uploaded_again() {
    run(1, async |it| {
        it.objects.fail_writes(Some(".data"));
        it.write(3).await;
        it.world.sleep(SETTLED).await;
        assert_eq!(it.status().await.remote_segments, 0);
        it.objects.fail_writes(None);
        assert!(it.settle().await.remote_segments > 0);
        it.assert_complete(0).await;
    });
}

#[test]
fn a_corrupt_object_is_reported_and_not_served() {
    run(1, async |it| {
        it.write(3).await;
        it.settle().await;
        let key = it.segment_keys().into_iter().find(|key| key.ends_with(".data")).unwrap();
        let intact = it.objects.with_objects(|objects| objects[&key].clone());
        // The batch's own checksum does not cover its leader epoch.
        let mut corrupt = intact.to_vec();
        corrupt[15] ^= 1;
        it.objects.with_objects(|objects| objects.insert(key.clone(), corrupt.into()));
        let reader = it.consumer(0, Isolation::Uncommitted).await;
        assert!(!matches!(reader.poll(SETTLED).await, Ok(Some(_))));
        assert!(it.status().await.last_error.unwrap().contains(&key));
        assert_eq!(it.read(ROUND, Isolation::Uncommitted).await.len(), 20);
        it.objects.with_objects(|objects| objects.insert(key, intact));
        it.assert_complete(0).await;
    });
}

#[test]
fn lookups_share_groups_and_delete_records_reach_the_remote_tier() {
    run(3, async |it| {
        it.write(2).await;
        let between_ms = it.world.wall_ms();
        it.write(3).await;
        let before = it.settle().await;
        assert!(before.local_start_offset > 30);
        assert_eq!(it.offset(OffsetQuery::Timestamp(between_ms)).await, Some(20));
        assert_eq!(it.admin.delete_records(TOPIC, 0, Some(15)).await.unwrap(), 15);
        assert_eq!(it.offset(OffsetQuery::Timestamp(0)).await, Some(15));
        let old = it.leader().await;
        it.machines.sim.end_process(old.machine());
        it.until_leader(|leader| leader != old).await;
        it.assert_complete(15).await;
        it.machines.start(old);
        let left = it.settle().await.remote_segments;
        assert!(left < before.remote_segments);
        it.eventually("deletion", async || it.segment_keys().len() as u64 == 2 * left).await;

        let earliest = ConfigChange::Set("share.auto.offset.reset".into(), "earliest".into());
        it.admin.alter_group_configs("queue", &[earliest]).await.unwrap();
        let member = ShareConsumer::join(&it.cluster, "queue", &[TOPIC], ShareConfig::default());
        let acquired = member.await.unwrap().poll(TIMEOUT).await.unwrap().unwrap();
        assert_eq!(acquired.records().next().unwrap().0.offset, 15);
    });
}

#[test]
fn aborted_transactions_stay_hidden_in_the_remote_tier() {
    run(3, async |it| {
        let config =
            ProducerConfig { transactional_id: Some("t".into()), ..ProducerConfig::default() };
        let (producer, mut committed) = (Producer::new(&it.cluster, config).unwrap(), Vec::new());
        for number in 0..6 {
            producer.begin().await.unwrap();
            // Each transaction spans two segments.
            for _ in 0..2 {
                committed.extend((number % 2 == 1).then(|| it.written.get()));
                it.send(&producer).await;
                it.world.sleep(Duration::from_millis(1_500)).await;
            }
            if number % 2 == 1 { producer.commit().await } else { producer.abort().await }.unwrap();
            it.written.set(it.written.get() + 1);
        }
        it.write(3).await;
        committed.extend(18..48);
        assert!(it.settle().await.local_start_offset >= 18);
        for from in 0..18 {
            let read = it.read(from, Isolation::Committed).await;
            let expected = committed.iter().filter(|offset| **offset >= from);
            assert!(read.iter().map(|(offset, _)| offset).eq(expected), "from {from}: {read:?}");
        }
    });
}

#[test]
fn a_new_replica_copies_only_the_tail_and_continues_the_producers() {
    run(1, async |it| {
        let producer = it.producer();
        it.send(&producer).await;
        it.write(5).await;
        let before = it.settle().await;
        let ClusterNode::Broker(old) = it.leader().await else { panic!("not a broker") };
        let new = old % 4 + 1;
        it.admin.reassign(&[((TOPIC.to_owned(), 0), Some(vec![new.into()]))]).await.unwrap();
        it.until_leader(|leader| leader == ClusterNode::Broker(new)).await;
        assert!(it.settle().await.local_bytes <= before.local_bytes);
        it.send(&producer).await;
        it.assert_complete(0).await;
    });
}

#[test]
fn an_only_replica_with_a_new_disk_continues_after_the_remote_tier() {
    run(1, async |it| {
        it.write(3).await;
        assert_eq!(it.settle().await.remote_end_offset, Some(30));
        let leader = it.leader().await;
        it.machines.sim.replace_disk(leader.machine(), 7);
        it.world.sleep(SETTLED).await;
        it.set(&[("unclean.leader.election.enable", "true")]).await.unwrap();
        it.machines.start(leader);
        it.until_leader(|_| true).await;
        it.write(2).await;
        it.settle().await;
        it.assert_complete(0).await;
    });
}

#[test]
fn disabling_or_deleting_a_topic_empties_the_store() {
    run(3, async |it| {
        it.write(3).await;
        let local_start = it.settle().await.local_start_offset as u64;
        let disable = ("remote.storage.enable", "false");
        for rejected in [disable, ("cleanup.policy", "compact"), ("retention.bytes", "999")] {
            assert!(it.set(&[rejected]).await.is_err(), "{rejected:?}");
        }
        it.set(&[disable, ("remote.log.delete.on.disable", "true")]).await.unwrap();
        it.eventually("no objects", async || it.segment_keys().is_empty()).await;
        it.assert_complete(local_start).await;

        it.set(&[("remote.storage.enable", "true")]).await.unwrap();
        it.write(2).await;
        assert!(it.settle().await.local_start_offset > local_start as i64);
        it.assert_complete(local_start).await;

        let old = it.segment_keys();
        it.admin.delete_topic(TOPIC).await.unwrap();
        it.create(3).await;
        it.write(2).await;
        it.settle().await;
        assert!(it.segment_keys().iter().all(|key| !old.contains(key)));
        it.assert_complete(0).await;
    });
}

#[test]
fn a_sweep_spares_new_snapshots_of_a_topic_that_has_become_compacted_again() {
    // With a stalled store, each of these pauses ends in another step of the sweep.
    for pause in (0..5).map(|it| Duration::from_secs(4 + 8 * it)) {
        run(3, async |it| {
            let set_policy = async |policy: &str| {
                let change = ConfigChange::Set("cleanup.policy".into(), policy.into());
                it.admin.alter_configs("keyed", &[change]).await.unwrap();
            };
            crate::load::create_topic(&it.cluster, "keyed", 1, &[("cleanup.policy", "compact")])
                .await;
            let id = it.admin.describe_topic("keyed").await.unwrap().id();
            it.world.sleep(2 * SETTLED).await;
            it.objects.set_faults(ObjectFaults { stall: 100, ..ObjectFaults::default() });
            set_policy("delete").await;
            it.world.sleep(pause).await;
            set_policy("compact").await;
            let key = format!("{}/new", Namespace::Snapshots.directories_of(id)[0]);
            it.objects.with_objects(|all| all.insert(key.clone(), "new".into()));
            it.objects.set_faults(ObjectFaults::default());
            it.world.sleep(4 * SETTLED).await;
            assert!(it.objects.with_objects(|all| all.contains_key(&key)), "{pause:?}");
        });
    }
}

#[test]
fn a_transaction_ends_although_the_store_claim_cannot_be_saved() {
    run(3, async |it| {
        let config = ProducerConfig { transactional_id: Some("t".into()), ..Default::default() };
        let producer = Producer::new(&it.cluster, config).unwrap();
        producer.begin().await.unwrap();
        it.send(&producer).await;
        // The marker for a deleted topic waits for the file that also holds the claim.
        it.admin.delete_topic(TOPIC).await.unwrap();
        it.world.sleep(SETTLED).await;
        for disk in brokers().map(|broker| it.machines.sim.disk(broker.machine())) {
            let only = "deferred-markers".to_owned();
            disk.set_faults(DiskFaults { only, write_error: 1.0, ..disk.faults() });
        }
        it.world.sleep(SETTLED).await;
        producer.commit().await.unwrap();
        it.world.sleep(SETTLED).await;
        assert_eq!(it.admin.describe_transaction("t").await.unwrap().state, "CompleteCommit");
    });
}

#[test]
fn an_object_counts_as_corrupt_only_if_its_reads_agree() {
    use client::tiering::{ObjectReader, ReadError, StoreReader};

    let played = Sim::new(1).run(async |world| {
        let objects = SimObjects::default();
        objects.with_objects(|all| all.insert("key".into(), vec![0; 200].into()));
        let store = runtime::ObjectStore::simulated(&objects);
        let reader = StoreReader { world: &world, store: &store };
        let reject = |_: &[u8]| Err::<(), _>(metadata::DecodeError::UnknownKind(0));
        assert!(matches!(reader.read("key", 200, reject).await, Err(ReadError::Corrupt(..))));
        objects.set_faults(ObjectFaults { corrupt: 100, ..ObjectFaults::default() });
        assert!(matches!(reader.read("key", 200, reject).await, Err(ReadError::Request(_))));
    });
    played.unwrap();
}
