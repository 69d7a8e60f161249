//! Starts, stops and kills a broker as a child process.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use crate::network::Host;
use crate::paths;
use crate::reference;
use crate::seeded::SeededRng;

/// Maximum time for a broker to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum time for a broker to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval between readiness probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// Which broker a test runs against.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrokerKind {
    /// Corelog, run as `corelog dev`.
    Corelog,
    /// Apache Kafka with default settings, which acknowledges writes before they reach the disk.
    Kafka,
    /// Apache Kafka configured to flush every message.
    KafkaFlushing,
}

impl BrokerKind {
    /// Parses a broker name given on the command line or in `BROKER`.
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "corelog" => Some(Self::Corelog),
            "kafka" => Some(Self::Kafka),
            "kafka-flushing" => Some(Self::KafkaFlushing),
            _ => None,
        }
    }
}

/// The role in which a Corelog process runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// A standalone broker: `corelog dev`.
    Standalone,
    /// A broker in a cluster.
    Broker { id: u16, coordinators: String },
    /// A coordinator (Raft node), which listens on the native port.
    Coordinator { id: u16, quorum: String },
}

/// Everything needed to start a broker, and to restart it with the same configuration.
#[derive(Debug, Clone)]
pub struct LaunchPlan {
    pub kind: BrokerKind,
    /// The process's role. Ignored for Apache Kafka.
    pub role: Role,
    /// The data directory.
    pub dir: PathBuf,
    /// The file to which stderr is appended.
    pub log: PathBuf,
    /// The host on which the process runs.
    pub host: Host,
    /// The Kafka listener's port on that host.
    pub kafka: u16,
    pub native: u16,
    pub admin: u16,
    /// Extra command-line arguments for `corelog`.
    pub arguments: Vec<String>,
    /// Extra lines for Apache Kafka's properties file. They override the harness defaults.
    pub settings: String,
    /// JVM options for Apache Kafka. The default favors a small heap and fast startup.
    pub java: Vec<String>,
    /// A wrapper command such as `taskset -c 1`. It must `exec` the broker.
    pub wrapper: Vec<String>,
    pub environment: Vec<(String, String)>,
    /// The binary to run instead of the one that cargo builds.
    pub program: Option<PathBuf>,
}

impl LaunchPlan {
    /// Creates a plan with data directory `dir` and currently free ports.
    ///
    /// # Errors
    /// Fails if no free port is found.
    pub fn new(kind: BrokerKind, dir: &Path, seeded: &mut SeededRng) -> io::Result<Self> {
        let log = dir.with_extension("log");
        Ok(Self {
            kind,
            role: Role::Standalone,
            dir: dir.to_path_buf(),
            log,
            host: Host::local(),
            kafka: paths::free_port(seeded)?,
            native: paths::free_port(seeded)?,
            admin: paths::free_port(seeded)?,
            arguments: Vec::new(),
            settings: String::new(),
            java: reference::SMALL_JVM.iter().map(ToString::to_string).collect(),
            wrapper: Vec::new(),
            environment: Vec::new(),
            program: None,
        })
    }

    /// Returns the bootstrap address for Kafka clients.
    pub fn bootstrap(&self) -> String {
        self.host.at(self.kafka).to_string()
    }

    /// Returns a metric of the running broker, summed over its shards.
    ///
    /// # Errors
    /// Fails if the broker does not respond or does not export the metric.
    pub fn metric(&self, name: &str) -> io::Result<f64> {
        Ok(self.metric_by_shard(name)?.iter().sum())
    }

    /// Returns a metric's value for each shard of the running broker.
    ///
    /// # Errors
    /// See [`LaunchPlan::metric`].
    pub fn metric_by_shard(&self, name: &str) -> io::Result<Vec<f64>> {
        let page = self.get("/metrics")?;
        let is_sample = |rest: &str| rest.starts_with(['{', ' ']);
        let lines = page.lines().filter(|line| line.strip_prefix(name).is_some_and(is_sample));
        let values = lines.map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        let values: Option<Vec<f64>> = values.collect();
        let values = values.filter(|values| !values.is_empty());
        values.ok_or_else(|| io::Error::other(format!("there is no metric {name}")))
    }

