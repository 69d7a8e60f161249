//! Cuts power to the broker's disk under load, then checks the clients' history.
//!
//! The harness first verifies on plain files that it loses unsynced data and keeps synced data.
//! With `--control` the broker runs with syncing disabled, and the run passes only if data loss is
//! detected.

mod proof;

use std::io::{self};
use std::path::Path;
use std::process::{Command, ExitCode};
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use tests::broker::{Broker, BrokerKind, LaunchPlan};
use tests::checker::{self, Class, Report, Rules};
use tests::device::Device;
use tests::load::{Load, LoadSpec};
use tests::paths;
use tests::seeded::SeededRng;
use tests::suite::{exit_code, is_ci, print_line, remove_unless};

/// Number of sends that must be acknowledged before each power cut.
const MIN_PROGRESS: u64 = 200;

/// The broker must acknowledge sends again within this time after a power cut.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

/// Upper bound of the random delay between reaching the required progress and the power cut.
const MAX_CUT_DELAY_MS: u64 = 800;

/// Size of the disk. The image is sparse.
const DISK_MIB: u64 = 2_048;

/// The seeded bug that skips the synchronous write.
const WITHOUT_SYNC: &str = "JournalNotSynced";

#[derive(Debug, Parser)]
#[command(name = "power-cuts", about = "Power cuts under load: nothing acknowledged may be lost")]
struct Options {
    /// Number of power cuts.
    #[arg(long, default_value_t = 10)]
    rounds: u64,
    /// Broker to test: corelog, kafka or kafka-flushing.
    #[arg(long, env = "BROKER", default_value = "corelog")]
    broker: String,
    /// Seed for the timing of the cuts and for which unflushed sectors survive. Random if omitted;
    /// always printed.
    #[arg(long)]
    seed: Option<u64>,
    /// Run the broker with syncing disabled, and pass only if data is lost.
    #[arg(long)]
    control: bool,
    /// Keep the disk image and the histories.
    #[arg(long)]
    keep: bool,
}

fn main() -> ExitCode {
    exit_code("power-cuts", run(&Options::parse()))
}

fn run(options: &Options) -> io::Result<bool> {
    let kind = BrokerKind::from_name(&options.broker)
        .ok_or_else(|| io::Error::other(format!("unknown broker {}", options.broker)))?;
    if let Some(reason) = Device::missing() {
        print_line(&format!("power-cuts: not run: {reason}"));
        return Ok(!is_ci());
    }
    let seed = options.seed.unwrap_or_else(|| u64::from(std::process::id()));
    print_line(&format!("power-cuts: {} rounds, seed {seed}", options.rounds));
    let mut seeded = SeededRng::new(seed);
    let dir = paths::scratch("power-cuts")?;
    proof::verify_harness(&dir, &mut seeded)?;

    let image = dir.join("image");
    Device::format(&image, DISK_MIB)?;
    let mut plan = LaunchPlan::new(kind, &dir.join("disk/broker"), &mut seeded)?;
    plan.log = dir.join("broker.log");
    if options.control && kind == BrokerKind::Corelog {
        plan.program = Some(paths::corelog_with_mutations()?);
        plan.environment.push(("CORELOG_MUTATION".into(), WITHOUT_SYNC.into()));
    }
    let outcome = rounds(options, &plan, &dir, &image, &mut seeded);
    let passed = match outcome {
        Ok(report) => evaluate(options, &report),
        // A broker that has lost acknowledged records may fail to restart at all.
        Err(error) if options.control => {
            print_line(&format!("the broker without sync did not survive: {error}"));
            true
        }
        Err(error) => return Err(error),
    };
    remove_unless(options.keep || !passed, &dir)?;
    print_line(&format!("power-cuts: seed {seed} {}", if passed { "passed" } else { "FAILED" }));
    Ok(passed)
}

fn evaluate(options: &Options, report: &Report) -> bool {
    print_line(&report.to_string());
    if !options.control {
        return report.passed();
    }
    let lost = report.count(Class::Unseen) + report.count(Class::LostWrite);
    print_line(&format!(
        "control: {lost} acknowledged records lost without sync, at least one expected"
    ));
    lost > 0 && report.ok > 0
}

fn rounds(
    options: &Options,
    plan: &LaunchPlan,
    dir: &Path,
    image: &Path,
    seeded: &mut SeededRng,
) -> io::Result<Report> {
    let mut device = Device::mount(image, dir)?;
    let mut broker = Broker::start(plan)?;
    let mut load = Load::start(LoadSpec::mixed(plan.bootstrap(), dir), dir)?;
    if plan.kind != BrokerKind::Corelog {
        // Kafka does not sync its formatted storage or its topic directories.
        load.await_progress(MIN_PROGRESS, PROGRESS_TIMEOUT)?;
        let synced = Command::new("sync").arg("-f").arg(&device.mount).status()?;
        print_line(&format!("synced once: {synced}"));
    }
    for round in 1..=options.rounds {
        load.await_progress(MIN_PROGRESS, PROGRESS_TIMEOUT)?;
        // Sleep on purpose, so that the power cut happens at a random time.
        thread::sleep(Duration::from_millis(seeded.below(MAX_CUT_DELAY_MS)));
        let cut = device.cut(seeded)?;
        broker.kill()?;
        drop(device);
        let started_at = Instant::now();
        device = Device::mount(image, dir)?;
        let mounted = started_at.elapsed();
        broker = Broker::start(plan)?;
        print_line(&format!(
            "  {round}: {} acknowledged; {} of {} unflushed sectors kept after {} flushes of {} \
             writes; mounted in {mounted:?}, ready in {:?}",
            load.acknowledged()?,
            cut.kept,
            cut.unflushed,
            cut.flushes,
            cut.writes,
            broker.ready_after
        ));
    }
    load.await_progress(MIN_PROGRESS, PROGRESS_TIMEOUT)?;
    let history = load.finish()?;
    drop(broker);
    drop(device);
    let least = usize::try_from(options.rounds * MIN_PROGRESS).unwrap_or(usize::MAX);
    Ok(checker::check(&history, Rules { acknowledged_min: least }))
}
