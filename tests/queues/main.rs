//! Share group tests with real clients: members join and are killed, and the broker is killed,
//! while records are produced.
//!
//! Members accept most records, release some once and reject others (see [`history`] for the
//! rules). In the end every record must be accepted or rejected, every redelivery must have a
//! cause, and the delivery counts must match.

use std::fs;
use std::io::{self};
use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use tests::broker::{Broker, BrokerKind, LaunchPlan};
use tests::paths;
use tests::programs::Program;
use tests::seeded::SeededRng;
use tests::stream::Stream;
use tests::suite::{exit_code, is_ci, print_line, remove_unless};

mod group;
mod guide;
mod history;

use group::Group;

#[derive(Debug, Parser)]
#[command(
    name = "queues",
    about = "Tests share groups of real clients while members and the broker are killed"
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
    /// Number of rounds, each of which kills one member and the broker.
    #[arg(long, default_value_t = 1)]
    kills: u32,
    /// Number of partitions. With fewer partitions than members, only a share group keeps all
    /// members busy.
    #[arg(long, default_value_t = 2)]
    partitions: i32,
    /// Number of concurrent members.
    #[arg(long, default_value_t = 3)]
    members: u32,
    /// Minimum number of records, produced at a rate that takes about a minute.
    #[arg(long, default_value_t = 0)]
    records: i64,
    /// Set `share.ordering=key` on the group.
    #[arg(long)]
    ordered: bool,
}

fn main() -> ExitCode {
    exit_code("queues", run(&Options::parse()).map(|failed| failed == 0))
}

fn clients(only: &[String]) -> Vec<Program> {
    let mut clients = vec![
        Program::java("java", "ShareMember", &[]),
        Program::go("franz-go", "share"),
        Program::python("confluent-kafka", "share_members.py"),
    ];
    clients.retain(|client| only.is_empty() || only.iter().any(|name| name == client.name));
    clients
}

fn run(options: &Options) -> io::Result<usize> {
    let kind = BrokerKind::from_name(&options.broker)
        .ok_or_else(|| io::Error::other(format!("unknown broker {}", options.broker)))?;
    let dir = paths::scratch("queues")?;
    let mut ports = SeededRng::new(u64::from(std::process::id()));
    let (mut passed, mut failed) = (0, 0);
    for client in clients(&options.only) {
        if let Some(missing) = client.missing {
            failed += usize::from(is_ci());
            print_line(&format!("{:16} not run: {missing}", client.name));
            continue;
        }
        let outcome = run_scenario(&client, options, kind, &dir.join(client.name), &mut ports);
        match outcome? {
            Ok(text) => {
                passed += 1;
                print_line(&format!("{:16} passed: {text}", client.name));
            }
            Err(why) => {
                failed += 1;
                print_line(&format!("{:16} FAILED: {why}", client.name));
            }
        }
    }
    if options.only.is_empty() {
        let wrong = guide::follow(&dir, &mut ports)?;
        let outcome = wrong.as_deref().unwrap_or("the documented commands work");
        print_line(&format!("{:16} {outcome}", "docs/user/queues.md"));
        *(if wrong.is_some() { &mut failed } else { &mut passed }) += 1;
    }
    remove_unless(failed > 0, &dir)?;
    print_line(&format!("queues: {passed} passed, {failed} failed"));
    Ok(failed)
}

/// Runs the kill scenario with one client against a fresh broker.
fn run_scenario(
    client: &Program,
    options: &Options,
    kind: BrokerKind,
    dir: &Path,
    ports: &mut SeededRng,
) -> io::Result<Result<String, String>> {
    fs::create_dir_all(dir)?;
    let mut plan = LaunchPlan::new(kind, &dir.join("broker"), ports)?;
    if kind == BrokerKind::Corelog {
        plan.arguments = vec!["--shards".into(), options.shards.to_string()];
    }
    let mut broker = Broker::start(&plan)?;
    let mut stream =
        Stream::start_at(plan.kafka, "queue", options.partitions, options.records / 60)?;
    let mut group = Group::new(client, &plan, "queue", options.ordered);
    let mut outcome = group.configure();
    for _ in 0..options.members {
        group.join()?;
    }
    for _ in 0..options.kills {
        outcome = outcome.and_then(|()| group.await_all_receiving());
        if outcome.is_err() {
            break;
        }
        group.kill_first()?;
        group.join()?;
        outcome = outcome.and_then(|()| group.await_progress());
        group.note_kill(None);
        broker.kill()?;
        broker = Broker::start(&plan)?;
        outcome = outcome.and_then(|()| group.await_progress());
    }
    while outcome.is_ok() && stream.written() < options.records {
        outcome = group.await_progress();
    }
    stream.stop()?;
    let ends = stream.ends()?;
    let outcome = outcome.and_then(|()| group.await_finished(&ends));
    let outcome = outcome.and_then(|summary| group.leave().map(|()| summary));
    // Kill any members that are still running after a failure.
    drop(group);
    let stopped = broker.stop()?;
    if kind == BrokerKind::Corelog && !stopped.success() {
        return Ok(Err(format!("the broker stopped with {stopped}")));
    }
    if fs::read_to_string(&plan.log).unwrap_or_default().contains("panicked") {
        return Ok(Err(format!("the broker panicked, see {}", plan.log.display())));
    }
    Ok(outcome)
}
