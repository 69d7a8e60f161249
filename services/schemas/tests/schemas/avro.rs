//! Avro: references, normalization, messages and records.

use service_schemas::{
    CompatibilityLevel as Level, Error, Reference, Schema, SchemaType, split_schema_id,
};

use crate::{encode_error, messages, parse, round_trip};

fn order(fields: &str) -> Schema {
    parse(
        SchemaType::Avro,
        &format!(r#"{{"type":"record","name":"shop.Order","fields":[{fields}]}}"#),
    )
}

#[test]
fn referenced_types_are_printed_by_name() {
    let money = r#"{"type":"record","name":"shop.Money","fields":[{"name":"c","type":{"type":"enum","name":"C","symbols":["EUR"]}}]}"#;
    let references = [Reference { name: "shop.Money", text: money }];
    let text = r#"{"type":"record","name":"Order","namespace":"shop","fields":[{"name":"price","type":"Money"}]}"#;
    let schema = Schema::parse(SchemaType::Avro, text, &references).unwrap();
    assert_eq!(schema.text(), text);
    assert_eq!(round_trip(&schema, r#"{"price":{"c":"EUR"}}"#, None).0, [0]);
    assert!(matches!(Schema::parse(SchemaType::Avro, text, &[]), Err(Error::Undefined(_))));

    let nested = Schema::parse(SchemaType::Avro, r#"["shop.C"]"#, &references).unwrap();
    assert_eq!(
        Schema::parse(SchemaType::Avro, nested.text(), &references).unwrap().text(),
        nested.text()
    );
}

#[test]
fn normalization_sorts_properties_and_aliases() {
    let schema = order(
        r#"{"name":"f","type":"double","default":0,"z":{"b":1,"a":2},"y":1,"aliases":["b","a"]},
           {"name":"g","type":{"type":"bytes","scale":2,"connect.name":"D","precision":4,"logicalType":"decimal"}}"#,
    );
    let expected = r#"{"type":"record","name":"Order","namespace":"shop","fields":[{"name":"f","type":"double","default":0.0,"aliases":["a","b"],"y":1,"z":{"a":2,"b":1}},{"name":"g","type":{"type":"bytes","logicalType":"decimal","precision":4,"scale":2,"connect.name":"D"}}]}"#;
    assert_eq!(schema.normalized_text().unwrap(), expected);
}

#[test]
fn a_lookup_ignores_the_order_of_properties() {
    let field = |properties| order(&format!(r#"{{"name":"f","type":"int",{properties}}}"#));
    assert!(field(r#""x":1,"y":2"#).is_equivalent(&field(r#""y":2,"x":1"#)));
    assert!(!field(r#""x":1,"y":2"#).is_equivalent(&field(r#""x":2,"y":1"#)));
    let [a, b] = [r#"{"x":1,"y":2}"#, r#"{"y":2,"x":1}"#].map(|it| parse(SchemaType::Json, it));
    assert!(a.is_equivalent(&a) && !a.is_equivalent(&b));
}

#[test]
fn a_stored_schema_may_have_an_invalid_name_or_default() {
    let text =
        r#"{"type":"record","name":"R","fields":[{"name":"n","type":"int","default":"one"}]}"#;
    for text in [text, r#"{"type":"fixed","name":"F","namespace":"my-app","size":1}"#] {
        assert!(Schema::parse(SchemaType::Avro, text, &[]).is_err());
        assert_eq!(Schema::parse_stored(SchemaType::Avro, text, &[]).unwrap().text(), text);
    }
}

#[test]
fn messages_give_the_path_the_change_and_a_remedy() {
    let line = |fields: &str| {
        order(&format!(
            r#"{{"name":"line","type":["null",{{"type":"record","name":"Line","fields":[{fields}]}}]}}"#
        ))
    };
    let old = line(r#"{"name":"n","type":"int"}"#);
    let new = line(r#"{"name":"n","type":"long"},{"name":"sku","type":"string"}"#);
    let expected = [
        "/Order/line/sku: the field was added without a default, so the new schema cannot read old data; give it a default or, if it was renamed, its old name as an alias",
        "/Order/line/n: the type changed from int to long, so the old schema cannot read new data; keep the old type and add a new field instead",
    ];
    assert_eq!(messages(Level::Full, &new, &old), expected);
}

#[test]
fn an_alias_must_match_only_one_written_field() {
    let old = order(r#"{"name":"a","type":"int"},{"name":"b","type":"int"}"#);
    let new = order(r#"{"name":"a","aliases":["b"],"type":"int"}"#);
    assert!(messages(Level::Backward, &new, &old)[0].contains("match several written fields"));
}

#[test]
fn records_convert_exactly() {
    let schema = order(
        r#"{"name":"id","type":"long"},{"name":"note","type":["null","string"],"default":null},
           {"name":"either","type":["int","long"],"default":1},{"name":"raw","type":"bytes","default":"\u00ff"}"#,
    );
    let (body, json) =
        round_trip(&schema, r#"{"id":9223372036854775807,"note":{"string":"a"}}"#, None);
    assert_eq!(body, b"\xfe\xff\xff\xff\xff\xff\xff\xff\xff\x01\x02\x02a\x00\x02\x02\xff");
    assert_eq!(json, r#"{"id":9223372036854775807,"note":"a","either":{"int":1},"raw":"ÿ"}"#);
    assert_eq!(round_trip(&schema, &json, None).0, body);

    assert_eq!(
        encode_error(&schema, r#"{"id":9223372036854775808}"#),
        "invalid record at /id: expected long"
    );
    assert_eq!(
        encode_error(&schema, r#"{"id":1,"note":2}"#),
        "invalid record at /note: expected null or string"
    );
    assert_eq!(
        encode_error(&schema, "{}"),
        "invalid record at /id: the field is missing and has no default"
    );
    assert_eq!(
        encode_error(&schema, r#"{"id":1,"x":1}"#),
        "invalid record: the schema has no field \"x\""
    );
    assert!((0..body.len()).all(|length| schema.decode(&body[..length]).is_err()));
    assert!(schema.decode(&[&body[..], &[0]].concat()).is_err());
}

#[test]
fn blocks_may_carry_their_size() {
    let schema = parse(SchemaType::Avro, r#"{"type":"array","items":"int"}"#);
    assert_eq!(schema.decode(&[3, 4, 2, 4, 2, 6, 0]).unwrap(), "[1,2,3]");
}

#[test]
fn a_payload_needs_the_magic_byte_and_an_id() {
    assert_eq!(split_schema_id(&[0, 0, 0, 0, 7]), Ok((7, &[][..])));
    assert_eq!(split_schema_id(&[0, 0, 0, 7]), Err(Error::MissingSchemaId));
    assert_eq!(split_schema_id(&[1, 0, 0, 0, 7]), Err(Error::MissingSchemaId));
}
