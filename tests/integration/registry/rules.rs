//! Start-up, and behavior that the recordings do not cover.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use serde_json::{Value, json};

use super::http::Registry;
use super::{avro, corelog, read_topic, seed_topic, start};
use crate::fixture::{Fixture, is_apache_kafka};
use crate::wait::eventually;

#[test]
fn default_registry_avoids_a_used_port_and_stays_idle_until_a_write() {
    if is_apache_kafka() {
        return;
    }
    // If this fails, another process holds the port, which serves equally well.
    let occupant = TcpListener::bind("127.0.0.1:8081");
    let (fixture, registry) = start("registry-idle", "");
    if occupant.is_ok() {
        assert_ne!(registry.port, 8081);
    }
    assert_eq!(registry.get("/"), json!({}));
    assert_eq!(fixture.plan.metric("corelog_connections_accepted_total").unwrap(), 0.0);
    assert_eq!(registry.get("/subjects"), json!([]));
    assert_eq!(registry.code("POST /subjects/a/versions", &json!({ "schema": "{" })), 42201);
    assert!(!corelog(&fixture.plan, &["topic", "list"], "").contains("_schemas"));
    assert_eq!(registry.register("a", &avro(&[])), 1);
    assert!(corelog(&fixture.plan, &["topic", "list"], "").contains("_schemas"));

    let mut second = Fixture::prepare("registry-flag", "");
    second.plan.arguments.extend(["--registry".to_owned(), format!("127.0.0.1:{}", registry.port)]);
    let output = second.plan.command().unwrap().output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("schema registry: cannot listen on"));
    *second.plan.arguments.last_mut().unwrap() = "off".to_owned();
    second.launch();
    assert!(!second.log().contains("schema registry"));
    second.finish();
    fixture.finish();
}

#[test]
fn transitive_levels_contexts_and_metadata() {
    if is_apache_kafka() {
        return;
    }
    // The registry must reach its own broker even if the advertised address is unreachable.
    let (fixture, registry) = start("registry-rules", "advertise = \"127.0.0.1:1\"\n");
    registry.register("t", &avro(&["a"]));
    registry.register("t", &avro(&[]));
    let retyped = json!({ "schema": avro(&["a"])["schema"].as_str().unwrap().replace("\"int\"", "\"string\"").replace(":0", ":\"\"") });
    let check = || registry.ok("POST /compatibility/subjects/t/versions?verbose=true", &retyped);
    assert_eq!(check(), json!({ "is_compatible": true, "messages": [] }));
    registry.ok("PUT /config/t", &json!({ "compatibility": "BACKWARD_TRANSITIVE" }));
    let message = check()["messages"][0].as_str().unwrap().to_owned();
    assert!(message.contains("/Order/a") && message.contains("version 1"), "{message}");
    assert_eq!(registry.code("POST /subjects/t/versions", &retyped), 40901);
    registry.delete("/subjects/t/versions/1");
    assert_eq!(registry.ok("POST /subjects/:.:t/versions", &retyped)["version"], 3);
    assert_eq!(registry.code("POST /subjects/a%0Ab/versions", &retyped), 42208);

    registry.ok("PUT /contexts/.team/config", &json!({ "compatibility": "NONE" }));
    for (schema, id) in [("\"int\"", 1), ("\"string\"", 2)] {
        assert_eq!(
            registry.ok("POST /contexts/team/subjects/x/versions", &json!({ "schema": schema }))["id"],
            id
        );
    }
    assert_eq!(registry.get("/contexts/.team/schemas/ids/2")["schema"], "\"string\"");
    assert_eq!(registry.get("/schemas/ids/2?subject=x")["subject"], ":.team:x");
    assert_eq!(registry.get("/schemas/ids/2")["subject"], "t");
    assert_eq!(registry.get("/config")["compatibilityLevel"], "BACKWARD");

    registry.ok("PUT /mode/t", &json!({ "mode": "READWRITE" }));
    registry.ok("PUT /mode", &json!({ "mode": "READONLY_OVERRIDE" }));
    assert_eq!(registry.code("DELETE /subjects/t", &Value::Null), 42205);
    registry.delete("/mode");

    let mut described = avro(&[]);
    described["metadata"] = json!({ "properties": { "owner": "billing" } });
    let id = registry.register("described", &described);
    assert_ne!(id, registry.register("plain", &avro(&[])));
    let next = registry.register("described", &avro(&["b"]));
    assert_eq!(registry.get(&format!("/schemas/ids/{next}"))["metadata"], described["metadata"]);
    fixture.finish();
}

