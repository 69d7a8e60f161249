//! Real clients copy topics in transactions, exactly once, while brokers and clients are killed.
//!
//! Each client consumes its topic as a group member, and commits the copied records and its offsets
//! in one transaction. It aborts every other transaction. Partway through, a broker and all clients
//! are killed. Finally each client reads every copy, which must contain exactly the committed
//! records, once and in order. Kafka Streams counts words at the same time. Before that, Kafka
//! Connect ingests a file and Apache Flink writes numbers, each against its own cluster.
//!
//! With `--cluster-kills` or `--cuts`, broker faults are injected for any number of rounds instead,
//! and a checker verifies the clients' history.

mod connect;
mod copier;
mod cuts;
mod flink;
mod kills;
mod load;
mod numbers;
mod word_count;

use std::collections::BTreeMap;
use std::io::{self};
use std::iter;
use std::path::Path;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::Parser;
use tests::batch;
use tests::checker::transactions::Report;
use tests::cluster::{Cluster, ClusterNode, ClusterSpec};
use tests::device::Device;
use tests::paths;
use tests::programs::Program;
use tests::seeded::SeededRng;
use tests::suite::{exit_code, is_ci, print_line, remove_unless};
use tests::wire::{Bytes, CREATE_TOPICS, Wire};

use copier::Copier;
use word_count::WordCount;

const PARTITIONS: i32 = 3;
/// Words produced per copied record; Kafka Streams is fast and needs more input.
const WORDS_EACH: usize = 25;
/// Timeout for the clients' progress between two kills, and for reading a topic.
const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Parser)]
#[command(
    name = "transactions",
    about = "Tests exactly-once copying by real clients while brokers and clients are killed"
)]
struct Options {
    /// Run only these clients.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Run Kafka Streams only with these group protocols.
    #[arg(long, value_delimiter = ',', default_values = word_count::PROTOCOLS)]
    protocols: Vec<String>,
    /// Records in each partition.
    #[arg(long, default_value_t = 200)]
    records: usize,
    /// Number of times to kill a broker and all clients.
    #[arg(long, default_value_t = 1)]
    kills: usize,
    /// Also test Apache Flink (install it with `ci/tools flink`).
    #[arg(long)]
    flink: bool,
    /// Instead of copying, kill cluster brokers this many times under random transactions.
    #[arg(long, default_value_t = 0)]
    cluster_kills: u64,
    /// Instead of copying, cut power to a broker's disk this many times under random transactions.
    #[arg(long, default_value_t = 0)]
    cuts: u64,
    /// Seed for the victims and the fault times. Random if omitted; always printed.
    #[arg(long)]
    seed: Option<u64>,
    /// Keep the data and the histories.
    #[arg(long)]
    keep: bool,
}

fn main() -> ExitCode {
    let options = Options::parse();
    let copies = || connectors(&options).and_then(|failed| Ok(failed + run(&options)?));
    let is_campaign = options.cluster_kills + options.cuts > 0;
    let failed = if is_campaign { run_fault_campaigns(&options) } else { copies() };
    exit_code("transactions", failed.map(|failed| failed == 0))
}

/// The name of the Kafka Streams test in `--only` and in the output.
const STREAMS: &str = "kafka-streams";
/// The names of the Kafka Streams applications, one per group protocol.
const APPLICATIONS: [&str; 2] = ["streams/classic", "streams/own"];

/// Returns the selected clients; the full list has clients with and without KIP-890.
fn clients(only: &[String]) -> Vec<Program> {
    let mut clients = vec![
        Program::java("java", "Transfer", &[]),
        Program::older_java("java-3.9", "Transfer"),
        Program::python("confluent-kafka", "transfer.py"),
        Program::go("franz-go", "transfer"),
    ];
    clients.retain(|client| only.is_empty() || only.iter().any(|name| name == client.name));
    clients
}

/// Tests the third-party connectors, each with its own cluster. Returns the number of failures.
fn connectors(options: &Options) -> io::Result<usize> {
    type Check = fn(usize) -> io::Result<usize>;
    let connect = (connect::NAME, connect::missing(), connect::run as Check);
    let flink = options.flink.then(|| (flink::NAME, flink::missing(), flink::run as Check));
    let mut failed = 0;
    for (name, missing, check) in iter::once(connect).chain(flink) {
        if !options.only.is_empty() && options.only.iter().all(|it| it != name) {
            continue;
        }
        if let Some(missing) = missing {
            print_line(&format!("{name:16} not run: {missing}"));
            failed += usize::from(is_ci());
            continue;
        }
        let started_at = Instant::now();
        match check(options.kills) {
            Ok(count) => {
                print_line(&format!(
                    "{name:16} {count} numbers, each once, in {:?}",
                    started_at.elapsed()
                ));
            }
            Err(error) => {
                print_line(&format!("{name:16} FAILED: {error}"));
                failed += 1;
            }
        }
    }
    Ok(failed)
}

