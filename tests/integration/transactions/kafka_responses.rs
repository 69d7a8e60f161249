//! Responses in which `tests/differential` has found a difference from Apache Kafka.

use protocol::TopicId;
use protocol::kafka::describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse};
use protocol::kafka::describe_producers::{
    self, DescribeProducersRequest, DescribeProducersResponse,
};
use protocol::kafka::describe_topic_partitions::{
    self, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
};
use protocol::kafka::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use protocol::kafka::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse,
};
use tests::batch::{batch, record};
use tests::wire::Wire;

use super::*;
use crate::fixture::now_ms;
use crate::groups::member::{self, commit};

#[test]
fn describe_producers_returns_the_time_of_a_marker() {
    for txn_version in [TxnVersion::V1, TxnVersion::V2] {
        let server = server();
        let mut producer = Producer::begin(&server, "a", txn_version, 60_000);
        assert_eq!(producer.send("a"), ErrorCode::None);
        std::thread::sleep(Duration::from_millis(2));
        let before_ms = now_ms();
        assert_eq!(producer.end(true), ErrorCode::None);
        let mut client = server.connect();
        settled(&mut client);
        let topics =
            vec![describe_producers::TopicRequest { name: "t", partition_indexes: vec![0] }];
        let response = client.call(Api::DescribeProducers, 0, &DescribeProducersRequest { topics });
        let body = response.read::<DescribeProducersResponse<'_>>();
        let time_ms = body.topics[0].partitions[0].active_producers[0].last_timestamp;
        assert!((before_ms..=now_ms()).contains(&time_ms), "{time_ms} is before {before_ms}");
    }
}

#[test]
fn partition_without_records_lists_no_aborted_transaction() {
    let server = server();
    let mut producer = Producer::begin(&server, "a", TxnVersion::V2, 60_000);
    assert_eq!([producer.send("a"), producer.send("b"), producer.end(false)], [ErrorCode::None; 3]);
    let mut client = server.connect();
    settled(&mut client);
    // Only the first entry may exceed its limit.
    let partitions = [0, 1].map(|fetch_offset| FetchPartition {
        fetch_offset,
        partition_max_bytes: 1,
        ..FetchPartition::default()
    });
    let topics =
        vec![FetchTopic { topic: "t", partitions: partitions.to_vec(), ..FetchTopic::default() }];
    let request = FetchRequest { isolation_level: 1, topics, ..FetchRequest::default() };
    let response = client.call(Api::Fetch, 11, &request);
    for it in &response.read::<FetchResponse<'_>>().responses[0].partitions {
        let aborted = it.aborted_transactions.as_deref().unwrap_or_default();
        assert_eq!(aborted.is_empty(), it.records.unwrap_or_default().is_empty());
    }
}

#[test]
fn commit_of_an_unknown_partition_creates_no_group() {
    let server = server();
    let mut client = server.connect();
    find_group_coordinator(&mut client, "g");
    let code = commit(&mut client, 8, "g", TopicId::ZERO, (7, 5, ""));
    assert_eq!(code, ErrorCode::UnknownTopicOrPartition);
    assert_eq!(with_retries(|| member::delete(&mut client, "g")), ErrorCode::GroupIdNotFound);
}

#[test]
fn stale_member_is_rejected_before_its_metadata_is_checked() {
    let server = server();
    let mut client = server.connect();
    find_group_coordinator(&mut client, "g");
    let metadata = "m".repeat(5_000);
    let partitions = vec![OffsetCommitRequestPartition {
        committed_metadata: Some(&metadata),
        ..OffsetCommitRequestPartition::default()
    }];
    let request = OffsetCommitRequest {
        group_id: "g",
        generation_id_or_member_epoch: 3,
        topics: vec![OffsetCommitRequestTopic { name: "t", partitions, ..Default::default() }],
        ..OffsetCommitRequest::default()
    };
    let code = with_retries(|| {
        let response = client.call(Api::OffsetCommit, 8, &request);
        response.read::<OffsetCommitResponse<'_>>().topics[0].partitions[0].error_code
    });
    assert_eq!(code, ErrorCode::IllegalGeneration);
}

#[test]
fn missing_groups_and_topics_have_authorized_operations() {
    let server = server();
    let mut client = server.connect();
    find_group_coordinator(&mut client, "g");
    assert_eq!(with_retries(|| member::delete(&mut client, "g")), ErrorCode::GroupIdNotFound);
    let request = DescribeGroupsRequest { groups: vec!["g"], include_authorized_operations: true };
    let response = client.call(Api::DescribeGroups, 5, &request);
    assert!(response.read::<DescribeGroupsResponse<'_>>().groups[0].authorized_operations > 0);

    let topics = vec![describe_topic_partitions::TopicRequest { name: "missing" }];
    let request = DescribeTopicPartitionsRequest { topics, ..Default::default() };
    let response = client.call(Api::DescribeTopicPartitions, 0, &request);
    let body = response.read::<DescribeTopicPartitionsResponse<'_>>();
    assert!(body.topics[0].topic_authorized_operations > 0);

    let request = MetadataRequest {
        topics: Some(vec![MetadataRequestTopic { name: Some("missing"), ..Default::default() }]),
        allow_auto_topic_creation: false,
        include_topic_authorized_operations: true,
        ..MetadataRequest::default()
    };
    let response = client.call(Api::Metadata, 12, &request);
    assert!(response.read::<MetadataResponse<'_>>().topics[0].topic_authorized_operations > 0);
}

#[test]
fn size_limit_applies_before_the_broker_compresses_a_batch() {
    let server = Server::start(&[]);
    let configs = [("max.message.bytes", "1000"), ("compression.type", "gzip")];
    assert_eq!(server.connect().create("t", 1, &configs), ErrorCode::None);
    let records = batch(&[record(0, b"k", &[0; 2_000])], now_ms());
    let mut wire = Wire::connect(server.plan.kafka).unwrap();
    assert_eq!(wire.produce("t", 0, &records).unwrap().0, 10, "MESSAGE_TOO_LARGE");
}
