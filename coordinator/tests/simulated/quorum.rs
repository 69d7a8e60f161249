//! Runs coordinators on simulated machines and injects kills, partitions and disk replacements.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use coordinator::{CoordinatorConfig, Quorum as Named, StartError};
use runtime::sim::{NodeId, Sim};
use runtime::{TaskClass, World};

/// A simulated quorum. Each coordinator runs on the machine with its ID; brokers and tests use
/// other machines.
#[derive(Clone)]
pub(crate) struct Quorum {
    pub(crate) sim: Sim,
    pub(crate) named: Named,
    /// The results of coordinators that exited without being killed.
    ended: Rc<RefCell<BTreeMap<u32, Result<(), String>>>>,
    /// Number of entries between snapshots.
    pub(crate) snapshot_entries: u64,
}

pub(crate) fn address(id: u32) -> String {
    format!("10.0.0.{id}:9500")
}

pub(crate) fn machine(id: u32) -> NodeId {
    NodeId(u16::try_from(id).unwrap())
}

impl Quorum {
    /// Creates a quorum with no coordinator running yet.
    pub(crate) fn new(sim: &Sim, count: u32) -> Self {
        let members: Vec<String> = (1..=count).map(|id| format!("{id}@{}", address(id))).collect();
        let named = Named::parse(&members.join(",")).unwrap();
        Self { sim: sim.clone(), named, ended: Rc::default(), snapshot_entries: 20 }
    }

    pub(crate) fn config(&self, id: u32) -> CoordinatorConfig {
        let listen: SocketAddr = address(id).parse().unwrap();
        let mut config = CoordinatorConfig::new(id, "/data", listen, self.named.clone());
        config.snapshot_entries = self.snapshot_entries;
        config.balance_interval = Duration::from_secs(5);
        config.journal_bytes = 1 << 20;
        config.tuning.ring_file_bytes = 256 << 10;
        config.tuning.group_bytes = 32 << 10;
        config.tuning.chunk_bytes = 16 << 10;
        config
    }

    /// Starts a coordinator with the current contents of its disk.
    pub(crate) fn start(&self, id: u32) {
        self.start_with(self.config(id));
    }

    pub(crate) fn start_with(&self, config: CoordinatorConfig) {
        let (id, ended) = (config.id, Rc::clone(&self.ended));
        let world = self.sim.world(machine(id));
        ended.borrow_mut().remove(&id);
        world.clone().spawn(TaskClass::Serve, async move {
            let outcome = coordinator::serve(world, config, |_| {}).await;
            let outcome = outcome.map_err(|error: StartError| error.to_string());
            ended.borrow_mut().insert(id, outcome);
        });
    }

    pub(crate) fn start_all(&self, count: u32) {
        (1..=count).for_each(|id| self.start(id));
    }

    /// Kills the process. The page cache survives.
    pub(crate) fn kill(&self, id: u32) {
        self.sim.end_process(machine(id));
    }

    /// Cuts the power. Unsynced data may end up old, new or garbage.
    pub(crate) fn crash(&self, id: u32, seed: u64) {
        self.sim.cut_power(machine(id), seed);
    }

    /// Replaces the disk with an empty one.
    pub(crate) fn replace_disk(&self, id: u32, seed: u64) {
        self.sim.replace_disk(machine(id), seed);
    }

    /// Isolates a coordinator in both directions, or reconnects it.
    pub(crate) fn isolate(&self, id: u32, isolate: bool) {
        self.sim.isolate(machine(id), isolate);
    }

    /// The coordinator's result, if it has exited by itself.
    pub(crate) fn ended(&self, id: u32) -> Option<Result<(), String>> {
        self.ended.borrow().get(&id).cloned()
    }
}

/// Prints the coordinators' logs if `CORELOG_LOG` sets a filter.
fn show_logs() {
    if let Ok(filter) = std::env::var("CORELOG_LOG") {
        let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer();
        drop(subscriber.try_init());
    }
}

/// Virtual time limit for a scenario.
const SCENARIO_TIMEOUT: Duration = Duration::from_secs(200);

/// Runs a scenario on its own simulated machine.
pub(crate) fn run_scenario<R: Future>(
    seed: u64,
    scenario: impl FnOnce(Sim, World) -> R,
) -> R::Output {
    show_logs();
    let sim = Sim::new(seed);
    let result = sim.run(|world| {
        let scenario = scenario(sim.clone(), world.clone());
        async move { world.timeout(SCENARIO_TIMEOUT, scenario).await }
    });
    let result = result.unwrap_or_else(|stuck| panic!("seed {seed}: {stuck}"));
    result.unwrap_or_else(|_elapsed| panic!("seed {seed}: the scenario timed out"))
}
