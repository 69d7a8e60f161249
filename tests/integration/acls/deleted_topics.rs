//! The ACLs that restoring and purging a deleted topic need.

use protocol::kafka::Api;
use protocol::kafka::delete_topics::{DeleteTopicState, DeleteTopicsRequest, DeleteTopicsResponse};
use protocol::kafka::purge_topic::{PurgeTopicRequest, PurgeTopicResponse};
use protocol::kafka::restore_topic::{RestoreTopicRequest, RestoreTopicResponse};
use protocol::{ErrorCode, TopicId};

use super::{ADMIN, UNPRIVILEGED, add, connect, number, start};
use crate::fetch_sessions::Session;
use crate::fixture::is_apache_kafka;
use crate::groups::member::delete_topic;
use crate::wire::Client;

pub(super) fn restore(client: &mut Client, name: &str, new_name: Option<&str>) -> ErrorCode {
    let request = RestoreTopicRequest { name, topic_id: TopicId::ZERO, new_name };
    client.call(Api::RestoreTopic, 0, &request).read::<RestoreTopicResponse<'_>>().error_code
}

pub(super) fn purge(client: &mut Client, name: &str) -> ErrorCode {
    let request = PurgeTopicRequest { name, topic_id: TopicId::ZERO };
    client.call(Api::PurgeTopic, 0, &request).read::<PurgeTopicResponse<'_>>().error_code
}

#[test]
fn restoring_under_another_name_needs_the_permissions_to_read_and_write() {
    // Kafka's codes for the operations.
    const CREATE: i8 = 5;
    const DELETE: i8 = 6;
    if is_apache_kafka() {
        return;
    }
    let server = start();
    let mut admin = connect(&server, ADMIN);
    assert_eq!(admin.create("secret", 1, &[]), ErrorCode::None);
    assert_eq!(delete_topic(&mut admin, "secret"), ErrorCode::None);
    let mut client = connect(&server, UNPRIVILEGED);
    for (operation, topic) in [(number::ALL, "own"), (DELETE, "secret"), (number::READ, "secret")] {
        let code = restore(&mut client, "secret", Some("own"));
        assert_eq!(code, ErrorCode::TopicAuthorizationFailed);
        add(
            &server,
            &[(number::ALLOW, UNPRIVILEGED, operation, number::TOPIC, topic, number::LITERAL)],
        );
    }
    add(&server, &[(number::ALLOW, UNPRIVILEGED, CREATE, number::TOPIC, "other", number::LITERAL)]);
    assert_eq!(restore(&mut client, "secret", Some("other")), ErrorCode::TopicAuthorizationFailed);
    assert_eq!(restore(&mut client, "secret", None), ErrorCode::TopicAuthorizationFailed);
    assert_eq!(restore(&mut client, "secret", Some("own")), ErrorCode::None);
}

/// The controller may have restored the topic meanwhile, and would delete it without any ACL check.
#[test]
fn deletion_of_an_unknown_id_reaches_the_controller_only_with_cluster_permission() {
    if is_apache_kafka() {
        return;
    }
    let server = start();
    // Only the controller rejects a duplicate, so the error code shows which node responded.
    let topics = vec![DeleteTopicState { name: None, topic_id: TopicId::new([9; 16]) }; 2];
    let request = DeleteTopicsRequest { topics, ..DeleteTopicsRequest::default() };
    for (user, code) in
        [(ADMIN, ErrorCode::InvalidRequest), (UNPRIVILEGED, ErrorCode::UnknownTopicId)]
    {
        let response = connect(&server, user).call(Api::DeleteTopics, 6, &request);
        assert_eq!(response.read::<DeleteTopicsResponse<'_>>().responses[0].error_code, code);
    }
}

#[test]
fn an_open_connection_gets_the_permissions_of_the_new_name() {
    if is_apache_kafka() {
        return;
    }
    let server = start();
    let mut admin = connect(&server, ADMIN);
    assert_eq!(admin.create("shared", 1, &[]), ErrorCode::None);
    add(
        &server,
        &[
            (number::ALLOW, UNPRIVILEGED, number::READ, number::TOPIC, "shared", number::LITERAL),
            (
                number::ALLOW,
                UNPRIVILEGED,
                number::DESCRIBE,
                number::TOPIC,
                "private",
                number::LITERAL,
            ),
        ],
    );
    let mut session = Session::new(connect(&server, UNPRIVILEGED), 12);
    let mut is_denied = |topic| {
        let partitions = session.fetch(&[((topic, 0), 0)], &[]).partitions;
        partitions.values().any(|it| it.error == ErrorCode::TopicAuthorizationFailed)
    };
    assert!(!is_denied("shared"));
    assert_eq!(delete_topic(&mut admin, "shared"), ErrorCode::None);
    assert_eq!(restore(&mut admin, "shared", Some("private")), ErrorCode::None);
    assert!(is_denied("private"));
}
