//! Tests KIP-848 groups over raw sockets: partition handover, commits by member epoch, recovery
//! after a kill, and error codes.

use std::collections::BTreeSet;

use protocol::kafka::Api;
use protocol::kafka::consumer_group_describe::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse,
};
use protocol::kafka::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, HeartbeatTopicPartitions,
};
use protocol::kafka::delete_groups::{DeleteGroupsRequest, DeleteGroupsResponse};
use protocol::kafka::describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse};
use protocol::kafka::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use protocol::kafka::list_groups::{ListGroupsRequest, ListGroupsResponse};
use protocol::kafka::offset_commit::{OffsetCommitRequest, OffsetCommitResponse};
use protocol::kafka::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics, OffsetFetchResponse,
};
use protocol::{ErrorCode, TopicId};

use crate::cli;
use crate::groups::member::{self, look_up};
use crate::requests::commit_request;
use crate::wire::{Client, Server};

mod limits;
mod migration;
mod settings;

/// Finds the group coordinator. The first call creates the offsets topic.
pub(crate) fn find(client: &mut Client, group: &str) {
    loop {
        match member::find(client, 4, group).0 {
            ErrorCode::None => return,
            ErrorCode::CoordinatorNotAvailable => std::thread::yield_now(),
            code => assert_eq!(code, ErrorCode::None),
        }
    }
}

pub(crate) fn topic_id(client: &mut Client, name: &str) -> TopicId {
    look_up(client, name).0
}

/// A heartbeat response. `assignment` holds the partitions of one topic, if the response includes
/// any.
#[derive(Debug, Clone, PartialEq, Eq)]
struct HeartbeatResult {
    code: ErrorCode,
    epoch: i32,
    assignment: Option<BTreeSet<i32>>,
    interval_ms: i32,
}

/// Sends a heartbeat, retrying while the group coordinator is loading or unavailable.
fn send_heartbeat(
    client: &mut Client,
    version: i16,
    request: &ConsumerGroupHeartbeatRequest<'_>,
) -> HeartbeatResult {
    loop {
        let response = client.call(Api::ConsumerGroupHeartbeat, version, request);
        let reply = response.read::<ConsumerGroupHeartbeatResponse<'_>>();
        let retriable = [
            ErrorCode::CoordinatorLoadInProgress,
            ErrorCode::NotCoordinator,
            ErrorCode::CoordinatorNotAvailable,
        ];
        if retriable.contains(&reply.error_code) {
            std::thread::yield_now();
            continue;
        }
        let assignment = reply.assignment.map(|given| {
            given.topic_partitions.into_iter().flat_map(|topic| topic.partitions).collect()
        });
        return HeartbeatResult {
            code: reply.error_code,
            epoch: reply.member_epoch,
            assignment,
            interval_ms: reply.heartbeat_interval_ms,
        };
    }
}

/// A member subscribed to topic `t`.
struct Member {
    client: Client,
    group: &'static str,
    id: &'static str,
    topic: TopicId,
    epoch: i32,
    assigned: BTreeSet<i32>,
}

impl Member {
    fn join(server: &Server, group: &'static str, id: &'static str, topic: TopicId) -> Self {
        let mut member = Self {
            client: server.connect(),
            group,
            id,
            topic,
            epoch: 0,
            assigned: BTreeSet::new(),
        };
        let reply = member.full_heartbeat(&[]);
        assert_eq!((reply.code, reply.interval_ms), (ErrorCode::None, 5000));
        member
    }

    /// Sends a full heartbeat that reports these partitions as owned.
    fn full_heartbeat(&mut self, assigned: &[i32]) -> HeartbeatResult {
        let mut owned = Vec::new();
        if !assigned.is_empty() {
            let topic =
                HeartbeatTopicPartitions { topic_id: self.topic, partitions: assigned.to_vec() };
            owned.push(topic);
        }
        let request = ConsumerGroupHeartbeatRequest {
            group_id: self.group,
            member_id: self.id,
            member_epoch: self.epoch,
            rebalance_timeout_ms: 60_000,
            subscribed_topic_names: Some(vec!["t"]),
            topic_partitions: Some(owned),
            ..ConsumerGroupHeartbeatRequest::default()
        };
        let reply = send_heartbeat(&mut self.client, 1, &request);
        if reply.code == ErrorCode::None {
            self.epoch = reply.epoch;
            if let Some(given) = &reply.assignment {
                self.assigned.clone_from(given);
            }
        }
        reply
    }

    /// Heartbeats and acknowledges assignments until the epoch and assignment are stable.
    fn settle(&mut self) {
        loop {
            let (epoch, before) = (self.epoch, self.assigned.clone());
            let reply = self.full_heartbeat(&before.iter().copied().collect::<Vec<_>>());
            assert_eq!(reply.code, ErrorCode::None);
            if (self.epoch, &self.assigned) == (epoch, &before) {
                return;
            }
        }
    }

