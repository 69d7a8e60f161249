//! A cluster of coordinator and broker processes, each of which can be killed and restarted.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::broker::{Broker, BrokerKind, LaunchPlan, Role, signal};
use crate::layout::{self, Partition};
use crate::network::{Host, Network};
use crate::paths;
use crate::seeded::SeededRng;

/// Interval for polling metadata, since brokers do not push changes to clients.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Delay before retrying a preferred leader election, which fails while the replica briefly lags.
const ELECTION_RETRY_BACKOFF: Duration = Duration::from_secs(2);

/// A coordinator or broker of the cluster, which may currently be stopped.
#[derive(Debug)]
pub struct ClusterNode {
    /// The broker id or coordinator id.
    pub id: u16,
    pub plan: LaunchPlan,
    pub process: Option<Broker>,
    is_paused: bool,
    /// Whether the node is partitioned from some other nodes, in either direction.
    is_isolated: bool,
}

/// A one-way network link from the first host to the second.
pub type Link = (Host, Host);

/// The size and configuration of a cluster.
#[derive(Debug, Default)]
pub struct ClusterSpec {
    pub coordinators: u16,
    pub brokers: u16,
    /// Extra command-line arguments for each broker.
    pub arguments: Vec<String>,
    /// Cluster-wide defaults for Kafka broker configs.
    pub defaults: Vec<(&'static str, u32)>,
    /// A wrapper command for each process; see [`LaunchPlan::wrapper`].
    pub wrapper: Vec<String>,
    /// The binary that each node runs instead of the current build.
    pub program: Option<PathBuf>,
    /// The network on which each node gets its own host. If `None`, all nodes share the loopback
    /// interface.
    pub network: Option<Network>,
}

/// A running cluster. Dropping it kills all its processes.
#[derive(Debug)]
pub struct Cluster {
    pub coordinators: Vec<ClusterNode>,
    pub brokers: Vec<ClusterNode>,
    /// The parent of the nodes' data directories.
    pub dir: PathBuf,
    arguments: Vec<String>,
    wrapper: Vec<String>,
    /// Must be dropped last, because the processes run on its hosts.
    network: Option<Network>,
}

impl ClusterNode {
    /// Starts the node and waits until it is ready.
    ///
    /// # Errors
    /// See [`Broker::start`].
    pub fn start(&mut self) -> io::Result<()> {
        self.process = Some(Broker::start(&self.plan)?);
        Ok(())
    }

    /// Starts the node on files that may be corrupt. Returns the node's one-line error message if
    /// it declines to start.
    ///
    /// # Errors
    /// Fails if the node neither becomes ready nor exits with a regular startup error.
    pub fn try_start(&mut self) -> io::Result<Option<String>> {
        let mut process = Broker::launch(&self.plan)?;
        let Err(error) = process.await_ready(&self.plan) else {
            self.process = Some(process);
            return Ok(None);
        };
        let log = fs::read_to_string(&self.plan.log)?;
        let last = log.lines().last().unwrap_or_default();
        let is_startup_error = process.exit_status().is_some_and(|status| status.code() == Some(1))
            && last.starts_with("corelog: ");
        if is_startup_error { Ok(Some(last.into())) } else { Err(error) }
    }

    /// Starts a node that is expected to fail, and returns its error message.
    ///
    /// # Errors
    /// Fails if the node keeps running or exits without a regular startup error.
    pub fn startup_error(&self, limit: Duration) -> io::Result<String> {
        let mut process = Broker::launch(&self.plan)?;
        let status = process.wait(limit)?;
        let log = fs::read_to_string(&self.plan.log)?;
        let last = log.lines().last().unwrap_or_default();
        if status.code() == Some(1) && last.starts_with("corelog: ") {
            return Ok(last.to_owned());
        }
        Err(io::Error::other(format!("the node exited with {status}; last log line: {last}")))
    }

    /// Starts the node without waiting for readiness.
    ///
    /// # Errors
    /// See [`Broker::launch`].
    pub fn launch(&mut self) -> io::Result<()> {
        self.process = Some(Broker::launch(&self.plan)?);
        Ok(())
    }

    /// Kills the node with SIGKILL.
    ///
    /// # Errors
    /// Fails if the process cannot be signalled.
    pub fn kill(&mut self) -> io::Result<()> {
        self.is_paused = false;
        self.process.take().map_or(Ok(()), Broker::kill)
    }

