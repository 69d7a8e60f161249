//! Deterministic simulation of whole clusters (coordinators, brokers, clients and faults) on one
//! thread from one seed.
//!
//! In each schedule, clients use a random mix of topics ([`mix`]) while faults are injected
//! ([`fault_injector`]) and an operator acts ([`operator`]). Then all faults are healed, and every
//! replica is read as the leader and compared with a model ([`verify`]). Every fourth seed also
//! runs a schedule in which whole clusters are lost and recovered ([`disaster`]).

#[cfg(test)]
mod absence;
mod availability;
#[cfg(test)]
mod background;
mod balancing;
mod coverage;
mod damage;
mod directories;
mod disaster;
mod disks;
mod fault;
mod fault_injector;
mod fetch_script;
mod health;
#[cfg(test)]
mod internal_topics;
#[cfg(test)]
mod latency;
mod linking;
#[cfg(test)]
mod listings;
mod load;
mod machines;
mod mix;
mod operator;
#[cfg(test)]
mod outages;
mod recovery;
mod replaced_hosts;
mod replicas;
mod schedule;
mod script;
mod shard_script;
mod tables;
mod tiering;
mod tokens;
mod verify;
mod witness;

use std::cell::RefCell;
use std::fmt;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::panic;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use mimalloc::MiMalloc;
use runtime::sim::Sim;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use coverage::Coverage;
use fault::{ACTIONS, FAULTS};
use fault_injector::Marks;

/// A fast allocator, since simulations are allocation-heavy.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Regression seeds, which run before all others.
const KNOWN: &str = include_str!("seeds.txt");
/// Runs with at least this many schedules must have injected every fault, and reached every
/// possible pair of a feature and an action.
const FAULTS_FROM: u64 = 300;
/// The real time after which a schedule counts as hung. Most take less than a second, but the
/// longest take minutes in an unoptimized build on a busy machine.
const HANG_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, Parser)]
#[command(
    name = "simulate",
    about = "Simulates whole clusters with injected faults, deterministically per seed"
)]
struct Options {
    /// Number of schedules to run.
    #[arg(long, default_value_t = 100)]
    schedules: u64,
    /// The first seed; later schedules use consecutive seeds. Start where the last run ended to
    /// cover new schedules.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Run only the schedule with this seed. Set CORELOG_LOG=info to see its events.
    #[arg(long)]
    seed: Option<u64>,
    /// Inject only the faults and actions whose name contains this text, such as "disk". With
    /// "disaster", run only the schedules that lose and recover whole clusters. With "linking", run
    /// only those with two linked clusters, with "standby", those in which one of the two loses its
    /// metadata, with "mirror-outages", those in which a compacted mirror's brokers go down, with
    /// "mirror-settings", those that change the settings of a mirror and its source, with
    /// "mirror-failback", those that adopt a topic after deletions on both sides, with
    /// "gradual-recovery", those in which brokers and disks return one by one after a quorum
    /// recovery, with "restored-offsets", those that restore the offsets of groups, and with
    /// "iceberg", those with Iceberg tables.
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    only: String,
    /// Instead of schedules, send this fixed request script to one broker, for instruction counting
    /// with callgrind.
    #[arg(long)]
    script: Option<script::Script>,
    #[command(flatten)]
    sharded: shard_script::ShardOptions,
    /// Number of the script's requests to count.
    #[arg(long, default_value_t = 100)]
    requests: u64,
    /// Number of ACLs in effect during the script. With 0, authorization is disabled.
    #[arg(long, default_value_t = 0)]
    rules: usize,
    /// Run the script with `recorder = false`.
    #[arg(long)]
    without_recorder: bool,
    #[command(flatten)]
    fetch: fetch_script::FetchOptions,
    /// Number of schedules to run in parallel [default: one per CPU].
    #[arg(long)]
    threads: Option<usize>,
}

