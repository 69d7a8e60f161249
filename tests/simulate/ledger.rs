//! A transactional workload that runs during the faults. Each transaction must be atomic, and
//! `read_committed` consumers must see only committed records.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use client::{
    Admin, Consumer, ConsumerConfig, Isolation, OffsetQuery, OutOfRange, Producer, ProducerConfig,
    Receipt, Record, Seek, TransactionError,
};
use runtime::sync::Gate;
use runtime::{TaskClass, World};
use tests::history::transactions::{Entry, Outcome, SentRecord, Transaction};
use tests::seeded::SeededRng;

use crate::load::{connect, records};

pub(crate) const LEDGER: &str = "ledger";
pub(crate) const PARTITIONS: i32 = 2;
const PAUSE: Duration = Duration::from_millis(100);
/// The transaction timeout, also used as the timeout for commits and other producer calls.
const TIMEOUT: Duration = Duration::from_secs(20);

/// State shared by all transactional clients of a schedule.
#[derive(Clone)]
pub(crate) struct Ledger {
    history: Rc<RefCell<Vec<Entry>>>,
    writers: RefCell<Vec<String>>,
    /// Clients run until this gate closes.
    running: Gate,
}

impl Ledger {
    pub(crate) fn new() -> Self {
        Self { history: Rc::default(), writers: RefCell::default(), running: Gate::new() }
    }

    fn note(&self, entry: Entry) {
        self.history.borrow_mut().push(entry);
    }

    /// Spawns a producer that writes transactions to random partitions.
    pub(crate) fn write(&self, world: &World, id: u64, seed: u64) {
        let name = format!("ledger-{id}");
        self.writers.borrow_mut().push(name.clone());
        let (this, world) = (self.clone(), world.clone());
        let pass = self.running.enter().expect("the workload is still running");
        let there = world.clone();
        world.spawn(TaskClass::Serve, async move {
            let mut writer = Writer {
                ledger: this,
                producer: producer(&there, &name).await,
                world: there,
                name,
                seeded: SeededRng::new(seed),
                // A value range that no other producer uses.
                next: (1_000 + id) << 32,
            };
            while !writer.ledger.running.is_closing() {
                if !writer.transaction().await || writer.seeded.chance(10) {
                    // Simulate a crash: the new producer aborts any open transaction.
                    writer.producer = producer(&writer.world, &writer.name).await;
                }
            }
            drop(pass);
        });
    }

    /// Spawns a consumer that reads the topic from the beginning.
    pub(crate) fn read(&self, world: &World, name: &'static str, isolation: Isolation) {
        let (this, there) = (self.clone(), world.clone());
        let pass = self.running.enter().expect("the workload is still running");
        world.spawn(TaskClass::Serve, async move {
            let consumer = reader(&there, isolation).await;
            while !this.running.is_closing() {
                let polled = consumer.poll(Duration::from_millis(500)).await;
                let polled = polled.unwrap_or_else(|error| panic!("{name} cannot read: {error}"));
                if let Some(fetched) = polled {
                    this.note(Entry::Poll {
                        w: name.to_owned(),
                        committed: isolation == Isolation::Committed,
                        p: name_of(fetched.partition()),
                        ended: there.now().get(),
                        r: records(&fetched),
                    });
                }
            }
            drop(pass);
        });
    }

    /// Stops the clients, aborts open transactions, reads the topic at both isolation levels, and
    /// returns the history.
    pub(crate) async fn finish(self, world: &World) -> Vec<Entry> {
        self.running.close().await;
        for name in self.writers.take() {
            // Initializing the transactional ID aborts the previous producer's open transaction.
            while producer(world, &name).await.begin().await.is_err() {
                world.sleep(PAUSE).await;
            }
        }
        let admin = Admin::new(&connect(world, false).await);
        for isolation in [Isolation::Uncommitted, Isolation::Committed] {
            let consumer = reader(world, isolation).await;
            let mut found: Vec<Vec<(u64, u64)>> = vec![Vec::new(); PARTITIONS as usize];
            for partition in 0..PARTITIONS {
                let end = loop {
                    match admin.list_offset(LEDGER, partition, OffsetQuery::Latest).await {
                        Ok(listed) => break listed.offset.unwrap_or(0),
                        Err(_) => world.sleep(PAUSE).await,
                    }
                };
                // An isolated, deposed leader may still respond with a stale end offset.
                let acknowledged = self.acknowledged_end(partition);
                tracing::info!(partition, end, acknowledged, "the ledger is drained");
                let end = end.max(acknowledged);
                let position = || consumer.position(LEDGER, partition).unwrap_or(0);
                let deadline = world.now() + TIMEOUT;
                while position() < end && world.now() < deadline {
                    let polled = consumer.poll(PAUSE).await;
                    let polled = polled.unwrap_or_else(|error| panic!("not drained: {error}"));
                    if let Some(fetched) = polled {
                        found[fetched.partition() as usize].extend(records(&fetched));
                    }
                }
            }
            for (partition, r) in (0..).zip(found) {
                let end = consumer.position(LEDGER, partition).unwrap_or(0).unsigned_abs();
                let committed = isolation == Isolation::Committed;
                self.note(Entry::Drain { committed, p: name_of(partition), end, r });
            }
        }
        self.history.take()
    }

