//! Cases S17, S19 and S20: rate limits on operations that are expensive for the broker.
//!
//! The case ids (S1, S2, ...) are defined in `docs/user/limits.md`.

use std::time::Instant;

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
};
use protocol::kafka::delete_topics::{DeleteTopicState, DeleteTopicsRequest, DeleteTopicsResponse};
use protocol::kafka::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use protocol::kafka::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use protocol::kafka::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use protocol::kafka::offset_commit::OffsetCommitResponse;

use crate::requests::commit_request;
use crate::wait::until;
use crate::wire::{Client, Server};

/// These limits are specific to Corelog, so this returns `None` for Apache Kafka.
fn start(limits: &str) -> Option<Server> {
    let config = format!("[limits]\n{limits}\n");
    let server = Server::start_with(&["--shards", "1"], &config);
    (!server.is_kafka()).then_some(server)
}

#[test]
fn s17_producer_id_allocation_is_rate_limited() {
    let Some(server) = start("producer-ids-per-minute = 600") else { return };
    let mut client = server.connect();
    let mut init_producer_id = || {
        let request = InitProducerIdRequest::default();
        let response = client.call(Api::InitProducerId, 4, &request);
        response.read::<InitProducerIdResponse>().error_code
    };
    let started_at = Instant::now();
    let mut codes = std::iter::repeat_with(&mut init_producer_id).enumerate();
    let (given, error) = codes.find(|(_, code)| code.is_error()).unwrap();
    // The allowance refills by ten ids for each elapsed second.
    let more = started_at.elapsed().as_secs() as usize * 10 + 10;
    assert!((600..=600 + more).contains(&given), "{given} ids");
    assert_eq!(error, ErrorCode::ThrottlingQuotaExceeded);
    // Requests succeed again once the allowance has refilled.
    until("ids are served again", || init_producer_id() != ErrorCode::ThrottlingQuotaExceeded);
}

fn commit(client: &mut Client, group: &str, offset: i64) -> (ErrorCode, i32) {
    let request = commit_request(group, "t", offset);
    let response = client.call(Api::OffsetCommit, 8, &request);
    let reply = response.read::<OffsetCommitResponse<'_>>();
    (reply.topics[0].partitions[0].error_code, reply.throttle_time_ms)
}

#[test]
fn s19_frequent_commits_are_throttled() {
    let Some(server) = start("group-commits-per-second = 2") else { return };
    let (mut client, mut other) = (server.connect(), server.connect());
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    for group in ["g", "h"] {
        let request = FindCoordinatorRequest { key: group, ..FindCoordinatorRequest::default() };
        let response = client.call(Api::FindCoordinator, 3, &request);
        assert_eq!(response.read::<FindCoordinatorResponse<'_>>().error_code, ErrorCode::None);
    }
    let started_at = Instant::now();
    let (mut commits, mut throttled) = (0, 0);
    // The burst allowance is twenty commits; after that, two per second.
    while throttled < 4 {
        let (code, throttle_ms) = commit(&mut client, "g", commits);
        assert_eq!(code, ErrorCode::None);
        assert!(commits >= 15 || throttle_ms == 0, "commit {commits} was throttled");
        commits += 1;
        throttled += usize::from(throttle_ms > 0);
        let took = started_at.elapsed().as_secs_f64();
        assert!(commits as f64 <= 22.0 + 2.0 * took, "{commits} commits in {took} s");
        assert!(commits < 200, "no throttle time is reported");
    }
    // Another group has a quota of its own.
    assert_eq!(commit(&mut other, "h", 1), (ErrorCode::None, 0));
}

#[test]
fn s20_partition_creation_and_deletion_are_rate_limited() {
    let Some(server) = start("partition-changes-per-second = 1") else { return };
    let mut client = server.connect();
    // A request rejected for another reason uses no quota, however large it is.
    assert_eq!(client.create("a", i32::MAX, &[]), ErrorCode::PolicyViolation);
    assert_eq!(client.create("a", 5, &[]), ErrorCode::None);
    // A request is admitted as long as any allowance remains.
    assert_eq!(client.create("b", 30, &[]), ErrorCode::None);
    let full = ErrorCode::ThrottlingQuotaExceeded;
    assert_eq!(client.create("c", 1, &[]), full);
    let topic = DeleteTopicState { name: Some("a"), ..DeleteTopicState::default() };
    let request = DeleteTopicsRequest { topics: vec![topic], ..DeleteTopicsRequest::default() };
    let response = client.call(Api::DeleteTopics, 6, &request);
    assert_eq!(response.read::<DeleteTopicsResponse<'_>>().responses[0].error_code, full);
    let more = |validate_only| CreatePartitionsRequest {
        topics: vec![CreatePartitionsTopic {
            name: "a",
            count: 6,
            ..CreatePartitionsTopic::default()
        }],
        timeout_ms: 10_000,
        validate_only,
    };
    for (validate_only, expected) in [(false, full), (true, ErrorCode::None)] {
        let response = client.call(Api::CreatePartitions, 3, &more(validate_only));
        let reply = response.read::<CreatePartitionsResponse<'_>>();
        assert_eq!(reply.results[0].error_code, expected);
    }
    // A throttled auto-creation returns UNKNOWN_TOPIC_OR_PARTITION, which clients retry.
    let mut made = || {
        let topic = MetadataRequestTopic { name: Some("new"), ..MetadataRequestTopic::default() };
        let request = MetadataRequest { topics: Some(vec![topic]), ..MetadataRequest::default() };
        let response = client.call(Api::Metadata, 12, &request);
        response.read::<MetadataResponse<'_>>().topics[0].error_code
    };
    assert_eq!(made(), ErrorCode::UnknownTopicOrPartition);
    // Internal topics are exempt from the quota.
    let request = FindCoordinatorRequest { key: "g", ..FindCoordinatorRequest::default() };
    let response = client.call(Api::FindCoordinator, 3, &request);
    assert_eq!(response.read::<FindCoordinatorResponse<'_>>().error_code, ErrorCode::None);
}