fn run(options: &Options) -> io::Result<usize> {
    let started_at = Instant::now();
    let dir = paths::scratch("transactions")?;
    let arguments = ["--shards", "2", "--memory", "64MiB"].map(str::to_owned).to_vec();
    let shape = ClusterSpec { coordinators: 1, brokers: 2, arguments, ..ClusterSpec::default() };
    let mut seeded = SeededRng::new(u64::from(std::process::id()));
    let mut cluster = Cluster::start(&dir, shape, &mut seeded)?;
    let port = cluster.brokers[0].plan.kafka;
    let mut failed = 0;
    let mut copiers = Vec::new();
    for client in clients(&options.only) {
        if let Some(missing) = client.missing {
            print_line(&format!("{:16} not run: {missing}", client.name));
            failed += usize::from(is_ci());
            continue;
        }
        let topics = [format!("{}.from", client.name), format!("{}.to", client.name)];
        topics.iter().try_for_each(|topic| create(port, topic, 2))?;
        let numbers = (0..options.records).map(|number| number.to_string());
        fill(&cluster, &topics[0], &numbers.collect::<Vec<_>>())?;
        let log = dir.join(format!("{}.log", client.name));
        copiers.push(Copier::start(client, &cluster.bootstrap(), topics, log)?);
    }
    let mut counting = Vec::new();
    if options.only.is_empty() || options.only.iter().any(|name| name == STREAMS) {
        counting = count_words(&cluster, options, &dir)?;
        failed += usize::from(counting.is_empty() && is_ci());
    }
    let killed = copy(&mut cluster, &mut copiers, &mut counting, options)?;
    let mut passed = counting.len();
    for reader in &copiers {
        for written in &copiers {
            let found = reader.read(&cluster.bootstrap(), &written.topics[1])?;
            let cell = format!("{} reads what {} wrote", reader.client.name, written.client.name);
            match check_copy(&found, options.records) {
                Ok(()) => passed += 1,
                Err(why) => {
                    failed += 1;
                    print_line(&format!("{cell} FAILED: {why}"));
                }
            }
        }
    }
    for copier in &copiers {
        let (name, commits, aborts) = (copier.client.name, copier.commits, copier.aborts);
        print_line(&format!(
            "{name:16} {commits} commits, {aborts} aborts, {} starts",
            copier.starts
        ));
        failed += usize::from(commits == 0 || aborts == 0);
    }
    drop((copiers, counting));
    cluster.brokers.iter_mut().chain(&mut cluster.coordinators).try_for_each(ClusterNode::stop)?;
    remove_unless(failed > 0, &dir)?;
    print_line(&format!(
        "transactions: {passed} passed, {failed} failed, {killed} killed, in {:?}",
        started_at.elapsed()
    ));
    Ok(failed)
}

/// Injects one kind of broker fault for the given number of rounds.
type Campaign = fn(u64, &Path, &mut SeededRng) -> io::Result<Report>;

/// Injects broker faults under random transactions. Returns the number of failed runs.
fn run_fault_campaigns(options: &Options) -> io::Result<usize> {
    let campaigns: [(&str, u64, Campaign, Option<String>); 2] = [
        ("kills", options.cluster_kills, kills::run, None),
        ("cuts", options.cuts, cuts::run, Device::missing()),
    ];
    let (mut passed, mut failed) = (0, 0);
    for (name, rounds, campaign, missing) in campaigns.into_iter().filter(|it| it.1 > 0) {
        if let Some(missing) = load::missing().map(str::to_owned).or(missing) {
            print_line(&format!("{name}: not run: {missing}"));
            failed += usize::from(is_ci());
            continue;
        }
        let seed = options.seed.unwrap_or_else(|| u64::from(std::process::id()));
        print_line(&format!("{name}: {rounds} rounds, seed {seed}"));
        let (started_at, dir) = (Instant::now(), paths::scratch(&format!("transactions-{name}"))?);
        let report = campaign(rounds, &dir, &mut SeededRng::new(seed));
        let is_sound = report.as_ref().is_ok_and(Report::passed);
        match report {
            Ok(report) => print_line(report.to_string().trim_end()),
            Err(error) => print_line(&format!("{name}: {error}")),
        }
        remove_unless(options.keep || !is_sound, &dir)?;
        (passed, failed) = (passed + usize::from(is_sound), failed + usize::from(!is_sound));
        let status = if is_sound { "passed" } else { "FAILED" };
        print_line(&format!("{name}: seed {seed} {status} in {:?}", started_at.elapsed()));
    }
    print_line(&format!("transactions: {passed} passed, {failed} failed"));
    Ok(failed)
}

/// Starts one Kafka Streams application per group protocol, if Kafka Streams is installed.
fn count_words(cluster: &Cluster, options: &Options, dir: &Path) -> io::Result<Vec<WordCount>> {
    let reader = Program::java("java", "Transfer", &[]);
    let program = Program::java(STREAMS, "WordCount", &[]);
    if let Some(missing) = program.missing {
        print_line(&format!("{STREAMS:16} not run: {missing}"));
        return Ok(Vec::new());
    }
    let port = cluster.brokers[0].plan.kafka;
    create(port, WordCount::WORDS, 2)?;
    let records = options.records * WORDS_EACH;
    fill(cluster, WordCount::WORDS, &WordCount::words(records).collect::<Vec<_>>())?;
    let words = records * PARTITIONS as usize;
    let wanted = word_count::PROTOCOLS.into_iter().zip(APPLICATIONS);
    let wanted = wanted.filter(|(protocol, _)| options.protocols.iter().any(|it| it == protocol));
    let start = |(protocol, name): (&'static str, &'static str)| {
        create(port, &WordCount::counts(protocol), 2)?;
        let programs = [program.named(name), reader.clone()];
        let dir = dir.join(format!("{STREAMS}-{protocol}"));
        WordCount::start(programs, cluster.bootstrap(), protocol, dir, words)
    };
    wanted.map(start).collect()
}

