//! Consumes a backlog while a producer keeps writing, and measures the cost of the reads and their
//! effect on produce latency.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rdkafka::Offset;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use usage::process::Usage;

use super::payload::Payloads;
use super::produce::{self, ProducerStats};
use super::{DrainJob, Outcome, Target, consume};
use crate::BenchError;

pub(crate) fn run(job: &DrainJob) -> Result<Outcome, BenchError> {
    let started = Instant::now();
    let producer =
        produce::producer(&job.target, &job.producer, ProducerStats::new(started, true))?;
    let consumer = consume::consumer(&job.target, &job.consumer)?;
    let partitions = || 0..job.target.partitions;
    let mut left = consume::ends(&consumer, &job.target.topic, partitions())?;
    let stop = AtomicBool::new(false);
    let mut outcome = Outcome::default();
    thread::scope(|scope| {
        scope.spawn(|| produce::poll_until(&producer, &stop));
        let writing =
            scope.spawn(|| write((&job.target, job.record_bytes, job.rate), &producer, &stop));
        let drained = (|| {
            thread::sleep(job.before);
            take_latency(&producer, &mut outcome, "before");
            let (usage, began) = (Usage::of_all(&job.pids)?, Instant::now());
            consume::assign(&consumer, &job.target.topic, partitions(), Offset::Beginning)?;
            let (records, bytes) = consume::drain(&consumer, &mut left)?;
            let seconds = began.elapsed().as_secs_f64();
            let used = Usage::of_all(&job.pids)?.since(&usage);
            take_latency(&producer, &mut outcome, "during");
            outcome.set("seconds", seconds);
            outcome.set("records", records as f64);
            outcome.set("bytes", bytes as f64);
            outcome.set("drain_user_s", used.user_seconds);
            outcome.set("drain_system_s", used.system_seconds);
            Ok::<(), BenchError>(())
        })();
        stop.store(true, Ordering::Relaxed);
        let written = writing.join();
        drained?;
        written.unwrap_or_else(|_| Err(BenchError::Client("a thread died".into())))
    })?;
    produce::finish(&producer)?;
    set_ratio(&mut outcome);
    Ok(outcome)
}

/// Stores the ratio of p99 latency during the drain to p99 latency before it.
pub(super) fn set_ratio(outcome: &mut Outcome) {
    let ratio =
        |of: &Outcome| Some(of.figures.get("during_p99_us")? / of.figures.get("before_p99_us")?);
    if let Some(ratio) = ratio(outcome) {
        outcome.set("p99_during_per_before", ratio);
    }
}

/// Stores the latencies recorded so far in `outcome` and resets the histogram.
pub(super) fn take_latency(
    producer: &BaseProducer<ProducerStats>,
    outcome: &mut Outcome,
    name: &str,
) {
    if let Some(latency) = &producer.context().latency
        && let Ok(mut latency) = latency.lock()
    {
        outcome.set_latency(name, &latency);
        latency.reset();
    }
}

/// Sends records of `record_bytes` bytes at `rate` per second until `stop` is set.
pub(super) fn write(
    (target, record_bytes, rate): (&Target, usize, u64),
    producer: &BaseProducer<ProducerStats>,
    stop: &AtomicBool,
) -> Result<(), BenchError> {
    let began = Instant::now();
    // Scheduled send times are relative to the producer context's clock, which started earlier.
    let offset = producer.context().age();
    let mut payloads = Payloads::new(record_bytes, false);
    let interval = Duration::from_nanos(1_000_000_000 / rate.max(1));
    let mut due = Duration::ZERO;
    let mut count = 0_u64;
    while !stop.load(Ordering::Relaxed) {
        due += interval;
        produce::sleep_until(began + due);
        let partition = (count % target.partitions as u64) as i32;
        count += 1;
        let mark = (offset + due).as_nanos() as usize;
        let record: BaseRecord<'_, [u8], [u8], usize> =
            BaseRecord::with_opaque_to(&target.topic, mark);
        produce::send(producer, record.partition(partition).payload(payloads.next()))?;
    }
    Ok(())
}
