//! Consumer group tests with real clients: three members join, one is killed, another joins, and
//! then the broker is killed.
//!
//! Each group has its own broker, and several groups run concurrently. While keyed records are
//! produced, the group must consume every record at least once and in partition order, and its
//! committed offsets must survive another broker kill.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use clap::Parser;
use tests::broker::{Broker, Kind, Plan};
use tests::place;
use tests::programs::Program;
use tests::seeded::Seeded;
use tests::stream::Stream;

mod member;
mod migration;
mod offsets;
mod offsets_topic;
mod story;

use story::Story;

/// Partitions per topic: two for each of the three members.
const PARTITIONS: i32 = 6;

#[derive(Debug, Parser)]
#[command(name = "groups", about = "Tests consumer groups of real clients while members and brokers are killed")]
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
    match run(&Options::parse()) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            say(&format!("groups: {error}"));
            ExitCode::FAILURE
        }
    }
}

fn say(line: &str) {
    // Keep testing even if stdout is closed.
    let _written = writeln!(io::stdout(), "{line}");
}

/// A test case; each runs against its own broker.
enum Act {
    /// Commits offsets while the broker is killed, then decodes the offsets topic with external
    /// tools.
    Offsets { kills: u64, decoded: bool },
    /// A consumer group whose members all use one client library.
    Group(Program),
}

fn run(options: &Options) -> io::Result<usize> {
    let kind = Kind::from_name(&options.broker)
        .ok_or_else(|| io::Error::other(format!("unknown broker {}", options.broker)))?;
    let dir = place::scratch("groups")?;
    let seed = options.seed.unwrap_or_else(|| u64::from(std::process::id()));
    say(&format!("groups: seed {seed}"));
    let wanted = |name| options.only.is_empty() || options.only.iter().any(|only| only == name);
    // Start the slowest cases first.
    let mut acts = Vec::new();
    if wanted(migration::NAME) {
        acts.push(Act::Group(migration::first()));
    }
    let decoded = wanted(offsets_topic::NAME);
    if options.kills > 0 || decoded {
        acts.push(Act::Offsets { kills: options.kills, decoded });
    }
    acts.extend(member::all(&options.only).into_iter().map(Act::Group));

    let (passed, failed) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let tell = |name: &str, told: Result<String, String>| match told {
        Ok(text) => {
            passed.fetch_add(1, Ordering::Relaxed);
            say(&format!("{name:16} passed: {text}"));
        }
        Err(why) => {
            failed.fetch_add(1, Ordering::Relaxed);
            say(&format!("{name:16} FAILED: {why}"));
        }
    };
    // Run cases concurrently, since each mostly waits for session timeouts and rebalances.
    let next = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..options.jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    let Some(act) = acts.get(number) else { break };
                    let plan = plan(options, kind, &dir, number, seed);
                    if let Err(error) = plan.and_then(|plan| perform(act, &plan, seed, &tell)) {
                        tell(&format!("case {number}"), Err(error.to_string()));
                    }
                }
            });
        }
    });
    let (passed, failed) = (passed.into_inner(), failed.into_inner());
    if failed == 0 {
        fs::remove_dir_all(&dir)?;
    } else {
        say(&format!("kept {}", dir.display()));
    }
    say(&format!("groups: {passed} passed, {failed} failed"));
    Ok(failed)
}

/// Returns the broker configuration for one test case.
fn plan(options: &Options, kind: Kind, dir: &Path, number: usize, seed: u64) -> io::Result<Plan> {
    let place = dir.join(number.to_string());
    fs::create_dir_all(&place)?;
    // Concurrent cases must not probe for free ports in the same order.
    let mut ports = Seeded::new(seed ^ ((number as u64 + 1) << 32));
    let mut plan = Plan::new(kind, &place.join("broker"), &mut ports)?;
    if kind == Kind::Corelog {
        plan.arguments = vec!["--shards".into(), options.shards.to_string()];
    }
    Ok(plan)
}

