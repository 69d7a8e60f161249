//! A classic group member and admin requests, implemented over a raw socket.

use protocol::kafka::Api;
use protocol::kafka::delete_groups::{DeleteGroupsRequest, DeleteGroupsResponse};
use protocol::kafka::delete_topics::{DeleteTopicState, DeleteTopicsRequest, DeleteTopicsResponse};
use protocol::kafka::describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse};
use protocol::kafka::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use protocol::kafka::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use protocol::kafka::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use protocol::kafka::list_groups::{ListGroupsRequest, ListGroupsResponse};
use protocol::kafka::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use protocol::kafka::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse,
};
use protocol::kafka::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
    OffsetFetchResponse,
};
use protocol::kafka::sync_group::{
    SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse,
};
use protocol::{ErrorCode, TopicId};

use crate::wire::{Client, PendingRequest, Server};

/// The newest JoinGroup version.
pub(super) const NEWEST_JOIN: i16 = 9;

/// Consumer protocol metadata: version 0, subscribed to topic `t`.
const READS_T: &[u8] = b"\0\0\0\0\0\x01\0\x01t\0\0\0\0";

pub(super) fn join_request<'a>(group: &'a str, id: &'a str) -> JoinGroupRequest<'a> {
    JoinGroupRequest {
        group_id: group,
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 20_000,
        member_id: id,
        protocol_type: "consumer",
        protocols: vec![JoinGroupRequestProtocol { name: "range", metadata: READS_T }],
        ..JoinGroupRequest::default()
    }
}

/// The relevant fields of a JoinGroup response.
#[derive(Debug)]
pub(super) struct JoinResult {
    pub(super) code: ErrorCode,
    pub(super) id: String,
    pub(super) generation: i32,
    pub(super) members: Vec<String>,
}

/// One member and its connection.
pub(super) struct Member {
    pub(super) client: Client,
    pub(super) group: &'static str,
    pub(super) id: String,
    pub(super) generation: i32,
}

impl Member {
    pub(super) fn new(server: &Server, group: &'static str) -> Self {
        Self { client: server.connect(), group, id: String::new(), generation: -1 }
    }

    /// Sends JoinGroup, first obtaining a member id if needed.
    pub(super) fn send_join(&mut self) -> PendingRequest {
        if self.id.is_empty() {
            let pending =
                self.client.send(Api::JoinGroup, NEWEST_JOIN, &join_request(self.group, ""));
            let reply = self.receive_join(pending);
            assert_eq!(reply.code, ErrorCode::MemberIdRequired);
            assert!(reply.id.starts_with("test-"), "{}", reply.id);
            self.id = reply.id;
        }
        self.client.send(Api::JoinGroup, NEWEST_JOIN, &join_request(self.group, &self.id))
    }

    pub(super) fn receive_join(&mut self, pending: PendingRequest) -> JoinResult {
        let response = self.client.receive(pending);
        let reply = response.read::<JoinGroupResponse<'_>>();
        self.generation = reply.generation_id;
        JoinResult {
            code: reply.error_code,
            id: reply.member_id.to_owned(),
            generation: reply.generation_id,
            members: reply.members.iter().map(|member| member.member_id.to_owned()).collect(),
        }
    }

    /// Sends SyncGroup. The leader passes the assignments of all members.
    pub(super) fn send_sync(&mut self, shares: &[(String, &str)]) -> PendingRequest {
        let assignments = shares.iter().map(|(member_id, share)| SyncGroupRequestAssignment {
            member_id,
            assignment: share.as_bytes(),
        });
        let request = SyncGroupRequest {
            group_id: self.group,
            generation_id: self.generation,
            member_id: &self.id,
            assignments: assignments.collect(),
            ..SyncGroupRequest::default()
        };
        self.client.send(Api::SyncGroup, 5, &request)
    }

    pub(super) fn receive_sync(&mut self, pending: PendingRequest) -> Result<String, ErrorCode> {
        let response = self.client.receive(pending);
        let reply = response.read::<SyncGroupResponse<'_>>();
        match reply.error_code {
            ErrorCode::None => Ok(String::from_utf8_lossy(reply.assignment).into_owned()),
            code => Err(code),
        }
    }

    pub(super) fn heartbeat(&mut self) -> ErrorCode {
        heartbeat(&mut self.client, self.group, &self.id, self.generation)
    }

    /// Joins and syncs as the only member.
    pub(super) fn settle_alone(&mut self) {
        let pending = self.send_join();
        let reply = self.receive_join(pending);
        assert_eq!((reply.code, reply.members.len()), (ErrorCode::None, 1), "{reply:?}");
        let pending = self.send_sync(&[(self.id.clone(), "all")]);
        assert_eq!(self.receive_sync(pending), Ok("all".to_owned()));
    }
}

pub(super) fn heartbeat(client: &mut Client, group: &str, id: &str, generation: i32) -> ErrorCode {
    let request = HeartbeatRequest {
        group_id: group,
        generation_id: generation,
        member_id: id,
        ..HeartbeatRequest::default()
    };
    client.call(Api::Heartbeat, 4, &request).read::<HeartbeatResponse>().error_code
}

/// Sends FindCoordinator and returns the error code and port. The first call creates the offsets
/// topic.
pub(crate) fn find(client: &mut Client, version: i16, group: &str) -> (ErrorCode, i32) {
    let many = version >= 4;
    let request = FindCoordinatorRequest {
        key: if many { "" } else { group },
        coordinator_keys: if many { vec![group] } else { vec![] },
        ..FindCoordinatorRequest::default()
    };
    let response = client.call(Api::FindCoordinator, version, &request);
    let reply = response.read::<FindCoordinatorResponse<'_>>();
    match reply.coordinators.first() {
        Some(one) => (one.error_code, one.port),
        None => (reply.error_code, reply.port),
    }
}

