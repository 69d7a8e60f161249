//! The deterministic simulator: one thread, virtual time, and a seed that determines everything
//! else.
//!
//! A [`Sim`] contains any number of nodes, each with a disk, connected by a network. The tasks of
//! all nodes share one executor. The seed determines which ready task runs next, how long each
//! operation takes and which faults occur, so the same seed reproduces the same run;
//! [`Sim::trace_hash`] verifies this. Computation takes no virtual time unless a test sets
//! [`CpuCosts`]; the clock advances only when no task is ready.

pub(crate) mod apart;
mod cpu;
pub(crate) mod disk;
pub(crate) mod mesh;
pub(crate) mod net;
mod objects;
pub(crate) mod task;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::future::{Future, poll_fn};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

pub use cpu::{CpuCosts, PauseReason};
pub use disk::{CrashPlan, DiskBudget, DiskFaults, DiskOp, Latency, Refill, SimDisk, WriteCache};
pub use net::{LinkFaults, PortFault, SimNet};
pub use objects::{ObjectFaults, SimObjects};

use crate::chunk::{Paging, Pool};
use crate::random::Rng;
use crate::world::WorldKind;
use crate::{Nanos, ShardContext, ShardId, StopHandle};

/// A simulation. Cheap to clone; not `Send`.
#[derive(Clone)]
pub struct Sim(pub(crate) Rc<Inner>);

pub(crate) struct Inner {
    pub(crate) executor: task::Executor,
    pub(crate) net: SimNet,
    seed: u64,
    nodes: RefCell<BTreeMap<NodeId, Node>>,
    random: RefCell<Rng>,
    pool: Rc<Pool>,
    wall_origin_ms: Cell<i64>,
    mesh_messages: Cell<u64>,
}

/// Identifies a simulated node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct NodeId(pub u16);

#[derive(Clone)]
struct Node {
    disk: SimDisk,
    stop: Arc<Stop>,
    cpu_costs: Rc<Cell<CpuCosts>>,
}

/// A node's stop request and the tasks that wait for it. `Send`, like its real counterpart.
#[derive(Default)]
pub(crate) struct Stop {
    requested: AtomicBool,
    waiting: Mutex<Vec<Waker>>,
}

impl Stop {
    pub(crate) fn request(&self) {
        self.requested.store(true, Ordering::Relaxed);
        let waiting = std::mem::take(&mut *self.waiting());
        waiting.into_iter().for_each(Waker::wake);
    }
    fn is_requested(&self) -> bool {
        self.requested.load(Ordering::Relaxed)
    }
    fn waiting(&self) -> MutexGuard<'_, Vec<Waker>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One shard of one simulated machine.
#[derive(Clone)]
pub(crate) struct World(Rc<Shard>);

struct Shard {
    sim: Sim,
    node: NodeId,
    shard: ShardId,
    disk: SimDisk,
    stop: Arc<Stop>,
    core: Rc<cpu::Core>,
}

/// Why a simulation ended before its main task completed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SimStall {
    /// No task is ready and no timer is pending. Lists the waiting tasks by spawn location.
    Deadlock(Vec<String>),
    /// Tasks kept waking each other without virtual time advancing. Lists the ready tasks.
    Livelock(Vec<String>),
}

impl fmt::Display for SimStall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deadlock(tasks) => {
                write!(f, "no task is ready and no timer runs; waiting: {}", tasks.join(", "))
            }
            Self::Livelock(tasks) => {
                write!(f, "virtual time is not advancing; ready: {}", tasks.join(", "))
            }
        }
    }
}
impl std::error::Error for SimStall {}

/// Salts for independent random streams, so that an extra packet does not change the disk's faults.
pub(crate) mod salt {
    pub(crate) const SCHEDULE: u64 = 1;
    pub(crate) const WORLD: u64 = 2;
    pub(crate) const DISK: u64 = 3;
    pub(crate) const NET: u64 = 4;
    pub(crate) const CRASH: u64 = 5;
}

impl Sim {
    /// Creates a simulation from `seed`, initially with one node, an empty disk and no faults.
    pub fn new(seed: u64) -> Self {
        Self(Rc::new(Inner {
            executor: task::Executor::new(seed),
            net: SimNet::new(seed),
            seed,
            nodes: RefCell::default(),
            random: RefCell::new(Rng::new(seed, salt::WORLD)),
            pool: Pool::new(Paging::OnTouch, 64 << 20),
            wall_origin_ms: Cell::new(1_700_000_000_000),
            mesh_messages: Cell::new(0),
        }))
    }

    /// The simulation's seed.
    pub fn seed(&self) -> u64 {
        self.0.seed
    }

