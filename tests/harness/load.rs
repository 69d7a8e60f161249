//! Runs the client programs that produce and consume while brokers fail, and collects their
//! history.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::history::{self, Entry};
use crate::paths;

/// Maximum time for producers to flush their in-flight records, and for the drain to read
/// everything.
const FINISH_TIMEOUT: Duration = Duration::from_secs(180);

/// Describes a workload: its topics, producers and consumers.
#[derive(Debug, Clone, Serialize)]
pub struct LoadSpec {
    pub bootstrap: String,
    history: PathBuf,
    pub topics: Vec<Topic>,
    pub writers: Vec<Writer>,
    /// Number of consumers that read all partitions from the start during the run.
    pub readers: usize,
    /// The clients' request timeout in milliseconds; 0 keeps their defaults (20 to 60 s).
    pub request_timeout_ms: u32,
}

/// A topic of the workload, created if it does not exist.
#[derive(Debug, Clone, Serialize)]
pub struct Topic {
    pub name: String,
    pub partitions: u32,
    pub replicas: u32,
    /// `min.insync.replicas`.
    pub in_sync_min: u32,
    /// `segment.bytes`; 0 keeps the broker default.
    pub segment_bytes: u32,
}

/// One producer of the workload.
#[derive(Debug, Clone, Serialize)]
pub struct Writer {
    pub name: String,
    /// `franz-go` or `confluent-kafka`.
    pub client: &'static str,
    /// Forms the upper bits of this producer's values.
    pub id: u64,
    pub idempotent: bool,
    /// `all` or `1`.
    pub acks: &'static str,
    pub topics: Vec<String>,
    /// Records per second.
    pub rate: u32,
    /// Maximum payload size in bytes.
    pub size: u32,
    pub codec: &'static str,
}

impl LoadSpec {
    /// A workload with every kind of producer, on a few shared partitions and on a topic with many
    /// partitions.
    pub fn mixed(bootstrap: String, dir: &Path) -> Self {
        let topics = [("shared", 4), ("single", 1), ("many", 24)];
        let topics = topics.map(|(name, partitions)| Topic {
            name: name.into(),
            partitions,
            replicas: 1,
            in_sync_min: 1,
            segment_bytes: 0,
        });
        let kinds = [
            ("franz-go", true, "all", "none", vec!["shared", "single"]),
            ("franz-go", true, "all", "lz4", vec!["shared", "many"]),
            ("franz-go", false, "all", "none", vec!["shared", "single"]),
            ("franz-go", false, "1", "snappy", vec!["shared", "many"]),
            ("confluent-kafka", true, "all", "none", vec!["shared", "many"]),
            ("confluent-kafka", false, "1", "zstd", vec!["shared", "single"]),
        ];
        let writers = (0..).zip(kinds).map(|(id, (client, idempotent, acks, codec, topics))| {
            let kind = if idempotent { "idempotent" } else { "plain" };
            Writer {
                name: format!("{id}-{client}-{kind}-acks-{acks}"),
                client,
                id,
                idempotent,
                acks,
                topics: topics.into_iter().map(Into::into).collect(),
                rate: if client == "franz-go" { 400 } else { 200 },
                size: 600,
                codec,
            }
        });
        let history = dir.join("history.jsonl");
        let (topics, writers) = (topics.into(), writers.collect());
        Self { bootstrap, history, topics, writers, readers: 1, request_timeout_ms: 0 }
    }

    /// Returns a workload without producers or live consumers. Only the drain runs, and writes its
    /// history to `dir`.
    #[must_use]
    pub fn only_read(&self, dir: &Path) -> Self {
        let history = dir.join("history.jsonl");
        Self { history, writers: Vec::new(), readers: 0, ..self.clone() }
    }

