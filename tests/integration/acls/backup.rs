//! Who may take a metadata backup.

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::inspect::{InspectRequest, InspectResponse};
use tests::paths;

use super::{ADMIN, READER, WRITER, add, connect, number, start};
use crate::fixture::{is_apache_kafka, port_rng};
use crate::wire::{Client, Server};

#[test]
fn backup_needs_both_alter_and_cluster_action() {
    if is_apache_kafka() {
        return;
    }
    let server = start();
    let allow = |host, operation| {
        (number::ALLOW, host, operation, number::CLUSTER, "kafka-cluster", number::LITERAL)
    };
    let rules = [
        allow(READER, number::DESCRIBE),
        allow(READER, number::CLUSTER_ACTION),
        allow(WRITER, number::ALTER),
    ];
    add(&server, &rules);
    let backup = |from| {
        let parameters = r#"{"version_only":false}"#.as_bytes();
        let request = InspectRequest { query: "backup", parameters };
        let response = connect(&server, from).call(Api::Inspect, 0, &request);
        let response = response.read::<InspectResponse<'_>>();
        (response.error_code, response.report.is_empty())
    };
    assert_eq!(backup(READER), (ErrorCode::ClusterAuthorizationFailed, true));
    assert_eq!(backup(WRITER), (ErrorCode::ClusterAuthorizationFailed, true));
    assert_eq!(backup(ADMIN), (ErrorCode::None, false));
}

#[test]
fn without_acls_only_the_built_in_listener_serves_a_backup() {
    if is_apache_kafka() {
        return;
    }
    let port = paths::free_port(&mut port_rng("backup-listener")).unwrap();
    let listener = format!(
        "[[listeners]]\nname = \"APPS\"\naddress = \"127.0.0.1:{port}\"\nprotocol = \"PLAINTEXT\"\n"
    );
    let server = Server::start_with(&["--shards", "1"], &listener);
    let backup = |port| {
        let request = InspectRequest { query: "backup", parameters: br#"{"version_only":false}"# };
        let response = Client::connect(port).call(Api::Inspect, 0, &request);
        let response = response.read::<InspectResponse<'_>>();
        (response.error_code, response.report.is_empty())
    };
    assert_eq!(backup(port), (ErrorCode::ClusterAuthorizationFailed, true));
    assert_eq!(backup(server.plan.kafka), (ErrorCode::None, false));
}
