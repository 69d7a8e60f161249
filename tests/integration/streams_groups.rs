//! Tests Kafka Streams groups (KIP-1071) over raw sockets: internal topic creation, task handover,
//! commits by member epoch and recovery after a kill. Also covers requests that must not bring down
//! the application or the broker.

use std::time::{Duration, Instant};

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse,
};
use protocol::kafka::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use protocol::kafka::list_groups::{ListGroupsRequest, ListGroupsResponse};
use protocol::kafka::offset_commit::{OffsetCommitRequest, OffsetCommitResponse};
use protocol::kafka::streams_group_describe::{
    StreamsGroupDescribeRequest, StreamsGroupDescribeResponse,
};
use protocol::kafka::streams_group_heartbeat::{
    KeyValue, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, StreamsTopic,
    StreamsTopology, Subtopology, TaskIds,
};

use crate::fixture::is_apache_kafka;
use crate::groups::member;
use crate::requests::commit_request;
use crate::wire::{Client, Server};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between heartbeats; much shorter than the broker's interval, which is sized for many
/// members.
const PAUSE: Duration = Duration::from_millis(20);
const MISSING_SOURCE_TOPICS: i8 = 1;

const COMPACT: KeyValue<'_> = KeyValue { key: "cleanup.policy", value: "compact" };
const FOR_EVER: KeyValue<'_> = KeyValue { key: "retention.ms", value: "-1" };

/// The word count topology: subtopology 0 repartitions the words, and subtopology 1 stores the
/// counts.
pub(crate) fn word_count() -> StreamsTopology<'static> {
    let topic = |name, config| StreamsTopic {
        name,
        topic_configs: vec![config],
        ..StreamsTopic::default()
    };
    let words = Subtopology {
        subtopology_id: "0",
        source_topics: vec!["words"],
        repartition_sink_topics: vec!["g-by-word-repartition"],
        ..Subtopology::default()
    };
    let counts = Subtopology {
        subtopology_id: "1",
        repartition_source_topics: vec![topic("g-by-word-repartition", FOR_EVER)],
        state_changelog_topics: vec![topic("g-counts-changelog", COMPACT)],
        ..Subtopology::default()
    };
    StreamsTopology { epoch: 0, subtopologies: vec![words, counts] }
}

/// The subtopology id and partition of each task.
type Tasks = Vec<(String, i32)>;

/// A member of group `g` with its own connection.
struct Member {
    client: Client,
    id: &'static str,
    epoch: i32,
    active: Tasks,
    statuses: Vec<i8>,
}

impl Member {
    fn new(server: &Server, id: &'static str) -> Self {
        let mut client = server.connect();
        find(&mut client);
        Self { client, id, epoch: 0, active: Vec::new(), statuses: Vec::new() }
    }

    /// Sends a heartbeat and applies the returned assignment immediately.
    fn send_heartbeat(&mut self) -> ErrorCode {
        let joins = self.epoch == 0;
        let owned: Vec<TaskIds<'_>> = self
            .active
            .iter()
            .map(|(part, at)| TaskIds { subtopology_id: part, partitions: vec![*at] })
            .collect();
        let request = StreamsGroupHeartbeatRequest {
            group_id: "g",
            member_id: self.id,
            member_epoch: self.epoch,
            endpoint_information_epoch: -1,
            rebalance_timeout_ms: if joins { 60_000 } else { -1 },
            topology: joins.then(word_count),
            active_tasks: Some(if joins { vec![] } else { owned }),
            standby_tasks: Some(vec![]),
            warmup_tasks: Some(vec![]),
            process_id: joins.then_some(self.id),
            client_tags: joins.then(Vec::new),
            ..StreamsGroupHeartbeatRequest::default()
        };
        let response = self.client.call(Api::StreamsGroupHeartbeat, 1, &request);
        let reply = response.read::<StreamsGroupHeartbeatResponse<'_>>();
        if reply.error_code != ErrorCode::None {
            return reply.error_code;
        }
        self.epoch = reply.member_epoch;
        let statuses = reply.status.iter().flatten();
        self.statuses = statuses.map(|status| status.status_code).collect();
        if let Some(active) = reply.active_tasks {
            let one = |ids: TaskIds<'_>| {
                let part = ids.subtopology_id.to_owned();
                ids.partitions.into_iter().map(move |at| (part.clone(), at))
            };
            self.active = active.into_iter().flat_map(one).collect();
        }
        reply.error_code
    }

    /// Sends heartbeats until one succeeds.
    fn heartbeat_until_ok(&mut self) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.send_heartbeat() {
                ErrorCode::None => return,
                reply => assert!(reply.retriable() && Instant::now() < deadline, "{reply:?}"),
            }
            std::thread::sleep(PAUSE);
        }
    }

    fn leave(&mut self) {
        self.epoch = -1;
        let request = StreamsGroupHeartbeatRequest {
            group_id: "g",
            member_id: self.id,
            member_epoch: -1,
            ..StreamsGroupHeartbeatRequest::default()
        };
        let response = self.client.call(Api::StreamsGroupHeartbeat, 1, &request);
        let reply = response.read::<StreamsGroupHeartbeatResponse<'_>>();
        assert_eq!(reply.error_code, ErrorCode::None, "{reply:?}");
    }

    fn commit(&mut self, epoch: i32) -> ErrorCode {
        let request = OffsetCommitRequest {
            member_id: if epoch < 0 { "" } else { self.id },
            generation_id_or_member_epoch: epoch,
            ..commit_request("g", "words", 7)
        };
        let response = self.client.call(Api::OffsetCommit, 9, &request);
        response.read::<OffsetCommitResponse<'_>>().topics[0].partitions[0].error_code
    }
}

