//! Every client produces with every codec, and every client consumes what all the others produced.
//!
//! Prints a table and fails if any cell fails. A client whose toolchain is missing is shown as not
//! run, which is a failure with `CI=true`. With `--cluster` there are three brokers in three racks.
//! Each client then bootstraps from a single broker (different ones for producing and consuming),
//! is assigned a rack, and fetches from the replica in that rack.

mod canary;
mod client;
mod job;
mod served;
mod table;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Parser;
use tests::broker::BrokerKind;
use tests::paths;
use tests::records;
use tests::seeded::SeededRng;
use tests::stream::now_ms;
use tests::suite::{exit_code, print_line, remove_unless};

use client::Client;
use job::{Job, Role, TopicJob};
use served::Deployment;
use table::Table;

const PARTITIONS: u32 = 3;

/// Command-line options.
#[derive(Debug, Parser)]
#[command(
    name = "matrix",
    about = "Client matrix: every client writes, every client reads it back"
)]
struct Options {
    /// Records per cell.
    #[arg(long, default_value_t = 5_000)]
    records: usize,
    /// Broker to test: corelog, kafka or kafka-flushing.
    #[arg(long, env = "BROKER", default_value = "corelog")]
    broker: String,
    /// Use three coordinators and three brokers, with three replicas for every topic.
    #[arg(long)]
    cluster: bool,
    /// Run only these clients (comma-separated names).
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Number of client programs to run concurrently.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Seed for the generated records.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Time limit for each client program, in seconds.
    #[arg(long, default_value_t = 300)]
    limit: u64,
    /// Keep the directory with the broker's data and the clients' results.
    #[arg(long)]
    keep: bool,
}

/// The state that the stages share.
struct Run {
    options: Options,
    dir: PathBuf,
    served: Deployment,
    records: PathBuf,
    table: Table,
}

fn main() -> ExitCode {
    let options = Options::parse();
    exit_code("matrix", run(options))
}

fn run(options: Options) -> io::Result<bool> {
    let kind = BrokerKind::from_name(&options.broker)
        .ok_or_else(|| io::Error::other(format!("unknown broker {}", options.broker)))?;
    let mut seeded = SeededRng::new(options.seed);
    let dir = paths::scratch("matrix")?;
    let records = dir.join("records.jsonl");
    let rows = records::generate(options.records, PARTITIONS, now_ms() - 3_600_000, &mut seeded);
    records::write(&records, &rows)?;

    let mut ports = SeededRng::new(u64::from(std::process::id()));
    let served = if options.cluster {
        Deployment::cluster(kind, &dir, &mut ports)?
    } else {
        Deployment::alone(kind, &dir, &mut ports)?
    };
    let clients = client::all(kind, &options.only);
    let table = Table::new(&clients);
    let mut run = Run { options, dir, served, records, table };
    let clients: Vec<Arc<Client>> = clients.into_iter().map(Arc::new).collect();
    let topics = run.produce(&clients)?;
    run.consume(&clients, &topics)?;
    canary::check(&mut run, &clients)?;

    for (passed, text) in run.served.stop()? {
        run.table.note(passed, text);
    }
    run.table.print(print_line);
    remove_unless(run.options.keep, &run.dir)?;
    Ok(run.table.passed())
}

impl Run {
    fn limit(&self) -> Duration {
        Duration::from_secs(self.options.limit)
    }

    /// Has every client produce one topic per codec. Returns the topic descriptions that consumers
    /// need.
    fn produce(&mut self, clients: &[Arc<Client>]) -> io::Result<Vec<TopicJob>> {
        let timer = Instant::now();
        let started = now_ms() - 1_000;
        let mut jobs = Vec::new();
        for client in clients.iter().filter(|client| client.runs() && client.produces()) {
            let topics: Vec<TopicJob> = client
                .codecs()
                .map(|codec| TopicJob::of(client, codec, &self.records, started))
                .collect();
            if !client.creates_topics {
                let maker = job::topic_maker(clients);
                job::create(maker, self, &topics)?;
            }
            jobs.push((Arc::clone(client), Job::new(Role::Produce, self, client, topics)));
        }
        let mut written = Vec::new();
        for (client, job, outcome) in job::run_all(jobs, self.options.jobs, self.limit()) {
            print_line(&format!("  {} wrote in {:?}", client.name, outcome.took));
            self.table.version(&client.name, &outcome.version);
            for topic in job.topics {
                let result = outcome.of(&topic.topic, self.options.records);
                // Skip consuming topics that were not produced completely.
                let whole = result.is_ok();
                self.table.wrote(&topic.client, &topic.codec, result);
                written.extend(whole.then_some(topic));
            }
        }
        let ended = now_ms() + 1_000;
        for topic in &mut written {
            topic.window[1] = ended;
        }
        print_line(&format!("producing took {:?}", timer.elapsed()));
        Ok(written)
    }

    /// Every client reads every topic.
    fn consume(&mut self, clients: &[Arc<Client>], topics: &[TopicJob]) -> io::Result<()> {
        let timer = Instant::now();
        let readers = clients.iter().filter(|client| client.runs() && client.consumes);
        let jobs: Vec<_> = readers
            .map(|client| {
                (Arc::clone(client), Job::new(Role::Consume, self, client, topics.to_vec()))
            })
            .collect();
        for (client, job, outcome) in job::run_all(jobs, self.options.jobs, self.limit()) {
            print_line(&format!("  {} read in {:?}", client.name, outcome.took));
            for topic in &job.topics {
                let result = outcome.of(&topic.topic, self.options.records);
                self.table.read(&topic.client, &topic.codec, &client.name, result);
            }
            self.table.version(&client.name, &outcome.version);
        }
        print_line(&format!("consuming took {:?}", timer.elapsed()));
        Ok(())
    }
}
