//! A per-test broker with its directory, log and memory usage, and the checks that end every test.

use std::fs;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tests::broker::{Broker, BrokerKind, LaunchPlan};
use tests::cluster::{Cluster, ClusterSpec};
use tests::paths;
use tests::seeded::SeededRng;
use tests::wire::Wire;

/// Maximum growth of the broker's resident memory under any attack, in bytes.
pub(crate) const GROWTH_MAX: u64 = 64 << 20;

/// Maximum time to wait for a log message.
const LOG_TIMEOUT: Duration = Duration::from_secs(20);

/// A broker process with its launch plan and scratch directory.
pub(crate) struct Fixture {
    pub(crate) plan: LaunchPlan,
    pub(crate) dir: PathBuf,
    broker: Option<Broker>,
}

/// Returns the broker kind selected by `BROKER`.
pub(crate) fn kind() -> BrokerKind {
    let name = std::env::var("BROKER").unwrap_or_else(|_unset| "corelog".into());
    BrokerKind::from_name(&name).expect("BROKER names a broker")
}

/// Returns whether the tests run against Apache Kafka, in which case Corelog-specific tests are
/// skipped.
pub(crate) fn is_apache_kafka() -> bool {
    kind() != BrokerKind::Corelog
}

/// Tests run concurrently, so each one's port search has a seed of its own.
pub(crate) fn port_rng(name: &str) -> SeededRng {
    let name_hash = name.bytes().fold(0_u64, |sum, byte| sum.wrapping_mul(31) ^ u64::from(byte));
    SeededRng::new(u64::from(std::process::id()) << 32 ^ name_hash)
}

impl Fixture {
    /// Starts a broker with two shards and otherwise default settings.
    pub(crate) fn start(name: &str) -> Self {
        Self::start_with(name, "")
    }

    /// Starts a broker with the given configuration file contents.
    pub(crate) fn start_with(name: &str, config: &str) -> Self {
        let mut fixture = Self::prepare(name, config);
        fixture.launch();
        fixture
    }

    /// Sets up the directory and configuration without starting the broker.
    pub(crate) fn prepare(name: &str, config: &str) -> Self {
        let dir = paths::scratch(name).expect("scratch space");
        let mut seeded = port_rng(name);
        let mut plan =
            LaunchPlan::new(kind(), &dir.join("broker"), &mut seeded).expect("free ports");
        if plan.kind == BrokerKind::Corelog {
            plan.arguments = vec!["--shards".into(), "2".into(), "--memory".into(), "64MiB".into()];
        }
        if !config.is_empty() {
            let file = dir.join("corelog.toml");
            fs::write(&file, config).expect("a writable file");
            plan.arguments.extend(["--config".into(), file.to_string_lossy().into_owned()]);
        }
        Self { plan, dir, broker: None }
    }

    /// Starts or restarts the broker.
    pub(crate) fn launch(&mut self) {
        self.broker = Some(Broker::start(&self.plan).expect("a broker that starts"));
    }

    /// Kills the broker with SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.broker.take().expect("a running broker").kill().expect("a broker that can be killed");
    }

    pub(crate) fn broker(&mut self) -> &mut Broker {
        self.broker.as_mut().expect("a running broker")
    }

    /// Opens a connection to the Kafka listener.
    pub(crate) fn connect(&self) -> Wire {
        Wire::connect(self.plan.kafka).expect("a broker that accepts")
    }

    /// Creates a topic with one partition and returns the connection.
    pub(crate) fn topic(&self, name: &str, settings: &[(&str, &str)]) -> Wire {
        let mut wire = self.connect();
        assert_eq!(wire.create_topic(name, 1, settings).expect("a response"), 0, "create {name}");
        wire
    }

    /// Returns the broker's resident memory in bytes.
    pub(crate) fn resident(&mut self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.broker().pid()));
        let status = status.expect("a running broker");
        let line = status.lines().find(|line| line.starts_with("VmRSS:")).expect("a size");
        let kib: u64 = line.split_whitespace().nth(1).expect("a number").parse().expect("a number");
        kib << 10
    }

    /// Returns the broker's log so far.
    pub(crate) fn log(&self) -> String {
        self.broker.iter().for_each(Broker::await_log_writer);
        fs::read_to_string(&self.plan.log).unwrap_or_default()
    }

    /// Waits until the log contains `hint`, ignoring case. Log lines may be written with a delay.
    pub(crate) fn await_log(&self, hint: &str) {
        let deadline = Instant::now() + LOG_TIMEOUT;
        while !self.log().to_lowercase().contains(&hint.to_lowercase()) {
            assert!(Instant::now() < deadline, "nothing about {hint} in:\n{}", self.log());
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// Asserts that the broker still serves requests, never panicked, and stops cleanly.
    pub(crate) fn finish(mut self) {
        self.connect().ping().expect("a broker that still serves");
        let broker = self.broker.take().expect("a running broker");
        let status = broker.stop().expect("a broker that stops");
        self.clean_up();
        if self.plan.kind == BrokerKind::Corelog {
            assert!(status.success(), "it stopped with {status}:\n{}", self.log());
        }
    }

    /// Like [`Fixture::finish`], for a test whose broker is no longer running.
    pub(crate) fn clean_up(&mut self) {
        let log = self.log();
        assert!(!log.contains("panicked"), "it panicked:\n{log}");
        fs::remove_dir_all(&self.dir).expect("a directory of our own");
    }
}

/// Milliseconds since 1970.
pub(crate) fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock after 1970");
    i64::try_from(since.as_millis()).expect("a clock before the year 292 million")
}

/// Starts one coordinator and `brokers` small brokers with this configuration. Returns `None` when
/// testing Apache Kafka.
pub(crate) fn start_cluster(name: &str, brokers: u8, config: &str) -> Option<Cluster> {
    if is_apache_kafka() {
        return None;
    }
    let dir = paths::scratch(name).unwrap();
    let file = dir.join("broker.toml");
    fs::write(&file, config).unwrap();
    let mut seeded = port_rng(name);
    let arguments = ["--shards", "1", "--memory", "64MiB", "--config", &file.to_string_lossy()];
    let arguments = arguments.map(str::to_owned).to_vec();
    let shape = ClusterSpec {
        coordinators: 1,
        brokers: brokers.into(),
        arguments,
        ..ClusterSpec::default()
    };
    Some(Cluster::start(&dir, shape, &mut seeded).unwrap())
}

/// Asserts that all nodes stop cleanly, then removes the cluster's directory.
pub(crate) fn end_cluster(mut cluster: Cluster) {
    for member in cluster.brokers.iter_mut().rev().chain(&mut cluster.coordinators) {
        member.stop().unwrap();
    }
    fs::remove_dir_all(&cluster.dir).unwrap();
}
