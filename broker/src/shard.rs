//! The state that one core owns: its logs, its connections and its copy of the metadata.
//!
//! A shard is one thread and shares none of this state. To access a partition of another shard, a
//! task sends a closure to that shard ([`Shard::on`]) and awaits the result.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::Future;
use std::ops::Deref;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use protocol::native::Encoder;
use protocol::{ErrorCode, TopicPartition};
use runtime::sync::{Notify, OneshotSender, Semaphore, oneshot};
use runtime::{Listener, Map, Mesh, MeshFull, ShardId, TaskClass, World};
use state_machines::Now;
use storage::{RecoveryReport, Store};

use crate::cluster::link::ControllerLink;
use crate::config::BrokerConfig;
use crate::controller_client::producer_ids::ProducerIds;
use crate::coordinators::groups::Groups;
use crate::coordinators::shares::Shares;
use crate::coordinators::transactions::Transactions;
use crate::partitions::partition::Partition;
use crate::partitions::read::cross_shard::CrossShardWaits;
use crate::partitions::replicate::{Followers, Replication};
use crate::server::audit::Audit;
use crate::server::connection::registry::ConnectionRegistry;
use crate::shard::append_queue::AppendQueue;
use crate::shard::auth_throttle::AuthThrottle;
use crate::shard::budgets::QuotaBudgets;
use crate::shard::fetch_sessions::FetchSessionCache;
use crate::shard::latency::Latency;
use crate::shard::latency::trace::WaitReason;
use crate::shard::metrics::ShardMetrics;
use crate::shard::peers::Peers;
use crate::shard::reply::CrossShardReply;
use crate::shard::tiering::Tiering;
use crate::shard::view::{NodeInfo, View};

pub(crate) mod acl_subject;
pub(crate) mod append_queue;
pub(crate) mod auth_throttle;
pub(crate) mod budgets;
pub(crate) mod delegation;
pub(crate) mod disk;
pub(crate) mod fetch_sessions;
mod handshakes;
pub(crate) mod latency;
pub(crate) mod limits;
pub(crate) mod listener;
pub(crate) mod membership;
pub(crate) mod metrics;
pub(crate) mod peers;
pub(crate) mod quota;
pub(crate) mod reply;
pub(crate) mod schema_ids;
pub(crate) mod settings;
pub(crate) mod tiering;
pub(crate) mod view;

pub(crate) type LocalFuture<T> = Pin<Box<dyn Future<Output = T>>>;

/// How long a produce waits for store capacity before it is rejected, if the disk is full.
const CAPACITY_TIMEOUT: Duration = Duration::from_millis(500);
/// Replaces `CAPACITY_TIMEOUT` while clients are being redirected to new leaders.
const CAPACITY_TIMEOUT_REDIRECTING: Duration = Duration::from_millis(10);
/// Additional wait for store capacity if the disk is slow, but neither full nor stalled.
const CAPACITY_TIMEOUT_SLOW_DISK: Duration = Duration::from_secs(10);

/// A closure sent to another shard. Closures are called in the order sent; the futures they return
/// run concurrently.
type Work = Box<dyn FnOnce(Rc<Shard>) -> LocalFuture<Box<dyn Any + Send>> + Send>;

/// A cross-shard message.
pub(crate) enum ShardMessage {
    /// A request to run `work` and return its result.
    Call { token: u64, work: Work },
    /// The result of a call.
    Return { token: u64, value: Box<dyn Any + Send> },
}

/// The target shard has stopped, or the channel to it is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the shard that owns the partition has stopped")]
pub(crate) struct ShardGone;

impl ShardGone {
    /// The retriable error code to return to the client.
    pub(crate) const fn code(self) -> ErrorCode {
        ErrorCode::NotLeaderOrFollower
    }
}

/// The part of a broker that runs on one core.
pub(crate) struct Shard {
    core: ShardCore,
    pub(crate) network: Network,
    pub(crate) reads: Reads,
    mailbox: Mailbox,
    shutdown: Shutdown,
    pub(crate) store: Store,
    /// Data loss detected during recovery at startup.
    pub(crate) loss: DataLoss,
    pub(crate) producer_ids: ProducerIds,
    /// The group coordinator for the groups that this shard owns.
    pub(crate) groups: Groups,
    /// Share group state for the partitions that this shard leads.
    pub(crate) shares: Shares,
    /// The transaction coordinator for the transactional ids that this shard owns.
    pub(crate) transactions: Transactions,
    /// The audit log's rate limiters and queue.
    pub(crate) audit: Audit,
    partitions: RefCell<Map<TopicPartition, Rc<Partition>>>,
    /// Leader-side and follower-side replication state.
    pub(crate) replication: Replication,
    pub(crate) tiering: Rc<Tiering>,
    link: RefCell<Option<Rc<ControllerLink>>>,
}

