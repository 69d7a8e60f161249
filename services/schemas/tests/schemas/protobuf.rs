//! Protobuf: printing, descriptors, imports, the rules that the recorded pairs lack, and records.

use service_schemas::{CompatibilityLevel as Level, Error, Reference, Schema, SchemaType};

use crate::{assert_rules, encode_error, messages, round_trip};

/// Uses most of the language, and is in the printed layout apart from trailing white space.
pub(crate) const ORDER: &str = include_str!("../data/order.proto");

fn parse(text: &str) -> Schema {
    crate::parse(SchemaType::Protobuf, text)
}

fn proto3(body: &str) -> String {
    format!("syntax = 'proto3'; {body}")
}

fn assert_contains(text: &str, parts: &[&str]) {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in parts {
        assert!(text.contains(part), "{part} is not in {text}");
    }
}

#[test]
fn printing_restores_the_layout_and_drops_comments() {
    let schema = parse(&ORDER.replace('\n', " /* a */ // b\n"));
    assert_eq!(schema.text().replace("\n  \n", "\n\n"), ORDER);
}

#[test]
fn normalization_sorts_qualifies_and_merges() {
    let normalized = parse(ORDER).normalized_text().unwrap();
    let expected = [
        r#"import "confluent/meta.proto"; import "google/protobuf/descriptor.proto"; import public"#,
        r#"reserved 20; reserved 30 to 39; reserved "old"; option (shop.rule) = { min: 16, tags: "a\"b" };"#,
        "map<string, .shop.Order.Line> line_items = 1; required int64 id = 2 [ default = -1, deprecated = true ];",
        r#"{ doc: "free text", tags: "PII" }"#,
        ".google.protobuf.Any other = 4; .shop.State state = 5;",
        "NEW = 0 [deprecated = true]; PAID = 1;",
        "rpc Get (.shop.Rule) returns (.shop.Order);",
    ];
    assert_contains(&normalized, &expected);
    assert_eq!(parse(&normalized).normalized_text().unwrap(), normalized);
}

#[test]
fn a_descriptor_keeps_standard_and_custom_options() {
    // A group does not survive a descriptor, as in Confluent's registry.
    let schema = parse(&ORDER.replace("optional group Gift = 6", "message Gift"));
    let restored = parse(&schema.serialized().unwrap());
    assert_contains(
        restored.text(),
        &["option (shop.rule) = { min: 16,", "repeated LineItemsEntry line_items"],
    );
    assert_eq!(restored.normalized_text(), schema.normalized_text());

    let optional = parse(&proto3(
        "message M { optional int32 a = 1 [json_name = 'b']; oneof o { int32 c = 2; } }",
    ));
    assert_eq!(parse(&optional.serialized().unwrap()).text(), optional.text());
}

#[test]
fn every_built_in_file_can_be_imported() {
    let common = include_str!("../../src/protobuf/builtin.txt")
        .lines()
        .filter_map(|it| it.strip_prefix("//// "));
    let well_known =
        "any api duration empty field_mask source_context struct timestamp type wrappers";
    let well_known = well_known.split(' ').map(|name| format!("google/protobuf/{name}.proto"));
    let imports: String =
        common.map(str::to_owned).chain(well_known).map(|it| format!("import '{it}';")).collect();
    let body = "message M { google.type.Money m = 1; google.protobuf.Timestamp t = 2; google.protobuf.Struct s = 3; }";
    let json = r#"{"m":{"currency_code":"EUR","units":1,"nanos":0},"t":"2020-01-02T03:04:05Z","s":{"a":[true]}}"#;
    assert_eq!(round_trip(&parse(&proto3(&(imports + body))), json, None).1, json);
}

#[test]
fn invalid_files_are_rejected() {
    for body in [
        "message M { int32 a = 1; int32 b = 1; }",
        "message M { int32 a = 1; int32 a = 2; }",
        "message M { int32 a = 0; }",
        "message M { int32 a = 19000; }",
        "message M { required int32 a = 1; }",
        "message M { map<double, int32> a = 1; }",
        "message M { Missing a = 1; }",
        "message M {} message M {}",
        "message M-1 {}",
        "enum E {}",
        "message M { int32 a = 1 }",
        "import 'a.proto';",
    ] {
        let cyclic = [Reference { name: "a.proto", text: "import 'a.proto';" }];
        assert!(Schema::parse(SchemaType::Protobuf, &proto3(body), &cyclic).is_err(), "{body}");
    }
    let error = Schema::parse(SchemaType::Protobuf, "message M {\n  optional int32 a 1; }", &[])
        .unwrap_err();
    assert_eq!(error.to_string(), "invalid schema: expected '=' at line 2, column 20");
}