/// The totals of a set of schedules.
#[derive(Default)]
struct Totals {
    schedules: u64,
    /// Number of committed transactions.
    transactions: u64,
    acknowledged: u64,
    unknown: u64,
    virtual_time: Duration,
    marks: Marks,
    coverage: Coverage,
}

fn main() -> ExitCode {
    let options = Options::parse();
    if let Ok(filter) = std::env::var("CORELOG_LOG") {
        let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_timer(VirtualTime);
        subscriber.with_writer(io::stderr).with_ansi(false).init();
    }
    if let Some(chosen) = options.sharded.shard_script {
        print_line(&shard_script::play(chosen, &options.sharded, options.requests));
        return ExitCode::SUCCESS;
    }
    if let Some(chosen) = options.script {
        script::play(chosen, options.requests, options.rules, !options.without_recorder);
        return ExitCode::SUCCESS;
    }
    if let Some(chosen) = options.fetch.fetch_script {
        fetch_script::play(chosen, &options.fetch, options.requests);
        return ExitCode::SUCCESS;
    }
    let names = FAULTS.iter().map(|it| it.2).chain(ACTIONS.iter().map(|it| it.2)).chain([
        disaster::NAME,
        disaster::offsets::NAME,
        linking::NAME,
        linking::standby::STANDBY,
        linking::outages::OUTAGES,
        linking::settings::SETTINGS,
        linking::failback::FAILBACK,
        recovery::NAME,
        tables::NAME,
    ]);
    if !names.into_iter().any(|name| name.contains(&options.only)) {
        print_line(&format!("no fault has {:?} in its name", options.only));
        return ExitCode::FAILURE;
    }
    name_failing_seeds();
    let known = KNOWN.lines().filter_map(|line| line.split('#').next()?.trim().parse().ok());
    let (mut known, seeds): (Vec<u64>, RangeInclusive<u64>) = match options.seed {
        Some(seed) => (Vec::new(), seed..=seed),
        None => (known.collect(), options.from..=options.from + options.schedules.max(1) - 1),
    };
    known.reverse();
    let known = Mutex::new(known);
    let (next, last) = (AtomicU64::new(*seeds.start()), *seeds.end());
    let (totals, began) = (Mutex::new(Totals::default()), Instant::now());
    let threads =
        options.threads.unwrap_or_else(|| runtime::ResourceLimits::of_this_process().whole_cpus());
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let old = known.lock().expect("a panic exits the process").pop();
                    let seed = old.unwrap_or_else(|| next.fetch_add(1, Ordering::Relaxed));
                    if old.is_none() && seed > last {
                        return;
                    }
                    let result = unless_hung(seed, || schedule::run(seed, &options.only));
                    let mut totals = totals.lock().expect("a panic exits the process");
                    totals.add(result);
                    if totals.schedules.is_multiple_of(500) {
                        print_line(&format!(
                            "  {} schedules, {:.0?}",
                            totals.schedules,
                            began.elapsed()
                        ));
                    }
                }
            });
        }
    });
    let totals = totals.into_inner().expect("a panic exits the process");
    report(&totals, began.elapsed(), &options.only)
}

fn print_line(line: &str) {
    // Keep testing even if standard output is closed.
    let _written = writeln!(io::stdout(), "{line}");
}

thread_local! {
    /// The simulation running on this thread.
    static HERE: RefCell<Option<Sim>> = const { RefCell::new(None) };
}

/// Prefixes each log line with the simulation's virtual time.
struct VirtualTime;

impl FormatTime for VirtualTime {
    fn format_time(&self, line: &mut Writer<'_>) -> fmt::Result {
        let now = HERE.with_borrow(|sim| sim.as_ref().map_or(0, |sim| sim.now().get()));
        write!(line, "{:>9.3}", Duration::from_nanos(now).as_secs_f64())
    }
}

/// Installs a panic hook that prints how to rerun the failed schedule and exits.
fn name_failing_seeds() {
    let before = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        before(info);
        exit_failed(HERE.with_borrow(|sim| sim.as_ref().map_or(0, Sim::seed)));
    }));
}

