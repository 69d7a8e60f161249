//! Schemas that Confluent's registry stores, and the forms in which serializers send them.

use serde_json::{Value, json};
use service_schemas::SchemaType::{Avro, Json, Protobuf};
use service_schemas::{Reference, Schema};

use crate::{assert_rules, can_read, encode_error, parse, round_trip};

#[test]
fn an_avro_name_may_be_written_as_an_object() {
    let side = json!({ "type": "enum", "name": "Side", "symbols": ["BUY"] });
    let with = |items: Value| json!([side, { "type": "array", "items": items }]).to_string();
    let (object, plain) = (with(json!({ "type": "Side", "x": 1 })), with(json!("Side")));
    assert_eq!(parse(Avro, &object).text(), parse(Avro, &plain).text());
    Schema::parse(Avro, &with(json!({ "type": "Other" })), &[]).unwrap_err();
}

#[test]
fn protobuf_types_resolve_without_a_matching_import() {
    let references = [Reference { name: "id.proto", text: "message Id { optional int32 n = 1; }" }];
    let load = |fields| {
        let text =
            format!(r#"syntax = "proto3"; import "shop/id.proto"; message M {{ {fields} }}"#);
        Schema::parse(Protobuf, &text, &references)
    };
    for (fields, record) in [
        ("Id id = 1;", r#"{"id":{"n":7}}"#),
        ("google.protobuf.Duration d = 1;", r#"{"d":"2s"}"#),
        ("Id id = 1; google.type.Date d = 2;", r#"{"id":{"n":7},"d":"2026-03-01"}"#),
    ] {
        let schema = load(fields).unwrap();
        assert_eq!(round_trip(&schema, record, None).1, record);
        assert!(can_read(&schema, &schema));
    }
    assert!(load("Missing m = 1;").unwrap_err().to_string().contains("Missing"));
}

#[test]
fn proto2_normalizes_without_its_syntax_and_keeps_the_options_of_extension_ranges() {
    let body = "message M {\n  extensions 7, 2 to 4 [verification = UNVERIFIED];\n}\n";
    let text = format!("syntax = \"proto2\";\n\n{body}");
    let schema = parse(Protobuf, &text);
    assert_eq!(schema.text(), text);
    let normalized = schema.normalized_text().unwrap();
    assert_eq!(normalized.matches("UNVERIFIED").count(), 2);
    for other in [body, &schema.serialized().unwrap()] {
        assert_eq!(parse(Protobuf, other).normalized_text().unwrap(), normalized);
    }
}

#[test]
fn json_id_changes_the_base_only_in_draft_4() {
    let inner = json!({
        "id": "inner", "definitions": { "T": { "type": "integer" } },
        "items": { "$ref": "#/definitions/T" },
    });
    let mut schema = json!({ "definitions": { "T": { "type": "string" } }, "items": inner });
    assert!(encode_error(&parse(Json, &schema.to_string()), "[[1]]").contains("string"));
    schema["$schema"] = json!("http://json-schema.org/draft-04/schema#");
    round_trip(&parse(Json, &schema.to_string()), "[[1]]", None);
    // Earlier releases stored this, although it has no `$schema`.
    round_trip(&parse(Json, &json!({ "items": inner }).to_string()), "[[1]]", None);
}

#[test]
fn json_contains_and_unlisted_members_are_compared() {
    let draft = "https://json-schema.org/draft/2020-12/schema";
    assert_rules(
        |it| parse(Json, &format!(r#"{{"$schema": "{draft}", {it}}}"#)),
        &[
            (r#""contains": {}"#, r#""contains": {}, "minContains": 1"#, true, true),
            (r#""contains": {}"#, r#""contains": {}, "minContains": 3"#, false, true),
            (r#""contains": {}"#, r#""contains": {}, "maxContains": 3"#, false, true),
            (r#""type": "array""#, r#""type": "array", "unevaluatedItems": false"#, false, true),
            (
                r#""unevaluatedProperties": false"#,
                r#""unevaluatedProperties": false, "properties": {"a": {"type": "null"}}"#,
                true,
                false,
            ),
            (r#""title": "any""#, r#""properties": {}"#, true, true),
        ],
    );
    assert_rules(
        |it| parse(Json, &format!(r#"{{"additionalItems": {it}}}"#)),
        &[
            ("true", "false", false, true),
            (r#"{"type": "null"}"#, r#"{"type": "array"}"#, false, false),
        ],
    );
    round_trip(&parse(Json, r#"{"additionalItems": false}"#), "[1]", None);
}

#[test]
fn long_lists_of_alternatives_are_compared_within_the_limits() {
    const COUNT: usize = 5000;
    let list = |tags: &mut dyn Iterator<Item = usize>, max: usize| {
        let member =
            |tag| json!({ "properties": { "tag": { "const": tag } }, "maxProperties": max });
        parse(Json, &json!({ "oneOf": Vec::from_iter(tags.map(member)) }).to_string())
    };
    let old = list(&mut (1..COUNT), 5);
    assert!(can_read(&list(&mut (0..COUNT).rev(), 5), &old), "reordered and extended");
    assert!(can_read(&list(&mut (0..COUNT), 6), &old), "all relaxed and shifted");
    assert!(!can_read(&list(&mut (2..=COUNT), 5), &old), "one replaced");
    assert!(!can_read(&list(&mut (1..COUNT), 4), &old), "all narrowed");
}
