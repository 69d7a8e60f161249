//! Share sessions that span several partitions, and acknowledgements for partitions outside the
//! session.

use std::collections::BTreeSet;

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
