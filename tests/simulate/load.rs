//! The clients of a simulated cluster and the history of their operations.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use client::{
    Admin, ClientError, Cluster, ClusterConfig, Consumer, ConsumerConfig, Fetched, NewTopic,
    OutOfRange, Producer, ProducerConfig, Record, Seek, SendError,
};
use runtime::sync::Notify;
use runtime::{TaskClass, World};
use tests::history::{DAMAGED, Entry, Instant, Outcome};
use tests::seeded::SeededRng;

use crate::machines::{KAFKA, NATIVE, bootstrap};

pub(crate) const TOPIC: &str = "story";
pub(crate) const PARTITIONS: i32 = 3;
/// The delivery timeout: longer than an election but shorter than a schedule.
const DELIVERY: Duration = Duration::from_secs(40);
const PAUSE: Duration = Duration::from_millis(100);

/// State shared by all clients.
#[derive(Clone, Default)]
pub(crate) struct Load(Rc<Shared>);

#[derive(Default)]
struct Shared {
    history: RefCell<Vec<Entry>>,
    /// Set to stop the clients.
    over: Cell<bool>,
    /// Number of running clients plus records with a pending outcome.
    open: Cell<usize>,
    closed: Notify,
    acknowledged: Cell<u64>,
    /// The last acknowledged offset of each partition.
    ends: RefCell<BTreeMap<i32, i64>>,
}

/// A guard that counts a running client or an in-flight record.
struct Open(Load);

impl Open {
    fn new(load: &Load) -> Self {
        load.0.open.set(load.0.open.get() + 1);
        Self(load.clone())
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        let shared = &self.0.0;
        shared.open.set(shared.open.get() - 1);
        shared.closed.notify_all();
    }
}

fn instant(world: &World) -> Instant {
    world.now().get()
}

fn name_of(partition: i32) -> String {
    format!("{TOPIC}/{partition}")
}

/// Connects to the cluster, retrying until it succeeds.
pub(crate) async fn connect(world: &World, native: bool) -> Cluster {
    let base = match native {
        true => ClusterConfig::native(&bootstrap(NATIVE)),
        false => ClusterConfig::kafka(&bootstrap(KAFKA)),
    };
    connect_to(world, base).await
}

/// Connects to the brokers in `base`, retrying until it succeeds.
pub(crate) async fn connect_to(world: &World, base: ClusterConfig) -> Cluster {
    let config = ClusterConfig {
        connect_timeout: Duration::from_millis(500),
        request_timeout: Duration::from_secs(5),
        ..base
    };
    loop {
        match Cluster::connect(world, config.clone()).await {
            Ok(cluster) => return cluster,
            Err(_) => world.sleep(PAUSE).await,
        }
    }
}

/// Creates a topic with replication factor 3 and `min.insync.replicas=2`.
pub(crate) async fn create_topic(
    cluster: &Cluster,
    name: &str,
    partitions: i32,
    configs: &[(&str, &str)],
) {
    let topic = NewTopic::named(name)
        .partitions(partitions)
        .replication_factor(3)
        .config("min.insync.replicas", "2")
        .config("segment.ms", "3000");
    let topic = configs.iter().fold(topic, |topic, (name, value)| topic.config(name, value));
    loop {
        match Admin::new(cluster).create_topic(&topic).await {
            Ok(())
            | Err(ClientError::Rejected { code: client::ErrorCode::TopicAlreadyExists, .. }) => {
                return;
            }
            Err(error) => {
                tracing::info!(%error, "no topic yet");
                cluster.world().sleep(PAUSE).await;
            }
        }
    }
}

