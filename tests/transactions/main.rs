//! Topics are copied in transactions by real clients, exactly once, while brokers and clients are killed.
//!
//! Each client reads its topic as a member of a group, and writes what it has read, and how far it has read, in one
//! transaction. Every other one it aborts. In the middle a broker and every client are killed. In the end each client reads
//! every copy: what was committed is there once and in order, and nothing else is. Beside them Kafka Streams counts words.
//! Before them Kafka Connect brings the lines of a file, and Apache Flink writes numbers, with clusters of their own.
//!
//! With `--cluster-kills` and `--cuts` it is the brokers that suffer, for as long as one likes, and a checker judges all that
//! the clients saw.

mod connect;
mod copier;
mod cuts;
mod flink;
mod kills;
mod load;
mod numbers;
mod word_count;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::iter;
use std::path::Path;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::Parser;
use tests::batch;
use tests::checker::transactions::Report;
use tests::cluster::{Cluster, Member, Shape};
use tests::device::Device;
use tests::place;
use tests::programs::Program;
use tests::seeded::Seeded;
use tests::wire::{Bytes, CREATE_TOPICS, Wire};

use copier::Copier;
use word_count::WordCount;

const PARTITIONS: i32 = 3;
/// Words for each number that is copied: Kafka Streams is quick.
const WORDS_EACH: usize = 25;
/// How long the clients may take from one kill to the next, and what they may read for.
const PATIENCE: Duration = Duration::from_secs(100);
const LOOK_AGAIN: Duration = Duration::from_millis(20);

#[derive(Debug, Parser)]
#[command(
    name = "transactions",
    about = "real clients copy topics exactly once, whoever is killed"
)]
struct Options {
    /// Only these clients.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Only applications of Kafka Streams with these group protocols.
    #[arg(long, value_delimiter = ',', default_values = word_count::PROTOCOLS)]
    protocols: Vec<String>,
    /// Records in each partition.
    #[arg(long, default_value_t = 200)]
    records: usize,
    /// How often a broker is killed; every client is killed as often.
    #[arg(long, default_value_t = 1)]
    kills: usize,
    /// Apache Flink, too: `ci/tools flink` installs it.
    #[arg(long)]
    flink: bool,
    /// Instead of copying, kill so many members of a cluster under random transactions.
    #[arg(long, default_value_t = 0)]
    cluster_kills: u64,
    /// Instead of copying, cut the power of a broker's disk so many times under random transactions.
    #[arg(long, default_value_t = 0)]
    cuts: u64,
    /// Decides who is killed and when; random when absent, and printed.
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
    match if is_campaign { suffer(&options) } else { copies() } {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            say(&format!("transactions: {error}"));
            ExitCode::FAILURE
        }
    }
}

fn say(line: &str) {
    // A closed standard output is no reason to stop testing.
    let _written = writeln!(io::stdout(), "{line}");
}

/// Kafka Streams.
const STREAMS: &str = "kafka-streams";
/// What its applications are called, each with one of its protocols.
const APPLICATIONS: [&str; 2] = ["streams/classic", "streams/own"];

/// Those that speak KIP-890, and those that do not.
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

/// Other people's connectors, each with a cluster of its own; how many failed.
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
            say(&format!("{name:16} not run: {missing}"));
            failed += usize::from(is_ci());
            continue;
        }
        let began = Instant::now();
        match check(options.kills) {
            Ok(count) => {
                say(&format!("{name:16} {count} numbers, each once, in {:?}", began.elapsed()));
            }
            Err(error) => {
                say(&format!("{name:16} FAILED: {error}"));
                failed += 1;
            }
        }
    }
    Ok(failed)
}

fn run(options: &Options) -> io::Result<usize> {
    let began = Instant::now();
    let dir = place::scratch("transactions")?;
    let arguments = ["--shards", "2", "--memory", "64MiB"].map(str::to_owned).to_vec();
    let shape = Shape { coordinators: 1, brokers: 2, arguments, ..Shape::default() };
    let mut seeded = Seeded::new(u64::from(std::process::id()));
    let mut cluster = Cluster::start(&dir, shape, &mut seeded)?;
    let port = cluster.brokers[0].plan.kafka;
    let mut failed = 0;
    let mut copiers = Vec::new();
    for client in clients(&options.only) {
        if let Some(missing) = client.missing {
            say(&format!("{:16} not run: {missing}", client.name));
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
            match judge(&found, options.records) {
                Ok(()) => passed += 1,
                Err(why) => {
                    failed += 1;
                    say(&format!("{cell} FAILED: {why}"));
                }
            }
        }
    }
    for copier in &copiers {
        let (name, commits, aborts) = (copier.client.name, copier.commits, copier.aborts);
        say(&format!("{name:16} {commits} commits, {aborts} aborts, {} starts", copier.starts));
        failed += usize::from(commits == 0 || aborts == 0);
    }
    drop((copiers, counting));
    cluster.brokers.iter_mut().chain(&mut cluster.coordinators).try_for_each(Member::stop)?;
    if failed == 0 {
        fs::remove_dir_all(&dir)?;
    } else {
        say(&format!("kept {}", dir.display()));
    }
    say(&format!(
        "transactions: {passed} passed, {failed} failed, {killed} killed, in {:?}",
        began.elapsed()
    ));
    Ok(failed)
}

/// What brokers go through, by its name and how often.
type Campaign = fn(u64, &Path, &mut Seeded) -> io::Result<Report>;

