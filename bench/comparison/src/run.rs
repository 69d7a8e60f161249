//! Runs workloads in A B B A order, with a fresh topic and client for each run, and records every
//! run.
#![expect(clippy::print_stdout, reason = "this is a command line tool")]

use std::collections::BTreeMap;
use std::fs;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use ::tests::{paths, reference};
use usage::process::Usage;

use crate::client::{Job, Outcome, ProduceJob, Target};
use crate::listeners::{self, Listeners};
use crate::machine::{Machine, MachineActivity};
use crate::plan::{self, Load, Produce, Workload};
use crate::row::{self, Row, Rows, RunRow, Setting};
use crate::system::{self, Running, System};
use crate::{BenchError, RunArguments, recover, render};

mod stage;

use stage::Stage;

/// How long to sample the machine before a run, to detect outside load.
const IDLE_SAMPLE: Duration = Duration::from_millis(500);
/// Delay between the last acknowledgement and reading resource usage, so that deferred writes are
/// charged to the run.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// Target duration in seconds of an unthrottled run in the short mode.
const SHORT_RUN: f64 = 4.0;

/// Number of 1 KiB warm-up records that a JVM needs to reach steady-state performance.
const JVM_RECORDS: u64 = 2_000_000;
/// Number of warm-up records that fill a broker's own cache, so that first-touch page faults are
/// not measured.
const MEMORY_RECORDS: u64 = 1_200_000;

/// The metrics and histograms of a run.
type Measured = (BTreeMap<String, f64>, BTreeMap<String, String>);

/// State shared by all workloads.
pub(crate) struct Session {
    running: BTreeMap<System, Running>,
    /// Whether pinning is disabled for all workloads.
    whole_box: bool,
    /// The CPUs that the client and the running brokers are pinned to.
    client_cpu: Option<usize>,
    broker_cpu: Option<usize>,
    /// Whether the running systems are clusters.
    clustered: bool,
    /// Whether the running systems use TLS and SASL.
    secured: bool,
    listeners: BTreeMap<System, Listeners>,
    scale: f64,
    topics: usize,
}

/// Runs the selected workloads and prints the table.
///
/// # Errors
/// Fails if a prerequisite is missing. A failed workload is recorded as a row and does not stop the
/// others.
pub(crate) fn all(arguments: &RunArguments) -> Result<(), BenchError> {
    let mut workloads =
        plan::chosen(&arguments.workloads, arguments.full).map_err(BenchError::Plan)?;
    let path = arguments.out.clone().unwrap_or_else(|| system::scratch().join("rows.jsonl"));
    let mut made = Vec::new();
    if arguments.resume && path.exists() {
        made = row::finished(&row::read(&path)?);
        workloads.retain(|workload| !row::has_results(&made, workload.name));
    }
    let began = Instant::now();
    let setting = setting(arguments);
    let last = made.iter().rev().find_map(|row| match row {
        Row::Setting(setting) => Some(setting),
        _ => None,
    });
    if last != Some(&setting) {
        made.push(Row::Setting(setting));
    }
    let mut rows = Rows::begin(&path, &made)?;
    let mut session = Session {
        running: BTreeMap::new(),
        whole_box: arguments.whole_box,
        client_cpu: None,
        broker_cpu: None,
        clustered: false,
        secured: false,
        listeners: BTreeMap::new(),
        scale: arguments.scale,
        topics: 0,
    };
    for workload in &workloads {
        let minutes = began.elapsed().as_secs() / 60;
        println!("## {} {}: {} ({minutes} min)", workload.number, workload.name, workload.text);
        session.reconfigure_for(workload);
        let mut keep = |row: Row| {
            if let Row::Run(run) = &row {
                println!("{}", line(workload, run));
            }
            rows.add(&row)?;
            made.push(row);
            Ok(())
        };
        let done = match workload.load {
            Load::Recover => recover::run(&mut session, workload, arguments, &mut keep),
            _ => pairs(&mut session, workload, arguments, &mut keep),
        };
        if let Err(error) = done {
            println!("   failed: {error}");
            keep(Row::Failure { workload: workload.name.into(), why: error.to_string() })?;
            // The failed system may be unusable, so restart everything.
            session.running.clear();
        }
    }
    println!("\n{}", render::table(&made));
    println!("took {} min; rows: {}", began.elapsed().as_secs() / 60, path.display());
    let failed = made.iter().filter(|row| matches!(row, Row::Failure { .. })).count();
    if failed > 0 {
        return Err(BenchError::Client(format!("{failed} workloads failed; see the table")));
    }
    Ok(())
}