    fn commit(&mut self, member_id: &str, epoch: i32, offset: i64) -> ErrorCode {
        let request = OffsetCommitRequest {
            generation_id_or_member_epoch: epoch,
            member_id,
            ..commit_request(self.group, "t", offset)
        };
        let response = self.client.call(Api::OffsetCommit, 9, &request);
        response.read::<OffsetCommitResponse<'_>>().topics[0].partitions[0].error_code
    }

    fn fetch(&mut self, member_id: Option<&str>, epoch: i32) -> Result<i64, ErrorCode> {
        let topic = OffsetFetchRequestTopics {
            name: "t",
            partition_indexes: vec![0],
            ..OffsetFetchRequestTopics::default()
        };
        let group = OffsetFetchRequestGroup {
            group_id: self.group,
            member_id,
            member_epoch: epoch,
            topics: Some(vec![topic]),
        };
        let request = OffsetFetchRequest { groups: vec![group], ..OffsetFetchRequest::default() };
        let response = self.client.call(Api::OffsetFetch, 9, &request);
        let reply = response.read::<OffsetFetchResponse<'_>>();
        match reply.groups[0].error_code {
            ErrorCode::None => Ok(reply.groups[0].topics[0].partitions[0].committed_offset),
            code => Err(code),
        }
    }
}

/// A described member: its id, current assignment and target assignment.
type DescribedMember = (String, Vec<i32>, Vec<i32>);

/// Returns a group's error code, state and members.
fn describe(
    client: &mut Client,
    version: i16,
    group: &str,
) -> (ErrorCode, String, Vec<DescribedMember>) {
    let request = ConsumerGroupDescribeRequest { group_ids: vec![group], ..Default::default() };
    let response = client.call(Api::ConsumerGroupDescribe, version, &request);
    let reply = response.read::<ConsumerGroupDescribeResponse<'_>>();
    let one = &reply.groups[0];
    let members = one.members.iter().map(|member| {
        let mut assigned = Vec::new();
        let mut target = Vec::new();
        for topic in &member.assignment.topic_partitions {
            assert_eq!(topic.topic_name, "t");
            assigned.extend(&topic.partitions);
        }
        for topic in &member.target_assignment.topic_partitions {
            target.extend(&topic.partitions);
        }
        assigned.sort_unstable();
        target.sort_unstable();
        (member.member_id.to_owned(), assigned, target)
    });
    let mut members: Vec<_> = members.collect();
    members.sort();
    (one.error_code, one.group_state.to_owned(), members)
}

fn list(client: &mut Client, group: &str) -> Option<(String, String, String)> {
    let response = client.call(Api::ListGroups, 5, &ListGroupsRequest::default());
    let reply = response.read::<ListGroupsResponse<'_>>();
    let found = reply.groups.iter().find(|one| one.group_id == group)?;
    let [state, kind, protocol] =
        [found.group_state, found.group_type, found.protocol_type].map(str::to_owned);
    Some((state, kind, protocol))
}

/// Checks that `corelog group describe` reports the KIP-848 group correctly.
fn assert_cli_description(server: &Server, one: &Member, two: &Member) {
    let printed = cli::run(&server.plan, &["group", "describe", "g", "--json"]);
    let reply: serde_json::Value = serde_json::from_str(&printed).expect("JSON");
    assert_eq!(
        (&reply["state"], &reply["protocol"]),
        (&"Stable".into(), &"uniform".into()),
        "{reply}"
    );
    let reader = |index: &i32| {
        let partitions = reply["partitions"].as_array().expect("a list");
        let found = partitions.iter().find(|partition| partition["partition"] == *index);
        found.and_then(|partition| partition["member"].as_str())
    };
    assert!(one.assigned.iter().all(|index| reader(index) == Some("one")), "{reply}");
    assert!(two.assigned.iter().all(|index| reader(index) == Some("two")), "{reply}");
}

