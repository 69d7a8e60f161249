//! Fault injection on a real cluster under load: three coordinators, three brokers, replication
//! factor 3.
//!
//! Producers with `acks=all` and consumers from several client libraries run through every fault,
//! and each partition must accept records while a node is down. Finally a fresh consumer reads
//! everything: no acknowledged record may be lost, duplicated (with idempotence) or reordered, and
//! all replicas must be identical. With `--expand` there are no faults; one broker joins and
//! another leaves. With `--convert` the cluster starts as a single broker.

mod conversion;
mod damage;
mod expansion;
mod fault;
mod fault_injector;
mod network;
mod replicas;
mod sockets;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use tests::checker::{self, Rules};
use tests::cluster::{Cluster, ClusterSpec};
use tests::history::{Entry, Outcome};
use tests::liveness::longest_gaps;
use tests::load::{Load, LoadSpec};
use tests::network::Network;
use tests::paths;
use tests::seeded::SeededRng;
use tests::suite::{exit_code, print_line, remove_unless};

use fault::{FAULTS, Fault};
use fault_injector::FaultInjector;

/// Timeout for every expected event. Events normally take seconds, but test machines are slow and
/// busy.
const WITHIN: Duration = Duration::from_secs(90);
/// Minimum number of acknowledged sends per round for the run to be meaningful.
const PROGRESS: u64 = 200;
/// The clients' request timeout. By default they wait up to 20 s (franz-go) or 60 s (librdkafka)
/// for a paused broker, even if leadership has moved, and send nothing else once their buffers are
/// full. A shorter timeout speeds up failover, but it must exceed the broker session timeout (2 s),
/// during which no response can arrive.
const REQUEST_TIMEOUT_MS: u32 = 6_000;
/// Payload and segment sizes chosen so that each broker has sealed segments to damage within
/// seconds.
const SIZE: u32 = 3_000;
const SEGMENT_BYTES: u32 = 1 << 20;

#[derive(Debug, Parser)]
#[command(
    name = "cluster",
    about = "Injects faults into a cluster under load and checks that no acknowledged record is lost"
)]
struct Options {
    /// Number of faults to inject.
    #[arg(long, default_value_t = 10)]
    rounds: u64,
    /// Inject only these kinds of faults.
    #[arg(long, value_enum, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Inject no faults: add a fourth broker, then drain and stop an old one.
    #[arg(long, conflicts_with_all = ["rounds", "faults"])]
    expand: bool,
    /// Start with one broker, grow it into a cluster, and kill the original broker.
    #[arg(long, conflicts_with_all = ["rounds", "faults", "expand", "hosts"])]
    convert: bool,
    /// Start with this older binary, do a rolling upgrade, roll back, upgrade again and finalize.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["rounds", "faults", "expand", "convert", "hosts"])]
    older: Option<PathBuf>,
    /// Give each node its own host and also inject network partitions. Requires network namespaces.
    #[arg(long)]
    hosts: bool,
    /// Seed for the faults and their timing. Chosen at random and printed if omitted.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of shards per broker.
    #[arg(long, default_value_t = 1)]
    shards: u32,
    /// Fail if a partition has no acknowledgement for longer than this many milliseconds. For idle
    /// machines.
    #[arg(long)]
    gap_max: Option<u64>,
    /// The clients' request timeout in milliseconds; 0 keeps their defaults.
    #[arg(long, default_value_t = REQUEST_TIMEOUT_MS)]
    request_timeout: u32,
    /// Inject faults even while replicas still lag from the previous one.
    #[arg(long)]
    hasty: bool,
    /// Keep the data directories and histories.
    #[arg(long)]
    keep: bool,
}

fn main() -> ExitCode {
    exit_code("cluster", run(&Options::parse()))
}

