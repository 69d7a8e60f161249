//! The limits on the memory of groups and of responses about them (S18, S19 and S22 in
//! `docs/user/limits.md`).

use std::ops::Range;

use protocol::kafka::Api;
use protocol::kafka::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, AlterSharePartition,
    AlterShareTopic,
};
use protocol::kafka::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use protocol::kafka::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, ShareOffsetsGroup,
    ShareOffsetsTopic,
};
use protocol::kafka::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use protocol::kafka::list_groups::{ListGroupsRequest, ListGroupsResponse};
use protocol::kafka::offset_commit::{OffsetCommitRequestPartition, OffsetCommitResponse};
use protocol::kafka::offset_fetch::{OffsetFetchRequest, OffsetFetchResponse};
use protocol::kafka::share_group_heartbeat::{
    ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
};
use protocol::{ErrorCode, TopicId};

use super::member::{delete, delete_topic, fetch, join_request, retry_while_loading};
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

fn share_heartbeat(
    client: &mut Client,
    group_id: &str,
    member_epoch: i32,
    topic: &str,
) -> ErrorCode {
    let request = ShareGroupHeartbeatRequest {
        group_id,
        member_id: "m",
        member_epoch,
        subscribed_topic_names: Some(vec![topic]),
        ..Default::default()
    };
    let response = client.call(Api::ShareGroupHeartbeat, 1, &request);
    response.read::<ShareGroupHeartbeatResponse<'_>>().error_code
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
    // A group counts 12,900 bytes for the partitions.
    let (mut server, mut client) = start(100, "group-memory-bytes = 30000");
    let joined = ["a", "b", "c", "a"].map(|group| share_heartbeat(&mut client, group, 0, "t"));
    assert_eq!(joined, [OK, OK, FULL, OK]);
    let topics = vec![AlterShareTopic {
        topic_name: "t",
        partitions: vec![AlterSharePartition { partition_index: 0, start_offset: 0 }],
    }];
    let reset = client.call(
        Api::AlterShareGroupOffsets,
        0,
        &AlterShareGroupOffsetsRequest { group_id: "c", topics },
    );
    assert_eq!(reset.read::<AlterShareGroupOffsetsResponse<'_>>().error_code, FULL);

    // A small group fills the shard, and the restart makes the coordinator forget the members.
    assert_eq!(commit(&mut client, "small", 0..50, 0), OK);
    server.kill_and_restart();
    let mut client = server.connect();
    until("the groups are measured", || server.limit("used", "group-memory-bytes") > 30_000);
    assert_eq!(share_heartbeat(&mut client, "a", 1, "t"), ErrorCode::UnknownMemberId);
    assert_eq!(share_heartbeat(&mut client, "a", 0, "t"), OK, "a running consumer rejoins");

    assert_eq!(delete_topic(&mut client, "t"), OK);
    assert_eq!(client.create("u", 100, &[]), OK);
    until("the deleted topic no longer counts", || share_heartbeat(&mut client, "c", 0, "u") == OK);
}

#[test]
fn s18_only_existing_members_may_exceed_the_size_of_a_group() {
    if is_apache_kafka() {
        return;
    }
    // Two members of 10,000 bytes fit. A third would fit only the 20 % for existing members.
    let (server, mut client) = start(1, "group-members-bytes = 28000");
    let names: Vec<String> = (0..50).map(|number| format!("{number:0184}")).collect();
    let mut send = |member_id, instance, member_epoch| {
        let request = ConsumerGroupHeartbeatRequest {
            group_id: "static",
            member_id,
            instance_id: Some(instance),
            member_epoch,
            rebalance_timeout_ms: 60_000,
            subscribed_topic_names: Some(names.iter().map(String::as_str).collect()),
            topic_partitions: Some(Vec::new()),
            ..Default::default()
        };
        let response = client.call(Api::ConsumerGroupHeartbeat, 1, &request);
        response.read::<ConsumerGroupHeartbeatResponse<'_>>().error_code
    };
    assert_eq!(["a", "b", "c"].map(|id| send(id, id, 0)), [OK, OK, FULL]);
    assert_eq!([send("a", "a", -2), send("restarted", "a", 0)], [OK, OK]);

    // Two classic members receive their ids before either has sent its metadata.
    let metadata = vec![b'.'; 15_000];
    let send = |id: &str| {
        let protocols = vec![JoinGroupRequestProtocol { name: "default", metadata: &metadata }];
        let request =
            JoinGroupRequest { protocol_type: "connect", protocols, ..join_request("classic", id) };
        let mut client = server.connect();
        let pending = client.send(Api::JoinGroup, 5, &request);
        (client, pending)
    };
    let ids = ["", ""].map(send).map(|(mut client, pending)| {
        client.receive(pending).read::<JoinGroupResponse<'_>>().member_id.to_owned()
    });
    // The join that is admitted waits until the other id expires.
    let _joining = ids.map(|id| send(&id));
    until("one of them is rejected", || server.limit("reached_total", "group-members-bytes") == 2);
}

#[test]
fn s19_pipelined_commits_do_not_exceed_the_size_of_a_group() {
    if is_apache_kafka() {
        return;
    }
    let (_server, mut client) = start(50, "group-offsets-bytes = 12000");
    let metadata = "m".repeat(872);
    let send = |partition_index| {
        let mut request = commit_request("g", "t", 1);
        let committed_metadata = Some(metadata.as_str());
        request.topics[0].partitions = vec![OffsetCommitRequestPartition {
            partition_index,
            committed_metadata,
            ..Default::default()
        }];
        client.send(Api::OffsetCommit, 8, &request)
    };
    let pending: Vec<_> = (0..50).map(send).collect();
    let responses = pending.into_iter().map(|it| client.receive(it));
    let codes = responses
        .map(|it| it.read::<OffsetCommitResponse<'_>>().topics[0].partitions[0].error_code);
    let admitted = codes.filter(|it| *it == OK).count();
    assert!((1..=11).contains(&admitted), "{admitted} offsets of 1,000 bytes");
}

#[test]
fn the_offsets_of_a_recreated_topic_are_removed_even_if_they_exceed_the_write_queue() {
    if is_apache_kafka() {
        return;
    }
    // The tombstones take 40 MB, because each has the group id.
    let (server, mut client) = start(1_000, "");
    for number in 0..40 {
        assert_eq!(commit(&mut client, &format!("{number:01000}"), 0..1_000, 0), OK);
    }
    until("the offsets count", || server.limit("used", "group-memory-bytes") > 0);
    assert_eq!(delete_topic(&mut client, "t"), OK);
    assert_eq!(client.create("t", 1, &[]), OK);
    assert_eq!(commit(&mut client, "new", 0..1, 0), OK);
    until("only the new offset counts", || server.limit("used", "group-memory-bytes") == 257 + 128);
}

/// Without a protocol type, offsets expire by the time of their commit, however recently the group
/// had members.
#[test]
fn a_group_keeps_its_protocol_type_after_an_incomplete_classic_join() {
    if is_apache_kafka() {
        return;
    }
    let (mut server, mut client) = start(1, "");
    assert_eq!(commit(&mut client, "consumer", 0..1, 0), OK);
    assert_eq!([0, -1].map(|epoch| heartbeat(&mut client, "m", epoch, &["t"])), [OK, OK]);
    let response = client.call(Api::JoinGroup, 5, &join_request("consumer", ""));
    assert_eq!(response.read::<JoinGroupResponse<'_>>().error_code, ErrorCode::MemberIdRequired);
    // Once this commit is acknowledged, the earlier write of the group is durable too.
    assert_eq!(commit(&mut client, "other", 0..1, 0), OK);
    server.kill_and_restart();
    let mut client = server.connect();
    until("the groups are loaded", || fetch(&mut client, 1, "g", TopicId::ZERO, 0).0 == OK);
    let response = client.call(Api::ListGroups, 5, &ListGroupsRequest::default());
    let group = &response.read::<ListGroupsResponse<'_>>().groups[0];
    assert_eq!(
        [group.group_id, group.group_type, group.protocol_type],
        ["consumer", "classic", "consumer"]
    );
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
    assert_eq!(delete(&mut client, "g"), ErrorCode::GroupIdNotFound);
}

#[test]
fn s22_share_groups_after_100000_partitions_get_a_retriable_error() {
    if is_apache_kafka() {
        return;
    }
    let (_server, mut client) = start(1, "");
    let codes = [99_999, 100_000].map(|count| {
        let topic = ShareOffsetsTopic { topic_name: "unknown", partitions: (0..count).collect() };
        let groups = vec![
            ShareOffsetsGroup { group_id: "a", topics: Some(vec![topic]) },
            ShareOffsetsGroup { group_id: "b", topics: None },
        ];
        let request = DescribeShareGroupOffsetsRequest { groups, ..Default::default() };
        let response = client.call(Api::DescribeShareGroupOffsets, 1, &request);
        let body = response.read::<DescribeShareGroupOffsetsResponse<'_>>();
        [body.groups[0].error_code, body.groups[1].error_code]
    });
    assert_eq!(codes, [[OK, OK], [OK, ErrorCode::CoordinatorLoadInProgress]]);
}

#[test]
fn s22_a_connection_with_an_unread_response_is_closed_to_admit_another() {
    if is_apache_kafka() {
        return;
    }
    // A response of 14 MB does not fit into the buffers of a socket.
    let (server, mut client) = start(3_500, "response-memory-bytes = 20000000");
    for first in (0..3_500).step_by(500) {
        assert_eq!(commit(&mut client, "g", first..first + 500, 4_096), OK);
    }
    let request = OffsetFetchRequest { group_id: "g", topics: None, ..Default::default() };
    let [first, second, (mut third, pending)] = [(); 3].map(|()| {
        let mut client = server.connect();
        let pending = client.send(Api::OffsetFetch, 7, &request);
        assert!(!client.is_closed(), "the response has begun");
        (client, pending)
    });
    assert_eq!(server.limit("reached_total", "response-memory-bytes"), 1);
    let response = third.receive(pending);
    assert_eq!(response.read::<OffsetFetchResponse<'_>>().topics[0].partitions.len(), 3_500);
    drop((first, second));
    until("no response counts any more", || server.limit("used", "response-memory-bytes") == 0);
}
