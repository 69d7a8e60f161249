//! Starts and stops the systems under comparison and manages their topics.

use std::fs;
use std::io::{self, BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use futures_lite::future::block_on;
use rdkafka::ClientConfig;
use rdkafka::admin::{
    AdminClient, AdminOptions, NewPartitions, NewTopic, TopicReplication, TopicResult,
};
use rdkafka::client::DefaultClientContext;
use rdkafka::metadata::MetadataTopic;
use serde::{Deserialize, Serialize};
use tests::broker::{Broker, BrokerKind, LaunchPlan};
use tests::seeded::SeededRng;
use tests::{paths, reference};

use crate::BenchError;
use crate::client::Target;
use crate::members::{self, Members, await_that};

/// A system under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum System {
    /// Corelog with default settings.
    Corelog,
    /// Apache Kafka. Some workloads set `flush.messages=1` on its topic.
    Kafka,
    /// The `floor` baseline server in durable mode.
    Floor,
    /// Corelog using epoll instead of `io_uring`.
    Epoll,
    /// An older Corelog binary, given by `BEFORE_BIN`.
    Before,
    /// The raw disk, written the way a broker would write one record at a time.
    Device,
}

impl System {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Corelog => "Corelog",
            Self::Kafka => "Kafka",
            Self::Floor => "floor",
            Self::Epoll => "epoll",
            Self::Before => "before",
            Self::Device => "device",
        }
    }

    /// Whether the system is available on this machine.
    pub(crate) fn is_available(self) -> bool {
        match self {
            Self::Before => std::env::var_os(BEFORE_BIN).is_some(),
            Self::Corelog | Self::Kafka | Self::Floor | Self::Epoll | Self::Device => true,
        }
    }
}

/// The environment variable that holds the path of the older binary.
const BEFORE_BIN: &str = "BEFORE_BIN";

/// Restores Kafka defaults that the tests' reference broker overrides, and shortens the delete
/// delay so that deleted topics are not unlinked during a later run.
const KAFKA_SETTINGS: &str = "log.segment.bytes=1073741824\nnum.network.threads=3\n\
    num.io.threads=8\nlog.segment.delete.delay.ms=500\nauto.create.topics.enable=false\n";

/// Timeout for admin requests.
const ADMIN: Duration = Duration::from_secs(120);

/// Partitions created per request. Kafka rejects requests that need more than 10,000 metadata
/// records, and the topic itself needs one.
const PARTITIONS_PER_REQUEST: i32 = 5_000;

/// A running system.
pub(crate) struct Running {
    pub(crate) system: System,
    process: Process,
    pub(crate) bootstrap: String,
}

enum Process {
    Broker(Broker),
    Cluster(Members),
    /// A process that the test harness does not manage.
    Other(OtherProcess),
    /// The system needs no process.
    Nothing,
}

/// A child process that is killed on drop.
struct OtherProcess(Child);

/// The working directory for benchmark data.
pub(crate) fn scratch() -> PathBuf {
    paths::target().join("side-by-side")
}

/// Builds the launch plan for a broker in the directory `name`, which is emptied first.
pub(crate) fn plan(
    system: System,
    name: &str,
    cpu: Option<usize>,
) -> Result<LaunchPlan, BenchError> {
    let dir = scratch().join(name);
    if dir.exists() {
        fs::remove_dir_all(&dir)?;
    }
    fs::create_dir_all(scratch())?;
    let mut seeded = SeededRng::new(u64::from(std::process::id()) * 2_654_435_761);
    let kind = if system == System::Kafka { BrokerKind::Kafka } else { BrokerKind::Corelog };
    let mut plan = LaunchPlan::new(kind, &dir, &mut seeded)?;
    make_stock(&mut plan);
    if system == System::Epoll {
        plan.environment.push(("CORELOG_IO".into(), "epoll".into()));
    }
    if system == System::Before {
        plan.program = std::env::var_os(BEFORE_BIN).map(PathBuf::from);
    }
    if let Some(cpu) = cpu {
        plan.wrapper.extend(["taskset", "-c", &cpu.to_string()].map(Into::into));
    }
    Ok(plan)
}