fn run(options: &Options) -> io::Result<bool> {
    let seed = options.seed.unwrap_or_else(|| u64::from(std::process::id()));
    let what = match (options.expand, options.convert, &options.older) {
        (true, ..) => "growing".into(),
        (_, true, _) => "beginning with one broker".into(),
        (.., Some(_)) => "upgrading".into(),
        _ => format!("{} rounds", options.rounds),
    };
    print_line(&format!("cluster: {what}, seed {seed}"));
    let mut seeded = SeededRng::new(seed);
    let dir = paths::scratch("cluster")?;
    let arguments = vec!["--shards".into(), options.shards.to_string()];
    let needs_hosts = options.hosts || options.faults.iter().any(|fault| fault.needs_hosts());
    let network = needs_hosts.then(Network::new).transpose()?;
    let cluster = if options.convert {
        Cluster::start_standalone(&dir, arguments, &mut seeded)?
    } else {
        let program = options.older.clone();
        let shape = ClusterSpec {
            coordinators: 3,
            brokers: 3,
            arguments,
            program,
            network,
            ..ClusterSpec::default()
        };
        Cluster::start(&dir, shape, &mut seeded)?
    };
    // Includes brokers that have not been started yet.
    let bootstrap: Vec<String> = cluster.brokers.iter().map(|it| it.plan.bootstrap()).collect();
    let (replicas, in_sync_min) = if options.convert { (1, 1) } else { (3, 2) };
    let spec =
        LoadSpec::mixed(bootstrap.join(","), &dir).acks_all().replicated(replicas, in_sync_min);
    let mut spec = spec.sized(SIZE, SEGMENT_BYTES);
    spec.request_timeout_ms = options.request_timeout;
    let load = Load::start(spec.clone(), &dir)?;
    let is_hasty = options.hasty;
    let mut injector = FaultInjector { cluster, load, seeded, spec, dir: dir.clone(), is_hasty };

    // Keyed by the length of the fault number first, so that F2 sorts before F10.
    let mut marks: BTreeMap<(usize, &str, &str), u64> = BTreeMap::new();
    if options.expand {
        expansion::grow_and_shrink(&mut injector)?;
        marks.extend(expansion::MARKS.map(|name| ((0, "", name), 1)));
    } else if options.convert {
        conversion::become_a_cluster(&mut injector)?;
        marks.extend(conversion::MARKS.map(|name| ((0, "", name), 1)));
    } else if let Some(older) = &options.older {
        upgrade::upgrade_rollback_and_finalize(&mut injector, older)?;
    } else {
        for (round, fault) in (1..=options.rounds).zip(injector.choose(&options.faults)) {
            injector
                .inject_fault(fault)
                .map_err(|error| io::Error::other(format!("round {round}, {fault:?}: {error}")))?;
            let (number, name) = fault.name();
            *marks.entry((number.len(), number, name)).or_default() += 1;
            print_line(&format!(
                "  {round}: {fault:?}, {} acknowledged",
                injector.load.acknowledged()?
            ));
        }
    }
    let passed = verify(injector, options)?;
    remove_unless(options.keep || !passed, &dir)?;
    for ((_, number, name), count) in marks {
        print_line(&format!("{count:>8} {number:<6} {name}"));
    }
    print_line(&format!("cluster: seed {seed} {}", if passed { "passed" } else { "FAILED" }));
    Ok(passed)
}

/// Stops the load and checks the clients' history against the contents of every replica.
fn verify(injector: FaultInjector, options: &Options) -> io::Result<bool> {
    let FaultInjector { mut cluster, mut load, spec, dir, .. } = injector;
    load.await_everywhere(WITHIN)?;
    let history = load.finish()?;
    let mut complaints = replicas::compare(&cluster, &spec, &dir, &history)?;
    for member in cluster.brokers.iter_mut().chain(&mut cluster.coordinators) {
        member.stop()?;
    }

    let least = if options.expand || options.convert || options.older.is_some() {
        PROGRESS
    } else {
        options.rounds * PROGRESS
    };
    let rules = Rules { acknowledged_min: usize::try_from(least).unwrap_or(usize::MAX) };
    let report = checker::check(&history, rules);
    let gaps: Vec<u128> = longest_gaps(&history).iter().map(Duration::as_millis).collect();
    print_line(&format!(
        "{report}longest times without an acknowledgement, by partition, ms: {gaps:?}"
    ));
    let longest = gaps.last().copied().unwrap_or_default();
    if options.gap_max.is_some_and(|limit| longest > limit.into()) {
        complaints.push(format!("a partition had no acknowledgement for {longest} ms"));
    }
    complaints.extend(unexpected_failures(&history, options.expand));
    complaints.iter().for_each(|complaint| print_line(complaint));
    Ok(report.passed() && complaints.is_empty())
}

/// Reports sends that failed or have an unknown outcome. An idempotent producer must retry through
/// any fault, and no producer may fail in a run without faults.
fn unexpected_failures(history: &[Entry], is_quiet: bool) -> Option<String> {
    let mut persistent = BTreeSet::new();
    let mut unsure = Vec::new();
    for entry in history {
        match entry {
            Entry::Writer { w, idempotent } if *idempotent || is_quiet => {
                persistent.insert(w);
            }
            Entry::Send { w, outcome: Outcome::Fail | Outcome::Info, .. }
                if persistent.contains(w) =>
            {
                unsure.push(entry);
            }
            _ => {}
        }
    }
    unsure
        .first()
        .map(|first| format!("{} sends failed or have an unknown outcome: {first:?}", unsure.len()))
}

/// Makes `dir` an existing, empty directory.
fn recreate_dir(dir: &Path) -> io::Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir)?;
    }
    fs::create_dir_all(dir)
}
