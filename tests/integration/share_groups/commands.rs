//! `corelog consume --share`, and `corelog group` for share groups.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;

use super::extras::await_records;
use super::*;
use crate::cli;
use crate::consume_group::interrupt;

/// Runs a command to completion, asserts success and returns its stdout.
fn stdout_of(server: &Server, arguments: &[&str]) -> String {
    let output = cli::command(&server.plan, arguments).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && errors.is_empty(), "{arguments:?}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs `corelog consume --share` and returns the offsets it printed.
fn taken(server: &Server, more: &[&str]) -> Vec<i64> {
    let shape = ["consume", "t", "--share", "g", "--quiet", "--format", "%o\\n"];
    let lines = stdout_of(server, &[&shape[..], more].concat());
    lines.lines().map(|line| line.parse().unwrap()).collect()
}

fn described(server: &Server) -> serde_json::Value {
    serde_json::from_str(&stdout_of(server, &["group", "describe", "g", "--json"])).unwrap()
}

#[test]
fn share_group_is_consumed_described_and_reset_by_commands() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = begin(&[("errors.deadletterqueue.topic.name", "dlq.t")]);
    let allowed = [("errors.deadletterqueue.group.enable", "true")];
    assert_eq!(client.create("dlq.t", 1, &allowed), ErrorCode::None);
    produce(&mut client, 10);
    assert_eq!(taken(&server, &["--count", "3"]), [0, 1, 2]);
    assert_eq!(taken(&server, &["--count", "1", "--reject"]), [3]);
    assert_eq!(await_records(&mut client, "dlq.t", 1).len(), 1);

    // A member that acquires records without acknowledging them.
    let mut one = Member::join(&server, "one");
    one.strict_limit = true;
    assert_eq!(one.fetch(2), [(4, 5, 1)]);
    let description = described(&server);
    assert_eq!(
        (&description["state"], &description["protocol_type"]),
        (&"Stable".into(), &"share".into())
    );
    assert_eq!(description["members"].as_array().unwrap().len(), 1);
    assert_eq!(
        (&description["lag"], &description["in_flight"]),
        (&6.into(), &2.into()),
        "{description}"
    );
    let dead_letters = serde_json::json!({ "topic": "dlq.t", "records": 1 });
    assert_eq!(description["dead_letters"], dead_letters);
    let part = &description["partitions"][0];
    assert_eq!((&part["start"], &part["end"]), (&4.into(), &10.into()), "{part}");
    assert!((0..60).contains(&part["lag_seconds"].as_i64().unwrap()), "{part}");
    assert!((0..30).contains(&part["oldest_lock_seconds"].as_i64().unwrap()), "{part}");
    let text = stdout_of(&server, &["group", "describe", "g"]);
    assert!(text.starts_with("share group g  Stable  1 members  6 records left"), "{text}");
    assert!(text.contains("2 in flight") && text.contains("DLQ topic dlq.t: 1 "), "{text}");

    let reset = ["group", "reset", "g", "--topic", "t", "--to", "8"];
    let rejected = cli::command(&server.plan, &reset).output().unwrap();
    let errors = String::from_utf8_lossy(&rejected.stderr).into_owned();
    assert!(!rejected.status.success() && errors.contains("NON_EMPTY_GROUP"), "{errors}");
    offsets::leave(&mut one);
    stdout_of(&server, &reset);
    assert_eq!(taken(&server, &["--idle-timeout", "1s"]), [8, 9]);
    assert_eq!(described(&server)["lag"], 0);
    assert!(stdout_of(&server, &["group", "list"]).contains("share"));
    stdout_of(&server, &["group", "delete", "g"]);
    let gone = cli::command(&server.plan, &["group", "describe", "g"]).output().unwrap();
    assert!(!gone.status.success() && gone.stdout.is_empty());
}

