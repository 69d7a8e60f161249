//! Neither a fetch session nor a waiting fetch outlasts the permission to read.

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use tests::wire::Wire;

use super::{ADMIN, READER, TOPIC, add, connect, number, start};
use crate::fetch_sessions::Session;
use crate::fixture::now_ms;
use crate::wait::until;
use crate::wire::batch;

#[test]
fn an_acl_applies_to_the_idle_partitions_of_an_open_session() {
    let server = start();
    assert_eq!(connect(&server, ADMIN).create(TOPIC, 2, &[]), ErrorCode::None);
    let rule =
        |permission| (permission, READER, number::READ, number::TOPIC, TOPIC, number::LITERAL);
    add(&server, &[rule(number::ALLOW)]);
    let mut session = Session::new(connect(&server, READER), 12);
    session.fetch(&[((TOPIC, 0), 0), ((TOPIC, 1), 0)], &[]);
    until("the session is idle", || session.fetch(&[], &[]).partitions.is_empty());

    add(&server, &[rule(number::DENY)]);
    let mut is_denied = || {
        let partitions = session.fetch(&[], &[]).partitions;
        partitions.values().map(|it| it.error).eq([ErrorCode::TopicAuthorizationFailed; 2])
    };
    until("both partitions are denied", &mut is_denied);
    let mut wire = Wire::connect(server.plan.kafka).unwrap();
    assert_eq!(wire.produce(TOPIC, 0, &batch(&[now_ms()])).unwrap().0, 0);
    assert!(is_denied());
}

#[test]
fn a_waiting_fetch_gets_no_records_after_its_permission_is_revoked() {
    // Kafka authorizes a fetch only when it arrives.
    if crate::fixture::is_apache_kafka() {
        return;
    }
    // The epoch -1 fetches without a session, and 0 creates one.
    for session_epoch in [-1, 0] {
        let (server, names) = (start(), ["before", TOPIC, "after"]);
        let rule = |permission, topic| {
            (permission, READER, number::READ, number::TOPIC, topic, number::LITERAL)
        };
        for topic in names {
            assert_eq!(connect(&server, ADMIN).create(topic, 1, &[]), ErrorCode::None);
            add(&server, &[rule(number::ALLOW, topic)]);
        }
        let partitions = vec![FetchPartition { partition_max_bytes: 9_999, ..Default::default() }];
        let topics = names.map(|topic| FetchTopic {
            topic,
            partitions: partitions.clone(),
            ..Default::default()
        });
        // The fetch waits until each topic has one batch.
        let records = batch(&[now_ms()]);
        let request = FetchRequest {
            max_wait_ms: 20_000,
            min_bytes: i32::try_from(names.len() * records.len()).unwrap(),
            session_epoch,
            topics: topics.into(),
            ..Default::default()
        };
        let mut wire = Wire::connect(server.plan.kafka).unwrap();
        for topic in ["before", "after"] {
            assert_eq!(wire.produce(topic, 0, &records).unwrap().0, 0);
        }
        let mut reader = connect(&server, READER);
        let pending = reader.send(Api::Fetch, 12, &request);
        let fetches = || server.plan.metric("corelog_fetch_requests_total").unwrap();
        until("the fetch has arrived", || fetches() > 0.0);

        add(&server, &[rule(number::DENY, TOPIC)]);
        assert_eq!(wire.produce(TOPIC, 0, &records).unwrap().0, 0);
        let response = reader.receive(pending);
        let body = response.read::<FetchResponse<'_>>();
        for name in names {
            let partition =
                &body.responses.iter().find(|it| it.topic == name).unwrap().partitions[0];
            let found = (partition.error_code, partition.records.map_or(0, <[u8]>::len));
            match name {
                TOPIC => assert_eq!(found, (ErrorCode::TopicAuthorizationFailed, 0)),
                _ => assert_eq!(found, (ErrorCode::None, records.len()), "{name}"),
            }
        }
    }
}