/// Commits an offset of topic `t` without being a group member.
pub(crate) fn commit(
    client: &mut Client,
    version: i16,
    group: &str,
    topic_id: TopicId,
    (partition_index, committed_offset, text): (i32, i64, &str),
) -> ErrorCode {
    let partition = OffsetCommitRequestPartition {
        partition_index,
        committed_offset,
        committed_metadata: Some(text),
        ..OffsetCommitRequestPartition::default()
    };
    let topic = OffsetCommitRequestTopic {
        name: if version < 10 { "t" } else { "" },
        topic_id: if version < 10 { TopicId::ZERO } else { topic_id },
        partitions: vec![partition],
    };
    let request = OffsetCommitRequest {
        group_id: group,
        topics: vec![topic],
        ..OffsetCommitRequest::default()
    };
    let response = client.call(Api::OffsetCommit, version, &request);
    response.read::<OffsetCommitResponse<'_>>().topics[0].partitions[0].error_code
}

/// Fetches the committed offset and metadata of one partition of topic `t`.
pub(crate) fn fetch(
    client: &mut Client,
    version: i16,
    group: &str,
    topic_id: TopicId,
    index: i32,
) -> (ErrorCode, i64, String) {
    let many = version >= 8;
    let by_id = version >= 10;
    let request = OffsetFetchRequest {
        group_id: if many { "" } else { group },
        topics: (!many)
            .then(|| vec![OffsetFetchRequestTopic { name: "t", partition_indexes: vec![index] }]),
        groups: if many {
            vec![OffsetFetchRequestGroup {
                group_id: group,
                topics: Some(vec![OffsetFetchRequestTopics {
                    name: if by_id { "" } else { "t" },
                    topic_id: if by_id { topic_id } else { TopicId::ZERO },
                    partition_indexes: vec![index],
                }]),
                ..OffsetFetchRequestGroup::default()
            }]
        } else {
            vec![]
        },
        ..OffsetFetchRequest::default()
    };
    let response = client.call(Api::OffsetFetch, version, &request);
    let reply = response.read::<OffsetFetchResponse<'_>>();
    let group = reply.groups.first();
    let code = group.map_or(reply.error_code, |it| it.error_code);
    // A response with a group-level error has no topics.
    if code.is_error() {
        return (code, -1, String::new());
    }
    let one = match group {
        Some(group) => &group.topics[0].partitions[0],
        None => &reply.topics[0].partitions[0],
    };
    (one.error_code, one.committed_offset, one.metadata.unwrap_or_default().to_owned())
}

/// Returns a topic's id, partition count and whether it is internal.
pub(crate) fn look_up(client: &mut Client, name: &str) -> (TopicId, usize, bool) {
    let topic = MetadataRequestTopic { name: Some(name), ..MetadataRequestTopic::default() };
    let request = MetadataRequest { topics: Some(vec![topic]), ..MetadataRequest::default() };
    let response = client.call(Api::Metadata, 12, &request);
    let topic = &response.read::<MetadataResponse<'_>>().topics[0];
    (topic.topic_id, topic.partitions.len(), topic.is_internal)
}

/// Returns a group's error code, state, protocol type and member count.
pub(super) fn describe(
    client: &mut Client,
    version: i16,
    group: &str,
) -> (ErrorCode, String, String, usize) {
    let request = DescribeGroupsRequest { groups: vec![group], ..DescribeGroupsRequest::default() };
    let response = client.call(Api::DescribeGroups, version, &request);
    let one = &response.read::<DescribeGroupsResponse<'_>>().groups[0];
    let (state, kind) = (one.group_state.to_owned(), one.protocol_type.to_owned());
    (one.error_code, state, kind, one.members.len())
}

/// Ids, states and types of the groups that pass the filters.
pub(super) fn list(
    client: &mut Client,
    states: &[&str],
    types: &[&str],
) -> Vec<(String, String, String)> {
    let request =
        ListGroupsRequest { states_filter: states.to_vec(), types_filter: types.to_vec() };
    let response = client.call(Api::ListGroups, 5, &request);
    let reply = response.read::<ListGroupsResponse<'_>>();
    assert_eq!(reply.error_code, ErrorCode::None);
    let one = |group: &protocol::kafka::list_groups::ListedGroup<'_>| {
        let texts = [group.group_id, group.group_state, group.group_type];
        let [id, state, kind] = texts.map(str::to_owned);
        (id, state, kind)
    };
    reply.groups.iter().map(one).collect()
}

pub(crate) fn delete(client: &mut Client, group: &str) -> ErrorCode {
    let request = DeleteGroupsRequest { groups_names: vec![group] };
    let response = client.call(Api::DeleteGroups, 2, &request);
    response.read::<DeleteGroupsResponse<'_>>().results[0].error_code
}

/// Retries a request while the group coordinator is still loading after a restart.
pub(crate) fn retry_while_loading<T>(mut request: impl FnMut() -> (ErrorCode, T)) -> T {
    loop {
        match request() {
            (ErrorCode::CoordinatorLoadInProgress, _) => std::thread::yield_now(),
            (code, reply) => {
                assert_eq!(code, ErrorCode::None);
                return reply;
            }
        }
    }
}

pub(crate) fn delete_topic(client: &mut Client, name: &str) -> ErrorCode {
    let topic = DeleteTopicState { name: Some(name), topic_id: TopicId::ZERO };
    let request = DeleteTopicsRequest { topics: vec![topic], ..DeleteTopicsRequest::default() };
    let response = client.call(Api::DeleteTopics, 6, &request);
    response.read::<DeleteTopicsResponse<'_>>().responses[0].error_code
}