fn setting(arguments: &RunArguments) -> Setting {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let cpus = read("/proc/cpuinfo");
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name"));
    let pom = read(&paths::clients().join("java/kafka/pom.xml").display().to_string());
    let between = |text: &str, from: &str, to: &str| {
        let rest = text.split_once(from).map_or("", |(_, rest)| rest);
        rest.split_once(to).map_or("", |(inner, _)| inner).to_owned()
    };
    let revision = Command::new("git")
        .current_dir(paths::root())
        .args(["rev-parse", "--short", "HEAD"])
        .output()
        .map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    Setting {
        mode: if arguments.full { "full" } else { "short" }.into(),
        revision: revision.unwrap_or_default(),
        kernel: read("/proc/sys/kernel/osrelease").trim().into(),
        cpu: model.unwrap_or_default().trim_start_matches([' ', '\t', ':']).into(),
        cpus: cpus.matches("processor\t").count(),
        kafka: between(&pom, "<kafka.version>", "</kafka.version>"),
        java: reference::STOCK_JVM.iter().map(ToString::to_string).collect(),
        pinned: !arguments.whole_box,
        scale: arguments.scale,
    }
}

/// Formats the progress line for one run.
fn line(workload: &Workload, run: &RunRow) -> String {
    let mut text = format!("   pair {} {:<8}", run.pair, run.system.name());
    let mut shown: Vec<&str> = Vec::new();
    for figure in &workload.figures {
        if let Some(value) = run.figures.get(figure.key)
            && !shown.contains(&figure.key)
        {
            shown.push(figure.key);
            text.push_str(&format!(" {} {};", render::number(*value), figure.text));
        }
    }
    for (key, name) in
        [("pressure", "pressure %"), ("outside_percent", "outside CPU %"), ("load", "load")]
    {
        if let Some(value) = run.figures.get(key) {
            text.push_str(&format!(" {name} {};", render::number(*value)));
        }
    }
    text
}

/// Scales `amount` down if the slowest system needs `seconds` for it, so that the short mode stays
/// short on a slow machine.
fn shortened(amount: f64, seconds: f64) -> f64 {
    amount * (SHORT_RUN / seconds).min(1.0)
}

/// Runs all pairs of one workload.
fn pairs(
    session: &mut Session,
    workload: &Workload,
    arguments: &RunArguments,
    keep: &mut impl FnMut(Row) -> Result<(), BenchError>,
) -> Result<(), BenchError> {
    let (mut systems, missing): (Vec<System>, Vec<System>) =
        workload.systems().into_iter().partition(|system| system.is_available());
    for system in missing {
        println!("   skipping {}, which is not available; see ci/side-by-side", system.name());
    }
    let size = workload.size(arguments.full);
    let wanted = arguments.pairs.unwrap_or(size.pairs);
    let amount = size.amount * session.scale;
    let mut stage = Stage::new(session, workload, amount);
    // One unmeasured run per system, to warm up for this workload.
    let mut half: f64 = 0.0;
    for system in &systems {
        stage.prepare(*system)?;
        stage.amount = amount / 2.0;
        let (figures, _) = stage.measure(*system)?;
        stage.amount = amount;
        half = half.max(figures.get("seconds").copied().unwrap_or(0.0));
    }
    if !arguments.full && workload.load.is_unthrottled() {
        stage.amount = shortened(amount, 2.0 * half);
    }
    let mut runs: Vec<RunRow> = Vec::new();
    let mut turn = 0;
    // Replace discarded pairs with up to 50% extra pairs.
    for pair in 0..wanted + wanted / 2 {
        for system in &systems {
            let (figures, histograms) = stage.measure(*system)?;
            let run = RunRow {
                workload: workload.name.into(),
                system: *system,
                pair,
                turn,
                figures,
                histograms,
            };
            turn += 1;
            keep(Row::Run(run.clone()))?;
            runs.push(run);
        }
        systems.reverse();
        if arguments.keep_noisy && pair + 1 == wanted {
            break;
        }
        if render::kept_pairs(&runs).len() == wanted {
            break;
        }
    }
    stage.clear()?;
    for result in render::results(workload, &runs, arguments.keep_noisy) {
        keep(Row::Result(result))?;
    }
    Ok(())
}

