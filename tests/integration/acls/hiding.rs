//! Authorization errors must not reveal which resources exist, and ACL patterns must match exactly
//! as specified. Other brokers have had bugs in both areas.
//!
//! The tests poll because Apache Kafka applies ACLs only after it responds; Corelog does so before.

use std::time::{Duration, Instant};

use protocol::kafka::Api;
use protocol::kafka::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use protocol::kafka::delete_acls::{DeleteAclsFilter, DeleteAclsRequest, DeleteAclsResponse};
use protocol::kafka::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use protocol::kafka::inspect::{InspectRequest, InspectResponse};
use protocol::kafka::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use protocol::kafka::produce::{
    PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
};
use protocol::kafka::streams_group_heartbeat::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, StreamsTopology,
};
use protocol::{ErrorCode, TopicId};

use super::requests::code;
use super::{ADMIN, GROUP, READER, TOPIC, UNPRIVILEGED, WRITER, add, connect, number, start};
use crate::share_groups::find_group_coordinator;
use crate::streams_groups::word_count;
use crate::wait::eventually;
use crate::wire::{Client, batch};

const DENIED: ErrorCode = ErrorCode::TopicAuthorizationFailed;

/// A topic in a Metadata response: error code, name, id and partition count.
type TopicSummary = (ErrorCode, Option<String>, TopicId, usize);

fn metadata(
    client: &mut Client,
    topics: Option<Vec<MetadataRequestTopic<'_>>>,
) -> Vec<TopicSummary> {
    let request = MetadataRequest { topics, ..MetadataRequest::default() };
    let response = client.call(Api::Metadata, 12, &request);
    let topics = response.read::<MetadataResponse<'_>>().topics;
    let summary = topics.into_iter().map(|topic| {
        let name = topic.name.map(str::to_owned);
        (topic.error_code, name, topic.topic_id, topic.partitions.len())
    });
    summary.collect()
}

fn by_name(name: &str) -> Option<Vec<MetadataRequestTopic<'_>>> {
    Some(vec![MetadataRequestTopic { name: Some(name), ..MetadataRequestTopic::default() }])
}

fn by_id(topic_id: TopicId) -> Option<Vec<MetadataRequestTopic<'static>>> {
    Some(vec![MetadataRequestTopic { topic_id, ..MetadataRequestTopic::default() }])
}

fn fetch_by_id(client: &mut Client, topic_id: TopicId) -> ErrorCode {
    let partition = FetchPartition { partition_max_bytes: 1_000, ..FetchPartition::default() };
    let topic = FetchTopic { topic_id, partitions: vec![partition], ..FetchTopic::default() };
    let request = FetchRequest { topics: vec![topic], max_bytes: 1_000, ..FetchRequest::default() };
    let response = client.call(Api::Fetch, 17, &request);
    response.read::<FetchResponse<'_>>().responses[0].partitions[0].error_code
}

fn produce_by_id(client: &mut Client, topic_id: TopicId) -> ErrorCode {
    let records = batch(&[0]);
    let data = PartitionProduceData { index: 0, records: Some(&records) };
    let topic =
        TopicProduceData { topic_id, partition_data: vec![data], ..TopicProduceData::default() };
    let request = ProduceRequest {
        acks: 1,
        timeout_ms: 5_000,
        topic_data: vec![topic],
        ..ProduceRequest::default()
    };
    let response = client.call(Api::Produce, 13, &request);
    response.read::<ProduceResponse<'_>>().responses[0].partition_responses[0].error_code
}

#[test]
fn s24_unauthorized_client_cannot_probe_for_topics() {
    let server = start();
    let mut admin = connect(&server, ADMIN);
    for name in [TOPIC, "secret"] {
        assert_eq!(admin.create(name, 2, &[]), ErrorCode::None);
    }
    let mut id = |name| {
        eventually("the topic exists", || {
            metadata(&mut admin, by_name(name))[0].0 == ErrorCode::None
        });
        metadata(&mut admin, by_name(name))[0].2
    };
    let (orders, secret) = (id(TOPIC), id("secret"));
    add(&server, &[(number::ALLOW, READER, number::READ, number::TOPIC, TOPIC, number::LITERAL)]);
    let mut reader = connect(&server, READER);
    eventually("the topic is visible", || {
        metadata(&mut reader, by_name(TOPIC))[0].0 == ErrorCode::None
    });
    // By name, the response is the same whether or not the topic exists.
    for name in ["secret", "missing"] {
        let summary = (DENIED, Some(name.to_owned()), TopicId::ZERO, 0);
        assert_eq!(metadata(&mut reader, by_name(name)), [summary]);
    }
    // By id, the topic's existence is revealed but its name is not.
    assert_eq!(metadata(&mut reader, by_id(secret)), [(DENIED, None, secret, 0)]);
    let unknown = TopicId::new([7; 16]);
    let summary = metadata(&mut reader, by_id(unknown));
    assert_eq!(summary, [(ErrorCode::UnknownTopicId, None, unknown, 0)]);
    for (id, expected) in
        [(orders, ErrorCode::None), (secret, DENIED), (unknown, ErrorCode::UnknownTopicId)]
    {
        assert_eq!(fetch_by_id(&mut reader, id), expected);
    }
    assert_eq!(produce_by_id(&mut reader, orders), DENIED);
    assert_eq!(produce_by_id(&mut reader, unknown), ErrorCode::UnknownTopicId);
    // Topics that the client may not describe are not listed.
    let listed = |client: &mut Client| -> Vec<String> {
        metadata(client, None).into_iter().filter_map(|summary| summary.1).collect()
    };
    assert_eq!(listed(&mut reader), [TOPIC]);
    assert_eq!(listed(&mut connect(&server, UNPRIVILEGED)), [""; 0]);
}

