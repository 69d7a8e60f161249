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
use std::time::Duration;

use protocol::native::Encoder;
use protocol::{ErrorCode, TopicPartition};
use runtime::sync::{Notify, OneReceiver, OneSender, Semaphore, oneshot};
use runtime::{Listener, Map, Mesh, MeshFull, ShardId, TaskClass, World};
use state_machines::Now;
use storage::{RecoveryReport, Store};

use crate::cluster::link::Link;
use crate::config::BrokerConfig;
use crate::controller::producer_ids::ProducerIds;
use crate::coordinators::groups::Groups;
use crate::coordinators::shares::Shares;
use crate::coordinators::transactions::Transactions;
use crate::partitions::partition::Partition;
use crate::partitions::read::away::Waits;
use crate::partitions::replicate::{Followers, Replication};
use crate::server::audit::Audit;
use crate::server::connection::registry::Registry;
use crate::shard::budgets::Budgets;
use crate::shard::logins::Logins;
use crate::shard::metrics::ShardMetrics;
use crate::shard::peers::Peers;
use crate::shard::view::{Node, View};

pub(crate) mod budgets;
pub(crate) mod limits;
pub(crate) mod listener;
pub(crate) mod logins;
pub(crate) mod membership;
pub(crate) mod metrics;
pub(crate) mod peers;
pub(crate) mod quota;
pub(crate) mod settings;
pub(crate) mod view;
pub(crate) mod who;

pub(crate) type LocalFuture<T> = Pin<Box<dyn Future<Output = T>>>;

/// How long a produce waits for store capacity before it is rejected, if the disk is full.
const ROOM_PATIENCE: Duration = Duration::from_millis(500);
/// Additional wait for store capacity if the disk is slow but not full.
const ROOM_PATIENCE_BUSY: Duration = Duration::from_secs(10);

/// A closure sent to another shard. Closures are called in the order sent; the futures they return
/// run concurrently.
type Work = Box<dyn FnOnce(Rc<Shard>) -> LocalFuture<Box<dyn Any + Send>> + Send>;

/// A cross-shard message.
pub(crate) enum Mail {
    /// A request to run `work` and return its result.
    Call { token: u64, work: Work },
    /// The result of a call.
    Return { token: u64, value: Box<dyn Any + Send> },
}

/// The target shard has stopped, or returned a value of an unexpected type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the shard that owns the partition has stopped")]
pub(crate) struct Gone;

impl Gone {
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
    pub(crate) loss: Loss,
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
    link: RefCell<Option<Rc<Link>>>,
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
    pub(crate) node: Rc<Node>,
    pub(crate) view: View,
    pub(crate) metrics: ShardMetrics,
}

impl ShardCore {
    /// The current monotonic and wall-clock time, as the state machines take it.
    pub(crate) fn now(&self) -> Now {
        Now { at: self.world.now(), wall_ms: self.world.wall_ms() }
    }
}

/// A shard's listeners and connections, and the resources that its connections share.
pub(crate) struct Network {
    pub(crate) connections: Registry,
    /// Limits TLS handshake computation to one step at a time, interleaved with other work.
    pub(crate) handshakes: Semaphore,
    /// Tracks failed authentications and limits concurrent password hashing.
    pub(crate) logins: Logins,
    /// The security settings of each open listener.
    pub(crate) doors: RefCell<Vec<Rc<listener::Listener>>>,
    pub(crate) listeners: RefCell<Vec<Rc<Listener>>>,
    /// Memory budget for large requests while they are being received, in bytes.
    pub(crate) request_memory: Semaphore,
    /// Client quota budgets, shared by all shards.
    pub(crate) budgets: Arc<Budgets>,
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
    pub(crate) away_waits: Waits,
}