fn exit_failed(seed: u64) -> ! {
    print_line(&format!(
        "simulate: seed {seed} FAILED; again, with the same --only: target/release/simulate --seed {seed}"
    ));
    std::process::exit(1);
}

/// Runs a schedule, and exits if it hangs. Virtual time cannot detect a task that never yields.
fn unless_hung(seed: u64, schedule: impl FnOnce() -> Totals) -> Totals {
    let (_running, ended) = mpsc::channel::<()>();
    thread::spawn(move || {
        if ended.recv_timeout(HANG_TIMEOUT) == Err(mpsc::RecvTimeoutError::Timeout) {
            print_line(&format!("the schedule has not ended after {HANG_TIMEOUT:?} of real time"));
            exit_failed(seed);
        }
    });
    schedule()
}

impl Totals {
    fn add(&mut self, other: Self) {
        self.schedules += other.schedules;
        self.transactions += other.transactions;
        self.acknowledged += other.acknowledged;
        self.unknown += other.unknown;
        self.virtual_time += other.virtual_time;
        self.coverage.add(other.coverage);
        for (mark, count) in other.marks {
            *self.marks.entry(mark).or_default() += count;
        }
    }
}

fn report(totals: &Totals, took: Duration, only: &str) -> ExitCode {
    for ((name, number), count) in &totals.marks {
        print_line(&format!("{count:>8} {number:<6} {name}"));
    }
    totals.coverage.table().iter().for_each(|line| print_line(line));
    let names = FAULTS.iter().map(|(_, number, name)| (*name, *number));
    let names =
        names.chain(load::LIMIT_MARKS.into_iter().chain(load::TOOL_MARKS).map(|it| (it, "")));
    let names = names.filter(|it| it.0.contains(only));
    let disasters = disaster::marks().filter(|_| only.is_empty() || only == disaster::NAME);
    let missing: Vec<_> = names
        .chain(disasters.map(|name| (name, "")))
        .filter(|it| !totals.marks.contains_key(it))
        .collect();
    print_line(&format!(
        "committed {} transactions, all or nothing of each there",
        totals.transactions
    ));
    print_line(&format!(
        "acknowledged {} records in {} schedules, {} unknown, none lost; {:.0?} of virtual time in {took:.0?}",
        totals.acknowledged, totals.schedules, totals.unknown, totals.virtual_time
    ));
    if totals.schedules >= FAULTS_FROM && !missing.is_empty() {
        print_line(&format!("never happened: {missing:?}"));
        return ExitCode::FAILURE;
    }
    let unreached = totals.coverage.missing(only);
    if totals.schedules >= FAULTS_FROM && !unreached.is_empty() {
        print_line(&format!("never reached: {unreached:?}"));
        return ExitCode::FAILURE;
    }
    // A single short schedule may commit no transaction, but a long run must.
    let is_exempt = [disaster::NAME, disaster::offsets::NAME].contains(&only);
    if totals.schedules >= FAULTS_FROM && totals.transactions == 0 && !is_exempt {
        print_line("no transaction was committed");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// The binary is built in release mode, so only this test runs whole clusters with debug
/// assertions. `ci/mutations` sets `CORELOG_SCHEDULES`, or `CORELOG_SEED` for a single schedule.
/// `CORELOG_ONLY` has the meaning of `--only`.
#[test]
fn invariants_hold_in_some_schedules() {
    let number = |name| std::env::var(name).ok().map(|it| it.parse::<u64>().expect("a number"));
    let only = std::env::var("CORELOG_ONLY").unwrap_or_default();
    let last = number("CORELOG_SCHEDULES").unwrap_or(4);
    for seed in number("CORELOG_SEED").map_or(1..=last, |seed| seed..=seed) {
        let Ok(totals) = panic::catch_unwind(|| schedule::run(seed, &only)) else {
            eprintln!("failed in schedule {seed}; again: target/release/simulate --seed {seed}");
            panic!("a schedule failed");
        };
        assert!(totals.acknowledged > 0);
    }
}
