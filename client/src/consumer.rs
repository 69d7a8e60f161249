//! A consumer with manual partition assignment and background prefetching.

pub(crate) mod fetched;
mod fetcher;
pub(crate) mod position;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use protocol::TopicId;
use runtime::sync::Notify;
use runtime::{Nanos, TaskClass, World};

pub use self::fetched::{Fetched, RecordView};
use self::position::{PartId, Positions, Seek};
use crate::cluster::Cluster;
use crate::config::ConsumerConfig;
use crate::error::{ClientError, ConsumeError};

/// Consumes manually assigned partitions (Fetch). For assignment by a consumer group, see
/// [`crate::GroupConsumer`].
///
/// A background task prefetches records within the limits of [`ConsumerConfig`], and
/// [`Consumer::poll`] returns them. Dropping the consumer stops that task.
///
/// ```
/// # client_doctests::run(&[("orders", &["2 items", "1 item"])], async |world| {
/// use std::time::Duration;
/// use client::{Cluster, ClusterConfig, Consumer, ConsumerConfig, Seek};
///
/// let cluster = Cluster::connect(&world, ClusterConfig::kafka("127.0.0.1:9092")).await?;
/// let consumer = Consumer::new(&cluster, ConsumerConfig::default());
/// consumer.assign("orders", 0, Seek::Earliest).await?;
/// let mut values = Vec::new();
/// while let Some(fetched) = consumer.poll(Duration::from_secs(1)).await? {
///     values.extend(fetched.records().filter_map(|record| record.value.map(<[u8]>::to_vec)));
/// }
/// assert_eq!(values, ["2 items".as_bytes(), "1 item".as_bytes()]);
/// # Ok(()) });
/// ```
pub struct Consumer {
    shared: Rc<Shared>,
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.shared.is_closed.set(true);
        self.shared.wake.notify_one();
    }
}

struct Shared {
    cluster: Cluster,
    config: ConsumerConfig,
    parts: RefCell<Vec<AssignedPartition>>,
    positions: RefCell<Positions<Fetched>>,
    /// Ids of the brokers with a request in flight.
    busy: RefCell<BTreeSet<i32>>,
    refreshing: RefCell<BTreeSet<Rc<str>>>,
    errors: RefCell<VecDeque<ConsumeError>>,
    /// Wakes the fetch task when a request may be possible.
    wake: Notify,
    /// Wakes `poll` when records or an error may be available.
    arrived: Notify,
    is_closed: Cell<bool>,
    /// Round-robin counter that selects the first partition to consider.
    turn: Cell<usize>,
    /// When to request the metadata of partitions without a leader again, in nanoseconds.
    leader_lookup_at: Cell<u64>,
}

#[derive(Clone)]
struct AssignedPartition {
    topic: Rc<str>,
    partition: i32,
    /// The topic that the position belongs to.
    topic_id: TopicId,
    /// Whether only a group's next assignment may change `topic_id`.
    is_from_group: bool,
    /// The previous topic of this name and the position in it, because a lagging broker or a
    /// restore can bring that topic back.
    previous: Option<(TopicId, i64)>,
    /// The partition's fetch size, which grows if a single batch does not fit.
    bytes_max: i32,
    last_batch: Option<LastBatch>,
    /// Whether a storage error has been logged since the last successful fetch.
    has_storage_error: bool,
}

/// The last fetched batch, which each new leader must confirm (KIP-320).
#[derive(Debug, Clone, Copy)]
struct LastBatch {
    generation: position::Generation,
    /// The offset after it.
    next: i64,
    epoch: i32,
    /// The leader epoch in which the log was last seen to have it.
    confirmed_in: i32,
}

/// Maximum number of queued errors, so that they do not pile up if the application stops polling.
const ERRORS_MAX: usize = 16;

