//! A validated run: its names, its keys and values, and which thread runs which client.

use std::str::FromStr;

use client::{ClusterConfig, WireProtocol};
use protocol::batch::{Compression, HEADER_BYTES};

use super::file::{KeyDistributor, read_bytes};
use super::{Driver, Scraper, Workload};
use crate::BenchError;
use crate::payload::Random;

/// The number of distinct keys and their size in bytes, as in OMB.
const KEYS: usize = 10_000;
const KEY_BYTES: usize = 10;

const SHARES_MAX: u32 = 1_000;
const THREADS_MAX: usize = 1_024;
/// The load that one thread gets by default: clients, and records and bytes a second that are sent
/// or received.
const THREAD_CLIENTS: usize = 4;
const THREAD_RECORDS: f64 = 200e3;
const THREAD_BYTES: f64 = 128e6;

/// One machine's part of a run: share `number` of `count`, written as `2/3`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Share {
    pub(super) number: u32,
    pub(super) count: u32,
}

impl FromStr for Share {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = text.split_once('/').and_then(|(number, count)| {
            Some(Self { number: number.parse().ok()?, count: count.parse().ok()? })
        });
        parsed
            .filter(|it| it.count <= SHARES_MAX && (1..=it.count).contains(&it.number))
            .ok_or_else(|| format!("expected I/N with 1 <= I <= N <= {SHARES_MAX}, such as 2/3"))
    }
}

/// The settings of a run that are in neither file.
pub struct Options {
    /// The number of worker threads, from 1 to 1,024. No more are started than there are clients.
    /// `None` starts as many as the workload needs, up to one per CPU.
    pub threads: Option<usize>,
    /// This machine's part of the workload; `None` runs all of it.
    pub share: Option<Share>,
    /// Names the topics and groups. It must be the same for all shares.
    pub run_id: String,
    /// A name for the result.
    pub label: Option<String>,
    /// Whether the topics and groups remain after the run.
    pub keeps_topics: bool,
    /// The local broker processes to monitor. Without any, and without `scrapers`, local brokers
    /// are found by their ports.
    pub broker_pids: Vec<u32>,
    /// The metrics pages to monitor.
    pub scrapers: Vec<Scraper>,
}

/// A workload, a driver and options that were validated together.
pub struct Plan {
    pub(super) workload: Workload,
    pub(super) driver: Driver,
    pub(super) options: Options,
    pub(super) cluster: ClusterConfig,
    pub(super) share: Share,
    pub(super) threads: usize,
    /// Settings that have no effect, and why.
    pub(super) notes: Vec<String>,
    /// The payload pool: record values of `messageSize` bytes each, concatenated.
    values: Vec<u8>,
    /// Each key with its partition. Empty if records have no keys.
    pub(super) keys: Vec<([u8; KEY_BYTES], u32)>,
}

/// A producer by its index, or a consumer by the index of its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Client {
    Producer(usize),
    Consumer(usize),
}

impl Plan {
    /// Validates the run and prepares its keys and values.
    ///
    /// # Errors
    /// [`BenchError::Plan`] if settings conflict, or the payload file is unreadable or does not
    /// have `messageSize` bytes.
    pub fn new(
        workload: Workload,
        driver: Driver,
        options: Options,
        mut cluster: ClusterConfig,
    ) -> Result<Self, BenchError> {
        workload.validate().map_err(BenchError::Plan)?;
        // A broker may exceed `fetch.max.bytes` by one batch, and adds headers.
        let fetch_bytes = driver.consumer.fetch_bytes_max.unsigned_abs() as usize;
        cluster.response_bytes_max += fetch_bytes;
        let share = options.share.unwrap_or(Share { number: 1, count: 1 });
        let mut random = Random(1);
        let mut plan = Self {
            values: values(&workload, &mut random).map_err(BenchError::Plan)?,
            keys: keys(&workload, &mut random),
            threads: options.threads.unwrap_or(1),
            notes: Vec::new(),
            workload,
            driver,
            options,
            cluster,
            share,
        };
        plan.validate().map_err(BenchError::Plan)?;
        if plan.options.threads.is_none() {
            let cpus = std::thread::available_parallelism().map_or(1, usize::from);
            plan.threads = plan.threads_needed().min(cpus);
        }
        plan.threads = plan.threads.min(plan.clients().count());
        if plan.driver.requests_reset {
            let note =
                "reset: true is not applied: the run deletes only the topics that it created";
            plan.notes.push(note.to_owned());
        }
        if plan.workload.use_randomized_payloads && plan.workload.payload_file.is_some() {
            plan.notes.push("payloadFile is not used, because useRandomizedPayloads is set".into());
        }
        if !plan.workload.use_randomized_payloads && plan.workload.random_bytes_ratio > 0.0 {
            plan.notes.push("randomBytesRatio is not used without useRandomizedPayloads".into());
        }
        Ok(plan)
    }

