//! Requests that are too expensive to handle in one step on a shard (S9 and S14).
//!
//! `bench/scripts/expensive-requests` measures the steps. These tests check the results.

use protocol::ErrorCode;
use protocol::batch::Compression;
use protocol::batch::builder::BatchBuilder;
use protocol::kafka::Api;
use protocol::kafka::create_topics::{CreatableTopic, CreateTopicsRequest, CreateTopicsResponse};
use protocol::kafka::delete_topics::{DeleteTopicsRequest, DeleteTopicsResponse};
use protocol::kafka::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use protocol::kafka::inspect::InspectRequest;
use protocol::kafka::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use protocol::kafka::offset_commit::OffsetCommitResponse;
use protocol::kafka::produce::{PartitionProduceData, ProduceRequest, ProduceResponse};

use crate::fixture::{is_apache_kafka, now_ms};
use crate::requests::{commit_request, produce_request};
use crate::wait::eventually;
use crate::wire::{Client, PendingRequest, Server, batch};

const DEFERRED: &str = "corelog_produce_deferred_batches_total";

/// A small batch of two records that decompress to 3 MiB each, 1 ms apart.
pub(crate) fn costly_batch(key: Option<&[u8]>, timestamp: i64) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Compression::Zstd);
    for delta in 0..2 {
        builder.append(key, Some(&vec![b' '; 3 << 20]), &[], timestamp + delta).unwrap();
    }
    builder.take(Vec::new()).unwrap()
}

/// The error code and base offset of each partition.
fn results(client: &mut Client, pending: PendingRequest) -> Vec<(ErrorCode, i64)> {
    let response = client.receive(pending);
    let topics = response.read::<ProduceResponse<'_>>().responses;
    topics[0].partition_responses.iter().map(|it| (it.error_code, it.base_offset)).collect()
}

#[test]
fn later_batches_do_not_overtake_a_costly_one() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "2"]);
    let mut client = server.connect();
    // One partition belongs to the connection's shard, and one to the other.
    assert_eq!(client.create("t", 2, &[]), ErrorCode::None);
    let (costly, cheap) = (costly_batch(None, now_ms()), batch(&[now_ms()]));
    let sent = [(&costly, -1), (&cheap, 1), (&costly, 0), (&cheap, -1)].map(|(records, acks)| {
        let mut request = ProduceRequest { acks, ..produce_request("t", 0, records) };
        let second = PartitionProduceData { index: 1, records: Some(records) };
        request.topic_data[0].partition_data.push(second);
        client.send(Api::Produce, 12, &request)
    });
    for (pending, offset) in [(sent[0], 0), (sent[1], 2), (sent[3], 5)] {
        assert_eq!(results(&mut client, pending), [(ErrorCode::None, offset); 2]);
    }
    let deferred = server.plan.metric_by_shard(DEFERRED).unwrap();
    assert!(deferred.iter().all(|count| *count >= 2.0), "{deferred:?}");
}

#[test]
fn costly_batches_are_validated_recompressed_and_searched() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "1"]);
    let mut client = server.connect();
    let settings = [("cleanup.policy", "compact"), ("compression.type", "gzip")];
    assert_eq!(client.create("t", 1, &settings), ErrorCode::None);
    let now = now_ms();
    for (key, expected) in
        [(None, (ErrorCode::InvalidRecord, -1)), (Some(&b"k"[..]), (ErrorCode::None, 0))]
    {
        let records = costly_batch(key, now);
        let pending = client.send(Api::Produce, 12, &produce_request("t", 0, &records));
        assert_eq!(results(&mut client, pending), [expected]);
    }
    assert_eq!(server.plan.metric(DEFERRED).unwrap(), 2.0);
    let partitions = vec![ListOffsetsPartition { timestamp: now + 1, ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: "t", partitions }];
    let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
    let response = client.call(Api::ListOffsets, 7, &request);
    let found = &response.read::<ListOffsetsResponse<'_>>().topics[0].partitions[0];
    assert_eq!((found.offset, found.timestamp), (1, now + 1));
}

#[test]
fn many_batches_of_one_request_are_appended_in_order_and_survive_a_crash() {
    const BATCHES: i64 = 10_000;
    if is_apache_kafka() {
        return;
    }
    let mut server = Server::start(&["--shards", "1"]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    let records = batch(&[now_ms()]);
    let mut request = produce_request("t", 0, &records);
    let partitions = &mut request.topic_data[0].partition_data;
    partitions.resize(BATCHES as usize, partitions[0].clone());
    let pending = client.send(Api::Produce, 12, &request);
    let expected = (0..BATCHES).map(|offset| (ErrorCode::None, offset));
    assert!(results(&mut client, pending).into_iter().eq(expected));
    assert!(server.plan.metric(DEFERRED).unwrap() > 0.0);
    server.kill_and_restart();
    let mut client = server.connect();
    let pending = client.send(Api::Produce, 12, &produce_request("t", 0, &records));
    assert_eq!(results(&mut client, pending), [(ErrorCode::None, BATCHES)]);
}

#[test]
fn producers_wait_while_deferred_batches_fill_their_memory() {
    const CLIENTS: i64 = 8;
    if is_apache_kafka() {
        return;
    }
    let server =
        Server::start_with(&["--shards", "1"], "[limits]\nrequest-memory-bytes = 300000\n");
    let settings = [("compression.type", "gzip"), ("compression.gzip.level", "9")];
    assert_eq!(server.connect().create("t", 1, &settings), ErrorCode::None);
    let records = batch(&[now_ms(); 10_000]);
    let port = server.plan.kafka;
    let produce = || {
        let mut client = Client::connect(port);
        let unacknowledged = ProduceRequest { acks: 0, ..produce_request("t", 0, &records) };
        client.send(Api::Produce, 12, &unacknowledged);
        let pending = client.send(Api::Produce, 12, &produce_request("t", 0, &records));
        results(&mut client, pending)[0]
    };
    let last = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(produce)).collect();
        let results = clients.into_iter().map(|it| it.join().unwrap());
        results.inspect(|it| assert_eq!(it.0, ErrorCode::None)).map(|it| it.1).max()
    });
    assert_eq!(last, Some((2 * CLIENTS - 1) * 10_000), "no batch is lost");
}

