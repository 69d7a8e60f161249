//! Everything one core owns: its logs, its connections, its copy of the metadata.
//!
//! A shard is one thread. Nothing here is shared with another core; whoever needs a partition of
//! another shard sends it work ([`Shard::on`]) and awaits the answer.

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

/// How long a produce waits for room before it is refused.
const ROOM_PATIENCE: Duration = Duration::from_millis(500);
/// How much longer when it is only slow.
const ROOM_PATIENCE_BUSY: Duration = Duration::from_secs(10);

/// Work sent to another shard. It is called there in the order sent; the future it gives runs
/// beside the others.
type Work = Box<dyn FnOnce(Rc<Shard>) -> LocalFuture<Box<dyn Any + Send>> + Send>;

/// What travels between shards.
pub(crate) enum Mail {
    /// Do this and return what it gives.
    Call { token: u64, work: Work },
    /// What a call gave.
    Return { token: u64, value: Box<dyn Any + Send> },
}

/// The asked shard has stopped, or answered with something else than was asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the shard that owns the partition has stopped")]
pub(crate) struct Gone;

impl Gone {
    /// What a client is told: try again, elsewhere or later.
    pub(crate) const fn code(self) -> ErrorCode {
        ErrorCode::NotLeaderOrFollower
    }
}

/// One core's share of a broker.
pub(crate) struct Shard {
    core: ShardCore,
    pub(crate) network: Network,
    pub(crate) reads: Reads,
    mailbox: Mailbox,
    shutdown: Shutdown,
    pub(crate) store: Store,
    /// What the start found.
    pub(crate) loss: Loss,
    pub(crate) producer_ids: ProducerIds,
    /// The consumer groups that live here.
    pub(crate) groups: Groups,
    /// What share groups know of partitions that are led here.
    pub(crate) shares: Shares,
    /// The transactional ids that live here.
    pub(crate) transactions: Transactions,
    /// What the audit log was told of late.
    pub(crate) audit: Audit,
    partitions: RefCell<Map<TopicPartition, Rc<Partition>>>,
    /// What is copied from here and to here.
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
    /// Whose turn it is to compute a step of a TLS handshake: one at a time, between other work.
    pub(crate) handshakes: Semaphore,
    /// Who has failed to log in, and who may try.
    pub(crate) logins: Logins,
    /// The listeners, as connections see them.
    pub(crate) doors: RefCell<Vec<Rc<listener::Listener>>>,
    pub(crate) listeners: RefCell<Vec<Rc<Listener>>>,
    /// Bytes that large requests may take while they arrive.
    pub(crate) request_memory: Semaphore,
    /// What is left of clients' quotas, over all shards.
    pub(crate) budgets: Arc<Budgets>,
    /// Connections to other brokers, for what is asked of them in Kafka's words.
    pub(crate) peers: Peers,
    /// Writes the heads of native answers, one at a time.
    pub(crate) encoder: RefCell<Encoder>,
}

/// The fetch requests in progress on a shard.
pub(crate) struct Reads {
    /// Bytes that fetched records may take until they are sent.
    pub(crate) fetch_memory: Semaphore,
    /// Fetches that wait for records now.
    pub(crate) waiting_fetches: Cell<usize>,
    /// Those of other shards that wait for records here.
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
    /// Others have taken over what this broker led, or will not: see [`Shard::let_others_stop`].
    may_stop: Cell<bool>,
    drained: Cell<usize>,
    /// One of the two changed.
    others_changed: Notify,
    /// Why the broker cannot go on, if it cannot.
    failure: RefCell<Option<String>>,
    failed: Notify,
}

/// What a start found lost that had been durable.
#[derive(Debug, Clone, Default)]
pub(crate) struct Loss {
    /// Something is: nothing is tidied away on the word of a store then.
    pub(crate) is_any: bool,
    /// Any of these may be without its last records, or have some that were cut off. Other logs that were
    /// hit know it.
    pub(crate) doubtful: BTreeSet<TopicPartition>,
}

impl Loss {
    /// Takes in what a journal said; `logs` are those it has if it lost groups.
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

/// What a shard is made of.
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
    /// Puts the parts together. Nothing runs yet: see [`Shard::serve_mail`].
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

    /// How many shards this broker has.
    pub(crate) fn count(&self) -> usize {
        self.mailbox.count
    }

    /// Whether the broker is going down: new requests are not begun.
    pub(crate) fn is_stopping(&self) -> bool {
        self.shutdown.stopping.get()
    }

    /// No further requests are begun from here on.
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

    /// The broker cannot go on, and ends: others take over what it leads.
    pub(crate) fn fail(&self, why: &dyn std::fmt::Display) {
        self.shutdown.failure.borrow_mut().get_or_insert(why.to_string());
        self.shutdown.failed.notify_all();
    }

    /// Waits for [`Self::fail`]; says why.
    pub(crate) async fn until_failed(&self) -> String {
        loop {
            let failed = self.shutdown.failed.notified();
            if let Some(why) = &*self.shutdown.failure.borrow() {
                return why.clone();
            }
            failed.await;
        }
    }

