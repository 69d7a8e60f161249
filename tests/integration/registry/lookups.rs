//! Lookups by another form of a schema or in another context, and query parameters.

use serde_json::{Value, json};

use super::{NONE, avro, corelog, start};
use crate::fixture::is_apache_kafka;

/// An array of the record that is registered as `order`.
pub(super) fn orders() -> Value {
    let reference = json!({ "name": "Order", "subject": "order", "version": 1 });
    json!({ "schema": r#"{"type":"array","items":"Order"}"#, "references": [reference] })
}

#[test]
fn schemas_are_found_and_returned_in_the_forms_that_serializers_use() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("registry-forms", "");
    let inline = |field| {
        let order = avro(&[field])["schema"].as_str().unwrap().to_owned();
        json!({ "schema": format!(r#"{{"type":"array","items":{order}}}"#) })
    };
    registry.register("order", &avro(&["a"]));
    let added = registry.ok("POST /subjects/s/versions?format=resolved", &orders());
    assert_eq!(added["schema"], registry.ok("POST /subjects/t/versions", &inline("a"))["schema"]);
    assert_eq!(added["schema"], registry.get("/schemas/ids/2?format=resolved")["schema"]);
    assert_eq!(registry.ok("POST /subjects/s", &inline("a"))["id"], 2);
    assert_eq!(registry.register("s", &inline("a")), 2);
    assert_eq!(registry.code("POST /subjects/s", &inline("b")), 40403);

    // The stored text has the syntax line, as if an earlier release had normalized it.
    let proto = |text: &Value| json!({ "schemaType": "PROTOBUF", "schema": text });
    let text = proto(&json!("syntax = 'proto2'; message M {}"));
    let added = registry.ok("POST /subjects/p/versions?format=serialized", &text);
    assert!(!added["schema"].as_str().unwrap().contains("message"));
    let found =
        registry.ok("POST /subjects/p?normalize=true&format=serialized", &proto(&added["schema"]));
    assert_eq!((&found["id"], &found["schema"]), (&added["id"], &added["schema"]));
    fixture.finish();
}

#[test]
fn an_unqualified_subject_is_found_in_another_context_with_its_own_references() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("registry-fallback", "");
    registry.register("order", &avro(&["wrong"]));
    registry.register(":.old:order", &avro(&["right"]));
    registry.register(":.old:t-value", &orders());
    assert_eq!(registry.get("/subjects/t-value/versions/latest")["subject"], ":.old:t-value");
    assert_eq!(registry.ok("POST /subjects/t-value", &orders())["subject"], ":.old:t-value");
    assert_eq!(registry.code("POST /subjects/order", &avro(&["right"])), 40403);
    assert_eq!(registry.get("/subjects/order/versions/1")["subject"], "order");
    assert_eq!(registry.code("GET /subjects/:.new:order/versions/1", NONE), 40401);
    assert_eq!(registry.code("DELETE /subjects/t-value", NONE), 40401);

    let (url, record) = (format!("--registry=127.0.0.1:{}", registry.port), "[{\"right\":7}]\n");
    let refused =
        crate::cli::command(&fixture.plan, &["produce", "t", "--schema", &url]).output().unwrap();
    assert!(!refused.status.success(), "{refused:?}");
    corelog(&fixture.plan, &["produce", "t", "--schema=:.old:t-value:1", &url], record);
    assert_eq!(corelog(&fixture.plan, &["consume", "t", "--exit", &url], ""), record);

    // The record has id 2, which is also the next id of the default context.
    assert_eq!(registry.register("t-value", &json!({ "schema": "\"bytes\"" })), 3);
    assert_eq!(corelog(&fixture.plan, &["consume", "t", "--exit", &url], ""), record);
    fixture.finish();
}

#[test]
fn query_parameters_take_effect_or_are_rejected() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("registry-parameters", "");
    for subject in ["order", ":.eu:order", ":.us:order"] {
        registry.register(subject, &avro(&[]));
        registry.ok(&format!("PUT /mode/{subject}"), &json!({ "mode": "READWRITE" }));
    }
    assert_eq!(registry.get("/contexts?contextPrefix=.e"), json!([".eu"]));
    registry.delete("/mode/:.eu:?recursive=true");
    let modes =
        ["", ":.eu:", ":.us:"].map(|it| registry.code(&format!("GET /mode/{it}order"), NONE));
    assert_eq!(modes, [200, 40409, 200]);

    registry.register("s", &orders());
    registry.delete("/subjects/s");
    registry.register("s", &avro(&[]));
    assert_eq!(registry.get("/subjects/s/versions?deletedAsNegative=true"), json!([-1, 2]));
    assert_eq!(registry.get("/subjects/order/versions/1/referencedby"), json!([]));
    assert_eq!(registry.get("/subjects/order/versions/1/referencedby?deleted=true"), json!([2]));
    registry.delete("/subjects/order");
    assert_eq!(registry.code("DELETE /subjects/order?permanent=true", NONE), 42206);
    assert_eq!(registry.code("PUT /mode/order", &json!({ "mode": "IMPORT" })), 42206);

    for path in ["?ruleType=CEL", "/ids/1?findTags=PII", "/ids/1?format=short"] {
        assert_eq!(registry.code(&format!("GET /schemas{path}"), NONE), 400, "{path}");
    }
    assert_eq!(registry.code("GET /schemas?aliases=false&ruleType=", NONE), 200);
    fixture.finish();
}
