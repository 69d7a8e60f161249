//! The clients of a simulated cluster. They note all that they send and receive in the model.

mod consumer;
mod groups;
mod limits;
mod producer;
mod stale_consumer;
mod tools;
mod transactions;

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use client::{Admin, ClientError, Cluster, ClusterConfig, NewTopic, RecordView};
use runtime::sim::{NodeId, Sim};
use runtime::sync::Gate;
use runtime::{TaskClass, World};
use tests::checker::model::{Model, Read, ReadRecord, Scope};
use tests::seeded::SeededRng;

use crate::coverage::Feature;
use crate::machines::{KAFKA, NATIVE, bootstrap};
use crate::mix::Mix;

pub(crate) use groups::SHARE_GROUP;
pub(crate) use limits::{LIMIT_MARKS, create_limits_topic, low_limits, verify_memory_is_freed};
pub(crate) use producer::Writer;
pub(crate) use tools::{REDRIVE_TOPIC, TOOL_MARKS, check_health};

const PAUSE: Duration = Duration::from_millis(100);

/// A set of clients that start and stop together.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Role {
    /// Producers without transactions.
    Producers,
    Consumers,
    /// Transactional producers, and the clients that commit offsets.
    Coordinated,
    ShareGroup,
}

impl Role {
    pub(crate) const ALL: &[Self] =
        &[Self::Producers, Self::Consumers, Self::Coordinated, Self::ShareGroup];
}

/// State shared by all clients.
#[derive(Clone)]
pub(crate) struct Load(Rc<Shared>);

struct Shared {
    sim: Sim,
    mix: Mix,
    model: RefCell<Model>,
    seeded: RefCell<SeededRng>,
    /// By role. The clients run until their gate closes.
    gates: RefCell<[Option<Gate>; Role::ALL.len()]>,
    /// The last number that was given to a client or a committed offset.
    last_number: Cell<u64>,
    /// Those of [`LIMIT_MARKS`] and [`TOOL_MARKS`] that have occurred.
    reached: RefCell<BTreeSet<&'static str>>,
}

/// What one client needs to run.
struct Client {
    load: Load,
    world: World,
    seeded: SeededRng,
    gate: Gate,
}

impl Client {
    fn is_running(&self) -> bool {
        !self.gate.is_closing()
    }

    /// Sleeps for up to `factor` times the schedule's longest pause, or until the client stops.
    async fn pause(&mut self, factor: u64) {
        let pause = Duration::from_millis(self.seeded.below(factor * self.load.mix().pause_max));
        futures_lite::future::or(self.world.sleep(pause), self.gate.closing()).await;
    }
}

impl Load {
    pub(crate) fn new(sim: &Sim, mix: Mix, seed: u64) -> Self {
        Self(Rc::new(Shared {
            sim: sim.clone(),
            mix,
            model: RefCell::default(),
            seeded: RefCell::new(SeededRng::new(seed)),
            gates: RefCell::default(),
            last_number: Cell::new(0),
            reached: RefCell::default(),
        }))
    }

    pub(crate) fn mix(&self) -> &Mix {
        &self.0.mix
    }

