//! Appends to `_schemas` on the condition that nothing was committed since a change was validated.
//!
//! All registries of a cluster use one transactional id, so a writer fences its predecessor. It
//! commits only if its records directly follow the last one it has read. The reasoning is in
//! `docs/decisions/0006-schema-registry-writes.md`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use client::{
    Admin, ClientError, Cluster, Consumer, ConsumerConfig, ErrorCode, NewTopic, OffsetQuery,
    Producer, ProducerConfig, Seek, SendError, TransactionError,
};
use service_http::{ApiError, Session};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::error::{Result, error};
use crate::record::Record;
use crate::store::{Store, TOPIC, end_offset, is_retriable};

const TRANSACTIONAL_ID: &str = "corelog-schema-registry";
/// Bytes in the key and the value of a record; fits the default `max.message.bytes`.
pub const MAX_RECORD_BYTES: usize = 1_000_000;
/// The timeout of a transaction, and of each step in it.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long another writer's open transaction may take to finish before that writer is fenced.
const FENCING_DELAY: Duration = Duration::from_secs(1);
/// Bounds on how long another writer may go without a commit before it counts as idle.
const IDLE_TIME_MIN: Duration = Duration::from_millis(50);
const IDLE_TIME_MAX: Duration = Duration::from_secs(3);
const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A key and a value; no value is a tombstone.
type Encoded = (String, Option<String>);

/// Why records were not committed.
pub(crate) enum AppendError {
    /// They are certainly not committed, for this reason. Validate the change again and retry.
    Retry(String),
    /// A retry would fail too, or the records may be committed.
    Fatal(ApiError),
}

type AppendResult<T = ()> = std::result::Result<T, AppendError>;

struct Append {
    base: Option<i64>,
    records: Vec<Encoded>,
    deadline: Instant,
    result: oneshot::Sender<AppendResult>,
}

/// A handle to the task on the bridge thread that owns the producer.
pub(crate) struct Writer(mpsc::Sender<Append>);

struct WriterTask {
    store: Arc<Store>,
    session: Rc<Session>,
    cluster: Option<Cluster>,
    /// A producer without an open transaction, and the last committed offset when it was last used.
    producer: Option<(Producer, Option<i64>)>,
}

impl Writer {
    pub(crate) async fn start(store: &Arc<Store>) -> Result<Self> {
        let (sender, mut appends) = mpsc::channel::<Append>(1);
        let shared = Arc::clone(store);
        let task = store.bridge.spawn(async move |session| {
            let mut task = WriterTask { store: shared, session, cluster: None, producer: None };
            let mut write_time = Duration::ZERO;
            while let Some(Append { base, records, deadline, result }) = appends.recv().await {
                let began = task.session.world.now();
                let outcome = task.append(base, records).await;
                let took = task.session.world.now().since(began);
                match outcome {
                    Ok(()) => write_time = took,
                    // The producer is lost, usually because another instance has fenced it.
                    Err(AppendError::Retry(_)) if task.producer.is_none() => {
                        task.yield_to_other_writer(write_time.max(took), deadline).await;
                    }
                    Err(_) => {}
                }
                drop(result.send(outcome));
            }
        });
        task.await?;
        Ok(Self(sender))
    }

    /// Commits `records` if the last committed record is still at offset `base`, and waits until
    /// the local state includes them. A wait for another writer's turn ends by `deadline`.
    pub(crate) async fn append(
        &self,
        base: Option<i64>,
        records: &[Record],
        deadline: Instant,
    ) -> AppendResult {
        let records: Vec<_> = records.iter().map(Record::encode).collect();
        let size = |(key, value): &Encoded| key.len() + value.as_ref().map_or(0, String::len);
        if records.iter().any(|record| size(record) > MAX_RECORD_BYTES) {
            let error =
                error!(TOO_LARGE, "The stored schema would exceed {MAX_RECORD_BYTES} bytes.");
            return Err(AppendError::Fatal(error));
        }
        let (result, receiver) = oneshot::channel();
        self.0.send(Append { base, records, deadline, result }).await.map_err(fatal)?;
        receiver.await.map_err(fatal)?
    }
}

