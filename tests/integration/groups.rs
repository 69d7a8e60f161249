//! Tests classic groups over raw sockets: joining, assignment, commits, recovery after a kill, and
//! error codes.
//!
//! The case ids (S1, S2, ...) are defined in `docs/user/limits.md`.

use std::collections::BTreeMap;

use protocol::batch::RawBatch;
use protocol::kafka::Api;
use protocol::kafka::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
};
use protocol::kafka::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};
use protocol::kafka::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use protocol::kafka::group_log::coordinator_partition_for;
use protocol::kafka::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use protocol::kafka::leave_group::{LeaveGroupRequest, LeaveGroupResponse, MemberIdentity};
use protocol::kafka::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse,
};
use protocol::kafka::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
    OffsetDeleteResponse,
};
use protocol::kafka::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchResponse,
};
use protocol::{ErrorCode, TopicId};
use tests::wire::Wire as Raw;

use crate::wire::{Client, Server};
use member::{
    Member, NEWEST_JOIN, commit, delete, delete_topic, describe, fetch, find, heartbeat,
    join_request, list, look_up, retry_while_loading,
};

pub(crate) mod member;
mod memory;
mod stale_offsets;
mod statistics;

/// No initial rebalance delay, and short sessions allowed.
const FAST_REBALANCE: &str = "[defaults]\n\"group.initial.rebalance.delay.ms\" = 0\n\
                       \"group.min.session.timeout.ms\" = 100\n";
const OFFSETS: &str = "__consumer_offsets";

#[test]
fn two_members_get_assignments_commit_and_survive_a_kill() {
    let mut server = Server::start_with(&["--shards", "2"], FAST_REBALANCE);
    let mut client = server.connect();
    assert_eq!(client.create("t", 2, &[]), ErrorCode::None);
    for version in Api::FindCoordinator.served() {
        let expected = (ErrorCode::None, i32::from(server.plan.kafka));
        assert_eq!(find(&mut client, version, "g"), expected, "version {version}");
    }
    let mut one = Member::new(&server, "g");
    let mut two = Member::new(&server, "g");
    one.settle_alone();
    let first = one.generation;
    // A second member triggers a rebalance, so the first must rejoin.
    let pending_two = two.send_join();
    while one.heartbeat() == ErrorCode::None {
        std::thread::yield_now();
    }
    assert_eq!(one.heartbeat(), ErrorCode::RebalanceInProgress);
    let pending_one = one.send_join();
    let (joined_one, joined_two) = (one.receive_join(pending_one), two.receive_join(pending_two));
    assert_eq!((joined_one.generation, joined_two.generation), (first + 1, first + 1));
    assert_eq!((joined_one.members.len(), joined_two.members.len()), (2, 0));
    let pending_two = two.send_sync(&[]);
    let pending_one = one.send_sync(&[(one.id.clone(), "p0"), (two.id.clone(), "p1")]);
    assert_eq!(one.receive_sync(pending_one), Ok("p0".to_owned()));
    assert_eq!(two.receive_sync(pending_two), Ok("p1".to_owned()));
    let expected = (ErrorCode::None, "Stable".to_owned(), "consumer".to_owned(), 2);
    for version in Api::DescribeGroups.served() {
        assert_eq!(describe(&mut client, version, "g"), expected, "version {version}");
    }
    // Only members may commit now.
    let id = look_up(&mut client, "t").0;
    assert_eq!(commit(&mut client, 8, "g", id, (0, 1, "")), ErrorCode::UnknownMemberId);
    let partition = OffsetCommitRequestPartition {
        committed_offset: 17,
        committed_leader_epoch: 3,
        committed_metadata: Some("mine"),
        ..OffsetCommitRequestPartition::default()
    };
    let topic = OffsetCommitRequestTopic {
        name: "t",
        topic_id: TopicId::ZERO,
        partitions: vec![partition],
    };
    let request = OffsetCommitRequest {
        group_id: "g",
        generation_id_or_member_epoch: one.generation,
        member_id: &one.id,
        topics: vec![topic],
        ..OffsetCommitRequest::default()
    };
    let response = client.call(Api::OffsetCommit, 8, &request);
    let reply = response.read::<OffsetCommitResponse<'_>>();
    assert_eq!(reply.topics[0].partitions[0].error_code, ErrorCode::None);

    server.kill_and_restart();
    let mut client = server.connect();
    let found = retry_while_loading(|| {
        let (code, offset, text) = fetch(&mut client, 7, "g", id, 0);
        (code, (offset, text))
    });
    assert_eq!(found, (17, "mine".to_owned()));
    // The members keep their generation and assignments.
    for member in [&mut one, &mut two] {
        member.client = server.connect();
        assert_eq!(member.heartbeat(), ErrorCode::None);
    }
    let pending = two.send_sync(&[]);
    assert_eq!(two.receive_sync(pending), Ok("p1".to_owned()));
    // After the members leave, the group can be deleted.
    assert_eq!(delete(&mut client, "g"), ErrorCode::NonEmptyGroup);
    let members =
        [&one.id, &two.id].map(|id| MemberIdentity { member_id: id, ..MemberIdentity::default() });
    let request = LeaveGroupRequest {
        group_id: "g",
        members: members.to_vec(),
        ..LeaveGroupRequest::default()
    };
    let response = client.call(Api::LeaveGroup, 5, &request);
    let reply = response.read::<LeaveGroupResponse<'_>>();
    let codes: Vec<_> = reply.members.iter().map(|member| member.error_code).collect();
    assert_eq!((reply.error_code, codes), (ErrorCode::None, vec![ErrorCode::None; 2]));
    assert_eq!(describe(&mut client, 6, "g").1, "Empty");
    assert_eq!(delete(&mut client, "g"), ErrorCode::None);
    assert_eq!(delete(&mut client, "g"), ErrorCode::GroupIdNotFound);
    assert_eq!(fetch(&mut client, 7, "g", id, 0), (ErrorCode::None, -1, String::new()));

    server.kill_and_restart();
    let mut client = server.connect();
    let found = retry_while_loading(|| {
        let (code, offset, _) = fetch(&mut client, 7, "g", id, 0);
        (code, offset)
    });
    assert_eq!(found, -1, "a deleted offset reappeared");
}