    pub(crate) fn model(&self) -> RefMut<'_, Model> {
        self.0.model.borrow_mut()
    }

    fn reach(&self, mark: &'static str) {
        self.0.reached.borrow_mut().insert(mark);
    }

    /// Those of [`LIMIT_MARKS`] and [`TOOL_MARKS`] that have occurred.
    pub(crate) fn reached(&self) -> BTreeSet<&'static str> {
        self.0.reached.borrow().clone()
    }

    /// A number that no earlier call returned.
    fn next_number(&self) -> u64 {
        self.0.last_number.update(|it| it + 1);
        self.0.last_number.get()
    }

    fn fork_rng(&self) -> SeededRng {
        SeededRng::new(self.0.seeded.borrow_mut().bits())
    }

    /// Starts new clients for those of `roles` that are not running.
    pub(crate) fn start(&self, roles: &[Role]) {
        for &role in roles {
            if self.0.gates.borrow()[role as usize].is_some() {
                continue;
            }
            let (gate, count) = (Gate::new(), 1 + self.fork_rng().below(2) as u16);
            match role {
                Role::Producers => {
                    (0..count).for_each(|it| self.spawn(30 + it, &gate, producer::run));
                }
                Role::Consumers => {
                    (0..count).for_each(|it| self.spawn(40 + it, &gate, consumer::run));
                    if self.mix().has_stale_consumer {
                        self.spawn(44, &gate, stale_consumer::run);
                    }
                }
                Role::Coordinated => {
                    for id in (0..count).filter(|_| self.mix().has(Feature::TransactionState)) {
                        self.spawn(50 + id, &gate, move |client| transactions::run(client, id));
                    }
                    if self.mix().has(Feature::GroupOffsets) {
                        self.spawn(55, &gate, groups::commit_offsets);
                    }
                    if self.mix().has_tools {
                        self.spawn(57, &gate, tools::redrive);
                        self.spawn(58, &gate, tools::diagnose_groups);
                    }
                    if self.mix().has_low_limits {
                        self.spawn(56, &gate, limits::run);
                    }
                }
                Role::ShareGroup if self.mix().has(Feature::Shared) => {
                    self.spawn(60, &gate, groups::consume_shared);
                }
                Role::ShareGroup => {}
            }
            self.0.gates.borrow_mut()[role as usize] = Some(gate);
        }
    }

    fn spawn<F: Future<Output = ()> + 'static>(
        &self,
        machine: u16,
        gate: &Gate,
        run: impl FnOnce(Client) -> F,
    ) {
        let world = self.0.sim.world(NodeId(machine));
        let guard = gate.enter().expect("the gate is new");
        let (load, seeded) = (self.clone(), self.fork_rng());
        let running = run(Client { load, world: world.clone(), seeded, gate: gate.clone() });
        world.spawn(TaskClass::Serve, async move {
            running.await;
            drop(guard);
        });
    }

    /// Stops the clients of `roles`, and waits until all their sends and transactions have ended.
    pub(crate) async fn stop(&self, roles: &[Role]) {
        let take = |role: &Role| self.0.gates.borrow_mut()[*role as usize].take();
        let gates: Vec<Gate> = roles.iter().filter_map(take).collect();
        gates.iter().for_each(Gate::begin_close);
        for gate in gates {
            gate.close().await;
        }
    }

    /// Notes that `reader` received `records` from a partition.
    pub(crate) fn note_read<'a>(
        &self,
        reader: &Reader,
        (topic, index): (&str, i32),
        records: impl Iterator<Item = RecordView<'a>>,
    ) {
        let (partition, at) = (self.mix().topic(topic).partition(index), self.0.sim.now().get());
        let mut model = self.model();
        let identify = |it: RecordView<'_>| {
            let id = producer::identify(&model, &it).unwrap_or(usize::MAX);
            ReadRecord { offset: it.offset, id, at }
        };
        let records: Vec<ReadRecord> = records.map(identify).collect();
        let Reader { name, scope, is_committed } = reader.clone();
        let read = model.reads.entry((partition, name));
        read.or_insert(Read { scope, is_committed, records: Vec::new() }).records.extend(records);
    }
}

/// Identifies a consumer in the model.
#[derive(Clone)]
pub(crate) struct Reader {
    pub(crate) name: String,
    pub(crate) scope: Scope,
    pub(crate) is_committed: bool,
}

/// Connects to the cluster, retrying until it succeeds.
pub(crate) async fn connect(world: &World, native: bool) -> Cluster {
    let base = match native {
        true => ClusterConfig::native(&bootstrap(NATIVE)),
        false => ClusterConfig::kafka(&bootstrap(KAFKA)),
    };
    connect_to(world, base).await
}

/// Connects to the brokers in `base`, retrying until it succeeds.
pub(crate) async fn connect_to(world: &World, base: ClusterConfig) -> Cluster {
    let config = ClusterConfig {
        connect_timeout: Duration::from_millis(500),
        request_timeout: Duration::from_secs(5),
        ..base
    };
    loop {
        match Cluster::connect(world, config.clone()).await {
            Ok(cluster) => return cluster,
            Err(_) => world.sleep(PAUSE).await,
        }
    }
}

/// Creates a topic with replication factor 3 and `min.insync.replicas=2`.
pub(crate) async fn create_topic(
    cluster: &Cluster,
    name: &str,
    partitions: i32,
    configs: &[(&str, &str)],
) {
    let topic = NewTopic::named(name)
        .partitions(partitions)
        .replication_factor(3)
        .config("min.insync.replicas", "2");
    let topic = configs.iter().fold(topic, |topic, (name, value)| topic.config(name, value));
    loop {
        match Admin::new(cluster).create_topic(&topic).await {
            Ok(())
            | Err(ClientError::Rejected { code: client::ErrorCode::TopicAlreadyExists, .. }) => {
                return;
            }
            Err(error) => {
                tracing::info!(%error, "no topic yet");
                cluster.world().sleep(PAUSE).await;
            }
        }
    }
}