#[test]
fn new_member_takes_over_partitions_incrementally() {
    let mut server = Server::start(&["--shards", "2"]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 6, &[]), ErrorCode::None);
    find(&mut client, "g");
    let topic = topic_id(&mut client, "t");
    let mut one = Member::join(&server, "g", "one", topic);
    one.settle();
    assert_eq!(one.assigned.len(), 6);
    let mut two = Member::join(&server, "g", "two", topic);
    assert_eq!(two.assigned.len(), 0, "got partitions that another member owns");
    // The first member must revoke three partitions and keeps the other three.
    let all: Vec<i32> = one.assigned.iter().copied().collect();
    let reply = one.full_heartbeat(&all);
    assert_eq!(reply.assignment.map(|kept| kept.len()), Some(3));
    two.settle();
    assert_eq!(two.assigned.len(), 0, "got partitions that are not yet revoked");
    one.settle();
    two.settle();
    assert_eq!((one.assigned.len(), two.assigned.len()), (3, 3));
    assert!(one.assigned.is_disjoint(&two.assigned));
    assert_eq!(one.epoch, two.epoch);
    let sorted = |assigned: &BTreeSet<i32>| assigned.iter().copied().collect::<Vec<_>>();
    let expected = vec![
        ("one".to_owned(), sorted(&one.assigned), sorted(&one.assigned)),
        ("two".to_owned(), sorted(&two.assigned), sorted(&two.assigned)),
    ];
    for version in Api::ConsumerGroupDescribe.served() {
        let reply = describe(&mut client, version, "g");
        assert_eq!(reply, (ErrorCode::None, "Stable".to_owned(), expected.clone()));
    }
    let words = ["Stable", "consumer", "consumer"].map(str::to_owned);
    assert_eq!(list(&mut client, "g"), Some(words.into()));
    assert_cli_description(&server, &one, &two);
    // Offset commits and fetches are validated against the member epoch.
    let epoch = one.epoch;
    assert_eq!(one.commit("one", epoch, 17), ErrorCode::None);
    assert_eq!(one.commit("one", epoch + 1, 18), ErrorCode::StaleMemberEpoch);
    // A member with an older epoch may still commit for partitions it has kept (KIP-1251).
    assert_eq!(one.commit("one", epoch - 1, 17), ErrorCode::None);
    assert_eq!(one.commit("unknown", epoch, 18), ErrorCode::UnknownMemberId);
    assert_eq!(one.commit("", -1, 18), ErrorCode::UnknownMemberId);
    assert_eq!(one.fetch(Some("one"), epoch), Ok(17));
    assert_eq!(one.fetch(Some("one"), epoch - 1), Err(ErrorCode::StaleMemberEpoch));
    assert_eq!(one.fetch(Some("unknown"), epoch), Err(ErrorCode::UnknownMemberId));
    assert_eq!(one.fetch(None, -1), Ok(17));
    // The group's state survives a broker kill.
    server.kill_and_restart();
    (client, one.client, two.client) = (server.connect(), server.connect(), server.connect());
    let before = (one.epoch, one.assigned.clone(), two.epoch, two.assigned.clone());
    one.settle();
    two.settle();
    assert_eq!((one.epoch, one.assigned.clone(), two.epoch, two.assigned.clone()), before);
    assert_eq!(one.fetch(Some("one"), epoch), Ok(17));
    // One member leaves, and the other is assigned all partitions.
    one.epoch = -1;
    assert_eq!(one.full_heartbeat(&[]).code, ErrorCode::None);
    two.settle();
    assert_eq!(two.assigned.len(), 6);
    two.epoch = -1;
    assert_eq!(two.full_heartbeat(&[]).code, ErrorCode::None);
    let reply = describe(&mut client, 1, "g");
    assert_eq!(reply, (ErrorCode::None, "Empty".to_owned(), vec![]));
    let response =
        client.call(Api::DeleteGroups, 2, &DeleteGroupsRequest { groups_names: vec!["g"] });
    assert_eq!(response.read::<DeleteGroupsResponse<'_>>().results[0].error_code, ErrorCode::None);
    assert_eq!(describe(&mut client, 1, "g").0, ErrorCode::GroupIdNotFound);
    server.kill_and_restart();
    client = server.connect();
    find(&mut client, "g");
    while describe(&mut client, 1, "g").0 == ErrorCode::CoordinatorLoadInProgress {
        std::thread::yield_now();
    }
    assert_eq!(describe(&mut client, 1, "g").0, ErrorCode::GroupIdNotFound);
}

