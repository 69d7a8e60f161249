//! Restores and purges deleted topics with the CLI.

use std::process::Output;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::cli;
use crate::fixture::{Fixture, is_apache_kafka};

/// Runs `corelog` against the fixture's broker with `input` on standard input.
pub(crate) fn corelog(fixture: &Fixture, arguments: &[&str], input: &str) -> Output {
    cli::output(&mut cli::command(&fixture.plan, arguments), input)
}

fn error_of(fixture: &Fixture, arguments: &[&str]) -> String {
    cli::result(&mut cli::command(&fixture.plan, arguments), "").unwrap_err()
}

fn produce(fixture: &Fixture, topic: &str, lines: &str) {
    assert!(corelog(fixture, &["produce", topic], lines).status.success());
}

fn values(fixture: &Fixture, topic: &str) -> String {
    cli::run(&fixture.plan, &["consume", topic, "--exit", "--quiet"])
}

fn deleted(fixture: &Fixture) -> Vec<Value> {
    let lines = cli::run(&fixture.plan, &["topic", "list", "--deleted", "--json"]);
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Waits until no partition has a directory.
fn await_no_files(fixture: &Fixture) {
    let deadline = Instant::now() + Duration::from_secs(60);
    let topics = || std::fs::read_dir(fixture.plan.dir.join("topics")).unwrap();
    while topics().any(|topic| topic.unwrap().path().join("0").exists()) {
        assert!(Instant::now() < deadline, "the files remain:\n{}", fixture.log());
        thread::sleep(Duration::from_millis(100));
    }
}

/// A line that is large enough to make the broker create the partition's files at once.
fn large_line() -> String {
    "x".repeat(200_000) + "\n"
}

#[test]
fn deleted_topic_is_restored_after_a_kill_and_beside_its_successor() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::start("restore");
    fixture.topic("t", &[("retention.bytes", "123456789")]);
    produce(&fixture, "t", "old\n");
    let printed = cli::run(&fixture.plan, &["topic", "delete", "t"]);
    assert!(printed.contains("corelog topic restore t"), "{printed}");
    assert_eq!(fixture.connect().fetch("t", 0, 0).unwrap().0, 3, "UNKNOWN_TOPIC_OR_PARTITION");
    fixture.topic("t", &[]);
    produce(&fixture, "t", "new\n");
    fixture.kill();
    fixture.launch();

    let id = deleted(&fixture)[0]["id"].as_str().unwrap().to_owned();
    assert!(error_of(&fixture, &["topic", "restore", "t"]).contains("--as"));
    cli::run(&fixture.plan, &["topic", "delete", "t"]);
    assert_eq!(deleted(&fixture).len(), 2);
    cli::run(&fixture.plan, &["topic", "restore", "t"]);
    let printed = cli::run(&fixture.plan, &["topic", "restore", "t", "--as", "first", "--json"]);
    assert_eq!(serde_json::from_str::<Value>(&printed).unwrap()["id"], id.as_str());
    produce(&fixture, "first", "more\n");
    assert_eq!(values(&fixture, "first"), "old\nmore\n");
    assert_eq!(values(&fixture, "t"), "new\n");
    assert!(cli::run(&fixture.plan, &["topic", "describe", "first"]).contains("123456789"));
    assert!(deleted(&fixture).is_empty());
    fixture.finish();
}

#[test]
fn purged_topic_loses_its_files_and_cannot_be_restored() {
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start("purge");
    fixture.topic("t", &[]);
    produce(&fixture, "t", &large_line());
    cli::run(&fixture.plan, &["topic", "delete", "t"]);
    cli::run(&fixture.plan, &["topic", "purge", "t"]);
    await_no_files(&fixture);
    assert!(error_of(&fixture, &["topic", "restore", "t"]).contains("No such deleted topic"));
    fixture.finish();
}

#[test]
fn deleted_topic_expires() {
    if is_apache_kafka() {
        return;
    }
    let fixture =
        Fixture::start_with("expiry", "[defaults]\n\"delete.topic.retention.ms\" = 500\n");
    fixture.topic("t", &[]);
    produce(&fixture, "t", &large_line());
    cli::run(&fixture.plan, &["topic", "delete", "t"]);
    fixture.await_log("purged a deleted topic");
    await_no_files(&fixture);
    assert!(deleted(&fixture).is_empty());
    fixture.finish();
}