impl Consumer {
    /// Creates a consumer with no assigned partitions and starts its fetch task.
    pub fn new(cluster: &Cluster, config: ConsumerConfig) -> Self {
        let retry_backoff = (Nanos::ZERO + cluster.config().retry_backoff).get();
        let positions = Positions::new(
            config.buffered_bytes_max,
            config.partition_bytes_max,
            retry_backoff,
            config.out_of_range,
        );
        let shared = Rc::new(Shared {
            cluster: cluster.clone(),
            config,
            parts: RefCell::default(),
            positions: RefCell::new(positions),
            busy: RefCell::default(),
            refreshing: RefCell::default(),
            errors: RefCell::default(),
            wake: Notify::new(),
            arrived: Notify::new(),
            is_closed: Cell::new(false),
            turn: Cell::new(0),
            leader_lookup_at: Cell::new(0),
        });
        cluster.world().spawn(TaskClass::Serve, Rc::clone(&shared).run());
        Self { shared }
    }

    /// Assigns a partition, starting at `seek`. If it is already assigned, seeks to that position.
    ///
    /// # Errors
    /// [`ConsumeError::Cluster`] if the topic or partition does not exist, or its metadata cannot
    /// be fetched.
    pub async fn assign(
        &self,
        topic: &str,
        partition: i32,
        seek: Seek,
    ) -> Result<(), ConsumeError> {
        let view = self.shared.cluster.topic(topic).await?;
        if view.partition(partition).is_none() {
            let topic = topic.to_owned();
            return Err(ClientError::NoSuchPartition { topic, partition }.into());
        }
        self.shared.assign(self.shared.new_partition(topic, (view.id(), partition)), seek);
        Ok(())
    }

    /// Assigns a partition of a group's assignment. It is fetched while `topic` has this id.
    pub(crate) fn assign_from_group(&self, topic: &str, id: (TopicId, i32), seek: Seek) {
        let part = self.shared.new_partition(topic, id);
        self.shared.assign(AssignedPartition { is_from_group: true, ..part }, seek);
    }

    /// Assigns all current partitions of a topic, starting at `seek`, and returns their number.
    ///
    /// # Errors
    /// [`ConsumeError::Cluster`] if the topic does not exist, or its metadata cannot be fetched.
    pub async fn assign_topic(&self, topic: &str, seek: Seek) -> Result<usize, ConsumeError> {
        let view = self.shared.cluster.topic(topic).await?;
        for partition in &view.partitions {
            self.assign(topic, partition.index, seek).await?;
        }
        Ok(view.partitions.len())
    }

    /// Stops fetching a partition and discards its buffered records.
    pub fn unassign(&self, topic: &str, partition: i32) {
        if let Some(id) = self.shared.find(topic, partition) {
            self.shared.positions.borrow_mut().unassign(id);
        }
    }

    /// Moves an assigned partition to a new position and discards its buffered records.
    ///
    /// # Errors
    /// [`ConsumeError::Unassigned`] if the partition is not assigned.
    pub fn seek(&self, topic: &str, partition: i32, seek: Seek) -> Result<(), ConsumeError> {
        let id = self.shared.find(topic, partition).ok_or(ConsumeError::Unassigned)?;
        self.shared.positions.borrow_mut().seek(id, seek);
        self.shared.wake.notify_one();
        Ok(())
    }

    /// Stops fetching and returning records of a partition until [`Self::resume`]. Buffered records
    /// are kept.
    ///
    /// # Errors
    /// [`ConsumeError::Unassigned`] if the partition is not assigned.
    pub fn pause(&self, topic: &str, partition: i32) -> Result<(), ConsumeError> {
        let id = self.shared.find(topic, partition).ok_or(ConsumeError::Unassigned)?;
        self.shared.positions.borrow_mut().set_paused(id, true);
        Ok(())
    }

    /// Resumes a paused partition.
    ///
    /// # Errors
    /// [`ConsumeError::Unassigned`] if the partition is not assigned.
    pub fn resume(&self, topic: &str, partition: i32) -> Result<(), ConsumeError> {
        let id = self.shared.find(topic, partition).ok_or(ConsumeError::Unassigned)?;
        self.shared.positions.borrow_mut().set_paused(id, false);
        self.shared.wake.notify_one();
        self.shared.arrived.notify_all();
        Ok(())
    }

