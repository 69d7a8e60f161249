//! Client quotas: a client that exceeds its quota is throttled, across all its connections and all
//! shards.

use std::thread;
use std::time::{Duration, Instant};

use protocol::ErrorCode;
use protocol::batch::Compression;
use protocol::batch::builder::BatchBuilder;
use protocol::kafka::Api;
use protocol::kafka::alter_client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, EntityData, EntryData, OpData,
};
use protocol::kafka::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use protocol::kafka::describe_client_quotas::{
    ComponentData, DescribeClientQuotasRequest, DescribeClientQuotasResponse,
};
use protocol::kafka::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use protocol::kafka::metadata::{MetadataRequest, MetadataResponse};
use protocol::kafka::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse,
};
use protocol::kafka::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
    OffsetDeleteResponse,
};
use protocol::kafka::produce::{ProduceRequest, ProduceResponse};

use crate::fixture::is_apache_kafka;
use crate::requests::produce_request;
use crate::share_groups::find_group_coordinator;
use crate::wire::{Client, Server};

mod enforcement;

const TOPIC: &str = "orders";
/// The quota in bytes per second; `REQUEST_BYTES` is the size of one request.
const RATE: f64 = 500_000.0;
const REQUEST_BYTES: usize = 100_000;

/// Sets or removes the default quota of an entity type.
pub(crate) fn alter(client: &mut Client, kind: &str, key: &str, value: Option<f64>) -> ErrorCode {
    alter_for(client, (kind, None), key, value)
}

/// Sets or removes the quota of one entity.
pub(crate) fn alter_for(
    client: &mut Client,
    (kind, name): (&str, Option<&str>),
    key: &str,
    value: Option<f64>,
) -> ErrorCode {
    let op = OpData { key, value: value.unwrap_or_default(), remove: value.is_none() };
    let entity = EntityData { entity_type: kind, entity_name: name };
    let entry = EntryData { entity: vec![entity], ops: vec![op] };
    let request = AlterClientQuotasRequest { entries: vec![entry], validate_only: false };
    let response = client.call(Api::AlterClientQuotas, 1, &request);
    response.read::<AlterClientQuotasResponse<'_>>().entries[0].error_code
}

/// Sends one produce request and returns the throttle time in milliseconds.
fn produce(client: &mut Client, partition: i32, records: &[u8]) -> i32 {
    let request = ProduceRequest { acks: 1, ..produce_request(TOPIC, partition, records) };
    let response = client.call(Api::Produce, 12, &request);
    let body = response.read::<ProduceResponse<'_>>();
    assert_eq!(body.responses[0].partition_responses[0].error_code, ErrorCode::None);
    body.throttle_time_ms
}

fn records() -> Vec<u8> {
    let mut batch = BatchBuilder::new(Compression::None);
    batch.append(None, Some(&[7; REQUEST_BYTES]), &[], 0).unwrap();
    let mut bytes = Vec::new();
    batch.build(&mut bytes).unwrap();
    bytes
}

/// Measures the combined bytes per second of `connections` producers after the burst allowance is
/// used up. Also returns their median throttle time in milliseconds.
fn rate(server: &Server, connections: i32) -> (f64, i32) {
    let records = records();
    let mut first = server.connect();
    let mut started_at = Instant::now();
    while produce(&mut first, 0, &records) == 0 {
        started_at = Instant::now();
    }
    let writers: Vec<_> = (0..connections)
        .map(|number| {
            let (port, records) = (server.plan.kafka, records.clone());
            thread::spawn(move || {
                let mut client = Client::connect(port);
                let mut throttle_times = Vec::new();
                while throttle_times.is_empty() || started_at.elapsed() < Duration::from_secs(4) {
                    throttle_times.push(produce(&mut client, number % 4, &records));
                }
                throttle_times
            })
        })
        .collect();
    let mut all: Vec<i32> = writers.into_iter().flat_map(|it| it.join().unwrap()).collect();
    all.sort_unstable();
    ((all.len() * records.len()) as f64 / started_at.elapsed().as_secs_f64(), all[all.len() / 2])
}

#[test]
fn produce_quota_is_shared_by_all_connections_and_shards() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "2"]);
    let mut client = server.connect();
    assert_eq!(client.create(TOPIC, 4, &[]), ErrorCode::None);
    let set = alter(&mut client, "client-id", "producer_byte_rate", Some(RATE));
    assert_eq!(set, ErrorCode::None);
    for connections in [1, 4, 16] {
        let (reached, throttle_ms) = rate(&server, connections);
        let share = reached / RATE;
        println!("{connections} connections: {share:.2} of the quota");
        // Each connection may have one extra request in flight when the measurement ends.
        let more = f64::from(connections) * REQUEST_BYTES as f64 / (4.0 * RATE);
        assert!(share < 1.1 + more, "{connections} connections: {reached} a second");
        // A client waits for about one request per connection. More would leave the quota unused.
        let requests = f64::from(throttle_ms) / 1e3 * RATE / REQUEST_BYTES as f64;
        assert!(requests < f64::from(connections + 2), "{connections}: {throttle_ms} ms");
    }
    assert_eq!(alter(&mut client, "client-id", "producer_byte_rate", None), ErrorCode::None);
    assert_eq!(produce(&mut server.connect(), 0, &records()), 0);
}

