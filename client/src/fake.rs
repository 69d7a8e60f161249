//! An in-memory broker for tests. It serves the Kafka protocol, enforces the idempotent producer
//! rules and injects faults on demand.

mod serve;
mod transactions;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use protocol::batch::records::Records;
use protocol::batch::{BatchError, BatchHeader, CheckedBatch, RawBatch};
use protocol::{ErrorCode, LeaderEpoch, Offset, TopicId};
use runtime::sync::Notify;
use runtime::{ListenOptions, TaskClass, World};

use crate::config::ClusterConfig;

/// A fault to inject into one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Serve the request normally.
    None,
    /// Return this error without executing the request.
    Reject(ErrorCode),
    /// Execute the request, but return this error.
    ServeAndReject(ErrorCode),
    /// Execute the request, then close the connection without responding.
    ServeAndClose,
    /// Close the connection.
    Close,
    /// Never respond to this or any later request on the connection.
    Silence,
    /// Serve the request after this delay.
    Delay(Duration),
    /// Respond with invalid bytes.
    Garbage,
}

/// A stored batch and its offset range.
#[derive(Debug, Clone)]
pub(crate) struct StoredBatch {
    pub(crate) base: i64,
    pub(crate) next: i64,
    pub(crate) bytes: Vec<u8>,
}

#[derive(Debug, Default)]
pub(crate) struct FakePartition {
    pub(crate) leader: Cell<i32>,
    pub(crate) batches: RefCell<Vec<StoredBatch>>,
    pub(crate) log_start: Cell<i64>,
    producers: RefCell<BTreeMap<i64, ProducerState>>,
    /// The first offset of each open transaction, by producer id.
    open: RefCell<BTreeMap<i64, i64>>,
    /// Aborted transactions, as (producer id, first offset).
    aborted: RefCell<Vec<(i64, i64)>>,
}

/// A partition's deduplication state for one producer.
#[derive(Debug, Default)]
struct ProducerState {
    epoch: i16,
    next_sequence: i32,
    /// First sequence, last sequence and base offset of the last five batches.
    last: Vec<(i32, i32, i64)>,
}

#[derive(Debug)]
pub(crate) struct FakeTopic {
    pub(crate) id: TopicId,
    pub(crate) partitions: Vec<FakePartition>,
}

type Plan = Box<dyn FnMut(protocol::kafka::Api) -> Fault>;

pub(crate) struct State {
    pub(crate) topics: RefCell<BTreeMap<String, FakeTopic>>,
    pub(crate) brokers: RefCell<Vec<SocketAddr>>,
    plan: RefCell<Plan>,
    pub(crate) appended: Notify,
    next_producer: Cell<i64>,
    /// Maximum accepted batch size in bytes.
    pub(crate) batch_bytes_max: Cell<usize>,
    pub(crate) transactions: transactions::Coordinator,
    /// Requests seen, by API.
    pub(crate) seen: RefCell<BTreeMap<protocol::kafka::Api, usize>>,
}

/// A cluster of fake brokers that share their topics.
#[derive(Clone)]
pub(crate) struct FakeCluster(pub(crate) Rc<State>);

impl FakeCluster {
    pub(crate) fn new() -> Self {
        Self(Rc::new(State {
            topics: RefCell::default(),
            brokers: RefCell::default(),
            plan: RefCell::new(Box::new(|_| Fault::None)),
            appended: Notify::new(),
            next_producer: Cell::new(100),
            batch_bytes_max: Cell::new(usize::MAX),
            transactions: transactions::Coordinator::default(),
            seen: RefCell::default(),
        }))
    }

    /// Sets the function that chooses the fault for each request from now on.
    pub(crate) fn plan(&self, plan: impl FnMut(protocol::kafka::Api) -> Fault + 'static) {
        *self.0.plan.borrow_mut() = Box::new(plan);
    }

    /// Applies `faults` to successive produce requests, then serves normally.
    pub(crate) fn plan_produces(&self, faults: Vec<Fault>) {
        let mut faults = faults.into_iter();
        self.plan(move |api| match api {
            protocol::kafka::Api::Produce => faults.next().unwrap_or(Fault::None),
            _ => Fault::None,
        });
    }

    /// Starts another broker. Broker ids start at 0.
    pub(crate) async fn start(&self, world: &World) -> SocketAddr {
        let any = "127.0.0.1:0".parse().expect("an address");
        let listener = world.listen(any, ListenOptions::default()).await.expect("it is free");
        let address = listener.local_addr();
        let number = i32::try_from(self.0.brokers.borrow().len()).expect("a few");
        self.0.brokers.borrow_mut().push(address);
        let (fake, world) = (self.clone(), world.clone());
        world.clone().spawn(TaskClass::Serve, async move {
            while let Ok(stream) = listener.accept().await {
                let (fake, served) = (fake.clone(), world.clone());
                world.spawn(TaskClass::Serve, async move {
                    serve::connection(&fake, &served, stream, number).await;
                });
            }
        });
        address
    }