#[test]
fn acl_changes_apply_to_open_connections() {
    let server = start();
    assert_eq!(connect(&server, ADMIN).create(TOPIC, 1, &[]), ErrorCode::None);
    let mut writer = connect(&server, WRITER);
    let allow = (number::ALLOW, WRITER, number::WRITE, number::TOPIC, TOPIC, number::LITERAL);
    assert_eq!(code(&mut writer, Api::Produce), DENIED.code());
    add(&server, &[allow]);
    eventually("writes are allowed", || code(&mut writer, Api::Produce) == 0);
    // A DENY overrides an ALLOW, regardless of pattern type.
    add(&server, &[(number::DENY, WRITER, number::WRITE, number::TOPIC, "ord", number::PREFIXED)]);
    eventually("writes are denied", || code(&mut writer, Api::Produce) == DENIED.code());
    let filter = DeleteAclsFilter {
        resource_type_filter: number::TOPIC,
        resource_name_filter: Some("ord"),
        pattern_type_filter: number::PREFIXED,
        operation: 1,
        permission_type: 1,
        ..DeleteAclsFilter::default()
    };
    let request = DeleteAclsRequest { filters: vec![filter] };
    let response = connect(&server, ADMIN).call(Api::DeleteAcls, 3, &request);
    let removed = &response.read::<DeleteAclsResponse<'_>>().filter_results[0];
    assert_eq!((removed.error_code, removed.matching_acls.len()), (ErrorCode::None, 1));
    eventually("writes are allowed again", || code(&mut writer, Api::Produce) == 0);
}

#[test]
fn prefixed_acl_is_limited_to_its_resource_type_and_asterisk_is_literal() {
    let server = start();
    assert_eq!(connect(&server, ADMIN).create(TOPIC, 1, &[]), ErrorCode::None);
    add(
        &server,
        &[
            // A topic prefix must not match the group of the same name.
            (number::ALLOW, READER, number::ALL, number::TOPIC, GROUP, number::PREFIXED),
            // Matches only names that start with an asterisk, and there are none.
            (number::ALLOW, READER, number::ALL, number::TOPIC, "*", number::PREFIXED),
            (number::ALLOW, WRITER, number::ALL, number::TOPIC, "ord", number::PREFIXED),
        ],
    );
    let mut writer = connect(&server, WRITER);
    eventually("fetches are allowed", || code(&mut writer, Api::Fetch) == 0);
    let mut reader = connect(&server, READER);
    let no_group = ErrorCode::GroupAuthorizationFailed.code();
    assert_eq!(code(&mut reader, Api::Heartbeat), no_group);
    assert_eq!(code(&mut reader, Api::Fetch), DENIED.code());
}

#[test]
fn s25_client_cannot_fetch_as_a_replica() {
    let server = start();
    assert_eq!(connect(&server, ADMIN).create(TOPIC, 1, &[]), ErrorCode::None);
    add(&server, &[(number::ALLOW, READER, number::ALL, number::TOPIC, "*", number::LITERAL)]);
    let fetch = |client: &mut Client, replica_id| {
        let partition = FetchPartition { partition_max_bytes: 1_000, ..FetchPartition::default() };
        let topic =
            FetchTopic { topic: TOPIC, partitions: vec![partition], ..FetchTopic::default() };
        let request = FetchRequest {
            replica_id,
            topics: vec![topic],
            max_bytes: 1_000,
            ..FetchRequest::default()
        };
        let response = client.call(Api::Fetch, 12, &request);
        response.read::<FetchResponse<'_>>().responses[0].partitions[0].error_code
    };
    let mut reader = connect(&server, READER);
    eventually("fetches are allowed", || fetch(&mut reader, -1) == ErrorCode::None);
    assert_eq!(fetch(&mut reader, 7), DENIED);
}

