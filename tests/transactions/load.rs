//! Runs clients that produce, copy and consume in transactions while brokers fail, and collects
//! their history.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use tests::checker::transactions::{Report, Rules, check};
use tests::history::transactions::{Entry, Outcome};
use tests::programs::Program;

use crate::{PARTITIONS, create};

/// Timeout for any expected event. Events normally take seconds, but test machines are slow and
/// busy.
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(90);
/// The topic that producers write to; copiers copy it to `COPIES`.
const SOURCE: &str = "source";
const COPIES: &str = "copies";
/// Number of members in each copying group. They leave and rejoin from time to time.
const COPIERS: usize = 2;
/// Transactions that each client must commit after a fault. Two, because the first may have started
/// before the fault.
const MIN_PROGRESS: usize = 2;

/// One client that supports KIP-890 and one that does not.
fn clients() -> [Program; 2] {
    [Program::go("franz-go", "transact"), Program::python("confluent-kafka", "transact.py")]
}

/// Returns the reason if the load cannot run on this machine.
pub(crate) fn missing() -> Option<&'static str> {
    clients().iter().find_map(|client| client.missing)
}

/// A client process that prints its history until its stdin is closed.
struct ClientProcess {
    name: String,
    child: Child,
    input: Option<ChildStdin>,
    has_ended: bool,
}

/// A process's index and one line of its output, or `None` at the end of its output.
type Line = (usize, Option<String>);

/// The running clients and their history so far. Dropping this kills the clients.
pub(crate) struct Load {
    bootstrap: String,
    dir: PathBuf,
    processes: Vec<ClientProcess>,
    lines: (Sender<Line>, Receiver<Line>),
    /// A copy of the history on disk, for investigating failures.
    file: BufWriter<File>,
    history: Vec<Entry>,
    /// Committed transactions by transactional id.
    committed: BTreeMap<String, usize>,
    /// The ids of the copying groups.
    pub(crate) groups: Vec<String>,
}

impl Drop for Load {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // The process may already have exited.
            let _ended = process.child.kill().and_then(|()| process.child.wait());
        }
    }
}

impl Load {
    /// Creates the topics through the broker at `port` and starts all clients.
    pub(crate) fn start(bootstrap: &str, port: u16, replicas: i16, dir: &Path) -> io::Result<Self> {
        create(port, SOURCE, replicas)?;
        create(port, COPIES, replicas)?;
        let mut load = Self {
            bootstrap: bootstrap.to_owned(),
            dir: dir.to_path_buf(),
            processes: Vec::new(),
            lines: channel(),
            file: BufWriter::new(File::create(dir.join("history.jsonl"))?),
            history: Vec::new(),
            committed: BTreeMap::new(),
            groups: Vec::new(),
        };
        let partitions = PARTITIONS.to_string();
        for (at, client) in clients().into_iter().enumerate() {
            let [writer, group] =
                ["writer", "copiers"].map(|role| format!("{}-{role}", client.name));
            // Each client's first value, spaced so far apart that the ranges never overlap.
            let number = |member: usize| ((at * (COPIERS + 1) + member) << 40).to_string();
            let write = ["write", bootstrap, &writer, &number(0), SOURCE, &partitions];
            load.launch(&client, &writer, &write)?;
            for member in 1..=COPIERS {
                let copier = format!("{group}-{member}");
                let copy = ["copy", bootstrap, &copier, &number(member), SOURCE, COPIES, &group];
                load.launch(&client, &copier, &copy)?;
                load.committed.insert(copier, 0);
            }
            load.committed.insert(writer, 0);
            load.groups.push(group);
        }
        let [reader, _] = clients();
        load.launch(&reader, "reader", &["read", bootstrap, &partitions, SOURCE, COPIES])?;
        Ok(load)
    }

