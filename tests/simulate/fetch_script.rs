//! Sends incremental fetches (KIP-227) over many partitions to one broker, so that
//! `ci/instructions` can count its instructions. Before each fetch, one partition gets a record.

use std::time::Duration;

use broker::config::BrokerConfig;
use client::{Admin, ClusterConfig, NewTopic, Producer, ProducerConfig, Record};
use protocol::kafka::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use protocol::kafka::{Api, RequestHeader, ResponseHeader};
use protocol::reader::Reader;
use protocol::wire::{Version, Wire};
use protocol::{ErrorCode, TopicId};
use runtime::sim::{NodeId, Sim};
use runtime::{Receiver, Sender, TaskClass};

use crate::load::connect_to;
use crate::machines::{ClusterNode, KAFKA, only_broker, only_coordinator};

const BROKER: ClusterNode = ClusterNode::Broker(1);
const CLIENT: NodeId = NodeId(30);
const TOPIC: &str = "script";
const VERSION: Version = Version { number: 15, flexible: true };
/// Requests before the first counted one.
const WARM_UP: u64 = 8;

/// What is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum FetchScript {
    /// A fetch that finds the record.
    Ready,
    /// A fetch that waits for the record, and the produce request that appends it.
    Waiting,
    /// The same fetch as `ready`, without a session.
    Sessionless,
}

#[derive(Debug, clap::Args)]
pub(crate) struct FetchOptions {
    /// Instead of schedules, send fetches over many partitions to one broker, for instruction
    /// counting with callgrind.
    #[arg(long)]
    pub(crate) fetch_script: Option<FetchScript>,
    /// Number of partitions that each fetch follows.
    #[arg(long, default_value_t = 6)]
    fetch_partitions: usize,
    /// Number of shards over which the partitions are spread.
    #[arg(long, default_value_t = 1)]
    fetch_shards: usize,
}

/// Runs the script with `requests` counted fetches.
pub(crate) fn play(script: FetchScript, options: &FetchOptions, requests: u64) {
    let (sim, shards) = (Sim::new(1), options.fetch_shards);
    assert!((1..=options.fetch_partitions).contains(&shards), "each shard needs a partition");
    let coordinators = sim.world(ClusterNode::Coordinator(1).machine());
    coordinators.clone().spawn(TaskClass::Serve, async move {
        let served = coordinator::serve(coordinators, only_coordinator(), |_| {}).await;
        panic!("the coordinator has ended: {served:?}");
    });
    let config = BrokerConfig { shards, journal_bytes: 32 << 20, ..only_broker(1) };
    let worlds = sim.shards(BROKER.machine(), shards);
    sim.world(BROKER.machine()).spawn(TaskClass::Serve, async move {
        let served = broker::serve(worlds, config, |_| {}).await;
        panic!("the broker has ended: {served:?}");
    });
    let played = sim.run(|_| send_requests(&sim, script, options, requests));
    played.unwrap_or_else(|stuck| panic!("{stuck}"));
}

async fn send_requests(sim: &Sim, script: FetchScript, options: &FetchOptions, requests: u64) {
    let (world, address) = (sim.world(CLIENT), BROKER.address(KAFKA));
    let (count, shards) = (options.fetch_partitions, options.fetch_shards);
    let cluster = connect_to(&world, ClusterConfig::kafka(&address.to_string())).await;
    let admin = Admin::new(&cluster);
    let topic = NewTopic::named(TOPIC).partitions(count as i32);
    admin.create_topic(&topic).await.expect("a single broker can create topics");
    let topic = admin.describe_topic(TOPIC).await.expect("the topic exists").id();
    let config = ProducerConfig { linger: Duration::ZERO, ..ProducerConfig::default() };
    let producer = Producer::new(&cluster, config).expect("the configuration is valid");
    let produce = async |partition: usize| {
        let record = Record::to(TOPIC).partition(partition as i32).value(&[b'.'; 1 << 10]);
        let sent = producer.send(record).await.expect("the buffer has capacity");
        sent.await.expect("a healthy broker acknowledges");
    };
    let (receiver, sender) = world.connect(address).await.expect("the broker listens").split();
    let epoch = if script == FetchScript::Sessionless { -1 } else { 0 };
    let (offsets, changed) = (vec![0; count], (0..count).collect());
    let mut consumer = Consumer { receiver, sender, topic, id: 0, epoch, offsets, changed };
    for number in 0..(WARM_UP + requests) as usize {
        // Consecutive partitions are on different shards, and each shard gets its turn.
        let partition = number % shards + shards * (number * 37 % (count / shards));
        let measured = (number as u64 >= WARM_UP).then(|| BROKER.machine());
        if script == FetchScript::Waiting {
            sim.measure(measured);
            consumer.send().await;
            world.sleep(Duration::from_millis(1)).await;
            produce(partition).await;
        } else {
            produce(partition).await;
            sim.measure(measured);
            consumer.send().await;
        }
        consumer.receive(partition).await;
        sim.measure(None);
    }
}

/// A consumer that lists a partition only after its offset has changed, as the Java client does.
struct Consumer {
    receiver: Receiver,
    sender: Sender,
    topic: TopicId,
    id: i32,
    epoch: i32,
    offsets: Vec<i64>,
    changed: Vec<usize>,
}

impl Consumer {
    async fn send(&mut self) {
        let partition = |index: &usize| FetchPartition {
            partition: *index as i32,
            current_leader_epoch: 0,
            fetch_offset: self.offsets[*index],
            partition_max_bytes: 1 << 20,
            ..FetchPartition::default()
        };
        let partitions = self.changed.iter().map(partition).collect();
        let request = FetchRequest {
            max_wait_ms: 500,
            min_bytes: 1,
            max_bytes: 50 << 20,
            session_id: self.id,
            session_epoch: self.epoch,
            topics: vec![FetchTopic { topic: "", topic_id: self.topic, partitions }],
            ..FetchRequest::default()
        };
        let client_id = Some("script");
        let header =
            RequestHeader { api: Api::Fetch, version: VERSION, correlation_id: 0, client_id };
        let mut frame = Vec::new();
        header.encode_frame(&mut frame, &request).expect("a valid request");
        self.sender.send_all(&frame).await.expect("the connection is open");
    }

    /// Receives a response, in which exactly `partition` must have records.
    async fn receive(&mut self, partition: usize) {
        let length = self.read(4).await.try_into().expect("four bytes");
        let frame = self.read(u32::from_be_bytes(length) as usize).await;
        let mut reader = Reader::response(&frame).with_relaxed_budget();
        ResponseHeader::decode(&mut reader, Api::Fetch, VERSION).expect("a valid header");
        let body = FetchResponse::decode(&mut reader, VERSION).expect("a valid response");
        assert_eq!(body.error_code, ErrorCode::None);
        let all = || body.responses.iter().flat_map(|topic| &topic.partitions);
        let with_records = all().filter(|it| it.records.is_some_and(|it| !it.is_empty()));
        assert!(with_records.map(|it| it.partition_index as usize).eq([partition]));
        self.offsets[partition] += 1;
        if self.epoch >= 0 {
            assert!(body.session_id != 0 && (self.epoch == 0 || all().count() == 1));
            (self.id, self.epoch, self.changed) =
                (body.session_id, self.epoch + 1, vec![partition]);
        }
    }

    async fn read(&mut self, length: usize) -> Vec<u8> {
        let (mut bytes, mut filled) = (vec![0; length], 0);
        while filled < length {
            let count = self.receiver.read(&mut bytes[filled..]).await.expect("a response");
            assert!(count > 0, "the broker has closed the connection");
            filled += count;
        }
        bytes
    }
}