impl WriterTask {
    async fn append(&mut self, base: Option<i64>, records: Vec<Encoded>) -> AppendResult {
        let cluster = match &self.cluster {
            Some(cluster) => cluster.clone(),
            None => self.session.connect().await?,
        };
        self.cluster = Some(cluster.clone());
        // If another writer has committed since, it has fenced the cached producer.
        let producer = match self.producer.take().filter(|(_, last)| *last == base) {
            Some((producer, _)) => producer,
            None => {
                prepare_topic(&cluster).await?;
                self.store.start_reader().await.map_err(AppendError::Fatal)?;
                let end = end_offset(&cluster, OffsetQuery::Latest).await?;
                // Take over even if `base` is outdated. Otherwise a busy writer starves this one.
                self.catch_up(end, FENCING_DELAY).await;
                new_producer(&cluster)?
            }
        };
        producer.begin().await?;
        let end = end_offset(&cluster, OffsetQuery::Latest).await?;
        if !self.catch_up(end, STEP_TIMEOUT).await {
            return Err(AppendError::Retry(format!("timed out reading {TOPIC}")));
        }
        if self.last_offset() != base {
            producer.abort().await?;
            self.producer = Some((producer, self.last_offset()));
            return Err(conflict());
        }

        let mut all = self.undo_aborted(&cluster, base, end).await?;
        all.extend(records);
        let last = end + all.len() as i64 - 1;
        if let Err(error) = send_at(&producer, &all, end).await {
            // If the abort fails, the next producer or the transaction timeout completes it.
            drop(producer.abort().await);
            return Err(error);
        }
        self.store.unconfirmed_offset.store(last, Ordering::SeqCst);
        let committed = producer.commit().await;
        if let Err(TransactionError::Uncertain(_)) = committed {
            // Fencing the producer forces the transaction to end, one way or the other.
            drop(new_producer(&cluster).map_err(fatal)?.begin().await);
        }
        // The log decides: a commit that reported an error may still have succeeded.
        if !self.catch_up(last + 1, 2 * STEP_TIMEOUT).await {
            let error = error!(TIMEOUT, "The write timed out; it may still take effect.");
            return Err(AppendError::Fatal(error));
        }
        if self.store.unconfirmed_offset.swap(-1, Ordering::SeqCst) == last {
            return Err(AppendError::Retry("the transaction was aborted".to_owned()));
        }
        self.producer = committed.is_ok().then_some((producer, Some(last)));
        Ok(())
    }

    /// Waits until the current writer is idle, or has just committed and has had its turn. A change
    /// of the writer costs about two writes, so a turn lasts for several times `write_time`.
    async fn yield_to_other_writer(&self, write_time: Duration, deadline: Instant) {
        let world = &self.session.world;
        // Jitter keeps the waiting instances from taking over at the same time.
        let jitter = 1.0 + (world.random() % 500) as f64 / 1000.0;
        let idle_time = (write_time * 6).clamp(IDLE_TIME_MIN, IDLE_TIME_MAX).mul_f64(jitter);
        let end_of_turn = world.now() + idle_time * 3 / 2;
        let (mut offset, mut committed_at) = (self.last_offset(), world.now());
        while committed_at < end_of_turn
            && world.now() < committed_at + idle_time
            && Instant::now() < deadline
        {
            world.sleep(COMMIT_POLL_INTERVAL).await;
            if offset != self.last_offset() {
                (offset, committed_at) = (self.last_offset(), world.now());
            }
        }
    }

    fn last_offset(&self) -> Option<i64> {
        self.store.state().last_offset
    }

    /// Whether the reader reaches `offset` within `timeout`.
    async fn catch_up(&self, offset: i64, timeout: Duration) -> bool {
        self.session.world.timeout(timeout, self.store.reached(offset)).await.is_ok()
    }

