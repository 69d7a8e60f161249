//! Regular expressions are resolved off the shard, and costly subscriptions are rejected.

use std::time::{Duration, Instant};

use super::*;

fn join<'a>(member_id: &'a str, regex: &'a str) -> ConsumerGroupHeartbeatRequest<'a> {
    ConsumerGroupHeartbeatRequest {
        group_id: "g",
        member_id,
        rebalance_timeout_ms: 60_000,
        subscribed_topic_regex: Some(regex),
        topic_partitions: Some(Vec::new()),
        ..ConsumerGroupHeartbeatRequest::default()
    }
}

#[test]
fn regex_subscription_survives_a_kill_and_finds_new_topics() {
    let mut server = Server::start(&["--shards", "2"]);
    let mut client = server.connect();
    assert_eq!(client.create("t1", 1, &[]), ErrorCode::None);
    find(&mut client, "g");
    let joined = send_heartbeat(&mut client, 1, &join("a", "t.*"));
    assert_eq!(joined.assignment, Some(BTreeSet::from([0])));
    server.kill_and_restart();
    let mut client = server.connect();
    assert_eq!(client.create("t2", 2, &[]), ErrorCode::None);
    let request = ConsumerGroupHeartbeatRequest {
        group_id: "g",
        member_id: "a",
        member_epoch: joined.epoch,
        ..ConsumerGroupHeartbeatRequest::default()
    };
    // The first change of the assignment adds the new topic, and revokes nothing.
    let deadline = Instant::now() + Duration::from_secs(30);
    let changed = loop {
        let reply = send_heartbeat(&mut client, 1, &request);
        if reply.assignment.is_some() {
            break reply;
        }
        assert_eq!((reply.code, reply.epoch), (ErrorCode::None, joined.epoch));
        assert!(Instant::now() < deadline, "the new topic is not assigned");
    };
    assert_eq!((changed.epoch, changed.assignment), (joined.epoch + 1, Some([0, 1].into())));
}

#[test]
fn s18_subscriptions_over_the_cost_limit_are_rejected() {
    if crate::fixture::is_apache_kafka() {
        return;
    }
    let server = Server::start_with(&[], "[limits]\ngroup-subscription-cost-max = 2500");
    let mut client = server.connect();
    find(&mut client, "g");
    let mut join = |id, regex| send_heartbeat(&mut client, 1, &join(id, regex)).code;
    assert_eq!([join("a", "a.*"), join("b", "b.*")], [ErrorCode::None; 2]);
    assert_eq!(join("c", "c.*"), ErrorCode::GroupMaxSizeReached);
    assert_eq!(join("c", "a.*"), ErrorCode::None);
    assert_eq!(server.limit("reached_total", "group-subscription-cost-max"), 1);
}

#[test]
fn s18_classic_member_with_too_many_or_too_long_protocols_is_rejected() {
    if crate::fixture::is_apache_kafka() {
        return;
    }
    let server = Server::start(&[]);
    let mut client = server.connect();
    let long = "p".repeat(256);
    for (count, name) in [(17, "range"), (1, long.as_str())] {
        let request = JoinGroupRequest {
            group_id: "g",
            session_timeout_ms: 10_000,
            protocol_type: "consumer",
            protocols: vec![JoinGroupRequestProtocol { name, metadata: &[] }; count],
            ..JoinGroupRequest::default()
        };
        let response = client.call(Api::JoinGroup, 5, &request);
        assert_eq!(response.read::<JoinGroupResponse<'_>>().error_code, ErrorCode::InvalidRequest);
    }
}
