//! A share group member (KIP-932). Each record is delivered to one member, which acknowledges it.
//!
//! ```text
//!   group ── assigned ──▶ leaders ── one session each ─────▶ ready ── poll ──▶ application
//!                            ▲                                                    │
//!                            └────────────── accept, release, reject ─────────────┘
//! ```
//! Records are not prefetched, because their acquisition lock starts to expire as soon as they are
//! fetched.

mod acquired;
pub(crate) mod session;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use protocol::error_code::ErrorCode;
use protocol::ids::TopicId;
use runtime::sync::{Notify, Semaphore};
use runtime::{Nanos, TaskClass};

pub use self::acquired::AcquiredRecords;
use self::session::{
    LAST, Session, ShareAcknowledgement, ShareFetchParams, ShareLimits, SharePart, ShareSessionRef,
};
use crate::admin::Admin;
use crate::cluster::Cluster;
use crate::consumer::fetched;
use crate::error::{ClientError, ConsumeError};
use crate::group::member::{HeartbeatRequest, LEAVE, Member, PartitionSet};
use crate::group::{ignore_unknown_member, next_heartbeat_delay};

/// A partition, as (topic id, partition index).
pub(crate) type TopicIdPartition = (TopicId, i32);

/// Settings of a [`ShareConsumer`].
#[derive(Debug, Clone)]
pub struct ShareConfig {
    /// Strict limit on the records acquired per fetch. With `None`, the default, the broker returns
    /// whole batches.
    pub records_max: Option<u32>,
    /// Approximate maximum size of a fetch response in bytes. Default: 16 MiB.
    pub fetch_bytes_max: usize,
    /// How long a broker may wait for records before it responds. Default: 500 ms.
    pub fetch_wait_max: Duration,
}

impl Default for ShareConfig {
    fn default() -> Self {
        Self {
            records_max: None,
            fetch_bytes_max: 16 << 20,
            fetch_wait_max: Duration::from_millis(500),
        }
    }
}

/// How a share group member acknowledges records (KIP-932).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AcknowledgeType {
    /// The record was processed and is not delivered again.
    Accept,
    /// The record is made available for redelivery.
    Release,
    /// The record cannot be processed. It is archived, and copied to the group's dead-letter topic
    /// if there is one.
    Reject,
}

/// The other acknowledge types on the wire: an offset without a record, and a lock renewal.
const GAP: i8 = 0;
const RENEW: i8 = 4;

impl AcknowledgeType {
    const fn wire(self) -> i8 {
        match self {
            Self::Accept => 1,
            Self::Release => 2,
            Self::Reject => 3,
        }
    }
}

/// A member of a share group (KIP-932), which consumes topics as queues. Acquired records are
/// redelivered unless they are acknowledged before their lock expires.
///
/// ```
/// # client_doctests::run(&[("jobs", &[])], async |world| {
/// use std::time::Duration;
/// use client::{AcknowledgeType, Cluster, ClusterConfig, ShareConfig, ShareConsumer};
///
/// let cluster = Cluster::connect(&world, ClusterConfig::kafka("127.0.0.1:9092")).await?;
/// let config = ShareConfig::default();
/// let consumer = ShareConsumer::join(&cluster, "workers", &["jobs"], config).await?;
/// # assert!(consumer.poll(Duration::from_secs(10)).await?.is_none());
/// # let producer = client::Producer::new(&cluster, Default::default())?;
/// # producer.send(client::Record::to("jobs").value("resize")).await?.await?;
/// // One job arrives. The first attempt fails, so the job is released and delivered again.
/// let mut delivery_counts = Vec::new();
/// for outcome in [AcknowledgeType::Release, AcknowledgeType::Accept] {
///     let acquired = consumer.poll(Duration::from_secs(10)).await?.ok_or("no job")?;
///     delivery_counts.extend(acquired.records().map(|(_record, count)| count));
///     consumer.acknowledge(&acquired, outcome).await?;
/// }
/// assert_eq!(delivery_counts, [1, 2]);
/// consumer.leave().await?;
/// # Ok(()) });
/// ```
pub struct ShareConsumer {
    shared: Rc<Shared>,
}