    /// Sets the maximum payload size and the segment size, both in bytes.
    #[must_use]
    pub fn sized(mut self, size: u32, segment_bytes: u32) -> Self {
        self.writers.iter_mut().for_each(|writer| writer.size = size);
        self.topics.iter_mut().for_each(|topic| topic.segment_bytes = segment_bytes);
        self
    }

    /// Sets the replication factor and `min.insync.replicas` of all topics.
    #[must_use]
    pub fn replicated(mut self, replicas: u32, in_sync_min: u32) -> Self {
        for topic in &mut self.topics {
            (topic.replicas, topic.in_sync_min) = (replicas, in_sync_min);
        }
        self
    }

    /// Keeps only the producers with `acks=all`, whose records must survive a power cut.
    #[must_use]
    pub fn acks_all(mut self) -> Self {
        self.writers.retain(|writer| writer.acks == "all");
        self
    }
}

/// An event reported by one of the load programs.
enum LoadEvent {
    Acknowledged(usize, u64),
    Everywhere(usize),
    Created,
    Stopped,
    Drained,
    Ended(usize),
}

struct Program {
    child: Child,
    input: ChildStdin,
}

/// A running workload. Dropping it kills the client programs.
pub struct Load {
    spec: LoadSpec,
    programs: Vec<Program>,
    events: Receiver<LoadEvent>,
    acknowledged: Vec<u64>,
    others: PathBuf,
}

impl Load {
    /// Starts the client programs and creates the topics. The broker must be ready.
    ///
    /// # Errors
    /// Fails if a program cannot be started or the topics are not created.
    pub fn start(spec: LoadSpec, dir: &Path) -> io::Result<Self> {
        let file = dir.join("load.json");
        fs::write(&file, serde_json::to_vec(&spec)?)?;
        let others = dir.join("history-librdkafka.jsonl");
        let (sender, events) = channel();
        let mut go = Command::new(paths::tools().join("go/clients"));
        go.arg("load").arg(&file);
        let mut programs = vec![launch(go, 0, &dir.join("load-go.log"), sender.clone())?];
        // Wait for the topics before starting other programs, whose clients would auto-create them.
        match events.recv_timeout(FINISH_TIMEOUT).map_err(io::Error::other)? {
            LoadEvent::Created => {}
            _ => {
                return Err(io::Error::other(
                    "the Go program of the load did not create the topics",
                ));
            }
        }
        if spec.writers.iter().any(|writer| writer.client == "confluent-kafka") {
            let mut python = Command::new(paths::tools().join("venv/bin/python"));
            python.arg(paths::clients().join("python/load.py")).arg(&file).arg(&others);
            programs.push(launch(python, 1, &dir.join("load-python.log"), sender)?);
        }
        let acknowledged = vec![0; programs.len()];
        Ok(Self { spec, programs, events, acknowledged, others })
    }

    /// Returns the number of acknowledged sends that the programs have reported so far.
    pub fn acknowledged(&mut self) -> io::Result<u64> {
        while let Ok(event) = self.events.try_recv() {
            self.handle_event(&event)?;
        }
        Ok(self.acknowledged.iter().sum())
    }

    /// Waits until `more` additional sends are acknowledged.
    ///
    /// # Errors
    /// Fails after `limit`, or if a program exits.
    pub fn await_progress(&mut self, more: u64, limit: Duration) -> io::Result<()> {
        let wanted = self.acknowledged()? + more;
        let deadline = Instant::now() + limit;
        while self.acknowledged.iter().sum::<u64>() < wanted {
            let left = deadline.saturating_duration_since(Instant::now());
            let event = self.events.recv_timeout(left).map_err(|_late| {
                let got = self.acknowledged.iter().sum::<u64>();
                io::Error::other(format!("{got} of {wanted} sends acknowledged after {limit:?}"))
            })?;
            self.handle_event(&event)?;
        }
        Ok(())
    }

