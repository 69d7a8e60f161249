//! The broker's log: clients cannot forge lines, and the log level does not drop audit lines.

use protocol::ErrorCode;

use crate::fixture::{Fixture, is_apache_kafka};
use crate::transactions::{Producer, TxnVersion};
use crate::wire::Client;

#[test]
fn a_transactional_id_cannot_forge_a_log_line() {
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start("forged-line");
    fixture.topic("t", &[]);
    let client = Client::connect(fixture.plan.kafka);
    let mut producer = Producer::over(client, "x\nFORGED", TxnVersion::V1, 1);
    // The transaction may time out before the record arrives.
    producer.send("x");
    fixture.await_log("FORGED");
    assert!(fixture.log().contains(r#""x\nFORGED""#), "{}", fixture.log());
    assert!(!fixture.log().contains("\nFORGED"), "{}", fixture.log());
    fixture.finish();
}

#[test]
fn audit_lines_are_written_at_every_log_level_unless_they_are_turned_off() {
    if is_apache_kafka() {
        return;
    }
    for (directives, is_written) in [("warn", true), ("info,audit=off", false)] {
        let config = "authorization = \"acl\"\nsuper-users = [\"User:ANONYMOUS\"]\n";
        let mut fixture = Fixture::prepare("audit-level", config);
        fixture.plan.environment.push(("CORELOG_LOG".into(), directives.into()));
        fixture.launch();
        assert_eq!(Client::connect(fixture.plan.kafka).create("t", 1, &[]), ErrorCode::None);
        let log = fixture.log();
        let is_audit = |line: &str| line.contains("audit") && line.contains("CreateTopics");
        assert_eq!(log.lines().any(is_audit), is_written, "{directives}: {log}");
        fixture.finish();
    }
}
