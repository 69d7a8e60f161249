//! Reads `_iceberg`, and changes its entries by the compare-and-set of decision 0006.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use protocol::{ErrorCode, TopicId};
use runtime::sync::Semaphore;

use super::{GROUP, TOPIC, TableEntry};
use crate::{
    Admin, ClientError, Cluster, CommittedRead, LogPosition, NewTopic, OffsetQuery, Producer,
    ProducerConfig, Record, SendError, TransactionError,
};

/// Also the number of service instances that can write at the same time.
const PARTITIONS: u8 = 8;
/// The timeout of a transaction, and of each step in it.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
const READ_TIMEOUT: Duration = Duration::from_secs(20);
const ATTEMPTS: u32 = 6;
const RETRY_BACKOFF: Duration = Duration::from_millis(20);
const FETCH_WAIT_MS: i32 = 20;

/// The partition of `_iceberg` that holds the entry of a topic.
pub fn partition_of(id: TopicId) -> i32 {
    (protocol::crc::crc32c(&id.get()) as u8 % PARTITIONS).into()
}

/// A copy of `_iceberg`.
pub struct TableLog {
    cluster: Cluster,
    partitions: Vec<Partition>,
}

struct Partition {
    index: i32,
    /// Serializes reads and writes.
    lock: Semaphore,
    contents: RefCell<Contents>,
    /// It has no open transaction.
    producer: RefCell<Option<Producer>>,
}

#[derive(Default)]
struct Contents {
    /// With the id of `_iceberg`; `None` before the first read.
    position: Option<(TopicId, LogPosition)>,
    entries: BTreeMap<TopicId, TableEntry>,
}

fn failed(code: ErrorCode, cause: impl std::fmt::Display) -> ClientError {
    ClientError::Rejected { code, message: Some(format!("{TOPIC}: {cause}")) }
}

fn not_written(cause: impl std::fmt::Display) -> ClientError {
    ClientError::Config(format!("cannot write to {TOPIC}: {cause}"))
}

/// Keeps the broker's error code.
fn not_sent(error: SendError) -> ClientError {
    match error {
        SendError::Rejected { code, .. } => failed(code, code.about()),
        SendError::Cluster(error) | SendError::Transaction(TransactionError::Cluster(error)) => {
            error
        }
        error => not_written(error),
    }
}

impl TableLog {
    /// Reads nothing yet.
    pub fn new(cluster: &Cluster) -> Self {
        let partition = |index| Partition {
            index,
            lock: Semaphore::new(1),
            contents: RefCell::default(),
            producer: RefCell::default(),
        };
        Self {
            cluster: cluster.clone(),
            partitions: (0..PARTITIONS.into()).map(partition).collect(),
        }
    }

    /// Creates the topic unless it exists.
    ///
    /// # Errors
    /// The topic cannot be created, or has settings with which it would lose entries.
    pub async fn create(&self) -> Result<(), ClientError> {
        // Small segments keep the uncompacted part short, which every reader has to read.
        let topic = NewTopic::named(TOPIC)
            .partitions(PARTITIONS.into())
            .config("segment.bytes", "1048576")
            .config("min.compaction.lag.ms", "0")
            .config("delete.retention.ms", "600000");
        let is_valid = Admin::new(&self.cluster).prepare_compacted_topic(topic).await?;
        is_valid.then_some(()).ok_or_else(|| {
            not_written(format_args!(
                "it must have {PARTITIONS} partitions and cleanup.policy=compact"
            ))
        })
    }

    /// Returns all entries; none if the topic does not exist.
    ///
    /// # Errors
    /// A partition cannot be read.
    pub async fn read(&self) -> Result<BTreeMap<TopicId, TableEntry>, ClientError> {
        let mut all = BTreeMap::new();
        for entries in
            join_all(self.partitions.iter().map(|it| self.read_partition(it.index))).await
        {
            match entries {
                Err(ClientError::NoSuchTopic(_)) => {}
                entries => all.extend(entries?),
            }
        }
        Ok(all)
    }

    /// Returns the entries of one partition.
    ///
    /// # Errors
    /// The partition cannot be read.
    pub async fn read_partition(
        &self,
        index: i32,
    ) -> Result<BTreeMap<TopicId, TableEntry>, ClientError> {
        let Some(partition) = self.partitions.iter().find(|it| it.index == index) else {
            return Ok(BTreeMap::new());
        };
        let _turn = partition.lock.acquire(1).await;
        if self.catch_up(partition, 0).await.is_err() {
            // The leader may have changed.
            self.catch_up(partition, 0).await?;
        }
        Ok(partition.contents.borrow().entries.clone())
    }

    /// Returns an entry as of the latest read or write.
    pub fn cached(&self, id: TopicId) -> Option<TableEntry> {
        self.partitions[partition_of(id) as usize].contents.borrow().entries.get(&id).cloned()
    }

    /// Atomically replaces the entry of a topic with the result of `change`, which may be called
    /// several times. Returns the new entry, or `None` if `change` does.
    ///
    /// # Errors
    /// The topic cannot be read or written. After an error or `None`, an earlier result of `change`
    /// may have been written.
    pub async fn update(
        &self,
        id: TopicId,
        change: impl Fn(Option<&TableEntry>) -> Option<TableEntry>,
    ) -> Result<Option<TableEntry>, ClientError> {
        let (partition, world) =
            (&self.partitions[partition_of(id) as usize], self.cluster.world());
        let _turn = partition.lock.acquire(1).await;
        let (deadline, mut sent, mut attempt) = (world.now() + READ_TIMEOUT, None, 0);
        loop {
            attempt += 1;
            match self.try_update(partition, id, &change, &mut sent).await {
                Err(error) if attempt < ATTEMPTS && world.now() < deadline => {
                    tracing::debug!(%error, "retrying a write to {TOPIC}");
                }
                result => return result,
            }
            // Otherwise two writers could fence each other for ever.
            world.sleep(RETRY_BACKOFF * (1 + world.random() as u32 % (2 << attempt))).await;
        }
    }