#[test]
fn offsets_are_committed_and_fetched_in_every_version() {
    let mut server = Server::start_with(&["--shards", "2"], FAST_REBALANCE);
    let mut client = server.connect();
    assert_eq!(client.create("t", 3, &[]), ErrorCode::None);
    assert_eq!(find(&mut client, 3, "g").0, ErrorCode::None);
    let id = look_up(&mut client, "t").0;
    let mut expected = BTreeMap::new();
    for version in Api::OffsetCommit.current() {
        for (group, index) in [("g", 0), ("h", 1), ("😀", 2)] {
            let offset = i64::from(version) * 100 + i64::from(index);
            let text = format!("v{version}");
            let entry = (index, offset, text.as_str());
            let code = commit(&mut client, version, group, id, entry);
            assert_eq!(code, ErrorCode::None, "version {version}");
            expected.insert((group, index), (ErrorCode::None, offset, text));
        }
        for fetched in Api::OffsetFetch.served() {
            for ((group, index), reply) in &expected {
                let found = fetch(&mut client, fetched, group, id, *index);
                assert_eq!(found, *reply, "committed in {version}, fetched in {fetched}");
            }
            // An offset that was never committed is returned as -1, whether or not the group
            // exists.
            let none = (ErrorCode::None, -1, String::new());
            assert_eq!(fetch(&mut client, fetched, "g", id, 2), none);
            assert_eq!(fetch(&mut client, fetched, "unknown", id, 2), none);
        }
    }
    // All topics at once.
    let request = OffsetFetchRequest { group_id: "h", ..OffsetFetchRequest::default() };
    let response = client.call(Api::OffsetFetch, 7, &request);
    let reply = response.read::<OffsetFetchResponse<'_>>();
    assert_eq!((reply.topics.len(), reply.topics[0].partitions.len()), (1, 1));
    let mut groups = list(&mut client, &[], &[]);
    groups.sort();
    let group = |id: &str| (id.to_owned(), "Empty".to_owned(), "classic".to_owned());
    assert_eq!(groups, [group("g"), group("h"), group("😀")]);
    assert_eq!(list(&mut client, &["stable"], &[]), []);
    assert_eq!(list(&mut client, &["empty"], &["Classic"]).len(), 3);
    assert_eq!(list(&mut client, &[], &["consumer"]), []);

    server.kill_and_restart();
    let mut client = server.connect();
    for ((group, index), reply) in &expected {
        let found = retry_while_loading(|| {
            let (code, offset, text) = fetch(&mut client, 7, group, id, *index);
            (code, (ErrorCode::None, offset, text))
        });
        assert_eq!(found, *reply, "{group} after a kill");
    }
    // Offsets are removed by OffsetDelete, or when their topic is deleted.
    let partitions = [1, 9].map(|partition_index| OffsetDeleteRequestPartition { partition_index });
    let topic = OffsetDeleteRequestTopic { name: "t", partitions: partitions.to_vec() };
    let request = OffsetDeleteRequest { group_id: "h", topics: vec![topic] };
    let response = client.call(Api::OffsetDelete, 0, &request);
    let reply = response.read::<OffsetDeleteResponse<'_>>();
    let codes: Vec<_> = reply.topics[0].partitions.iter().map(|one| one.error_code).collect();
    assert_eq!(codes, [ErrorCode::None, ErrorCode::UnknownTopicOrPartition]);
    assert_eq!(fetch(&mut client, 7, "h", id, 1).1, -1);
    assert_eq!(delete_topic(&mut client, "t"), ErrorCode::None);
    assert_eq!(client.create("t", 3, &[]), ErrorCode::None);
    while fetch(&mut client, 7, "g", id, 0).1 != -1 {
        std::thread::yield_now();
    }
}

