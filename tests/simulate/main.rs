//! Deterministic simulation of whole clusters (coordinators, brokers, clients and faults) on one
//! thread from one seed.
//!
//! In each schedule, clients produce and consume while faults are injected; then all faults are
//! healed and a fresh consumer reads everything. No acknowledged record may be lost, duplicated or
//! reordered, no consumer may read a record that is later truncated, and every partition must
//! accept records again after healing.

#![expect(clippy::panic, reason = "any violation ends the run and reports the seed")]

#[cfg(test)]
mod absence;
mod attack;
mod damage;
mod disks;
mod fault;
mod fetch_script;
#[cfg(test)]
mod latency;
mod ledger;
mod load;
mod machines;
mod renewal;
mod replicas;
mod script;
mod shard_script;
mod tiering;
mod witness;

use std::cell::RefCell;
use std::fmt;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::panic;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use client::{Admin, Isolation};
use mimalloc::MiMalloc;
use runtime::World;
use runtime::sim::Sim;
use tests::checker::{self, Rules, transactions};
use tests::seeded::SeededRng;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use attack::{FaultInjector, Marks};
use fault::FAULTS;
use futures_lite::future::or;
use ledger::{LEDGER, Ledger};
use load::{Load, TOPIC, connect, create_topic};
use machines::{Machines, all_nodes};
use witness::Witness;

/// A fast allocator, since simulations are allocation-heavy.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Virtual time within which every partition must accept records again after healing.
const PROGRESS: Duration = Duration::from_secs(40);
/// Virtual time limit for a schedule.
const SCHEDULE_TIMEOUT: Duration = Duration::from_secs(900);
/// Regression seeds, which run before all others.
const KNOWN: &str = include_str!("seeds.txt");
/// Runs with at least this many schedules must have injected every fault.
const FAULTS_FROM: u64 = 300;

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
    /// Inject only the faults whose name contains this text, such as "disk".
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
    if !FAULTS.iter().any(|(_, _, name)| name.contains(&options.only)) {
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
                    let result = run_schedule(seed, &options.only);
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
        let seed = HERE.with_borrow(|sim| sim.as_ref().map_or(0, Sim::seed));
        print_line(&format!(
            "simulate: seed {seed} FAILED; again: target/release/simulate --seed {seed}"
        ));
        std::process::exit(1);
    }));
}

impl Totals {
    fn add(&mut self, other: Self) {
        self.schedules += other.schedules;
        self.transactions += other.transactions;
        self.acknowledged += other.acknowledged;
        self.unknown += other.unknown;
        self.virtual_time += other.virtual_time;
        for (mark, count) in other.marks {
            *self.marks.entry(mark).or_default() += count;
        }
    }
}

