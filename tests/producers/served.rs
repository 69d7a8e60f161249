//! The system under test, either a two-broker cluster or Apache Kafka, and the operations that make
//! it lose producer state.

use std::io;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use tests::batch;
use tests::broker::{Broker, BrokerKind, LaunchPlan};
use tests::cluster::{Cluster, ClusterNode, ClusterSpec};
use tests::layout::Partition;
use tests::seeded::SeededRng;
use tests::wire::{Bytes, CREATE_TOPICS, Wire};

const DELETE_TOPICS: i16 = 20;
const DELETE_RECORDS: i16 = 21;
const ALTER_CONFIGS: i16 = 44;
const BROKER: i8 = 4;
const SET: i8 = 0;
const EXISTS: i64 = 36;
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Apache Kafka's properties for the expiration check interval and the producer id expiration.
const REFERENCE: &str = "producer.id.expiration.check.interval.ms=500\nproducer.id.expiration.ms=";
const REFERENCE_MS: u64 = 15_000;

pub(crate) enum Deployment {
    Two(Cluster),
    /// Apache Kafka with a single broker, so partitions cannot move.
    Reference(Box<LaunchPlan>, Option<Broker>),
}

impl Deployment {
    pub(crate) fn start(kind: BrokerKind, dir: &Path, seeded: &mut SeededRng) -> io::Result<Self> {
        if kind == BrokerKind::Corelog {
            let arguments = ["--shards", "1", "--memory", "64MiB"].map(str::to_owned).to_vec();
            let shape =
                ClusterSpec { coordinators: 1, brokers: 2, arguments, ..ClusterSpec::default() };
            return Ok(Self::Two(Cluster::start(dir, shape, seeded)?));
        }
        let mut plan = LaunchPlan::new(kind, &dir.join("broker"), seeded)?;
        plan.settings = format!("{REFERENCE}{REFERENCE_MS}\n");
        let broker = Broker::start(&plan)?;
        Ok(Self::Reference(Box::new(plan), Some(broker)))
    }

    /// Returns the one bootstrap address that clients are given.
    pub(crate) fn bootstrap(&self) -> String {
        self.first().bootstrap()
    }

    fn first(&self) -> &LaunchPlan {
        match self {
            Self::Two(cluster) => &cluster.brokers[0].plan,
            Self::Reference(plan, _) => plan,
        }
    }

    fn any(&self) -> io::Result<Wire> {
        Wire::connect(self.first().kafka)
    }

    /// A connection to the topic's leader.
    fn leader(&self, topic: &str) -> io::Result<Wire> {
        let Self::Two(cluster) = self else { return self.any() };
        let partitions = cluster.layout()?;
        let leader = partitions.iter().find(|it| it.topic == topic).map(|it| it.leader);
        let leader = cluster.brokers.iter().find(|it| Some(i64::from(it.id)) == leader);
        let leader = leader.ok_or_else(|| io::Error::other(format!("{topic} has no leader")))?;
        Wire::connect(leader.plan.kafka)
    }

