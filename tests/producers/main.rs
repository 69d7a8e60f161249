//! Producers stay open while their partition loses their producer state. Every client must
//! continue, and its records must appear exactly once and in order.
//!
//! Each client writes to three topics: one is deleted and recreated, one has its records deleted
//! and moves to another broker, and one stays idle until its producer state expires.

mod sender;
mod served;

use std::io::{self};
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use tests::broker::BrokerKind;
use tests::paths;
use tests::programs::Program;
use tests::seeded::SeededRng;
use tests::suite::{exit_code, is_ci, print_line, remove_unless};

use sender::Sender;
use served::Deployment;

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
enum StateLoss {
    /// The producer is idle until its state expires.
    Idle,
    /// The topic is deleted and recreated.
    Recreated,
    /// The partition's records are deleted, and it moves to another broker.
    Moved,
}

const STATE_LOSSES: [StateLoss; 3] = [StateLoss::Idle, StateLoss::Recreated, StateLoss::Moved];

/// Cases that fail against Apache Kafka too: client, scenario, expected error and reason.
const KNOWN_FAILURES: [(&str, StateLoss, &str, &str); 1] = [(
    "franz-go",
    StateLoss::Recreated,
    "UNKNOWN_TOPIC_ID",
    "it rejects a recreated topic until the application purges the old one from the client",
)];

impl StateLoss {
    fn topic(self, client: &str) -> String {
        format!("{client}.{self:?}").to_lowercase()
    }

    /// Returns the topic's final start offset and the number of the first record there.
    fn start(self) -> (i64, i64) {
        match self {
            Self::Idle => (0, 0),
            Self::Recreated => (0, RECORDS),
            Self::Moved => (RECORDS, RECORDS),
        }
    }
}

fn main() -> ExitCode {
    exit_code("producers", run(&Options::parse()).map(|failed| failed == 0))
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
    let kind = BrokerKind::from_name(&options.broker)
        .ok_or_else(|| io::Error::other(format!("unknown broker {}", options.broker)))?;
    let started_at = Instant::now();
    let dir = paths::scratch("producers")?;
    let mut served =
        Deployment::start(kind, &dir, &mut SeededRng::new(u64::from(std::process::id())))?;
    let (mut passed, mut failed) = (0, 0);
    let mut senders = Vec::new();
    for client in clients(&options.only) {
        if let Some(missing) = client.missing {
            print_line(&format!("{:16} not run: {missing}", client.name));
            failed += usize::from(is_ci());
            continue;
        }
        for loss in STATE_LOSSES {
            served.create(&loss.topic(client.name), loss == StateLoss::Moved)?;
        }
        let log = dir.join(format!("{}.log", client.name));
        senders.push(Sender::start(client, &served.bootstrap(), &log)?);
    }

    sender::all_send(&mut senders, &STATE_LOSSES, 0);
    let names: Vec<&str> = senders.iter().map(|sender| sender.client.name).collect();
    let moved: Vec<String> = names.iter().map(|name| StateLoss::Moved.topic(name)).collect();
    served.move_without_records(&moved)?;
    for name in &names {
        served.recreate(&StateLoss::Recreated.topic(name))?;
    }
    sender::all_send(&mut senders, &[StateLoss::Recreated, StateLoss::Moved], RECORDS);
    served.forget_producers()?;
    sender::all_send(&mut senders, &[StateLoss::Idle], RECORDS);

    for sender in &senders {
        let name = sender.client.name;
        for loss in STATE_LOSSES {
            let (offset, first) = loss.start();
            let wanted: Vec<_> = (offset..).zip(first..2 * RECORDS).collect();
            let found = served.read(&loss.topic(name), offset)?;
            let error_text = sender.errors.iter().find(|(of, _)| *of == loss);
            let error_text = error_text.map(|(_, error_text)| error_text.clone());
            let known =
                KNOWN_FAILURES.iter().find(|(client, of, ..)| (*client, *of) == (name, loss));
            let outcome = match (error_text, known) {
                (Some(error_text), Some((.., error_name, why)))
                    if error_text.contains(error_name) =>
                {
                    print_line(&format!("{name:16} {loss:?} is known to fail: {why}"));
                    Ok(())
                }
                (Some(error_text), _) => Err(error_text),
                (None, Some(_)) => Err("passes now: remove it from the known failures".into()),
                (None, None) if found != wanted => Err(format!("unexpected records {found:?}")),
                (None, None) => Ok(()),
            };
            match outcome {
                Ok(()) => passed += 1,
                Err(why) => {
                    failed += 1;
                    print_line(&format!("{name:16} {loss:?} FAILED: {why}"));
                }
            }
        }
    }
    let trusted = served.unknown_producer_batches()?;
    if trusted < senders.len() {
        failed += 1;
        print_line(&format!("only {trusted} batches came from unknown producers"));
    }
    drop(senders);
    served.stop()?;
    remove_unless(failed > 0, &dir)?;
    print_line(&format!(
        "producers: {passed} passed, {failed} failed in {:?}",
        started_at.elapsed()
    ));
    Ok(failed)
}