/// Configures a broker with its default production settings.
pub(crate) fn make_stock(plan: &mut LaunchPlan) {
    plan.settings = KAFKA_SETTINGS.into();
    plan.java = reference::STOCK_JVM.iter().map(ToString::to_string).collect();
    plan.wrapper = kill_with_parent();
}

/// A command prefix that kills the child when this process dies, so that an interrupted comparison
/// leaves no processes behind.
pub(crate) fn kill_with_parent() -> Vec<String> {
    ["setpriv", "--pdeathsig", "KILL"].map(Into::into).to_vec()
}

impl Running {
    /// Starts a three-broker cluster in empty directories.
    pub(crate) fn cluster(system: System) -> Result<Self, BenchError> {
        let members = Members::start(system)?;
        let bootstrap = members.bootstrap();
        let running = Self { system, process: Process::Cluster(members), bootstrap };
        await_that("three brokers", || {
            let seen = running.admin()?.inner().fetch_metadata(None, ADMIN)?;
            Ok(seen.brokers().len() == usize::from(members::COUNT))
        })?;
        Ok(running)
    }

    /// Starts a system in an empty directory.
    pub(crate) fn start(system: System, cpu: Option<usize>) -> Result<Self, BenchError> {
        match system {
            System::Floor => return floor(cpu),
            System::Device => {
                let process = Process::Nothing;
                return Ok(Self { system, process, bootstrap: String::new() });
            }
            System::Corelog | System::Kafka | System::Epoll | System::Before => {}
        }
        let plan = plan(system, system.name(), cpu)?;
        Self::over(system, &plan)
    }

    /// Starts a broker on the existing contents of its directory.
    pub(crate) fn over(system: System, plan: &LaunchPlan) -> Result<Self, BenchError> {
        let broker = Broker::start(plan)?;
        Ok(Self { system, process: Process::Broker(broker), bootstrap: plan.bootstrap() })
    }

    /// The IDs of the system's processes.
    pub(crate) fn pids(&self) -> Vec<u32> {
        match &self.process {
            Process::Broker(broker) => vec![broker.pid()],
            Process::Cluster(members) => members.pids(),
            Process::Other(process) => vec![process.0.id()],
            Process::Nothing => Vec::new(),
        }
    }

    /// Creates a topic and waits until all its partitions have leaders.
    pub(crate) fn create(
        &self,
        topic: &str,
        partitions: i32,
        flush: bool,
    ) -> Result<(), BenchError> {
        match self.system {
            System::Floor | System::Device => return Ok(()),
            System::Corelog | System::Kafka | System::Epoll | System::Before => {}
        }
        let is_cluster = matches!(self.process, Process::Cluster(_));
        let replicas = if is_cluster { i32::from(members::COUNT) } else { 1 };
        let first = partitions.min(PARTITIONS_PER_REQUEST);
        let mut new = NewTopic::new(topic, first, TopicReplication::Fixed(replicas));
        if is_cluster {
            new = new.set("min.insync.replicas", "2");
        }
        // Corelog always syncs before acknowledging.
        if flush && self.system == System::Kafka {
            new = new.set("flush.messages", "1");
        }
        let admin = self.admin()?;
        done("created", block_on(admin.create_topics([&new], &admin_options()))?)?;
        let wanted = usize::try_from(partitions).unwrap_or(0);
        if first < partitions {
            let more = NewPartitions::new(topic, wanted);
            done("enlarged", block_on(admin.create_partitions([&more], &admin_options()))?)?;
        }
        // The metadata may reach a broker long after the controller has responded.
        await_that("every partition of a new topic has a leader", || {
            let seen = admin.inner().fetch_metadata(Some(topic), ADMIN)?;
            let partitions = seen.topics().first().map_or(&[][..], MetadataTopic::partitions);
            Ok(partitions.iter().filter(|partition| partition.leader() >= 0).count() == wanted)
        })
    }

    /// Deletes a topic.
    pub(crate) fn delete(&self, topic: &str) -> Result<(), BenchError> {
        match self.system {
            System::Floor | System::Device => return Ok(()),
            System::Corelog | System::Kafka | System::Epoll | System::Before => {}
        }
        let admin = self.admin()?;
        done("deleted", block_on(admin.delete_topics(&[topic], &admin_options()))?)?;
        if !matches!(self.system, System::Kafka) {
            // Corelog would keep the records during later runs. The command fails if it has not.
            let purge = ["topic", "purge", topic, "--bootstrap", &self.bootstrap];
            Command::new(paths::corelog()?).args(purge).output()?;
        }
        Ok(())
    }