/// Has brokers fail under random transactions; how many of the histories are wrong.
fn suffer(options: &Options) -> io::Result<usize> {
    let campaigns: [(&str, u64, Campaign, Option<String>); 2] = [
        ("kills", options.cluster_kills, kills::run, None),
        ("cuts", options.cuts, cuts::run, Device::missing()),
    ];
    let (mut passed, mut failed) = (0, 0);
    for (name, rounds, campaign, missing) in campaigns.into_iter().filter(|it| it.1 > 0) {
        if let Some(missing) = load::missing().map(str::to_owned).or(missing) {
            say(&format!("{name}: not run: {missing}"));
            failed += usize::from(is_ci());
            continue;
        }
        let seed = options.seed.unwrap_or_else(|| u64::from(std::process::id()));
        say(&format!("{name}: {rounds} rounds, seed {seed}"));
        let (began, dir) = (Instant::now(), place::scratch(&format!("transactions-{name}"))?);
        let report = campaign(rounds, &dir, &mut Seeded::new(seed));
        let is_sound = report.as_ref().is_ok_and(Report::passed);
        match report {
            Ok(report) => say(report.to_string().trim_end()),
            Err(error) => say(&format!("{name}: {error}")),
        }
        if options.keep || !is_sound {
            say(&format!("kept {}", dir.display()));
        } else {
            fs::remove_dir_all(&dir)?;
        }
        (passed, failed) = (passed + usize::from(is_sound), failed + usize::from(!is_sound));
        let verdict = if is_sound { "passed" } else { "FAILED" };
        say(&format!("{name}: seed {seed} {verdict} in {:?}", began.elapsed()));
    }
    say(&format!("transactions: {passed} passed, {failed} failed"));
    Ok(failed)
}

fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|ci| ci == "true")
}

/// Has applications of Kafka Streams begin, if it is installed: one for each protocol.
fn count_words(cluster: &Cluster, options: &Options, dir: &Path) -> io::Result<Vec<WordCount>> {
    let reader = Program::java("java", "Transfer", &[]);
    let program = Program::java(STREAMS, "WordCount", &[]);
    if let Some(missing) = program.missing {
        say(&format!("{STREAMS:16} not run: {missing}"));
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

/// Has all of them work, and kills whom it may when some have begun.
fn copy(
    cluster: &mut Cluster,
    copiers: &mut [Copier],
    counting: &mut [WordCount],
    options: &Options,
) -> io::Result<usize> {
    let mut deadline = Instant::now() + PATIENCE;
    let all = options.records * PARTITIONS as usize;
    let mut killed = 0;
    loop {
        let mut left = 0;
        for copier in copiers.iter_mut() {
            left += usize::from(!copier.look(&cluster.bootstrap())?);
        }
        for counting in counting.iter_mut() {
            // While one is read another would be done before anybody is killed.
            left += usize::from(!counting.look(killed == options.kills)?);
        }
        if left == 0 {
            return Ok(killed);
        }
        if Instant::now() > deadline {
            let stuck = copiers.iter().filter(|it| !it.is_done).map(|it| it.client.name);
            let streams = counting.iter().filter(|it| !it.is_done).map(|it| it.program.name);
            let stuck: Vec<&str> = stuck.chain(streams).collect();
            return Err(io::Error::other(format!("not done in time: {}", stuck.join(", "))));
        }
        let due = all * (killed + 1) / (options.kills + 2);
        let counts = counting.iter().all(|it| it.progress() >= 100 * due / all);
        let copies = copiers.iter().all(|it| it.copied >= due || it.is_done);
        if killed < options.kills && counts && copies {
            let place = killed % cluster.brokers.len();
            cluster.brokers[place].kill()?;
            copiers.iter_mut().try_for_each(Copier::kill)?;
            counting.iter_mut().try_for_each(|it| it.kill(killed))?;
            thread::sleep(Duration::from_millis(500));
            cluster.brokers[place].start()?;
            killed += 1;
            deadline = Instant::now() + PATIENCE;
        }
        thread::sleep(LOOK_AGAIN);
    }
}

/// Whether every partition has all numbers, each once and in order.
fn judge(found: &[(i32, usize)], records: usize) -> Result<(), String> {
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
            return Err(format!("partition {partition} has {found:?} in the place of {at}"));
        }
    }
    if by_partition.is_empty() { Ok(()) } else { Err("a partition that is not there".into()) }
}

/// Makes a topic through the broker at a port.
fn create(port: u16, topic: &str, replicas: i16) -> io::Result<()> {
    let body = Bytes::default().i32(1).text(topic).i32(PARTITIONS).i16(replicas).i32(0).i32(0);
    let mut wire = Wire::connect(port)?;
    let mut answer = wire.call(CREATE_TOPICS, 4, &body.i32(10_000).i8(0))?;
    let (_throttle, _count, _name) = (answer.i32()?, answer.i32()?, answer.text()?);
    match answer.i16()? {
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
        let leader = leader.ok_or_else(|| io::Error::other(format!("nobody leads {topic}")))?;
        let index = i32::try_from(partition.index).unwrap_or(-1);
        let mut wire = Wire::connect(leader.plan.kafka)?;
        let (code, _offset) = wire.produce(topic, index, &batch::batch(&records, now_ms))?;
        if code != 0 {
            return Err(io::Error::other(format!("produce to {topic}: error {code}")));
        }
    }
    Ok(())
}