/// Runs one test case from broker start to clean shutdown, and passes each result to `report`.
fn perform(
    act: &Act,
    plan: &Plan,
    seed: u64,
    tell: &(dyn Fn(&str, Result<String, String>) + Sync),
) -> io::Result<()> {
    let broker = match act {
        Act::Offsets { kills, decoded } => {
            let mut broker = Broker::start(plan)?;
            if *kills > 0 {
                let (told, running) = offsets::run(plan, broker, *kills, &mut Seeded::new(seed))?;
                broker = running;
                tell("offsets", told);
            }
            if *decoded {
                tell(offsets_topic::NAME, offsets_topic::run(plan)?);
            }
            broker
        }
        Act::Group(client) => {
            if let Some(missing) = client.missing {
                if std::env::var("CI").is_ok_and(|ci| ci == "true") {
                    tell(client.name, Err(format!("not run: {missing}")));
                } else {
                    say(&format!("{:16} not run: {missing}", client.name));
                }
                return Ok(());
            }
            let life = if client.name == migration::NAME { migration::live } else { live };
            let (told, broker) = one(client, Broker::start(plan)?, plan, life)?;
            tell(client.name, told);
            broker
        }
    };
    let stopped = broker.stop()?;
    if plan.kind == Kind::Corelog && !stopped.success() {
        return Err(io::Error::other(format!("the broker stopped with {stopped}")));
    }
    if fs::read_to_string(&plan.log).unwrap_or_default().contains("panicked") {
        return Err(io::Error::other(format!("the broker panicked, see {}", plan.log.display())));
    }
    Ok(())
}

/// A scenario for a group. Returns its result and the broker that is running at the end.
type Life = fn(&mut Story, Broker, &Plan, Stream) -> io::Result<(Result<String, String>, Broker)>;

/// Runs a scenario with one client. Returns the broker, which may have been restarted.
fn one(
    client: &Program,
    broker: Broker,
    plan: &Plan,
    live: Life,
) -> io::Result<(Result<String, String>, Broker)> {
    let topic = format!("groups.{}", client.name);
    let stream = Stream::start(plan.kafka, &topic, PARTITIONS)?;
    let mut story = Story::new(client, plan, &topic);
    let (told, broker) = live(&mut story, broker, plan, stream)?;
    // Kill any members that are still running after a failure.
    drop(story);
    Ok((told, broker))
}

/// Returns from the scenario with the error if a step fails or times out.
macro_rules! must {
    ($broker:expr, $told:expr) => {
        if let Err(why) = $told {
            return Ok((Err(why), $broker));
        }
    };
}
pub(crate) use must;

/// The standard scenario: members join, one is killed and replaced, then the broker is killed.
fn live(
    story: &mut Story,
    broker: Broker,
    plan: &Plan,
    stream: Stream,
) -> io::Result<(Result<String, String>, Broker)> {
    for _ in 0..3 {
        story.join()?;
    }
    must!(broker, story.all_read(&[0, 1, 2]));
    story.kill(0)?;
    story.join()?;
    must!(broker, story.all_read(&[3]));
    must!(broker, story.reaches(&stream.ends()?));
    broker.kill()?;
    let broker = Broker::start(plan)?;
    must!(broker, story.reaches(&stream.ends()?));
    end(story, broker, plan, stream)
}

/// Stops the producer, waits until all records are consumed and committed, has all members leave,
/// and checks that the commits survive a broker kill.
pub(crate) fn end(
    story: &mut Story,
    broker: Broker,
    plan: &Plan,
    mut stream: Stream,
) -> io::Result<(Result<String, String>, Broker)> {
    stream.stop()?;
    let ends = stream.ends()?;
    must!(broker, story.reads_all(&ends));
    must!(broker, story.commits(&ends));
    must!(broker, story.leave());
    broker.kill()?;
    let broker = Broker::start(plan)?;
    must!(broker, story.commits(&ends));
    Ok((story.judge(&ends), broker))
}