    /// Runs the future on node 0 until it completes, then drops all other tasks. May be called
    /// again; time, disks and faults carry over.
    ///
    /// # Errors
    /// Fails if the simulation deadlocks or livelocks.
    pub fn run<R: Future>(
        &self,
        start: impl FnOnce(crate::World) -> R,
    ) -> Result<R::Output, SimStall> {
        let first = start(self.world(NodeId(0)));
        self.0.executor.run(first)
    }

    /// Runs one future per shard of node 0, like [`crate::run_shards`], and returns their outputs
    /// in shard order.
    ///
    /// # Errors
    /// Fails if the simulation deadlocks or livelocks.
    pub fn run_shards<R, T>(
        &self,
        shards: usize,
        start: impl Fn(ShardContext) -> R,
    ) -> Result<Vec<T>, SimStall>
    where
        R: Future<Output = T> + 'static,
        T: 'static,
    {
        let ended: Vec<_> = self
            .shards(NodeId(0), shards)
            .into_iter()
            .map(|context| {
                let (sender, receiver) = crate::sync::oneshot();
                let world = context.world.clone();
                let task = start(context);
                world.spawn(crate::TaskClass::Serve, async move {
                    // The send fails only if the simulation has ended.
                    drop(sender.send(task.await));
                });
                receiver
            })
            .collect();
        self.0.executor.run(async move {
            let mut values = Vec::with_capacity(ended.len());
            for value in ended {
                values.push(value.await.expect("a shard's task sends before it ends"));
            }
            values
        })
    }

    /// Creates the contexts for `shards` shards of a node. The caller spawns a task on each.
    pub fn shards(&self, node: NodeId, shards: usize) -> Vec<ShardContext> {
        let context = |index| {
            let shard = ShardId(u16::try_from(index).unwrap_or(u16::MAX));
            let stop = StopHandle::sim(self.node(node).stop);
            ShardContext { world: self.shard_world(node, shard), shard, shards, stop }
        };
        (0..shards).map(context).collect()
    }

    /// A handle to a node's first shard.
    pub fn world(&self, node: NodeId) -> crate::World {
        self.shard_world(node, ShardId(0))
    }

    /// A handle to one shard of a node.
    pub fn shard_world(&self, node: NodeId, shard: ShardId) -> crate::World {
        let Node { disk, stop, cpu_costs } = self.node(node);
        let sim = self.clone();
        let core = Rc::new(cpu::Core::new(cpu_costs));
        crate::World(WorldKind::Sim(World(Rc::new(Shard { sim, node, shard, disk, stop, core }))))
    }

    /// A node's disk.
    pub fn disk(&self, node: NodeId) -> SimDisk {
        self.node(node).disk
    }

    /// Replaces a node's disk, for example with a crash image. Existing `World` handles keep the
    /// old disk.
    pub fn set_disk(&self, node: NodeId, disk: SimDisk) {
        self.node(node);
        if let Some(node) = self.0.nodes.borrow_mut().get_mut(&node) {
            node.disk = disk;
        }
    }

    /// The network between the nodes, and its faults.
    pub fn net(&self) -> &SimNet {
        &self.0.net
    }

    /// Kills a node's process: drops its tasks, resets its connections and frees its ports. The
    /// disk is left unchanged; use [`SimDisk::kill`] or [`SimDisk::crash`] to get the state that
    /// the next process finds.
    pub fn kill(&self, node: NodeId) {
        self.0.executor.drop_tasks(node);
        self.0.net.break_node(node);
        if let Some(node) = self.0.nodes.borrow_mut().get_mut(&node) {
            node.stop = Arc::default();
        }
    }

    /// Kills a node's process without a power loss, so that completed but unsynced writes stay
    /// visible.
    pub fn end_process(&self, node: NodeId) {
        self.kill(node);
        self.set_disk(node, self.disk(node).kill());
    }

    /// Pauses or resumes all tasks of a node, like SIGSTOP and SIGCONT. Its connections stay open.
    pub fn set_paused(&self, node: NodeId, paused: bool) {
        if paused { self.0.executor.pause(node) } else { self.resume(node, PauseReason::Stopped) }
    }

    /// Resumes a paused node, whose flight recorders find the evidence of `reason`.
    pub fn resume(&self, node: NodeId, reason: PauseReason) {
        self.0.executor.resume(node, reason);
    }

    /// Sets what computation costs on a node.
    pub fn set_cpu_costs(&self, node: NodeId, costs: CpuCosts) {
        self.node(node).cpu_costs.set(costs);
    }

    /// Simulates a power loss on a node. `seed` determines whether each unsynced sector is old, new
    /// or garbage.
    pub fn cut_power(&self, node: NodeId, seed: u64) {
        self.kill(node);
        self.set_disk(node, self.disk(node).crash(seed));
    }

    /// Kills a node's process and replaces its disk with an empty one.
    pub fn replace_disk(&self, node: NodeId, seed: u64) {
        self.kill(node);
        self.set_disk(node, SimDisk::new(seed));
    }