    /// Waits until each program has had a new record acknowledged on every partition.
    ///
    /// # Errors
    /// Fails after `limit`, or if a program exits.
    pub fn await_everywhere(&mut self, limit: Duration) -> io::Result<()> {
        let deadline = Instant::now() + limit;
        let mut waiting = vec![true; self.programs.len()];
        for program in &mut self.programs {
            program.input.write_all(b"mark\n")?;
        }
        while waiting.contains(&true) {
            let left = deadline.saturating_duration_since(Instant::now());
            let event = self.events.recv_timeout(left).map_err(|_late| {
                io::Error::other(format!("some partition accepted no record for {limit:?}"))
            })?;
            if let LoadEvent::Everywhere(program) = event {
                waiting[program] = false;
            }
            self.handle_event(&event)?;
        }
        Ok(())
    }

    fn handle_event(&mut self, event: &LoadEvent) -> io::Result<bool> {
        match event {
            LoadEvent::Acknowledged(program, count) => self.acknowledged[*program] = *count,
            LoadEvent::Ended(program) => {
                let name = ["the Go program", "the Python program"][(*program).min(1)];
                return Err(io::Error::other(format!("{name} of the load ended")));
            }
            LoadEvent::Everywhere(_) => {}
            LoadEvent::Created | LoadEvent::Stopped | LoadEvent::Drained => return Ok(true),
        }
        Ok(false)
    }

    /// Stops the producers, drains every partition with a fresh consumer, and returns the history.
    ///
    /// # Errors
    /// Fails if a program fails or times out.
    pub fn finish(mut self) -> io::Result<Vec<Entry>> {
        for program in &mut self.programs {
            program.input.write_all(b"stop\n")?;
        }
        for _ in 0..self.programs.len() {
            self.await_phase_end()?;
        }
        self.programs[0].input.write_all(b"drain\n")?;
        self.await_phase_end()?;
        for program in &mut self.programs {
            let status = program.child.wait()?;
            if !status.success() {
                return Err(io::Error::other(format!("a program of the load: {status}")));
            }
        }
        let mut entries = history::read(&self.spec.history)?;
        if self.others.exists() {
            entries.extend(history::read(&self.others)?);
        }
        Ok(entries)
    }

    fn await_phase_end(&mut self) -> io::Result<()> {
        let deadline = Instant::now() + FINISH_TIMEOUT;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let event = self.events.recv_timeout(left).map_err(io::Error::other)?;
            // The Python program exits normally once it has reported that it stopped.
            if matches!(event, LoadEvent::Ended(1)) {
                continue;
            }
            if self.handle_event(&event)? {
                return Ok(());
            }
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        for program in &mut self.programs {
            if matches!(program.child.try_wait(), Ok(None)) && program.child.kill().is_ok() {
                let _ended = program.child.wait();
            }
        }
    }
}

fn launch(
    mut command: Command,
    number: usize,
    log: &Path,
    events: Sender<LoadEvent>,
) -> io::Result<Program> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(log)?);
    let mut child = command.spawn()?;
    let missing = || io::Error::other("the child process has no pipe");
    let input = child.stdin.take().ok_or_else(missing)?;
    let output = child.stdout.take().ok_or_else(missing)?;
    thread::spawn(move || {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            let (name, count) = line.split_once(' ').unwrap_or((&line, ""));
            let count = count.parse().unwrap_or(0);
            let sent = match name {
                "acknowledged" => events.send(LoadEvent::Acknowledged(number, count)),
                "stopped" => events
                    .send(LoadEvent::Acknowledged(number, count))
                    .and_then(|()| events.send(LoadEvent::Stopped)),
                "everywhere" => events.send(LoadEvent::Everywhere(number)),
                "created" => events.send(LoadEvent::Created),
                "drained" => events.send(LoadEvent::Drained),
                _ => Ok(()),
            };
            if sent.is_err() {
                return;
            }
        }
        // The receiver is gone if the load was dropped.
        let _sent = events.send(LoadEvent::Ended(number));
    });
    Ok(Program { child, input })
}
