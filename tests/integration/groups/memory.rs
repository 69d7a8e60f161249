//! The limits on the memory of groups and of responses about them (S18, S19 and S22 in
//! `docs/user/limits.md`).

use std::ops::Range;

use protocol::kafka::Api;
use protocol::kafka::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use protocol::kafka::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use protocol::kafka::offset_commit::{OffsetCommitRequestPartition, OffsetCommitResponse};
use protocol::kafka::offset_fetch::{OffsetFetchRequest, OffsetFetchResponse};
use protocol::kafka::share_group_heartbeat::{
    ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
};
use protocol::{ErrorCode, TopicId};

use super::member::{delete, fetch, retry_while_loading};
use crate::consumer_groups::find;
use crate::fixture::is_apache_kafka;
use crate::requests::commit_request;
use crate::wait::until;
use crate::wire::{Client, Server};

const OK: ErrorCode = ErrorCode::None;
const FULL: ErrorCode = ErrorCode::GroupMaxSizeReached;
const TOO_LARGE: ErrorCode = ErrorCode::InvalidCommitOffsetSize;

/// Starts a broker with one shard, creates the topic `t`, and waits until it serves groups.
fn start(partitions: i32, limits: &str) -> (Server, Client) {
    let defaults = "\"offsets.topic.num.partitions\" = 1\n\"group.initial.rebalance.delay.ms\" = 0";
    let settings = format!("[defaults]\n{defaults}\n[limits]\n{limits}\n");
    let server = Server::start_with(&["--shards", "1"], &settings);
    let mut client = server.connect();
    assert_eq!(client.create("t", partitions, &[]), OK);
    find(&mut client, "g");
    until("the groups are loaded", || fetch(&mut client, 1, "g", TopicId::ZERO, 0).0 == OK);
    (server, client)
}

fn commit(client: &mut Client, group: &str, indexes: Range<i32>, bytes: usize) -> ErrorCode {
    let (mut request, metadata) = (commit_request(group, "t", 1), "m".repeat(bytes));
    let partitions = indexes.map(|partition_index| OffsetCommitRequestPartition {
        partition_index,
        committed_metadata: Some(&metadata),
        ..Default::default()
    });
    request.topics[0].partitions = partitions.collect();
    let response = client.call(Api::OffsetCommit, 8, &request);
    response.read::<OffsetCommitResponse<'_>>().topics[0].partitions[0].error_code
}

fn heartbeat(client: &mut Client, member_id: &str, member_epoch: i32, names: &[&str]) -> ErrorCode {
    let joins = member_epoch == 0;
    let request = ConsumerGroupHeartbeatRequest {
        group_id: "consumer",
        member_id,
        member_epoch,
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: joins.then(|| names.to_vec()),
        topic_partitions: joins.then(Vec::new),
        ..Default::default()
    };
    let response = client.call(Api::ConsumerGroupHeartbeat, 1, &request);
    response.read::<ConsumerGroupHeartbeatResponse<'_>>().error_code
}

#[test]
fn s18_the_members_of_a_group_have_a_limited_size() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = start(1, "group-members-bytes = 25000");
    let names: Vec<String> = (0..50).map(|number| format!("{number:0184}")).collect();
    // With 16 bytes for each name, the list has 10,000 bytes.
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let joined = ["a", "b", "c", "b"].map(|member| heartbeat(&mut client, member, 0, &names));
    assert_eq!(joined, [OK, OK, FULL, OK], "a member that rejoins counts once");
    assert_eq!(heartbeat(&mut client, "small", 0, &["t"]), OK);
    assert_eq!(heartbeat(&mut client, "a", -1, &[]), OK);
    assert_eq!(heartbeat(&mut client, "c", 0, &names), OK);

    let joined = ["a", "b", "c"].map(|member_id| {
        let request = ShareGroupHeartbeatRequest {
            group_id: "share",
            member_id,
            subscribed_topic_names: Some(names.clone()),
            ..Default::default()
        };
        let response = client.call(Api::ShareGroupHeartbeat, 1, &request);
        response.read::<ShareGroupHeartbeatResponse<'_>>().error_code
    });
    assert_eq!(joined, [OK, OK, FULL]);

    let metadata = vec![b'.'; 15_000];
    let joined = [(); 2].map(|()| {
        let request = JoinGroupRequest {
            group_id: "classic",
            session_timeout_ms: 60_000,
            protocol_type: "connect",
            protocols: vec![JoinGroupRequestProtocol { name: "default", metadata: &metadata }],
            ..Default::default()
        };
        client.call(Api::JoinGroup, 3, &request).read::<JoinGroupResponse<'_>>().error_code
    });
    assert_eq!(joined, [OK, FULL]);
    assert_eq!(server.limit("reached_total", "group-members-bytes"), 3);
    assert_eq!(server.limit("reached_total", "group.consumer.max.size"), 0);
}

