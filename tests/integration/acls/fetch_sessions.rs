//! A fetch session does not outlast the permission to read.

use protocol::ErrorCode;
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