struct Shared {
    cluster: Cluster,
    group: String,
    topics: Vec<String>,
    config: ShareConfig,
    member: RefCell<Member>,
    /// Per-leader state, by broker id.
    leaders: RefCell<BTreeMap<i32, Rc<Leader>>>,
    ready: RefCell<VecDeque<AcquiredRecords>>,
    /// Round-robin counter that selects the next leader when `records_max` is set.
    turn: Cell<usize>,
    /// The acquisition lock duration, as last reported by a broker.
    lock_duration: Cell<Duration>,
    /// Topic names by id. The cluster's cache may lose a topic while its records are acquired.
    names: RefCell<BTreeMap<TopicId, Rc<str>>>,
    /// Wakes the heartbeat task early.
    wake: Notify,
    /// Signalled after each heartbeat or fetch.
    updated: Notify,
    failure: RefCell<Option<ConsumeError>>,
    is_closed: Cell<bool>,
}

/// The share session with a broker that leads assigned partitions.
struct Leader {
    session: RefCell<Session>,
    /// Serializes the session's requests.
    turn: Semaphore,
    /// Whether a ShareFetch is in flight.
    is_fetching: Cell<bool>,
}

impl Drop for ShareConsumer {
    fn drop(&mut self) {
        self.shared.is_closed.set(true);
        self.shared.wake.notify_one();
    }
}

impl ShareConsumer {
    /// Joins `group`, subscribed to `topics` (ShareGroupHeartbeat), and starts the heartbeat task.
    ///
    /// # Errors
    /// [`ClientError::NoSuchTopic`] if a topic does not exist; [`ClientError::Rejected`] if the
    /// group is full or is not a share group; [`ClientError::Config`] over the native protocol,
    /// which has no group APIs.
    pub async fn join(
        cluster: &Cluster,
        group: &str,
        topics: &[&str],
        config: ShareConfig,
    ) -> Result<Self, ClientError> {
        for topic in topics {
            cluster.topic(topic).await?;
        }
        let world = cluster.world();
        let id = format!("{:016x}{:016x}", world.random(), world.random());
        let shared = Rc::new(Shared {
            cluster: cluster.clone(),
            group: group.to_owned(),
            topics: topics.iter().map(|topic| (*topic).to_owned()).collect(),
            config,
            member: RefCell::new(Member::new(id)),
            leaders: RefCell::default(),
            ready: RefCell::default(),
            turn: Cell::new(0),
            names: RefCell::default(),
            lock_duration: Cell::new(Duration::from_secs(30)),
            wake: Notify::new(),
            updated: Notify::new(),
            failure: RefCell::default(),
            is_closed: Cell::new(false),
        });
        let admin = Admin::new(cluster);
        admin.retry_on_coordinator_errors(async || shared.heartbeat().await.map(drop)).await?;
        world.spawn(TaskClass::Serve, Rc::clone(&shared).heartbeat_loop());
        Ok(Self { shared })
    }

    /// Acquires and returns records of one partition (ShareFetch), or `None` if none arrive within
    /// `timeout`.
    ///
    /// # Errors
    /// [`ConsumeError::Damaged`] if a batch is corrupt; [`ConsumeError::Cluster`] if a broker
    /// returns a non-retriable error.
    pub async fn poll(&self, timeout: Duration) -> Result<Option<AcquiredRecords>, ConsumeError> {
        let shared = &self.shared;
        let world = shared.cluster.world();
        let deadline = world.now() + timeout;
        loop {
            let updated = shared.updated.notified();
            // An error that ended the membership is returned by every later call too.
            let failure = match shared.is_closed.get() {
                true => shared.failure.borrow().clone(),
                false => shared.failure.borrow_mut().take(),
            };
            if let Some(failure) = failure {
                return Err(failure);
            }
            let batch = shared.ready.borrow_mut().pop_front();
            if batch.is_some() {
                return Ok(batch);
            }
            shared.start_fetches().await?;
            let left = deadline.since(world.now());
            if left.is_zero() {
                return Ok(None);
            }
            // A timeout and a wake-up are handled the same way.
            let _elapsed = world.timeout(left, updated).await.is_err();
        }
    }

    /// Acknowledges all records in `batch` (ShareAcknowledge). The result is durable when this
    /// returns.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] with [`ErrorCode::InvalidRecordState`] if this member no longer
    /// holds the records' locks, so that they may be redelivered.
    pub async fn acknowledge(
        &self,
        batch: &AcquiredRecords,
        outcome: AcknowledgeType,
    ) -> Result<(), ClientError> {
        self.acknowledge_until(batch, i64::MAX, outcome).await
    }

