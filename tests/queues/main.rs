//! Share group tests with real clients: members join and are killed, and the broker is killed,
//! while records are produced.
//!
//! Members accept most records, release some once and reject others (see [`history`] for the
//! rules). In the end every record must be accepted or rejected, every redelivery must have a
//! cause, and the delivery counts must match.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use tests::broker::{Broker, Kind, Plan};
use tests::place;
use tests::programs::Program;
use tests::seeded::Seeded;
use tests::stream::Stream;

mod group;
mod guide;
mod history;

use group::Group;

#[derive(Debug, Parser)]
#[command(name = "queues", about = "Tests share groups of real clients while members and the broker are killed")]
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
    match run(&Options::parse()) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            say(&format!("queues: {error}"));
            ExitCode::FAILURE
        }
    }
}

fn say(line: &str) {
    // Keep testing even if stdout is closed.
    let _written = writeln!(io::stdout(), "{line}");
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
    let kind = Kind::from_name(&options.broker)
        .ok_or_else(|| io::Error::other(format!("unknown broker {}", options.broker)))?;
    let dir = place::scratch("queues")?;
    let mut ports = Seeded::new(u64::from(std::process::id()));
    let (mut passed, mut failed) = (0, 0);
    for client in clients(&options.only) {
        if let Some(missing) = client.missing {
            let must = std::env::var("CI").is_ok_and(|ci| ci == "true");
            failed += usize::from(must);
            say(&format!("{:16} not run: {missing}", client.name));
            continue;
        }
        let told = live(&client, options, kind, &dir.join(client.name), &mut ports);
        match told? {
            Ok(text) => {
                passed += 1;
                say(&format!("{:16} passed: {text}", client.name));
            }
            Err(why) => {
                failed += 1;
                say(&format!("{:16} FAILED: {why}", client.name));
            }
        }
    }
    if options.only.is_empty() {
        let wrong = guide::follow(&dir, &mut ports)?;
        let told = wrong.as_deref().unwrap_or("the documented commands work");
        say(&format!("{:16} {told}", "docs/queues.md"));
        *(if wrong.is_some() { &mut failed } else { &mut passed }) += 1;
    }
    if failed == 0 {
        fs::remove_dir_all(&dir)?;
    } else {
        say(&format!("kept {}", dir.display()));
    }
    say(&format!("queues: {passed} passed, {failed} failed"));
    Ok(failed)
}

/// Runs the kill scenario with one client against a fresh broker.
fn live(
    client: &Program,
    options: &Options,
    kind: Kind,
    dir: &Path,
    ports: &mut Seeded,
) -> io::Result<Result<String, String>> {
    fs::create_dir_all(dir)?;
    let mut plan = Plan::new(kind, &dir.join("broker"), ports)?;
    if kind == Kind::Corelog {
        plan.arguments = vec!["--shards".into(), options.shards.to_string()];
    }
    let mut broker = Broker::start(&plan)?;
    let mut stream =
        Stream::start_at(plan.kafka, "queue", options.partitions, options.records / 60)?;
    let mut group = Group::new(client, &plan, "queue", options.ordered);
    let mut told = group.configure();
    for _ in 0..options.members {
        group.join()?;
    }
    for _ in 0..options.kills {
        told = told.and_then(|()| group.all_work());
        if told.is_err() {
            break;
        }
        group.kill_first()?;
        group.join()?;
        told = told.and_then(|()| group.works_on());
        group.note_kill(None);
        broker.kill()?;
        broker = Broker::start(&plan)?;
        told = told.and_then(|()| group.works_on());
    }
    while told.is_ok() && stream.written() < options.records {
        told = group.works_on();
    }
    stream.stop()?;
    let ends = stream.ends()?;
    let told = told.and_then(|()| group.finishes(&ends));
    let told = told.and_then(|verdict| group.leave().map(|()| verdict));
    // Kill any members that are still running after a failure.
    drop(group);
    let stopped = broker.stop()?;
    if kind == Kind::Corelog && !stopped.success() {
        return Ok(Err(format!("the broker stopped with {stopped}")));
    }
    if fs::read_to_string(&plan.log).unwrap_or_default().contains("panicked") {
        return Ok(Err(format!("the broker panicked, see {}", plan.log.display())));
    }
    Ok(told)
}