/// Sends heartbeats from all members until `condition` holds.
fn until(members: &mut [&mut Member], what: &str, condition: impl Fn(&[&mut Member]) -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition(members) {
        for member in members.iter_mut() {
            let reply = member.send_heartbeat();
            assert!(reply == ErrorCode::None || reply.retriable(), "{}: {reply:?}", member.id);
        }
        let states: Vec<_> =
            members.iter().map(|it| (it.epoch, &it.active, &it.statuses)).collect();
        assert!(Instant::now() < deadline, "not {what}: {states:?}");
        // Members are not notified when others revoke tasks, so poll.
        std::thread::sleep(PAUSE);
    }
}

/// Waits until the group coordinator is available.
fn find(client: &mut Client) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let (code, _) = member::find(client, 4, "g");
        if code == ErrorCode::None {
            return;
        }
        assert!(code.retriable() && Instant::now() < deadline, "{code:?}");
        std::thread::sleep(PAUSE);
    }
}

fn config(client: &mut Client, topic: &str, name: &str) -> String {
    const TOPIC: i8 = 2;
    let resource = DescribeConfigsResource {
        resource_type: TOPIC,
        resource_name: topic,
        configuration_keys: Some(vec![name]),
    };
    let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
    let response = client.call(Api::DescribeConfigs, 4, &request);
    let reply = response.read::<DescribeConfigsResponse<'_>>();
    reply.results[0].configs[0].value.unwrap_or_default().to_owned()
}

/// The group's error code, state and number of members, once the coordinator has loaded it.
fn state(client: &mut Client) -> (ErrorCode, String, usize) {
    let request = StreamsGroupDescribeRequest { group_ids: vec!["g"], ..Default::default() };
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let response = client.call(Api::StreamsGroupDescribe, 1, &request);
        let reply = response.read::<StreamsGroupDescribeResponse<'_>>();
        let group = &reply.groups[0];
        if group.error_code != ErrorCode::CoordinatorLoadInProgress || Instant::now() > deadline {
            return (group.error_code, group.group_state.to_owned(), group.members.len());
        }
        std::thread::sleep(PAUSE);
    }
}

#[test]
fn application_gets_internal_topics_and_task_assignments() {
    let mut server = Server::start(&["--shards", "2"]);
    let mut one = Member::new(&server, "one");
    // The source topic does not exist yet.
    until(&mut [&mut one], "missing", |all| all[0].statuses.contains(&MISSING_SOURCE_TOPICS));
    let mut client = server.connect();
    assert_eq!(client.create("words", 2, &[]), ErrorCode::None);
    until(&mut [&mut one], "at work", |all| all[0].active.len() == 4);
    assert_eq!(config(&mut client, "g-counts-changelog", "cleanup.policy"), "compact");
    assert_eq!(config(&mut client, "g-by-word-repartition", "retention.ms"), "-1");

    let mut two = Member::new(&server, "two");
    let is_shared = |all: &[&mut Member]| all.iter().all(|member| member.active.len() == 2);
    until(&mut [&mut one, &mut two], "shared out", is_shared);
    let mut all = [&one.active[..], &two.active].concat();
    all.sort();
    all.dedup();
    assert_eq!(all.len(), 4, "{all:?}");
    until(&mut [&mut one, &mut two], "at the same epoch", |all| all[0].epoch == all[1].epoch);
    assert_eq!(state(&mut client), (ErrorCode::None, "Stable".to_owned(), 2));
    assert_eq!(
        (one.commit(one.epoch), one.commit(one.epoch + 1)),
        (ErrorCode::None, ErrorCode::StaleMemberEpoch,)
    );
    assert_eq!(one.commit(-1), ErrorCode::UnknownMemberId);
    assert_eq!(member::delete(&mut client, "g"), ErrorCode::NonEmptyGroup);

    // After a broker kill, members keep their epochs and tasks.
    let (epoch, active) = (one.epoch, one.active.clone());
    server.kill_and_restart();
    let mut again = Member { epoch, active: active.clone(), ..Member::new(&server, "one") };
    again.heartbeat_until_ok();
    assert_eq!((again.epoch, &again.active), (epoch, &active));
    two.client = server.connect();
    two.leave();
    until(&mut [&mut again], "alone", |all| all[0].active.len() == 4);
    again.leave();
    let mut client = server.connect();
    assert_eq!(state(&mut client), (ErrorCode::None, "Empty".to_owned(), 0));
    let request = ListGroupsRequest { types_filter: vec!["streams"], ..Default::default() };
    let response = client.call(Api::ListGroups, 5, &request);
    let listed = response.read::<ListGroupsResponse<'_>>();
    assert_eq!((listed.groups.len(), listed.groups[0].group_type), (1, "streams"));
    assert_eq!(member::delete(&mut client, "g"), ErrorCode::None);
    assert_eq!(state(&mut client).0, ErrorCode::GroupIdNotFound);
}