    /// Sends SIGTERM and waits for the node to exit.
    ///
    /// # Errors
    /// Fails if the node does not exit in time or exits with an error.
    pub fn stop(&mut self) -> io::Result<()> {
        let Some(process) = self.process.take() else { return Ok(()) };
        let status = process.stop()?;
        if status.success() {
            Ok(())
        } else {
            Err(io::Error::other(format!("the node exited with {status}")))
        }
    }

    /// Pauses the node with SIGSTOP. Its connections stay open, but it does not respond.
    ///
    /// # Errors
    /// Fails if the node is not running.
    pub fn pause(&mut self) -> io::Result<()> {
        self.is_paused = true;
        self.signal("STOP")?;
        let pid = self.process.as_ref().map_or(0, Broker::pid);
        // On a busy machine, some threads keep running for a while after the signal.
        while !is_stopped(pid)? {
            thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    /// Resumes a paused node.
    ///
    /// # Errors
    /// Fails if the node is not running.
    pub fn resume(&mut self) -> io::Result<()> {
        self.is_paused = false;
        self.signal("CONT")
    }

    /// Sends the signal with the short name `name` to the node.
    ///
    /// # Errors
    /// Fails if the node is not running.
    pub fn signal(&self, name: &str) -> io::Result<()> {
        let process =
            self.process.as_ref().ok_or_else(|| io::Error::other("the node is not running"))?;
        signal(process.pid(), name)
    }

    /// Returns this coordinator's entry in the voter list, such as `2@host:port`.
    pub fn voter(&self) -> String {
        format!("{}@{}", self.id, native(&self.plan))
    }

    fn is_reachable(&self) -> bool {
        self.process.is_some() && !self.is_paused && !self.is_isolated
    }
}

/// Whether all threads of a process are stopped.
fn is_stopped(pid: u32) -> io::Result<bool> {
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let stat = fs::read_to_string(thread?.path().join("stat"))?;
        // The state follows the thread name, which may contain any character.
        let state = stat.rsplit_once(')').and_then(|(_, rest)| rest.trim_start().chars().next());
        if state != Some('T') {
            return Ok(false);
        }
    }
    Ok(true)
}

impl Cluster {
    /// Starts coordinators and brokers with data directories under `dir`, and waits until all are
    /// ready.
    ///
    /// # Errors
    /// Fails if a node does not start. The error includes the tail of its log.
    pub fn start(dir: &Path, mut shape: ClusterSpec, seeded: &mut SeededRng) -> io::Result<Self> {
        let mut plans = Vec::new();
        for id in 1..=shape.coordinators {
            let mut plan = LaunchPlan::new(
                BrokerKind::Corelog,
                &dir.join(format!("coordinator-{id}")),
                seeded,
            )?;
            if let Some(network) = &mut shape.network {
                plan.host = network.join()?;
            }
            plans.push(plan);
        }
        let numbered: Vec<String> = (1..)
            .zip(&plans)
            .map(|(id, plan): (u16, _)| format!("{id}@{}", native(plan)))
            .collect();
        let settings = dir.join("coordinators.toml");
        let defaults = shape.defaults.iter().map(|(name, value)| format!("\"{name}\" = {value}\n"));
        fs::write(&settings, format!("[defaults]\n{}", defaults.collect::<String>()))?;
        for (id, plan) in (1..).zip(&mut plans) {
            plan.role = Role::Coordinator { id, quorum: numbered.join(",") };
            plan.arguments = vec!["--config".into(), settings.to_string_lossy().into_owned()];
            plan.wrapper.clone_from(&shape.wrapper);
            plan.program.clone_from(&shape.program);
        }
        let mut cluster = Self {
            coordinators: (1..).zip(plans).map(|(id, plan)| ClusterNode::new(id, plan)).collect(),
            brokers: Vec::new(),
            dir: dir.to_path_buf(),
            arguments: shape.arguments,
            wrapper: shape.wrapper,
            network: shape.network,
        };
        // Coordinators need a quorum to become ready, so launch all of them before waiting.
        cluster.coordinators.iter_mut().try_for_each(ClusterNode::launch)?;
        cluster.await_all()?;
        for _ in 0..shape.brokers {
            let broker = cluster.add_broker(seeded)?;
            broker.plan.program.clone_from(&shape.program);
            broker.launch()?;
        }
        cluster.await_all()?;
        Ok(cluster)
    }