#[test]
fn invalid_heartbeats_return_kafka_error_codes() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    find(&mut client, "g");
    let good = ConsumerGroupHeartbeatRequest {
        group_id: "g",
        member_id: "m",
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec!["t"]),
        topic_partitions: Some(vec![]),
        ..ConsumerGroupHeartbeatRequest::default()
    };
    let epoch = send_heartbeat(&mut client, 1, &good).epoch;
    let mut code = |version, change: &dyn Fn(&mut ConsumerGroupHeartbeatRequest<'_>)| {
        let mut request = good.clone();
        change(&mut request);
        send_heartbeat(&mut client, version, &request).code
    };
    let invalid = ErrorCode::InvalidRequest;
    assert_eq!(code(1, &|one| one.member_id = ""), invalid);
    assert_eq!(code(1, &|one| one.group_id = ""), invalid);
    assert_eq!(code(1, &|one| one.instance_id = Some("")), invalid);
    assert_eq!(code(1, &|one| one.rack_id = Some("")), invalid);
    assert_eq!(code(1, &|one| one.rebalance_timeout_ms = -1), invalid);
    assert_eq!(code(1, &|one| one.topic_partitions = None), invalid);
    assert_eq!(code(1, &|one| one.subscribed_topic_names = None), invalid);
    assert_eq!(code(1, &|one| one.member_epoch = -2), invalid);
    let assignor = |one: &mut ConsumerGroupHeartbeatRequest<'_>| one.server_assignor = Some("mine");
    assert_eq!(code(1, &assignor), ErrorCode::UnsupportedAssignor);
    assert_eq!(code(1, &|one| one.member_epoch = epoch + 1), ErrorCode::FencedMemberEpoch);
    let unknown = |one: &mut ConsumerGroupHeartbeatRequest<'_>| {
        (one.member_id, one.member_epoch) = ("other", epoch);
    };
    assert_eq!(code(1, &unknown), ErrorCode::UnknownMemberId);
    let nowhere = |one: &mut ConsumerGroupHeartbeatRequest<'_>| {
        (one.group_id, one.member_epoch) = ("nowhere", 1);
    };
    assert_eq!(code(1, &nowhere), ErrorCode::GroupIdNotFound);
    let pattern =
        |one: &mut ConsumerGroupHeartbeatRequest<'_>| one.subscribed_topic_regex = Some("(");
    assert_eq!(code(1, &pattern), ErrorCode::InvalidRegularExpression);
    // Static members.
    let fixed = |one: &mut ConsumerGroupHeartbeatRequest<'_>| one.instance_id = Some("fixed");
    assert_eq!(code(1, &fixed), ErrorCode::None);
    let twice = |one: &mut ConsumerGroupHeartbeatRequest<'_>| {
        (one.instance_id, one.member_id) = (Some("fixed"), "twin");
    };
    assert_eq!(code(1, &twice), ErrorCode::UnreleasedInstanceId);
    let fenced = |one: &mut ConsumerGroupHeartbeatRequest<'_>| {
        (one.instance_id, one.member_id, one.member_epoch) = (Some("fixed"), "twin", epoch);
    };
    assert_eq!(code(1, &fenced), ErrorCode::FencedInstanceId);
    // In version 0 the broker generates the member id.
    let request = ConsumerGroupHeartbeatRequest { member_id: "", ..good.clone() };
    let response = client.call(Api::ConsumerGroupHeartbeat, 0, &request);
    let reply = response.read::<ConsumerGroupHeartbeatResponse<'_>>();
    assert_eq!(reply.error_code, ErrorCode::None);
    assert!(reply.member_id.is_some_and(|id| id.len() >= 22));
    // The classic `DescribeGroups` does not find a KIP-848 group, and neither API finds a missing
    // one.
    let request = DescribeGroupsRequest { groups: vec!["g"], ..DescribeGroupsRequest::default() };
    let response = client.call(Api::DescribeGroups, 6, &request);
    let reply = response.read::<DescribeGroupsResponse<'_>>();
    assert_eq!(reply.groups[0].error_code, ErrorCode::GroupIdNotFound);
    assert_eq!(describe(&mut client, 1, "nowhere").0, ErrorCode::GroupIdNotFound);
}

#[test]
fn empty_group_can_switch_protocol() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    find(&mut client, "g");
    let topic = topic_id(&mut client, "t");
    let mut one = Member::join(&server, "g", "one", topic);
    let mut join = |group, protocol_type| {
        let metadata = b"\0\0\0\0\0\x01\0\x01t\0\0\0\0";
        let request = JoinGroupRequest {
            group_id: group,
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: 20_000,
            protocol_type,
            protocols: vec![JoinGroupRequestProtocol { name: "range", metadata }],
            ..JoinGroupRequest::default()
        };
        let response = client.call(Api::JoinGroup, 4, &request);
        response.read::<JoinGroupResponse<'_>>().error_code
    };
    assert_eq!(join("g", "connect"), ErrorCode::InconsistentGroupProtocol);
    assert_eq!(one.commit("one", one.epoch, 5), ErrorCode::None);
    one.epoch = -1;
    assert_eq!(one.full_heartbeat(&[]).code, ErrorCode::None);
    assert_eq!(join("g", "connect"), ErrorCode::MemberIdRequired);
    let protocol_type = if crate::fixture::is_apache_kafka() { "" } else { "consumer" };
    let words = ["Empty", "classic", protocol_type].map(str::to_owned);
    assert_eq!(list(&mut one.client, "g"), Some(words.into()));
    // Committed offsets are retained.
    assert_eq!(one.fetch(None, -1), Ok(5));
}
