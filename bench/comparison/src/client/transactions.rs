//! Runs single-record transactions sequentially.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use rdkafka::ClientContext;
use rdkafka::config::FromClientConfigAndContext;
use rdkafka::error::KafkaError;
use rdkafka::message::DeliveryResult;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer, ProducerContext};
use serde::{Deserialize, Serialize};

use super::{LIMIT, Outcome, Settings, Target};
use crate::BenchError;

/// One producer that commits each record in its own transaction.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TransactionsJob {
    pub(crate) target: Target,
    pub(crate) record_bytes: usize,
    pub(crate) duration: Duration,
}

/// A producer context that forwards delivery results to the waiting thread.
struct DeliveryReporter(Sender<Option<KafkaError>>);

impl ClientContext for DeliveryReporter {}

impl ProducerContext for DeliveryReporter {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        // The receiver is gone if it has timed out.
        let _sent = self.0.send(result.as_ref().err().map(|(error, _)| error.clone()));
    }
}

pub(crate) fn run(job: &TransactionsJob) -> Result<Outcome, BenchError> {
    let mut config = super::config(&job.target, &Settings::new());
    config.set("transactional.id", &job.target.topic).set("linger.ms", "0");
    let (sender, delivered) = channel();
    let producer = BaseProducer::from_config_and_context(&config, DeliveryReporter(sender))?;
    let stop = AtomicBool::new(false);
    let mut outcome = Outcome::default();
    thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                producer.poll(Duration::from_millis(100));
            }
        });
        let done = (|| {
            producer.init_transactions(LIMIT)?;
            let value = vec![7; job.record_bytes];
            let (mut commits, mut count) = (super::histogram(), 0_u64);
            let began = Instant::now();
            while began.elapsed() < job.duration {
                producer.begin_transaction()?;
                let record: BaseRecord<'_, [u8], [u8]> = BaseRecord::to(&job.target.topic);
                let sent = producer.send(record.partition(0).payload(&value[..]));
                sent.map_err(|(error, _)| error)?;
                let lost =
                    |_| BenchError::Client("timed out waiting for an acknowledgement".into());
                if let Some(error) = delivered.recv_timeout(LIMIT).map_err(lost)? {
                    return Err(error.into());
                }
                // Wait until the delivery report is released. Otherwise the commit would poll for
                // another report until its timeout.
                while producer.in_flight_count() > 0 {
                    thread::yield_now();
                }
                let commit_started = Instant::now();
                producer.commit_transaction(LIMIT)?;
                commits.saturating_record(commit_started.elapsed().as_nanos() as u64);
                count += 1;
            }
            outcome.set("seconds", began.elapsed().as_secs_f64());
            outcome.set("records", count as f64);
            outcome.set("requests", count as f64);
            outcome.set("bytes", count as f64 * job.record_bytes as f64);
            outcome.set_latency("commit", &commits);
            Ok::<(), BenchError>(())
        })();
        stop.store(true, Ordering::Relaxed);
        done
    })?;
    Ok(outcome)
}