/// Commits may be pipelined, and a later fetch on the same connection sees them.
#[test]
fn pipelined_commits_keep_their_order() {
    let mut server = Server::start_with(&["--shards", "2"], FAST_REBALANCE);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    let commit_in = |group, member: Option<(&'static str, i32)>, offset| {
        let partition = OffsetCommitRequestPartition {
            committed_offset: offset,
            ..OffsetCommitRequestPartition::default()
        };
        let (member_id, generation) = member.unwrap_or(("", -1));
        OffsetCommitRequest {
            group_id: group,
            generation_id_or_member_epoch: generation,
            member_id,
            topics: vec![OffsetCommitRequestTopic {
                name: "t",
                partitions: vec![partition],
                ..OffsetCommitRequestTopic::default()
            }],
            ..OffsetCommitRequest::default()
        }
    };
    let code = |response: crate::wire::ResponseBody| {
        response.read::<OffsetCommitResponse<'_>>().topics[0].partitions[0].error_code
    };
    // Use several groups so that both shards act as group coordinator.
    for group in ["a", "b", "c", "d"] {
        assert_eq!(find(&mut client, 3, group).0, ErrorCode::None);
        let pending: Vec<_> = (1..=300)
            .map(|offset| client.send(Api::OffsetCommit, 8, &commit_in(group, None, offset)))
            .collect();
        let fetch = OffsetFetchRequest {
            group_id: group,
            topics: Some(vec![OffsetFetchRequestTopic { name: "t", partition_indexes: vec![0] }]),
            ..OffsetFetchRequest::default()
        };
        let fetched = client.send(Api::OffsetFetch, 7, &fetch);
        for one in pending {
            assert_eq!(code(client.receive(one)), ErrorCode::None, "{group}");
        }
        let reply = client.receive(fetched);
        let reply = reply.read::<OffsetFetchResponse<'_>>();
        assert_eq!(reply.topics[0].partitions[0].committed_offset, 300, "{group}");
    }
    // A member pipelines a commit and a LeaveGroup request.
    let mut member = Member::new(&server, "e");
    assert_eq!(find(&mut member.client, 3, "e").0, ErrorCode::None);
    member.settle_alone();
    let id: &'static str = member.id.clone().leak();
    let request = commit_in("e", Some((id, member.generation)), 7);
    let committed = member.client.send(Api::OffsetCommit, 8, &request);
    let identity = MemberIdentity { member_id: id, ..MemberIdentity::default() };
    let leave = LeaveGroupRequest {
        group_id: "e",
        members: vec![identity],
        ..LeaveGroupRequest::default()
    };
    let left = member.client.send(Api::LeaveGroup, 4, &leave);
    assert_eq!(code(member.client.receive(committed)), ErrorCode::None);
    let reply = member.client.receive(left);
    assert_eq!(reply.read::<LeaveGroupResponse<'_>>().error_code, ErrorCode::None);
    server.kill_and_restart();
    client = server.connect();
    for (group, expected) in [("a", 300), ("b", 300), ("c", 300), ("d", 300), ("e", 7)] {
        let reply = retry_while_loading(|| {
            let (code, offset, _) = fetch(&mut client, 7, group, TopicId::ZERO, 0);
            (code, offset)
        });
        assert_eq!(reply, expected, "{group}");
    }
}

#[test]
fn offsets_topic_is_readable_and_protected_from_clients() {
    let server = Server::start_with(&[], FAST_REBALANCE);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    assert_eq!(find(&mut client, 6, "lag").0, ErrorCode::None);
    let (_, partitions, is_internal) = look_up(&mut client, OFFSETS);
    assert_eq!((partitions, is_internal), (50, true));
    assert_eq!(commit(&mut client, 8, "lag", TopicId::ZERO, (0, 258, "m")), ErrorCode::None);
    // The record has Kafka's format and partition, so that third-party tools can read it.
    let offsets_partition = i32::try_from(coordinator_partition_for("lag", 50)).unwrap();
    let mut raw = Raw::connect(server.plan.kafka).unwrap();
    let (code, _, bytes) = raw.fetch(OFFSETS, offsets_partition, 0).unwrap();
    assert_eq!(code, 0);
    let (batch, rest) = RawBatch::split_first(&bytes).unwrap();
    assert!(rest.is_empty());
    let batch = batch.check().unwrap();
    let record = batch.records().next().unwrap().unwrap();
    assert_eq!(record.key, Some(&b"\0\x01\0\x03lag\0\x01t\0\0\0\0"[..]));
    let value = record.value.unwrap();
    assert_eq!(value[..17], *b"\0\x03\0\0\0\0\0\0\x01\x02\xff\xff\xff\xff\0\x01m");
    assert_eq!(value.len(), 17 + 8);
    // Clients cannot produce to the topic, delete its records, delete it, or add partitions.
    let (code, _) = raw.produce(OFFSETS, offsets_partition, &crate::wire::batch(&[1])).unwrap();
    assert_eq!(code, i64::from(ErrorCode::InvalidTopicException.code()));
    let partitions = vec![DeleteRecordsPartition { partition_index: offsets_partition, offset: 1 }];
    let topics = vec![DeleteRecordsTopic { name: OFFSETS, partitions }];
    let request = DeleteRecordsRequest { topics, timeout_ms: 30_000 };
    let response = client.call(Api::DeleteRecords, 2, &request);
    let reply = response.read::<DeleteRecordsResponse<'_>>();
    assert_eq!(reply.topics[0].partitions[0].error_code, ErrorCode::InvalidTopicException);
    assert_eq!(delete_topic(&mut client, OFFSETS), ErrorCode::InvalidTopicException);
    let topic =
        CreatePartitionsTopic { name: OFFSETS, count: 60, ..CreatePartitionsTopic::default() };
    let request =
        CreatePartitionsRequest { topics: vec![topic], ..CreatePartitionsRequest::default() };
    let response = client.call(Api::CreatePartitions, 3, &request);
    let reply = response.read::<CreatePartitionsResponse<'_>>();
    assert_eq!(reply.results[0].error_code, ErrorCode::InvalidPartitions);
}

#[test]
fn invalid_group_requests_return_kafka_error_codes() {
    let server = Server::start_with(&[], FAST_REBALANCE);
    let mut client = server.connect();
    // No broker is the group coordinator until the first FindCoordinator request.
    assert_eq!(heartbeat(&mut client, "g", "m", 1), ErrorCode::NotCoordinator);
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    assert_eq!(find(&mut client, 6, "g").0, ErrorCode::None);
    let mut member = Member::new(&server, "g");
    member.settle_alone();
    let generation = member.generation;
    let id = member.id.clone();
    let cases = [
        ("", "m", 1, ErrorCode::InvalidGroupId),
        ("unknown", "m", 1, ErrorCode::UnknownMemberId),
        ("g", "m", generation, ErrorCode::UnknownMemberId),
        ("g", id.as_str(), generation + 1, ErrorCode::IllegalGeneration),
        ("g", id.as_str(), generation, ErrorCode::None),
    ];
    for (group, id, generation, code) in cases {
        assert_eq!(heartbeat(&mut client, group, id, generation), code, "{group} {id}");
    }
    let join = |client: &mut Client, request: &JoinGroupRequest<'_>| {
        let response = client.call(Api::JoinGroup, NEWEST_JOIN, request);
        response.read::<JoinGroupResponse<'_>>().error_code
    };
    let other = vec![JoinGroupRequestProtocol { name: "other", metadata: b"" }];
    let cases = [
        (join_request("", ""), ErrorCode::InvalidGroupId),
        (join_request("unknown", "m"), ErrorCode::UnknownMemberId),
        (join_request("g", "m"), ErrorCode::UnknownMemberId),
        (
            JoinGroupRequest { session_timeout_ms: 99, ..join_request("g", "") },
            ErrorCode::InvalidSessionTimeout,
        ),
        (
            JoinGroupRequest { session_timeout_ms: 1_800_001, ..join_request("g", "") },
            ErrorCode::InvalidSessionTimeout,
        ),
        (
            JoinGroupRequest { protocol_type: "connect", ..join_request("g", "") },
            ErrorCode::InconsistentGroupProtocol,
        ),
        (
            JoinGroupRequest { protocols: other, ..join_request("g", "") },
            ErrorCode::InconsistentGroupProtocol,
        ),
        (
            JoinGroupRequest { protocols: vec![], ..join_request("x", "") },
            ErrorCode::InconsistentGroupProtocol,
        ),
        (
            JoinGroupRequest { group_instance_id: Some("i"), ..join_request("g", &id) },
            ErrorCode::UnknownMemberId,
        ),
    ];
    for (request, code) in cases {
        assert_eq!(join(&mut client, &request), code, "{request:?}");
    }
    // The generated member id is truncated, however long the instance id is.
    let name = "i".repeat(32_767);
    let request = JoinGroupRequest { group_instance_id: Some(&name), ..join_request("long", "") };
    let response = client.call(Api::JoinGroup, NEWEST_JOIN, &request);
    let reply = response.read::<JoinGroupResponse<'_>>();
    assert_eq!((reply.error_code, reply.member_id.len()), (ErrorCode::None, 200 + 1 + 36));
    // An unknown member id, in every version of LeaveGroup.
    for version in Api::LeaveGroup.served() {
        let many = version >= 3;
        let unknown_member = MemberIdentity { member_id: "m", ..MemberIdentity::default() };
        let request = LeaveGroupRequest {
            group_id: "g",
            member_id: if many { "" } else { "m" },
            members: if many { vec![unknown_member] } else { vec![] },
        };
        let response = client.call(Api::LeaveGroup, version, &request);
        let reply = response.read::<LeaveGroupResponse<'_>>();
        let code = reply.members.first().map_or(reply.error_code, |member| member.error_code);
        assert_eq!(code, ErrorCode::UnknownMemberId, "version {version}");
    }
    // Groups that do not exist.
    assert_eq!(describe(&mut client, 5, "unknown").0, ErrorCode::None);
    assert_eq!(describe(&mut client, 5, "unknown").1, "Dead");
    assert_eq!(describe(&mut client, 6, "unknown").0, ErrorCode::GroupIdNotFound);
    assert_eq!(delete(&mut client, "unknown"), ErrorCode::GroupIdNotFound);
    assert_eq!(delete(&mut client, "g"), ErrorCode::NonEmptyGroup);
    // The empty group id cannot have members but may have offsets, so it can be described and
    // deleted.
    assert_eq!(delete(&mut client, ""), ErrorCode::GroupIdNotFound);
    assert_eq!(describe(&mut client, 5, "").1, "Dead");
    assert_eq!(commit(&mut client, 8, "", TopicId::ZERO, (0, 1, "")), ErrorCode::None);
    assert_eq!(describe(&mut client, 5, "").1, "Empty");
    assert_eq!(delete(&mut client, ""), ErrorCode::None);
    // Invalid offset commits and deletions.
    let unknown = commit(&mut client, 8, "free", TopicId::ZERO, (7, 1, ""));
    assert_eq!(unknown, ErrorCode::UnknownTopicOrPartition);
    let unknown = commit(&mut client, 10, "free", TopicId::new([7; 16]), (0, 1, ""));
    assert_eq!(unknown, ErrorCode::UnknownTopicId);
    let request = OffsetDeleteRequest {
        group_id: "g",
        topics: vec![OffsetDeleteRequestTopic {
            name: "t",
            partitions: vec![OffsetDeleteRequestPartition { partition_index: 0 }],
        }],
    };
    let response = client.call(Api::OffsetDelete, 0, &request);
    let reply = response.read::<OffsetDeleteResponse<'_>>();
    assert_eq!(reply.topics[0].partitions[0].error_code, ErrorCode::GroupSubscribedToTopic);
    let request = FindCoordinatorRequest {
        key_type: 9,
        coordinator_keys: vec!["g"],
        ..FindCoordinatorRequest::default()
    };
    let response = client.call(Api::FindCoordinator, 6, &request);
    let reply = response.read::<FindCoordinatorResponse<'_>>();
    assert_eq!(reply.coordinators[0].error_code, ErrorCode::InvalidRequest);
}