#[test]
fn s24_regex_subscription_matches_only_describable_topics() {
    let server = start();
    let mut admin = connect(&server, ADMIN);
    for name in [TOPIC, "orders-hidden"] {
        assert_eq!(admin.create(name, 1, &[]), ErrorCode::None);
    }
    let read = |kind, name| (number::ALLOW, READER, number::READ, kind, name, number::LITERAL);
    add(&server, &[read(number::TOPIC, TOPIC), read(number::GROUP, GROUP)]);
    let mut reader = connect(&server, READER);
    let mut request = ConsumerGroupHeartbeatRequest {
        group_id: GROUP,
        member_id: "one",
        rebalance_timeout_ms: 10_000,
        subscribed_topic_regex: Some("orders.*"),
        topic_partitions: Some(Vec::new()),
        ..ConsumerGroupHeartbeatRequest::default()
    };
    let deadline = Instant::now() + Duration::from_secs(30);
    let mut assigned = Vec::new();
    while assigned.is_empty() {
        find_group_coordinator(&mut reader, GROUP);
        let response = reader.call(Api::ConsumerGroupHeartbeat, 1, &request);
        let summary = response.read::<ConsumerGroupHeartbeatResponse<'_>>();
        assert!(Instant::now() < deadline, "{summary:?}");
        request.member_epoch = summary.member_epoch.max(0);
        let topics = summary.assignment.iter().flat_map(|it| &it.topic_partitions);
        assigned.extend(topics.map(|it| it.topic_id));
    }
    assert_eq!(assigned, [metadata(&mut admin, by_name(TOPIC))[0].2]);
}

#[test]
fn s24_member_with_older_topology_needs_acls_for_current_topology() {
    if crate::fixture::is_apache_kafka() {
        return;
    }
    let server = start();
    add(&server, &[(number::ALLOW, READER, number::READ, number::GROUP, GROUP, number::LITERAL)]);
    let join = |from, member_id, topology| {
        let request = StreamsGroupHeartbeatRequest {
            group_id: GROUP,
            member_id,
            rebalance_timeout_ms: 10_000,
            topology: Some(topology),
            active_tasks: Some(vec![]),
            standby_tasks: Some(vec![]),
            warmup_tasks: Some(vec![]),
            ..StreamsGroupHeartbeatRequest::default()
        };
        let mut client = connect(&server, from);
        crate::consumer_groups::find(&mut client, GROUP);
        let response = client.call(Api::StreamsGroupHeartbeat, 1, &request);
        response.read::<StreamsGroupHeartbeatResponse<'_>>().error_code
    };
    assert_eq!(join(ADMIN, "one", StreamsTopology { epoch: 1, ..word_count() }), ErrorCode::None);
    assert_eq!(join(READER, "two", StreamsTopology::default()), DENIED);
}

#[test]
fn the_list_of_clients_hides_topics_that_the_caller_may_not_describe() {
    if crate::fixture::is_apache_kafka() {
        return;
    }
    let server = start();
    let mut producer = connect(&server, ADMIN);
    assert_eq!(producer.create(TOPIC, 1, &[]), ErrorCode::None);
    assert_eq!(crate::clients::produce(&mut producer, TOPIC, &batch(&[1])), ErrorCode::None);
    let cluster = "kafka-cluster";
    add(
        &server,
        &[(number::ALLOW, READER, number::DESCRIBE, number::CLUSTER, cluster, number::LITERAL)],
    );
    let report = |from, topic: Option<&str>| {
        let parameters = serde_json::json!({ "topic": topic }).to_string();
        let request = InspectRequest { query: "clients", parameters: parameters.as_bytes() };
        let response = connect(&server, from).call(Api::Inspect, 0, &request);
        let report = response.read::<InspectResponse<'_>>().report;
        serde_json::from_slice::<inspect::clients::ClientsReport>(report).unwrap().connections
    };
    assert_eq!(report(ADMIN, Some(TOPIC))[0].topics[0].name, TOPIC);
    assert_eq!(report(READER, Some(TOPIC)), []);
    let visible = report(READER, None);
    assert!(visible.iter().any(|it| it.produced_batches == 1));
    assert!(visible.iter().all(|it| it.topics.is_empty()));
}

#[test]
fn latency_reports_hide_topics_that_the_caller_may_not_describe() {
    use inspect::latency::{IncidentsQuery, TraceQuery};

    use crate::latency::inspect;

    if crate::fixture::is_apache_kafka() {
        return;
    }
    let server = super::start_with("slow-request-ms = 0.001\n");
    let mut admin = connect(&server, ADMIN);
    assert_eq!(admin.create(TOPIC, 1, &[]), ErrorCode::None);
    let cluster = "kafka-cluster";
    add(
        &server,
        &[(number::ALLOW, READER, number::DESCRIBE, number::CLUSTER, cluster, number::LITERAL)],
    );
    let trace = TraceQuery { cursor: inspect(&mut admin, &TraceQuery::default()).cursor };
    let incidents = IncidentsQuery { limit: Some(1000), ..IncidentsQuery::default() };
    let names_topic = |client: &mut Client| {
        let (trace, incidents) = (inspect(client, &trace), inspect(client, &incidents));
        [format!("{trace:?}"), format!("{incidents:?}")].map(|report| report.contains(TOPIC))
    };
    // An incident lists only its slowest requests.
    let deadline = Instant::now() + Duration::from_secs(60);
    while names_topic(&mut admin) != [true, true] {
        assert!(Instant::now() < deadline, "no report names the topic");
        std::thread::sleep(Duration::from_millis(200));
        assert_eq!(crate::clients::produce(&mut admin, TOPIC, &batch(&[1])), ErrorCode::None);
    }
    assert_eq!(names_topic(&mut connect(&server, READER)), [false, false]);
}
