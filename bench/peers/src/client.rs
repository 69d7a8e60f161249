//! The stock client: librdkafka's producer and consumer, in a process of their own.
//!
//! The harness starts this program again with a [`Job`], pinned to a CPU if it wants, and reads an
//! [`Outcome`] from its standard output. So the client's CPU and memory are its own, and every run
//! begins with a fresh client, as it begins with a fresh topic.

mod bench;
mod consume;
mod device;
mod drain;
mod java;
mod latency;
mod logins;
#[cfg(feature = "nats")]
pub(crate) mod nats;
#[cfg(not(feature = "nats"))]
#[path = "client/without_nats.rs"]
pub(crate) mod nats;
mod payload;
pub(crate) mod produce;
mod stalled;
mod transactions;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use hdrhistogram::Histogram;
use rdkafka::ClientConfig;
use serde::{Deserialize, Serialize};

use crate::PeersError;

pub(crate) use bench::BenchJob;
pub(crate) use logins::LoginsJob;
pub(crate) use stalled::StalledJob;
pub(crate) use transactions::TransactionsJob;

/// librdkafka's settings by their names.
pub(crate) type Settings = BTreeMap<String, String>;

/// Nothing here may take longer than this.
const LIMIT: Duration = Duration::from_secs(600);

/// Whom to drive, over what.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Target {
    pub(crate) bootstrap: String,
    pub(crate) topic: String,
    pub(crate) partitions: i32,
}

/// What the client shall do.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Job {
    Produce(ProduceJob),
    Consume(ConsumeJob),
    Latency(LatencyJob),
    Bench(BenchJob),
    Drain(DrainJob),
    Java(JavaJob),
    Transactions(TransactionsJob),
    Logins(LoginsJob),
    Stalled(StalledJob),
    Device(DeviceJob),
    /// The same in the protocol of NATS.
    Nats(Box<Self>),
}

/// Records as fast as they are taken, or at a rate.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ProduceJob {
    pub(crate) target: Target,
    pub(crate) record_bytes: usize,
    /// Over all producers.
    pub(crate) records: u64,
    pub(crate) producers: usize,
    /// Records that go to one partition before the next has its turn.
    pub(crate) chunk: u64,
    /// How many keys there are; 0 for records without. With keys, librdkafka chooses the partition.
    pub(crate) keys: u64,
    /// Records a second, over all producers; 0 is as fast as they are taken.
    pub(crate) rate: u64,
    /// Words instead of noise, for compression.
    pub(crate) text: bool,
    /// Whether each record's way to its acknowledgement is timed; costs the client CPU.
    pub(crate) timed: bool,
    pub(crate) settings: Settings,
}

/// Everything the topic holds, `passes` times.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ConsumeJob {
    pub(crate) target: Target,
    pub(crate) consumers: i32,
    pub(crate) passes: u32,
    pub(crate) settings: Settings,
}

/// Records at a steady rate, each timed from the moment it was due until it was acknowledged and
/// until it was consumed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LatencyJob {
    pub(crate) target: Target,
    pub(crate) record_bytes: usize,
    /// Records a second.
    pub(crate) rate: u64,
    pub(crate) warm_up: Duration,
    pub(crate) duration: Duration,
    /// Whether there is a consumer.
    pub(crate) consume: bool,
    pub(crate) producer: Settings,
    pub(crate) consumer: Settings,
}

/// A backlog read while records go on arriving.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct DrainJob {
    /// The topic with the backlog.
    pub(crate) target: Target,
    /// How long records arrive before the draining begins.
    pub(crate) before: Duration,
    pub(crate) record_bytes: usize,
    /// Records a second.
    pub(crate) rate: u64,
    /// The broker's processes, because their CPU is wanted for the draining alone.
    pub(crate) pids: Vec<u32>,
    pub(crate) producer: Settings,
    pub(crate) consumer: Settings,
}

/// Records from Kafka's own tool.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct JavaJob {
    pub(crate) target: Target,
    pub(crate) class_path: String,
    /// Where its payloads are put.
    pub(crate) lines: PathBuf,
    pub(crate) record_bytes: usize,
    pub(crate) records: u64,
    pub(crate) settings: Settings,
}

/// Small durable writes without a broker.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct DeviceJob {
    pub(crate) file: PathBuf,
    pub(crate) duration: Duration,
}

/// What the client saw.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// By name, with the unit in the name.
    pub(crate) figures: BTreeMap<String, f64>,
    /// Whole histograms in nanoseconds, as `HdrHistogram` V2 in base64, so that runs can be merged.
    pub(crate) histograms: BTreeMap<String, String>,
}

impl Outcome {
    pub(crate) fn set(&mut self, name: &str, value: f64) {
        self.figures.insert(name.to_owned(), value);
    }

    /// The usual percentiles in microseconds, under names that begin with `name`.
    pub(crate) fn set_latency(&mut self, name: &str, latency: &Histogram<u64>) {
        for (suffix, quantile) in
            [("p50", 0.5), ("p99", 0.99), ("p999", 0.999), ("p9999", 0.9999), ("max", 1.0)]
        {
            let micros = latency.value_at_quantile(quantile) as f64 / 1e3;
            self.set(&format!("{name}_{suffix}_us"), micros);
        }
        self.set(&format!("{name}_samples"), latency.len() as f64);
        self.histograms.insert(name.to_owned(), payload::encoded(latency));
    }
}

/// Does the job; the last step of a client process.
///
/// # Errors
/// The broker refused, or lost something, or the time is up.
pub(crate) fn run(job: &Job) -> Result<Outcome, PeersError> {
    let own = std::process::id();
    let before = usage::process::Usage::of(own)?;
    let mut outcome = match job {
        Job::Produce(job) => produce::run(job)?,
        Job::Consume(job) => consume::run(job)?,
        Job::Latency(job) => latency::run(job)?,
        Job::Bench(job) => bench::run(job)?,
        Job::Drain(job) => drain::run(job)?,
        Job::Java(job) => java::run(job)?,
        Job::Transactions(job) => transactions::run(job)?,
        Job::Logins(job) => logins::run(job)?,
        Job::Stalled(job) => stalled::run(job)?,
        Job::Device(job) => device::run(job)?,
        Job::Nats(job) => nats::run(job)?,
    };
    let used = usage::process::Usage::of(own)?.since(&before);
    let children = outcome.figures.get("children_cpu_s").copied().unwrap_or(0.0);
    outcome.set("client_cpu_s", used.cpu_seconds() + children);
    outcome.set("client_peak_mib", used.peak_resident_bytes as f64 / f64::from(1 << 20));
    Ok(outcome)
}

/// A librdkafka configuration: who, then what the job says.
fn config(target: &Target, settings: &Settings) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &target.bootstrap).set("client.id", "side-by-side");
    // Else it asks for an address of the other family first.
    config.set("broker.address.family", "v4");
    for (name, value) in settings {
        config.set(name, value);
    }
    config
}

pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1_000, 600_000_000_000, 3).expect("the bounds are ordered")
}