fn report(totals: &Totals, took: Duration, only: &str) -> ExitCode {
    for ((name, number), count) in &totals.marks {
        print_line(&format!("{count:>8} {number:<6} {name}"));
    }
    let names = FAULTS.iter().map(|(_, number, name)| (*name, *number));
    let missing: Vec<_> =
        names.filter(|it| it.0.contains(only) && !totals.marks.contains_key(it)).collect();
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
    // A single short schedule may commit no transaction, but a long run must.
    if totals.schedules >= FAULTS_FROM && totals.transactions == 0 {
        print_line("no transaction was committed");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Runs one schedule and panics on any violation.
fn run_schedule(seed: u64, only: &str) -> Totals {
    let sim = Sim::new(seed);
    HERE.replace(Some(sim.clone()));
    let result = sim.run(|world| {
        let schedule = simulate_cluster(sim.clone(), world.clone(), only.to_owned());
        async move { world.timeout(SCHEDULE_TIMEOUT, schedule).await }
    });
    let result = result.unwrap_or_else(|stuck| panic!("{stuck}"));
    let mut totals = result.unwrap_or_else(|_elapsed| panic!("the schedule timed out"));
    totals.virtual_time = Duration::from_nanos(sim.now().get());
    totals
}

/// One schedule in four also runs transactions.
const fn has_transactions(seed: u64) -> bool {
    seed.is_multiple_of(4)
}

async fn simulate_cluster(sim: Sim, world: World, only: String) -> Totals {
    let mut seeded = SeededRng::new(sim.seed());
    let shards = 1 + usize::from(seeded.chance(30));
    let mut machines = Machines::new(&sim, shards);
    machines.is_before_disk_states = sim.seed() % 8 == 5;
    machines.is_paced = sim.seed() % 11 == 10;
    let is_tiered = tiering::is_tiered(sim.seed()) && !machines.is_before_disk_states;
    machines.objects = is_tiered.then(Default::default);
    let store_faults =
        machines.objects.as_ref().map(|it| tiering::StoreFaults::start(&world, it, sim.seed()));
    let configs = if store_faults.is_some() { tiering::CONFIGS } else { &[] };
    all_nodes().for_each(|member| machines.start(member));
    let cluster = connect(&world, false).await;
    create_topic(&cluster, TOPIC, load::PARTITIONS, configs).await;
    let ledger = has_transactions(sim.seed()).then(Ledger::new);
    if let Some(ledger) = &ledger {
        create_topic(&cluster, LEDGER, ledger::PARTITIONS, configs).await;
        for id in 1..=2 {
            ledger.write(
                &sim.world(runtime::sim::NodeId(50 + id)),
                id.into(),
                sim.seed() << 2 | u64::from(id),
            );
        }
        ledger.read(
            &sim.world(runtime::sim::NodeId(53)),
            "reader of committed",
            Isolation::Committed,
        );
        ledger.read(&sim.world(runtime::sim::NodeId(54)), "reader of all", Isolation::Uncommitted);
    }

    let load = Load::default();
    // High and low record rates expose different bugs.
    let pause_max = [300, 1_000, 3_000][seeded.below(3) as usize];
    for (machine, id) in (30..).zip(0..2 + seeded.below(2)) {
        let world = sim.world(runtime::sim::NodeId(machine));
        load.write(&world, (id, seeded.bits()), pause_max);
    }
    load.read(&sim.world(runtime::sim::NodeId(40)), "kafka reader", false);
    load.read(&sim.world(runtime::sim::NodeId(41)), "native reader", true);

    let witness = Witness::new(&sim.world(runtime::sim::NodeId(42)));
    let mut injector = FaultInjector::new(machines, world.clone(), SeededRng::new(seeded.bits()));
    injector.only = only;
    for _ in 0..2 + seeded.below(4) {
        injector.inject_fault().await;
    }
    match seeded.chance(25) {
        true => injector.leave_one_down().await,
        false => injector.restore(),
    }
    let proof = load.prove_progress(&world, 99, seeded.bits());
    let went_on = world.timeout(PROGRESS, or(proof, injector.supervise())).await;
    if went_on.is_err() {
        let topic = Admin::new(&connect(&world, false).await).describe_topic(TOPIC).await;
        panic!("a partition accepts no records {PROGRESS:?} after healing: {topic:#?}");
    }
    if let Some(faults) = store_faults {
        drop(faults);
        injector.mark("", "the object store stalls, fails, corrupts reads and loses responses");
        // Gives the records time to leave the disks, so that the last consumer reads both tiers.
        world.sleep(Duration::from_secs(6)).await;
    }
    let acknowledged = load.acknowledged();
    let history = load.finish(&world).await;
    let mut transactions = 0;
    if let Some(ledger) = ledger {
        let report = transactions::check(
            &ledger.finish(&world).await,
            transactions::Rules { committed_min: 0 },
        );
        assert!(report.passed(), "{report}");
        transactions = report.committed as u64;
    }
    injector.recover_fully().await;
    if injector.machines.objects.is_some() {
        let partitions = tiering::until_uploaded(&connect(&world, false).await).await;
        if partitions.iter().any(|it| it.local_start_offset > it.start_offset) {
            injector.mark("", "records are only in the object store");
        }
    }
    replicas::compare(&injector, &world).await;
    let report = checker::check(&history, Rules { acknowledged_min: 3 });
    assert!(report.passed(), "{report}");
    witness.verify();
    Totals {
        schedules: 1,
        transactions,
        acknowledged,
        unknown: report.unknown as u64,
        virtual_time: Duration::ZERO,
        marks: injector.marks,
    }
}

/// The binary is built in release mode, so only this test runs whole clusters with debug
/// assertions.
#[test]
fn invariants_hold_in_some_schedules() {
    let acknowledged: u64 = (1..=8).map(|seed| run_schedule(seed, "").acknowledged).sum();
    assert!(acknowledged > 0);
}