/// Case S18: the numbers of groups and members are limited.
#[test]
fn s18_groups_and_members_are_limited() {
    let limits = format!("{FAST_REBALANCE}\"group.max.size\" = 2\n[limits]\ngroups-max = 20\n");
    let server = Server::start_with(&[], &limits);
    let mut client = server.connect();
    assert_eq!(find(&mut client, 6, "g").0, ErrorCode::None);
    let join = |client: &mut Client, version, request: &JoinGroupRequest<'_>| {
        let response = client.call(Api::JoinGroup, version, request);
        response.read::<JoinGroupResponse<'_>>().error_code
    };
    // Pending member ids count against the group's maximum size.
    let codes = [0; 3].map(|_| join(&mut client, 4, &join_request("g", "")));
    let required = ErrorCode::MemberIdRequired;
    assert_eq!(codes, [required, required, ErrorCode::GroupMaxSizeReached]);
    let names: Vec<String> = (0..1_000).map(|number| format!("random-{number}")).collect();
    let mut reply = BTreeMap::new();
    for name in &names {
        *reply.entry(join(&mut client, 9, &join_request(name, "")).code()).or_insert(0) += 1;
    }
    let full = ErrorCode::GroupMaxSizeReached;
    let expected = BTreeMap::from([(required.code(), 19), (full.code(), 981)]);
    assert_eq!(reply, expected);
    assert_eq!(server.limit("reached_total", "groups-max"), 981);
    assert_eq!(server.limit("reached_total", "group.max.size"), 1);
    // A subscription to thousands of topics passes the size check.
    let metadata = vec![0; 300 * 1024];
    let protocols = vec![JoinGroupRequestProtocol { name: "range", metadata: &metadata }];
    let code = join(&mut client, 9, &JoinGroupRequest { protocols, ..join_request("g", "") });
    assert!(code == full || code == required, "{code:?}");
    // A member whose metadata is too large.
    let large = vec![0; 513 * 1024];
    let protocols = vec![JoinGroupRequestProtocol { name: "range", metadata: &large }];
    let request = JoinGroupRequest { protocols, ..join_request("g", "") };
    assert_eq!(join(&mut client, 9, &request), ErrorCode::InvalidRequest);
}