#[test]
fn s19_the_offsets_of_a_group_and_of_a_shard_have_a_limited_size() {
    if is_apache_kafka() {
        return;
    }
    let (mut server, mut client) =
        start(20, "group-offsets-bytes = 12000\ngroup-memory-bytes = 20000");
    assert_eq!(commit(&mut client, &"g".repeat(1_025), 0..1, 0), ErrorCode::InvalidGroupId);
    // With 872 bytes of metadata, an offset counts as 1,000 bytes.
    assert_eq!(commit(&mut client, "a", 0..11, 872), OK);
    assert_eq!(commit(&mut client, "a", 11..12, 872), TOO_LARGE);
    assert_eq!(commit(&mut client, "a", 0..11, 1_000), TOO_LARGE);
    assert_eq!(server.limit("reached_total", "group-offsets-bytes"), 2);

    server.kill_and_restart();
    let mut client = server.connect();
    until("the groups are measured", || server.limit("used", "group-memory-bytes") == 11_257);
    assert_eq!(commit(&mut client, "b", 0..9, 872), TOO_LARGE);
    assert_eq!(server.limit("reached_total", "group-memory-bytes"), 1);
    for group in ["b", "c"] {
        assert_eq!(commit(&mut client, group, 0..7, 872), OK, "a small group is always admitted");
    }
    assert_eq!(commit(&mut client, "a", 0..11, 872), OK, "so is a commit that adds nothing");
}

#[test]
fn s18_the_partitions_of_share_groups_count_against_the_memory() {
    if is_apache_kafka() {
        return;
    }
    // A group counts 12,800 bytes for the partitions.
    let (_server, mut client) = start(100, "group-memory-bytes = 30000");
    let joined = ["a", "b", "c", "a"].map(|group_id| {
        let request = ShareGroupHeartbeatRequest {
            group_id,
            member_id: "m",
            subscribed_topic_names: Some(vec!["t"]),
            ..Default::default()
        };
        let response = client.call(Api::ShareGroupHeartbeat, 1, &request);
        response.read::<ShareGroupHeartbeatResponse<'_>>().error_code
    });
    assert_eq!(joined, [OK, OK, FULL, OK]);
}

#[test]
fn deleting_a_group_deletes_thousands_of_offsets() {
    if is_apache_kafka() {
        return;
    }
    let (mut server, mut client) = start(5_000, "");
    assert_eq!(commit(&mut client, "g", 0..5_000, 0), OK);
    assert_eq!(delete(&mut client, "g"), OK);
    server.kill_and_restart();
    let mut client = server.connect();
    let request = OffsetFetchRequest { group_id: "g", topics: None, ..Default::default() };
    let topics = retry_while_loading(|| {
        let response = client.call(Api::OffsetFetch, 7, &request);
        let body = response.read::<OffsetFetchResponse<'_>>();
        (body.error_code, body.topics.len())
    });
    assert_eq!(topics, 0);
}

#[test]
fn s22_the_connection_that_has_read_nothing_for_longest_is_closed() {
    if is_apache_kafka() {
        return;
    }
    // A response of 14 MB does not fit into the buffers of a socket.
    let (server, mut client) = start(3_500, "response-memory-bytes = 20000000");
    for first in (0..3_500).step_by(500) {
        assert_eq!(commit(&mut client, "g", first..first + 500, 4_096), OK);
    }
    let request = OffsetFetchRequest { group_id: "g", topics: None, ..Default::default() };
    let [_first, second, third] = [(); 3].map(|()| {
        let mut client = server.connect();
        let pending = client.send(Api::OffsetFetch, 7, &request);
        assert!(!client.is_closed(), "the response has begun");
        (client, pending)
    });
    assert_eq!(server.limit("reached_total", "response-memory-bytes"), 1);
    for (mut client, pending) in [second, third] {
        let response = client.receive(pending);
        assert_eq!(response.read::<OffsetFetchResponse<'_>>().topics[0].partitions.len(), 3_500);
    }
    until("no response counts any more", || server.limit("used", "response-memory-bytes") == 0);
}