impl Deref for Shard {
    type Target = ShardCore;

    fn deref(&self) -> &ShardCore {
        &self.core
    }
}

/// The part of a [`Shard`] that most code needs: its identity, runtime, configuration, metadata and
/// metrics. A function that needs nothing else should take `&ShardCore`; `&Shard` coerces to it.
pub(crate) struct ShardCore {
    pub(crate) id: ShardId,
    pub(crate) world: World,
    pub(crate) config: Rc<BrokerConfig>,
    pub(crate) node: Rc<NodeInfo>,
    pub(crate) view: View,
    pub(crate) disk: Cell<disk::DiskStatus>,
    pub(crate) metrics: ShardMetrics,
    pub(crate) latency: Latency,
}

impl ShardCore {
    /// The current monotonic and wall-clock time, as the state machines take it.
    pub(crate) fn now(&self) -> Now {
        Now { at: self.world.now(), wall_ms: self.world.wall_ms() }
    }
}

/// A shard's listeners and connections, and the resources that its connections share.
pub(crate) struct Network {
    pub(crate) connections: ConnectionRegistry,
    /// Limits TLS handshake computation to one step at a time, interleaved with other work.
    pub(crate) handshakes: handshakes::Handshakes,
    /// Tracks failed authentications and limits concurrent password hashing.
    pub(crate) auth_throttle: AuthThrottle,
    pub(crate) delegation: delegation::Delegation,
    /// The security settings of each open listener.
    pub(crate) listener_states: RefCell<Vec<Rc<listener::ListenerState>>>,
    pub(crate) listeners: RefCell<Vec<Rc<Listener>>>,
    /// Memory budget for large requests while they are being received, in bytes.
    pub(crate) request_memory: Semaphore,
    /// The same for the requests of brokers that have not authenticated.
    pub(crate) peer_request_memory: Semaphore,
    /// Client quota budgets, shared by all shards.
    pub(crate) budgets: Arc<QuotaBudgets>,
    /// Connections to other brokers for tunneled Kafka requests.
    pub(crate) peers: Peers,
    /// Reusable encoder for the heads of native responses.
    pub(crate) encoder: RefCell<Encoder>,
}

/// The fetch requests in progress on a shard.
pub(crate) struct Reads {
    /// Memory budget for fetched records until they are sent, in bytes.
    pub(crate) fetch_memory: Semaphore,
    /// Number of fetches currently waiting for records.
    pub(crate) waiting_fetches: Cell<usize>,
    /// Fetches from other shards that are waiting for this shard's records.
    pub(crate) cross_shard_waits: CrossShardWaits,
    /// The fetch sessions of this shard's connections.
    pub(crate) sessions: FetchSessionCache,
}

/// The channels to the other shards, and the cross-shard calls that await a result.
struct Mailbox {
    count: usize,
    mesh: Mesh<ShardMessage>,
    calls: RefCell<Map<u64, OneshotSender<Box<dyn Any + Send>>>>,
    next_call: Cell<u64>,
    appends: AppendQueue,
}

/// The progress of a graceful shutdown, or the fatal error that stops the broker.
struct Shutdown {
    stopping: Cell<bool>,
    stopped: Notify,
    /// Whether controlled shutdown has finished or been abandoned: see
    /// [`Shard::release_other_shards`].
    may_stop: Cell<bool>,
    drained: Cell<usize>,
    /// Notified when `drained` or `may_stop` changes.
    others_changed: Notify,
    /// The fatal error that stops the broker, if any.
    failure: RefCell<Option<String>>,
    failed: Notify,
}

/// Loss of durable data, detected during recovery.
#[derive(Debug, Clone, Default)]
pub(crate) struct DataLoss {
    /// Whether anything was lost. If so, the store's contents are not used to decide what to clean
    /// up.
    pub(crate) is_any: bool,
    /// Whether an earlier start found a loss in the directory, and ended before it reported that.
    pub(crate) is_unreported: bool,
    /// Logs that may be missing their last records or still contain truncated ones. Other affected
    /// logs track their own loss.
    pub(crate) doubtful: BTreeSet<TopicPartition>,
}