    /// Starts one standalone broker with an embedded coordinator. Also prepares two more
    /// coordinators and two more brokers, without starting them.
    ///
    /// # Errors
    /// See [`Cluster::start`].
    pub fn start_standalone(
        dir: &Path,
        arguments: Vec<String>,
        seeded: &mut SeededRng,
    ) -> io::Result<Self> {
        let mut first = LaunchPlan::new(BrokerKind::Corelog, &dir.join("broker-1"), seeded)?;
        let coordinator = first.host.at(paths::free_port(seeded)?).to_string();
        first.arguments = [&arguments[..], &["--coordinator".into(), coordinator.clone()]].concat();
        let mut cluster = Self {
            coordinators: Vec::new(),
            brokers: vec![ClusterNode::new(1, first)],
            dir: dir.to_path_buf(),
            arguments,
            wrapper: Vec::new(),
            network: None,
        };
        let mut quorum = format!("1@{coordinator}");
        for id in 2..=3 {
            let mut plan = LaunchPlan::new(
                BrokerKind::Corelog,
                &dir.join(format!("coordinator-{id}")),
                seeded,
            )?;
            quorum = format!("{quorum},{id}@{}", native(&plan));
            plan.role = Role::Coordinator { id, quorum: quorum.clone() };
            cluster.coordinators.push(ClusterNode::new(id, plan));
        }
        for _ in 2..=3 {
            cluster.add_broker(seeded)?;
        }
        cluster.brokers[0].start()?;
        Ok(cluster)
    }

    /// Adds a broker without starting it.
    ///
    /// # Errors
    /// Fails if no port is free.
    pub fn add_broker(&mut self, seeded: &mut SeededRng) -> io::Result<&mut ClusterNode> {
        let id = self.brokers.last().map_or(1, |last| last.id + 1);
        let mut plan =
            LaunchPlan::new(BrokerKind::Corelog, &self.dir.join(format!("broker-{id}")), seeded)?;
        if let Some(network) = &mut self.network {
            plan.host = network.join()?;
        }
        let coordinators: Vec<String> =
            self.coordinators.iter().map(|node| native(&node.plan)).collect();
        plan.role = Role::Broker { id, coordinators: coordinators.join(",") };
        plan.arguments.clone_from(&self.arguments);
        plan.wrapper.clone_from(&self.wrapper);
        let at = self.brokers.len();
        self.brokers.push(ClusterNode::new(id, plan));
        Ok(&mut self.brokers[at])
    }

    /// Returns whether network partitions can be injected.
    pub fn can_be_cut(&self) -> bool {
        self.network.is_some()
    }

    /// Drops all traffic on `links`; clients can still reach every node. Brokers in `isolated` are
    /// not queried for metadata until the links are [healed](Self::heal).
    ///
    /// # Errors
    /// Fails if the cluster has no [`Network`].
    pub fn cut(&mut self, links: &[Link], isolated: &[u16]) -> io::Result<()> {
        for (from, to) in links {
            from.silence(to)?;
        }
        for broker in self.brokers.iter_mut().filter(|broker| isolated.contains(&broker.id)) {
            broker.is_isolated = true;
        }
        Ok(())
    }

    /// Undoes [`Cluster::cut`].
    ///
    /// # Errors
    /// Fails if the links were not cut.
    pub fn heal(&mut self, links: &[Link]) -> io::Result<()> {
        for (from, to) in links {
            from.unsilence(to)?;
        }
        self.brokers.iter_mut().for_each(|broker| broker.is_isolated = false);
        Ok(())
    }

    /// Waits until every launched node is ready.
    ///
    /// # Errors
    /// See [`Broker::await_ready`].
    pub fn await_all(&mut self) -> io::Result<()> {
        for node in self.coordinators.iter_mut().chain(&mut self.brokers) {
            let plan = &node.plan;
            if let Some(process) = &mut node.process
                && process.ready_after.is_zero()
            {
                process.await_ready(plan)?;
            }
        }
        Ok(())
    }

    /// Returns the bootstrap addresses of all reachable brokers, separated by commas.
    pub fn bootstrap(&self) -> String {
        let addresses: Vec<String> =
            self.reachable_brokers().map(|it| it.plan.bootstrap()).collect();
        addresses.join(",")
    }