    /// The client-side description of a topic.
    pub(crate) fn target(&self, topic: &str, partitions: i32) -> Target {
        Target { bootstrap: self.bootstrap.clone(), topic: topic.to_owned(), partitions }
    }

    fn admin(&self) -> Result<AdminClient<DefaultClientContext>, BenchError> {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &self.bootstrap).set("broker.address.family", "v4");
        Ok(config.create()?)
    }

    /// The leader of the topic's first partition.
    pub(crate) fn leader(&self, topic: &str) -> Result<i32, BenchError> {
        Ok(self.first_partition(topic)?.0)
    }

    /// Waits until all replicas of the topic's first partition are in the ISR.
    pub(crate) fn await_in_sync(&self, topic: &str) -> Result<(), BenchError> {
        await_that("all replicas in sync", || {
            Ok(self.first_partition(topic)?.1 == usize::from(members::COUNT))
        })
    }

    /// The leader and ISR size of the topic's first partition.
    fn first_partition(&self, topic: &str) -> Result<(i32, usize), BenchError> {
        let seen = self.admin()?.inner().fetch_metadata(Some(topic), ADMIN)?;
        let first = seen.topics().first().and_then(|topic| topic.partitions().first());
        Ok(first.map_or((-1, 0), |partition| (partition.leader(), partition.isr().len())))
    }

    /// Kills one broker of a cluster with SIGKILL.
    pub(crate) fn kill_member(&mut self, id: i32) -> Result<(), BenchError> {
        match &mut self.process {
            Process::Cluster(members) => members.kill(id),
            Process::Broker(_) | Process::Other(_) | Process::Nothing => Err(not_a_cluster()),
        }
    }

    /// Restarts one broker of a cluster.
    pub(crate) fn restart_member(&mut self, id: i32) -> Result<(), BenchError> {
        match &mut self.process {
            Process::Cluster(members) => members.restart(id),
            Process::Broker(_) | Process::Other(_) | Process::Nothing => Err(not_a_cluster()),
        }
    }

    /// Kills the broker with SIGKILL.
    pub(crate) fn kill(self) -> Result<(), BenchError> {
        if let Process::Broker(broker) = self.process {
            broker.kill()?;
        }
        Ok(())
    }
}

/// Converts the result of a single-topic admin request into an error if it failed.
fn done(what: &str, results: Vec<TopicResult>) -> Result<(), BenchError> {
    match results.into_iter().next() {
        Some(Ok(_)) => Ok(()),
        other => Err(BenchError::Client(format!("the topic was not {what}: {other:?}"))),
    }
}

fn not_a_cluster() -> BenchError {
    BenchError::Plan("the system is not a cluster".into())
}

fn admin_options() -> AdminOptions {
    AdminOptions::new().request_timeout(Some(ADMIN)).operation_timeout(Some(ADMIN))
}

fn floor(cpu: Option<usize>) -> Result<Running, BenchError> {
    fs::create_dir_all(scratch())?;
    let program = std::env::var_os("FLOOR_BIN")
        .map_or_else(|| paths::target().join("release/floor"), PathBuf::from);
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]).arg(program);
    command.arg("--durable").arg("--file").arg(scratch().join("floor.dat"));
    // The maximum needed by any workload that includes the floor server.
    command.args(["--partitions", "100"]);
    if let Some(cpu) = cpu {
        command.args(["--cpu", &cpu.to_string()]);
    }
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let output = child.stdout.take().ok_or_else(|| io::Error::other("no output"))?;
    let mut line = String::new();
    BufReader::new(output).read_line(&mut line)?;
    let Some(addr) = line.trim().strip_prefix("ready: ") else {
        return Err(BenchError::Client("the floor program did not start".into()));
    };
    let bootstrap = addr.to_owned();
    Ok(Running { system: System::Floor, process: Process::Other(OtherProcess(child)), bootstrap })
}

impl Drop for OtherProcess {
    fn drop(&mut self) {
        if self.0.kill().is_ok() {
            let _ended = self.0.wait();
        }
    }
}
