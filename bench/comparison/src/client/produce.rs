//! The producer job, at maximum speed or at a fixed rate.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use rdkafka::ClientContext;
use rdkafka::config::FromClientConfigAndContext;
use rdkafka::error::KafkaError;
use rdkafka::message::DeliveryResult;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer, ProducerContext};
use rdkafka::types::RDKafkaErrorCode;

use super::payload::{Payloads, Random};
use super::{LIMIT, Outcome, ProduceJob, Settings, Target};
use crate::BenchError;

/// Interval of librdkafka's statistics reports, which supply the request counts.
const STATISTICS: Duration = Duration::from_millis(500);
/// A longer interval for topics with many partitions, where each report is several megabytes.
const STATISTICS_RARELY: Duration = Duration::from_secs(3);

/// Statistics collected by the producer's callbacks.
pub(crate) struct ProducerStats {
    started: Instant,
    /// Latency from scheduled send time to acknowledgement, if records are timed.
    pub(crate) latency: Option<Mutex<Histogram<u64>>>,
    failed: AtomicU64,
    first_failure: Mutex<String>,
    requests: AtomicU64,
    sent_bytes: AtomicU64,
    reports: AtomicU64,
}

impl ProducerStats {
    pub(crate) fn new(started: Instant, timed: bool) -> Self {
        Self {
            started,
            latency: timed.then(|| Mutex::new(super::histogram())),
            failed: AtomicU64::new(0),
            first_failure: Mutex::default(),
            requests: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
            reports: AtomicU64::new(0),
        }
    }

    /// Time elapsed on the clock that scheduled send times refer to.
    pub(crate) fn age(&self) -> Duration {
        self.started.elapsed()
    }
}

impl ClientContext for ProducerStats {
    fn stats_raw(&self, statistics: &[u8]) {
        let Ok(report) = serde_json::from_slice::<serde_json::Value>(statistics) else { return };
        let brokers = report["brokers"].as_object();
        let brokers = || brokers.into_iter().flat_map(|brokers| brokers.values());
        let requests = brokers().filter_map(|broker| broker["req"]["Produce"].as_u64()).sum();
        let bytes = brokers().filter_map(|broker| broker["txbytes"].as_u64()).sum();
        self.requests.store(requests, Ordering::Relaxed);
        self.sent_bytes.store(bytes, Ordering::Relaxed);
        self.reports.fetch_add(1, Ordering::Relaxed);
    }
}

impl ProducerContext for ProducerStats {
    /// The record's scheduled send time in nanoseconds since the start, or 0 if it is not measured.
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, due: usize) {
        if let Err((error, _)) = result {
            if self.failed.fetch_add(1, Ordering::Relaxed) == 0
                && let Ok(mut first) = self.first_failure.lock()
            {
                *first = error.to_string();
            }
        } else if due > 0
            && let Some(latency) = &self.latency
            && let Ok(mut latency) = latency.lock()
        {
            let now = self.started.elapsed().as_nanos() as u64;
            latency.saturating_record(now.saturating_sub(due as u64));
        }
    }
}

/// Creates a producer with the given settings.
pub(crate) fn producer(
    target: &Target,
    settings: &Settings,
    stats: ProducerStats,
) -> Result<BaseProducer<ProducerStats>, BenchError> {
    let mut config = super::config(target, settings);
    let interval = if target.partitions > 500 { STATISTICS_RARELY } else { STATISTICS };
    config.set("statistics.interval.ms", interval.as_millis().to_string());
    if stats.latency.is_none() {
        // Latency is not measured, so skip delivery reports for successful records.
        config.set("delivery.report.only.error", "true");
    }
    Ok(BaseProducer::from_config_and_context(&config, stats)?)
}

/// Enqueues a record, waiting while librdkafka's queue is full.
pub(crate) fn send(
    producer: &BaseProducer<ProducerStats>,
    record: BaseRecord<'_, [u8], [u8], usize>,
) -> Result<(), BenchError> {
    let mut record = record;
    loop {
        match producer.send(record) {
            Ok(()) => return Ok(()),
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), back)) => {
                pause(producer);
                record = back;
            }
            Err((error, _)) => return Err(error.into()),
        }
    }
}

/// Sleeps for 0.5 ms and then serves pending callbacks. `poll` with a timeout would spin instead:
/// it rounds the remaining time down to whole milliseconds and busy-waits through the last one.
pub(crate) fn pause(producer: &BaseProducer<impl ProducerContext>) {
    thread::sleep(Duration::from_micros(500));
    producer.poll(Duration::ZERO);
}

/// Waits until all records are acknowledged.
pub(crate) fn finish(producer: &BaseProducer<ProducerStats>) -> Result<(), BenchError> {
    let deadline = Instant::now() + LIMIT;
    while producer.in_flight_count() > 0 {
        pause(producer);
        if Instant::now() > deadline {
            return Err(BenchError::Client("timed out waiting for acknowledgements".into()));
        }
    }
    let failed = producer.context().failed.load(Ordering::Relaxed);
    if failed > 0 {
        let first = producer.context().first_failure.lock();
        let first = first.map(|first| first.clone()).unwrap_or_default();
        return Err(BenchError::Client(format!("{failed} records were rejected: {first}")));
    }
    Ok(())
}

