//! Producers, and the format of their records.

use std::rc::Rc;
use std::time::Duration;

use client::{Header, Producer, ProducerConfig, Record, RecordView, SendError};
use futures_util::future::join_all;
use runtime::{TaskClass, World};
use tests::checker::model::{Model, Write, WriteOutcome};
use tests::seeded::SeededRng;

use super::{Client, Load, connect};
use crate::mix::{Topic, pick};

/// The delivery timeout: longer than an election but shorter than a schedule.
const DELIVERY: Duration = Duration::from_secs(40);
/// A partition's keys come from a window of this size. It advances, so that the last value or
/// tombstone of most keys is old.
const KEYS: u64 = 4;
/// A value of this size bypasses the journal and goes directly to the segment.
const LARGE: u64 = 9 << 10;
/// The last size is appended without a copy, from the second such request on a connection.
const HUGE: [u64; 5] = [20 << 10, 40 << 10, 140 << 10, 270 << 10, 270 << 10];

/// Writes to random partitions until the client stops.
///
/// Many applications replace their producer. Logs then keep the state of producers whose batches
/// are all deleted or compacted, and new replicas must copy it.
pub(super) async fn run(mut client: Client) {
    let batches_max = pick(&mut client.seeded, &[6, 30, 10_000]);
    while client.is_running() {
        let batches = 1 + client.seeded.below(batches_max);
        run_producer(&mut client, batches).await;
    }
}

async fn run_producer(client: &mut Client, batches: u64) {
    let mut writer = Writer::new(&client.load, &client.world).await;
    for _ in 0..batches {
        if !client.is_running() {
            break;
        }
        let topic = pick(&mut client.seeded, &client.load.mix().topics);
        let (index, mut sends) = (topic.any_partition(&mut client.seeded), Vec::new());
        // Some batches have several records, so that a log can start inside a batch.
        for _ in 0..pick(&mut client.seeded, &[1, 1, 1, 3]) {
            sends.push(writer.send(&topic, index, None).await);
        }
        let guard = client.gate.enter();
        let noted = async move {
            join_all(sends).await;
            drop(guard);
        };
        match client.is_running() {
            true => client.world.spawn(TaskClass::Serve, noted),
            false => noted.await,
        }
        client.pause(1).await;
    }
    // The result only reports rejected producer IDs. The receipts carry each record's outcome.
    drop(writer.producer.close().await);
}

/// Returns the id of a fetched record, or `None` if the record is not the one that was sent.
pub(super) fn identify(model: &Model, record: &RecordView<'_>) -> Option<usize> {
    let id = usize::from_be_bytes(record.headers.iter().next()?.value?.try_into().ok()?);
    let write = model.writes.get(id)?;
    let is_intact = record.key? == write.key.to_be_bytes()
        && record.value.map_or(write.is_tombstone, |it| it.starts_with(&id.to_be_bytes()));
    is_intact.then_some(id)
}

/// A producer that notes its records in the model.
pub(crate) struct Writer {
    pub(super) producer: Producer,
    load: Load,
    world: World,
    seeded: SeededRng,
    number: u64,
    is_idempotent: bool,
}

impl Writer {
    /// Creates a producer with a random protocol and random settings.
    pub(crate) async fn new(load: &Load, world: &World) -> Self {
        let is_native = load.fork_rng().chance(50);
        Self::over(load, world, is_native).await
    }

    /// Creates a producer with random settings.
    pub(crate) async fn over(load: &Load, world: &World, is_native: bool) -> Self {
        let mut seeded = load.fork_rng();
        let config = ProducerConfig {
            idempotent: seeded.chance(75),
            linger: Duration::from_millis(seeded.below(10)),
            delivery_timeout: DELIVERY,
            ..ProducerConfig::default()
        };
        Self::with(load, world, is_native, config).await
    }

    pub(super) async fn with(
        load: &Load,
        world: &World,
        is_native: bool,
        config: ProducerConfig,
    ) -> Self {
        let is_idempotent = config.idempotent;
        let config = ProducerConfig { auto_create_topics: false, ..config };
        let cluster = connect(world, is_native).await;
        let producer = Producer::new(&cluster, config).expect("the configuration is valid");
        let (seeded, number) = (load.fork_rng(), load.next_number());
        Self { producer, load: load.clone(), world: world.clone(), seeded, number, is_idempotent }
    }

    /// Sends a record. The returned future notes its outcome, and yields whether the record was
    /// acknowledged.
    pub(crate) async fn send(
        &mut self,
        topic: &Rc<Topic>,
        index: i32,
        transaction: Option<usize>,
    ) -> impl Future<Output = bool> + use<> {
        let partition = topic.partition(index);
        let earlier =
            self.load.model().writes.iter().filter(|it| it.partition == partition).count();
        let key = earlier as u64 / 3 + self.seeded.below(KEYS);
        // A late retry without idempotence could delete a newer value, and be compacted unseen.
        let is_tombstone = topic.is_compacted() && self.is_idempotent && self.seeded.chance(35);
        let id = self.load.model().writes.len();
        self.load.model().writes.push(Write {
            producer: self.number,
            is_idempotent: self.is_idempotent,
            partition,
            key,
            is_tombstone,
            transaction,
            began: self.world.now().get(),
            ended: u64::MAX,
            outcome: WriteOutcome::Unknown,
        });
        let (id_bytes, key) = (id.to_be_bytes(), key.to_be_bytes());
        let padding = if self.seeded.chance(3) { LARGE } else { self.seeded.below(600) };
        let is_huge = self.load.mix().has_huge_values && self.seeded.chance(10);
        let padding = if is_huge { pick(&mut self.seeded, &HUGE) } else { padding };
        let mut value = id_bytes.to_vec();
        value.resize(value.len() + padding as usize, b'.');
        let headers = [Header { key: b"id", value: Some(&id_bytes) }];
        let record = Record::to(&topic.name).partition(index).key(&key).headers(&headers);
        let sent =
            self.producer.send(if is_tombstone { record } else { record.value(&value) }).await;
        let (load, world) = (self.load.clone(), self.world.clone());
        async move {
            let result = async { sent?.await }.await;
            let write = &mut load.model().writes[id];
            write.ended = world.now().get();
            write.outcome = match &result {
                Ok(delivery) => WriteOutcome::Acknowledged(delivery.offset.expect("acks=all")),
                Err(SendError::Uncertain { .. }) => WriteOutcome::Unknown,
                Err(_) if transaction.is_some() => WriteOutcome::Unknown,
                Err(_) => WriteOutcome::Failed,
            };
            tracing::debug!(id, ?write, ?result, "a send ended");
            result.is_ok()
        }
    }

    /// Sends records to a partition until one is acknowledged.
    pub(crate) async fn send_until_acknowledged(&mut self, topic: &Rc<Topic>, index: i32) {
        while !self.send(topic, index, None).await.await {
            self.world.sleep(super::PAUSE).await;
        }
    }
}