    /// Starts a program and forwards its output lines to the channel.
    fn launch(&mut self, program: &Program, name: &str, arguments: &[&str]) -> io::Result<()> {
        let errors = File::create(self.dir.join(format!("{name}.log")))?;
        let mut command = program.command(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors);
        let mut child = command.spawn()?;
        let input = child.stdin.take();
        let output = child.stdout.take().ok_or_else(|| io::Error::other("no output"))?;
        let (number, lines) = (self.processes.len(), self.lines.0.clone());
        thread::spawn(move || {
            let output_lines = BufReader::new(output).lines().map_while(Result::ok).map(Some);
            for line in output_lines.chain([None]) {
                if lines.send((number, line)).is_err() {
                    break;
                }
            }
        });
        self.processes.push(ClientProcess {
            name: name.to_owned(),
            child,
            input,
            has_ended: false,
        });
        Ok(())
    }

    fn handle_line(&mut self, (number, line): Line) -> io::Result<()> {
        let process = &mut self.processes[number];
        let Some(line) = line else {
            process.has_ended = true;
            let status = process.child.wait()?;
            // A client may exit only after its stdin was closed.
            if status.success() && process.input.is_none() {
                return Ok(());
            }
            return Err(io::Error::other(format!("{} has ended: {status}", process.name)));
        };
        writeln!(self.file, "{line}")?;
        let entry = serde_json::from_str(&line).map_err(|error| {
            io::Error::other(format!("{} printed invalid line {line}: {error}", process.name))
        })?;
        if let Entry::Transaction(transaction) = &entry
            && transaction.outcome == Outcome::Committed
        {
            *self.committed.entry(transaction.w.clone()).or_default() += 1;
        }
        self.history.push(entry);
        Ok(())
    }

    /// Processes output until `awaited` returns an empty list. On timeout, the error lists what is
    /// still awaited.
    fn receive_until(&mut self, awaited: impl Fn(&Self) -> Vec<String>) -> io::Result<()> {
        let deadline = Instant::now() + TIME_LIMIT;
        loop {
            let awaited = awaited(self);
            if awaited.is_empty() {
                return Ok(());
            }
            let left = deadline.saturating_duration_since(Instant::now());
            let line = self.lines.1.recv_timeout(left).map_err(|_late| {
                io::Error::other(format!(
                    "after {TIME_LIMIT:?} still awaited: {}",
                    awaited.join(", ")
                ))
            })?;
            self.handle_line(line)?;
        }
    }

    /// Returns the number of transactions committed so far.
    pub(crate) fn committed(&self) -> usize {
        self.committed.values().sum()
    }

    /// Returns the transactional ids of all producers and copiers.
    pub(crate) fn writers(&self) -> Vec<String> {
        self.committed.keys().cloned().collect()
    }

    /// Waits until every producer and copier has committed a transaction that started after this
    /// call.
    pub(crate) fn await_progress(&mut self) -> io::Result<()> {
        while let Ok(line) = self.lines.1.try_recv() {
            self.handle_line(line)?;
        }
        let before = self.committed.clone();
        self.receive_until(|load| {
            let late = load
                .committed
                .iter()
                .filter(|(name, count)| **count < before[*name] + MIN_PROGRESS);
            late.map(|(name, _)| format!("a commit of {name}")).collect()
        })
    }

    /// Stops all clients, drains the topics, and checks the history.
    pub(crate) fn finish(mut self, committed_min: usize) -> io::Result<Report> {
        // Stop the writers first, so that the reader sees all their records.
        let (reader, writers) = (self.processes.len() - 1, 0..self.processes.len() - 1);
        self.end(writers)?;
        self.end(reader..reader + 1)?;
        let [program, _] = clients();
        let (bootstrap, groups) = (self.bootstrap.clone(), self.groups.join(","));
        self.launch(&program, "drain", &["drain", &bootstrap, &groups, SOURCE, COPIES])?;
        self.end(reader + 1..reader + 2)?;
        self.file.flush()?;
        Ok(check(&self.history, Rules { committed_min }))
    }

    /// Closes the stdin of these programs and waits for them to exit.
    fn end(&mut self, numbers: std::ops::Range<usize>) -> io::Result<()> {
        self.processes[numbers.clone()].iter_mut().for_each(|process| process.input = None);
        self.receive_until(|load| {
            let running =
                load.processes[numbers.clone()].iter().filter(|process| !process.has_ended);
            running.map(|process| format!("the end of {}", process.name)).collect()
        })
    }
}