    /// Creates a topic with one partition, replicated on both brokers unless it `moves`.
    pub(crate) fn create(&self, topic: &str, moves: bool) -> io::Result<()> {
        let replicas = if moves || matches!(self, Self::Reference(..)) { 1 } else { 2 };
        let body = Bytes::default().i32(1).text(topic).i32(1).i16(replicas).i32(0).i32(0);
        let body = body.i32(10_000).i8(0);
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let mut response = self.any()?.call(CREATE_TOPICS, 4, &body)?;
            let (_throttle, _count, _name) = (response.i32()?, response.i32()?, response.text()?);
            match response.i16()? {
                0 => return Ok(()),
                // Apache Kafka is still deleting the previous topic of that name.
                EXISTS if Instant::now() < deadline => thread::sleep(POLL_INTERVAL),
                code => return Err(io::Error::other(format!("create {topic}: error {code}"))),
            }
        }
    }

    /// Deletes a topic and recreates it under the same name.
    pub(crate) fn recreate(&self, topic: &str) -> io::Result<()> {
        let body = Bytes::default().i32(1).text(topic).i32(10_000);
        let mut response = self.any()?.call(DELETE_TOPICS, 1, &body)?;
        let (_throttle, _count, _name) = (response.i32()?, response.i32()?, response.text()?);
        check_code("delete a topic", response.i16()?)?;
        self.create(topic, false)
    }

    /// Deletes all records of these topics and reassigns them to the other broker.
    pub(crate) fn move_without_records(&self, topics: &[String]) -> io::Result<()> {
        for topic in topics {
            let body = Bytes::default().i32(1).text(topic).i32(1).i32(0).i64(-1).i32(10_000);
            let mut response = self.leader(topic)?.call(DELETE_RECORDS, 0, &body)?;
            let (_throttle, _count, _name) = (response.i32()?, response.i32()?, response.text()?);
            let (_count, _index, _start) = (response.i32()?, response.i32()?, response.i64()?);
            check_code("delete records", response.i16()?)?;
        }
        let Self::Two(cluster) = self else { return Ok(()) };
        let before = cluster.layout()?;
        let wanted = |partition: &Partition| {
            let led_by = before.iter().find(|it| it.topic == partition.topic).map(|it| it.leader);
            match led_by {
                Some(leader) if topics.contains(&partition.topic) => vec![3 - leader],
                _ => partition.replicas.clone(),
            }
        };
        cluster.prefer(TIMEOUT, wanted)?;
        cluster.await_layout(TIMEOUT, |it| it.is_healthy() && it.replicas == wanted(it))
    }

    /// Waits until all producer state has expired.
    pub(crate) fn forget_producers(&self) -> io::Result<()> {
        let Self::Two(cluster) = self else {
            // Apache Kafka gives no signal for this, so sleep.
            thread::sleep(Duration::from_millis(REFERENCE_MS + 1_000));
            return Ok(());
        };
        let body = Bytes::default().i32(1).i8(BROKER).text("").i32(1);
        let body = body.text("producer.id.expiration.ms").i8(SET).text("1").i8(0);
        let mut response = self.any()?.call(ALTER_CONFIGS, 0, &body)?;
        let (_throttle, _count) = (response.i32()?, response.i32()?);
        check_code("set a config", response.i16()?)?;
        let deadline = Instant::now() + TIMEOUT;
        while sum(cluster, "corelog_known_producers")? > 0 {
            if Instant::now() > deadline {
                return Err(io::Error::other("producer state did not expire"));
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Returns the number of batches accepted from unknown producers. Apache Kafka has no such
    /// metric.
    pub(crate) fn unknown_producer_batches(&self) -> io::Result<usize> {
        match self {
            Self::Two(cluster) => sum(cluster, "corelog_unknown_producer_batches_total"),
            Self::Reference(..) => Ok(usize::MAX),
        }
    }

    /// Reads the topic from `offset`, returning each record's offset and numeric value.
    pub(crate) fn read(&self, topic: &str, offset: i64) -> io::Result<Vec<(i64, i64)>> {
        let mut wire = self.leader(topic)?;
        let (mut next, mut found) = (offset, Vec::new());
        loop {
            let (code, end, bytes) = wire.fetch(topic, 0, next)?;
            check_code("fetch", code)?;
            let values = batch::values(&bytes).filter(|values| !values.is_empty() || next == end);
            let values = values.ok_or_else(|| io::Error::other(format!("{topic}: odd batches")))?;
            for (offset, value) in values {
                let number = String::from_utf8_lossy(&value).parse().unwrap_or(-1);
                found.push((offset, number));
                next = offset + 1;
            }
            if next >= end {
                return Ok(found);
            }
        }
    }

    /// Stops all processes.
    pub(crate) fn stop(&mut self) -> io::Result<()> {
        match self {
            Self::Two(cluster) => cluster
                .brokers
                .iter_mut()
                .chain(&mut cluster.coordinators)
                .try_for_each(ClusterNode::stop),
            Self::Reference(_, broker) => broker.take().map_or(Ok(()), Broker::kill),
        }
    }
}

/// Returns a metric summed over both brokers.
fn sum(cluster: &Cluster, metric: &str) -> io::Result<usize> {
    let values = cluster.brokers.iter().map(|member| member.plan.metric(metric));
    Ok(values.sum::<io::Result<f64>>()? as usize)
}

fn check_code(what: &str, code: i64) -> io::Result<()> {
    if code == 0 { Ok(()) } else { Err(io::Error::other(format!("{what}: error {code}"))) }
}