    fn reachable_brokers(&self) -> impl Iterator<Item = &ClusterNode> {
        self.brokers.iter().filter(|node| node.is_reachable())
    }

    /// Returns the partition metadata from the first reachable broker.
    ///
    /// # Errors
    /// Fails if no broker is reachable.
    pub fn layout(&self) -> io::Result<Vec<Partition>> {
        let first = self.reachable_brokers().next();
        let first = first.ok_or_else(|| io::Error::other("no broker is reachable"))?;
        layout::fetch(first.kafka())
    }

    /// Waits until the reachable brokers report the same number of partitions, at least one, and
    /// all partitions satisfy `wanted`.
    ///
    /// # Errors
    /// Fails after `limit`. The error describes what a broker reported instead.
    pub fn await_layout(
        &self,
        limit: Duration,
        wanted: impl Fn(&Partition) -> bool,
    ) -> io::Result<()> {
        let unwanted = |node: &ClusterNode, count: &mut _| match layout::fetch(node.kafka()) {
            // Only the broker that created a topic is sure to have its metadata.
            Ok(it) if it.is_empty() || *Option::get_or_insert(count, it.len()) != it.len() => {
                Some(format!("broker {} sees {} partitions", node.id, it.len()))
            }
            Ok(partitions) => {
                let found = partitions.iter().find(|it| !wanted(it))?;
                Some(format!("broker {} sees {found:?}", node.id))
            }
            Err(error) => Some(format!("broker {}: {error}", node.id)),
        };
        let deadline = Instant::now() + limit;
        loop {
            let mut count = None;
            match self.reachable_brokers().find_map(|node| unwanted(node, &mut count)) {
                None => return Ok(()),
                Some(what) if Instant::now() > deadline => {
                    return Err(io::Error::other(format!("after {limit:?} {what}")));
                }
                Some(_) => thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// Reassigns each partition to the replica list that `order` returns, and waits until the first
    /// replica is the leader.
    ///
    /// # Errors
    /// Fails after `limit`, or if `corelog cluster` fails.
    pub fn prefer(
        &self,
        limit: Duration,
        order: impl Fn(&Partition) -> Vec<i64>,
    ) -> io::Result<()> {
        self.await_layout(limit, |_| true)?;
        let partitions = self.layout()?;
        let moves: Vec<_> = partitions
            .iter()
            .map(|it| (it, order(it)))
            .filter(|(partition, replicas)| partition.replicas != *replicas)
            .map(|(it, replicas)| {
                json!({"topic": it.topic, "partition": it.index, "replicas": replicas})
            })
            .collect();
        if !moves.is_empty() {
            let plan = self.dir.join("order.json");
            fs::write(&plan, json!({"version": 1, "partitions": moves}).to_string())?;
            self.command(&["reassign", "--plan", &plan.to_string_lossy()])?;
        }
        let deadline = Instant::now() + limit;
        loop {
            self.command(&["elect"])?;
            let led = self.await_layout(ELECTION_RETRY_BACKOFF, |it| it.leader == it.replicas[0]);
            if led.is_ok() || Instant::now() > deadline {
                return led;
            }
        }
    }

    /// Runs `corelog cluster` and returns its stdout.
    ///
    /// # Errors
    /// Fails if the command fails. The error includes its stderr.
    pub fn command(&self, arguments: &[&str]) -> io::Result<String> {
        self.corelog(&[&["cluster"], arguments].concat())
    }

    /// Runs `corelog` against the brokers and returns its stdout.
    ///
    /// # Errors
    /// Fails if the command fails. The error includes its stderr.
    pub fn corelog(&self, arguments: &[&str]) -> io::Result<String> {
        let mut command = Command::new(paths::corelog()?);
        let output = command.args(arguments).args(["--bootstrap", &self.bootstrap()]).output()?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let printed = String::from_utf8_lossy(&output.stderr).into_owned();
        Err(io::Error::other(format!("corelog {}: {printed}", arguments.join(" "))))
    }
}

impl ClusterNode {
    fn new(id: u16, plan: LaunchPlan) -> Self {
        Self { id, plan, process: None, is_paused: false, is_isolated: false }
    }

    fn kafka(&self) -> SocketAddr {
        self.plan.host.at(self.plan.kafka)
    }
}

fn native(plan: &LaunchPlan) -> String {
    plan.host.at(plan.native).to_string()
}
