//! Kills the broker while a compacted topic is being written and compacted. A stock client then
//! compares the topic with its in-memory model.

use std::fs;
use std::io::{self, BufRead, BufReader};
use std::process::{Command, ExitCode, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use tests::broker::{Broker, BrokerKind, LaunchPlan};
use tests::paths;
use tests::seeded::SeededRng;
use tests::suite::{exit_code, is_ci, print_line};

/// Average number of records per key.
const UPDATES: u64 = 4;
/// Maximum time to wait for the client's next line of output.
const TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug, Parser)]
#[command(name = "compact", about = "Checks compaction against a model while the broker is killed")]
struct Options {
    /// Number of keys to write and delete.
    #[arg(long, default_value_t = 20_000)]
    keys: u64,
    /// Number of times to kill the broker.
    #[arg(long, default_value_t = 5)]
    kills: u64,
    /// Seed for the records and the kill times. Random if omitted; always printed.
    #[arg(long)]
    seed: Option<u64>,
    /// Broker to test: corelog or kafka.
    #[arg(long, env = "BROKER", default_value = "corelog")]
    broker: String,
}

fn main() -> ExitCode {
    exit_code("compact", run(&Options::parse()))
}

/// A line of the client's output.
enum ClientEvent {
    /// Number of records acknowledged so far.
    Progress(u64),
    /// All records have been acknowledged.
    Written,
    /// The client's final result line.
    Finished(String),
}

fn run(options: &Options) -> io::Result<bool> {
    let kind = BrokerKind::from_name(&options.broker)
        .ok_or_else(|| io::Error::other(format!("unknown broker {}", options.broker)))?;
    let python = paths::tools().join("venv/bin/python");
    if !python.is_file() {
        print_line("compact: not run: no Python environment; see ci/tools");
        return Ok(!is_ci());
    }
    let seed = options.seed.unwrap_or_else(|| u64::from(std::process::id()));
    let records = options.keys * UPDATES;
    print_line(&format!("compact: {} keys, {records} records, seed {seed}", options.keys));
    let mut seeded = SeededRng::new(seed);
    let dir = paths::scratch("compact")?;
    let mut plan = LaunchPlan::new(kind, &dir.join("broker"), &mut seeded)?;
    if kind == BrokerKind::Corelog {
        plan.arguments = vec!["--shards".into(), "2".into()];
    }
    let mut broker = Broker::start(&plan)?;
    // The last kill happens after all records are written, while compaction is still running.
    let mut kills: Vec<u64> = (1..options.kills).map(|_| seeded.below(records)).collect();
    kills.sort_unstable();
    let mut kills = kills.into_iter().peekable();
    let started_at = Instant::now();
    let mut child = Command::new(python)
        .arg(paths::clients().join("python/compaction.py"))
        .args([&plan.bootstrap(), "compacted"])
        .args([options.keys, records, seed].map(|number| number.to_string()))
        .stdout(Stdio::piped())
        .spawn()?;
    let events = read_events(child.stdout.take().ok_or_else(|| io::Error::other("no output"))?);
    let (mut killed, mut conclusion) = (0, None);
    while conclusion.is_none() {
        let Ok(event) = events.recv_timeout(TIMEOUT) else { break };
        let kill = match event {
            ClientEvent::Progress(acknowledged) => {
                kills.next_if(|at| *at <= acknowledged).is_some()
            }
            ClientEvent::Written => {
                print_line(&format!(
                    "  written after {:.1?}, {killed} kills",
                    started_at.elapsed()
                ));
                true
            }
            ClientEvent::Finished(text) => {
                conclusion = Some(text);
                false
            }
        };
        if kill && killed < options.kills {
            broker.kill()?;
            broker = Broker::start(&plan)?;
            killed += 1;
        }
    }
    if conclusion.is_none() {
        child.kill()?;
    }
    let passed = child.wait()?.success() && killed == options.kills;
    let stopped = broker.stop()?;
    let conclusion =
        conclusion.unwrap_or_else(|| "the client exited without reporting a result".into());
    print_line(&format!("  {conclusion}; {killed} kills, {:.1?}", started_at.elapsed()));
    let log = fs::read_to_string(&plan.log).unwrap_or_default();
    let broker_ok = kind != BrokerKind::Corelog || stopped.success() && !log.contains("panicked");
    if passed && broker_ok {
        fs::remove_dir_all(&dir)?;
        print_line("compact: 1 passed, 0 failed");
    } else {
        print_line(&format!("kept {}; reproduce with: compact --seed {seed}", dir.display()));
        print_line("compact: 0 passed, 1 failed");
    }
    Ok(passed && broker_ok)
}

fn read_events(output: impl io::Read + Send + 'static) -> Receiver<ClientEvent> {
    let (sender, events) = channel();
    thread::spawn(move || {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            let event = match line.strip_prefix("P ").map(str::parse) {
                Some(Ok(count)) => ClientEvent::Progress(count),
                _ if line == "W" => ClientEvent::Written,
                _ => ClientEvent::Finished(line),
            };
            if sender.send(event).is_err() {
                break;
            }
        }
    });
    events
}