#[test]
fn s9_an_administrative_request_may_have_4_mib() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "1"]);
    for (bytes, is_closed) in [(3 << 20, false), (4 << 20, true)] {
        let mut client = server.connect();
        let request = InspectRequest { query: "build", parameters: &vec![b' '; bytes] };
        client.send(Api::Inspect, 0, &request);
        assert_eq!(client.is_closed(), is_closed, "{bytes} bytes");
    }
    assert!(server.log().contains("the request exceeds the size limit of its API"));
}

#[test]
fn a_metadata_change_that_yields_is_complete_before_its_response() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "2"]);
    let (mut client, records) = (server.connect(), batch(&[now_ms()]));
    let names: Vec<String> = (0..1_500).map(|it| format!("t{it}")).collect();
    let produce_to_last = |client: &mut Client| {
        let pending = client.send(Api::Produce, 12, &produce_request("t1499", 0, &records));
        results(client, pending)[0]
    };
    for _ in 0..2 {
        let topics = names.iter().map(|name| CreatableTopic {
            name,
            num_partitions: 1,
            replication_factor: 1,
            ..CreatableTopic::default()
        });
        let request = CreateTopicsRequest { topics: topics.collect(), ..Default::default() };
        let response = client.call(Api::CreateTopics, 7, &request);
        let created = response.read::<CreateTopicsResponse<'_>>().topics;
        assert!(created.iter().all(|it| it.error_code == ErrorCode::None));
        assert_eq!(produce_to_last(&mut client), (ErrorCode::None, 0));

        let topic_names = names.iter().map(String::as_str).collect();
        let request = DeleteTopicsRequest { topic_names, ..Default::default() };
        let response = client.call(Api::DeleteTopics, 5, &request);
        let deleted = response.read::<DeleteTopicsResponse<'_>>().responses;
        assert!(deleted.iter().all(|it| it.error_code == ErrorCode::None));
        assert_eq!(produce_to_last(&mut client).0, ErrorCode::UnknownTopicOrPartition);
    }
}

#[test]
fn s19_a_commit_is_limited_but_all_groups_fit_into_one_lookup() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "1"]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    let groups: Vec<String> = (0..10_000).map(|it| format!("g{it}")).collect();
    let coordinator_keys = groups.iter().map(String::as_str).collect();
    let request = FindCoordinatorRequest { coordinator_keys, ..Default::default() };
    let response = client.call(Api::FindCoordinator, 4, &request);
    assert_eq!(response.read::<FindCoordinatorResponse<'_>>().coordinators.len(), 10_000);

    let mut commit = |offsets: usize| {
        let mut request = commit_request("g", "t", 1);
        let partitions = &mut request.topics[0].partitions;
        partitions.resize(offsets, partitions[0].clone());
        let response = client.call(Api::OffsetCommit, 8, &request);
        response.read::<OffsetCommitResponse<'_>>().topics[0].partitions[0].error_code
    };
    eventually("a commit of many offsets", || commit(10_000) == ErrorCode::None);
    assert_eq!(commit(40_000), ErrorCode::InvalidCommitOffsetSize);
}

#[test]
fn batches_keep_their_order_when_a_request_is_appended_in_steps() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "2"]);
    let (mut client, records) = (server.connect(), batch(&[now_ms()]));
    assert_eq!(client.create("t", 2, &[]), ErrorCode::None);
    let topics = (0..9_000).flat_map(|it| produce_request("t", it % 2, &records).topic_data);
    let request =
        ProduceRequest { topic_data: topics.collect(), ..produce_request("t", 0, &records) };
    let wide = client.send(Api::Produce, 12, &request);
    let next = client.send(Api::Produce, 12, &produce_request("t", 1, &records));
    let response = client.receive(wide);
    let responses = response.read::<ProduceResponse<'_>>().responses;
    let offsets = responses.iter().map(|it| it.partition_responses[0].base_offset);
    assert!(offsets.eq((0..9_000).map(|it| it / 2)));
    assert_eq!(results(&mut client, next), [(ErrorCode::None, 4_500)]);
}
