//! Comparisons with recordings of Confluent Schema Registry 8.3.1.

use std::fs::{self, File};
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use tests::broker::{BrokerKind, LaunchPlan, signal};
use tests::paths;

use super::http::{MEDIA_TYPE, Registry};
use super::{json_lines, read_topic, seed_topic, start};
use crate::cli;
use crate::fixture::{Fixture, is_apache_kafka};

/// Requests to an empty registry, with their responses. `"*"` stands for any value.
const EXCHANGES: &str = include_str!("data/exchanges.jsonl");
/// The records that those requests left in `_schemas`.
const RECORDS: &str = include_str!("data/records.jsonl");
const PAIRS: &str = include_str!("../../../services/schemas/tests/data/pairs.jsonl");

fn matches(expected: &Value, actual: &Value) -> bool {
    match (expected, actual) {
        (Value::Object(expected), Value::Object(actual)) => {
            expected.len() == actual.len()
                && expected
                    .iter()
                    .all(|(key, it)| actual.get(key).is_some_and(|actual| matches(it, actual)))
        }
        (Value::Array(expected), Value::Array(actual)) => {
            expected.len() == actual.len()
                && expected.iter().zip(actual).all(|(a, b)| matches(a, b))
        }
        _ => expected == "*" || expected == actual,
    }
}

/// Replays the recorded requests, and compares the responses and the resulting records.
fn replay(registry: &Registry, broker: &LaunchPlan) {
    let mut differences = Vec::new();
    for (exchange, line) in json_lines(EXCHANGES).iter().zip(1..) {
        let text = |key: &str| exchange[key].as_str();
        let body = match &exchange["body"] {
            Value::Null => String::new(),
            Value::String(raw) => raw.clone(),
            body => body.to_string(),
        };
        let (method, path) = (text("method").unwrap(), text("path").unwrap());
        let response =
            registry.send(method, path, text("content_type").unwrap_or(MEDIA_TYPE), &body).unwrap();
        assert!(response.head.contains(MEDIA_TYPE), "line {line}: {}", response.head);
        if exchange["status"] != response.status || !matches(&exchange["response"], &response.body)
        {
            differences.push(format!("line {line}: {method} {path}: {}", response.body));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    let mut expected = json_lines(RECORDS);
    expected.retain(|record| !record["key"].as_str().unwrap().contains("NOOP"));
    // Confluent's registry reads uncommitted.
    assert_eq!(read_topic(broker, "read_uncommitted"), expected);
}

/// Everything that a registry stores, without timestamps.
fn dump(registry: &Registry) -> Value {
    let mut schemas = registry.get("/schemas?deleted=true");
    for schema in schemas.as_array_mut().unwrap() {
        schema["ts"].take();
    }
    json!([schemas, registry.get("/contexts"), registry.get("/mode/i")])
}

#[test]
fn responses_and_records_match_confluent_and_its_topic_can_be_taken_over() {
    if is_apache_kafka() {
        return;
    }
    let (mut ours, registry) = start("registry-replay", "");
    replay(&registry, &ours.plan);
    let expected = dump(&registry);
    assert_eq!(expected[0].as_array().unwrap().len(), 15);
    ours.kill();
    ours.launch();
    assert_eq!(dump(&Registry::from_log(&ours.plan.log)), expected);
    ours.finish();

    let (taken_over, registry) = start("registry-takeover", "");
    let mut records = json_lines(RECORDS);
    records.push(json!({ "key": "not JSON", "value": "{}" }));
    records.push(json!({ "key": r#"{"keytype":"ASSOC","magic":0}"#, "value": "{}" }));
    seed_topic(&taken_over.plan, &records);
    assert_eq!(dump(&registry), expected);
    assert_eq!(registry.register("next", &json!({ "schema": "\"bytes\"" })), 102);
    taken_over.await_log("skipping a malformed record");
    taken_over.finish();
}

#[test]
fn standalone_registry_matches_confluent_on_apache_kafka() {
    let mut kafka = Fixture::prepare("registry-kafka", "");
    kafka.plan.kind = BrokerKind::Kafka;
    kafka.plan.settings = "transaction.state.log.num.partitions=1\n".to_owned();
    kafka.launch();
    let log = kafka.dir.join("registry.log");
    let mut command = Command::new(paths::corelog().unwrap());
    command.args(["registry", "--listen", "127.0.0.1:0", "--bootstrap", &kafka.plan.bootstrap()]);
    command.stdout(Stdio::null()).stderr(File::create(&log).unwrap());
    let mut process = cli::KillOnDrop(command.spawn().unwrap());
    replay(&Registry::from_log(&log), &kafka.plan);
    signal(process.0.id(), "TERM").unwrap();
    assert!(process.0.wait().unwrap().success(), "{}", fs::read_to_string(&log).unwrap());
    kafka.kill();
    kafka.clean_up();
}

#[test]
fn schema_pairs_match_confluent_at_all_levels() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("registry-pairs", "");
    let pairs = json_lines(PAIRS);
    let body =
        |pair: &Value, side: &str| json!({ "schema": pair[side], "schemaType": pair["type"] });
    for pair in &pairs {
        registry.register(pair["name"].as_str().unwrap(), &body(pair, "old"));
    }
    let levels = [
        ("NONE", false, false),
        ("BACKWARD", true, false),
        ("BACKWARD_TRANSITIVE", true, false),
        ("FORWARD", false, true),
        ("FORWARD_TRANSITIVE", false, true),
        ("FULL", true, true),
        ("FULL_TRANSITIVE", true, true),
    ];
    for (level, backward, forward) in levels {
        registry.ok("PUT /config", &json!({ "compatibility": level }));
        for pair in &pairs {
            let name = pair["name"].as_str().unwrap();
            let expected =
                (!backward || pair["backward"] == true) && (!forward || pair["forward"] == true);
            let result = registry
                .ok(&format!("POST /compatibility/subjects/{name}/versions"), &body(pair, "new"));
            assert_eq!(result["is_compatible"], expected, "{name} at {level}");
            if level == "FULL_TRANSITIVE" {
                let code =
                    registry.code(&format!("POST /subjects/{name}/versions"), &body(pair, "new"));
                assert_eq!(code, if expected { 200 } else { 40901 }, "{name}");
            }
        }
    }
    fixture.finish();
}
