//! The ACLs that a metadata backup needs.

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::inspect::{InspectRequest, InspectResponse};

use super::{ADMIN, READER, WRITER, add, connect, number, start};
use crate::fixture::is_apache_kafka;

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
