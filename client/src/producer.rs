//! The producer: accepts records, batches them per partition and reports their delivery through
//! receipts.

mod driver;
mod receipt;
mod send_queue;
#[cfg(test)]
mod tests;
mod transaction;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use runtime::sync::Notify;
use runtime::{Nanos, TaskClass, World};

use self::receipt::Completion;
pub use self::receipt::{Delivery, Receipt};
use self::send_queue::SendQueue;
use self::transaction::Transactions;
use crate::accumulator::{Accumulator, AccumulatorConfig, AppendError, SlotId};
use crate::batch::BatchConfig;
use crate::cluster::{Cluster, MissingTopic};
use crate::config::ProducerConfig;
use crate::error::{ClientError, SendError};
use crate::partitioner::{Sticky, partition_for_key};
use crate::record::Record;
use crate::transaction::TransactionalId;
use crate::view::TopicView;

/// Writes records to topics (Produce). Cheap to clone: clones share batches, memory and
/// connections.
///
/// After the last clone is dropped, accepted records are still delivered as long as the runtime
/// keeps running. [`Producer::close`] waits for that.
///
/// ```
/// # client_doctests::run(&[("orders", &[])], async |world| {
/// use client::{Cluster, ClusterConfig, Producer, ProducerConfig, Record};
///
/// let cluster = Cluster::connect(&world, ClusterConfig::kafka("127.0.0.1:9092")).await?;
/// let producer = Producer::new(&cluster, ProducerConfig::default())?;
/// let first = producer.send(Record::to("orders").key("customer-7").value("2 items")).await?;
/// let second = producer.send(Record::to("orders").key("customer-7").value("1 item")).await?;
/// assert_eq!(first.await?.offset, Some(0));
/// assert_eq!(second.await?.offset, Some(1));
/// producer.close().await?;
/// # Ok(()) });
/// ```
#[derive(Clone)]
pub struct Producer(Rc<Handle>);

struct Handle {
    shared: Rc<Shared>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.begin_close();
    }
}

struct Shared {
    cluster: Cluster,
    /// The transaction state, if the producer has a transactional id.
    transactions: Option<Transactions>,
    config: ProducerConfig,
    accumulator: RefCell<Accumulator<Rc<Completion>>>,
    topics: RefCell<BTreeMap<Rc<str>, Rc<TopicSlots>>>,
    /// The partition of each slot, by slot index.
    partitions: RefCell<Vec<Partition>>,
    send_queues: RefCell<BTreeMap<i32, Rc<SendQueue>>>,
    /// Wakes the producer's task when the accumulator has work.
    wake: Notify,
    /// Signalled when records complete, which frees memory and may finish a flush.
    progress: Notify,
    is_closing: Cell<bool>,
    is_requesting_producer_id: Cell<bool>,
    /// Topics with a metadata refresh in progress.
    refreshing: RefCell<BTreeSet<Rc<str>>>,
    ended: Notify,
    has_ended: Cell<bool>,
    /// The error with which InitProducerId failed permanently, if any.
    init_error: RefCell<Option<ClientError>>,
}

/// A topic's metadata and the accumulator slots of its partitions.
struct TopicSlots {
    view: Rc<TopicView>,
    /// May be longer than the view's partitions, if that comes from a lagging broker or belongs to
    /// a recreated topic.
    slots: Vec<SlotId>,
    /// Partitions with a leader, for the sticky partitioner.
    usable: Vec<i32>,
    sticky: RefCell<Sticky>,
}

#[derive(Clone)]
struct Partition {
    topic: Rc<str>,
    index: i32,
}

impl Producer {
    /// Creates a producer and starts its background task.
    ///
    /// # Errors
    /// [`ClientError::Config`] if a setting is out of range or settings conflict.
    pub fn new(cluster: &Cluster, config: ProducerConfig) -> Result<Self, ClientError> {
        config.check()?;
        let nanos = |span: std::time::Duration| (Nanos::ZERO + span).get();
        let is_idempotent = config.is_idempotent();
        let policy = AccumulatorConfig {
            draft: BatchConfig {
                batch_bytes: config.batch_bytes,
                record_bytes_max: config.record_bytes_max,
                compression: config.compression,
                level: config.compression_level,
                transactional: config.transactional_id.is_some(),
            },
            memory_bytes: config.memory_bytes,
            linger: nanos(config.linger),
            in_flight_max: if is_idempotent { config.in_flight_max } else { 1 },
            delivery_timeout: nanos(config.delivery_timeout),
            backoff: nanos(config.retry_backoff),
            backoff_max: nanos(config.retry_backoff_max),
            idempotent: is_idempotent,
            seed: cluster.world().random(),
        };
        let transactions = config.transactional_id.as_ref().map(|id| {
            let (timeout, retry_timeout) = (config.transaction_timeout, config.max_block);
            Transactions::new(TransactionalId::new(cluster, id, timeout, retry_timeout))
        });
        let shared = Rc::new(Shared {
            transactions,
            cluster: cluster.clone(),
            config,
            accumulator: RefCell::new(Accumulator::new(policy)),
            topics: RefCell::default(),
            partitions: RefCell::default(),
            send_queues: RefCell::default(),
            wake: Notify::new(),
            progress: Notify::new(),
            is_closing: Cell::new(false),
            is_requesting_producer_id: Cell::new(false),
            refreshing: RefCell::default(),
            ended: Notify::new(),
            has_ended: Cell::new(false),
            init_error: RefCell::new(None),
        });
        shared.world().spawn(TaskClass::Serve, Rc::clone(&shared).run());
        Ok(Self(Rc::new(Handle { shared })))
    }

