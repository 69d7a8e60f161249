//! Transactions while everything else of a story goes on: all or nothing of each one is there in the end, whatever strikes, and
//! who reads committed records never sees anything else.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use client::{
    Admin, Consumer, ConsumerConfig, Isolation, OffsetQuery, OutOfRange, Producer, ProducerConfig,
    Receipt, Record, Seek, TransactionError,
};
use runtime::sync::Gate;
use runtime::{TaskClass, World};
use tests::history::transactions::{Entry, Outcome, Sent, Transaction};
use tests::seeded::Seeded;

use crate::load::{connect, records};

pub(crate) const LEDGER: &str = "ledger";
pub(crate) const PARTITIONS: i32 = 2;
const PAUSE: Duration = Duration::from_millis(100);
/// How long a commit, or anything else that a producer asks for, is tried; and how long a transaction may be open.
const PATIENCE: Duration = Duration::from_secs(20);

/// What all transactional clients of a story share.
#[derive(Clone)]
pub(crate) struct Ledger {
    history: Rc<RefCell<Vec<Entry>>>,
    writers: RefCell<Vec<String>>,
    /// Clients go on until it closes.
    running: Gate,
}

impl Ledger {
    pub(crate) fn new() -> Self {
        Self { history: Rc::default(), writers: RefCell::default(), running: Gate::new() }
    }

    fn note(&self, entry: Entry) {
        self.history.borrow_mut().push(entry);
    }

    /// Writes one transaction after the other to any partitions.
    pub(crate) fn write(&self, world: &World, id: u64, seed: u64) {
        let name = format!("ledger-{id}");
        self.writers.borrow_mut().push(name.clone());
        let (this, world) = (self.clone(), world.clone());
        let pass = self.running.enter().expect("the story has only begun");
        let there = world.clone();
        world.spawn(TaskClass::Serve, async move {
            let mut writer = Writer {
                ledger: this,
                producer: producer(&there, &name).await,
                world: there,
                name,
                seeded: Seeded::new(seed),
                // No other writer of the story has these values.
                next: (1_000 + id) << 32,
            };
            while !writer.ledger.running.is_closing() {
                if !writer.transaction().await || writer.seeded.chance(10) {
                    // As after a crash: whoever comes next ends what was left open.
                    writer.producer = producer(&writer.world, &writer.name).await;
                }
            }
            drop(pass);
        });
    }

    /// Reads everything from the start.
    pub(crate) fn read(&self, world: &World, name: &'static str, isolation: Isolation) {
        let (this, there) = (self.clone(), world.clone());
        let pass = self.running.enter().expect("the story has only begun");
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

    /// Ends the clients, and whatever is open; reads everything in both ways, and gives the history.
    pub(crate) async fn finish(self, world: &World) -> Vec<Entry> {
        self.running.close().await;
        for name in self.writers.take() {
            // Taking the id aborts what its last producer has left.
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
                // A leader that was cut off and replaced may still answer, with the end that it knew.
                let acknowledged = self.acknowledged_end(partition);
                tracing::info!(partition, end, acknowledged, "the ledger is drained");
                let end = end.max(acknowledged);
                let position = || consumer.position(LEDGER, partition).unwrap_or(0);
                let deadline = world.now() + PATIENCE;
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

    /// The offset behind the last record of a partition that was acknowledged.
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
        transaction_timeout: PATIENCE,
        delivery_timeout: PATIENCE,
        max_block: PATIENCE,
        auto_create_topics: false,
        ..ProducerConfig::default()
    };
    let cluster = connect(world, false).await;
    Producer::new(&cluster, config).expect("settings that agree")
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
    seeded: Seeded,
    /// Rising, and unique in the whole history.
    next: u64,
}

impl Writer {
    /// One of them, from its beginning to its end, which goes to the history. Gives whether the producer may go on.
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
        let asked = self.world.now().get();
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
            r.push(Sent { p: name_of(partition), v, offset, from: None });
        }
        let error = ended.as_ref().err().map(ToString::to_string).unwrap_or_default();
        self.ledger.note(Entry::Transaction(Transaction {
            w: self.name.clone(),
            group: None,
            began,
            asked,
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
