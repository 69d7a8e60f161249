//! Consumer group tests with real clients: three members join, one is killed, another joins, and
//! then the broker is killed.
//!
//! Each group has its own broker, and several groups run concurrently. While keyed records are
//! produced, the group must consume every record at least once and in partition order, and its
//! committed offsets must survive another broker kill.

use std::fs;
use std::io::{self};
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use clap::Parser;
use tests::broker::{Broker, BrokerKind, LaunchPlan};
use tests::paths;
use tests::programs::Program;
use tests::seeded::SeededRng;
use tests::stream::Stream;
use tests::suite::{exit_code, is_ci, print_line, remove_unless};

mod group_run;
mod member;
mod migration;
mod offsets;
mod offsets_topic;

use group_run::GroupRun;

/// Partitions per topic: two for each of the three members.
const PARTITIONS: i32 = 6;

#[derive(Debug, Parser)]
#[command(
    name = "groups",
    about = "Tests consumer groups of real clients while members and brokers are killed"
)]
struct Options {
    /// Run only these clients.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Broker to test: corelog or kafka.
    #[arg(long, env = "BROKER", default_value = "corelog")]
    broker: String,
    /// Number of broker shards.
    #[arg(long, default_value_t = 2)]
    shards: u32,
    /// Number of times to kill the broker while offsets are being committed.
    #[arg(long, default_value_t = 10)]
    kills: u64,
    /// Number of groups to run concurrently, each with its own broker.
    #[arg(long, default_value_t = 4)]
    jobs: usize,
    /// Seed for the kill times. Random if omitted; always printed.
    #[arg(long)]
    seed: Option<u64>,
}

fn main() -> ExitCode {
    exit_code("groups", run(&Options::parse()).map(|failed| failed == 0))
}

/// A test case; each runs against its own broker.
enum TestCase {
    /// Commits offsets while the broker is killed, then decodes the offsets topic with external
    /// tools.
    Offsets { kills: u64, decoded: bool },
    /// A consumer group whose members all use one client library.
    Group(Program),
}

fn run(options: &Options) -> io::Result<usize> {
    let kind = BrokerKind::from_name(&options.broker)
        .ok_or_else(|| io::Error::other(format!("unknown broker {}", options.broker)))?;
    let dir = paths::scratch("groups")?;
    let seed = options.seed.unwrap_or_else(|| u64::from(std::process::id()));
    print_line(&format!("groups: seed {seed}"));
    let wanted = |name| options.only.is_empty() || options.only.iter().any(|only| only == name);
    // Start the slowest cases first.
    let mut cases = Vec::new();
    if wanted(migration::NAME) {
        cases.push(TestCase::Group(migration::first()));
    }
    let decoded = wanted(offsets_topic::NAME);
    if options.kills > 0 || decoded {
        cases.push(TestCase::Offsets { kills: options.kills, decoded });
    }
    cases.extend(member::all(&options.only).into_iter().map(TestCase::Group));

    let (passed, failed) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let report = |name: &str, outcome: Result<String, String>| match outcome {
        Ok(text) => {
            passed.fetch_add(1, Ordering::Relaxed);
            print_line(&format!("{name:16} passed: {text}"));
        }
        Err(why) => {
            failed.fetch_add(1, Ordering::Relaxed);
            print_line(&format!("{name:16} FAILED: {why}"));
        }
    };
    // Run cases concurrently, since each mostly waits for session timeouts and rebalances.
    let next = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..options.jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    let Some(case) = cases.get(number) else { break };
                    let plan = plan(options, kind, &dir, number, seed);
                    if let Err(error) = plan.and_then(|plan| run_case(case, &plan, seed, &report)) {
                        report(&format!("case {number}"), Err(error.to_string()));
                    }
                }
            });
        }
    });
    let (passed, failed) = (passed.into_inner(), failed.into_inner());
    remove_unless(failed > 0, &dir)?;
    print_line(&format!("groups: {passed} passed, {failed} failed"));
    Ok(failed)
}

/// Returns the broker configuration for one test case.
fn plan(
    options: &Options,
    kind: BrokerKind,
    dir: &Path,
    number: usize,
    seed: u64,
) -> io::Result<LaunchPlan> {
    let case_dir = dir.join(number.to_string());
    fs::create_dir_all(&case_dir)?;
    // Concurrent cases must not probe for free ports in the same order.
    let mut ports = SeededRng::new(seed ^ ((number as u64 + 1) << 32));
    let mut plan = LaunchPlan::new(kind, &case_dir.join("broker"), &mut ports)?;
    if kind == BrokerKind::Corelog {
        plan.arguments = vec!["--shards".into(), options.shards.to_string()];
    }
    Ok(plan)
}

