//! JSON Schema: printing, references, the rules that the recorded pairs lack, and records.

use service_schemas::{CompatibilityLevel as Level, Error, Reference, Schema, SchemaType};

use crate::{assert_rules, can_read, encode_error, messages, round_trip};

fn parse(text: &str) -> Schema {
    crate::parse(SchemaType::Json, text)
}

#[test]
fn printing_keeps_the_order_of_keys_and_the_precision_of_numbers() {
    let schema = parse(
        r#"{ "z": [1.50, 1e3, 12e-1, 0.0000001, 18446744073709551617], "a": {"y": "\u001f", "x": 1} }"#,
    );
    let numbers = "[1.50,1E+3,1.2,1E-7,18446744073709551617]";
    assert_eq!(schema.text(), format!(r#"{{"z":{numbers},"a":{{"y":"\u001F","x":1}}}}"#));
    assert_eq!(
        schema.normalized_text().unwrap(),
        format!(r#"{{"a":{{"x":1,"y":"\u001F"}},"z":{numbers}}}"#)
    );
}

#[test]
fn malformed_keywords_are_rejected() {
    for text in [
        "1",
        r#"{"type":"text"}"#,
        r#"{"properties":{"a":1}}"#,
        r#"{"required":"a"}"#,
        r#"{"minLength":-1}"#,
    ] {
        assert!(
            matches!(Schema::parse(SchemaType::Json, text, &[]), Err(Error::InvalidSchema(_))),
            "{text}"
        );
    }
}

#[test]
fn references_resolve_only_within_the_given_documents() {
    let with_money = |text: &str, money: &str| {
        Schema::parse(SchemaType::Json, text, &[Reference { name: "money.json", text: money }])
    };
    let integer =
        r##"{"definitions":{"a b":{"$ref":"#cents"},"c":{"$id":"#cents","type":"integer"}}}"##;
    for id in ["", r#""$id":"https://example.com/shop/order.json","#] {
        let text = format!(r#"{{{id}"items":{{"$ref":"./money.json#/definitions/a%20b"}}}}"#);
        let old = with_money(&text, integer).unwrap();
        let new = with_money(&text, &integer.replace("integer", "number")).unwrap();
        assert!(can_read(&new, &old) && !can_read(&old, &new));
        assert!(old.encode(1, "[1]", None).is_ok() && old.encode(1, "[1.5]", None).is_err());
    }
    for url in ["https://example.com/other.json", "file:///other.json", "#/definitions/missing"] {
        let result = with_money(&format!(r#"{{"$ref":"{url}"}}"#), integer);
        assert!(matches!(result, Err(Error::Undefined(_))), "{url}");
    }
}

#[test]
fn compatibility_rules() {
    let closed_tuple = r#"{"items":[{"type":"integer"}],"additionalItems":false}"#;
    let tree = r##"{"properties":{"n":{"type":"integer"},"child":{"$ref":"#"}}}"##;
    let rows = [
        (r#"{"type":"object"}"#, r#"{"type":"object","additionalProperties":false}"#, false, true),
        (r#"{"type":"object"}"#, r#"{"type":"object","properties":{"a":{}}}"#, true, true),
        (
            r#"{"additionalProperties":false}"#,
            r#"{"additionalProperties":{"type":"string"}}"#,
            true,
            false,
        ),
        (
            r#"{"additionalProperties":false}"#,
            r#"{"properties":{"a":{}},"required":["a"],"additionalProperties":false}"#,
            false,
            false,
        ),
        (r#"{"properties":{"a":{}}}"#, r#"{"properties":{"a":{}},"required":["a"]}"#, false, true),
        (r#"{"maxProperties":1}"#, r#"{"maxProperties":2}"#, true, false),
        (r#"{"dependencies":{"a":["b"]}}"#, r#"{"dependencies":{"a":["b","c"]}}"#, false, true),
        (
            r#"{"type":"object"}"#,
            r#"{"type":"object","dependencies":{"a":{"required":["b"]}}}"#,
            false,
            true,
        ),
        (r#"{"multipleOf":0.3}"#, r#"{"multipleOf":0.1}"#, true, false),
        (r#"{"exclusiveMinimum":1}"#, r#"{"exclusiveMinimum":0}"#, true, false),
        (r#"{"type":"string"}"#, r#"{"type":"string","format":"email"}"#, true, true),
        (r#"{"type":"string"}"#, r#"{"type":"string","enum":["a"]}"#, false, true),
        (r#"{"type":"array"}"#, r#"{"type":"array","items":{"type":"string"}}"#, false, true),
        (r#"{"minItems":1}"#, r#"{"minItems":2}"#, false, true),
        (closed_tuple, &closed_tuple.replace("}]", r#"},{"type":"string"}]"#), true, false),
        (closed_tuple, r#"{"items":[{"type":"integer"}]}"#, true, false),
        (
            r#"{"oneOf":[{"type":"string"},{"type":"null"}]}"#,
            r#"{"type":["null","string"]}"#,
            true,
            false,
        ),
        (r#"{"anyOf":[{"type":"string"}]}"#, r#"{"type":"string"}"#, true, true),
        (
            r#"{"anyOf":[{"maximum":1},{"maximum":5}]}"#,
            r#"{"anyOf":[{"maximum":9},{"maximum":2}]}"#,
            true,
            false,
        ),
        (
            r#"{"type":["string","null"],"maxLength":1}"#,
            r#"{"type":["string","null"],"maxLength":2}"#,
            true,
            false,
        ),
        ("false", r#"{"type":"string"}"#, true, false),
        (tree, &tree.replace("integer", "number"), true, false),
    ];
    assert_rules(parse, &rows);
}

#[test]
fn messages_give_the_path_the_change_and_a_remedy() {
    let schema = |max| {
        parse(&format!(
            r#"{{"properties":{{"tags":{{"items":{{"type":["string","null"],"maxLength":{max}}}}}}}}}"#
        ))
    };
    let expected = "/tags/items: maxLength changed from 9 to 5, so the new schema cannot read old data; keep the old value or remove the keyword";
    assert_eq!(messages(Level::Full, &schema(5), &schema(9)), [expected]);
}

#[test]
fn records_are_validated_and_keep_their_numbers() {
    let schema = parse(
        r##"{"required":["id"],"properties":{"id":{"type":"integer","maximum":18446744073709551614},"next":{"$ref":"#"},
            "pair":{"items":[{"pattern":"^a"}],"additionalItems":false},"n":{"minimum":0,"exclusiveMinimum":true}}}"##,
    );
    let json =
        r#"{"next":{"id":-9223372036854775807},"id":18446744073709551614,"pair":["ab"],"n":0.10}"#;
    assert_eq!(round_trip(&schema, json, None), (json.into(), json.to_owned()));
    for (json, path) in [
        (r#"{"id":18446744073709551615}"#, "/id"),
        (r#"{"id":1,"next":{}}"#, "/next"),
        (r#"{"id":1,"pair":["b"]}"#, "/pair/0"),
        (r#"{"id":1,"pair":["a",1]}"#, "/pair"),
        (r#"{"id":1,"n":0}"#, "/n"),
    ] {
        let error = encode_error(&schema, json);
        assert!(error.starts_with(&format!("invalid record at {path}")), "{error}");
    }
    assert!(matches!(schema.decode(b"{"), Err(Error::InvalidData { .. })));
}