    /// Acknowledges the records in `batch` below the offset `before`. The rest remain acquired.
    ///
    /// # Errors
    /// As [`Self::acknowledge`].
    pub async fn acknowledge_until(
        &self,
        batch: &AcquiredRecords,
        before: i64,
        outcome: AcknowledgeType,
    ) -> Result<(), ClientError> {
        self.shared
            .acknowledge(batch.broker, &build_acknowledgement(batch, before, outcome.wire()))
            .await
    }

    /// Keeps renewing the locks of `batch`, and of records waiting for [`Self::poll`], while this
    /// future is polled (KIP-1222). It completes only when the membership ends.
    pub async fn renew_locks(&self, batch: &AcquiredRecords) {
        let shared = &self.shared;
        let world = shared.cluster.world();
        while !shared.is_closed.get() {
            let due = batch.locked_at.get() + shared.lock_duration.get() / 2;
            world.sleep(due.since(world.now())).await;
            let waiting: Vec<AcquiredRecords> = shared.ready.borrow().iter().cloned().collect();
            for one in std::iter::once(batch).chain(&waiting) {
                one.locked_at.set(world.now());
                if let Err(error) = shared
                    .acknowledge(one.broker, &build_acknowledgement(one, i64::MAX, RENEW))
                    .await
                {
                    tracing::debug!(%error, "lock renewal failed");
                }
            }
        }
    }

    /// Closes the share sessions and leaves the group. Unacknowledged records are released for
    /// redelivery.
    ///
    /// # Errors
    /// Fails if the leave request fails; the group then removes the member when its session times
    /// out.
    pub async fn leave(self) -> Result<(), ClientError> {
        let shared = &self.shared;
        shared.is_closed.set(true);
        let leaders: Vec<i32> = shared.leaders.borrow().keys().copied().collect();
        for broker in leaders {
            if let Err(error) = shared.close_session(broker).await {
                // The broker also closes the session when the connection closes.
                tracing::debug!(broker, %error, "failed to close share session");
            }
        }
        ignore_unknown_member(shared.send_heartbeat(LEAVE).await.map(drop))
    }
}

fn build_acknowledgement(batch: &AcquiredRecords, before: i64, kind: i8) -> ShareAcknowledgement {
    ShareAcknowledgement { partition_id: batch.partition_id, ranges: batch.ranges(before), kind }
}

impl Shared {
    /// Sends periodic heartbeats until the consumer is closed.
    async fn heartbeat_loop(self: Rc<Self>) {
        let (world, backoff) = (self.cluster.world(), self.cluster.config().retry_backoff);
        let mut interval = backoff;
        while !self.is_closed.get() {
            // A timeout and a wake-up are handled the same way.
            let _elapsed = world.timeout(interval, self.wake.notified()).await.is_err();
            if self.is_closed.get() {
                break;
            }
            interval = match next_heartbeat_delay(self.heartbeat().await, &self.member, backoff) {
                Ok(interval) => interval,
                Err(error) => {
                    *self.failure.borrow_mut() = Some(error.into());
                    self.is_closed.set(true);
                    backoff
                }
            };
            self.updated.notify_all();
        }
    }

    /// Sends one heartbeat and returns the interval until the next.
    async fn heartbeat(&self) -> Result<Duration, ClientError> {
        let epoch = self.member.borrow().epoch();
        self.send_heartbeat(epoch).await
    }

    async fn send_heartbeat(&self, epoch: i32) -> Result<Duration, ClientError> {
        let member_id = self.member.borrow().id.clone();
        let heartbeat = HeartbeatRequest {
            group: &self.group,
            member_id: &member_id,
            epoch,
            rebalance_timeout_ms: 0,
            topics: &self.topics,
            owned: PartitionSet::new(),
        };
        let coordinator = Admin::new(&self.cluster).group_coordinator(&self.group).await?;
        let response = coordinator.kafka()?.share_heartbeat(&heartbeat).await?;
        let interval = Duration::from_millis(response.interval_ms.max(1));
        self.member.borrow_mut().on_heartbeat(response);
        Ok(interval)
    }

