//! Online migration of a group from the classic protocol to KIP-848 and back, with members of both
//! protocols in between.

use std::collections::BTreeSet;

use protocol::kafka::Api;
use protocol::kafka::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use protocol::kafka::consumer_protocol::{
    ConsumerProtocolAssignment, ConsumerProtocolPartitions, ConsumerProtocolSubscription,
};
use protocol::kafka::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use protocol::kafka::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use protocol::kafka::leave_group::{LeaveGroupRequest, MemberIdentity};
use protocol::kafka::sync_group::{
    SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse,
};
use protocol::{ErrorCode, TopicId};

use super::{Member, find, list, send_heartbeat, topic_id};
use crate::wait::eventually;
use crate::wire::{Client, Server};

const PARTITIONS: i32 = 6;
const DISABLED: &str = "[defaults]\n\"group.consumer.migration.policy\" = \"disabled\"\n";
/// Disables the initial rebalance delay.
const NO_REBALANCE_DELAY: &str = "[defaults]\n\"group.initial.rebalance.delay.ms\" = 0\n";

/// A classic-protocol consumer that revokes all partitions before it rejoins (eager rebalancing).
struct Classic {
    client: Client,
    group: &'static str,
    id: String,
    generation: i32,
    assigned: BTreeSet<i32>,
    /// What this member adds to an assignment as the leader.
    user_data: Option<&'static [u8]>,
}

impl Classic {
    fn new(server: &Server, group: &'static str) -> Self {
        let (id, assigned) = (String::new(), BTreeSet::new());
        Self { client: server.connect(), group, id, generation: -1, assigned, user_data: None }
    }

    /// Joins the group and syncs. If this member is the leader, it assigns all partitions to
    /// itself.
    fn join(&mut self) {
        self.assigned.clear();
        let mut metadata = Vec::new();
        ConsumerProtocolSubscription { topics: vec!["t"], ..Default::default() }
            .write(1, &mut metadata)
            .expect("a short name");
        loop {
            let request = JoinGroupRequest {
                group_id: self.group,
                session_timeout_ms: 10_000,
                rebalance_timeout_ms: 20_000,
                member_id: &self.id,
                protocol_type: "consumer",
                protocols: vec![JoinGroupRequestProtocol { name: "range", metadata: &metadata }],
                ..JoinGroupRequest::default()
            };
            let response = self.client.call(Api::JoinGroup, 9, &request);
            let reply = response.read::<JoinGroupResponse<'_>>();
            match reply.error_code {
                ErrorCode::None => {
                    self.generation = reply.generation_id;
                    assert_eq!(reply.protocol_name, Some("range"));
                    let (id, leads) = (reply.member_id.to_owned(), reply.leader == reply.member_id);
                    self.id = id;
                    match self.sync(leads) {
                        ErrorCode::None => return,
                        ErrorCode::RebalanceInProgress => {}
                        code => assert_eq!(code, ErrorCode::None, "it syncs"),
                    }
                }
                ErrorCode::MemberIdRequired => self.id = reply.member_id.to_owned(),
                ErrorCode::RebalanceInProgress
                | ErrorCode::CoordinatorLoadInProgress
                | ErrorCode::NotCoordinator => {}
                code => assert_eq!(code, ErrorCode::None, "it joins"),
            }
        }
    }

    fn sync(&mut self, leads: bool) -> ErrorCode {
        let mut all = Vec::new();
        let partitions = (0..PARTITIONS).collect();
        let assigned_partitions = vec![ConsumerProtocolPartitions { topic: "t", partitions }];
        ConsumerProtocolAssignment { assigned_partitions, user_data: self.user_data }
            .write(1, &mut all)
            .expect("a short name");
        let share = SyncGroupRequestAssignment { member_id: &self.id, assignment: &all };
        let request = SyncGroupRequest {
            group_id: self.group,
            generation_id: self.generation,
            member_id: &self.id,
            protocol_type: Some("consumer"),
            protocol_name: Some("range"),
            assignments: if leads { vec![share] } else { vec![] },
            ..SyncGroupRequest::default()
        };
        let response = self.client.call(Api::SyncGroup, 5, &request);
        let reply = response.read::<SyncGroupResponse<'_>>();
        if reply.error_code == ErrorCode::None {
            let share = ConsumerProtocolAssignment::read(reply.assignment).expect("a share");
            let topics = share.assigned_partitions.iter();
            self.assigned = topics.flat_map(|topic| topic.partitions.iter().copied()).collect();
        }
        reply.error_code
    }

    fn heartbeat(&mut self) -> ErrorCode {
        loop {
            let request = HeartbeatRequest {
                group_id: self.group,
                generation_id: self.generation,
                member_id: &self.id,
                ..HeartbeatRequest::default()
            };
            let response = self.client.call(Api::Heartbeat, 4, &request);
            match response.read::<HeartbeatResponse>().error_code {
                ErrorCode::CoordinatorLoadInProgress | ErrorCode::NotCoordinator => {
                    std::thread::yield_now();
                }
                code => return code,
            }
        }
    }
}

