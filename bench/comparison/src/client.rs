//! The benchmark client: librdkafka's producer and consumer, run in a separate process.
//!
//! The harness re-executes this binary with a [`Job`], optionally pinned to a CPU, and reads an
//! [`Outcome`] from its standard output. The client's CPU and memory are therefore measured
//! separately, and every run starts with a fresh client as well as a fresh topic.

mod authentication;
mod bench;
mod consume;
mod device;
mod drain;
mod java;
mod latency;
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

use crate::BenchError;

pub(crate) use authentication::AuthenticationJob;
pub(crate) use bench::BenchJob;
pub(crate) use stalled::StalledJob;
pub(crate) use transactions::TransactionsJob;

/// librdkafka configuration properties.
pub(crate) type Settings = BTreeMap<String, String>;

/// Timeout for any client operation.
const LIMIT: Duration = Duration::from_secs(600);

/// The cluster and topic that a job runs against.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Target {
    pub(crate) bootstrap: String,
    pub(crate) topic: String,
    pub(crate) partitions: i32,
}

/// A task for the client process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Job {
    Produce(ProduceJob),
    Consume(ConsumeJob),
    Latency(LatencyJob),
    Bench(BenchJob),
    Drain(DrainJob),
    Java(JavaJob),
    Transactions(TransactionsJob),
    Authentication(AuthenticationJob),
    Stalled(StalledJob),
    Device(DeviceJob),
}

/// Produces records at maximum speed or at a fixed rate.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ProduceJob {
    pub(crate) target: Target,
    pub(crate) record_bytes: usize,
    /// Total number of records across all producers.
    pub(crate) records: u64,
    pub(crate) producers: usize,
    /// Number of consecutive records sent to one partition.
    pub(crate) chunk: u64,
    /// Number of distinct keys, or 0 for no keys. With keys, librdkafka chooses the partition.
    pub(crate) keys: u64,
    /// Records per second across all producers, or 0 for unlimited.
    pub(crate) rate: u64,
    /// Whether payloads are compressible text instead of random bytes.
    pub(crate) text: bool,
    /// Whether to measure each record's acknowledgement latency, which costs client CPU.
    pub(crate) timed: bool,
    pub(crate) settings: Settings,
}

/// Consumes the whole topic `passes` times.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ConsumeJob {
    pub(crate) target: Target,
    pub(crate) consumers: i32,
    pub(crate) passes: u32,
    pub(crate) settings: Settings,
}

/// Produces at a fixed rate and measures the time from each record's scheduled send to its
/// acknowledgement and to its consumption.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LatencyJob {
    pub(crate) target: Target,
    pub(crate) record_bytes: usize,
    /// Records per second.
    pub(crate) rate: u64,
    pub(crate) warm_up: Duration,
    pub(crate) duration: Duration,
    /// Whether to run a consumer.
    pub(crate) consume: bool,
    pub(crate) producer: Settings,
    pub(crate) consumer: Settings,
}

/// Consumes a backlog while a producer keeps writing.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct DrainJob {
    /// The topic with the backlog.
    pub(crate) target: Target,
    /// How long the producer runs before the consumer starts.
    pub(crate) before: Duration,
    pub(crate) record_bytes: usize,
    /// Records per second.
    pub(crate) rate: u64,
    /// The broker's process IDs, used to measure its CPU time during the drain phase only.
    pub(crate) pids: Vec<u32>,
    pub(crate) producer: Settings,
    pub(crate) consumer: Settings,
}

/// Produces records with Kafka's `kafka-producer-perf-test`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct JavaJob {
    pub(crate) target: Target,
    pub(crate) class_path: String,
    /// Path of the payload file to generate.
    pub(crate) lines: PathBuf,
    pub(crate) record_bytes: usize,
    pub(crate) records: u64,
    pub(crate) settings: Settings,
}

/// Measures small durable writes directly on the disk, without a broker.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct DeviceJob {
    pub(crate) file: PathBuf,
    pub(crate) duration: Duration,
}

/// The measurements of one job.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// Values by name; the name includes the unit.
    pub(crate) figures: BTreeMap<String, f64>,
    /// Full histograms in nanoseconds, as base64-encoded `HdrHistogram` V2, so that runs can be
    /// merged.
    pub(crate) histograms: BTreeMap<String, String>,
}

impl Outcome {
    pub(crate) fn set(&mut self, name: &str, value: f64) {
        self.figures.insert(name.to_owned(), value);
    }

    /// Stores the histogram and its standard percentiles, in microseconds, under keys prefixed with
    /// `name`.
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

/// Runs the job in the client process.
///
/// # Errors
/// Fails if the broker rejects a request or loses records, or if the job times out.
pub(crate) fn run(job: &Job) -> Result<Outcome, BenchError> {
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
        Job::Authentication(job) => authentication::run(job)?,
        Job::Stalled(job) => stalled::run(job)?,
        Job::Device(job) => device::run(job)?,
    };
    let used = usage::process::Usage::of(own)?.since(&before);
    let children = outcome.figures.get("children_cpu_s").copied().unwrap_or(0.0);
    outcome.set("client_cpu_s", used.cpu_seconds() + children);
    outcome.set("client_peak_mib", used.peak_resident_bytes as f64 / f64::from(1 << 20));
    Ok(outcome)
}

/// Builds a librdkafka configuration from the target and the job's settings.
fn config(target: &Target, settings: &Settings) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &target.bootstrap).set("client.id", "side-by-side");
    // Otherwise librdkafka tries IPv6 first.
    config.set("broker.address.family", "v4");
    for (name, value) in settings {
        config.set(name, value);
    }
    config
}

pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1_000, 600_000_000_000, 3).expect("the bounds are ordered")
}