    /// The records that cancel the aborted records between `base` and `end`. Confluent's registry
    /// reads uncommitted, and would otherwise see ids that were assigned twice.
    async fn undo_aborted(
        &self,
        cluster: &Cluster,
        base: Option<i64>,
        end: i64,
    ) -> AppendResult<Vec<Encoded>> {
        let start = base.map_or(0, |base| base + 1);
        // One offset is the commit marker of `base`. An aborted record and its marker need two.
        if end - start < 2 {
            return Ok(Vec::new());
        }
        let poll_interval = Duration::from_millis(20);
        let config = ConsumerConfig { fetch_wait_max: poll_interval, ..ConsumerConfig::default() };
        let consumer = Consumer::new(cluster, config);
        consumer.assign(TOPIC, 0, Seek::Offset(start)).await.map_err(retry)?;
        let deadline = self.session.world.now() + STEP_TIMEOUT;
        let mut undo = BTreeMap::new();
        while consumer.position(TOPIC, 0).is_none_or(|position| position < end) {
            if self.session.world.now() > deadline {
                return Err(AppendError::Retry(format!("timed out reading {TOPIC}")));
            }
            let Some(fetched) = consumer.poll(poll_interval).await.map_err(retry)? else {
                continue;
            };
            for record in fetched.records().filter(|record| record.offset < end) {
                if let Ok(Some(aborted)) =
                    Record::decode(record.key.unwrap_or_default(), record.value, 0)
                {
                    undo.extend(self.store.state().undo(&aborted).iter().map(Record::encode));
                }
            }
        }
        Ok(undo.into_iter().collect())
    }
}

/// Sends `records` and verifies that they occupy the offsets from `offset` on.
async fn send_at(producer: &Producer, records: &[Encoded], offset: i64) -> AppendResult {
    let mut receipts = Vec::with_capacity(records.len());
    for (key, value) in records {
        let record = client::Record::to(TOPIC).partition(0).key(key);
        let record = client::Record { value: value.as_deref().map(str::as_bytes), ..record };
        receipts.push(producer.send(record).await?);
    }
    for (receipt, expected) in receipts.into_iter().zip(offset..) {
        if receipt.await?.offset != Some(expected) {
            return Err(conflict());
        }
    }
    Ok(())
}

fn new_producer(cluster: &Cluster) -> std::result::Result<Producer, ClientError> {
    let config = ProducerConfig {
        transactional_id: Some(TRANSACTIONAL_ID.to_owned()),
        transaction_timeout: STEP_TIMEOUT,
        delivery_timeout: STEP_TIMEOUT,
        max_block: STEP_TIMEOUT,
        auto_create_topics: false,
        ..ProducerConfig::default()
    };
    Producer::new(cluster, config)
}

/// Creates the topic if necessary, and verifies that it cannot lose or reorder records.
async fn prepare_topic(cluster: &Cluster) -> AppendResult {
    if !Admin::new(cluster).prepare_compacted_topic(NewTopic::named(TOPIC).partitions(1)).await? {
        return Err(fatal("the topic must have one partition and cleanup.policy=compact"));
    }
    Ok(())
}

fn conflict() -> AppendError {
    AppendError::Retry("another registry wrote at the same time".to_owned())
}

fn retry(cause: impl std::fmt::Display) -> AppendError {
    AppendError::Retry(cause.to_string())
}

fn fatal(cause: impl std::fmt::Display) -> AppendError {
    AppendError::Fatal(error!(STORE_ERROR, "Cannot write to {TOPIC}: {cause}"))
}

impl From<ClientError> for AppendError {
    fn from(error: ClientError) -> Self {
        // A new topic takes a moment to reach all brokers.
        if is_retriable(&error) || matches!(error, ClientError::NoSuchTopic(_)) {
            retry(error)
        } else {
            fatal(error)
        }
    }
}

impl From<TransactionError> for AppendError {
    fn from(error: TransactionError) -> Self {
        match error {
            TransactionError::Cluster(error) => error.into(),
            error => retry(error),
        }
    }
}

impl From<SendError> for AppendError {
    fn from(error: SendError) -> Self {
        match error {
            SendError::Rejected { code: ErrorCode::PolicyViolation, .. } => {
                Self::Fatal(error!(NOT_PERMITTED, "Cannot write to {TOPIC}: {error}"))
            }
            SendError::Rejected { code: ErrorCode::MessageTooLarge, .. } => {
                Self::Fatal(error!(TOO_LARGE, "The schema is too large for {TOPIC}: {error}"))
            }
            SendError::Rejected {
                code:
                    ErrorCode::TopicAuthorizationFailed | ErrorCode::TransactionalIdAuthorizationFailed,
                ..
            } => fatal(error),
            error => retry(error),
        }
    }
}