    /// The offset after the partition's last acknowledged record.
    fn acknowledged_end(&self, partition: i32) -> i64 {
        let (name, mut end) = (name_of(partition), 0);
        for entry in self.history.borrow().iter() {
            let Entry::Transaction(transaction) = entry else { continue };
            let offsets = transaction.r.iter().filter(|it| it.p == name).filter_map(|it| it.offset);
            end = offsets.fold(end, |end, offset| end.max(offset.cast_signed() + 1));
        }
        end
    }
}

fn name_of(partition: i32) -> String {
    format!("{LEDGER}/{partition}")
}

async fn producer(world: &World, id: &str) -> Producer {
    let config = ProducerConfig {
        transactional_id: Some(id.to_owned()),
        transaction_timeout: TIMEOUT,
        delivery_timeout: TIMEOUT,
        max_block: TIMEOUT,
        auto_create_topics: false,
        ..ProducerConfig::default()
    };
    let cluster = connect(world, false).await;
    Producer::new(&cluster, config).expect("the configuration is valid")
}

async fn reader(world: &World, isolation: Isolation) -> Consumer {
    let config =
        ConsumerConfig { isolation, out_of_range: OutOfRange::Fail, ..ConsumerConfig::default() };
    let consumer = Consumer::new(&connect(world, false).await, config);
    while consumer.assign_topic(LEDGER, Seek::Offset(0)).await.is_err() {
        world.sleep(PAUSE).await;
    }
    consumer
}

struct Writer {
    ledger: Ledger,
    world: World,
    name: String,
    producer: Producer,
    seeded: SeededRng,
    /// The next record value; increasing and unique in the history.
    next: u64,
}

impl Writer {
    /// Runs one transaction and records it in the history. Returns whether the producer is still
    /// usable.
    async fn transaction(&mut self) -> bool {
        let began = self.world.now().get();
        if let Err(error) = self.producer.begin().await {
            tracing::info!(w = self.name, %error, "no transaction yet");
            self.world.sleep(PAUSE).await;
            return false;
        }
        let mut sent: Vec<(i32, u64, Option<Receipt>)> = Vec::new();
        for _ in 0..1 + self.seeded.below(4) {
            let partition = self.seeded.below(PARTITIONS.unsigned_abs().into()) as i32;
            let (value, record) = (self.next, Record::to(LEDGER).partition(partition));
            self.next += 1;
            let receipt = self.producer.send(record.value(&value.to_be_bytes())).await;
            sent.push((partition, value, receipt.ok()));
            self.world.sleep(Duration::from_millis(self.seeded.below(200))).await;
        }
        let requested_at = self.world.now().get();
        let commits = self.seeded.chance(70);
        let ended =
            if commits { self.producer.commit().await } else { self.producer.abort().await };
        let outcome = match &ended {
            _ if !commits => Outcome::Aborted,
            Ok(()) => Outcome::Committed,
            Err(TransactionError::Failed(_)) => Outcome::Aborted,
            Err(_) => Outcome::Unknown,
        };
        let mut r = Vec::with_capacity(sent.len());
        for (partition, v, receipt) in sent {
            let offset = match receipt {
                Some(receipt) => receipt.await.ok().and_then(|delivery| delivery.offset),
                None => None,
            };
            let offset = offset.map(i64::unsigned_abs);
            r.push(SentRecord { p: name_of(partition), v, offset, from: None });
        }
        let error = ended.as_ref().err().map(ToString::to_string).unwrap_or_default();
        self.ledger.note(Entry::Transaction(Transaction {
            w: self.name.clone(),
            group: None,
            began,
            end_requested: requested_at,
            ended: self.world.now().get(),
            outcome,
            error,
            r,
        }));
        match ended {
            Ok(()) => true,
            Err(TransactionError::Failed(_)) => self.producer.abort().await.is_ok(),
            Err(_) => false,
        }
    }
}
