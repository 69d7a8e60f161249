//! Producers stay open while their partition loses their producer state. Every client must
//! continue, and its records must appear exactly once and in order.
//!
//! Each client writes to three topics: one is deleted and recreated, one has its records deleted
//! and moves to another broker, and one stays idle until its producer state expires.

mod sender;
mod served;

use std::fs;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use tests::broker::Kind;
use tests::place;
use tests::programs::Program;
use tests::seeded::Seeded;

use sender::Sender;
use served::Served;

/// Number of records sent before the state is lost, and again afterwards.
const RECORDS: i64 = 20;

#[derive(Debug, Parser)]
#[command(
    name = "producers",
    about = "Tests that real clients keep producing after a partition loses their state"
)]
struct Options {
    /// Run only these clients.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Broker to test: corelog or kafka.
    #[arg(long, env = "BROKER", default_value = "corelog")]
    broker: String,
}

/// How a partition loses a producer's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    /// The producer is idle until its state expires.
    Idle,
    /// The topic is deleted and recreated.
    Anew,
    /// The partition's records are deleted, and it moves to another broker.
    Moved,
}

const WAYS: [Way; 3] = [Way::Idle, Way::Anew, Way::Moved];

/// Cases that fail against Apache Kafka too: client, scenario, expected error and reason.
const KNOWN: [(&str, Way, &str, &str); 1] = [(
    "franz-go",
    Way::Anew,
    "UNKNOWN_TOPIC_ID",
    "it rejects a recreated topic until the application purges the old one from the client",
)];

impl Way {
    fn topic(self, client: &str) -> String {
        format!("{client}.{self:?}").to_lowercase()
    }

    /// Returns the topic's final start offset and the number of the first record there.
    fn start(self) -> (i64, i64) {
        match self {
            Self::Idle => (0, 0),
            Self::Anew => (0, RECORDS),
            Self::Moved => (RECORDS, RECORDS),
        }
    }
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            say(&format!("producers: {error}"));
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
        Program::java("java", "Sender", &[]),
        Program::python("confluent-kafka", "senders.py"),
        Program::python("kafka-python", "senders.py"),
        Program::python("aiokafka", "senders.py"),
        Program::go("franz-go", "sender"),
        Program::go("sarama", "sender"),
        Program::node("kafkajs", "kafkajs_sender.js"),
    ];
    clients.retain(|client| only.is_empty() || only.iter().any(|name| name == client.name));
    clients
}

fn run(options: &Options) -> io::Result<usize> {
    let kind = Kind::from_name(&options.broker)
        .ok_or_else(|| io::Error::other(format!("unknown broker {}", options.broker)))?;
    let began = Instant::now();
    let dir = place::scratch("producers")?;
    let mut served = Served::start(kind, &dir, &mut Seeded::new(u64::from(std::process::id())))?;
    let (mut passed, mut failed) = (0, 0);
    let mut senders = Vec::new();
    for client in clients(&options.only) {
        if let Some(missing) = client.missing {
            say(&format!("{:16} not run: {missing}", client.name));
            failed += usize::from(std::env::var("CI").is_ok_and(|ci| ci == "true"));
            continue;
        }
        for way in WAYS {
            served.create(&way.topic(client.name), way == Way::Moved)?;
        }
        let log = dir.join(format!("{}.log", client.name));
        senders.push(Sender::start(client, &served.bootstrap(), &log)?);
    }

    sender::all_send(&mut senders, &WAYS, 0);
    let names: Vec<&str> = senders.iter().map(|sender| sender.client.name).collect();
    let moved: Vec<String> = names.iter().map(|name| Way::Moved.topic(name)).collect();
    served.move_without_records(&moved)?;
    for name in &names {
        served.make_anew(&Way::Anew.topic(name))?;
    }
    sender::all_send(&mut senders, &[Way::Anew, Way::Moved], RECORDS);
    served.forget_producers()?;
    sender::all_send(&mut senders, &[Way::Idle], RECORDS);

    for sender in &senders {
        let name = sender.client.name;
        for way in WAYS {
            let (offset, first) = way.start();
            let wanted: Vec<_> = (offset..).zip(first..2 * RECORDS).collect();
            let found = served.read(&way.topic(name), offset)?;
            let trouble = sender.troubles.iter().find(|(of, _)| *of == way);
            let trouble = trouble.map(|(_, trouble)| trouble.clone());
            let known = KNOWN.iter().find(|(client, of, ..)| (*client, *of) == (name, way));
            let verdict = match (trouble, known) {
                (Some(trouble), Some((.., said, why))) if trouble.contains(said) => {
                    say(&format!("{name:16} {way:?} is known to fail: {why}"));
                    Ok(())
                }
                (Some(trouble), _) => Err(trouble),
                (None, Some(_)) => Err("passes now: remove it from the known failures".into()),
                (None, None) if found != wanted => Err(format!("unexpected records {found:?}")),
                (None, None) => Ok(()),
            };
            match verdict {
                Ok(()) => passed += 1,
                Err(why) => {
                    failed += 1;
                    say(&format!("{name:16} {way:?} FAILED: {why}"));
                }
            }
        }
    }
    let trusted = served.trusted()?;
    if trusted < senders.len() {
        failed += 1;
        say(&format!("only {trusted} batches came from unknown producers"));
    }
    drop(senders);
    served.stop()?;
    if failed == 0 {
        fs::remove_dir_all(&dir)?;
    } else {
        say(&format!("kept {}", dir.display()));
    }
    say(&format!("producers: {passed} passed, {failed} failed in {:?}", began.elapsed()));
    Ok(failed)
}