    /// Starts a fetch from every leader that has none in flight. With `records_max`, fetches from
    /// one leader at a time, because surplus records would be released with an increased delivery
    /// count.
    async fn start_fetches(self: &Rc<Self>) -> Result<(), ClientError> {
        let mut leaders: Vec<(i32, PartitionSet)> =
            self.find_leaders().await?.into_iter().collect();
        if self.config.records_max.is_some() && !leaders.is_empty() {
            if self.leaders.borrow().values().any(|it| it.is_fetching.get()) {
                return Ok(());
            }
            let at = self.turn.get() % leaders.len();
            self.turn.set(at + 1);
            leaders = vec![leaders.swap_remove(at)];
        }
        for (broker, wanted) in leaders {
            let leader = self.leader(broker);
            if leader.is_fetching.replace(true) {
                continue;
            }
            let shared = Rc::clone(self);
            self.cluster.world().spawn(TaskClass::Serve, async move {
                if !shared.acquire(broker, &leader, &wanted).await && !shared.is_closed.get() {
                    shared.cluster.world().sleep(shared.cluster.config().retry_backoff).await;
                }
                leader.is_fetching.set(false);
                shared.updated.notify_all();
            });
        }
        Ok(())
    }

    fn leader(&self, broker: i32) -> Rc<Leader> {
        let mut leaders = self.leaders.borrow_mut();
        let fresh = || {
            Rc::new(Leader {
                session: RefCell::default(),
                turn: Semaphore::new(1),
                is_fetching: Cell::new(false),
            })
        };
        Rc::clone(leaders.entry(broker).or_insert_with(fresh))
    }

    /// Groups the assigned partitions by leader.
    async fn find_leaders(&self) -> Result<BTreeMap<i32, PartitionSet>, ClientError> {
        let mut missing = self.member.borrow().assigned().clone();
        let mut leaders: BTreeMap<i32, PartitionSet> = BTreeMap::new();
        for topic in &self.topics {
            let view = match self.cluster.topic(topic).await {
                Ok(view) => view,
                // The topic was deleted, but may be recreated.
                Err(ClientError::NoSuchTopic(_)) => continue,
                Err(error) => return Err(error),
            };
            self.names.borrow_mut().insert(view.id(), Rc::clone(&view.topic.name));
            for partition in &view.partitions {
                let partition_id = (view.id(), partition.index);
                if let Some(leader) = partition.leader
                    && missing.remove(&partition_id)
                {
                    leaders.entry(leader).or_default().insert(partition_id);
                }
            }
        }
        if !missing.is_empty() {
            // Some assigned partitions have no leader or are missing from the cached metadata.
            self.invalidate_topics();
        }
        Ok(leaders)
    }

    fn invalidate_topics(&self) {
        self.topics.iter().for_each(|topic| self.cluster.invalidate_topic(topic));
    }

    /// Acquires records from one leader. Returns `false` after an error, so that the caller backs
    /// off.
    async fn acquire(&self, broker: i32, leader: &Leader, wanted: &PartitionSet) -> bool {
        let _turn = leader.turn.acquire(1).await;
        if self.is_closed.get() {
            return true;
        }
        let requested_at = self.cluster.world().now();
        let parts = match self.fetch(broker, leader, wanted).await {
            Ok(parts) => parts,
            Err(error) => {
                tracing::debug!(broker, %error, "share fetch failed");
                if matches!(error, ClientError::Rejected { code, .. } if !code.retriable()) {
                    *self.failure.borrow_mut() = Some(error.into());
                }
                leader.session.borrow_mut().reset();
                self.invalidate_topics();
                return false;
            }
        };
        let mut succeeded = true;
        for part in parts {
            match part.error {
                ErrorCode::None => {}
                code if code.retriable() => {
                    self.invalidate_topics();
                    succeeded = false;
                    continue;
                }
                code => {
                    let rejected = ClientError::Rejected { code, message: None };
                    *self.failure.borrow_mut() = Some(rejected.into());
                    succeeded = false;
                    continue;
                }
            }
            if let Some(gap) = self.enqueue((broker, requested_at), part)
                && let Err(error) = self.acknowledge_locked(broker, leader, &gap).await
            {
                tracing::debug!(broker, %error, "failed to acknowledge an offset gap");
            }
        }
        succeeded
    }