    /// Adds a record to its partition's batch and returns a [`Receipt`] that resolves on delivery.
    /// Records of one partition are written in the order in which they were accepted. Waits only
    /// for topic metadata and buffer memory.
    ///
    /// # Errors
    /// - [`SendError::Cluster`] if the topic or partition cannot be found.
    /// - [`SendError::TooLarge`] if the record exceeds `record_bytes_max`.
    /// - [`SendError::Full`] if no memory is freed within `max_block`.
    /// - [`SendError::Transaction`] if a transactional producer has no open transaction.
    /// - [`SendError::Closed`] if the producer is closed.
    pub async fn send(&self, record: Record<'_>) -> Result<Receipt, SendError> {
        let shared = &self.0.shared;
        let (slot, partition, topic) = shared.route(&record).await?;
        let timestamp_ms = record.timestamp_ms.unwrap_or_else(|| shared.world().wall_ms());
        let mut give_up_at = None;
        loop {
            let progress = shared.progress.notified();
            if shared.is_closing.get() {
                return Err(SendError::Closed);
            }
            shared.check_can_send()?;
            match shared.accept(slot, &record, timestamp_ms, (&topic, partition)) {
                Ok(receipt) => return Ok(receipt),
                Err(AppendError::TooLarge { bytes, bytes_max }) => {
                    return Err(SendError::TooLarge { bytes, bytes_max });
                }
                Err(AppendError::Full) => {}
            }
            shared.wake.notify_one();
            let now = shared.world().now();
            let deadline = *give_up_at.get_or_insert(now + shared.config.max_block);
            if shared.world().timeout(deadline.since(now), progress).await.is_err() {
                return Err(SendError::Full);
            }
        }
    }

    /// Like [`Producer::send`], but never waits.
    ///
    /// # Errors
    /// As for `send`, except that [`SendError::Full`] is returned immediately if the buffer is full
    /// or the topic's metadata is not loaded yet. Call `send` or [`Producer::prepare`] once to load
    /// it.
    pub fn try_send(&self, record: Record<'_>) -> Result<Receipt, SendError> {
        let shared = &self.0.shared;
        if shared.is_closing.get() {
            return Err(SendError::Closed);
        }
        let topic = shared.topics.borrow().get(record.topic).cloned().ok_or(SendError::Full)?;
        let (slot, partition) = shared.slot_of(&topic, &record)?;
        shared.check_can_send()?;
        let timestamp_ms = record.timestamp_ms.unwrap_or_else(|| shared.world().wall_ms());
        let name = &topic.view.topic.name;
        shared.accept(slot, &record, timestamp_ms, (name, partition)).map_err(|error| {
            shared.wake.notify_one();
            match error {
                AppendError::Full => SendError::Full,
                AppendError::TooLarge { bytes, bytes_max } => {
                    SendError::TooLarge { bytes, bytes_max }
                }
            }
        })
    }

    /// Loads a topic's metadata, so that the first record does not wait for it. Returns the number
    /// of partitions.
    ///
    /// # Errors
    /// [`SendError::Cluster`] if the topic cannot be found.
    pub async fn prepare(&self, topic: &str) -> Result<usize, SendError> {
        Ok(self.0.shared.topic(topic).await?.view.partitions.len())
    }

    /// Sends all buffered records and waits until each is delivered or has failed. Failures are
    /// reported through the receipts.
    pub async fn flush(&self) {
        self.0.shared.drain().await;
    }

    /// Stops accepting records and waits until each accepted record is delivered or has failed. An
    /// open transaction is aborted.
    ///
    /// # Errors
    /// Fails if the cluster rejected InitProducerId, so that no record could be sent.
    pub async fn close(self) -> Result<(), ClientError> {
        let shared = Rc::clone(&self.0.shared);
        if shared.transactions.as_ref().is_some_and(Transactions::is_open)
            && let Err(error) = self.abort().await
        {
            tracing::debug!(%error, "abort on close failed; the transaction will time out");
        }
        shared.begin_close();
        loop {
            let ended = shared.ended.notified();
            if shared.has_ended.get() {
                break;
            }
            ended.await;
        }
        let error = shared.init_error.borrow_mut().take();
        error.map_or(Ok(()), Err)
    }

    /// Returns the size in bytes of the records that are accepted but not yet delivered.
    pub fn pending_bytes(&self) -> usize {
        self.0.shared.accumulator.borrow().used_bytes()
    }
}

impl Shared {
    fn world(&self) -> &World {
        self.cluster.world()
    }