/// Builds the client job that produces `bytes` bytes with the given load.
pub(crate) fn produce_job(target: &Target, load: &Produce, bytes: f64) -> ProduceJob {
    ProduceJob {
        target: target.clone(),
        record_bytes: load.record_bytes,
        records: (bytes / load.record_bytes as f64).max(1.0) as u64,
        producers: load.producers,
        chunk: load.chunk(),
        keys: load.keys,
        rate: load.rate / load.record_bytes as u64,
        text: load.text,
        timed: load.timed,
        settings: load.settings(),
    }
}

impl Session {
    /// Starts and warms up a system, unless it is already running.
    fn start(&mut self, system: System) -> Result<(), BenchError> {
        if self.running.contains_key(&system) {
            return Ok(());
        }
        println!("   starting {}", system.name());
        let running = if self.clustered {
            Running::cluster(system)?
        } else if self.secured {
            let (running, listeners) = listeners::start(system, self.broker_cpu)?;
            self.listeners.insert(system, listeners);
            running
        } else {
            Running::start(system, self.broker_cpu)?
        };
        self.running.insert(system, running);
        let records = match system {
            System::Kafka => JVM_RECORDS,
            System::Corelog | System::Epoll | System::Before => MEMORY_RECORDS,
            System::Floor => 300_000,
            System::Device => return Ok(()),
        };
        let bytes = records as f64 * 1_024.0 * self.scale.min(1.0);
        let target = self.target(system, 6, false)?;
        self.produce(&target, &plan::BULK, bytes)?;
        self.get(system)?.delete(&target.topic)
    }

    fn get_mut(&mut self, system: System) -> Result<&mut Running, BenchError> {
        let running = self.running.get_mut(&system);
        running.ok_or_else(|| BenchError::Client(format!("{} is not running", system.name())))
    }

    fn get(&self, system: System) -> Result<&Running, BenchError> {
        let running = self.running.get(&system);
        running.ok_or_else(|| BenchError::Client(format!("{} is not running", system.name())))
    }

    /// Stops the running systems if the workload needs a different setup (clustering, pinning or
    /// security).
    fn reconfigure_for(&mut self, workload: &Workload) {
        let pinned = !self.whole_box && workload.is_pinned();
        let cpus = if pinned { (Some(0), Some(1)) } else { (None, None) };
        let secured = matches!(workload.load, Load::Secured(_));
        let running = ((self.client_cpu, self.broker_cpu), self.clustered, self.secured);
        if (cpus, workload.clustered, secured) != running {
            self.stop_all();
            (self.client_cpu, self.broker_cpu) = cpus;
            (self.clustered, self.secured) = (workload.clustered, secured);
        }
    }

    pub(crate) const fn broker_cpu(&self) -> Option<usize> {
        self.broker_cpu
    }

    /// Stops all systems.
    pub(crate) fn stop_all(&mut self) {
        self.running.clear();
    }

    /// Creates a fresh topic.
    fn target(
        &mut self,
        system: System,
        partitions: i32,
        flush: bool,
    ) -> Result<Target, BenchError> {
        self.topics += 1;
        let topic = format!("side-{}", self.topics);
        let running = self.get(system)?;
        running.create(&topic, partitions, flush)?;
        Ok(running.target(&topic, partitions))
    }

    /// Produces without measuring resource usage.
    pub(crate) fn produce(
        &self,
        target: &Target,
        load: &Produce,
        bytes: f64,
    ) -> Result<Outcome, BenchError> {
        let load = Produce { partitions: target.partitions, ..load.clone() };
        self.client(&Job::Produce(produce_job(target, &load, bytes)))
    }

    /// Runs a client job and returns the resource usage of the client and the broker.
    fn measure(&self, system: System, job: &Job) -> Result<Measured, BenchError> {
        let pids = self.get(system)?.pids();
        sync()?;
        let quiet = sample_idle(IDLE_SAMPLE)?;
        let (usage, machine) = (Usage::of_all(&pids)?, Machine::now()?);
        let outcome = self.client(job)?;
        let activity = Machine::now()?.since(&machine);
        let used = Usage::of_all(&pids)?.since(&usage);
        sync()?;
        let after = sample_idle(SETTLE_TIME)?;
        let settled = Usage::of_all(&pids)?.since(&usage);
        let workers = Machine::now()?.since(&machine).workers;
        let mut figures = figures(&outcome, &settled, &activity);
        figures.insert("pressure".into(), quiet.pressure.max(after.pressure));
        figures.insert("cpu_after_s".into(), settled.cpu_seconds() - used.cpu_seconds());
        figures.insert("worker_cpu_s".into(), workers);
        Ok((figures, outcome.histograms))
    }

