//! Share sessions that span several partitions, and acknowledgements for partitions outside the
//! session.

use std::collections::BTreeSet;

use protocol::kafka::share_fetch::ShareForgottenTopic;

use super::*;

#[test]
fn backlog_on_one_shard_does_not_starve_another() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "2"]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 2, &[]), ErrorCode::None);
    set(&mut client, &[("share.auto.offset.reset", "earliest")]);
    let mut wire = tests::wire::Wire::connect(server.plan.kafka).unwrap();
    for turn in 0..10 {
        assert_eq!(wire.produce("t", turn % 2, &batch(&[now_ms()])).unwrap().0, 0);
    }
    let topic_id = join(&mut client, "g", "one");
    let mut served = BTreeSet::new();
    for share_session_epoch in 0..2 {
        let partitions = [0, 1]
            .map(|partition_index| ShareFetchPartition { partition_index, ..Default::default() });
        let request = ShareFetchRequest {
            group_id: Some("g"),
            member_id: Some("one"),
            share_session_epoch,
            max_records: 1,
            topics: vec![ShareFetchTopic { topic_id, partitions: partitions.into() }],
            ..ShareFetchRequest::default()
        };
        let response = client.call(Api::ShareFetch, 2, &request);
        let decoded = response.read::<ShareFetchResponse<'_>>();
        let got =
            decoded.responses[0].partitions.iter().filter(|it| !it.acquired_records.is_empty());
        served.extend(got.map(|it| it.partition_index));
    }
    assert_eq!(served, [0, 1].into());
}

#[test]
fn invalid_acknowledgements_fail_and_leave_no_state() {
    if is_apache_kafka() {
        return;
    }
    let (server, _client) = begin(&[]);
    let mut one = Member::join(&server, "one");
    let mut request =
        ShareFetchRequest { group_id: Some("g"), member_id: Some("one"), ..Default::default() };
    one.client.call(Api::ShareFetch, 2, &request);
    assert!(one.acknowledge_as(1, &[(5, 5, ACCEPT)]).is_error());
    assert_eq!(server.plan.metric("corelog_share_partitions").unwrap(), 0.0);

    let acknowledgement_batches = batches(&[(0, 0, ACCEPT)]);
    let partitions = vec![ShareFetchPartition {
        partition_index: 7,
        acknowledgement_batches,
        ..Default::default()
    }];
    request.topics = vec![ShareFetchTopic { topic_id: one.topic, partitions }];
    request.share_session_epoch = 2;
    let response = one.client.call(Api::ShareFetch, 2, &request);
    let decoded = &response.read::<ShareFetchResponse<'_>>().responses[0].partitions[0];
    assert_eq!(decoded.acknowledge_error_code, ErrorCode::UnknownTopicOrPartition);
}

/// The Java consumer sends this request when a partition is revoked.
#[test]
fn partition_forgotten_with_its_last_acknowledgements_leaves_the_session() {
    let (server, mut client) = begin(&[]);
    let mut one = Member::join(&server, "one");
    produce(&mut client, 1);
    assert_eq!(one.wait_for_some(10), [(0, 0, 1)]);
    produce(&mut client, 1);
    let acknowledgement_batches = batches(&[(0, 0, ACCEPT)]);
    let partitions = vec![ShareFetchPartition { acknowledgement_batches, ..Default::default() }];
    let request = ShareFetchRequest {
        group_id: Some("g"),
        member_id: Some("one"),
        share_session_epoch: one.epoch,
        max_records: 10,
        topics: vec![ShareFetchTopic { topic_id: one.topic, partitions }],
        forgotten_topics_data: vec![ShareForgottenTopic {
            topic_id: one.topic,
            partitions: vec![0],
        }],
        ..Default::default()
    };
    let pending = one.client.send(Api::ShareFetch, 2, &request);
    assert_eq!(one.receive_fetch(pending), Ok(Vec::new()));
    // Closing the session would release record 0 if it had not been accepted.
    assert_eq!(one.acknowledge_as(-1, &[]), ErrorCode::None);
    assert_eq!(Member::join(&server, "two").wait_for_some(10), [(1, 1, 1)]);
}

#[test]
fn unknown_partitions_are_reported_once_each_and_are_limited() {
    if is_apache_kafka() {
        return;
    }
    let (_server, mut client) = begin(&[]);
    let mut fetch = |share_session_epoch, indexes: std::ops::Range<i32>| {
        let partition =
            |partition_index| ShareFetchPartition { partition_index, ..Default::default() };
        let partitions = indexes.map(partition).collect();
        let request = ShareFetchRequest {
            group_id: Some("g"),
            member_id: Some("one"),
            share_session_epoch,
            topics: vec![ShareFetchTopic { topic_id: TopicId::new([7; 16]), partitions }],
            ..Default::default()
        };
        let response = client.call(Api::ShareFetch, 2, &request);
        let body = response.read::<ShareFetchResponse<'_>>();
        let partitions = body.responses.iter().flat_map(|it| &it.partitions);
        assert!(partitions.clone().all(|it| it.current_leader.leader_id == -1));
        (
            body.error_code,
            partitions.filter(|it| it.error_code == ErrorCode::UnknownTopicId).count(),
        )
    };
    assert_eq!(fetch(0, 0..600), (ErrorCode::None, 600));
    assert_eq!(fetch(1, 500..1_000), (ErrorCode::None, 1_000));
    assert_eq!(fetch(2, 1_000..1_001), (ErrorCode::None, 1_001));
    assert_eq!(fetch(3, 0..0), (ErrorCode::None, 1_000));
    assert_eq!(fetch(0, 1_000..1_001), (ErrorCode::None, 1));
}

#[test]
fn sessions_of_missing_groups_keep_no_share_partition_and_end_with_their_connection() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = begin(&[]);
    let topic_id = join(&mut client, "g", "one");
    // The two pairs differ only in where the group ID ends.
    for (group, member) in [("a b", "c"), ("a", "b c")] {
        let request = ShareFetchRequest {
            group_id: Some(group),
            member_id: Some(member),
            max_records: 1,
            topics: vec![ShareFetchTopic {
                topic_id,
                partitions: vec![ShareFetchPartition::default()],
            }],
            ..Default::default()
        };
        let response = client.call(Api::ShareFetch, 2, &request);
        assert_eq!(read(&response.read()), Err(ErrorCode::NotLeaderOrFollower));
    }
    let metric = |name| server.plan.metric(name).unwrap();
    assert_eq!(["corelog_share_sessions", "corelog_share_partitions"].map(metric), [2.0, 0.0]);
    drop(client);
    crate::wait::until("both sessions are closed", || metric("corelog_share_sessions") == 0.0);
}

#[test]
fn client_on_another_host_cannot_release_the_records_of_a_member() {
    if is_apache_kafka() {
        return;
    }
    let config = "authorization = \"acl\"\nallow-everyone-if-no-acl-found = true\n";
    let server = Server::start_either(&[], config, "");
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    set(&mut client, &[("share.auto.offset.reset", "earliest")]);
    produce(&mut client, 1);
    let mut one = Member::join(&server, "one");
    assert_eq!(one.wait_for_some(10), [(0, 0, 1)]);
    let other_host = Client::connect_from([127, 0, 0, 2].into(), server.plan.kafka);
    let mut other = Member::outside(other_host, "one", one.topic);
    assert_eq!(other.fetch(10), []);
    assert_eq!(other.acknowledge_as(-1, &[]), ErrorCode::None);
    assert_eq!(one.acknowledge(&[(0, 0, ACCEPT)]), ErrorCode::None);
}