    /// Sends an HTTP GET to the admin port and returns the whole response, including the status
    /// line.
    ///
    /// # Errors
    /// Fails if the broker does not respond.
    pub fn get(&self, path: &str) -> io::Result<String> {
        let mut stream = TcpStream::connect(self.host.at(self.admin))?;
        stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    }

    /// Waits until the readiness probe equals `is_ready`. While a broker is ready, other nodes of
    /// its cluster can be stopped safely.
    ///
    /// # Errors
    /// Fails if the probe does not reach that state within `limit`.
    pub fn await_readiness(&self, is_ready: bool, limit: Duration) -> io::Result<()> {
        let deadline = Instant::now() + limit;
        let wanted = if is_ready { "HTTP/1.1 200 " } else { "HTTP/1.1 503 " };
        loop {
            let response = self.get("/health/ready")?;
            if response.starts_with(wanted) {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(io::Error::other(format!(
                    "after {limit:?} the readiness probe still returns {response}"
                )));
            }
            // There is no notification for readiness, so poll.
            thread::sleep(PROBE_INTERVAL);
        }
    }

    /// Builds the broker's command, without I/O redirection.
    ///
    /// # Errors
    /// Fails if the binary cannot be built or its configuration cannot be prepared.
    pub fn command(&self) -> io::Result<Command> {
        let mut command = match self.kind {
            BrokerKind::Corelog => self.corelog()?,
            BrokerKind::Kafka | BrokerKind::KafkaFlushing => reference::command(self)?,
        };
        let under = [self.host.enter(), self.wrapper.clone()].concat();
        if let [first, more @ ..] = under.as_slice() {
            let mut under = Command::new(first);
            under.args(more).arg(command.get_program()).args(command.get_args());
            command = under;
        }
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        Ok(command)
    }

    fn corelog(&self) -> io::Result<Command> {
        let program = match &self.program {
            Some(file) => file.clone(),
            None => paths::corelog()?,
        };
        let mut command = Command::new(program);
        match &self.role {
            Role::Standalone => command.arg("dev"),
            Role::Broker { id, coordinators } => {
                command.args(["broker", "--id", &id.to_string(), "--coordinators", coordinators])
            }
            Role::Coordinator { id, quorum } => {
                let listen = self.host.at(self.native).to_string();
                command.args(["coordinator", "--id", &id.to_string(), "--quorum", quorum]);
                command.args(["--listen", &listen]).arg("--dir").arg(&self.dir);
                command.args(&self.arguments);
                return Ok(command);
            }
        };
        command.arg("--dir").arg(&self.dir);
        for (flag, port) in
            [("--kafka", self.kafka), ("--native", self.native), ("--admin", self.admin)]
        {
            command.arg(flag).arg(self.host.at(port).to_string());
        }
        command.args(&self.arguments);
        Ok(command)
    }
}

/// A running broker process, killed on drop.
#[derive(Debug)]
pub struct Broker {
    child: Child,
    lines: Receiver<String>,
    started: Instant,
    /// Time from process start until the broker reported that it was ready.
    pub ready_after: Duration,
}

impl Broker {
    /// Starts the broker and waits until it is ready.
    ///
    /// # Errors
    /// Fails if the broker exits or is not ready in time. The error includes the tail of its log.
    pub fn start(plan: &LaunchPlan) -> io::Result<Self> {
        let mut broker = Self::launch(plan)?;
        broker.await_ready(plan)?;
        Ok(broker)
    }