#[test]
fn restarted_process_gets_its_tasks_back_immediately() {
    if is_apache_kafka() {
        // Apache Kafka waits for the old member's session to expire.
        return;
    }
    let server = Server::start(&["--shards", "1"]);
    assert_eq!(server.connect().create("words", 2, &[]), ErrorCode::None);
    let mut one = Member::new(&server, "one");
    until(&mut [&mut one], "at work", |all| all[0].active.len() == 4);
    let request = StreamsGroupHeartbeatRequest {
        group_id: "g",
        member_id: "another-name",
        rebalance_timeout_ms: 60_000,
        topology: Some(word_count()),
        active_tasks: Some(vec![]),
        standby_tasks: Some(vec![]),
        warmup_tasks: Some(vec![]),
        process_id: Some("one"),
        ..StreamsGroupHeartbeatRequest::default()
    };
    let response = server.connect().call(Api::StreamsGroupHeartbeat, 1, &request);
    let reply = response.read::<StreamsGroupHeartbeatResponse<'_>>();
    let tasks = reply.active_tasks.iter().flatten().map(|ids| ids.partitions.len());
    assert_eq!((reply.error_code, tasks.sum::<usize>()), (ErrorCode::None, 4), "{reply:?}");
    assert_eq!(one.send_heartbeat(), ErrorCode::UnknownMemberId);
}

/// Joins group `g` with this topology and `tags` client tags, and returns the error code.
fn join(client: &mut Client, topology: StreamsTopology<'_>, tags: usize) -> ErrorCode {
    let tag = KeyValue { key: "", value: "" };
    let request = StreamsGroupHeartbeatRequest {
        group_id: "g",
        member_id: "one",
        rebalance_timeout_ms: 60_000,
        topology: Some(topology),
        active_tasks: Some(vec![]),
        standby_tasks: Some(vec![]),
        warmup_tasks: Some(vec![]),
        process_id: Some("one"),
        client_tags: Some(vec![tag; tags]),
        ..StreamsGroupHeartbeatRequest::default()
    };
    let response = client.call(Api::StreamsGroupHeartbeat, 1, &request);
    response.read::<StreamsGroupHeartbeatResponse<'_>>().error_code
}

#[test]
fn large_topology_is_accepted_and_too_many_tags_are_rejected() {
    if is_apache_kafka() {
        return;
    }
    // `message.max.bytes` must not apply to a group's internal records.
    let settings = "[defaults]\n\"message.max.bytes\" = 1000\n";
    let mut server = Server::start_with(&["--shards", "1"], settings);
    let mut client = server.connect();
    find(&mut client);
    let names: Vec<String> = (0..200).map(|number| format!("in-{number:03}")).collect();
    let part = |name| Subtopology {
        subtopology_id: name,
        source_topics: vec![name],
        ..Subtopology::default()
    };
    let parts = || StreamsTopology {
        epoch: 0,
        subtopologies: names.iter().map(|name| part(name)).collect(),
    };
    assert_eq!(join(&mut client, parts(), 3_000), ErrorCode::InvalidRequest);
    assert_eq!(join(&mut client, parts(), 1_000), ErrorCode::None);
    assert_eq!(state(&mut client), (ErrorCode::None, "NotReady".to_owned(), 1));
    server.kill_and_restart();
    let mut client = server.connect();
    find(&mut client);
    let (code, _, members) = state(&mut client);
    assert_eq!((code, members), (ErrorCode::None, 1));
}

#[test]
fn unknown_group_requires_rejoin_and_classic_members_are_rejected() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "1"]);
    let mut one = Member::new(&server, "one");
    one.epoch = 3;
    assert_eq!(one.send_heartbeat(), ErrorCode::UnknownMemberId);
    one.epoch = 0;
    one.heartbeat_until_ok();
    let request = JoinGroupRequest {
        group_id: "g",
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 10_000,
        protocol_type: "consumer",
        protocols: vec![JoinGroupRequestProtocol { name: "range", metadata: b"" }],
        ..JoinGroupRequest::default()
    };
    let response = one.client.call(Api::JoinGroup, 3, &request);
    let reply = response.read::<JoinGroupResponse<'_>>().error_code;
    assert_eq!(reply, ErrorCode::InconsistentGroupProtocol);
}
