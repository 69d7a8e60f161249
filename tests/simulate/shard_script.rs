//! Sends one kind of request from many connections to one broker with any number of shards, so that
//! `bench/scripts/scaling` and `ci/instructions` can count its work per request.

use std::time::Duration;

use broker::config::BrokerConfig;
use client::{Admin, ClusterConfig, GroupOffset, NewTopic};
use protocol::batch::builder::BatchBuilder;
use protocol::kafka::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use protocol::kafka::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse,
};
use protocol::kafka::produce::{
    PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
};
use protocol::kafka::{Api, RequestHeader, ResponseHeader};
use protocol::reader::Reader;
use protocol::wire::{Version, Wire};
use protocol::{Compression, ErrorCode, TopicId};
use runtime::sim::{NodeId, Sim};
use runtime::sync::Gate;
use runtime::{Receiver, Sender, TaskClass, World};

use crate::load::connect_to;
use crate::machines::{ClusterNode, KAFKA, only_broker, only_coordinator};

const BROKER: ClusterNode = ClusterNode::Broker(1);
const CLIENT: NodeId = NodeId(30);
const TOPIC: &str = "script";
/// The partitions in a request of `produce-wide`.
const WIDE: usize = 16;
/// The partitions that a connection fetches, or commits offsets for.
const ASSIGNED: usize = 4;
/// Requests per connection before the first counted one.
const WARM_UP: u64 = 4;

/// The kind of request. Every batch holds one record of 100 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ShardScript {
    /// Produces a batch to a random partition, with acks=all.
    Produce,
    /// Produces a batch to each of 16 consecutive partitions.
    ProduceWide,
    /// Fetches a batch from each of 4 consecutive partitions, in a fetch session.
    Fetch,
    /// Commits the offsets of 4 partitions. Each connection has its own group.
    Commit,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ShardOptions {
    /// Instead of schedules, send this request to one broker, and print the number of requests,
    /// cross-shard messages and device writes. `--requests` counts per connection.
    #[arg(long)]
    pub(crate) shard_script: Option<ShardScript>,
    /// Number of shards of that broker.
    #[arg(long, default_value_t = 1)]
    shards: usize,
    /// Number of connections, each with one request at a time. The topic has 4 partitions for each
    /// connection, and at least 16.
    #[arg(long, default_value_t = 1)]
    connections: usize,
}

/// Runs the script and returns its counts as a JSON object.
pub(crate) fn play(script: ShardScript, options: &ShardOptions, requests: u64) -> String {
    let sim = Sim::new(1);
    let coordinators = sim.world(ClusterNode::Coordinator(1).machine());
    coordinators.clone().spawn(TaskClass::Serve, async move {
        let served = coordinator::serve(coordinators, only_coordinator(), |_| {}).await;
        panic!("the coordinator has ended: {served:?}");
    });
    let mut config = BrokerConfig { shards: options.shards, ..only_broker(1) };
    // Small journal files shorten the start, and the fetch script measures cached reads.
    (config.tuning.ring_file_bytes, config.tuning.group_bytes) = (4 << 20, 512 << 10);
    config.tuning.cache_reserve_bytes = u64::from(u32::MAX);
    let worlds = sim.shards(BROKER.machine(), options.shards);
    sim.world(BROKER.machine()).spawn(TaskClass::Serve, async move {
        let served = broker::serve(worlds, config, |_| {}).await;
        panic!("the broker has ended: {served:?}");
    });
    let played = sim.run(|_| send_requests(&sim, script, options.connections, requests));
    played.unwrap_or_else(|stuck| panic!("{stuck}"))
}