#[test]
fn fetch_and_controller_mutation_quotas_are_enforced() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "1"]);
    let mut client = server.connect();
    assert_eq!(client.create(TOPIC, 1, &[]), ErrorCode::None);
    produce(&mut client, 0, &records());
    assert_eq!(alter(&mut client, "user", "consumer_byte_rate", Some(1_000.0)), ErrorCode::None);
    assert_eq!(
        alter(&mut client, "user", "consumer_byte_rate", Some(0.5)),
        ErrorCode::InvalidRequest
    );
    let partition = FetchPartition { partition_max_bytes: 1 << 20, ..FetchPartition::default() };
    let topic = FetchTopic { topic: TOPIC, partitions: vec![partition], ..FetchTopic::default() };
    let request = FetchRequest { topics: vec![topic], ..FetchRequest::default() };
    let response = server.connect().call(Api::Fetch, 12, &request);
    // 100,000 bytes at 1,000 bytes/s, less a burst allowance of ten seconds.
    let throttle_time = response.read::<FetchResponse<'_>>().throttle_time_ms;
    assert!((85_000..95_000).contains(&throttle_time), "{throttle_time} ms");

    assert_eq!(
        alter(&mut client, "user", "controller_mutation_rate", Some(0.125)),
        ErrorCode::None
    );
    assert_eq!(client.create("large", 11, &[]), ErrorCode::None);
    assert_eq!(server.connect().create("late", 1, &[]), ErrorCode::ThrottlingQuotaExceeded);

    let any = ComponentData { entity_type: "user", match_type: 2, match_: None };
    let request = DescribeClientQuotasRequest { components: vec![any], strict: true };
    let response = client.call(Api::DescribeClientQuotas, 1, &request);
    let entries = response.read::<DescribeClientQuotasResponse<'_>>().entries.unwrap();
    let values: Vec<_> = entries[0].values.iter().map(|it| (it.key, it.value)).collect();
    assert_eq!(entries.len(), 1);
    assert_eq!(values, [("consumer_byte_rate", 1_000.0), ("controller_mutation_rate", 0.125)]);
}

/// Requests metadata for all topics and returns the throttle time.
fn describe_all(client: &mut Client) -> Duration {
    let request = MetadataRequest { topics: None, ..MetadataRequest::default() };
    let response = client.call(Api::Metadata, 12, &request);
    let throttle_time = response.read::<MetadataResponse<'_>>().throttle_time_ms;
    Duration::from_millis(throttle_time.try_into().unwrap())
}

fn api_versions(client: &mut Client) -> i32 {
    let request = ApiVersionsRequest {
        client_software_name: "tests",
        client_software_version: "1",
        ..Default::default()
    };
    client.call(Api::ApiVersions, 4, &request).read::<ApiVersionsResponse<'_>>().throttle_time_ms
}

fn delete_offset(client: &mut Client) -> i32 {
    let partitions = vec![OffsetDeleteRequestPartition { partition_index: 0 }];
    let topics = vec![OffsetDeleteRequestTopic { name: "wide", partitions }];
    let request = OffsetDeleteRequest { group_id: "g", topics };
    client.call(Api::OffsetDelete, 0, &request).read::<OffsetDeleteResponse<'_>>().throttle_time_ms
}

fn commit_offset(client: &mut Client) -> (ErrorCode, i32) {
    let partitions = vec![OffsetCommitRequestPartition::default()];
    let topics = vec![OffsetCommitRequestTopic { name: "wide", partitions, ..Default::default() }];
    let request = OffsetCommitRequest {
        group_id: "g",
        generation_id_or_member_epoch: -1,
        topics,
        ..OffsetCommitRequest::default()
    };
    let response = client.call(Api::OffsetCommit, 9, &request);
    let body = response.read::<OffsetCommitResponse<'_>>();
    (body.topics[0].partitions[0].error_code, body.throttle_time_ms)
}