/// Heartbeats and rejoins with all members until the group is stable.
fn settle(classic: &mut [&mut Classic], new: &mut Member) {
    loop {
        let before = (new.epoch, new.assigned.clone());
        new.settle();
        let mut quiet = before == (new.epoch, new.assigned.clone());
        for one in &mut *classic {
            if one.heartbeat() == ErrorCode::RebalanceInProgress {
                one.join();
                quiet = false;
            }
        }
        if quiet {
            return;
        }
    }
}

fn assert_fully_assigned(assignments: &[&BTreeSet<i32>]) {
    let all: Vec<i32> = assignments.iter().flat_map(|share| share.iter().copied()).collect();
    let distinct: BTreeSet<i32> = all.iter().copied().collect();
    assert_eq!(distinct, (0..PARTITIONS).collect(), "a partition is unassigned: {assignments:?}");
    assert_eq!(all.len(), distinct.len(), "a partition is assigned twice: {assignments:?}");
}

/// Creates a KIP-848 member that has not joined yet.
fn unjoined_member(server: &Server, topic: TopicId) -> Member {
    let (client, assigned) = (server.connect(), BTreeSet::new());
    Member { client, group: "g", id: "new", topic, epoch: 0, assigned }
}

/// Returns the group's state and type.
fn seen(client: &mut Client, group: &str) -> Option<(String, String)> {
    list(client, group).map(|(state, kind, _)| (state, kind))
}

fn is(state: &str, kind: &str) -> Option<(String, String)> {
    Some((state.to_owned(), kind.to_owned()))
}

#[test]
fn group_migrates_to_consumer_protocol_and_back_online() {
    let mut server = Server::start_with(&["--shards", "2"], NO_REBALANCE_DELAY);
    let mut client = server.connect();
    assert_eq!(client.create("t", PARTITIONS, &[]), ErrorCode::None);
    find(&mut client, "g");
    let topic = topic_id(&mut client, "t");
    let mut old = Classic::new(&server, "g");
    old.join();
    assert_fully_assigned(&[&old.assigned]);
    assert_eq!(seen(&mut client, "g"), is("Stable", "classic"));
    // A rejected heartbeat must not convert the group.
    let wrong = ConsumerGroupHeartbeatRequest {
        group_id: "g",
        member_id: "wrong",
        rebalance_timeout_ms: 60_000,
        subscribed_topic_regex: Some("("),
        topic_partitions: Some(vec![]),
        ..ConsumerGroupHeartbeatRequest::default()
    };
    assert_eq!(send_heartbeat(&mut client, 1, &wrong).code, ErrorCode::InvalidRegularExpression);
    assert_eq!(seen(&mut client, "g"), is("Stable", "classic"));
    // The first KIP-848 member gets no partition that the classic member still owns.
    let mut new = Member::join(&server, "g", "new", topic);
    assert!(new.assigned.is_empty());
    assert_eq!(seen(&mut client, "g"), is("Reconciling", "consumer"));
    settle(&mut [&mut old], &mut new);
    assert_fully_assigned(&[&old.assigned, &new.assigned]);
    assert_eq!((old.assigned.len(), new.assigned.len()), (3, 3));
    assert_eq!(seen(&mut client, "g"), is("Stable", "consumer"));
    // Each member commits with its current generation or epoch.
    let (id, generation, epoch) = (old.id.clone(), old.generation, new.epoch);
    assert_eq!(new.commit(&id, generation, 5), ErrorCode::None);
    assert_eq!(new.commit(&id, generation - 1, 6), ErrorCode::IllegalGeneration);
    assert_eq!(new.commit("new", epoch - 1, 6), ErrorCode::StaleMemberEpoch);
    assert_eq!(new.fetch(None, -1), Ok(5));
    // Another classic member joins.
    let mut third = Classic::new(&server, "g");
    third.join();
    settle(&mut [&mut old, &mut third], &mut new);
    assert_fully_assigned(&[&old.assigned, &third.assigned, &new.assigned]);
    assert_eq!(third.assigned.len(), 2);
    // Assignments survive a broker kill.
    server.kill_and_restart();
    (client, new.client) = (server.connect(), server.connect());
    (old.client, third.client) = (server.connect(), server.connect());
    let held = (old.assigned.clone(), third.assigned.clone(), new.assigned.clone());
    settle(&mut [&mut old, &mut third], &mut new);
    assert_eq!((old.assigned.clone(), third.assigned.clone(), new.assigned.clone()), held);
    assert_eq!(old.heartbeat(), ErrorCode::None);
    // When the last KIP-848 member leaves, the group is downgraded and the classic members
    // rebalance.
    new.epoch = -1;
    assert_eq!(new.full_heartbeat(&[]).code, ErrorCode::None);
    while seen(&mut client, "g").is_some_and(|(_, kind)| kind == "consumer") {
        std::thread::yield_now();
    }
    let reply = third.heartbeat();
    assert!(
        [ErrorCode::RebalanceInProgress, ErrorCode::IllegalGeneration].contains(&reply),
        "{reply:?}"
    );
    // The third member leaves before the first rejoins, so the first gets all partitions.
    let leaves = LeaveGroupRequest {
        group_id: "g",
        members: vec![MemberIdentity { member_id: &third.id, ..Default::default() }],
        ..Default::default()
    };
    let response = client.call(Api::LeaveGroup, 4, &leaves);
    let reply = response.read::<protocol::kafka::leave_group::LeaveGroupResponse<'_>>();
    assert_eq!(reply.error_code, ErrorCode::None);
    old.join();
    assert_fully_assigned(&[&old.assigned]);
    assert_eq!(seen(&mut client, "g"), is("Stable", "classic"));
    assert_eq!(new.fetch(None, -1), Ok(5));
    server.kill_and_restart();
    (client, old.client) = (server.connect(), server.connect());
    assert_eq!(old.heartbeat(), ErrorCode::None);
    assert_eq!(seen(&mut client, "g"), is("Stable", "classic"));
}