async fn send_requests(sim: &Sim, script: ShardScript, count: usize, requests: u64) -> String {
    let (world, address) = (sim.world(CLIENT), BROKER.address(KAFKA));
    let cluster = connect_to(&world, ClusterConfig::kafka(&address.to_string())).await;
    let (admin, partitions) = (Admin::new(&cluster), WIDE.max(ASSIGNED * count));
    let topic = NewTopic::named(TOPIC).partitions(partitions as i32);
    admin.create_topic(&topic).await.expect("a single broker can create topics");
    let topic = admin.describe_topic(TOPIC).await.expect("the topic exists").id();
    if script == ShardScript::Commit {
        let offset = GroupOffset { topic: TOPIC.to_owned(), partition: 0, offset: 0 };
        admin.set_group_offsets("first", &[offset]).await.expect("the offsets topic is created");
    }
    world.sleep(Duration::from_millis(100)).await;
    let mut builder = BatchBuilder::new(Compression::None);
    builder.append(None, Some(&[b'.'; 100]), &[], world.wall_ms()).expect("a small record");
    let mut batch = Vec::new();
    builder.build(&mut batch).expect("a small batch");

    let (started, measured, finished) = (Gate::new(), Gate::new(), Gate::new());
    for number in 0..count {
        let (receiver, sender) = world.connect(address).await.expect("the broker listens").split();
        let mut client = Client {
            world: world.clone(),
            receiver,
            sender,
            number,
            topic,
            partitions,
            batch: batch.clone(),
            session_id: 0,
        };
        let warming_up = started.enter().expect("the gate is open");
        let (running, measured) = (finished.enter().expect("the gate is open"), measured.clone());
        world.spawn(TaskClass::Serve, async move {
            if script == ShardScript::Fetch {
                for _ in 0..WARM_UP + requests {
                    client.produce(number * ASSIGNED, ASSIGNED).await;
                }
            }
            for round in 0..WARM_UP {
                client.send(script, round).await;
            }
            drop(warming_up);
            measured.closing().await;
            for round in WARM_UP..WARM_UP + requests {
                client.send(script, round).await;
            }
            drop(running);
        });
    }
    started.close().await;
    let disk = sim.disk(BROKER.machine());
    let (messages, writes) = (sim.mesh_messages(), disk.writes());
    sim.measure(Some(BROKER.machine()));
    measured.close().await;
    finished.close().await;
    sim.measure(None);
    let (messages, writes) = (sim.mesh_messages() - messages, disk.writes() - writes);
    let requests = requests * count as u64;
    format!(r#"{{"requests": {requests}, "messages": {messages}, "writes": {writes}}}"#)
}

struct Client {
    world: World,
    receiver: Receiver,
    sender: Sender,
    number: usize,
    topic: TopicId,
    partitions: usize,
    batch: Vec<u8>,
    session_id: i32,
}

impl Client {
    async fn send(&mut self, script: ShardScript, round: u64) {
        let random = self.world.random() as usize % self.partitions;
        match script {
            ShardScript::Produce => self.produce(random, 1).await,
            ShardScript::ProduceWide => self.produce(random, WIDE).await,
            ShardScript::Fetch => self.fetch(round).await,
            ShardScript::Commit => self.commit(round).await,
        }
    }

    fn assigned(&self) -> impl Iterator<Item = i32> + use<> {
        (self.number * ASSIGNED..).take(ASSIGNED).map(|index| index as i32)
    }

    async fn produce(&mut self, first: usize, count: usize) {
        let batch = self.batch.clone();
        let partition_data = (first..first + count)
            .map(|index| (index % self.partitions) as i32)
            .map(|index| PartitionProduceData { index, records: Some(&batch) })
            .collect();
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: 30_000,
            topic_data: vec![TopicProduceData {
                name: TOPIC,
                partition_data,
                ..Default::default()
            }],
            ..ProduceRequest::default()
        };
        let (body, version) = self.call(Api::Produce, 9, &request).await;
        let response: ProduceResponse<'_> = decode(&body, version);
        assert_eq!(response.responses[0].partition_responses.len(), count);
    }

    /// Fetches the batches at offset `round`.
    async fn fetch(&mut self, round: u64) {
        let partition = |partition| FetchPartition {
            partition,
            fetch_offset: round as i64,
            partition_max_bytes: self.batch.len() as i32,
            ..FetchPartition::default()
        };
        let partitions = self.assigned().map(partition).collect();
        let request = FetchRequest {
            max_wait_ms: 500,
            min_bytes: 1,
            max_bytes: 50 << 20,
            session_id: self.session_id,
            session_epoch: round as i32,
            topics: vec![FetchTopic { topic: "", topic_id: self.topic, partitions }],
            ..FetchRequest::default()
        };
        let (body, version) = self.call(Api::Fetch, 15, &request).await;
        let response: FetchResponse<'_> = decode(&body, version);
        let all = response.responses.iter().flat_map(|topic| &topic.partitions);
        let sizes = all.map(|partition| partition.records.map_or(0, <[u8]>::len));
        assert!(sizes.eq([self.batch.len(); ASSIGNED]), "each partition returns one batch");
        self.session_id = response.session_id;
    }

    async fn commit(&mut self, round: u64) {
        let partition = |partition_index| OffsetCommitRequestPartition {
            partition_index,
            committed_offset: round as i64,
            committed_metadata: Some(""),
            ..OffsetCommitRequestPartition::default()
        };
        let (group, partitions) =
            (format!("group-{}", self.number), self.assigned().map(partition));
        let topic = OffsetCommitRequestTopic {
            name: TOPIC,
            partitions: partitions.collect(),
            ..OffsetCommitRequestTopic::default()
        };
        let request =
            OffsetCommitRequest { group_id: &group, topics: vec![topic], ..Default::default() };
        let (body, version) = self.call(Api::OffsetCommit, 8, &request).await;
        let response: OffsetCommitResponse<'_> = decode(&body, version);
        assert_eq!(response.topics[0].partitions.len(), ASSIGNED);
    }

    /// Sends a request and returns the body of its response.
    async fn call<'a>(
        &mut self,
        api: Api,
        version: i16,
        body: &impl Wire<'a>,
    ) -> (Vec<u8>, Version) {
        let version = api.version(version).expect("a supported version");
        let header = RequestHeader { api, version, correlation_id: 0, client_id: Some("script") };
        let mut frame = Vec::new();
        header.encode_frame(&mut frame, body).expect("a valid request");
        self.sender.send_all(&frame).await.expect("the connection is open");
        let length = self.read(4).await.try_into().expect("four bytes");
        let frame = self.read(u32::from_be_bytes(length) as usize).await;
        let mut reader = Reader::response(&frame);
        ResponseHeader::decode(&mut reader, api, version).expect("a valid header");
        (reader.rest().to_vec(), version)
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

/// Decodes a response, which must not contain an error.
fn decode<'a, T: Wire<'a>>(body: &'a [u8], version: Version) -> T {
    let mut reader = Reader::response(body).with_relaxed_budget();
    let response = T::decode(&mut reader, version).expect("a valid response");
    response.each_error_code(&mut |code| assert_eq!(code, ErrorCode::None));
    response
}