    fn begin_close(&self) {
        self.is_closing.set(true);
        self.accumulator.borrow_mut().close();
        self.wake.notify_one();
        self.progress.notify_all();
    }

    /// Checks that the transaction state, if any, allows sending records.
    fn check_can_send(&self) -> Result<(), SendError> {
        self.transactions.as_ref().map_or(Ok(()), |it| it.check_can_send().map_err(SendError::from))
    }

    /// Flushes, then waits until all previously accepted records are complete.
    async fn drain(&self) {
        let last = {
            let mut accumulator = self.accumulator.borrow_mut();
            accumulator.flush();
            accumulator.newest()
        };
        self.wake.notify_one();
        let Some(last) = last else { return };
        loop {
            let progress = self.progress.notified();
            if self.accumulator.borrow().oldest().is_none_or(|oldest| oldest > last) {
                return;
            }
            progress.await;
        }
    }

    fn accept(
        &self,
        slot: SlotId,
        record: &Record<'_>,
        timestamp_ms: i64,
        (topic, partition): (&Rc<str>, i32),
    ) -> Result<Receipt, AppendError> {
        let mut accumulator = self.accumulator.borrow_mut();
        let accepted = accumulator.append(self.world().now().get(), slot, record, timestamp_ms)?;
        let needs_poll = accumulator.needs_poll();
        drop(accumulator);
        if needs_poll {
            self.wake.notify_one();
        }
        accepted.completion.set_partition(topic, partition);
        Ok(Receipt::new(accepted.completion, accepted.index, timestamp_ms))
    }

    /// Chooses a record's partition and slot, fetching the topic's metadata if needed.
    async fn route(&self, record: &Record<'_>) -> Result<(SlotId, i32, Rc<str>), SendError> {
        if self.is_closing.get() {
            return Err(SendError::Closed);
        }
        let mut topic = self.topic(record.topic).await?;
        if record.partition.is_some_and(|index| topic.view.partition(index).is_none()) {
            // The partition may have been added since the metadata was cached.
            self.cluster.invalidate_topic(record.topic);
            topic = self.load_topic(record.topic).await?;
        }
        let (slot, partition) = self.slot_of(&topic, record)?;
        if self.is_closing.get() {
            return Err(SendError::Closed);
        }
        Ok((slot, partition, Rc::clone(&topic.view.topic.name)))
    }

    fn slot_of(&self, topic: &TopicSlots, record: &Record<'_>) -> Result<(SlotId, i32), SendError> {
        let slots = &topic.slots[..topic.view.partitions.len()];
        let partition = match (record.partition, record.key) {
            (Some(partition), _) => partition,
            (None, Some(key)) => partition_for_key(key, slots.len()),
            (None, None) => {
                let bytes = crate::batch::OpenBatch::record_bytes_max(record);
                let stick_bytes = self.config.batch_bytes;
                let random = || self.world().random();
                topic.sticky.borrow_mut().choose(&topic.usable, bytes, stick_bytes, random)
            }
        };
        let slot = usize::try_from(partition).ok().and_then(|index| slots.get(index));
        let missing = || ClientError::NoSuchPartition { topic: record.topic.to_owned(), partition };
        Ok((*slot.ok_or_else(missing)?, partition))
    }

    async fn topic(&self, name: &str) -> Result<Rc<TopicSlots>, SendError> {
        // Leaders are looked up when batches are sent; here only the number of partitions matters.
        let known = self.topics.borrow().get(name).cloned();
        match known {
            Some(topic) => Ok(topic),
            None => self.load_topic(name).await,
        }
    }

    async fn load_topic(&self, name: &str) -> Result<Rc<TopicSlots>, SendError> {
        let missing =
            if self.config.auto_create_topics { MissingTopic::Create } else { MissingTopic::Fail };
        let view = self.cluster.find_topic(name, missing).await?;
        Ok(self.register_topic(view))
    }

    /// Stores a topic's metadata and allocates slots for new partitions. A partition's slot never
    /// changes: a new one would repeat sequence numbers, and the broker would acknowledge its
    /// batches as duplicates without writing them.
    fn register_topic(&self, view: Rc<TopicView>) -> Rc<TopicSlots> {
        let mut topics = self.topics.borrow_mut();
        let name = Rc::clone(&view.topic.name);
        let before = topics.get(&name);
        let mut slots = before.map_or_else(Vec::new, |before| before.slots.clone());
        let mut accumulator = self.accumulator.borrow_mut();
        let mut partitions = self.partitions.borrow_mut();
        while slots.len() < view.partitions.len() {
            let index = i32::try_from(slots.len()).expect("partitions are numbered by an i32");
            slots.push(accumulator.slot());
            partitions.push(Partition { topic: Rc::clone(&name), index });
        }
        let led = view.partitions.iter().filter(|partition| partition.leader.is_some());
        let mut usable: Vec<i32> = led.map(|partition| partition.index).collect();
        if usable.is_empty() {
            usable = view.partitions.iter().map(|partition| partition.index).collect();
        }
        let topic = Rc::new(TopicSlots { view, slots, usable, sticky: RefCell::default() });
        topics.insert(name, Rc::clone(&topic));
        topic
    }
}
