//! A partition that is added to a topic of a share group starts at offset 0 (KAFKA-20742).

use protocol::kafka::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
};
use protocol::kafka::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, ShareOffsetsGroup,
};

use super::offsets::{alter_start_offset, delete, delete_offsets, leave};
use super::*;

/// A group without members that has read partition 0 from `latest`, and 3 records in an added one.
fn with_added_partition() -> (Server, Client) {
    let (server, mut client) = begin(&[]);
    set(&mut client, &[("share.auto.offset.reset", "latest")]);
    let mut first = Member::join(&server, "first");
    assert_eq!(first.fetch(1), []);
    leave(&mut first);
    add_partition(&mut client);
    (server, client)
}

/// Adds partition 1 and writes 3 records to it.
fn add_partition(client: &mut Client) {
    let topics = vec![CreatePartitionsTopic { name: "t", count: 2, assignments: None }];
    let request = CreatePartitionsRequest { topics, timeout_ms: 10_000, validate_only: false };
    let response = client.call(Api::CreatePartitions, 3, &request);
    let code = response.read::<CreatePartitionsResponse<'_>>().results[0].error_code;
    assert_eq!(code, ErrorCode::None);
    write_to(client, 1, &batch(&[now_ms(); 3]));
}

fn reader_of_added_partition(server: &Server) -> Member {
    Member { partition: 1, ..Member::join(server, "reader") }
}

#[test]
fn records_of_an_added_partition_count_as_lag_and_are_delivered_after_a_restart() {
    if is_apache_kafka() {
        return;
    }
    let (mut server, mut client) = with_added_partition();
    let groups = vec![ShareOffsetsGroup { group_id: "g", topics: None }];
    let request = DescribeShareGroupOffsetsRequest { groups, ..Default::default() };
    let response = client.call(Api::DescribeShareGroupOffsets, 1, &request);
    let body = response.read::<DescribeShareGroupOffsetsResponse<'_>>();
    let lags: Vec<i64> = body.groups[0].topics[0].partitions.iter().map(|it| it.lag).collect();
    assert_eq!(lags, [0, 3]);
    server.kill_and_restart();
    assert_eq!(reader_of_added_partition(&server).wait_for_some(10), [(0, 2, 1)]);
}

#[test]
fn rejected_fetch_of_a_former_member_does_not_skip_an_added_partition() {
    if is_apache_kafka() {
        return;
    }
    let (mut server, mut client) = with_added_partition();
    let topic = crate::consumer_groups::topic_id(&mut client, "t");
    // The restart raises the partition's leader epoch.
    server.kill_and_restart();
    let mut former = Member { partition: 1, ..Member::outside(server.connect(), "first", topic) };
    assert_eq!(former.fetch_and(10, &[]), Err(ErrorCode::NotLeaderOrFollower));
    assert_eq!(reader_of_added_partition(&server).wait_for_some(10), [(0, 2, 1)]);
}

#[test]
fn resetting_another_partition_does_not_skip_an_added_one() {
    let (server, mut client) = with_added_partition();
    assert_eq!(alter_start_offset(&mut client, 0), ErrorCode::None);
    assert_eq!(reader_of_added_partition(&server).wait_for_some(10), [(0, 2, 1)]);
}

#[test]
fn the_reset_policy_applies_again_after_the_offsets_of_a_topic_are_deleted() {
    let (server, mut client) = with_added_partition();
    assert_eq!(delete_offsets(&mut client), ErrorCode::None);
    let mut reader = reader_of_added_partition(&server);
    assert_eq!(reader.fetch(10), []);
    write_to(&mut client, 1, &batch(&[now_ms()]));
    assert_eq!(reader.wait_for_some(10), [(3, 3, 1)]);
}

#[test]
fn window_of_a_deleted_group_does_not_overwrite_the_state_of_its_successor() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = with_added_partition();
    // The delay keeps the window in memory after its last member has left.
    set(&mut client, &[("share.redelivery.delay.ms", "50000")]);
    let mut reader = reader_of_added_partition(&server);
    assert_eq!(reader.wait_for_some(10), [(0, 2, 1)]);
    assert_eq!(reader.fetch_and(10, &[(0, 1, ACCEPT), (2, 2, RELEASE)]), Ok(Vec::new()));
    leave(&mut reader);
    assert_eq!(delete(&mut client), ErrorCode::None);
    assert_eq!(alter_start_offset(&mut client, 0), ErrorCode::None);
    assert_eq!(reader_of_added_partition(&server).wait_for_some(10), [(0, 2, 1)]);
}

#[test]
fn partition_requested_before_the_broker_knew_it_stays_in_the_session() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = begin(&[]);
    let mut reader = reader_of_added_partition(&server);
    for _ in 0..2 {
        assert_eq!(reader.fetch_and(10, &[]), Err(ErrorCode::UnknownTopicOrPartition));
    }
    add_partition(&mut client);
    assert_eq!(reader.wait_for_some(10), [(0, 2, 1)]);
}