    /// Runs a job in a client process and returns its outcome.
    fn client(&self, job: &Job) -> Result<Outcome, BenchError> {
        let own = std::env::current_exe()?;
        let mut command = match self.client_cpu {
            Some(cpu) => {
                let mut command = Command::new("taskset");
                command.arg("-c").arg(cpu.to_string()).arg(own);
                command
            }
            None => Command::new(own),
        };
        command.arg("client").arg(serde_json::to_string(job)?);
        let output = command.stdin(Stdio::null()).stderr(Stdio::inherit()).output()?;
        if !output.status.success() {
            return Err(BenchError::Client(format!(
                "the client process failed with {}",
                output.status
            )));
        }
        Ok(serde_json::from_slice(&output.stdout)?)
    }
}

/// Derives named metrics from the client's outcome and the broker's resource usage.
fn figures(outcome: &Outcome, used: &Usage, activity: &MachineActivity) -> BTreeMap<String, f64> {
    let mut figures = outcome.figures.clone();
    let of = |name: &str| outcome.figures.get(name).copied().unwrap_or(0.0);
    let (seconds, records, bytes) = (of("seconds"), of("records"), of("bytes"));
    let (requests, client) = (of("requests"), of("client_cpu_s"));
    let cpu = used.cpu_seconds();
    let cpus = thread::available_parallelism().map_or(1.0, |count| count.get() as f64);
    let switches = (used.voluntary_switches + used.involuntary_switches) as f64;
    let outside = activity.busy - cpu.min(activity.busy) - client - activity.workers;
    let mut set = |name: &str, value: f64| {
        if value.is_finite() {
            figures.insert(name.to_owned(), value);
        }
    };
    set("cpu_user_s", used.user_seconds);
    set("cpu_system_s", used.system_seconds);
    set("cpu_s_per_gb", cpu / (bytes / 1e9));
    set("cpu_s_per_million", cpu / (records / 1e6));
    set("records_per_s", records / seconds);
    set("mb_per_s", bytes / 1e6 / seconds);
    set("written_per_byte", used.written_bytes as f64 / bytes);
    set("read_per_byte", used.read_bytes as f64 / bytes);
    set("switches_per_1000", switches / (records / 1e3));
    set("peak_mib", used.peak_resident_bytes as f64 / f64::from(1 << 20));
    set("client_cpu_s_per_gb", client / (bytes / 1e9));
    // Relative to all CPUs, as the client-bound threshold expects.
    set("client_share", client / (activity.seconds * cpus));
    set("machine_share", activity.busy / (activity.seconds * cpus));
    set("outside_percent", 100.0 * outside.max(0.0) / (activity.seconds * cpus));
    set("pressure_during", activity.pressure);
    set("stolen_s", activity.stolen);
    set("load", activity.load);
    if requests > 0.0 {
        set("cpu_us_per_request", cpu * 1e6 / requests);
        set("requests_per_s", requests / seconds);
        set("requests_per_cpu_s", requests / cpu);
        set("bytes_per_request", bytes / requests);
    }
    figures
}

/// Sleeps for `time` and returns the machine's background activity during that time.
fn sample_idle(time: Duration) -> Result<MachineActivity, BenchError> {
    let before = Machine::now()?;
    thread::sleep(time);
    Ok(Machine::now()?.since(&before))
}

/// Flushes all dirty pages so that their writeback is not charged to the next run.
pub(crate) fn sync() -> Result<(), BenchError> {
    let status = Command::new("sync").status()?;
    if status.success() { Ok(()) } else { Err(BenchError::Client("sync failed".into())) }
}

/// Drops the page cache so that reads go to disk. Requires root.
fn drop_page_cache() -> Result<(), BenchError> {
    sync()?;
    fs::write("/proc/sys/vm/drop_caches", "1").map_err(|error| {
        BenchError::Client(format!("the page cache cannot be dropped ({error}); needs root"))
    })
}

#[cfg(test)]
mod tests;
