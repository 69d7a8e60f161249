//! Tests describing, altering and deleting share group offsets, and deleting records under a group.

use protocol::kafka::Request;
use protocol::kafka::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, AlterSharePartition,
    AlterShareTopic,
};
use protocol::kafka::delete_groups::{DeleteGroupsRequest, DeleteGroupsResponse};
use protocol::kafka::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};
use protocol::kafka::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse, DeleteShareTopic,
};
use protocol::kafka::delete_share_group_state::{
    DeleteShareGroupStateRequest, DeleteStatePartition, DeleteStateTopic,
};
use protocol::kafka::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, ShareOffsetsGroup,
};
use protocol::kafka::list_groups::{ListGroupsRequest, ListGroupsResponse};
use protocol::kafka::share_fetch::ShareForgottenTopic;
use protocol::kafka::share_state_log::EpochStart;
use protocol::kafka::write_share_group_state::{
    WriteShareGroupStateRequest, WriteStatePartition, WriteStateTopic,
};
use protocol::native::Frame;
use protocol::native::kafka_call::KafkaCallResponse;
use protocol::wire::Wire;

use super::*;
use crate::acls::members::Peer;

/// The start offset and lag reported for a group that does not exist or has never consumed.
const NOTHING: (i64, i64) = (-1, -1);

/// Returns the group's start offset and lag in topic `t`.
pub(super) fn progress(client: &mut Client) -> Result<(i64, i64), ErrorCode> {
    let groups = vec![ShareOffsetsGroup { group_id: "g", topics: None }];
    let request = DescribeShareGroupOffsetsRequest { groups, ..Default::default() };
    let response = client.call(Api::DescribeShareGroupOffsets, 1, &request);
    let body = response.read::<DescribeShareGroupOffsetsResponse<'_>>();
    let group = &body.groups[0];
    if group.error_code.is_error() {
        return Err(group.error_code);
    }
    let Some(topic) = group.topics.first() else { return Ok(NOTHING) };
    let partition = &topic.partitions[0];
    assert_eq!(partition.error_code, ErrorCode::None);
    Ok((partition.start_offset, partition.lag))
}

pub(super) fn alter_start_offset(client: &mut Client, start_offset: i64) -> ErrorCode {
    alter_start_offsets(client, &[start_offset])
}

/// Sends one request that names partition 0 once per offset, and returns the first error code.
fn alter_start_offsets(client: &mut Client, offsets: &[i64]) -> ErrorCode {
    let entry = |&start_offset| AlterSharePartition { partition_index: 0, start_offset };
    let partitions = offsets.iter().map(entry).collect();
    let topics = vec![AlterShareTopic { topic_name: "t", partitions }];
    let request = AlterShareGroupOffsetsRequest { group_id: "g", topics };
    let response = client.call(Api::AlterShareGroupOffsets, 0, &request);
    let body = response.read::<AlterShareGroupOffsetsResponse<'_>>();
    match body.responses.first() {
        Some(topic) => topic.partitions[0].error_code,
        None => body.error_code,
    }
}

pub(super) fn delete_offsets(client: &mut Client) -> ErrorCode {
    let topics = vec![DeleteShareTopic { topic_name: "t" }];
    let request = DeleteShareGroupOffsetsRequest { group_id: "g", topics };
    let response = client.call(Api::DeleteShareGroupOffsets, 0, &request);
    let body = response.read::<DeleteShareGroupOffsetsResponse<'_>>();
    body.responses.first().map_or(body.error_code, |topic| topic.error_code)
}

pub(super) fn delete(client: &mut Client) -> ErrorCode {
    let request = DeleteGroupsRequest { groups_names: vec!["g"] };
    let response = client.call(Api::DeleteGroups, 2, &request);
    response.read::<DeleteGroupsResponse<'_>>().results[0].error_code
}

pub(super) fn leave(member: &mut Member) {
    assert_eq!(member.acknowledge_as(-1, &[]), ErrorCode::None);
    leave_group(member);
}

/// Leaves the group without closing the share session.
pub(super) fn leave_group(member: &mut Member) {
    assert_eq!(heartbeat(member, -1, None), ErrorCode::None);
}

/// Sends a heartbeat, which subscribes the member to `topic` if that is set.
pub(super) fn heartbeat(member: &mut Member, member_epoch: i32, topic: Option<&str>) -> ErrorCode {
    let request = ShareGroupHeartbeatRequest {
        group_id: "g",
        member_id: &member.id,
        member_epoch,
        subscribed_topic_names: topic.map(|it| vec![it]),
        ..ShareGroupHeartbeatRequest::default()
    };
    let response = member.client.call(Api::ShareGroupHeartbeat, 1, &request);
    response.read::<ShareGroupHeartbeatResponse<'_>>().error_code
}

#[test]
fn partition_named_several_times_is_reset_to_its_last_offset() {
    if is_apache_kafka() {
        return;
    }
    let (server, _) = begin(&[]);
    leave_group(&mut Member::join(&server, "one"));
    let mut client = server.connect();
    let offsets: Vec<i64> = (0..40).rev().collect();
    assert_eq!(alter_start_offsets(&mut client, &offsets), ErrorCode::None);
    assert_eq!(progress(&mut client).map(|(start, _lag)| start), Ok(0));
}