#[test]
fn migration_is_rejected_when_disabled() {
    let server = Server::start_with(&[], DISABLED);
    if server.is_kafka() {
        // The harness does not pass this setting to Apache Kafka.
        return;
    }
    let mut client = server.connect();
    assert_eq!(client.create("t", PARTITIONS, &[]), ErrorCode::None);
    find(&mut client, "g");
    let topic = topic_id(&mut client, "t");
    let mut old = Classic::new(&server, "g");
    old.join();
    let mut new = unjoined_member(&server, topic);
    assert_eq!(new.full_heartbeat(&[]).code, ErrorCode::GroupIdNotFound);
    assert_eq!(old.heartbeat(), ErrorCode::None);
    assert_eq!(seen(&mut client, "g"), is("Stable", "classic"));

    // Nor can a classic member join a consumer group.
    let members = vec![MemberIdentity { member_id: &old.id, ..MemberIdentity::default() }];
    let leave = LeaveGroupRequest { group_id: "g", members, ..LeaveGroupRequest::default() };
    client.call(Api::LeaveGroup, 5, &leave);
    eventually("the group is converted", || new.full_heartbeat(&[]).code == ErrorCode::None);
    let request = JoinGroupRequest {
        group_id: "g",
        session_timeout_ms: 10_000,
        protocol_type: "consumer",
        protocols: vec![JoinGroupRequestProtocol { name: "range", metadata: &[0; 10] }],
        ..JoinGroupRequest::default()
    };
    let response = client.call(Api::JoinGroup, 9, &request);
    let code = response.read::<JoinGroupResponse<'_>>().error_code;
    assert_eq!(code, ErrorCode::InconsistentGroupProtocol);
}

#[test]
fn a_group_whose_assignor_sends_user_data_does_not_migrate() {
    let server = Server::start_with(&[], NO_REBALANCE_DELAY);
    let mut client = server.connect();
    assert_eq!(client.create("t", PARTITIONS, &[]), ErrorCode::None);
    find(&mut client, "g");
    let mut old = Classic { user_data: Some(b"tasks"), ..Classic::new(&server, "g") };
    old.join();
    let mut new = unjoined_member(&server, topic_id(&mut client, "t"));
    assert_eq!(new.full_heartbeat(&[]).code, ErrorCode::GroupIdNotFound);
    assert_eq!(old.heartbeat(), ErrorCode::None);
}

#[test]
fn non_consumer_groups_do_not_migrate() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    assert_eq!(client.create("t", PARTITIONS, &[]), ErrorCode::None);
    find(&mut client, "g");
    let topic = topic_id(&mut client, "t");
    let mut id = String::new();
    for expected in [ErrorCode::MemberIdRequired, ErrorCode::None] {
        let request = JoinGroupRequest {
            group_id: "g",
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: 20_000,
            member_id: &id,
            protocol_type: "connect",
            protocols: vec![JoinGroupRequestProtocol { name: "default", metadata: b"x" }],
            ..JoinGroupRequest::default()
        };
        let response = client.call(Api::JoinGroup, 9, &request);
        let reply = response.read::<JoinGroupResponse<'_>>();
        assert_eq!(reply.error_code, expected);
        id = reply.member_id.to_owned();
    }
    let mut new = unjoined_member(&server, topic);
    assert_eq!(new.full_heartbeat(&[]).code, ErrorCode::GroupIdNotFound);
}