impl Load {
    /// Spawns a producer that writes to random partitions, pausing up to `pause_max` milliseconds
    /// between records.
    pub(crate) fn write(&self, world: &World, (id, seed): (u64, u64), pause_max: u64) {
        let (load, open, there) = (self.clone(), Open::new(self), world.clone());
        world.spawn(TaskClass::Serve, async move {
            let mut seeded = SeededRng::new(seed);
            let writer = Writer::new(&load, &there, id, &mut seeded).await;
            while !load.0.over.get() {
                let partition = seeded.below(PARTITIONS.unsigned_abs().into()) as i32;
                writer.send(partition, seeded.below(600) as usize).await;
                there.sleep(Duration::from_millis(seeded.below(pause_max))).await;
            }
            // Ignore the result, which only reports rejected producer IDs. The receipts carry each
            // record's outcome.
            drop(writer.producer.close().await);
            drop(open);
        });
    }

    /// Spawns a consumer that reads the topic from the beginning until the load stops.
    pub(crate) fn read(&self, world: &World, name: &'static str, native: bool) {
        let (load, open, there) = (self.clone(), Open::new(self), world.clone());
        world.spawn(TaskClass::Serve, async move {
            let consumer = reader(&there, native).await;
            while !load.0.over.get() {
                let began = instant(&there);
                let polled = consumer.poll(Duration::from_millis(500)).await;
                let polled = polled.unwrap_or_else(|error| panic!("{name} cannot read: {error}"));
                if let Some(fetched) = polled {
                    let (p, r) = (name_of(fetched.partition()), records(&fetched));
                    let (t0, t1) = (began, instant(&there));
                    load.note(Entry::Poll { w: name.to_owned(), p, t0, t1, r });
                }
            }
            drop(open);
        });
    }

    fn note(&self, entry: Entry) {
        self.0.history.borrow_mut().push(entry);
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.0.acknowledged.get()
    }

    /// Writes a record to every partition after the faults are healed, and returns when all are
    /// acknowledged.
    pub(crate) async fn prove_progress(&self, world: &World, id: u64, seed: u64) {
        let writer = Writer::new(self, world, id, &mut SeededRng::new(seed)).await;
        for partition in 0..PARTITIONS {
            while !writer.send_and_wait(partition).await {}
        }
    }

    /// Stops the clients, reads the whole topic once more, and returns the history.
    pub(crate) async fn finish(self, world: &World) -> Vec<Entry> {
        self.0.over.set(true);
        while self.0.open.get() > 0 {
            self.0.closed.notified().await;
        }
        let consumer = reader(world, false).await;
        let mut drained: Vec<Vec<(u64, u64)>> = vec![Vec::new(); PARTITIONS as usize];
        // Read up to the acknowledged offsets, because a deposed leader may report a stale end
        // offset.
        let ends = self.0.ends.take();
        for (partition, end) in ends {
            while consumer.position(TOPIC, partition).is_none_or(|at| at <= end) {
                let polled = consumer.poll(Duration::from_secs(1)).await;
                let polled = polled.unwrap_or_else(|error| panic!("cannot be drained: {error}"));
                if let Some(fetched) = polled {
                    drained[fetched.partition() as usize].extend(records(&fetched));
                }
            }
        }
        for (partition, r) in (0..).zip(drained) {
            self.note(Entry::Drain { p: name_of(partition), r });
        }
        self.0.history.take()
    }
}

/// Creates a consumer of the whole topic.
async fn reader(world: &World, native: bool) -> Consumer {
    let cluster = connect(world, native).await;
    // No records are deleted here, so an out-of-range offset is a bug.
    let config = ConsumerConfig { out_of_range: OutOfRange::Fail, ..ConsumerConfig::default() };
    let consumer = Consumer::new(&cluster, config);
    while consumer.assign_topic(TOPIC, Seek::Offset(0)).await.is_err() {
        world.sleep(PAUSE).await;
    }
    consumer
}

/// The offsets and values of the fetched records.
pub(crate) fn records(fetched: &Fetched) -> Vec<(u64, u64)> {
    let value = |value: Option<&[u8]>| {
        let head = value.and_then(|it| it.first_chunk());
        head.map_or(DAMAGED, |head| u64::from_be_bytes(*head))
    };
    fetched.records().map(|it| (it.offset.unsigned_abs(), value(it.value))).collect()
}