#[test]
fn offsets_cannot_be_changed_before_the_members_return_after_a_restart() {
    if is_apache_kafka() {
        return;
    }
    let (mut server, _) = begin(&[]);
    let mut one = Member::join(&server, "one");
    server.kill_and_restart();
    let mut client = server.connect();
    crate::wait::until("the group is loaded", || progress(&mut client).is_ok());
    let codes =
        [alter_start_offset(&mut client, 0), delete_offsets(&mut client), delete(&mut client)];
    assert_eq!(codes, [ErrorCode::CoordinatorLoadInProgress; 3]);
    leave_group(&mut Member::join(&server, "new"));
    assert_eq!(delete(&mut client), ErrorCode::CoordinatorLoadInProgress);
    // The absent member's first fetch sets the group's start offset.
    one.client = server.connect();
    assert_eq!(one.fetch_and(10, &[]), Ok(Vec::new()));
    assert_eq!(heartbeat(&mut one, 1, None), ErrorCode::UnknownMemberId);
    leave_group(&mut Member::join(&server, "one"));
    assert_eq!(delete(&mut client), ErrorCode::None);
}

#[test]
fn late_reset_or_deletion_does_not_change_a_group_that_has_started_since() {
    fn send<'q, Q: Request + Wire<'q>>(server: &Server, request: &Q) {
        let (version, mut body) = (Q::API.newest(), Vec::new());
        request.encode(&mut body, version).unwrap();
        let response = Peer::connect(server.plan.native).call(Q::API.key(), version.number, &body);
        KafkaCallResponse::read(&Frame::parse(&response).unwrap()).unwrap();
    }
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = begin(&[]);
    produce(&mut client, 10);
    let mut one = Member::join(&server, "one");
    assert_eq!(one.wait_for_some(10), [(0, 9, 1)]);
    assert_eq!(one.acknowledge(&[(0, 3, ACCEPT)]), ErrorCode::None);
    let delete = |state_epoch| {
        let partitions = vec![DeleteStatePartition { partition: 0, state_epoch }];
        let topics = vec![DeleteStateTopic { topic_id: one.topic, partitions }];
        send(&server, &DeleteShareGroupStateRequest { group_id: "g", topics });
    };
    let reset = |epoch_history| {
        let write = WriteStatePartition { leader_epoch: -1, epoch_history, ..Default::default() };
        let topics = vec![WriteStateTopic { topic_id: one.topic, partitions: vec![write] }];
        send(&server, &WriteShareGroupStateRequest { group_id: "g", topics });
    };
    // These name the state epoch of a group without state.
    delete(0);
    reset(vec![EpochStart::default()]);
    assert_eq!(progress(&mut client), Ok((4, 6)));
    // The requests of earlier releases name none.
    reset(Vec::new());
    assert_eq!(progress(&mut client), Ok((0, 10)));
    delete(-1);
    assert_eq!(progress(&mut client), Ok(NOTHING));
}

#[test]
fn offsets_can_be_changed_only_while_group_is_empty() {
    let (server, mut client) = begin(&[]);
    produce(&mut client, 10);
    find_group_coordinator(&mut client, "g");
    assert_eq!(progress(&mut client), Ok(NOTHING));
    let mut one = Member::join(&server, "one");
    assert_eq!(one.fetch(10), [(0, 9, 1)]);
    assert_eq!(one.acknowledge(&[(0, 3, ACCEPT), (6, 6, ACCEPT)]), ErrorCode::None);
    assert_eq!(progress(&mut client), Ok((4, 5)));
    assert_eq!(alter_start_offset(&mut client, 2), ErrorCode::NonEmptyGroup);
    assert_eq!(delete_offsets(&mut client), ErrorCode::NonEmptyGroup);
    assert_eq!(delete(&mut client), ErrorCode::NonEmptyGroup);
    leave(&mut one);

    let request = ListGroupsRequest { types_filter: vec!["share"], ..ListGroupsRequest::default() };
    let response = client.call(Api::ListGroups, 5, &request);
    let listed = response.read::<ListGroupsResponse<'_>>();
    let group = &listed.groups[0];
    assert_eq!((group.group_id, group.group_state, group.group_type), ("g", "Empty", "share"));

    assert_eq!(alter_start_offset(&mut client, 2), ErrorCode::None);
    assert_eq!(progress(&mut client), Ok((2, 8)));
    let mut two = Member::join(&server, "two");
    assert_eq!(two.wait_for_some(10), [(2, 9, 1)]);
    leave(&mut two);

    assert_eq!(delete_offsets(&mut client), ErrorCode::None);
    let mut three = Member::join(&server, "three");
    assert_eq!(three.wait_for_some(10), [(0, 9, 1)], "as a group that has never read");
    leave(&mut three);

    assert_eq!(delete(&mut client), ErrorCode::None);
    assert_eq!(progress(&mut client), Ok(NOTHING));
    assert_eq!(delete(&mut client), ErrorCode::GroupIdNotFound);
    let mut four = Member::join(&server, "four");
    assert_eq!(four.wait_for_some(10), [(0, 9, 1)]);
}