    async fn try_update(
        &self,
        partition: &Partition,
        id: TopicId,
        change: &dyn Fn(Option<&TableEntry>) -> Option<TableEntry>,
        sent: &mut Option<TableEntry>,
    ) -> Result<Option<TableEntry>, ClientError> {
        let producer = partition.producer.take().map_or_else(|| self.producer(partition), Ok)?;
        // A new producer fences its predecessor, which ends that one's transaction.
        producer.begin().await.map_err(|it| not_sent(it.into()))?;
        let end = self.catch_up(partition, 0).await?;
        let current = self.cached(id);
        let is_done = sent.is_some() && *sent == current;
        let Some(entry) = change(current.as_ref()).filter(|_| !is_done) else {
            partition.producer.replace(producer.abort().await.is_ok().then_some(producer));
            return Ok(current.filter(|_| is_done));
        };
        let (key, value) = (id.to_string(), serde_json::to_vec(&entry).map_err(not_written)?);
        let record = Record::to(TOPIC).partition(partition.index).key(&key).value(&value);
        let delivery = async { producer.send(record).await?.await }.await;
        if !delivery.as_ref().is_ok_and(|it| it.offset == Some(end)) {
            // If the abort fails, the next producer or the transaction timeout completes it.
            drop(producer.abort().await);
            return Err(
                delivery.map_or_else(not_sent, |_| not_written("another writer came first"))
            );
        }
        *sent = Some(entry);
        producer.commit().await.map_err(not_written)?;
        partition.producer.replace(Some(producer));
        self.catch_up(partition, end + 2).await?;
        Ok(sent.take())
    }

    fn producer(&self, partition: &Partition) -> Result<Producer, ClientError> {
        let config = ProducerConfig {
            transactional_id: Some(format!("{GROUP}-{}", partition.index)),
            transaction_timeout: STEP_TIMEOUT,
            delivery_timeout: STEP_TIMEOUT,
            max_block: STEP_TIMEOUT,
            auto_create_topics: false,
            ..ProducerConfig::default()
        };
        Producer::new(&self.cluster, config)
    }

    /// Reads up to the last stable offset, and at least up to `least`. Returns the next offset.
    async fn catch_up(&self, partition: &Partition, least: i64) -> Result<i64, ClientError> {
        let read = self.cluster.world().timeout(READ_TIMEOUT, self.read_to_end(partition, least));
        let result = read
            .await
            .unwrap_or_else(|_| Err(failed(ErrorCode::RequestTimedOut, "the read timed out")));
        result.inspect_err(|error| {
            self.cluster.invalidate_topic(TOPIC);
            // A restored cluster can have lower epochs.
            if matches!(error, ClientError::Rejected { code: ErrorCode::UnknownLeaderEpoch, .. }) {
                partition.contents.take();
            }
        })
    }

    async fn read_to_end(&self, partition: &Partition, least: i64) -> Result<i64, ClientError> {
        let (admin, view) = (Admin::new(&self.cluster), self.cluster.topic(TOPIC).await?);
        let mut wait_ms = if least > 0 { FETCH_WAIT_MS } else { 0 };
        loop {
            let known = partition.contents.borrow().position.filter(|it| it.0 == view.id());
            let mut position = match known {
                Some((_, position)) => position,
                None => {
                    partition.contents.take();
                    LogPosition::at(
                        admin
                            .list_offset(TOPIC, partition.index, OffsetQuery::Earliest)
                            .await?
                            .offset
                            .unwrap_or(0),
                    )
                }
            };
            match admin.read_committed(&view, &[(partition.index, position)], wait_ms).await?.pop()
            {
                Some(CommittedRead::Batches(batches, end)) => {
                    let mut contents = partition.contents.borrow_mut();
                    for batch in batches {
                        let batch = batch?;
                        batch
                            .records
                            .iter()
                            .flat_map(crate::Fetched::records)
                            .for_each(|it| contents.apply(partition.index, &it));
                        position = batch.next;
                    }
                    contents.position = Some((view.id(), position));
                    if position.offset >= end.max(least) {
                        return Ok(position.offset);
                    }
                }
                Some(CommittedRead::Failed(error)) => return Err(error),
                Some(CommittedRead::OutOfRange | CommittedRead::Diverged(_)) => {
                    drop(partition.contents.take());
                }
                Some(CommittedRead::Throttled) | None => {}
            }
            wait_ms = FETCH_WAIT_MS;
        }
    }
}

impl Contents {
    fn apply(&mut self, partition: i32, record: &crate::RecordView<'_>) {
        let id = record
            .key
            .and_then(|it| str::from_utf8(it).ok()?.parse().ok())
            .filter(|id| partition_of(*id) == partition);
        match id.zip(record.value.and_then(|it| serde_json::from_slice(it).ok())) {
            Some((id, entry)) => drop(self.entries.insert(id, entry)),
            None => tracing::warn!(
                partition,
                offset = record.offset,
                "skipping a malformed record in {TOPIC}"
            ),
        }
    }
}