/// Case S19: the size of an offset's metadata is limited.
#[test]
fn s19_offset_metadata_size_is_limited() {
    let server = Server::start_with(&[], FAST_REBALANCE);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    assert_eq!(find(&mut client, 6, "g").0, ErrorCode::None);
    for (bytes, code) in [(4096, ErrorCode::None), (4097, ErrorCode::OffsetMetadataTooLarge)] {
        let text = "x".repeat(bytes);
        assert_eq!(commit(&mut client, 8, "g", TopicId::ZERO, (0, 1, &text)), code, "{bytes}");
    }
}

/// A member that disconnects during a pending join blocks neither its group nor the broker's
/// shutdown.
#[test]
fn member_that_disconnects_during_join_blocks_nothing() {
    let short = format!("{FAST_REBALANCE}[limits]\nidle-ms = 60000\n");
    let mut fixture = crate::fixture::Fixture::start_with("waiting_member", &short);
    let port = fixture.plan.kafka;
    let connect = || Client::connect(port);
    assert_eq!(find(&mut connect(), 6, "g").0, ErrorCode::None);
    let join = |id: &str, session_timeout_ms| {
        let mut client = connect();
        let request = JoinGroupRequest { session_timeout_ms, ..join_request("g", id) };
        let pending = client.send(Api::JoinGroup, 3, &request);
        (client, pending)
    };
    // The first member joins and goes silent. The second waits for it to rejoin, then disconnects.
    let (mut one, pending) = join("", 500);
    let response = one.receive(pending);
    let first = response.read::<JoinGroupResponse<'_>>().member_id.to_owned();
    let (two, _pending) = join("", 500);
    drop(two);
    // Once the first member expires, the second is a member that never syncs, and soon expires too.
    let (mut three, pending) = join("", 10_000);
    let response = three.receive(pending);
    let reply = response.read::<JoinGroupResponse<'_>>();
    assert_eq!(reply.error_code, ErrorCode::None);
    assert_ne!(reply.member_id, first);
    // Shutdown must not wait for a pending join.
    let (_four, _pending) = join("", 10_000);
    assert!(fixture.broker().is_running());
    fixture.finish();
}