    /// Returns a client configuration for this cluster, with a short request timeout.
    pub(crate) fn config(&self) -> ClusterConfig {
        ClusterConfig {
            bootstrap: self.0.brokers.borrow().iter().map(ToString::to_string).collect(),
            request_timeout: Duration::from_secs(2),
            ..ClusterConfig::default()
        }
    }

    /// Adds a topic led by broker 0.
    pub(crate) fn add_topic(&self, name: &str, partitions: usize) {
        let mut id = [1; 16];
        id[..name.len().min(16)].copy_from_slice(&name.as_bytes()[..name.len().min(16)]);
        let partitions = (0..partitions).map(|_| FakePartition::default()).collect();
        let topic = FakeTopic { id: TopicId::new(id), partitions };
        self.0.topics.borrow_mut().insert(name.to_owned(), topic);
    }

    /// Returns the values of a partition's records in offset order, asserting that the offsets are
    /// contiguous.
    pub(crate) fn values(&self, topic: &str, partition: usize) -> Vec<String> {
        let topics = self.0.topics.borrow();
        let mut values = Vec::new();
        for written in topics[topic].partitions[partition].batches.borrow().iter() {
            assert_eq!(written.base, i64::try_from(values.len()).expect("few"), "no gap");
            let checked = RawBatch(&written.bytes).check().expect("it was checked when it came");
            for record in unpacked(&checked, |record| record) {
                values.push(record);
            }
        }
        values
    }

    pub(crate) fn count(&self, api: protocol::kafka::Api) -> usize {
        self.0.seen.borrow().get(&api).copied().unwrap_or(0)
    }

    pub(crate) fn set_leader(&self, topic: &str, partition: usize, leader: i32) {
        self.0.topics.borrow()[topic].partitions[partition].leader.set(leader);
    }
}

fn unpacked(checked: &CheckedBatch<'_>, map: impl Fn(String) -> String) -> Vec<String> {
    use protocol::batch::compress::decompress;
    let plain = decompress(checked.compression(), checked.record_bytes(), 64 << 20)
        .expect("the batch was validated on append");
    Records::new(checked.header(), &plain)
        .map(|record| record.expect("the batch was validated on append"))
        .map(|record| map(String::from_utf8_lossy(record.value.unwrap_or_default()).into_owned()))
        .collect()
}

impl FakePartition {
    pub(crate) fn end(&self) -> i64 {
        self.batches.borrow().last().map_or(self.log_start.get(), |last| last.next)
    }

    /// The base offset of the first batch that has a record at or after `timestamp_ms`.
    fn first_batch_since(&self, timestamp_ms: i64) -> Option<i64> {
        let is_late = |it: &&StoredBatch| {
            BatchHeader::peek(&it.bytes).is_some_and(|it| it.max_timestamp() >= timestamp_ms)
        };
        self.batches.borrow().iter().find(is_late).map(|it| it.base)
    }

    /// Appends a batch with Kafka's sequence and epoch checks, and returns its base offset.
    fn append(&self, bytes: &[u8], batch_bytes_max: usize) -> Result<i64, ErrorCode> {
        let checked = RawBatch(bytes).check_produced().map_err(BatchError::code)?;
        if bytes.len() > batch_bytes_max {
            return Err(ErrorCode::MessageTooLarge);
        }
        let base = self.end();
        if let Some(stamp) = checked.producer() {
            let (first, last) =
                (stamp.base_sequence.expect("one"), stamp.last_sequence.expect("one"));
            let mut producers = self.producers.borrow_mut();
            let epoch = stamp.epoch.get();
            let is_new = producers.get(&stamp.id.get()).is_none_or(|state| epoch > state.epoch);
            if is_new {
                if first != 0 {
                    return Err(ErrorCode::OutOfOrderSequenceNumber);
                }
                let state = ProducerState { epoch, ..ProducerState::default() };
                producers.insert(stamp.id.get(), state);
            }
            let state = producers.get_mut(&stamp.id.get()).expect("inserted above");
            if epoch < state.epoch {
                return Err(ErrorCode::InvalidProducerEpoch);
            }
            let repeated = state.last.iter().find(|(f, l, _)| (*f, *l) == (first, last));
            if let Some((_, _, base)) = repeated {
                return Ok(*base);
            }
            if first != state.next_sequence {
                return Err(ErrorCode::OutOfOrderSequenceNumber);
            }
            state.next_sequence = protocol::batch::sequence_plus(last, 1);
            state.last.push((first, last, base));
            if state.last.len() > 5 {
                state.last.remove(0);
            }
        }
        let mut stored = vec![0; bytes.len()];
        checked.copy_assigned(Offset::new(base).expect("positive"), LeaderEpoch::ZERO, &mut stored);
        let next = base + i64::from(checked.offset_count());
        if checked.is_transactional() {
            let producer = checked.producer().expect("it has one").id.get();
            self.open.borrow_mut().entry(producer).or_insert(base);
        }
        self.batches.borrow_mut().push(StoredBatch { base, next, bytes: stored });
        Ok(base)
    }
}