#[test]
fn compatibility_rules() {
    let rows = [
        ("optional uint64 a = 1;", "optional int32 a = 1;", true, true),
        ("optional string a = 1;", "repeated bytes a = 1;", true, true),
        ("optional int32 a = 1;", "required int32 a = 1;", false, false),
        ("optional M a = 1;", "repeated M a = 1;", true, true),
        ("oneof a { int32 x = 1; }", "oneof b { int32 x = 1; }", true, true),
        ("oneof a { int32 x = 1; }", "oneof b { string x = 1; }", false, false),
        ("oneof a { int32 x = 1; int32 y = 2; }", "", true, true),
        ("map<string, M> a = 1;", "map<string, string> a = 1;", false, false),
        (
            "message N { optional int32 a = 1; }",
            "message N { optional float a = 1; }",
            false,
            false,
        ),
        ("message A {} message B {}", "message B {} message A {}", true, true),
        (
            "map<string, int32> a = 1;",
            "repeated AEntry a = 1; message AEntry { option map_entry = true; optional string key = 1; optional int64 value = 2; }",
            true,
            true,
        ),
    ];
    assert_rules(|body| parse(&format!("message M {{ {body} }}")), &rows);
}

#[test]
fn a_change_in_an_imported_message_is_reported_where_it_is_used() {
    let order = |cents: &str| {
        let money = proto3(&format!("message Money {{ {cents} cents = 1; }}"));
        let text = proto3("import 'money.proto'; message Order { Money price = 1; }");
        Schema::parse(
            SchemaType::Protobuf,
            &text,
            &[Reference { name: "money.proto", text: &money }],
        )
        .unwrap()
    };
    let expected = "/Order/price/cents: the type of field 1 changed from int64 to double, so the new schema cannot read old data; reserve this number and add a field with a new one";
    assert_eq!(messages(Level::Backward, &order("double"), &order("int64")), [expected]);
}

#[test]
fn records_carry_message_indexes() {
    let schema = parse(&proto3(
        "package p; message A { uint64 n = 1; } message B { map<string, int32> m = 1; message C { string s = 1; } }",
    ));
    let json = r#"{"n":18446744073709551615}"#;
    let body = b"\x00\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";
    assert_eq!(round_trip(&schema, json, None), (body.to_vec(), json.to_owned()));
    assert_eq!(
        round_trip(&schema, r#"{"m":{"k":1}}"#, Some("B")).0,
        b"\x02\x02\x0a\x05\x0a\x01k\x10\x01"
    );
    assert_eq!(round_trip(&schema, "{}", Some("p.B.C")), (vec![4, 2, 0], r#"{"s":""}"#.to_owned()));
    assert!(matches!(schema.encode(1, "{}", Some("D")), Err(Error::Undefined(_))));
    for body in [&[][..], &[2, 4], &[1], &[0, 8]] {
        assert!(matches!(schema.decode(body), Err(Error::InvalidData { .. })), "{body:?}");
    }
    assert!(encode_error(&schema, r#"{"x":1}"#).contains("unrecognized field name 'x'"));
}

#[test]
fn proto2_records_have_groups_and_required_fields() {
    let schema = parse(ORDER);
    let (body, _) = round_trip(&schema, r#"{"id":1,"gift":{"card":"YQ=="}}"#, None);
    assert_eq!(body, b"\x00\x10\x01\x33\x0a\x01a\x34");
    assert_eq!(encode_error(&schema, "{}"), "invalid record at /id: the required field is missing");
}

#[test]
fn schema_with_only_a_comment_is_rejected() {
    let error = Schema::parse(SchemaType::Protobuf, "// nothing", &[]).unwrap_err();
    assert!(error.to_string().contains("the schema is empty"), "{error}");
}
