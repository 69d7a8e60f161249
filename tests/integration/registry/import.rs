//! `corelog schema import`.

use serde_json::{Value, json};

use super::commands::Shell;
use super::contracts::property;
use super::http::Registry;
use super::lookups::orders;
use super::{NONE, avro, json_lines, schema_record, seed_topic, start, with};
use crate::fixture::is_apache_kafka;

/// All versions and aliases, without their timestamps.
fn contents(registry: &Registry) -> Value {
    let mut all = registry.get("/schemas?deleted=true&aliases=true");
    all.as_array_mut().unwrap().iter_mut().for_each(|it| it["ts"] = Value::Null);
    all
}

#[test]
fn an_import_copies_everything_and_a_second_run_copies_the_changes() {
    if is_apache_kafka() {
        return;
    }
    let ((old, source), (fixture, target)) =
        (start("import-source", ""), start("import-target", ""));
    source.register("order", &with(avro(&["a"]), &property("owner", "sales")));
    source.register("order", &avro(&["b"]));
    source.register("a%2Flist", &orders());
    source.register(":.team:order", &avro(&["c"]));
    source.register(":.team:list", &orders());
    source.register("renamed", &avro(&["d"]));
    assert_eq!(source.register("removed", &avro(&["e"])), 5);
    for path in ["a%2Flist", "order/versions/1", "removed", "removed?permanent=true"] {
        source.delete(&format!("/subjects/{path}"));
    }
    let settings = [
        ("/config", json!({ "compatibility": "FULL", "normalize": true })),
        ("/config/order", json!({ "compatibility": "BACKWARD" })),
        ("/config/short", json!({ "alias": "order" })),
        ("/config/renamed", json!({ "alias": "order" })),
        ("/config/:.team:", json!({ "compatibilityGroup": "major" })),
        ("/mode/:.team:list", json!({ "mode": "READONLY" })),
    ];
    for (path, body) in &settings {
        source.ok(&format!("PUT {path}"), body);
    }
    let import = |flags: &str| {
        let command =
            format!("corelog schema import --from 127.0.0.1:{} --json {flags}", source.port);
        json_lines(&Shell::new(&fixture, &target).ok(&command, "")).pop().unwrap()["changes"]
            .clone()
    };
    let planned = import("--dry-run");
    assert_eq!(contents(&target), json!([]));
    assert_eq!(import(""), planned);
    assert_eq!(contents(&target), contents(&source));
    for (path, _) in &settings {
        assert_eq!(target.get(path), source.get(path), "{path}");
    }
    assert_eq!(target.get("/schemas/ids/1?fetchMaxId=true")["maxId"], 5);

    // An interrupted run leaves this mode.
    target.ok("PUT /mode/order?force=true", &json!({ "mode": "IMPORT" }));
    assert_eq!(import(""), 0);
    assert_eq!(target.code("GET /mode/order", NONE), 40409);
    source.register("order", &avro(&["f"]));
    source.delete("/config/order");
    source.delete("/mode/:.team:list");
    source.ok("PUT /mode", &json!({ "mode": "READONLY" }));
    assert_eq!(import(""), 4);
    assert_eq!(
        ["config/order", "mode/:.team:list"].map(|it| target.code(&format!("GET /{it}"), NONE)),
        [40408, 40409]
    );
    assert_eq!(contents(&target), contents(&source));
    assert_eq!(target.register("order", &avro(&["g"])), 7);
    old.finish();
    fixture.finish();
}

#[test]
fn an_import_names_what_it_cannot_copy_and_replaces_nothing() {
    if is_apache_kafka() {
        return;
    }
    let ((old, source), (fixture, target)) = (start("import-odd", ""), start("import-used", ""));
    let schema = |text: &str| json!({ "schema": text });
    let config = json!({
        "key": r#"{"keytype":"CONFIG","subject":"good","magic":0}"#,
        "value": r#"{"validateFields":true}"#,
    });
    seed_topic(
        &old.plan,
        &[
            schema_record("order", 1, &avro(&[])),
            schema_record("list", 2, &orders()),
            schema_record("own", 3, &schema("\"int\"")),
            schema_record("good", 4, &schema("\"long\"")),
            schema_record("spaced", 5, &schema(" \"bytes\"")),
            schema_record("broken", 9, &schema("{")),
            config,
        ],
    );
    source.ok("PUT /config", &json!({ "compatibility": "NONE" }));
    target.register("own", &avro(&["own"]));
    let own = target.get("/subjects/own/versions/latest");
    for flags in ["--dry-run", ""] {
        let command = format!("corelog schema import --from 127.0.0.1:{} {flags}", source.port);
        let (code, output, errors) = Shell::new(&fixture, &target).run(&command, "");
        assert_eq!(code, 3, "{output}{errors}");
        let expected = [
            r#""broken" version 1 (id 9): "#,
            r#""order" version 1 (id 1): in the target, its id belongs"#,
            r#""list" version 1 (id 2): it references"#,
            r#""own" version 1 (id 3): the target has a subject"#,
            r#"the GUID of "spaced""#,
            r#"compatibility="NONE" of the default context"#,
            r#"validateFields=true of "good""#,
        ];
        let named = Vec::from_iter(output.lines().filter_map(|it| it.strip_prefix("not copied: ")));
        assert!(
            named.len() == expected.len()
                && named.iter().zip(expected).all(|(a, b)| a.starts_with(b)),
            "{output}"
        );
    }
    assert_eq!(target.get("/subjects?deleted=true"), json!(["good", "own", "spaced"]));
    assert_eq!(target.get("/subjects/own/versions/latest"), own);
    assert_eq!(target.register("new", &avro(&["new"])), 10);
    old.finish();
    fixture.finish();
}
