//! Connects the shares of a run through a topic, so that they need no connections to each other.
//!
//! Every share repeats its status ten times a second, and share 1 adds the timeline. Each message
//! replaces the previous one, so a lost message does no harm.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{
    ClientError, Cluster, Consumer, ConsumerConfig, Producer, ProducerConfig, Record, Seek,
};
use runtime::World;
use serde::{Deserialize, Serialize};

use super::supervisor::{START_TIMEOUT, Status, Timeline};
use super::worker::is_transient;
use super::{Micros, Plan, SECOND, Share};
use crate::BenchError;

/// A share that has reported before counts as failed after this long without a message.
const SILENCE_TIMEOUT: Micros = 120 * SECOND;

#[derive(Debug, Serialize, Deserialize)]
struct Message {
    share: u32,
    /// A random number that identifies the process.
    process: u64,
    /// A checksum of everything that must be the same for all shares.
    fingerprint: u32,
    status: Status,
    timeline: Option<Timeline>,
}

pub(super) struct Exchange {
    topic: String,
    share: Share,
    process: u64,
    fingerprint: u32,
    producer: Producer,
    consumer: Consumer,
    opened_at: Micros,
    /// The last message of each other share, and when it arrived.
    peers: BTreeMap<u32, (Message, Micros)>,
    conflict: Option<String>,
}

impl Exchange {
    /// Waits until share 1 has created the control topic.
    pub(super) async fn open(world: &World, plan: &Plan) -> Result<Self, BenchError> {
        let topic = plan.control_topic();
        // A fetch would delay the produce requests on a shared connection.
        let [writing, reading] =
            [(); 2].map(|()| Cluster::unconnected(world, plan.cluster.clone()));
        let deadline = world.now() + Duration::from_micros(START_TIMEOUT);
        for cluster in [&writing, &reading] {
            while let Err(error) = cluster.topic(&topic).await {
                if world.is_stopping() {
                    return Err(BenchError::Interrupted);
                }
                if !is_transient(&error) || world.now() > deadline {
                    return Err(BenchError::Plan(format!("share 1 has not started: {error}")));
                }
                world.sleep(Duration::from_millis(250)).await;
            }
        }
        let config = ProducerConfig { auto_create_topics: false, ..ProducerConfig::default() };
        let producer = Producer::new(&writing, config)?;
        producer.prepare(&topic).await?;
        let consumer = Consumer::new(&reading, ConsumerConfig::default());
        let assigned = consumer.assign(&topic, 0, Seek::Latest).await;
        assigned.map_err(|error| ClientError::Config(error.to_string()))?;
        Ok(Self {
            topic,
            share: plan.share,
            process: world.random(),
            fingerprint: fingerprint(plan),
            producer,
            consumer,
            opened_at: world.wall_us(),
            peers: BTreeMap::new(),
            conflict: None,
        })
    }

    pub(super) fn publish(&self, status: &Status, timeline: &Timeline) {
        let message = Message {
            share: self.share.number,
            process: self.process,
            fingerprint: self.fingerprint,
            status: status.clone(),
            timeline: (self.share.number == 1).then(|| timeline.clone()),
        };
        let value = serde_json::to_vec(&message).expect("a message has only string keys");
        if let Err(error) = self.producer.try_send(Record::to(&self.topic).value(&value)) {
            tracing::debug!(%error, "a status message was not sent");
        }
    }

    /// Waits until the published messages are stored.
    pub(super) async fn flush(&self) {
        self.producer.flush().await;
    }

    /// Reads the messages that have arrived. Returns why the run cannot continue, if so.
    pub(super) async fn receive(&mut self, now: Micros) -> Option<String> {
        while let Ok(Some(fetched)) = self.consumer.poll(Duration::ZERO).await {
            for record in fetched.records() {
                match serde_json::from_slice(record.value.unwrap_or_default()) {
                    Ok(message) => self.accept(message, now),
                    Err(error) => self.conflict = Some(format!("invalid status message: {error}")),
                }
            }
        }
        let silent = self.peers.iter().find(|(_, (_, at))| now > at + SILENCE_TIMEOUT);
        let silent = silent.map(|(share, _)| format!("share {share} has stopped reporting"));
        let is_alone = self.peers.is_empty() && now > self.opened_at + START_TIMEOUT;
        let alone = is_alone.then(|| "no other share has reported".to_owned());
        self.conflict.clone().or(silent).or(alone)
    }

    fn accept(&mut self, message: Message, now: Micros) {
        let share = message.share;
        if message.process == self.process {
            return;
        }
        let is_taken = self.peers.get(&share).is_some_and(|(it, _)| it.process != message.process);
        if message.fingerprint != self.fingerprint || !(1..=self.share.count).contains(&share) {
            let what = "workload, client settings, version or number of shares";
            self.conflict = Some(format!("share {share} differs in its {what}"));
        } else if is_taken || share == self.share.number {
            self.conflict = Some(format!("two processes run share {share}"));
        } else {
            self.peers.insert(share, (message, now));
        }
    }

    /// The sum of the statuses of all other shares.
    pub(super) fn others(&self) -> Status {
        let (mut sum, unknown) = (Status::default(), Status::unknown());
        for share in (1..=self.share.count).filter(|share| *share != self.share.number) {
            let mut status = self.peers.get(&share).map_or(&unknown, |(it, _)| &it.status).clone();
            status.error = status.error.map(|error| format!("share {share}: {error}"));
            sum.add(&status);
        }
        sum
    }

    /// The last timeline from share 1.
    pub(super) fn timeline(&self) -> Option<&Timeline> {
        self.peers.get(&1)?.0.timeline.as_ref()
    }
}

fn fingerprint(plan: &Plan) -> u32 {
    // Paths and connection settings may differ between machines.
    let workload = super::Workload { payload_file: None, ..plan.workload.clone() };
    let (driver, version) = (&plan.driver, env!("CARGO_PKG_VERSION"));
    let shared = (workload, &driver.producer, &driver.consumer, plan.share.count, version);
    protocol::crc::crc32c(format!("{shared:?}").as_bytes())
}