    fn validate(&self) -> Result<(), String> {
        let (producer, id) = (&self.driver.producer, &self.options.run_id);
        let clients = self.workload.producers() + self.workload.consumers();
        let is_name = |it: char| it.is_ascii_alphanumeric() || it == '-';
        Err(if self.cluster.wire_protocol != WireProtocol::Kafka {
            "bench run supports only the Kafka protocol".to_owned()
        } else if !(1..=THREADS_MAX).contains(&self.threads) {
            format!("--threads must be from 1 to {THREADS_MAX}")
        } else if !(1..=100).contains(&id.len()) || !id.chars().all(is_name) {
            "--run-id must have 1 to 100 letters and digits or hyphens".to_owned()
        } else if self.share.count as usize > clients {
            format!("the workload has only {clients} producers and consumers to share")
        } else if self.record_bytes() + HEADER_BYTES > producer.request_bytes {
            "messageSize is too large for the producer's max.request.size".to_owned()
        } else if self.record_bytes() > producer.buffer_bytes {
            "messageSize is too large for the producer's buffer.memory".to_owned()
        } else {
            return Ok(());
        })
    }

    /// How many threads this machine's clients need. Clients on one thread share its wake-ups,
    /// which are a large part of the cost of a light load.
    fn threads_needed(&self) -> usize {
        let (workload, clients) = (&self.workload, self.clients().count());
        let is_unbounded = workload.producer_rate == 0 || workload.consumer_backlog_size_gb > 0.0;
        let is_plain =
            self.driver.producer.compression == Compression::None && self.cluster.trust.is_none();
        if is_unbounded || !is_plain {
            return clients;
        }
        let copies = 1.0 + f64::from(workload.subscriptions_per_topic);
        let records = workload.producer_rate as f64 * copies / f64::from(self.share.count);
        let bytes = records * f64::from(workload.message_size);
        let for_rate = (records / THREAD_RECORDS).max(bytes / THREAD_BYTES).ceil() as usize;
        for_rate.max(clients.div_ceil(THREAD_CLIENTS))
    }

    /// The number of record values in the payload pool; at least 1.
    pub(super) fn value_count(&self) -> usize {
        self.values.len().checked_div(self.workload.message_size as usize).unwrap_or(1)
    }

    /// The record value at `index` of the payload pool. Panics unless `index < value_count()`.
    pub(super) fn value(&self, index: usize) -> &[u8] {
        let size = self.workload.message_size as usize;
        &self.values[index * size..][..size]
    }

    /// The size of a record in a batch, rounded up by a few bytes.
    pub(super) fn record_bytes(&self) -> usize {
        let value = self.workload.message_size as usize;
        let key = if self.keys.is_empty() { 0 } else { KEY_BYTES };
        // A record has two lengths, two deltas, attributes, a key length and a header count.
        value + key + if value < 8_000 { 13 } else { 19 }
    }

    /// The clients of this machine.
    pub(super) fn clients(&self) -> impl Iterator<Item = Client> {
        let members = self.workload.consumer_per_subscription as usize;
        let producers = (0..self.workload.producers()).map(Client::Producer);
        let consumers =
            (0..self.workload.consumers()).map(move |it| Client::Consumer(it / members));
        producers
            .chain(consumers)
            .skip(self.share.number as usize - 1)
            .step_by(self.share.count as _)
    }

    /// The clients of one of this machine's threads.
    pub(super) fn clients_of(&self, thread: usize) -> impl Iterator<Item = Client> {
        self.clients().skip(thread).step_by(self.threads)
    }

    /// The common prefix of the run's topics and groups.
    pub(super) fn prefix(&self) -> String {
        format!("corelog-bench-{}", self.options.run_id)
    }

    pub(super) fn topic(&self, index: usize) -> String {
        format!("{}-{index:04}", self.prefix())
    }

    pub(super) fn topic_of(&self, client: Client) -> String {
        self.topic(match client {
            Client::Producer(index) => index / self.workload.producers_per_topic as usize,
            Client::Consumer(group) => group / self.workload.subscriptions_per_topic as usize,
        })
    }

    pub(super) fn group(&self, index: usize) -> String {
        let subscription = index % self.workload.subscriptions_per_topic as usize;
        format!("{}-sub-{subscription:03}", self.topic_of(Client::Consumer(index)))
    }

    /// The topic through which the shares of a run communicate.
    pub(super) fn control_topic(&self) -> String {
        format!("{}-control", self.prefix())
    }
}

