//! Samples the CPU time of the load generator, and the CPU time and memory of the brokers, at the
//! end of every slice.

use std::cell::RefCell;
use std::net::{ToSocketAddrs, UdpSocket};
use std::sync::Arc;

use client::{Broker, ClusterView};
use runtime::World;
use serde::{Deserialize, Serialize};

use super::supervisor::{TICK, Timeline};
use super::worker::Clock;
use super::{Micros, Plan, seconds};
use crate::BenchError;

/// The resource usage of a broker at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct BrokerSample {
    /// CPU seconds since the process started.
    pub cpu_seconds: f64,
    /// Resident memory in bytes.
    pub resident_bytes: u64,
}

impl BrokerSample {
    /// Reads `process_cpu_seconds_total` and `process_resident_memory_bytes` from a page in the
    /// Prometheus text format.
    ///
    /// # Errors
    /// Names the metric that the page lacks.
    pub fn from_metrics(page: &str) -> Result<Self, String> {
        let value = |name: &str| {
            let parse = |line: &str| {
                let rest = line.strip_prefix(name).filter(|it| it.starts_with([' ', '{']))?;
                let after_labels = rest.rsplit_once('}').map_or(rest, |(_, after)| after);
                after_labels.split_whitespace().next()?.parse::<f64>().ok()
            };
            page.lines().find_map(parse).ok_or_else(|| format!("the page has no {name}"))
        };
        Ok(Self {
            cpu_seconds: value("process_cpu_seconds_total")?,
            resident_bytes: value("process_resident_memory_bytes")? as u64,
        })
    }
}

/// A source of one broker's resource usage.
#[derive(Clone)]
pub struct Scraper {
    /// Describes the source in the result.
    pub name: String,
    /// Takes a sample. It may block for a few seconds.
    pub sample: Arc<dyn Fn() -> Result<BrokerSample, String> + Send + Sync>,
}

/// The resource usage during one slice of the measurement.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Usage {
    pub(super) generator_cores: f64,
    pub(super) broker_cores: Option<f64>,
    pub(super) broker_memory_bytes: Option<u64>,
}

/// Returns the sources that the options name, or else the brokers' processes if all are local.
///
/// # Errors
/// Fails if a source that the options name cannot be read.
pub(super) fn sources(plan: &Plan, view: &ClusterView) -> Result<Vec<Scraper>, BenchError> {
    let mut sources = plan.options.scrapers.clone();
    sources.extend(plan.options.broker_pids.iter().copied().map(process));
    for source in &sources {
        (source.sample)().map_err(|error| BenchError::Plan(format!("{}: {error}", source.name)))?;
    }
    if sources.is_empty() {
        let pids: Option<Vec<u32>> = view.brokers.iter().map(local_process).collect();
        sources.extend(pids.unwrap_or_default().into_iter().map(process));
    }
    Ok(sources)
}

fn local_process(broker: &Broker) -> Option<u32> {
    let mut addresses = (broker.host.as_str(), broker.port).to_socket_addrs().ok()?;
    // Only an address of this machine can be bound.
    usage::machine::listener(addresses.find(|it| UdpSocket::bind((it.ip(), 0)).is_ok())?)
}

fn process(pid: u32) -> Scraper {
    let command = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    let sample = move || {
        let usage = usage::process::Usage::of(pid).map_err(|error| error.to_string())?;
        Ok(BrokerSample { cpu_seconds: usage.cpu_seconds(), resident_bytes: usage.resident_bytes })
    };
    let name = format!("process {pid} {}", command.trim());
    Scraper { name: name.trim_end().to_owned(), sample: Arc::new(sample) }
}

struct Sample {
    at: Micros,
    generator_seconds: f64,
    brokers: Option<BrokerSample>,
}

/// Returns the usage of each slice of the measurement, once the measurement has ended.
pub(super) async fn watch(
    world: &World,
    clock: Clock,
    timeline: &RefCell<Timeline>,
    sources: &[Scraper],
) -> Vec<Usage> {
    let mut samples = Vec::new();
    loop {
        let (end, is_decided) = {
            let timeline = timeline.borrow();
            (timeline.slice_end(samples.len()), timeline.end.is_some())
        };
        let now = clock.now(world);
        match end {
            None if is_decided => break,
            Some(end) if now >= end => samples.push(sample(world, now, sources).await),
            _ => clock.sleep_until(world, end.unwrap_or(Micros::MAX).min(now + 2 * TICK)).await,
        }
    }
    let usage = |(before, after): (&Sample, &Sample)| {
        let span = seconds((after.at - before.at).max(1));
        let brokers = before.brokers.zip(after.brokers);
        let broker_seconds = brokers.map(|(before, after)| after.cpu_seconds - before.cpu_seconds);
        Usage {
            generator_cores: (after.generator_seconds - before.generator_seconds) / span,
            // The counter decreases when a broker restarts.
            broker_cores: broker_seconds.filter(|it| *it >= 0.0).map(|it| it / span),
            broker_memory_bytes: after.brokers.map(|it| it.resident_bytes),
        }
    };
    samples.iter().zip(samples.iter().skip(1)).map(usage).collect()
}

async fn sample(world: &World, at: Micros, sources: &[Scraper]) -> Sample {
    let generator = world.process_usage().await;
    let samples = sources.iter().map(async |source| {
        let take = Arc::clone(&source.sample);
        let taken = world.blocking(move || take()).await.ok()?;
        taken
            .inspect_err(|error| tracing::warn!(source = source.name, error, "no broker usage"))
            .ok()
    });
    let samples: Option<Vec<_>> =
        futures_util::future::join_all(samples).await.into_iter().collect();
    let brokers = samples.unwrap_or_default().into_iter().reduce(|sum, one| BrokerSample {
        cpu_seconds: sum.cpu_seconds + one.cpu_seconds,
        resident_bytes: sum.resident_bytes.saturating_add(one.resident_bytes),
    });
    Sample { at, generator_seconds: generator.map_or(0.0, |it| it.cpu_time.as_secs_f64()), brokers }
}

/// A machine that generates load.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Machine {
    pub(super) share: u32,
    hostname: String,
    cpu_model: String,
    cpus: usize,
    memory_bytes: u64,
    kernel: String,
    threads: usize,
}

impl Machine {
    pub(super) fn this(plan: &Plan) -> Self {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let field = |path: &str, name: &str| {
            let text = read(path);
            let value = text.lines().find_map(|line| line.strip_prefix(name)?.split_once(':'));
            value.map(|(_, value)| value.trim().to_owned()).unwrap_or_default()
        };
        let memory_kib = field("/proc/meminfo", "MemTotal").trim_end_matches(" kB").parse::<u64>();
        Self {
            share: plan.share.number,
            hostname: read("/proc/sys/kernel/hostname").trim().to_owned(),
            cpu_model: field("/proc/cpuinfo", "model name"),
            cpus: std::thread::available_parallelism().map_or(1, usize::from),
            memory_bytes: memory_kib.unwrap_or(0) * 1024,
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            threads: plan.threads,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_metrics_are_read_with_and_without_labels() {
        let page = "# TYPE process_cpu_seconds_total counter\nprocess_cpu_seconds_total_x 9\n\
                    process_cpu_seconds_total{a=\"b c\"} 1.5 17\nprocess_resident_memory_bytes 2e3";
        let expected = BrokerSample { cpu_seconds: 1.5, resident_bytes: 2_000 };
        assert_eq!(BrokerSample::from_metrics(page), Ok(expected));
        assert!(BrokerSample::from_metrics("up 1").unwrap_err().contains("process_cpu"));
    }
}