/// The channels to the other shards, and the cross-shard calls that await a result.
struct Mailbox {
    count: usize,
    mesh: Mesh<Mail>,
    calls: RefCell<Map<u64, OneSender<Box<dyn Any + Send>>>>,
    next_call: Cell<u64>,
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
pub(crate) struct Loss {
    /// Whether anything was lost. If so, the store's contents are not used to decide what to clean
    /// up.
    pub(crate) is_any: bool,
    /// Logs that may be missing their last records or still contain truncated ones. Other affected
    /// logs track their own loss.
    pub(crate) doubtful: BTreeSet<TopicPartition>,
}

impl Loss {
    /// Adds a journal's recovery report. `logs` are the journal's logs, which all become suspect if
    /// it lost journal groups.
    pub(crate) fn add(
        &mut self,
        report: &RecoveryReport,
        logs: impl IntoIterator<Item = TopicPartition>,
    ) {
        self.is_any |= !report.lost.is_empty() || report.lost_groups.is_some();
        if report.lost_groups.is_some() {
            self.doubtful.extend(logs);
        }
    }
}

/// The inputs of [`Shard::new`].
pub(crate) struct Parts {
    pub(crate) id: ShardId,
    pub(crate) world: World,
    pub(crate) config: Rc<BrokerConfig>,
    pub(crate) node: Rc<Node>,
    pub(crate) store: Store,
    pub(crate) count: usize,
    pub(crate) mesh: Mesh<Mail>,
    pub(crate) loss: Loss,
    pub(crate) connections: Registry,
    pub(crate) followers: Arc<Followers>,
    pub(crate) budgets: Arc<Budgets>,
}

impl Shard {
    /// Creates the shard without starting any task: see [`Shard::serve_messages`].
    pub(crate) fn new(parts: Parts) -> Rc<Self> {
        Rc::new(Self {
            network: Network {
                connections: parts.connections,
                handshakes: Semaphore::new(1),
                logins: Logins::new(),
                doors: RefCell::default(),
                listeners: RefCell::default(),
                request_memory: Semaphore::new(parts.config.limits.request_memory_bytes),
                budgets: parts.budgets,
                peers: Peers::default(),
                encoder: RefCell::default(),
            },
            reads: Reads {
                fetch_memory: Semaphore::new(parts.config.limits.fetch_memory_bytes),
                waiting_fetches: Cell::new(0),
                away_waits: Waits::default(),
            },
            mailbox: Mailbox {
                count: parts.count,
                mesh: parts.mesh,
                calls: RefCell::new(Map::default()),
                next_call: Cell::new(0),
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
            store: parts.store,
            loss: parts.loss,
            link: RefCell::default(),
            core: ShardCore {
                id: parts.id,
                world: parts.world,
                config: parts.config,
                node: parts.node,
                view: View::new(),
                metrics: ShardMetrics::new(parts.id),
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
    pub(crate) fn fail(&self, why: &dyn std::fmt::Display) {
        self.shutdown.failure.borrow_mut().get_or_insert(why.to_string());
        self.shutdown.failed.notify_all();
    }

    /// Waits for [`Self::fail`] and returns the reason.
    pub(crate) async fn until_failed(&self) -> String {
        loop {
            let failed = self.shutdown.failed.notified();
            if let Some(why) = &*self.shutdown.failure.borrow() {
                return why.clone();
            }
            failed.await;
        }
    }

    /// Sets the link to the controller. Called on shard 0.
    pub(crate) fn install(&self, link: Rc<Link>) {
        *self.link.borrow_mut() = Some(link);
    }

    /// The link to the controller; present on shard 0 once it has started.
    pub(crate) fn link(&self) -> Option<Rc<Link>> {
        self.link.borrow().clone()
    }

    /// Lets the other shards stop serving. Called on shard 0 after controlled shutdown.
    pub(crate) fn let_others_stop(self: &Rc<Self>) {
        self.tell_others(|there| there.shutdown.may_stop.set(true));
    }

    /// Waits for [`Self::release_other_shards`].
    pub(crate) async fn until_let_go(&self) {
        while !self.shutdown.may_stop.get() {
            self.shutdown.others_changed.notified().await;
        }
    }

    /// Notifies the other shards that this shard has responded to all its clients and no longer
    /// needs them.
    pub(crate) async fn say_drained(self: &Rc<Self>) {
        self.tell_others(|there| there.shutdown.drained.set(there.shutdown.drained.get() + 1));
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
    pub(crate) fn be_cut_off(self: &Rc<Self>, is_cut_off: bool) {
        let tell: fn(&Self) = match is_cut_off {
            true => |there| {
                there.view.note_cut_off(true);
                there.partitions().iter().for_each(|it| it.be_cut_off(true));
            },
            false => |there| {
                there.view.note_cut_off(false);
                there.partitions().iter().for_each(|it| it.be_cut_off(false));
            },
        };
        tell(self);
        self.tell_others(tell);
    }

    fn tell_others(self: &Rc<Self>, tell: fn(&Self)) {
        for id in ShardId::all(self.mailbox.count).filter(|id| *id != self.id) {
            // No reply is awaited: a stopped shard does not need the update.
            drop(self.send(id, move |there: Rc<Self>| {
                tell(&there);
                there.shutdown.others_changed.notify_all();
                async {}
            }));
        }
    }

    /// Waits until the store has capacity for an append, which applies backpressure to the
    /// producer's connection. The wait is short on a full disk and bounded on a slow one; the
    /// append then fails with a retriable error.
    pub(crate) async fn room(&self) {
        // A timeout is ignored here, because the append reports the error itself.
        if self.world.timeout(ROOM_PATIENCE, self.store.room()).await.is_err()
            && !self.store.is_disk_full()
        {
            let _in_time = self.world.timeout(ROOM_PATIENCE_BUSY, self.store.room()).await;
        }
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
    pub(crate) fn adopt(&self, partition: Rc<Partition>) {
        self.partitions.borrow_mut().insert(partition.id, partition);
    }

    /// Stops leading a partition. New requests for it fail, and waiting requests complete
    /// immediately.
    pub(crate) fn disown(&self, id: TopicPartition) -> Option<Rc<Partition>> {
        let partition = self.partitions.borrow_mut().remove(&id)?;
        partition.resign();
        Some(partition)
    }

    /// Runs `work` on shard `target` and returns its result.
    ///
    /// Closures are called in the order sent to that shard, so appends keep their order; the
    /// returned future runs later. If `target` is this shard, `work` runs immediately.
    pub(crate) async fn on<T, F, W>(self: &Rc<Self>, home: ShardId, work: W) -> Result<T, Gone>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
        W: FnOnce(Rc<Shard>) -> F + Send + 'static,
    {
        if home == self.id {
            return Ok(work(Rc::clone(self)).await);
        }
        let answer = self.send(home, work);
        let value = answer.await.map_err(|_closed| Gone)?;
        value.downcast::<T>().map(|value| *value).map_err(|_other| Gone)
    }

    /// Sends `work` to shard `target` immediately; the result can be awaited later.
    pub(crate) fn send<T, F, W>(
        self: &Rc<Self>,
        home: ShardId,
        work: W,
    ) -> OneReceiver<Box<dyn Any + Send>>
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
        if self.mailbox.mesh.send(home, Mail::Call { token, work }).is_err() {
            // Dropping the sender makes the receiver fail.
            self.mailbox.calls.borrow_mut().remove(&token);
        }
        receiver
    }

    /// Processes cross-shard messages until the shard stops.
    pub(crate) async fn serve_mail(self: Rc<Self>) {
        let mut mail = Vec::new();
        loop {
            self.mailbox.mesh.recv(&mut mail).await;
            for (from, mail) in mail.drain(..) {
                match mail {
                    Mail::Call { token, work } => {
                        // Call the closure here, in message order; only its future runs as a
                        // separate task.
                        let running = work(Rc::clone(&self));
                        let shard = Rc::clone(&self);
                        self.world.spawn(TaskClass::Serve, async move {
                            let value = running.await;
                            shard.give_back(from, Mail::Return { token, value }).await;
                        });
                    }
                    Mail::Return { token, value } => {
                        let waiting = self.mailbox.calls.borrow_mut().remove(&token);
                        // The caller may have stopped waiting; the result is then dropped.
                        drop(waiting.map(|waiting| waiting.send(value)));
                    }
                }
            }
        }
    }

    /// Sends a call's result, waiting as long as the channel to that shard is full.
    async fn give_back(&self, to: ShardId, mut mail: Mail) {
        while let Err(MeshFull(back)) = self.mailbox.mesh.send(to, mail) {
            mail = back;
            self.world.turn().await;
        }
    }
}
