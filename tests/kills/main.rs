//! Kills the broker at random times under load, then checks the clients' history.
//!
//! Producers with and without idempotence, using `acks=1` and `acks=all`, keep running through
//! every kill while consumers read concurrently. Finally a fresh consumer reads everything. No
//! acknowledged record may be lost, duplicated (with idempotence) or reordered.

use std::io::{self};
use std::path::PathBuf;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use tests::broker::{Broker, BrokerKind, LaunchPlan};
use tests::checker::{self, Rules};
use tests::history::{Entry, Outcome};
use tests::load::{Load, LoadSpec};
use tests::paths;
use tests::seeded::SeededRng;
use tests::suite::{exit_code, print_line, remove_unless};

/// Number of sends that must be acknowledged before each kill.
const MIN_PROGRESS: u64 = 200;

/// The broker must acknowledge sends again within this time after a kill.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// Upper bound of the random delay between reaching the required progress and the kill.
const MAX_FAULT_DELAY_MS: u64 = 1_000;

/// Probability, in percent, of killing the broker again during recovery.
const KILLS_IN_RECOVERY: u64 = 25;

/// Probability, in percent, of stopping the broker cleanly instead of killing it.
const STOPS: u64 = 10;

#[derive(Debug, Parser)]
#[command(name = "kills", about = "SIGKILL under load: nothing acknowledged may be lost")]
struct Options {
    /// Number of times to kill the broker.
    #[arg(long, default_value_t = 20)]
    rounds: u64,
    /// Broker to test: corelog, kafka or kafka-flushing.
    #[arg(long, env = "BROKER", default_value = "corelog")]
    broker: String,
    /// Seed for the kill times. Random if omitted; always printed.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of broker shards.
    #[arg(long, default_value_t = 2)]
    shards: u32,
    /// Run the broker with a seeded bug, and pass only if the checker detects it.
    #[arg(long, value_name = "NAME")]
    mutation: Option<String>,
    /// Alternate between the current binary and this older one on restarts, to test downgrades.
    #[arg(long, value_name = "FILE", conflicts_with = "mutation")]
    older: Option<PathBuf>,
    /// Keep the broker's data and the histories.
    #[arg(long)]
    keep: bool,
}

fn main() -> ExitCode {
    exit_code("kills", run(&Options::parse()))
}

fn run(options: &Options) -> io::Result<bool> {
    let kind = BrokerKind::from_name(&options.broker)
        .ok_or_else(|| io::Error::other(format!("unknown broker {}", options.broker)))?;
    let seed = options.seed.unwrap_or_else(|| u64::from(std::process::id()));
    print_line(&format!("kills: {} rounds, seed {seed}", options.rounds));
    let mut seeded = SeededRng::new(seed);
    let dir = paths::scratch("kills")?;
    let mut plan = LaunchPlan::new(kind, &dir.join("broker"), &mut seeded)?;
    if kind == BrokerKind::Corelog {
        plan.arguments = vec!["--shards".into(), options.shards.to_string()];
    }
    if let Some(mutation) = &options.mutation {
        plan.program = Some(paths::corelog_with_mutations()?);
        plan.environment.push(("CORELOG_MUTATION".into(), mutation.clone()));
    }

    // Start with the older binary, so that the cluster uses formats which that binary can read.
    plan.program = options.older.clone().or(plan.program);
    let mut broker = Broker::start(&plan)?;
    let spec = LoadSpec::mixed(plan.bootstrap(), &dir);
    let writers = spec.writers.len();
    let mut load = Load::start(spec, &dir)?;
    let mut slowest = Duration::ZERO;
    for round in 1..=options.rounds {
        if options.older.is_some() {
            plan.program = options.older.clone().filter(|_| round % 2 == 0);
        }
        broker = one_round(broker, &plan, &mut load, &mut seeded)?;
        slowest = slowest.max(broker.ready_after);
        let acknowledged = load.acknowledged()?;
        print_line(&format!(
            "  {round}: {acknowledged} acknowledged, ready {:?}",
            broker.ready_after
        ));
    }
    load.await_progress(MIN_PROGRESS, PROGRESS_TIMEOUT)?;
    let history = load.finish()?;
    let stopped = broker.stop()?;

    let least = options.rounds * MIN_PROGRESS;
    let rules = Rules { acknowledged_min: usize::try_from(least).unwrap_or(usize::MAX) };
    let report = checker::check(&history, rules);
    print_line(&format!("slowest start {slowest:?}\n{report}"));
    let mut problems = check_producers(&history, writers);
    if kind == BrokerKind::Corelog && !stopped.success() {
        problems.push(format!("the broker stopped with {stopped}"));
    }
    for problem in &problems {
        print_line(problem);
    }
    let sound = report.passed() && problems.is_empty();
    let passed = sound == options.mutation.is_none();
    remove_unless(options.keep || !passed, &dir)?;
    print_line(&format!("kills: seed {seed} {}", if passed { "passed" } else { "FAILED" }));
    Ok(passed)
}

/// Waits for progress and a random delay, kills or stops the broker, and restarts it.
fn one_round(
    broker: Broker,
    plan: &LaunchPlan,
    load: &mut Load,
    seeded: &mut SeededRng,
) -> io::Result<Broker> {
    load.await_progress(MIN_PROGRESS, PROGRESS_TIMEOUT)?;
    wait_ms(seeded.below(MAX_FAULT_DELAY_MS));
    if seeded.chance(STOPS) {
        let status = broker.stop()?;
        if plan.kind == BrokerKind::Corelog && !status.success() {
            return Err(io::Error::other(format!("after SIGTERM the broker exited with {status}")));
        }
    } else {
        broker.kill()?;
    }
    while seeded.chance(KILLS_IN_RECOVERY) {
        let started_at = Instant::now();
        let again = Broker::launch(plan)?;
        wait_ms(
            seeded
                .below(300)
                .saturating_sub(u64::try_from(started_at.elapsed().as_millis()).unwrap_or(0)),
        );
        again.kill()?;
    }
    Broker::start(plan)
}

/// Sleeps on purpose, so that the kill happens at a random time.
fn wait_ms(milliseconds: u64) {
    thread::sleep(Duration::from_millis(milliseconds));
}

/// Reports producers that had no send acknowledged, and idempotent producers with an unacknowledged
/// send. The broker always comes back, so an idempotent client gives up only if the broker has lost
/// its producer state.
fn check_producers(history: &[Entry], writers: usize) -> Vec<String> {
    let mut problems = Vec::new();
    let mut busy = std::collections::BTreeSet::new();
    let mut idempotent = std::collections::BTreeSet::new();
    let mut unsure: Vec<&Entry> = Vec::new();
    for entry in history {
        match entry {
            Entry::Writer { w, idempotent: true } => {
                idempotent.insert(w);
            }
            Entry::Send { w, outcome: Outcome::Ok, .. } => {
                busy.insert(w);
            }
            Entry::Send { w, .. } if idempotent.contains(w) => unsure.push(entry),
            _ => {}
        }
    }
    if busy.len() != writers {
        problems.push(format!("only {} of {writers} writers were acknowledged", busy.len()));
    }
    if let Some(first) = unsure.first() {
        problems
            .push(format!("{} idempotent sends were not acknowledged: {first:?}", unsure.len()));
    }
    problems
}