/// Waits for the next statistics report and returns the number of Produce requests and bytes sent.
pub(crate) fn sent(producer: &BaseProducer<ProducerStats>) -> (u64, u64) {
    let stats = producer.context();
    let seen = stats.reports.load(Ordering::Relaxed);
    let deadline = Instant::now() + 2 * STATISTICS_RARELY;
    while stats.reports.load(Ordering::Relaxed) == seen && Instant::now() < deadline {
        producer.poll(Duration::from_millis(20));
    }
    (stats.requests.load(Ordering::Relaxed), stats.sent_bytes.load(Ordering::Relaxed))
}

pub(crate) fn run(job: &ProduceJob) -> Result<Outcome, BenchError> {
    let started = Instant::now();
    let producers: Vec<BaseProducer<ProducerStats>> = (0..job.producers)
        .map(|_| producer(&job.target, &job.settings, ProducerStats::new(started, job.timed)))
        .collect::<Result<_, _>>()?;
    let stop = AtomicBool::new(false);
    let seconds = thread::scope(|scope| {
        if job.timed {
            for producer in &producers {
                let stop = &stop;
                scope.spawn(move || poll_until(producer, stop));
            }
        }
        let writers: Vec<_> = producers
            .iter()
            .zip(0..)
            .map(|(producer, number)| scope.spawn(move || write(job, producer, number, started)))
            .collect();
        let written: Result<Vec<()>, BenchError> = writers
            .into_iter()
            .map(|writer| {
                writer.join().unwrap_or_else(|_| Err(BenchError::Client("a thread died".into())))
            })
            .collect();
        stop.store(true, Ordering::Relaxed);
        written.map(|_| started.elapsed().as_secs_f64())
    })?;

    let mut outcome = Outcome::default();
    outcome.set("seconds", seconds);
    outcome.set("records", job.records as f64);
    outcome.set("bytes", job.records as f64 * job.record_bytes as f64);
    let sent: Vec<(u64, u64)> = producers.iter().map(sent).collect();
    outcome.set("requests", sent.iter().map(|(requests, _)| *requests).sum::<u64>() as f64);
    let sent_bytes = sent.iter().map(|(_, bytes)| *bytes).sum::<u64>() as f64;
    outcome.set("sent_per_byte", sent_bytes / (job.records as f64 * job.record_bytes as f64));
    if job.timed {
        let mut all = super::histogram();
        for producer in &producers {
            if let Some(latency) = &producer.context().latency
                && let Ok(latency) = latency.lock()
            {
                // Cannot fail: both histograms have the same bounds.
                let _added = all.add(&*latency);
            }
        }
        outcome.set_latency("ack", &all);
    }
    Ok(outcome)
}

/// Serves callbacks promptly so that their timestamps are accurate. Returns up to a second after
/// `stop` is set: the poll timeout is long because each `poll` spins through its last millisecond
/// (see [`pause`]) and many threads may be polling.
pub(crate) fn poll_until(producer: &BaseProducer<ProducerStats>, stop: &AtomicBool) {
    while !stop.load(Ordering::Relaxed) {
        producer.poll(Duration::from_secs(1));
    }
}

fn write(
    job: &ProduceJob,
    producer: &BaseProducer<ProducerStats>,
    number: u64,
    started: Instant,
) -> Result<(), BenchError> {
    let producers = job.producers as u64;
    let share = job.records / producers + u64::from(number < job.records % producers);
    let mut payloads = Payloads::new(job.record_bytes, job.text);
    let mut random = Random(0xb529_7a4d_5851_f42d ^ (number + 1).wrapping_mul(0x9e37_79b9));
    let interval_ns = (1_000_000_000 * producers).checked_div(job.rate).unwrap_or(0);
    for count in 0..share {
        let mut due = 0;
        if interval_ns > 0 {
            let at = Duration::from_nanos(interval_ns * count);
            sleep_until(started + at);
            due = at.as_nanos() as usize;
        }
        let due = if due == 0 { started.elapsed().as_nanos() as usize } else { due };
        let key;
        let mut record = BaseRecord::with_opaque_to(&job.target.topic, due);
        if job.keys > 0 {
            key = (random.next() % job.keys).to_be_bytes();
            record = record.key(&key[..]);
        } else {
            let turn = count / job.chunk.max(1) * producers + number;
            record = record.partition((turn % job.target.partitions as u64) as i32);
        }
        send(producer, record.payload(payloads.next()))?;
    }
    finish(producer)
}

/// Sleeps until `due`; returns immediately if it has passed.
pub(crate) fn sleep_until(due: Instant) {
    let left = due.saturating_duration_since(Instant::now());
    if !left.is_zero() {
        thread::sleep(left);
    }
}
