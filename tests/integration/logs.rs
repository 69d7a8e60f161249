//! The broker's log: clients cannot forge lines, and the log level does not drop audit lines.
//! Changes are logged as JSON, and a blocked standard error blocks no request.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use protocol::ErrorCode;
use serde_json::Value;
use tests::batch::{batch, record};
use tests::paths;

use crate::fixture::{Fixture, is_apache_kafka, now_ms};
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
    fixture.await_log(r#""x\nFORGED""#);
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

#[test]
fn json_lines_record_the_start_and_every_change_without_acls() {
    if is_apache_kafka() {
        return;
    }
    let config = "[defaults]\n\"log.retention.check.interval.ms\" = 100\n";
    let mut fixture = Fixture::prepare("json-log", config);
    fixture.plan.arguments.extend(["--log-format".into(), "json".into()]);
    fixture.launch();
    let mut wire = fixture.topic("t", &[("retention.ms", "1")]);
    let records = batch(&[record(0, b"k", b"x")], now_ms());
    assert_eq!(wire.produce("t", 0, &records).unwrap(), (0, 0));
    fixture.await_log("retention deleted records");
    let log = fixture.log();
    let lines: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let find = |message: &str| {
        let found = lines.iter().find(|line| line["message"] == message);
        found.ok_or_else(|| format!("no {message} in {log}")).unwrap()
    };
    let start = find("starting Corelog");
    assert_eq!(start["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(start["node_id"], 1);
    assert_eq!(find("topic created")["topic"], "t");
    assert!(lines.iter().any(|line| line["change"] == "retention.ms (unset) -> 1"), "{log}");
    assert_eq!(find("changed")["principal"], "User:ANONYMOUS");
    assert_eq!(find("retention deleted records")["log_start_offset"], 1);
    fixture.finish();
}

#[test]
fn a_blocked_standard_error_drops_lines_instead_of_blocking_requests() {
    if is_apache_kafka() {
        return;
    }
    let config = "authorization = \"acl\"\nsuper-users = [\"User:ANONYMOUS\"]\n";
    let fixture = Fixture::prepare("blocked-log", config);
    let mut command = fixture.plan.command().unwrap();
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut ready = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut ready).unwrap();
    assert!(ready.starts_with("ready"), "{ready}");
    let dropped = || {
        let page = fixture.plan.get("/metrics").unwrap();
        let series = "corelog_log_lines_dropped_total{reason=\"blocked\"} ";
        page.lines().find_map(|line| line.strip_prefix(series)?.parse::<f64>().ok()).unwrap()
    };
    assert_eq!(dropped(), 0.0);
    // Each ACL is logged with its long name, and nothing reads the pipe yet.
    for round in 0..5 {
        let mut add = Command::new(paths::corelog().unwrap());
        add.args(["acl", "add", "--operation", "read", "--group", &"g".repeat(1_000)]);
        for number in 0..1_000 {
            add.args(["--allow", &format!("User:{round}-{number}")]);
        }
        let added = add.args(["-b", &fixture.plan.bootstrap()]).output().unwrap();
        assert!(added.status.success(), "{}", String::from_utf8_lossy(&added.stderr));
    }
    assert!(dropped() > 0.0);
    fixture.topic("still-served", &[]);

    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains("log lines were dropped")));
    tests::broker::signal(child.id(), "TERM").unwrap();
    lines.for_each(drop);
    assert!(child.wait().unwrap().success());
    std::fs::remove_dir_all(&fixture.dir).unwrap();
}
