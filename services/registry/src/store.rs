//! Keeps the state current by reading the committed records of `_schemas`.
#![expect(clippy::disallowed_types, reason = "shared by service threads, never by a shard")]

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use client::{
    Admin, ClientError, Cluster, ConsumeError, Consumer, ConsumerConfig, Fetched, Isolation,
    OffsetQuery, OutOfRange, Seek,
};
use service_http::{Bridge, Metrics, Session};
use tokio::sync::{OnceCell, watch};

use crate::error::{Result, error};
use crate::record::Record;
use crate::state::State;

pub(crate) const TOPIC: &str = "_schemas";
/// How long a read waits for the partition to have a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
const RELOAD_BACKOFF: Duration = Duration::from_millis(500);
/// How long the broker holds a fetch when there are no new records.
const FETCH_WAIT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
struct Leadership {
    epoch: i32,
    is_mirror: bool,
}

pub(crate) struct Store {
    pub(crate) bridge: Bridge,
    pub(crate) metrics: Metrics,
    state: RwLock<State>,
    /// All committed records before this offset are applied.
    position: watch::Sender<i64>,
    reader: OnceCell<()>,
    is_loaded: AtomicBool,
    /// The offset of a record whose commit is in doubt. The reader sets it to -1 on applying it.
    pub(crate) unconfirmed_offset: AtomicI64,
}

impl Store {
    pub(crate) fn new(bridge: Bridge, metrics: Metrics) -> Self {
        Self {
            bridge,
            metrics,
            state: RwLock::default(),
            position: watch::Sender::new(0),
            reader: OnceCell::new(),
            is_loaded: AtomicBool::new(false),
            unconfirmed_offset: AtomicI64::new(-1),
        }
    }