    /// Requests to the controller go there from here on. For shard 0.
    pub(crate) fn install(&self, link: Rc<Link>) {
        *self.link.borrow_mut() = Some(link);
    }

    /// The link to the controller, on shard 0 once it has started.
    pub(crate) fn link(&self) -> Option<Rc<Link>> {
        self.link.borrow().clone()
    }

    /// Has the other shards stop serving: nobody counts on this broker any more. For shard 0, which leaves the cluster.
    pub(crate) fn let_others_stop(self: &Rc<Self>) {
        self.tell_others(|there| there.shutdown.may_stop.set(true));
    }

    /// Waits for [`Self::let_others_stop`].
    pub(crate) async fn until_let_go(&self) {
        while !self.shutdown.may_stop.get() {
            self.shutdown.others_changed.notified().await;
        }
    }

    /// This shard has answered its clients and needs the others no more.
    pub(crate) async fn say_drained(self: &Rc<Self>) {
        self.tell_others(|there| there.shutdown.drained.set(there.shutdown.drained.get() + 1));
        self.mailbox.mesh.flushed().await;
    }

    /// Waits until every other shard has answered its clients, too: until then they may need us.
    pub(crate) async fn others_drained(&self) {
        while self.shutdown.drained.get() + 1 < self.mailbox.count {
            self.shutdown.others_changed.notified().await;
        }
        self.mailbox.mesh.flushed().await;
    }

    /// Whether clients that count on other replicas are to look for another leader: nobody in the cluster hears this broker.
    /// For shard 0, which finds out.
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
            // Nobody awaits the answer: a shard that is gone needs nothing any more.
            drop(self.send(id, move |there: Rc<Self>| {
                tell(&there);
                there.shutdown.others_changed.notify_all();
                async {}
            }));
        }
    }

    /// Waits while the store has no room for an append, so that a fast producer is held back by its
    /// connection. Not for long on a full disk, and not for ever on a slow one: what finds no room
    /// then is refused with an error that clients retry.
    pub(crate) async fn room(&self) {
        // Either way the append itself says what it found.
        if self.world.timeout(ROOM_PATIENCE, self.store.room()).await.is_err()
            && !self.store.is_disk_full()
        {
            let _in_time = self.world.timeout(ROOM_PATIENCE_BUSY, self.store.room()).await;
        }
    }

    /// The partition, if this shard owns it.
    pub(crate) fn partition(&self, id: TopicPartition) -> Option<Rc<Partition>> {
        self.partitions.borrow().get(&id).map(Rc::clone)
    }

    /// Every partition this shard owns, in no particular order.
    pub(crate) fn partitions(&self) -> Vec<Rc<Partition>> {
        self.partitions.borrow().values().map(Rc::clone).collect()
    }

    /// How many partitions this shard owns.
    pub(crate) fn partition_count(&self) -> usize {
        self.partitions.borrow().len()
    }

    /// Takes ownership of a partition.
    pub(crate) fn adopt(&self, partition: Rc<Partition>) {
        self.partitions.borrow_mut().insert(partition.id, partition);
    }

    /// Gives a partition up; requests for it are answered as unknown from here on, and those that wait in it at once.
    pub(crate) fn disown(&self, id: TopicPartition) -> Option<Rc<Partition>> {
        let partition = self.partitions.borrow_mut().remove(&id)?;
        partition.resign();
        Some(partition)
    }

    /// Runs `work` on shard `home` and gives what it gives.
    ///
    /// `work` itself runs in the order of the calls to that shard, so appends keep their order; the
    /// future it gives runs later. On this very shard it runs at once.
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

    /// Sends `work` to shard `home` now; the answer can be awaited later.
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
            // Dropping the sender tells the receiver.
            self.mailbox.calls.borrow_mut().remove(&token);
        }
        receiver
    }

    /// Takes mail for as long as the shard lives.
    pub(crate) async fn serve_mail(self: Rc<Self>) {
        let mut mail = Vec::new();
        loop {
            self.mailbox.mesh.recv(&mut mail).await;
            for (from, mail) in mail.drain(..) {
                match mail {
                    Mail::Call { token, work } => {
                        // The work's own part, up to the future it gives, runs here, in order.
                        let running = work(Rc::clone(&self));
                        let shard = Rc::clone(&self);
                        self.world.spawn(TaskClass::Serve, async move {
                            let value = running.await;
                            shard.give_back(from, Mail::Return { token, value }).await;
                        });
                    }
                    Mail::Return { token, value } => {
                        let waiting = self.mailbox.calls.borrow_mut().remove(&token);
                        // Who no longer waits needs no answer.
                        drop(waiting.map(|waiting| waiting.send(value)));
                    }
                }
            }
        }
    }

    /// Sends an answer, however long that shard takes to have room for it.
    async fn give_back(&self, to: ShardId, mut mail: Mail) {
        while let Err(MeshFull(back)) = self.mailbox.mesh.send(to, mail) {
            mail = back;
            self.world.turn().await;
        }
    }
}