#[test]
fn request_quota_throttles_only_the_offending_client() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "1"]);
    let mut other = server.connect();
    assert_eq!(other.create("wide", 500, &[]), ErrorCode::None);
    find_group_coordinator(&mut other, "g");
    while commit_offset(&mut other).0 != ErrorCode::None {
        thread::sleep(Duration::from_millis(20));
    }
    let key = "request_percentage";
    let greedy = ("client-id", Some("greedy"));
    assert_eq!(alter_for(&mut other, greedy, key, Some(0.5)), ErrorCode::None);

    // The quota is 0.5% of a core, with a burst allowance of ten seconds.
    let mut greedy = server.connect().named("greedy");
    let started_at = Instant::now();
    let (sent_at, throttle_time) = loop {
        assert!(started_at.elapsed() < Duration::from_secs(20), "the client is never throttled");
        let sent_at = Instant::now();
        match describe_all(&mut greedy) {
            Duration::ZERO => {}
            throttle_time => break (sent_at, throttle_time),
        }
    };
    // Kafka clients back off on their own. If a client does not, the broker mutes its connection.
    assert!(throttle_time <= Duration::from_secs(1), "{throttle_time:?}");
    describe_all(&mut greedy);
    assert!(
        sent_at.elapsed() + Duration::from_millis(20) >= throttle_time,
        "{:?}",
        sent_at.elapsed()
    );

    // The throttle time must also be set where it is not the first field of the response, and where
    // the response waits for the disk. The quota is now so low that every request exceeds the
    // burst allowance, however long the client has paused.
    let set = alter_for(&mut other, ("client-id", Some("greedy")), key, Some(1e-6));
    assert_eq!(set, ErrorCode::None);
    while describe_all(&mut greedy) < Duration::from_millis(500) {}
    let throttle_time =
        [api_versions(&mut greedy), delete_offset(&mut greedy), commit_offset(&mut greedy).1];
    assert!(throttle_time.iter().all(|throttle_ms| *throttle_ms > 0), "{throttle_time:?}");

    assert!((0..20).all(|_| describe_all(&mut other).is_zero()));
}

#[test]
fn request_quota_covers_validation_on_another_thread() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "1"]);
    let mut admin = server.connect();
    let settings = [("compression.type", "zstd"), ("compression.zstd.level", "19")];
    assert_eq!(admin.create("slow", 1, &settings), ErrorCode::None);
    let greedy = ("client-id", Some("greedy"));
    // The burst allowance is 20 ms: far more than the shard spends, and far less than the thread.
    assert_eq!(alter_for(&mut admin, greedy, "request_percentage", Some(0.2)), ErrorCode::None);
    let mut builder = BatchBuilder::new(Compression::None);
    let value: String = (0..100_000_u64).map(|it| (it * it % 99_991).to_string()).collect();
    builder.append(None, Some(value.as_bytes()), &[], crate::fixture::now_ms()).unwrap();
    let records = builder.take(Vec::new()).unwrap();
    let mut greedy = server.connect().named("greedy");
    greedy.call(Api::Produce, 12, &produce_request("slow", 0, &records));
    assert!(describe_all(&mut greedy) > Duration::ZERO);
}

#[test]
fn connection_creation_rate_is_limited_per_address() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "1"]);
    let mut client = server.connect();
    assert_eq!(client.create(TOPIC, 1, &[]), ErrorCode::None);
    let key = "connection_creation_rate";
    assert_eq!(alter(&mut client, "ip", key, Some(1.0)), ErrorCode::None);
    let before = server.plan.metric("corelog_connections_rejected_total").unwrap();
    let started_at = Instant::now();
    let connected: Vec<_> =
        (0..100).map(|_| std::net::TcpStream::connect(("127.0.0.1", server.plan.kafka))).collect();
    let rejected = || server.plan.metric("corelog_connections_rejected_total").unwrap() - before;
    // The burst allowance is ten connections, and it refills at one per second.
    while rejected() < 25.0 {
        assert!(started_at.elapsed() < Duration::from_secs(60), "{} were rejected", rejected());
        thread::sleep(Duration::from_millis(20));
    }
    drop(connected);
}

#[test]
fn native_topic_creation_counts_against_mutation_quota() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&[]);
    let mut client = server.connect();
    assert_eq!(alter(&mut client, "user", "controller_mutation_rate", Some(0.5)), ErrorCode::None);
    let made = std::process::Command::new(tests::paths::corelog().unwrap())
        .args(["topic", "create", "wide", "--partitions", "100", "--protocol", "native"])
        .args(["--bootstrap", &format!("127.0.0.1:{}", server.plan.native)])
        .output()
        .unwrap();
    assert!(made.status.success(), "{made:?}");
    assert_eq!(client.create("more", 1, &[]), ErrorCode::ThrottlingQuotaExceeded);
}

#[test]
fn auto_created_topics_count_against_mutation_quota() {
    use protocol::kafka::metadata::MetadataRequestTopic;
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&[]);
    let mut client = server.connect();
    let first_use = |client: &mut Client, name: &str| {
        let topic = MetadataRequestTopic { name: Some(name), ..MetadataRequestTopic::default() };
        let request = MetadataRequest { topics: Some(vec![topic]), ..MetadataRequest::default() };
        let response = client.call(Api::Metadata, 12, &request);
        response.read::<MetadataResponse<'_>>().topics[0].error_code
    };
    // At this rate, one partition uses up 100 s of quota.
    let key = "controller_mutation_rate";
    assert_eq!(alter(&mut client, "user", key, Some(0.01)), ErrorCode::None);
    assert_eq!(first_use(&mut client, "one"), ErrorCode::None);
    assert_eq!(first_use(&mut client, "two"), ErrorCode::UnknownTopicOrPartition);
    assert_eq!(alter(&mut client, "user", key, None), ErrorCode::None);
    assert_eq!(first_use(&mut client, "two"), ErrorCode::None);
}
