//! Every operation and parameter of Confluent's API has an effect, or is rejected and documented.

use serde_json::{Value, json};

use super::contracts::property;
use super::http::Registry;
use super::lookups::orders;
use super::{avro, start, with};
use crate::fixture::is_apache_kafka;

const API: &str = include_str!("data/api.txt");
const MANUAL: &str = include_str!("../../../docs/user/schema-registry.md");
/// The subjects that [`populate`] creates, one that does not exist, and their context.
const SUBJECTS: [&str; 5] = ["gone", "s", "order", "missing", ""];

fn is_listed_as_a_difference(name: &str) -> bool {
    MANUAL.split_once("## Differences from Confluent").unwrap().1.contains(name)
}

/// Fills a context. Returns the GUID of schema 2, which has a reference.
fn populate(registry: &Registry, context: &str) -> String {
    let name = |subject: &str| format!(":.{context}:{subject}");
    let described = |value| with(orders(), &property("true", value));
    registry.register(&name("order"), &avro(&[]));
    for (subject, value) in [("s", "true"), ("s", "b"), ("gone", "true"), ("gone", "c")] {
        registry.register(&name(subject), &described(value));
    }
    registry.delete(&format!("/subjects/{}", name("gone")));
    registry.delete(&format!("/subjects/{}/versions/2", name("s")));
    registry.register(&name("s"), &described("d"));
    registry.ok(&format!("PUT /config/{}", name("alias")), &json!({ "alias": "s" }));
    registry.get(&format!("/subjects/{}/versions/1", name("s")))["guid"]
        .as_str()
        .unwrap()
        .to_owned()
}

fn value_of(parameter: &str) -> &str {
    match parameter {
        "format" => "resolved",
        "referenceFormat" => "qualified",
        "offset" => "1",
        "limit" => "0",
        "subject" => ":.other:s",
        _ => "true",
    }
}

/// A body that changes nothing, unless it has `parameter`.
fn body_for(path: &str, parameter: &str) -> Value {
    match parameter {
        _ if path.starts_with("/mode") => json!({ "mode": "IMPORT" }),
        "normalize" => json!({ "schema": r#"{"type":"int","b":1,"a":2}"# }),
        _ => orders(),
    }
}

/// Whether the parameter makes no difference in Confluent's registry either, for a valid request.
fn is_redundant(path: &str, parameter: &str) -> bool {
    parameter == "normalize" && path.starts_with("/compatibility")
}

#[test]
fn every_query_parameter_changes_a_response_or_is_rejected() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("registry-api", "");
    let (mut context, mut guid, mut ignored) =
        ("reads".to_owned(), populate(&registry, "reads"), Vec::new());
    let mut operations = Vec::from_iter(API.lines().filter(|it| !it.starts_with(['#', 'B'])));
    operations.sort_by_key(|it| !it.starts_with("GET"));
    for (number, line) in operations.into_iter().enumerate() {
        let words = Vec::from_iter(line.split(' '));
        let (method, path, parameters) = (words[0], words[1], &words[2..]);
        if method != "GET" && !parameters.is_empty() {
            context = format!("c{number}");
            guid = populate(&registry, &context);
        }
        let call = |subject: &str, query: &str, body: &Value| {
            let path = path
                .replace("{subject}", &format!(":.{context}:{subject}"))
                .replace("{guid}", &guid);
            let path = path.replace("{id}", "2").replace("{version}", "1").replace(['{', '}'], "");
            let prefix = if path == "/" { String::new() } else { format!("/contexts/{context}") };
            registry.try_call(&format!("{method} {prefix}{path}?{query}"), body).unwrap().body
        };
        let is_rejected = |it: &Value| it.to_string().contains("is not supported");
        let bare = call("missing", "", &Value::Null);
        assert!(bare["error_code"] != 404 && bare["error_code"] != 405, "{line}: {bare}");
        assert!(
            !is_rejected(&bare)
                || ["/associations", "/tags"]
                    .iter()
                    .any(|it| path.contains(it) && is_listed_as_a_difference(it)),
            "{line}"
        );
        for parameter in parameters.iter().filter(|it| !is_redundant(path, it)) {
            let (query, body) =
                (format!("{parameter}={}", value_of(parameter)), body_for(path, parameter));
            if *parameter == "normalize" && !path.ends_with("/versions") {
                registry.ok(&format!("POST /subjects/:.{context}:missing/versions?{query}"), &body);
            }
            // An existing version would be found with and without normalization.
            if *parameter == "normalize" && path.ends_with("/versions") {
                assert_ne!(call("a", "", &body)["schema"], call("b", &query, &body)["schema"]);
                continue;
            }
            let is_handled = SUBJECTS.iter().any(|subject| {
                // The first call makes the change, if any, so that only the parameter is compared.
                let [_, without, with] = ["", "", &query].map(|it| call(subject, it, &body));
                with != without
                    && (!is_rejected(&with) || is_listed_as_a_difference(&format!("`{parameter}`")))
            });
            if !is_handled {
                ignored.push(format!("{method} {path} {parameter}"));
            }
        }
    }
    assert_eq!(ignored, [""; 0]);
    fixture.finish();
}

#[test]
fn every_field_of_a_body_is_validated_or_rejected() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("registry-api-bodies", "");
    for line in API.lines().filter_map(|it| it.strip_prefix("BODY ")) {
        let (kind, names) = line.split_once(' ').unwrap();
        let (request, body) = match kind {
            "config" => ("PUT /config/s", json!({ "compatibility": "NONE" })),
            _ => ("POST /subjects/s/versions", avro(&[])),
        };
        for name in names.split(' ') {
            let value = if name == "propagateSchemaTags" { json!(true) } else { json!([1]) };
            let response =
                registry.try_call(request, &with(body.clone(), &json!({ name: value }))).unwrap();
            assert!(matches!(response.status, 400 | 422), "{name} is ignored");
            let quoted = format!("`{name}`");
            let is_rejected = response.body.to_string().contains("supported");
            assert!(
                MANUAL.contains(&quoted) && (!is_rejected || is_listed_as_a_difference(&quoted)),
                "{name}"
            );
        }
    }
    fixture.finish();
}
