//! Runs that use the Java programs in `bench/comparison/java`.
//!
//! One JVM drives both systems through all runs of a workload, so it stays warm. The program
//! reports the start and end of each measurement, and only the broker's usage in between is
//! counted.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Lines, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use ::tests::reference;
use serde::Deserialize;
use serde_json::{Value, json};
use usage::process::Usage;

use super::{Stage, with_ratio};
use crate::BenchError;
use crate::client::{self, Outcome, Target};
use crate::machine::Machine;
use crate::plan::{Program, ProgramParams};
use crate::run::{IDLE_SAMPLE, Measured, Session, figures, sample_idle, sync};
use crate::system::{self, System};

/// Warm-up time for the JIT compiler, shared by both systems.
const WARM_UP_SECONDS: f64 = 6.0;
/// Warm-up time per run, since each run has new clients and a new topic.
const WARM_UP_MS: f64 = 500.0;

/// The JVM options of Kafka's tools, with a larger heap.
const JVM: [&str; 4] = ["-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20"];

impl Stage<'_> {
    /// Pre-fills the backlog topic, if any, and warms up the JVM.
    pub(super) fn prepare_program(
        &mut self,
        system: System,
        load: &Program,
    ) -> Result<(), BenchError> {
        if let Some(backlog) = &load.backlog {
            let target = self.session.target(system, load.partitions, false)?;
            let bytes = load.params.records as f64 * backlog.record_bytes as f64;
            self.session.produce(&target, backlog, bytes)?;
            self.held.insert(system, target);
        }
        let amount = self.amount;
        self.amount = WARM_UP_SECONDS * self.session.scale.min(1.0);
        let warm = self.program(system, load);
        self.amount = amount;
        warm.map(|_| ())
    }

    pub(super) fn program(
        &mut self,
        system: System,
        load: &Program,
    ) -> Result<Measured, BenchError> {
        let unordered = ProgramParams { ordered: false, ..load.params };
        let wants = |key| self.workload.figures.iter().any(|figure| figure.key == key);
        let others = [
            ("rate_per_unordered", unordered),
            ("rate_per_consumer", ProgramParams { plain: true, members: 1, ..unordered }),
        ];
        let other = others.into_iter().find(|(key, _)| system == System::Corelog && wants(*key));
        let Some((key, params)) = other else { return self.run_program(system, load, &unordered) };
        let other = self.run_program(system, load, &params)?;
        Ok(with_ratio(self.run_program(system, load, &load.params)?, key, "records_per_s", &other))
    }

    fn run_program(
        &mut self,
        system: System,
        load: &Program,
        params: &ProgramParams,
    ) -> Result<Measured, BenchError> {
        let targets: Vec<Target> = match self.held.get(&system) {
            Some(held) => vec![held.clone()],
            None => (0..load.topics)
                .map(|_| self.session.target(system, load.partitions, false))
                .collect::<Result<_, _>>()?,
        };
        self.session.topics += 1;
        let mut job = serde_json::to_value(params)?;
        for (name, value) in [
            ("bootstrap", json!(self.session.get(system)?.bootstrap)),
            ("topics", targets.iter().map(|target| target.topic.as_str()).collect()),
            ("name", json!(format!("side-run-{}", self.session.topics))),
            ("warm_up_ms", json!((WARM_UP_MS * self.session.scale.min(1.0)) as u64)),
            ("duration_ms", json!((self.amount * 1e3) as u64)),
        ] {
            job[name] = value;
        }
        let process = match &mut self.program {
            Some(process) => process,
            None => self.program.insert(Process::start(load.class, self.session.client_cpu)?),
        };
        let measured = process.measure(self.session, system, &job)?;
        if !self.held.contains_key(&system) {
            for target in &targets {
                self.session.get(system)?.delete(&target.topic)?;
            }
        }
        Ok(measured)
    }
}