impl DataLoss {
    /// Adds a journal's recovery report. `logs` are the journal's logs, which all become suspect if
    /// it lost journal groups.
    pub(crate) fn add(
        &mut self,
        report: &RecoveryReport,
        logs: impl IntoIterator<Item = TopicPartition>,
    ) {
        let has_lost_groups = self.is_unreported || report.lost_groups.is_some();
        self.is_any |= has_lost_groups || !report.lost.is_empty();
        if has_lost_groups {
            self.doubtful.extend(logs);
        }
    }
}

/// The inputs of [`Shard::new`].
pub(crate) struct ShardParts {
    pub(crate) id: ShardId,
    pub(crate) world: World,
    pub(crate) config: Rc<BrokerConfig>,
    pub(crate) node: Rc<NodeInfo>,
    pub(crate) store: Store,
    pub(crate) count: usize,
    pub(crate) mesh: Mesh<ShardMessage>,
    pub(crate) loss: DataLoss,
    pub(crate) connections: ConnectionRegistry,
    pub(crate) followers: Arc<Followers>,
    /// The size of all shards' caches of remote data, in bytes.
    pub(crate) remote_cache_bytes: Arc<AtomicU64>,
    /// The size of all shards' requests with deferred batches, in bytes.
    pub(crate) deferred_bytes: Arc<AtomicU64>,
    pub(crate) budgets: Arc<QuotaBudgets>,
}

impl Shard {
    /// Creates the shard without starting any task: see [`Shard::serve_messages`].
    pub(crate) fn new(parts: ShardParts) -> Rc<Self> {
        Rc::new(Self {
            network: Network {
                connections: parts.connections,
                handshakes: handshakes::Handshakes::new(parts.config.limits.connections_max),
                auth_throttle: AuthThrottle::new(),
                delegation: delegation::Delegation::new(parts.config.token_keys.as_ref()),
                listener_states: RefCell::default(),
                listeners: RefCell::default(),
                request_memory: Semaphore::new(parts.config.limits.request_memory_bytes),
                peer_request_memory: Semaphore::new(parts.config.limits.request_memory_bytes),
                budgets: parts.budgets,
                peers: Peers::default(),
                encoder: RefCell::default(),
            },
            reads: Reads {
                fetch_memory: Semaphore::new(parts.config.limits.fetch_memory_bytes),
                waiting_fetches: Cell::new(0),
                cross_shard_waits: CrossShardWaits::default(),
                sessions: FetchSessionCache::new(&parts.config),
            },
            mailbox: Mailbox {
                count: parts.count,
                mesh: parts.mesh,
                calls: RefCell::new(Map::default()),
                next_call: Cell::new(0),
                appends: AppendQueue::new(parts.deferred_bytes),
            },
            shutdown: Shutdown {
                stopping: Cell::new(false),
                stopped: Notify::new(),
                may_stop: Cell::new(false),
                drained: Cell::new(0),
                others_changed: Notify::new(),
                failure: RefCell::default(),
                failed: Notify::new(),
            },
            groups: Groups::new(&parts.config),
            shares: Shares::new(&parts.config),
            transactions: Transactions::new(&parts.config),
            audit: Audit::default(),
            producer_ids: ProducerIds::new(&parts.config),
            partitions: RefCell::new(Map::default()),
            replication: Replication::new(parts.followers),
            tiering: Tiering::new(
                parts.world.clone(),
                parts.config.object_storage.clone(),
                parts.store.clone(),
                parts.remote_cache_bytes,
            ),
            store: parts.store,
            loss: parts.loss,
            link: RefCell::default(),
            core: ShardCore {
                id: parts.id,
                world: parts.world,
                latency: Latency::new(&parts.config.recorder),
                config: parts.config,
                node: parts.node,
                view: View::new(),
                disk: Cell::default(),
                metrics: ShardMetrics::new(),
            },
        })
    }

    /// The number of shards of this broker.
    pub(crate) fn count(&self) -> usize {
        self.mailbox.count
    }

    /// Returns true once shutdown has begun and no new requests are started.
    pub(crate) fn is_stopping(&self) -> bool {
        self.shutdown.stopping.get()
    }