    /// Returns the next records of one partition, or `None` if none arrive within `timeout`.
    /// Partitions are served round-robin, and retriable errors are retried internally.
    ///
    /// # Errors
    /// - [`ConsumeError::Damaged`] if a batch is corrupt, and with [`crate::OutOfRange::Fail`],
    ///   [`ConsumeError::OutOfRange`] or [`ConsumeError::TopicRecreated`]. Other partitions remain
    ///   readable.
    /// - [`ConsumeError::Cluster`] if a broker returns a non-retriable error.
    /// - [`ConsumeError::Unassigned`] if no partition is assigned.
    pub async fn poll(&self, timeout: Duration) -> Result<Option<Fetched>, ConsumeError> {
        let shared = &self.shared;
        if shared.parts.borrow().is_empty() {
            return Err(ConsumeError::Unassigned);
        }
        let deadline = shared.world().now() + timeout;
        loop {
            let arrived = shared.arrived.notified();
            if let Some(error) = shared.errors.borrow_mut().pop_front() {
                return Err(error);
            }
            let taken = shared.positions.borrow_mut().take();
            if let Some((_, fetched)) = taken {
                // Buffer space was freed, so fetching can continue.
                shared.wake.notify_one();
                return Ok(Some(fetched));
            }
            let left = deadline.since(shared.world().now());
            if left.is_zero() || shared.world().timeout(left, arrived).await.is_err() {
                return Ok(None);
            }
        }
    }

    /// Waits for the next fetch response or error. Unlike `poll`, it also returns for a response
    /// that has only transaction markers, which advance the [`position`](Self::position).
    pub async fn next_response(&self) {
        self.shared.arrived.notified().await;
    }

    /// Returns the offset of the next record that `poll` will return. `None` if the partition is
    /// not assigned or the offset is still being looked up.
    pub fn position(&self, topic: &str, partition: i32) -> Option<i64> {
        let id = self.shared.find(topic, partition)?;
        self.shared.positions.borrow().consumed(id)
    }

    /// Returns the partition's high watermark (with [`crate::Isolation::Committed`], its last
    /// stable offset) as of the last fetch. `None` if it is not assigned or has not been fetched
    /// yet.
    pub fn high_watermark(&self, topic: &str, partition: i32) -> Option<i64> {
        let id = self.shared.find(topic, partition)?;
        self.shared.positions.borrow().high_watermark(id)
    }
}

impl Shared {
    fn world(&self) -> &World {
        self.cluster.world()
    }

    fn new_partition(&self, topic: &str, id: (TopicId, i32)) -> AssignedPartition {
        AssignedPartition {
            topic: topic.into(),
            partition: id.1,
            topic_id: id.0,
            is_from_group: false,
            previous: None,
            last_batch: None,
            has_storage_error: false,
            bytes_max: wire_bytes(self.config.partition_bytes_max),
        }
    }

    fn assign(&self, part: AssignedPartition, seek: Seek) {
        if let Some(id) = self.find(&part.topic, part.partition) {
            self.parts.borrow_mut()[id.0] = part;
            self.positions.borrow_mut().seek(id, seek);
        } else {
            self.parts.borrow_mut().push(part);
            self.positions.borrow_mut().assign(seek);
        }
        self.wake.notify_one();
    }

    fn find(&self, topic: &str, partition: i32) -> Option<PartId> {
        let parts = self.parts.borrow();
        let same = |part: &AssignedPartition| part.partition == partition && &*part.topic == topic;
        parts.iter().position(same).map(PartId)
    }

    fn report_error(&self, error: ConsumeError) {
        let mut errors = self.errors.borrow_mut();
        // The other errors stop their partition and are not repeated, so they must not be dropped.
        if errors.len() < ERRORS_MAX || !matches!(error, ConsumeError::Cluster(_)) {
            errors.push_back(error);
        }
        drop(errors);
        self.arrived.notify_all();
    }
}

/// Converts a size to the protocols' `i32` fields, saturating.
fn wire_bytes(bytes: usize) -> i32 {
    i32::try_from(bytes).unwrap_or(i32::MAX)
}