/// A JVM running one program; killed on drop.
pub(super) struct Process {
    child: Child,
    input: ChildStdin,
    lines: Lines<BufReader<ChildStdout>>,
}

/// A program's report for one run.
#[derive(Debug, Deserialize)]
struct RunReport {
    figures: BTreeMap<String, f64>,
    /// Latency samples in nanoseconds, by name.
    nanos: BTreeMap<String, Vec<u64>>,
}

impl Process {
    fn start(class: &str, cpu: Option<usize>) -> Result<Self, BenchError> {
        let class_path = format!("{}:{}", compiled()?.display(), reference::class_path().display());
        let mut under = system::kill_with_parent();
        if let Some(cpu) = cpu {
            under.extend(["taskset", "-c", &cpu.to_string()].map(Into::into));
        }
        let mut command = Command::new(&under[0]);
        command.args(&under[1..]).arg("java").args(JVM).args(["-cp", &class_path, class]);
        let log = fs::File::create(system::scratch().join("program.log"))?;
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).spawn()?;
        let (input, output) = (child.stdin.take(), child.stdout.take());
        let (Some(input), Some(output)) = (input, output) else {
            return Err(BenchError::Client("the Java process has no stdin or stdout pipe".into()));
        };
        Ok(Self { child, input, lines: BufReader::new(output).lines() })
    }

    /// Performs one run and measures the broker's usage during its measurement window.
    fn measure(
        &mut self,
        session: &Session,
        system: System,
        job: &Value,
    ) -> Result<Measured, BenchError> {
        let pids = session.get(system)?.pids();
        sync()?;
        let quiet = sample_idle(IDLE_SAMPLE)?;
        writeln!(self.input, "{job}")?;
        self.expect_line("begin")?;
        let (broker, machine) = (Usage::of_all(&pids)?, Machine::now()?);
        let client = Usage::of(self.child.id())?;
        let line = self.line()?;
        let spell = Machine::now()?.since(&machine);
        let used = Usage::of_all(&pids)?.since(&broker);
        let client = Usage::of(self.child.id())?.since(&client);
        let report: RunReport = serde_json::from_str(&line)
            .map_err(|error| BenchError::Client(format!("{error}: {line}")))?;
        self.expect_line("closed")?;
        let after = sample_idle(IDLE_SAMPLE)?;

        let mut outcome = Outcome { figures: report.figures, ..Outcome::default() };
        for (name, nanos) in report.nanos {
            let mut times = client::histogram();
            nanos.into_iter().for_each(|it| times.saturating_record(it));
            outcome.set_latency(&name, &times);
        }
        outcome.set("client_cpu_s", client.cpu_seconds());
        let mut figures = figures(&outcome, &used, &spell);
        figures.insert("pressure".into(), quiet.pressure.max(after.pressure));
        Ok((figures, outcome.histograms))
    }

    fn line(&mut self) -> Result<String, BenchError> {
        let line = self.lines.next().transpose()?;
        line.ok_or_else(|| BenchError::Client("the Java program ended; see program.log".into()))
    }

    fn expect_line(&mut self, word: &str) -> Result<(), BenchError> {
        let line = self.line()?;
        if line == word { Ok(()) } else { Err(BenchError::Client(format!("Java: {line}"))) }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.child.kill().is_ok() {
            let _ended = self.child.wait();
        }
    }
}

/// Compiles the Java programs and returns the class directory.
fn compiled() -> Result<PathBuf, BenchError> {
    let classes = system::scratch().join("classes");
    let sources = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("java"))?;
    let sources: Vec<PathBuf> = sources.flatten().map(|entry| entry.path()).collect();
    let mut command = Command::new("javac");
    command.args(["-nowarn", "-d"]).arg(&classes).arg("-cp").arg(reference::class_path());
    let output = command.args(sources).output()?;
    if output.status.success() {
        return Ok(classes);
    }
    Err(BenchError::Client(format!("javac: {}", String::from_utf8_lossy(&output.stderr))))
}
