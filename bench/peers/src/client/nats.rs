//! The same jobs for NATS JetStream, which has its own protocol and client.
//!
//! A topic maps to a stream and each partition to a subject. There are no batches: each record is a
//! separate request with its own acknowledgement.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_nats::jetstream::consumer::push::OrderedConfig;
use async_nats::jetstream::context::{ContextBuilder, PublishAckFuture};
use async_nats::jetstream::{Context, stream};
use futures_lite::StreamExt as _;
use hdrhistogram::Histogram;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;

use super::payload::Payloads;
use super::{Job, LIMIT, LatencyJob, Outcome, ProduceJob, Target, produce};
use crate::PeersError;

/// Maximum number of unacknowledged records.
const UNDER_WAY_MAX: usize = 4_096;
/// Time allowed for consuming the last records.
const TAIL: Duration = Duration::from_secs(30);

pub(crate) fn run(job: &Job) -> Result<Outcome, PeersError> {
    match job {
        Job::Produce(job) => produce_all(job),
        Job::Latency(job) => latency(job),
        _ => Err(PeersError::Plan("this workload does not support NATS".into())),
    }
}

/// Creates a stream.
pub(crate) fn create(target: &Target) -> Result<(), PeersError> {
    let runtime = runtime()?;
    let context = runtime.block_on(connect(target))?;
    let subjects = vec![format!("{}.*", target.topic)];
    let config =
        stream::Config { name: target.topic.clone(), subjects, ..stream::Config::default() };
    runtime.block_on(context.create_stream(config)).map_err(failure)?;
    Ok(())
}

/// Deletes a stream.
pub(crate) fn delete(target: &Target) -> Result<(), PeersError> {
    let runtime = runtime()?;
    let context = runtime.block_on(connect(target))?;
    runtime.block_on(context.delete_stream(&target.topic)).map_err(failure)?;
    Ok(())
}

fn runtime() -> Result<Runtime, PeersError> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    Ok(builder.worker_threads(1).enable_all().build()?)
}

async fn connect(target: &Target) -> Result<Context, PeersError> {
    let client = async_nats::connect(&target.bootstrap).await.map_err(failure)?;
    let builder = ContextBuilder::new().timeout(LIMIT).ack_timeout(LIMIT);
    Ok(builder.max_ack_inflight(UNDER_WAY_MAX).backpressure_on_inflight(true).build(client))
}

fn failure(error: impl std::fmt::Display) -> PeersError {
    PeersError::Client(format!("NATS: {error}"))
}

/// A pending acknowledgement and the record's scheduled send time in nanoseconds since the start (0
/// if not measured).
type Sent = (PublishAckFuture, u64);

/// Awaits acknowledgements in send order and returns their latencies.
async fn settle(
    mut sent: UnboundedReceiver<Sent>,
    started: Instant,
) -> Result<Histogram<u64>, PeersError> {
    let mut latency = super::histogram();
    while let Some((acknowledged, due)) = sent.recv().await {
        acknowledged.await.map_err(failure)?;
        if due > 0 {
            latency.saturating_record((started.elapsed().as_nanos() as u64).saturating_sub(due));
        }
    }
    Ok(latency)
}

/// Sends records while a background task awaits their acknowledgements.
struct Sender {
    runtime: Arc<Runtime>,
    context: Context,
    subjects: Vec<String>,
    sent: UnboundedSender<Sent>,
    settled: JoinHandle<Result<Histogram<u64>, PeersError>>,
}

impl Sender {
    fn new(runtime: &Arc<Runtime>, target: &Target, started: Instant) -> Result<Self, PeersError> {
        let (sent, receiver) = unbounded_channel();
        Ok(Self {
            runtime: Arc::clone(runtime),
            context: runtime.block_on(connect(target))?,
            subjects: (0..target.partitions).map(|it| format!("{}.{it}", target.topic)).collect(),
            sent,
            settled: runtime.spawn(settle(receiver, started)),
        })
    }

    fn send(&self, partition: u64, payload: &[u8], due: u64) -> Result<(), PeersError> {
        let subject = self.subjects[(partition % self.subjects.len() as u64) as usize].clone();
        let publish = self.context.publish(subject, payload.to_vec().into());
        let acknowledged = self.runtime.block_on(publish).map_err(failure)?;
        self.sent.send((acknowledged, due)).map_err(failure)
    }