    /// Begins shutdown: no further requests are started.
    pub(crate) fn stop(&self) {
        self.shutdown.stopping.set(true);
        self.shutdown.stopped.notify_all();
        self.replication.stop();
    }

    /// Waits until [`Self::is_stopping`].
    pub(crate) async fn until_stopping(&self) {
        while !self.is_stopping() {
            self.shutdown.stopped.notified().await;
        }
    }

    /// Reports a fatal error. The broker shuts down and other brokers take over its partitions.
    pub(crate) fn fail(&self, reason: &dyn std::fmt::Display) {
        self.shutdown.failure.borrow_mut().get_or_insert(reason.to_string());
        self.shutdown.failed.notify_all();
    }

    /// Waits for [`Self::fail`] and returns the reason.
    pub(crate) async fn until_failed(&self) -> String {
        loop {
            let failed = self.shutdown.failed.notified();
            if let Some(reason) = &*self.shutdown.failure.borrow() {
                return reason.clone();
            }
            failed.await;
        }
    }

    /// Sets the link to the controller. Called on shard 0.
    pub(crate) fn set_link(&self, link: Rc<ControllerLink>) {
        *self.link.borrow_mut() = Some(link);
    }

    /// The link to the controller; present on shard 0 once it has started.
    pub(crate) fn link(&self) -> Option<Rc<ControllerLink>> {
        self.link.borrow().clone()
    }

    /// Lets the other shards stop serving. Called on shard 0 after controlled shutdown.
    pub(crate) fn release_other_shards(self: &Rc<Self>) {
        self.broadcast(|shard| shard.shutdown.may_stop.set(true));
    }

    /// Waits for [`Self::release_other_shards`].
    pub(crate) async fn until_released(&self) {
        while !self.shutdown.may_stop.get() {
            self.shutdown.others_changed.notified().await;
        }
    }

    /// Notifies the other shards that this shard has responded to all its clients and no longer
    /// needs them.
    pub(crate) async fn announce_drained(self: &Rc<Self>) {
        self.broadcast(|shard| shard.shutdown.drained.set(shard.shutdown.drained.get() + 1));
        self.mailbox.mesh.flushed().await;
    }

    /// Waits until every other shard has drained too; until then they may still send work to this
    /// shard.
    pub(crate) async fn others_drained(&self) {
        while self.shutdown.drained.get() + 1 < self.mailbox.count {
            self.shutdown.others_changed.notified().await;
        }
        self.mailbox.mesh.flushed().await;
    }

    /// Sets on every shard whether this broker is isolated from the cluster, which redirects the
    /// clients of replicated partitions. Called on shard 0.
    pub(crate) fn set_isolated(self: &Rc<Self>, is_isolated: bool) {
        let action: fn(&Self) = match is_isolated {
            true => |shard| {
                shard.view.set_isolated(true);
                shard.partitions().iter().for_each(|it| it.set_isolated(shard, true));
            },
            false => |shard| {
                shard.view.set_isolated(false);
                shard.partitions().iter().for_each(|it| it.set_isolated(shard, false));
            },
        };
        action(self);
        self.broadcast(action);
    }

    fn broadcast(self: &Rc<Self>, action: fn(&Self)) {
        for id in ShardId::all(self.mailbox.count).filter(|id| *id != self.id) {
            // No reply is awaited: a stopped shard does not need the update.
            drop(self.send(id, move |shard: Rc<Self>| {
                action(&shard);
                shard.shutdown.others_changed.notify_all();
                async {}
            }));
        }
    }

    /// Waits until the store has capacity for an append, which applies backpressure to the
    /// producer's connection. The wait is short on a full disk and bounded on a slow one; the
    /// append then fails with a retriable error.
    pub(crate) async fn wait_for_capacity(&self) {
        if self.store.has_capacity() {
            return;
        }
        let _timer = self.time_wait(WaitReason::StoreMemory);
        let deadline = self.world.now() + CAPACITY_TIMEOUT + CAPACITY_TIMEOUT_SLOW_DISK;
        let is_redirecting = self.disk.get().is_redirecting;
        let step = if is_redirecting { CAPACITY_TIMEOUT_REDIRECTING } else { CAPACITY_TIMEOUT };
        // A timeout is ignored here, because the append reports the error itself.
        while self.world.timeout(step, self.store.wait_for_capacity()).await.is_err()
            && !self.store.is_disk_full()
            && self.disk.get().state.is_writable()
            && self.world.now() < deadline
        {}
    }