    /// Starts the process without waiting for readiness.
    ///
    /// # Errors
    /// Fails if the process cannot be spawned.
    pub fn launch(plan: &LaunchPlan) -> io::Result<Self> {
        let log = File::options().create(true).append(true).open(&plan.log)?;
        if plan.program.is_some() {
            // Coordinators of older releases do not retry binding a port that a killed process
            // still holds.
            let deadline = Instant::now() + STOP_TIMEOUT;
            let is_in_use = |error: io::Error| error.kind() == io::ErrorKind::AddrInUse;
            while TcpListener::bind(plan.host.at(plan.native)).is_err_and(is_in_use)
                && Instant::now() < deadline
            {
                thread::sleep(Duration::from_millis(10));
            }
        }
        let mut command = plan.command()?;
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log);
        let started = Instant::now();
        let mut child = command.spawn()?;
        let (sender, lines) = channel();
        if let Some(output) = child.stdout.take() {
            thread::spawn(move || {
                for line in BufReader::new(output).lines().map_while(Result::ok) {
                    if sender.send(line).is_err() {
                        break;
                    }
                }
            });
        }
        Ok(Self { child, lines, started, ready_after: Duration::ZERO })
    }

    /// Waits until the broker reports that it is ready.
    ///
    /// # Errors
    /// See [`Broker::start`].
    pub fn await_ready(&mut self, plan: &LaunchPlan) -> io::Result<()> {
        if plan.kind == BrokerKind::Corelog {
            self.await_ready_line(plan)?;
        } else {
            reference::await_serving(plan, READY_TIMEOUT)?;
        }
        self.ready_after = self.started.elapsed();
        // Tests read the lines of the start right away, such as the address of a service.
        self.await_log_writer();
        Ok(())
    }

    /// Waits until the thread that writes the log is idle, and so has written every line so far.
    pub fn await_log_writer(&self) {
        let is_busy = |task: std::fs::DirEntry| {
            let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
            stat.contains("(log) R") || stat.contains("(log) D")
        };
        let (tasks, deadline) =
            (format!("/proc/{}/task", self.pid()), Instant::now() + STOP_TIMEOUT);
        while std::fs::read_dir(&tasks).is_ok_and(|tasks| tasks.flatten().any(is_busy))
            && Instant::now() < deadline
        {
            thread::sleep(Duration::from_millis(1));
        }
    }

    fn await_ready_line(&mut self, plan: &LaunchPlan) -> io::Result<()> {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.lines.recv_timeout(left) {
                Ok(line) if line.starts_with("ready") => return Ok(()),
                Ok(_) => {}
                Err(RecvTimeoutError::Timeout) => {
                    return Err(error_with_log_tail("the broker was not ready in time", plan));
                }
                Err(RecvTimeoutError::Disconnected) => {
                    let status = self.child.wait()?;
                    return Err(error_with_log_tail(
                        &format!("the broker ended with {status}"),
                        plan,
                    ));
                }
            }
        }
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends SIGKILL and waits for the process to exit.
    ///
    /// # Errors
    /// Fails if the process cannot be signalled or awaited.
    pub fn kill(mut self) -> io::Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Errors
    /// Fails if the process does not exit in time.
    pub fn stop(mut self) -> io::Result<ExitStatus> {
        signal(self.pid(), "TERM")?;
        self.wait(STOP_TIMEOUT)
    }

    /// Waits for the process to exit on its own.
    ///
    /// # Errors
    /// Fails if the process does not exit within `limit`.
    pub fn wait(&mut self, limit: Duration) -> io::Result<ExitStatus> {
        let deadline = Instant::now() + limit;
        // The process's stdout closes when it exits, so wait for that.
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.lines.recv_timeout(left) {
                Ok(_) => {}
                Err(RecvTimeoutError::Disconnected) => return self.child.wait(),
                Err(RecvTimeoutError::Timeout) => {
                    return Err(io::Error::other(format!("still running after {limit:?}")));
                }
            }
        }
    }

    /// Returns the exit status, or `None` if the process is still running.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Whether the process still runs.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        if self.is_running() && self.child.kill().is_ok() {
            let _ended = self.child.wait();
        }
    }
}

/// Sends the signal with the short name `name` (such as `TERM`) to a process.
///
/// # Errors
/// Fails if the process does not exist.
pub fn signal(pid: u32, name: &str) -> io::Result<()> {
    let status = Command::new("kill").arg(format!("-{name}")).arg(pid.to_string()).status()?;
    if status.success() { Ok(()) } else { Err(io::Error::other(format!("kill -{name} {pid}"))) }
}

/// Builds an error that includes the last lines of the broker's log.
fn error_with_log_tail(what: &str, plan: &LaunchPlan) -> io::Error {
    let log = std::fs::read_to_string(&plan.log).unwrap_or_default();
    let lines: Vec<&str> = log.lines().collect();
    let tail = lines[lines.len().saturating_sub(20)..].join("\n");
    io::Error::other(format!("{what}; end of its log:\n{tail}"))
}