fn values(workload: &Workload, random: &mut Random) -> Result<Vec<u8>, String> {
    let size = workload.message_size as usize;
    let mut generate = |count: usize, random_bytes: usize| {
        let mut values = vec![0; count * size];
        for value in values.chunks_mut(size.max(1)) {
            for chunk in value[..random_bytes].chunks_mut(8) {
                chunk.copy_from_slice(&random.next().to_le_bytes()[..chunk.len()]);
            }
        }
        values
    };
    if workload.use_randomized_payloads {
        let random_bytes = (size as f64 * workload.random_bytes_ratio) as usize;
        return Ok(generate(workload.randomized_payload_pool_size as usize, random_bytes));
    }
    let Some(path) = &workload.payload_file else { return Ok(generate(1, size)) };
    let named = |what: String| format!("payloadFile {}: {what}", path.display());
    match read_bytes(path, 100_000_000).map_err(named)? {
        bytes if bytes.len() == size => Ok(bytes),
        bytes => Err(named(format!("it has {} bytes, but messageSize is {size}", bytes.len()))),
    }
}

fn keys(workload: &Workload, random: &mut Random) -> Vec<([u8; KEY_BYTES], u32)> {
    let count = if workload.key_distributor == KeyDistributor::NoKey { 0 } else { KEYS };
    let partitions = workload.partitions_per_topic as usize;
    let key = |_| {
        let key: [u8; KEY_BYTES] = std::array::from_fn(|_| b'a' + random.below(26) as u8);
        (key, client::partitioner::partition_for_key(&key, partitions).unsigned_abs())
    };
    (0..count).map(key).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::workload::file::tests::workload;

    fn build(workload: Workload, driver: Driver, share: &str) -> Result<Plan, BenchError> {
        let options = Options {
            threads: Some(3),
            share: Some(share.parse().unwrap()),
            run_id: "test".to_owned(),
            label: None,
            keeps_topics: false,
            broker_pids: Vec::new(),
            scrapers: Vec::new(),
        };
        Plan::new(workload, driver, options, ClusterConfig::default())
    }

    pub(in crate::workload) fn plan(changes: &[&str], driver: Driver, share: &str) -> Plan {
        build(workload(changes), driver, share).unwrap()
    }

    #[test]
    fn every_client_runs_on_exactly_one_thread_of_one_share() {
        let changes = ["topics: 3", "producersPerTopic: 5", "consumerPerSubscription: 4"];
        let mut clients = Vec::new();
        for share in ["1/2", "2/2"] {
            let plan = plan(&changes, Driver::default(), share);
            clients.extend((0..plan.threads).flat_map(|thread| plan.clients_of(thread)));
        }
        clients.sort_unstable();
        let consumers = (0..12).map(|index| Client::Consumer(index / 4));
        assert_eq!(clients, (0..15).map(Client::Producer).chain(consumers).collect::<Vec<_>>());
    }

    #[test]
    fn the_number_of_threads_follows_the_load() {
        let needed = |producers: u32, rate: u64, size: u32, share| {
            let lines = [
                format!("producersPerTopic: {producers}"),
                format!("producerRate: {rate}"),
                format!("messageSize: {size}"),
            ];
            let mut changes = lines.each_ref().map(String::as_str).to_vec();
            changes.extend(["topics: 1", "subscriptionsPerTopic: 1", "consumerPerSubscription: 1"]);
            plan(&changes, Driver::default(), share).threads_needed()
        };
        assert_eq!(needed(1, 50_000, 1_024, "1/1"), 1);
        assert_eq!(needed(9, 1_000, 1_024, "1/1"), 3);
        assert_eq!(needed(9, 1_000_000, 100, "1/1"), 10);
        assert_eq!(needed(9, 1_000_000, 100, "1/2"), 5);
        assert_eq!(needed(9, 30_000, 10_000, "1/1"), 5);
        assert_eq!(needed(9, 0, 100, "1/1"), 10);
    }

    #[test]
    fn randomized_payloads_are_random_bytes_followed_by_zeros() {
        let changes = [
            "useRandomizedPayloads: true",
            "randomBytesRatio: 0.25",
            "randomizedPayloadPoolSize: 7",
        ];
        let plan = plan(&changes, Driver::default(), "1/1");
        let values: Vec<_> = (0..plan.value_count()).map(|index| plan.value(index)).collect();
        assert_eq!(values.iter().collect::<std::collections::BTreeSet<_>>().len(), 7);
        for value in values {
            assert!(value[..256].iter().filter(|byte| **byte != 0).count() > 240);
            assert_eq!(value[256..], [0; 768]);
        }
    }

    #[test]
    fn the_payload_file_must_have_the_message_size() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "0123456789").unwrap();
        let line = format!("payloadFile: {}", file.path().display());
        assert_eq!(
            plan(&[&line, "messageSize: 10"], Driver::default(), "1/1").values,
            b"0123456789"
        );
        let error = build(workload(&[&line]), Driver::default(), "1/1").err().unwrap();
        assert!(error.to_string().contains("10 bytes, but messageSize is 1024"), "{error}");
    }
}