struct Writer {
    load: Load,
    world: World,
    name: String,
    producer: Producer,
    /// The next record value; increasing and unique in the history.
    next: Cell<u64>,
}

impl Writer {
    async fn new(load: &Load, world: &World, id: u64, seeded: &mut SeededRng) -> Self {
        let (native, idempotent) = (seeded.chance(50), !seeded.chance(25));
        let config = ProducerConfig {
            idempotent,
            linger: Duration::from_millis(seeded.below(10)),
            delivery_timeout: DELIVERY,
            auto_create_topics: false,
            ..ProducerConfig::default()
        };
        let cluster = connect(world, native).await;
        let producer = Producer::new(&cluster, config).expect("the configuration is valid");
        let name = format!("writer-{id}");
        load.note(Entry::Writer { w: name.clone(), idempotent });
        let (load, world) = (load.clone(), world.clone());
        Self { load, world, name, producer, next: Cell::new(id << 32) }
    }

    /// Sends a record without waiting. Its outcome is recorded in the history.
    async fn send(&self, partition: i32, bytes: usize) {
        let (value, began) = (self.value(), instant(&self.world));
        let sent = self.accept(partition, value, bytes).await;
        let (open, load, world) = (Open::new(&self.load), self.load.clone(), self.world.clone());
        let name = self.name.clone();
        self.world.spawn(TaskClass::Serve, async move {
            let outcome = match sent {
                Ok(receipt) => receipt.await.map(|delivery| delivery.offset),
                Err(error) => Err(error),
            };
            load.outcome(&world, (name, partition, value, began), outcome);
            drop(open);
        });
    }

    /// Sends a record and returns whether it was acknowledged.
    async fn send_and_wait(&self, partition: i32) -> bool {
        let (value, began) = (self.value(), instant(&self.world));
        let outcome = match self.accept(partition, value, 0).await {
            Ok(receipt) => receipt.await.map(|delivery| delivery.offset),
            Err(error) => Err(error),
        };
        let acknowledged = outcome.is_ok();
        let sent = (self.name.clone(), partition, value, began);
        self.load.outcome(&self.world, sent, outcome);
        acknowledged
    }

    fn value(&self) -> u64 {
        self.next.replace(self.next.get() + 1)
    }

    async fn accept(
        &self,
        partition: i32,
        value: u64,
        more: usize,
    ) -> Result<client::Receipt, SendError> {
        let mut bytes = value.to_be_bytes().to_vec();
        bytes.resize(bytes.len() + more, b'.');
        self.producer.send(Record::to(TOPIC).partition(partition).value(&bytes)).await
    }
}

impl Load {
    fn outcome(
        &self,
        world: &World,
        (w, partition, v, t0): (String, i32, u64, Instant),
        outcome: Result<Option<i64>, SendError>,
    ) {
        if let Ok(Some(offset)) = outcome {
            let mut ends = self.0.ends.borrow_mut();
            let end = ends.entry(partition).or_insert(offset);
            *end = offset.max(*end);
        }
        let (outcome, offset, error) = match outcome {
            Ok(offset) => (Outcome::Ok, offset.map(i64::unsigned_abs), String::new()),
            Err(error @ SendError::Uncertain { .. }) => (Outcome::Info, None, error.to_string()),
            Err(error) => (Outcome::Fail, None, error.to_string()),
        };
        if outcome == Outcome::Ok {
            self.0.acknowledged.set(self.0.acknowledged.get() + 1);
        }
        if !error.is_empty() {
            tracing::info!(w, partition, v, error, "not acknowledged");
        }
        let t1 = instant(world);
        self.note(Entry::Send { w, p: name_of(partition), v, t0, t1, outcome, offset, error });
    }
}
