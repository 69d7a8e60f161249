//! Share groups of real clients: members come and are killed, and so is the broker, while a stream is written.
//!
//! The members accept most records, give some back once and reject others ([`history`] has the rules). In the end every record
//! was accepted by somebody or rejected, each that came twice has a reason for it, and its count says so.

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
#[command(name = "queues", about = "real clients in share groups, killed and joined by others")]
struct Options {
    /// Only these clients.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// The broker: corelog or kafka.
    #[arg(long, env = "BROKER", default_value = "corelog")]
    broker: String,
    /// Shards of the broker.
    #[arg(long, default_value_t = 2)]
    shards: u32,
    /// How often a member and the broker are killed, each.
    #[arg(long, default_value_t = 1)]
    kills: u32,
    /// Fewer than there are members: only a share group has work for all of them.
    #[arg(long, default_value_t = 2)]
    partitions: i32,
    /// Members at a time.
    #[arg(long, default_value_t = 3)]
    members: u32,
    /// So many records at least; they are written fast enough for that to take about a minute.
    #[arg(long, default_value_t = 0)]
    records: i64,
    /// The group has `share.ordering=key`.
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
    // A closed standard output is no reason to stop testing.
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
        .ok_or_else(|| io::Error::other(format!("no broker is called {}", options.broker)))?;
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
        let told = wrong.as_deref().unwrap_or("its commands do what it says");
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

/// What a group lives through.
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
    // Members that a failure left over go at once.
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
