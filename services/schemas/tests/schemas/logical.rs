//! Logical types, sample records and the formats of data without a schema id.

use service_schemas::{Deserializer, Schema, SchemaType};

const DECIMAL: &str = r#"{"type":"bytes","logicalType":"decimal","precision":8,"scale":2}"#;
const FIXED: &str =
    r#"{"type":"fixed","name":"F","size":4,"logicalType":"decimal","precision":8,"scale":2}"#;
const ORDER: &str = r#"syntax = "proto3"; import "confluent/type/decimal.proto";
    import "google/type/date.proto"; import "google/type/timeofday.proto";
    message Order { confluent.type.Decimal price = 1; repeated google.type.Date days = 2;
        map<string, google.type.TimeOfDay> at = 3; oneof next { Order order = 4; Id id = 5; } }
    message Id { int32 n = 1; }"#;

fn avro(text: &str) -> Schema {
    Schema::parse(SchemaType::Avro, text, &[]).expect("the test data is valid")
}

fn body(schema: &Schema, json: &str) -> Option<Vec<u8>> {
    Some(schema.encode(1, json, None).ok()?.split_off(5))
}

#[test]
fn decimals_are_numbers_and_are_never_rounded() {
    for (schema, json, bytes) in [
        (DECIMAL, "123.45", &[4, 0x30, 0x39][..]),
        (DECIMAL, "0.00", &[2, 0]),
        (DECIMAL, "1.28", &[4, 0, 0x80]),
        (DECIMAL, r#"{"raw":""}"#, &[0]),
        (FIXED, "-0.01", &[0xff; 4]),
    ] {
        assert_eq!(avro(schema).decode(bytes).unwrap(), json);
        assert_eq!(body(&avro(schema), json).unwrap(), bytes);
    }
    for same in [r#""123.45""#, "123.4500", "1.2345e2"] {
        assert_eq!(body(&avro(DECIMAL), same).unwrap(), [4, 0x30, 0x39]);
    }
    for invalid in ["123.456", "1000000", r#""""#, r#""1_0""#, r#"".-5""#, "1e5000"] {
        assert_eq!(body(&avro(DECIMAL), invalid), None, "{invalid}");
    }
    let record = format!(
        r#"{{"type":"record","name":"R","fields":[{{"name":"a","type":{DECIMAL},"default":"09"}}]}}"#
    );
    assert_eq!(body(&avro(&record), "{}").unwrap(), [4, 0x30, 0x39]);
}

#[test]
fn offsets_apply_and_no_input_changes_its_meaning() {
    let schema = avro(r#"{"type":"long","logicalType":"timestamp-millis"}"#);
    assert_eq!(body(&schema, r#""9999-12-31T23:59:59+01:00""#), body(&schema, "253402297199000"));
    assert_eq!(body(&schema, r#""2016-12-31T23:59:60+00:00""#), None);
    assert_eq!(
        body(&avro(&format!(r#"[{DECIMAL},"string"]"#)), r#""007""#).unwrap(),
        b"\x02\x06007"
    );
    assert_eq!(avro(FIXED).decode(b"zzzz").unwrap(), r#"{"raw":"zzzz"}"#);
}

#[test]
fn times_are_iso_8601() {
    for (kind, logical, number, text, invalid) in [
        ("int", "date", "-1", "1969-12-31", "1970-01-01T05:00"),
        ("int", "time-millis", "3600001", "01:00:00.001", "01:00:00.0001"),
        ("long", "time-micros", "1", "00:00:00.000001", "01:00:00+02:00"),
        (
            "long",
            "timestamp-millis",
            "253402300799999",
            "9999-12-31T23:59:59.999Z",
            "2026-01-31T12:00:00",
        ),
        ("long", "timestamp-nanos", "-1", "1969-12-31T23:59:59.999999999Z", "2300-01-01T00:00:00Z"),
        ("long", "local-timestamp-micros", "0", "1970-01-01T00:00:00", "1970-01-01T00:00:00+02:00"),
    ] {
        let schema = avro(&format!(r#"{{"type":"{kind}","logicalType":"{logical}"}}"#));
        let bytes = body(&schema, number).unwrap();
        assert_eq!(schema.decode(&bytes).unwrap(), format!("{text:?}"));
        assert_eq!(body(&schema, &format!("{text:?}")), Some(bytes));
        assert_eq!(body(&schema, &format!("{invalid:?}")), None, "{invalid}");
    }
}

#[test]
fn protobuf_decimals_dates_and_times_are_converted_at_any_depth() {
    let schema = Schema::parse(SchemaType::Protobuf, ORDER, &[]).unwrap();
    assert_eq!(
        body(&schema, r#"{"price":123.45}"#).unwrap(),
        [0, 10, 8, 10, 2, 0x30, 0x39, 16, 5, 24, 2]
    );
    let json = r#"{"days":["2026-01-31",{"year":0,"month":2,"day":1}],"at":{"a":"12:30:00"},"order":{"price":-0.50,"days":[],"at":{}}}"#;
    assert_eq!(schema.decode(&body(&schema, json).unwrap()).unwrap(), json);
}

#[test]
fn samples_of_recursive_schemas_are_valid() {
    let list = format!(
        r#"{{"type":"record","name":"R","fields":[{{"name":"price","type":{FIXED}}},{{"name":"next","type":["null","R","int"]}}]}}"#
    );
    let json =
        r##"{"type":"object","properties":{"price":{"type":"number"},"next":{"$ref":"#"}}}"##;
    for (kind, text) in
        [(SchemaType::Avro, &*list), (SchemaType::Protobuf, ORDER), (SchemaType::Json, json)]
    {
        let schema = Schema::parse(kind, text, &[]).unwrap();
        let sample = schema.sample(None).unwrap();
        assert!(sample.contains(r#""price":0"#) && body(&schema, &sample).is_some(), "{sample}");
    }
}

#[test]
fn deserializers_check_the_length() {
    let decode = |name, data: &[u8]| Deserializer::named(name).unwrap().decode(data, 1000).ok();
    assert_eq!(decode("int64", &(-42_i64).to_be_bytes()).unwrap(), "-42");
    assert_eq!(decode("int64", &[0; 4]), None);
    assert_eq!(decode("uuid", &[0xab; 16]).unwrap(), r#""abababab-abab-abab-abab-abababababab""#);
    let schema = Schema::parse(SchemaType::Protobuf, ORDER, &[]).unwrap();
    let id = Deserializer::with_schema(schema.into(), Some("Id")).unwrap();
    assert_eq!(id.decode(&[8, 7], 100_000).unwrap(), r#"{"n":7}"#);
}