#[test]
fn lookups_by_metadata_guid_and_id() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("registry-lookups", "");
    for (field, major) in [("a", "1"), ("b", "1"), ("c", "2")] {
        let mut body = avro(&[field]);
        body["metadata"] = json!({ "properties": { "major": major, "team": "x" } });
        registry.register("s", &body);
    }
    let by_metadata = "/subjects/s/metadata?key=team&value=x&key=major&value=";
    assert_eq!(registry.get(&format!("{by_metadata}1"))["version"], 2);
    assert_eq!(registry.code(&format!("GET {by_metadata}3"), &Value::Null), 40403);

    let schema = registry.get("/schemas/ids/2?fetchMaxId=true&subject=s");
    assert_eq!((&schema["version"], &schema["maxId"]), (&json!(2), &json!(3)));
    let ids = registry.get(&format!("/schemas/guids/{}/ids", schema["guid"].as_str().unwrap()));
    assert_eq!(ids, json!([{ "context": ".", "id": 2 }]));
    assert_eq!(registry.register("t", &avro(&[])), 4);
    assert_eq!(registry.register("u", &avro(&[])), 4);
    assert_eq!(registry.get("/schemas/ids/4?subject=u")["subject"], "u");
    assert_eq!(registry.get("/schemas/ids/3?subject=u")["subject"], "s");
    assert_eq!(registry.code("POST /contexts/.:a/subjects/b/versions", &avro(&[])), 42208);
    fixture.finish();
}

#[test]
fn stalled_uploads_and_large_metadata_cannot_exhaust_memory() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("registry-memory", "");
    let mut body = avro(&[]);
    body["metadata"] = json!({ "tags": vec![json!({ "": 0 }); 5000] });
    assert_eq!(registry.code("POST /subjects/a/versions", &body), 42209);
    body["metadata"] = json!({ "properties": { "text": "\\\",[{".repeat(5000) } });
    assert_eq!(registry.register("a", &body), 1);

    // The interim response shows that the server has reserved memory for the body.
    let stall = |_| {
        let mut stream = TcpStream::connect(("127.0.0.1", registry.port)).unwrap();
        let head = "POST / HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 2097152\r\n\r\n";
        stream.write_all(head.as_bytes()).unwrap();
        stream.read_exact(&mut [0; b"HTTP/1.1 100 Continue\r\n\r\n".len()]).unwrap();
        stream
    };
    // These take all the memory that one address may use.
    let mut stalled: Vec<_> = (0..8).map(stall).collect();
    assert_eq!(registry.register("b", &avro(&[])), 2);
    stalled[0].set_nonblocking(true).unwrap();
    assert!(stalled[0].read(&mut [0]).is_err(), "the registration waited for a stalled upload");
    fixture.finish();
}

#[test]
fn id_of_a_removed_schema_is_not_reused_after_compaction() {
    if is_apache_kafka() {
        return;
    }
    let (mut fixture, registry) = start("registry-compacted", "");
    registry.register("a", &avro(&["a"]));
    assert_eq!(registry.register("b", &avro(&["b"])), 2);
    registry.delete("/subjects/b");
    registry.delete("/subjects/b?permanent=true");
    let all = read_topic(&fixture.plan, "read_committed");
    let is_last =
        |(at, it): &(usize, &Value)| all[at + 1..].iter().all(|later| later["key"] != it["key"]);
    let compacted = all.iter().enumerate().filter(is_last).map(|(_, it)| it.clone());
    let compacted: Vec<_> = compacted.filter(|it| !it["value"].is_null()).collect();

    corelog(&fixture.plan, &["topic", "delete", "_schemas"], "");
    eventually("the registry to notice the deletion", || registry.get("/subjects") == json!([]));
    seed_topic(&fixture.plan, &compacted);
    assert_eq!(registry.get("/subjects?deleted=true"), json!(["a"]));
    fixture.kill();
    fixture.launch();
    assert_eq!(Registry::from_log(&fixture.plan.log).register("c", &avro(&["c"])), 3);
    fixture.finish();
}

#[test]
fn topic_with_retention_is_not_written() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("registry-retention", "");
    fixture.topic("_schemas", &[("cleanup.policy", "delete")]);
    assert_eq!(registry.code("POST /subjects/a/versions", &avro(&[])), 50001);
    fixture.await_log("cleanup.policy=compact");
    fixture.finish();
}
