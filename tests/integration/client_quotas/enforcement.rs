//! Quotas hold for clients that reconnect, for old request versions and within one request.

use std::time::{Duration, Instant};

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
};
use protocol::kafka::create_topics::{CreatableTopic, CreateTopicsRequest, CreateTopicsResponse};
use protocol::kafka::delete_topics::{DeleteTopicsRequest, DeleteTopicsResponse};
use protocol::kafka::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use protocol::native::{Encoder, Frame, fetch, handshake};
use protocol::{PartitionIndex, TopicPartition};

use super::{TOPIC, alter, alter_for, produce, records};
use crate::fixture::is_apache_kafka;
use crate::wire::{Client, Server};

/// Bytes per second: the burst of ten seconds is just over two batches.
const RATE: f64 = 21_000.0;

/// A broker with twenty batches of 100 kB and a fetch quota for the client id `test`.
fn start_with_fetch_quota() -> Server {
    let server = Server::start(&["--shards", "2"]);
    let (mut client, records) = (server.connect(), records());
    assert_eq!(client.create(TOPIC, 1, &[]), ErrorCode::None);
    for _ in 0..20 {
        produce(&mut client, 0, &records);
    }
    let set = alter_for(&mut client, ("client-id", Some("test")), "consumer_byte_rate", Some(RATE));
    assert_eq!(set, ErrorCode::None);
    server
}

/// Checks that twenty fetches together get the burst, the rate and at most one more batch.
fn assert_within_quota(mut fetch_bytes: impl FnMut() -> usize) {
    let started_at = Instant::now();
    let total: usize = (0..20).map(|_| fetch_bytes()).sum();
    let allowed = RATE * (10.0 + started_at.elapsed().as_secs_f64()) + records().len() as f64;
    assert!((200_000.0..=allowed).contains(&(total as f64)), "{total} bytes, {allowed} allowed");
}

#[test]
fn a_consumer_cannot_exceed_its_quota_by_reconnecting() {
    if is_apache_kafka() {
        return;
    }
    let server = start_with_fetch_quota();
    let partition = FetchPartition { partition_max_bytes: 1 << 20, ..FetchPartition::default() };
    let topic = FetchTopic { topic: TOPIC, partitions: vec![partition], ..FetchTopic::default() };
    let request = FetchRequest { topics: vec![topic], ..FetchRequest::default() };
    assert_within_quota(|| {
        let response = server.connect().call(Api::Fetch, 12, &request);
        let body = response.read::<FetchResponse<'_>>();
        let partition = &body.responses[0].partitions[0];
        assert_eq!((partition.error_code, partition.high_watermark), (ErrorCode::None, 20));
        assert!(body.throttle_time_ms <= 5_000, "one batch's worth: {}", body.throttle_time_ms);
        partition.records.map_or(0, <[u8]>::len)
    });
}

#[test]
fn a_native_consumer_has_the_quota_of_its_client_id() {
    if is_apache_kafka() {
        return;
    }
    let server = start_with_fetch_quota();
    let topic = crate::groups::member::look_up(&mut server.connect(), TOPIC).0;
    let partition = TopicPartition { topic, index: PartitionIndex::new(0).unwrap() };
    let entries =
        [fetch::FetchEntry { partition, leader_epoch: -1, offset: 0, bytes_max: 1 << 20 }];
    let request = fetch::FetchRequest {
        wait_ms_max: 0,
        bytes_min: 1,
        bytes_max: 1 << 20,
        read_committed: false,
        rack: "",
        entries: &entries,
    };
    let hello = handshake::HandshakeRequest {
        version_max: u16::MAX,
        client_id: "test",
        ..Default::default()
    };
    assert_within_quota(|| {
        let mut peer = crate::acls::members::Peer::connect_with(server.plan.native, &hello);
        let encode = |encoder: &mut Encoder| request.encode(2, encoder).map(<[u8]>::to_vec);
        Frame::parse(&peer.request(&[], encode)).unwrap().payload().len()
    });
}

/// Creates topics of six partitions each; returns their error codes and the throttle time.
fn create(client: &mut Client, version: i16, names: &[&str]) -> (Vec<ErrorCode>, i32) {
    let topic = |name| CreatableTopic {
        name,
        num_partitions: 6,
        replication_factor: 1,
        ..CreatableTopic::default()
    };
    let topics = names.iter().copied().map(topic).collect();
    let request = CreateTopicsRequest { topics, ..CreateTopicsRequest::default() };
    let response = client.call(Api::CreateTopics, version, &request);
    let body = response.read::<CreateTopicsResponse<'_>>();
    (body.topics.iter().map(|topic| topic.error_code).collect(), body.throttle_time_ms)
}

#[test]
fn the_mutation_quota_rejects_new_versions_per_topic_and_throttles_old_versions() {
    const OK: ErrorCode = ErrorCode::None;
    const EXCEEDED: ErrorCode = ErrorCode::ThrottlingQuotaExceeded;
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "1"]);
    // The burst is one partition, and the first topic leaves 50 s of debt.
    assert_eq!(alter(&mut server.connect(), "user", "controller_mutation_rate", Some(0.1)), OK);
    let (codes, throttle_ms) = create(&mut server.connect(), 6, &["a", "b"]);
    assert_eq!(codes, [OK, EXCEEDED]);
    assert!((20_000..=50_000).contains(&throttle_ms), "{throttle_ms}");

    let (codes, throttle_ms) = create(&mut server.connect(), 5, &["b"]);
    assert_eq!(codes, [OK]);
    assert!(throttle_ms > 60_000, "{throttle_ms}");
    for (version, expected) in [(3, EXCEEDED), (2, OK)] {
        let topic = CreatePartitionsTopic { name: "a", count: 7, ..Default::default() };
        let request = CreatePartitionsRequest { topics: vec![topic], ..Default::default() };
        let response = server.connect().call(Api::CreatePartitions, version, &request);
        let body = response.read::<CreatePartitionsResponse<'_>>();
        assert_eq!((body.results[0].error_code, body.throttle_time_ms > 0), (expected, true));
    }
    for (version, expected) in [(5, EXCEEDED), (4, OK)] {
        let request = DeleteTopicsRequest { topic_names: vec!["a"], ..Default::default() };
        let response = server.connect().call(Api::DeleteTopics, version, &request);
        let body = response.read::<DeleteTopicsResponse<'_>>();
        assert_eq!((body.responses[0].error_code, body.throttle_time_ms > 0), (expected, true));
    }
}

#[test]
fn the_brokers_own_limit_delays_old_versions() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start_with(&[], "[limits]\npartition-changes-per-second = 1\n");
    let mut client = server.connect();
    let started_at = Instant::now();
    assert_eq!(client.create("a", 14, &[]), ErrorCode::None);
    assert_eq!(create(&mut client, 5, &["b"]).0, [ErrorCode::None]);
    assert!(started_at.elapsed() >= Duration::from_secs(3));
}