    async fn fetch(
        &self,
        broker: i32,
        leader: &Leader,
        wanted: &PartitionSet,
    ) -> Result<Vec<SharePart>, ClientError> {
        let peer = self.cluster.peer(broker).await?;
        let member_id = self.member.borrow().id.clone();
        let (epoch, added, forgotten) = leader.session.borrow_mut().next_fetch(wanted);
        let count = |count: u32| i32::try_from(count).unwrap_or(i32::MAX);
        let request = ShareFetchParams {
            session: ShareSessionRef { group: &self.group, member_id: &member_id, epoch },
            limits: ShareLimits {
                wait: self.config.fetch_wait_max,
                bytes_max: i32::try_from(self.config.fetch_bytes_max).unwrap_or(i32::MAX),
                records_max: self.config.records_max.map(count),
            },
            added,
            forgotten,
        };
        let (lock_duration, parts) = peer.kafka()?.share_fetch(&request).await?;
        if !lock_duration.is_zero() {
            self.lock_duration.set(lock_duration);
        }
        Ok(parts)
    }

    /// Queues fetched records for `poll`. If the acquired offsets contain no records, returns a gap
    /// acknowledgement to send.
    fn enqueue(
        &self,
        (broker, requested_at): (i32, Nanos),
        part: SharePart,
    ) -> Option<ShareAcknowledgement> {
        let SharePart { partition_id, records, acquired, .. } = part;
        let first = acquired.first()?.first;
        let topic = Rc::clone(self.names.borrow().get(&partition_id.0)?);
        let parsed = match fetched::parse((&topic, partition_id.1), (&records, &[]), first) {
            Ok(parsed) => parsed,
            Err(what) => {
                let topic = topic.to_string();
                let damaged =
                    ConsumeError::Damaged { topic, partition: partition_id.1, offset: first, what };
                *self.failure.borrow_mut() = Some(damaged);
                return None;
            }
        };
        match parsed.fetched {
            Some(fetched) => {
                let locked_at = Rc::new(Cell::new(requested_at));
                let batch = AcquiredRecords { fetched, broker, partition_id, acquired, locked_at };
                self.ready.borrow_mut().push_back(batch);
                None
            }
            None => {
                let ranges = acquired.iter().map(|it| (it.first, it.last)).collect();
                Some(ShareAcknowledgement { partition_id, ranges, kind: GAP })
            }
        }
    }

    async fn acknowledge(
        &self,
        broker: i32,
        acknowledgement: &ShareAcknowledgement,
    ) -> Result<(), ClientError> {
        if acknowledgement.ranges.is_empty() {
            return Ok(());
        }
        let leader = self.leader(broker);
        let _turn = leader.turn.acquire(1).await;
        self.acknowledge_locked(broker, &leader, acknowledgement).await
    }

    async fn acknowledge_locked(
        &self,
        broker: i32,
        leader: &Leader,
        acknowledgement: &ShareAcknowledgement,
    ) -> Result<(), ClientError> {
        let lost = ErrorCode::InvalidRecordState;
        let Some(epoch) = leader.session.borrow_mut().next_acknowledge() else {
            return Err(ClientError::Rejected { code: lost, message: None });
        };
        let result = self.send_acknowledge(broker, epoch, Some(acknowledgement)).await;
        let is_session_lost = match &result {
            Ok(()) => false,
            Err(ClientError::Rejected { code, .. }) => {
                matches!(
                    code,
                    ErrorCode::ShareSessionNotFound | ErrorCode::InvalidShareSessionEpoch
                )
            }
            Err(_) => true,
        };
        if is_session_lost {
            leader.session.borrow_mut().reset();
        }
        result
    }

    /// Closes the share session with a leader, if one is open, which releases the acquired records.
    async fn close_session(&self, broker: i32) -> Result<(), ClientError> {
        let leader = self.leader(broker);
        let _turn = leader.turn.acquire(1).await;
        if !leader.session.borrow().is_open() {
            return Ok(());
        }
        leader.session.borrow_mut().reset();
        self.send_acknowledge(broker, LAST, None).await
    }

    async fn send_acknowledge(
        &self,
        broker: i32,
        epoch: i32,
        acknowledgement: Option<&ShareAcknowledgement>,
    ) -> Result<(), ClientError> {
        let member_id = self.member.borrow().id.clone();
        let session = ShareSessionRef { group: &self.group, member_id: &member_id, epoch };
        self.cluster.peer(broker).await?.kafka()?.share_acknowledge(&session, acknowledgement).await
    }
}