    /// Returns the partition if this shard leads it.
    pub(crate) fn partition(&self, id: TopicPartition) -> Option<Rc<Partition>> {
        self.partitions.borrow().get(&id).map(Rc::clone)
    }

    /// Returns every partition that this shard leads, in no particular order.
    pub(crate) fn partitions(&self) -> Vec<Rc<Partition>> {
        self.partitions.borrow().values().map(Rc::clone).collect()
    }

    /// The number of partitions that this shard leads.
    pub(crate) fn partition_count(&self) -> usize {
        self.partitions.borrow().len()
    }

    /// Adds a partition that this shard now leads.
    pub(crate) fn insert_partition(&self, partition: Rc<Partition>) {
        let epoch = partition.epoch();
        let previous = self.partitions.borrow_mut().insert(partition.id, partition);
        previous.iter().for_each(|it| self.metrics.topics.transfer(it.id.topic, &it.traffic));
        debug_assert!(
            previous.is_none_or(|previous| previous.epoch() <= epoch),
            "the leader epoch must not decrease"
        );
    }

    /// Stops leading a partition. New requests for it fail, and waiting requests complete
    /// immediately.
    pub(crate) fn remove_partition(&self, id: TopicPartition) -> Option<Rc<Partition>> {
        let partition = self.partitions.borrow_mut().remove(&id)?;
        partition.resign();
        self.metrics.topics.transfer(id.topic, &partition.traffic);
        Some(partition)
    }

    /// Runs `work` on shard `target` and returns its result.
    ///
    /// Closures are called in the order sent to that shard, so appends keep their order; the
    /// returned future runs later. If `target` is this shard, `work` runs immediately.
    pub(crate) async fn on<T, F, W>(
        self: &Rc<Self>,
        target: ShardId,
        work: W,
    ) -> Result<T, ShardGone>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
        W: FnOnce(Rc<Shard>) -> F + Send + 'static,
    {
        if target == self.id {
            return Ok(work(Rc::clone(self)).await);
        }
        self.send(target, work).await
    }

    /// Sends `work` to shard `target` immediately; the result can be awaited later.
    pub(crate) fn send<T, F, W>(self: &Rc<Self>, target: ShardId, work: W) -> CrossShardReply<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
        W: FnOnce(Rc<Shard>) -> F + Send + 'static,
    {
        let token = self.mailbox.next_call.get();
        self.mailbox.next_call.set(token + 1);
        let (sender, receiver) = oneshot();
        self.mailbox.calls.borrow_mut().insert(token, sender);
        let work: Work = Box::new(move |shard| {
            let running = work(shard);
            Box::pin(async move { Box::new(running.await) as Box<dyn Any + Send> })
        });
        if self.mailbox.mesh.send(target, ShardMessage::Call { token, work }).is_err() {
            // Dropping the sender makes the receiver fail.
            self.mailbox.calls.borrow_mut().remove(&token);
        }
        CrossShardReply::new(receiver)
    }

    /// Processes cross-shard messages until the shard stops.
    pub(crate) async fn serve_messages(self: Rc<Self>) {
        let shard = Rc::clone(&self);
        self.mailbox.mesh.for_each(move |from, message| shard.on_message(from, message)).await;
    }

    fn on_message(self: &Rc<Self>, from: ShardId, message: ShardMessage) {
        match message {
            ShardMessage::Call { token, work } => {
                // Call the closure here, in message order; only its future runs as a separate task.
                let running = work(Rc::clone(self));
                let shard = Rc::clone(self);
                self.world.spawn(TaskClass::Serve, async move {
                    let value = running.await;
                    shard.send_result(from, ShardMessage::Return { token, value }).await;
                });
            }
            ShardMessage::Return { token, value } => {
                let waiting = self.mailbox.calls.borrow_mut().remove(&token);
                // The caller may have stopped waiting; the result is then dropped.
                drop(waiting.map(|waiting| waiting.send(value)));
            }
        }
    }

    /// Sends a call's result, waiting as long as the channel to that shard is full.
    async fn send_result(&self, to: ShardId, mut message: ShardMessage) {
        while let Err(MeshFull(back)) = self.mailbox.mesh.send(to, message) {
            message = back;
            self.world.yield_now().await;
        }
    }
}
