//! Transactional producers: each sends a fixed number of records, commits, and repeats.
//!
//! They use the client library, which handles retries while the previous transaction is still
//! completing. Records are scheduled as in other loads. A record's latency lasts until its
//! transaction commits, because consumers cannot rely on it earlier.

use std::rc::Rc;
use std::time::Duration;

use client::{Acks, Cluster, ClusterConfig, Producer, ProducerConfig, Record};
use runtime::{Nanos, TaskClass, World};

use crate::packer::Pace;
use crate::payload::{KEY_BYTES, Keys, Values, key};
use crate::recorder::Shared as Stream;
use crate::round::RunState;
use crate::{BenchError, Plan, ProducePlan};

/// Number of distinct values; more would only add setup time.
const VALUES: usize = 64;

/// How long an operation is retried before the run fails.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How long after the end of the run overdue records may still be sent.
const GRACE: Duration = Duration::from_secs(1);

/// Creates a transactional producer and begins its first transaction.
pub(crate) async fn connect(
    world: &World,
    config: ClusterConfig,
    produce: &ProducePlan,
) -> Result<Producer, BenchError> {
    let cluster = Cluster::connect(world, config).await?;
    let config = ProducerConfig {
        acks: Acks::All,
        compression: produce.compression,
        linger: produce.linger,
        batch_bytes: produce.batch_bytes as usize,
        record_bytes_max: (produce.record_bytes as usize + 1_024).max(1 << 20),
        in_flight_max: produce.in_flight.min(5) as usize,
        max_block: TIMEOUT,
        delivery_timeout: TIMEOUT,
        // The maximum that brokers allow, because a transaction fills slowly at a low rate.
        transaction_timeout: Duration::from_secs(900),
        // A random ID, so that concurrent runs do not fence each other.
        transactional_id: Some(format!("corelog-bench-{:016x}", world.random())),
        ..ProducerConfig::default()
    };
    let producer = Producer::new(&cluster, config)?;
    producer.begin().await?;
    Ok(producer)
}

/// One transactional producer and its share of the load.
pub(crate) struct TransactionalProducer {
    pub(crate) producer: Producer,
    pub(crate) topic: String,
    pub(crate) plan: Rc<ProducePlan>,
    pub(crate) pace: Pace,
    pub(crate) start: Nanos,
    pub(crate) keys: Option<Rc<Keys>>,
    pub(crate) round: Rc<RunState>,
    /// Record latencies, measured until the commit completes.
    pub(crate) produced: Stream,
    /// Commit latencies, measured from the commit call.
    pub(crate) committed: Stream,
}

impl TransactionalProducer {
    /// Spawns the producer's task.
    pub(crate) fn start(self, world: &World, plan: &Plan) {
        let mut values = Values::new(self.plan.payload, plan.seed);
        let pool = (0..VALUES).map(|_| {
            let mut value = vec![0; self.plan.record_bytes as usize];
            values.fill(&mut value);
            value
        });
        let pool: Vec<Vec<u8>> = pool.collect();
        self.round.producing.begin();
        let task = world.clone();
        world.spawn(TaskClass::Serve, async move {
            if let Err(error) = self.write_all(&task, &pool).await {
                self.round.fail(error);
            }
            self.round.producing.finish();
        });
    }

    async fn write_all(&self, world: &World, pool: &[Vec<u8>]) -> Result<(), BenchError> {
        let end = self.round.window.end;
        let mut count = 0;
        world.sleep_until(self.start).await;
        loop {
            // The transaction was begun in `connect` or at the end of the previous iteration.
            let mut dues = Vec::with_capacity(self.plan.transaction_records as usize);
            while dues.len() < self.plan.transaction_records as usize && !self.is_over(world) {
                let due = self.pace.due(self.start, count).unwrap_or_else(|| world.now());
                if due >= end {
                    break;
                }
                world.sleep_until(due).await;
                self.send(&pool[dues.len() % pool.len()], count).await?;
                dues.push(due);
                count += 1;
                world.yield_if_needed().await;
            }
            if dues.is_empty() {
                break;
            }
            self.commit(world, &dues).await?;
            self.producer.begin().await?;
        }
        let (now, mut produced) = (world.now(), self.produced.borrow_mut());
        while let Some(due) = self.pace.due(self.start, count).filter(|due| *due < end) {
            produced.record_latency(due, now, 1);
            self.round.unsent.add(1);
            count += 1;
        }
        Ok(())
    }

    fn is_over(&self, world: &World) -> bool {
        self.round.is_stopped() || world.now() >= self.round.window.end + GRACE
    }

    async fn send(&self, value: &[u8], count: u64) -> Result<(), BenchError> {
        let drawn = self.keys.as_ref().map(|keys| keys.draw(count));
        let key = drawn.map(|(number, _)| key(number));
        let mut record = Record::to(&self.topic).value(value);
        record.key = key.as_ref().map(|key| &key[..]);
        record.partition = drawn.map(|(_, partition)| partition.cast_signed());
        // A delivery failure is reported by the commit.
        drop(self.producer.send(record).await?);
        Ok(())
    }

    async fn commit(&self, world: &World, dues: &[Nanos]) -> Result<(), BenchError> {
        let started = world.now();
        self.producer.commit().await?;
        let now = world.now();
        let key_bytes = if self.plan.keys > 0 { KEY_BYTES as u64 } else { 0 };
        let records = dues.len() as u64;
        let bytes = records * (u64::from(self.plan.record_bytes) + key_bytes);
        let mut produced = self.produced.borrow_mut();
        produced.record_response(now, records, bytes);
        for due in dues {
            produced.record_latency(*due, now, 1);
        }
        drop(produced);
        self.round.acknowledged.add(records);
        let mut committed = self.committed.borrow_mut();
        committed.record_response(now, records, bytes);
        committed.record_latency(started, now, 1);
        Ok(())
    }
}