/// Runs one test case from broker start to clean shutdown, and passes each result to `report`.
fn run_case(
    case: &TestCase,
    plan: &LaunchPlan,
    seed: u64,
    report: &(dyn Fn(&str, Result<String, String>) + Sync),
) -> io::Result<()> {
    let broker = match case {
        TestCase::Offsets { kills, decoded } => {
            let mut broker = Broker::start(plan)?;
            if *kills > 0 {
                let (outcome, running) =
                    offsets::run(plan, broker, *kills, &mut SeededRng::new(seed))?;
                broker = running;
                report("offsets", outcome);
            }
            if *decoded {
                report(offsets_topic::NAME, offsets_topic::run(plan)?);
            }
            broker
        }
        TestCase::Group(client) => {
            if let Some(missing) = client.missing {
                if is_ci() {
                    report(client.name, Err(format!("not run: {missing}")));
                } else {
                    print_line(&format!("{:16} not run: {missing}", client.name));
                }
                return Ok(());
            }
            let scenario =
                if client.name == migration::NAME { migration::run_scenario } else { run_scenario };
            let (outcome, broker) = run_group(client, Broker::start(plan)?, plan, scenario)?;
            report(client.name, outcome);
            broker
        }
    };
    let stopped = broker.stop()?;
    if plan.kind == BrokerKind::Corelog && !stopped.success() {
        return Err(io::Error::other(format!("the broker stopped with {stopped}")));
    }
    if fs::read_to_string(&plan.log).unwrap_or_default().contains("panicked") {
        return Err(io::Error::other(format!("the broker panicked, see {}", plan.log.display())));
    }
    Ok(())
}

/// A scenario for a group. Returns its result and the broker that is running at the end.
type Scenario =
    fn(&mut GroupRun, Broker, &LaunchPlan, Stream) -> io::Result<(Result<String, String>, Broker)>;

/// Runs a scenario with one client. Returns the broker, which may have been restarted.
fn run_group(
    client: &Program,
    broker: Broker,
    plan: &LaunchPlan,
    scenario: Scenario,
) -> io::Result<(Result<String, String>, Broker)> {
    let topic = format!("groups.{}", client.name);
    let stream = Stream::start(plan.kafka, &topic, PARTITIONS)?;
    let mut group = GroupRun::new(client, plan, &topic);
    let (outcome, broker) = scenario(&mut group, broker, plan, stream)?;
    // Kill any members that are still running after a failure.
    drop(group);
    Ok((outcome, broker))
}

/// Returns from the scenario with the error if a step fails or times out.
macro_rules! must {
    ($broker:expr, $result:expr) => {
        if let Err(why) = $result {
            return Ok((Err(why), $broker));
        }
    };
}
pub(crate) use must;

/// The standard scenario: members join, one is killed and replaced, then the broker is killed.
fn run_scenario(
    group: &mut GroupRun,
    broker: Broker,
    plan: &LaunchPlan,
    stream: Stream,
) -> io::Result<(Result<String, String>, Broker)> {
    for _ in 0..3 {
        group.join()?;
    }
    must!(broker, group.await_members_read(&[0, 1, 2]));
    group.kill(0)?;
    group.join()?;
    must!(broker, group.await_members_read(&[3]));
    must!(broker, group.await_offsets(&stream.ends()?));
    broker.kill()?;
    let broker = Broker::start(plan)?;
    must!(broker, group.await_offsets(&stream.ends()?));
    finish_scenario(group, broker, plan, stream)
}

/// Stops the producer, waits until all records are consumed and committed, has all members leave,
/// and checks that the commits survive a broker kill.
pub(crate) fn finish_scenario(
    group: &mut GroupRun,
    broker: Broker,
    plan: &LaunchPlan,
    mut stream: Stream,
) -> io::Result<(Result<String, String>, Broker)> {
    stream.stop()?;
    let ends = stream.ends()?;
    must!(broker, group.await_all_consumed(&ends));
    must!(broker, group.await_committed(&ends));
    must!(broker, group.leave_all());
    broker.kill()?;
    let broker = Broker::start(plan)?;
    must!(broker, group.await_committed(&ends));
    Ok((group.verify(&ends), broker))
}