/// Runs the clients to completion, killing them and a broker at intervals of progress. Returns the
/// number of kills.
fn copy(
    cluster: &mut Cluster,
    copiers: &mut [Copier],
    counting: &mut [WordCount],
    options: &Options,
) -> io::Result<usize> {
    let mut deadline = Instant::now() + TIMEOUT;
    let all = options.records * PARTITIONS as usize;
    let mut killed = 0;
    loop {
        // Check the deadline before polling: reading Kafka Streams' output can block past it, and
        // a client that finished during that read must not be reported as late.
        let is_late = Instant::now() > deadline;
        let mut left = 0;
        for copier in copiers.iter_mut() {
            left += usize::from(!copier.poll(&cluster.bootstrap())?);
        }
        for counting in counting.iter_mut() {
            // Defer reading until after the last kill; otherwise another client could finish
            // meanwhile, before it is killed.
            left += usize::from(!counting.poll(killed == options.kills)?);
        }
        if left == 0 {
            return Ok(killed);
        }
        if is_late {
            let stuck = copiers.iter().filter(|it| !it.is_done).map(|it| it.client.name);
            let streams = counting.iter().filter(|it| !it.is_done).map(|it| it.program.name);
            let stuck: Vec<&str> = stuck.chain(streams).collect();
            return Err(io::Error::other(format!("not done in time: {}", stuck.join(", "))));
        }
        let due = all * (killed + 1) / (options.kills + 2);
        let counts = counting.iter().all(|it| it.progress() >= 100 * due / all);
        let copies = copiers.iter().all(|it| it.copied >= due || it.is_done);
        if killed < options.kills && counts && copies {
            let index = killed % cluster.brokers.len();
            cluster.brokers[index].kill()?;
            copiers.iter_mut().try_for_each(Copier::kill)?;
            counting.iter_mut().try_for_each(|it| it.kill(killed))?;
            thread::sleep(Duration::from_millis(500));
            cluster.brokers[index].start()?;
            killed += 1;
            deadline = Instant::now() + TIMEOUT;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Checks that every partition contains all numbers exactly once and in order.
fn check_copy(found: &[(i32, usize)], records: usize) -> Result<(), String> {
    let mut by_partition: BTreeMap<i32, Vec<usize>> = BTreeMap::new();
    for (partition, value) in found {
        by_partition.entry(*partition).or_default().push(*value);
    }
    for partition in 0..PARTITIONS {
        let values = by_partition.remove(&partition).unwrap_or_default();
        let same = values.iter().zip(0..records).take_while(|(value, wanted)| **value == *wanted);
        let at = same.count();
        if at < records || values.len() > records {
            let found = values.get(at);
            return Err(format!("partition {partition} has {found:?} instead of {at}"));
        }
    }
    if by_partition.is_empty() { Ok(()) } else { Err("records from an unknown partition".into()) }
}

/// Creates a topic through the broker at `port`.
fn create(port: u16, topic: &str, replicas: i16) -> io::Result<()> {
    let body = Bytes::default().i32(1).text(topic).i32(PARTITIONS).i16(replicas).i32(0).i32(0);
    let mut wire = Wire::connect(port)?;
    let mut response = wire.call(CREATE_TOPICS, 4, &body.i32(10_000).i8(0))?;
    let (_throttle, _count, _name) = (response.i32()?, response.i32()?, response.text()?);
    match response.i16()? {
        0 => Ok(()),
        code => Err(io::Error::other(format!("create {topic}: error {code}"))),
    }
}

/// Writes the values into each partition.
fn fill(cluster: &Cluster, topic: &str, values: &[String]) -> io::Result<()> {
    let records: Vec<Vec<u8>> =
        (0..).zip(values).map(|(at, value)| batch::record(at, b"", value.as_bytes())).collect();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now_ms = i64::try_from(now.as_millis()).unwrap_or(i64::MAX);
    let layout = cluster.layout()?;
    for partition in layout.iter().filter(|it| it.topic == topic) {
        let leader = cluster.brokers.iter().find(|it| i64::from(it.id) == partition.leader);
        let leader = leader.ok_or_else(|| io::Error::other(format!("{topic} has no leader")))?;
        let index = i32::try_from(partition.index).unwrap_or(-1);
        let mut wire = Wire::connect(leader.plan.kafka)?;
        let (code, _offset) = wire.produce(topic, index, &batch::batch(&records, now_ms))?;
        if code != 0 {
            return Err(io::Error::other(format!("produce to {topic}: error {code}")));
        }
    }
    Ok(())
}