    /// Locks the state. Never hold two guards: a waiting writer would block the second.
    pub(crate) fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn state_mut(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the topic has been read to its end at least once.
    pub(crate) fn is_loaded(&self) -> bool {
        self.is_loaded.load(Ordering::SeqCst)
    }

    /// Waits until the state includes every write that any registry acknowledged before this call.
    pub(crate) async fn sync(self: &Arc<Self>) -> Result<()> {
        self.sync_offset().await.map(drop)
    }

    /// Whether the state includes the records before `offset`. That ends when it is loaded again.
    pub(crate) fn includes(&self, offset: i64) -> bool {
        *self.position.borrow() >= offset
    }

    /// Like [`Self::sync`], and returns the offset that it has waited for.
    pub(crate) async fn sync_offset(self: &Arc<Self>) -> Result<i64> {
        let end = self.bridge.run(async |session| {
            let deadline = session.world.now() + LEADER_TIMEOUT;
            loop {
                let end = async {
                    end_offset(&session.cluster().await?, OffsetQuery::LatestCommitted).await
                };
                match end.await {
                    Err(error) if is_retriable(&error) && session.world.now() < deadline => {
                        session.world.sleep(RETRY_BACKOFF).await;
                    }
                    result => return result,
                }
            }
        });
        match end.await? {
            Ok(end) => {
                self.start_reader().await?;
                self.reached(end).await;
                self.is_loaded.store(true, Ordering::SeqCst);
                Ok(end)
            }
            Err(ClientError::NoSuchTopic(_)) => Ok(0),
            Err(ClientError::Channel(cause)) if cause.is_about_credentials() => Err(error!(
                STORE_ERROR,
                "Cannot read {TOPIC}, because the brokers reject the registry's own credentials \
                 and not the caller's; check them in the registry's configuration: {cause}"
            )),
            Err(cause) => Err(error!(STORE_ERROR, "Cannot read {TOPIC}: {cause}")),
        }
    }

    /// Starts the reader unless it is running. Call it only once the topic exists.
    pub(crate) async fn start_reader(self: &Arc<Self>) -> Result<()> {
        let store = Arc::clone(self);
        let start = || self.bridge.spawn(async move |session| store.read_forever(&session).await);
        self.reader.get_or_try_init(start).await.copied()
    }

    /// Waits until all committed records before `offset` are applied.
    pub(crate) async fn reached(&self, offset: i64) {
        drop(self.position.subscribe().wait_for(|position| *position >= offset).await);
    }

    async fn read_forever(&self, session: &Session) {
        let mut last_error = None;
        loop {
            let error = self.read(session).await.err();
            self.metrics.count("reloads");
            match &error {
                None => {
                    tracing::info!(
                        "the mirror of {TOPIC} has a new leader epoch; loading it again"
                    );
                }
                Some(_) if self.state().last_offset.is_none() && last_error == error => {}
                Some(error) => {
                    tracing::warn!(%error, "failed to read {TOPIC}; loading it again from the start");
                }
            }
            self.is_loaded.store(false, Ordering::SeqCst);
            self.position.send_replace(0);
            if error.is_some() {
                *self.state_mut() = State::default();
                session.world.sleep(RELOAD_BACKOFF).await;
            }
            last_error = error;
        }
    }

    /// Applies records until the topic is deleted or unreadable. The consumer handles failovers.
    ///
    /// Also returns when a mirror begins a leader epoch. A resync may then have replaced its
    /// records with others of the same epochs, which no consumer can detect.
    async fn read(&self, session: &Session) -> std::result::Result<(), ConsumeError> {
        let cluster = session.connect().await?;
        let topic_id = cluster.topic(TOPIC).await?.id();
        let config = ConsumerConfig {
            isolation: Isolation::Committed,
            out_of_range: OutOfRange::Fail,
            fetch_wait_max: FETCH_WAIT,
            ..ConsumerConfig::default()
        };
        let consumer = Consumer::new(&cluster, config);
        consumer.assign(TOPIC, 0, Seek::Earliest).await?;
        let mut known: Option<Leadership> = None;
        // Requests in progress use the previous state until this one has reached `loaded_at`.
        let (mut loading, mut loaded_at) = (self.state().last_offset.map(|_| State::default()), 0);
        loop {
            let topic = cluster.topic(TOPIC).await.ok();
            if topic.as_ref().is_some_and(|it| it.id() != topic_id) {
                return Err(ClientError::NoSuchTopic(TOPIC.to_owned()).into());
            }
            let epoch = topic.and_then(|it| Some(it.partition(0)?.leader_epoch));
            if let Some(epoch) = epoch.filter(|epoch| known.is_none_or(|it| it.epoch != *epoch)) {
                let Ok(end) =
                    Admin::new(&cluster).list_offset(TOPIC, 0, OffsetQuery::LatestCommitted).await
                else {
                    session.world.sleep(RETRY_BACKOFF).await;
                    continue;
                };
                loaded_at = end.offset.unwrap_or(0);
                let is_mirror = end.leader_epoch < Some(epoch);
                if known
                    .replace(Leadership { epoch, is_mirror })
                    .is_some_and(|it| it.is_mirror || is_mirror)
                {
                    return Ok(());
                }
            }
            let fetched = consumer.poll(Duration::ZERO).await?;
            fetched.iter().for_each(|fetched| self.apply(fetched, loading.as_mut()));
            if let Some(position) = consumer.position(TOPIC, 0)
                && (loading.is_none() || position >= loaded_at)
            {
                if let Some(loaded) = loading.take() {
                    *self.state_mut() = loaded;
                }
                self.position.send_replace(position);
            }
            match fetched {
                Some(_) => session.world.yield_now().await,
                None => consumer.next_response().await,
            }
        }
    }

    fn apply(&self, fetched: &Fetched, loading: Option<&mut State>) {
        let mut records = Vec::new();
        let mut last_offset = None;
        for record in fetched.records() {
            let offset = record.offset;
            last_offset = Some(offset);
            if self.unconfirmed_offset.load(Ordering::SeqCst) == offset {
                self.unconfirmed_offset.store(-1, Ordering::SeqCst);
            }
            match Record::decode(record.key.unwrap_or_default(), record.value, record.timestamp_ms)
            {
                Ok(record) => records.extend(record),
                Err(error) if self.metrics.count("malformed_records") => {
                    tracing::warn!(offset, %error, "skipping a malformed record in {TOPIC}");
                }
                Err(_) => {}
            }
        }
        let mut current = None;
        let state = loading.unwrap_or_else(|| &mut **current.insert(self.state_mut()));
        records.into_iter().for_each(|record| state.apply(record));
        state.last_offset = last_offset.or(state.last_offset);
    }
}

/// The last stable offset or the high watermark of the partition, from its leader.
pub(crate) async fn end_offset(
    cluster: &Cluster,
    query: OffsetQuery,
) -> std::result::Result<i64, ClientError> {
    let admin = Admin::new(cluster);
    let listed = admin.list_offset(TOPIC, 0, query).await;
    if matches!(listed, Err(ClientError::Channel(_))) {
        // Refreshes the metadata, so that the next attempt finds the new leader.
        admin.describe_topic(TOPIC).await?;
    }
    listed?.offset.ok_or_else(|| ClientError::NoLeader { topic: TOPIC.to_owned(), partition: 0 })
}

/// Whether the error can end without an operator's action.
pub(crate) fn is_retriable(error: &ClientError) -> bool {
    match error {
        ClientError::Channel(error) => {
            !matches!(error, client::ChannelError::Authentication { .. })
        }
        ClientError::Rejected { code, .. } => {
            code.retriable() || *code == client::ErrorCode::BrokerNotAvailable
        }
        ClientError::NoLeader { .. } => true,
        _ => false,
    }
}