    /// Partitions a node from all other existing nodes in both directions, or heals that partition.
    pub fn isolate(&self, node: NodeId, isolated: bool) {
        let others: Vec<NodeId> = self.0.nodes.borrow().keys().copied().collect();
        for other in others.into_iter().filter(|other| *other != node) {
            self.net().set_cut(node, other, isolated);
            self.net().set_cut(other, node, isolated);
        }
    }

    /// Requests a node's shards to stop, like SIGTERM.
    pub fn stop(&self, node: NodeId) {
        self.node(node).stop.request();
    }

    /// Selects the only node whose instructions callgrind counts from now on, or none. See
    /// `sim/apart.rs`.
    pub fn measure(&self, node: Option<NodeId>) {
        self.0.executor.measure(node);
    }

    /// The number of cross-shard messages that all nodes have sent.
    pub fn mesh_messages(&self) -> u64 {
        self.0.mesh_messages.get()
    }

    /// Virtual time.
    pub fn now(&self) -> Nanos {
        self.0.executor.now()
    }

    /// Sets the wall clock, in milliseconds since the Unix epoch. It then advances with virtual
    /// time.
    pub fn set_wall_ms(&self, wall_ms: i64) {
        let passed = self.now().get() / 1_000_000;
        self.0.wall_origin_ms.set(wall_ms - i64::try_from(passed).unwrap_or(i64::MAX));
    }

    /// A hash of which task ran at what time. Different hashes for the same seed indicate
    /// nondeterminism.
    pub fn trace_hash(&self) -> u64 {
        self.0.executor.trace_hash()
    }

    fn node(&self, node: NodeId) -> Node {
        let mut nodes = self.0.nodes.borrow_mut();
        let found = nodes.entry(node).or_insert_with(|| {
            let seed = self.0.seed ^ u64::from(node.0).rotate_left(32);
            Node { disk: SimDisk::new(seed), stop: Arc::default(), cpu_costs: Rc::default() }
        });
        found.clone()
    }
}

impl World {
    pub(crate) fn now(&self) -> Nanos {
        self.0.sim.now().max(self.0.core.busy_until.get())
    }
    pub(crate) fn wall_us(&self) -> u64 {
        let origin_us = self.0.sim.0.wall_origin_ms.get().saturating_mul(1000);
        (self.now().get() / 1000).saturating_add_signed(origin_us)
    }
    pub(crate) fn work(&self, bytes: usize) {
        self.0.core.work(self.now(), bytes);
    }
    pub(crate) fn wall_ms(&self) -> i64 {
        let passed = i64::try_from(self.now().get() / 1_000_000).unwrap_or(i64::MAX);
        self.0.sim.0.wall_origin_ms.get().saturating_add(passed)
    }
    pub(crate) fn random(&self) -> u64 {
        self.0.sim.0.random.borrow_mut().next()
    }
    pub(crate) fn executor(&self) -> &task::Executor {
        &self.0.sim.0.executor
    }
    pub(crate) fn net(&self) -> &SimNet {
        &self.0.sim.0.net
    }
    pub(crate) fn node(&self) -> NodeId {
        self.0.node
    }
    pub(crate) fn shard(&self) -> ShardId {
        self.0.shard
    }
    pub(crate) fn pool(&self) -> &Rc<Pool> {
        &self.0.sim.0.pool
    }
    pub(crate) fn disk(&self) -> &SimDisk {
        &self.0.disk
    }
    #[inline]
    pub(crate) fn core(&self) -> &Rc<cpu::Core> {
        &self.0.core
    }
    pub(crate) fn is_stopping(&self) -> bool {
        self.0.stop.is_requested()
    }
    pub(crate) async fn stopping(&self) {
        poll_fn(|context| {
            if self.is_stopping() {
                return Poll::Ready(());
            }
            let mut waiting = self.0.stop.waiting();
            if !waiting.iter().any(|waker| waker.will_wake(context.waker())) {
                waiting.push(context.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }
    pub(crate) async fn sleep(&self, duration: Duration) {
        self.executor().sleep_until(self.now() + duration).await;
    }

    /// Yields for a few microseconds of virtual time, as a real event loop would, so that a loop
    /// that waits by yielding makes progress.
    pub(crate) async fn yield_now(&self) {
        let micros = 1 + self.executor().draw(20);
        self.sleep(Duration::from_micros(micros)).await;
    }

    /// Runs the work inline, after a delay that simulates the hand-off to a thread.
    pub(crate) async fn blocking<T>(&self, work: impl FnOnce() -> T) -> std::thread::Result<T> {
        let micros = 10 + self.executor().draw(200);
        self.sleep(Duration::from_micros(micros) + self.0.core.costs.get().blocking).await;
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(work))
    }
}