    /// Waits for all acknowledgements and returns their latencies.
    fn finish(self) -> Result<Histogram<u64>, PeersError> {
        drop(self.sent);
        self.runtime.block_on(self.settled).map_err(failure)?
    }
}

fn produce_all(job: &ProduceJob) -> Result<Outcome, PeersError> {
    let runtime = Arc::new(runtime()?);
    let started = Instant::now();
    let sender = Sender::new(&runtime, &job.target, started)?;
    let mut payloads = Payloads::new(job.record_bytes, job.text);
    for count in 0..job.records {
        sender.send(count / job.chunk.max(1), payloads.next(), 0)?;
    }
    sender.finish()?;
    let mut outcome = Outcome::default();
    outcome.set("seconds", started.elapsed().as_secs_f64());
    set_amount(&mut outcome, job.records, job.record_bytes);
    Ok(outcome)
}

fn set_amount(outcome: &mut Outcome, records: u64, record_bytes: usize) {
    outcome.set("records", records as f64);
    outcome.set("requests", records as f64);
    outcome.set("bytes", records as f64 * record_bytes as f64);
}

fn latency(job: &LatencyJob) -> Result<Outcome, PeersError> {
    let runtime = Arc::new(runtime()?);
    let total = (job.rate as f64 * (job.warm_up + job.duration).as_secs_f64()) as u64;
    let started = Instant::now();
    let reading = runtime.block_on(read(&job.target, total, started))?;
    let sender = Sender::new(&runtime, &job.target, started)?;
    let mut lateness = super::histogram();
    let mut payloads = Payloads::new(job.record_bytes, false);
    let mut payload = vec![0; job.record_bytes];
    let interval = 1_000_000_000 / job.rate.max(1);
    let warm_up_ns = job.warm_up.as_nanos() as u64;
    // The schedule's clock started before the connections were opened, so offset it.
    let head_start = started.elapsed().as_nanos() as u64;
    for count in 0..total {
        let since = (count + 1) * interval;
        let due_ns = head_start + since;
        let due = started + Duration::from_nanos(due_ns);
        produce::sleep_until(due);
        payload.copy_from_slice(payloads.next());
        let mark = if since >= warm_up_ns { due_ns } else { 0 };
        if let Some(front) = payload.first_chunk_mut::<8>() {
            *front = mark.to_le_bytes();
        }
        if mark > 0 {
            lateness.saturating_record(due.elapsed().as_nanos() as u64);
        }
        sender.send(count, &payload, mark)?;
    }
    let acknowledged = sender.finish()?;
    let read = runtime.block_on(async { tokio::time::timeout(TAIL, reading).await });
    let read = read.map_err(|_late| failure("records were never read"))?.map_err(failure)??;

    let mut outcome = Outcome::default();
    outcome.set("seconds", (job.warm_up + job.duration).as_secs_f64());
    set_amount(&mut outcome, total, job.record_bytes);
    outcome.set_latency("ack", &acknowledged);
    outcome.set_latency("e2e", &read);
    outcome.set_latency("gap", &lateness);
    Ok(outcome)
}

/// Spawns a task that consumes `total` records from the stream and returns their latencies.
async fn read(
    target: &Target,
    total: u64,
    started: Instant,
) -> Result<JoinHandle<Result<Histogram<u64>, PeersError>>, PeersError> {
    let client = async_nats::connect(&target.bootstrap).await.map_err(failure)?;
    let deliver_subject = client.new_inbox();
    let context = async_nats::jetstream::new(client);
    let stream = context.get_stream(&target.topic).await.map_err(failure)?;
    let config = OrderedConfig { deliver_subject, ..OrderedConfig::default() };
    let consumer = stream.create_consumer(config).await.map_err(failure)?;
    let mut messages = consumer.messages().await.map_err(failure)?;
    Ok(tokio::spawn(async move {
        let mut latency = super::histogram();
        for _ in 0..total {
            let message = messages.next().await.ok_or_else(|| failure("the stream ended"))?;
            let message = message.map_err(failure)?;
            let mark = message.payload.first_chunk().copied().unwrap_or_default();
            let due = u64::from_le_bytes(mark);
            if due > 0 {
                let now = started.elapsed().as_nanos() as u64;
                latency.saturating_record(now.saturating_sub(due));
            }
        }
        Ok(latency)
    }))
}