#[test]
fn altering_offsets_creates_the_group() {
    let (server, mut client) = begin(&[]);
    // Without an altered offset, the group would start at the log end.
    set(&mut client, &[("share.auto.offset.reset", "latest")]);
    produce(&mut client, 10);
    find_group_coordinator(&mut client, "g");
    let no_topic = vec![AlterShareTopic {
        topic_name: "nothing",
        partitions: vec![AlterSharePartition { partition_index: 0, start_offset: 0 }],
    }];
    let request = AlterShareGroupOffsetsRequest { group_id: "g", topics: no_topic };
    let response = client.call(Api::AlterShareGroupOffsets, 0, &request);
    let body = response.read::<AlterShareGroupOffsetsResponse<'_>>();
    let code = body.responses[0].partitions[0].error_code;
    assert_eq!((body.error_code, code), (ErrorCode::None, ErrorCode::UnknownTopicOrPartition));
    assert_eq!(
        delete(&mut client),
        ErrorCode::GroupIdNotFound,
        "a failed request must not create the group"
    );

    assert_eq!(alter_start_offset(&mut client, 4), ErrorCode::None);
    assert_eq!(progress(&mut client), Ok((4, 6)));
    let mut one = Member::join(&server, "one");
    assert_eq!(one.wait_for_some(10), [(4, 9, 1)]);
}

/// Deletes the records of topic `t` below `offset`, and returns the new log start offset.
pub(super) fn delete_records(client: &mut Client, offset: i64) -> i64 {
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset }];
    let topics = vec![DeleteRecordsTopic { name: "t", partitions }];
    let request = DeleteRecordsRequest { topics, timeout_ms: 10_000 };
    let response = client.call(Api::DeleteRecords, 2, &request);
    response.read::<DeleteRecordsResponse<'_>>().topics[0].partitions[0].low_watermark
}

#[test]
fn deleted_records_do_not_block_the_group() {
    let (server, mut client) = begin(&[]);
    produce(&mut client, 10);
    let (mut one, mut two) = (Member::join(&server, "one"), Member::join(&server, "two"));
    one.strict_limit = true;
    assert_eq!(one.fetch(3), [(0, 2, 1)]);
    assert_eq!(delete_records(&mut client, 5), 5);
    assert_eq!(two.fetch(10), [(5, 9, 1)]);
    // Acknowledging records that were deleted is not an error.
    assert_eq!(one.acknowledge(&[(0, 2, ACCEPT)]), ErrorCode::None);
    assert_eq!(two.acknowledge(&[(5, 9, ACCEPT)]), ErrorCode::None);
    assert_eq!(progress(&mut client), Ok((10, 0)));
}

/// Such a session is left by a paused member that its group has expired.
#[test]
fn offsets_can_be_changed_despite_leftover_session() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = begin(&[]);
    produce(&mut client, 10);
    let read_from = |name, start| {
        let mut member = Member::join(&server, name);
        assert_eq!(member.fetch(10), [(start, 9, 1)], "{name}");
        assert_eq!(member.acknowledge(&[(start, 9, ACCEPT)]), ErrorCode::None);
        leave_group(&mut member);
        member
    };
    let _one = read_from("one", 0);
    assert_eq!(delete_offsets(&mut client), ErrorCode::None);
    let _two = read_from("two", 0);
    assert_eq!(alter_start_offset(&mut client, 2), ErrorCode::None);
    let _three = read_from("three", 2);
    assert_eq!(delete_offsets(&mut client), ErrorCode::None);
    assert_eq!(alter_start_offset(&mut client, 4), ErrorCode::None);
    read_from("four", 4);
}

#[test]
fn member_that_kept_its_session_sees_an_offset_reset() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = begin(&[]);
    produce(&mut client, 10);
    let mut one = Member::join(&server, "one");
    assert_eq!(one.fetch(10), [(0, 9, 1)]);
    assert_eq!(one.acknowledge(&[(0, 9, ACCEPT)]), ErrorCode::None);
    let forgotten = ShareForgottenTopic { topic_id: one.topic, partitions: vec![0] };
    let request = ShareFetchRequest {
        group_id: Some("g"),
        member_id: Some("one"),
        share_session_epoch: one.epoch,
        forgotten_topics_data: vec![forgotten],
        ..ShareFetchRequest::default()
    };
    let pending = one.client.send(Api::ShareFetch, 2, &request);
    one.epoch += 1;
    assert_eq!(one.receive_fetch(pending), Ok(Vec::new()));
    leave_group(&mut one);

    assert_eq!(alter_start_offset(&mut client, 2), ErrorCode::None);
    join(&mut one.client, "g", "one");
    // A request names the partition only if it has acknowledgements; these are below the start.
    assert_eq!(one.fetch_and(10, &[(0, 0, ACCEPT)]), Ok(vec![(2, 9, 1)]));
}
