//! The schema registry, through HTTP: inside brokers, and as its own process.

mod commands;
mod contracts;
mod failover;
mod http;
mod import;
mod isolation;
mod limits;
mod lookups;
mod parameters;
mod recorded;
mod rules;
mod security;
mod settings;
mod validation;

use std::time::Duration;

use serde_json::{Value, json};
use tests::broker::LaunchPlan;

use self::http::Registry;
use crate::cli;
use crate::fixture::Fixture;

const NONE: &Value = &Value::Null;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts `corelog dev` with its default registry and returns a client for it.
fn start(name: &str, config: &str) -> (Fixture, Registry) {
    let fixture = Fixture::start_with(name, config);
    let registry = Registry::from_log(&fixture.plan.log);
    (fixture, registry)
}

/// A request body with an Avro record that has these `int` fields, each with a default.
fn avro(fields: &[&str]) -> Value {
    let fields: Vec<_> =
        fields.iter().map(|it| json!({ "name": it, "type": "int", "default": 0 })).collect();
    json!({ "schema": json!({ "type": "record", "name": "Order", "fields": fields }).to_string() })
}

/// `body` with the fields of `more`.
fn with(mut body: Value, more: &Value) -> Value {
    body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    body
}

/// The record of version 1 of `subject`, for [`seed_topic`].
fn schema_record(subject: &str, id: i32, body: &Value) -> Value {
    let key = json!({ "keytype": "SCHEMA", "subject": subject, "version": 1, "magic": 1 });
    let value = with(json!({ "subject": subject, "version": 1, "id": id }), body);
    json!({ "key": key.to_string(), "value": value.to_string() })
}

fn json_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Runs `corelog` against the broker with `input` on stdin, and returns its stdout.
fn corelog(plan: &LaunchPlan, arguments: &[&str], input: &str) -> String {
    cli::stdout(&mut cli::command(plan, arguments), input)
}

/// The keys and values of `_schemas` at an isolation level.
fn read_topic(plan: &LaunchPlan, isolation: &str) -> Vec<Value> {
    let arguments =
        ["consume", "_schemas", "--exit", "--format", "json", "--isolation-level", isolation];
    let records = json_lines(&corelog(plan, &arguments, ""));
    records.iter().map(|it| json!({ "key": it["key"], "value": it["value"] })).collect()
}

/// Creates `_schemas` with these records, as another registry would.
fn seed_topic(plan: &LaunchPlan, records: &[Value]) {
    let created = tests::wire::Wire::connect(plan.kafka).unwrap().create_topic(
        "_schemas",
        1,
        &[("cleanup.policy", "compact")],
    );
    assert_eq!(created.unwrap(), 0);
    let lines: String = records.iter().map(|record| format!("{record}\n")).collect();
    corelog(plan, &["produce", "_schemas", "--format", "json"], &lines);
}
