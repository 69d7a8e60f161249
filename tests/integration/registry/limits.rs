//! Malformed, oversized and slow requests get an error and leave the broker running.

use std::io::{Read, Write};

use serde_json::{Value, json};
use tests::seeded::SeededRng;

use super::{avro, json_lines, start};
use crate::fixture::is_apache_kafka;
use crate::wait::eventually;

const PAIRS: &str = include_str!("../../../services/schemas/tests/data/pairs.jsonl");
const REGISTER: &str = "POST /subjects/a/versions";

#[test]
fn hostile_schemas_are_rejected() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("registry-hostile", "");
    let nested =
        |open: &str, inner: &str, close: &str| open.repeat(20_000) + inner + &close.repeat(20_000);
    let invalid = [
        ("AVRO", nested(r#"{"type":"array","items":"#, "\"int\"", "}")),
        ("AVRO", format!(r#"{{"type":"int","doc":"{}"}}"#, "x".repeat(1 << 20))),
        ("JSON", nested(r#"{"not":"#, "{}", "}")),
        ("JSON", r#"{"$ref":"http://127.0.0.1:1/remote.json"}"#.to_owned()),
        ("PROTOBUF", format!("syntax = \"proto3\"; {}", nested("message M {", "", "}"))),
    ];
    for (schema_type, schema) in invalid {
        let body = json!({ "schemaType": schema_type, "schema": schema });
        assert_eq!(registry.code(REGISTER, &body), 42201, "{}", &schema[..40]);
    }
    // Escaping makes the record larger than the schema.
    let quotes = json!({ "schemaType": "JSON", "schema": json!({ "title": "\"".repeat(300_000) }).to_string() });
    assert_eq!(registry.code(REGISTER, &quotes), 42209);
    let metadata = format!(r#"{{"schema":"\"int\"","metadata":{}}}"#, nested("[", "", "]"));
    assert_eq!(
        registry
            .send("POST", "/subjects/a/versions", "application/json", &metadata)
            .unwrap()
            .status,
        422
    );

    registry.ok("PUT /config", &json!({ "compatibility": "FULL" }));
    let (mut random, mut accepted) = (SeededRng::new(48), 0);
    for pair in json_lines(PAIRS).iter().step_by(3) {
        let subject = pair["name"].as_str().unwrap();
        registry.register(subject, &json!({ "schemaType": pair["type"], "schema": pair["old"] }));
        for _ in 0..10 {
            let mut text: Vec<char> = pair["new"].as_str().unwrap().chars().collect();
            let length = text.len() as u64;
            let (from, to) = (random.below(length) as usize, random.below(length) as usize);
            match random.below(3) {
                0 => text[to] = text[from],
                1 => drop(text.remove(to)),
                _ => drop(text.splice(to..to, text[from..].to_vec())),
            }
            let body = json!({ "schemaType": pair["type"], "schema": String::from_iter(text) });
            let code =
                registry.code(&format!("POST /compatibility/subjects/{subject}/versions"), &body);
            assert!(matches!(code, 200 | 42201), "{code}: {body}");
            accepted += usize::from(code == 200);
        }
    }
    assert!(accepted > 10, "only {accepted} mutations reached the compatibility check");
    fixture.finish();
}

#[test]
fn request_size_connections_and_idle_time_are_limited() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) =
        start("registry-limits", "[registry]\nconnections-max = 4\nidle-ms = 2000\n");
    let post = "POST /subjects/a/versions HTTP/1.1\r\nConnection: close\r\n";
    let status = |request: String| registry.raw(request.as_bytes()).unwrap().status;
    assert_eq!(status(format!("{post}Content-Length: 99999999999\r\n\r\n")), 413);
    let chunk = " ".repeat((2 << 20) + 1);
    assert_eq!(
        status(format!("{post}Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{chunk}", chunk.len())),
        413
    );
    assert_eq!(status(format!("{post}Padding: {}", "x".repeat(64 << 10))), 431);
    assert_eq!(
        status(format!("{post}Origin: http://example.com\r\nContent-Length: 2\r\n\r\n{{}}")),
        415
    );

    let stalled: Vec<_> = (0..4).map(|_| registry.connect().unwrap()).collect();
    assert!(registry.try_call("GET /", &Value::Null).is_err());
    for mut stream in stalled {
        drop(stream.write_all(b"GET / HTTP/1.1\r\n"));
        let read = stream.read(&mut [0]);
        assert!(
            read.as_ref()
                .map_or_else(|it| it.kind() == std::io::ErrorKind::ConnectionReset, |it| *it == 0),
            "{read:?}"
        );
    }
    eventually("a free connection", || registry.try_call("GET /", &Value::Null).is_ok());
    assert_eq!(registry.register("a", &avro(&[])), 1);
    assert!(
        registry
            .get("/metrics")
            .as_str()
            .unwrap()
            .contains("corelog_registry_connections_rejected_total")
    );
    fixture.await_log("connections-max");
    fixture.finish();
}