#[test]
fn settings_of_a_group_are_changed_and_shown_by_commands() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&[]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    produce(&mut client, 2);
    let (reset, limit) = ("share.auto.offset.reset", "share.delivery.count.limit");
    let (earliest, twice) = (format!("{reset}=earliest"), format!("{limit}=2"));
    // Configs can be set before the group exists.
    stdout_of(&server, &["group", "alter", "g", "--set", &earliest, "--set", &twice]);
    assert_eq!(taken(&server, &["--count", "2"]), [0, 1]);
    assert_eq!(described(&server)["configs"], serde_json::json!({ reset: "earliest", limit: "2" }));

    let beyond = ["group", "alter", "g", "--reset", reset, "--set", &format!("{limit}=1000")];
    let rejected = cli::command(&server.plan, &beyond).output().unwrap();
    let errors = String::from_utf8_lossy(&rejected.stderr).into_owned();
    assert!(!rejected.status.success() && errors.contains(limit), "{errors}");
    stdout_of(&server, &["group", "alter", "g", "--reset", limit]);
    assert_eq!(described(&server)["configs"], serde_json::json!({ reset: "earliest" }));
    let text = stdout_of(&server, &["group", "describe", "g", "--all"]);
    let has = |row: [&str; 3]| text.lines().any(|line| line.split_whitespace().eq(row));
    assert!(has([reset, "earliest", "group"]) && has([limit, "5", "default"]), "{text}");
}

#[test]
fn commands_warn_about_unusable_dlq_topic() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = begin(&[]);
    let _one = Member::join(&server, "one");
    let allowed = [("errors.deadletterqueue.group.enable", "true")];
    for (topic, settings) in [("dlq.good", &allowed[..]), ("dlq.shut", &[]), ("t.dlq", &allowed)] {
        assert_eq!(client.create(topic, 1, settings), ErrorCode::None);
    }
    for (topic, hint) in [
        ("dlq.good", None),
        ("dlq.shut", Some("corelog topic alter dlq.shut")),
        ("dlq.none", Some("corelog topic create dlq.none")),
        ("t.dlq", Some("errors.deadletterqueue.topic.name.prefix")),
    ] {
        let setting = format!("errors.deadletterqueue.topic.name={topic}");
        for command in
            [&["group", "alter", "g", "--set", &setting][..], &["group", "describe", "g"]]
        {
            let text = stdout_of(&server, command);
            let is_right = hint.map_or(!text.contains("warning"), |hint| text.contains(hint));
            assert!(is_right, "{command:?}: {text}");
        }
    }
}

#[test]
fn unprinted_records_are_redelivered_after_interrupt() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = begin(&[]);
    // More data than fits in a pipe buffer, in several batches.
    for _ in 0..30 {
        write(&mut client, &large());
    }
    let shape = ["consume", "t", "--share", "g", "--quiet", "--format", "%o %v\\n"];
    let mut child = cli::command(&server.plan, &shape).stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    output.read_line(&mut line).unwrap();
    assert!(line.starts_with("0 "), "{line:.20}");
    interrupt(&mut child);
    let mut rest = String::new();
    output.read_to_string(&mut rest).unwrap();
    let whole = rest.lines().filter(|line| line.ends_with(&"v".repeat(10_000)));
    let offset = |line: &str| line.split(' ').next().unwrap().parse::<i64>().unwrap();
    let mut seen: BTreeSet<i64> = whole.map(offset).chain([0]).collect();
    assert!(seen.len() < 30, "stdout never blocked");
    seen.extend(taken(&server, &["--idle-timeout", "1s"]));
    assert!(seen.into_iter().eq(0..30), "records were skipped");
}

/// Builds a batch with one 10 kB record.
fn large() -> Vec<u8> {
    let mut batch = protocol::batch::builder::BatchBuilder::new(protocol::batch::Compression::None);
    batch.append(None, Some(&[b'v'; 10_000]), &[], now_ms()).unwrap();
    let mut bytes = Vec::new();
    batch.build(&mut bytes).unwrap();
    bytes
}

#[test]
fn new_share_group_starts_at_offset_flag() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&[]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    produce(&mut client, 5);
    assert_eq!(taken(&server, &["--offset", "earliest", "--count", "5"]), [0, 1, 2, 3, 4]);
    let rejected =
        cli::command(&server.plan, &["consume", "t", "--share", "g", "--offset", "3"]).output();
    let errors = String::from_utf8_lossy(&rejected.unwrap().stderr).into_owned();
    assert!(errors.contains("earliest or latest") && errors.lines().count() == 1, "{errors}");
}
