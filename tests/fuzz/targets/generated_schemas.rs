//! Fuzzes schemas and records that are generated from grammars, so that most get past the parsers.
//! The limits of `ci/fuzz` on time and memory check the budgets.
#![no_main]

use std::sync::Arc;

use libfuzzer_sys::fuzz_target;
use prost::encoding::encode_varint;
use service_schemas::typed::{Datum, Field, RecordReader, ValueType};
use service_schemas::{CompatibilityLevel, Schema, SchemaType, check_compatibility};

/// Each rule has a name and alternatives that are separated by `|`. `~x` applies the rule `x`. The
/// first alternative of a rule must not be recursive.
const GRAMMAR: &[(char, &str)] = &[
    ('n', "a|b|c|d|key|value|a_b|aB|aEntry"),
    ('N', "A|B|C"),
    ('i', "1|2|3|4|10|11|0|1000|536870911"),
    // Protobuf
    ('P', r#"syntax = "proto~2"; ~I message A { ~M } message B { ~M } enum C { Z = 0; ~E } ~X"#),
    ('2', "2|3"),
    ('I', r#"|import "google/protobuf/~W.proto"; ~I|package p;"#),
    ('W', "any|struct|timestamp|duration|wrappers|field_mask|descriptor"),
    ('E', "|~n = ~i; ~E|~n = -~i;"),
    ('X', "|extend ~T { ~L ~F } ~X"),
    ('L', "optional|repeated|required|"),
    ('F', "~T ~n = ~i~O;|group G = ~i { ~M }"),
    ('O', r#"| [packed = true]| [default = ~i]| [json_name = "~n"]| [(~n) = ~i]| [(~n).~n = ~N]"#),
    (
        'M',
        "|~L ~F ~M|map<~T, ~T> ~n = ~i; ~M|oneof o { ~F ~F } ~M|extensions ~i to max; ~M|\
         message ~N { ~M } ~M|option map_entry = true; ~M|reserved ~i; ~M|~X",
    ),
    ('T', "int32|string|bytes|bool|double|sint64|fixed32|~N|~N.~N|google.protobuf.~G"),
    ('G', "Any|Struct|Value|NullValue|Timestamp|Duration|BytesValue|FieldMask|FieldOptions"),
    // Avro
    (
        'A',
        r#""~a"|"~N"|[~A,~A]|{"type":"array","items":~A}|{"type":"map","values":~A}|
        {"type":"record","name":"~N","fields":[~f]}|{"type":"fixed","name":"~N","size":~i}|
        {"type":"enum","name":"~N","symbols":["~n","~n"]}"#,
    ),
    ('a', "null|boolean|int|long|float|double|bytes|string"),
    ('f', r#"{"name":"~n","type":~A}|{"name":"~n","type":~A,"default":~V}|~f,~f"#),
    // JSON Schema
    ('J', "true|false|{~K}"),
    (
        'K',
        r##""type":"~t"|~K,~K|"~s":~J|"~l":[~J,~J]|"~m":{"~n":~J,"~n":~J}|"~c":~i|"$ref":"#"|
        "$ref":"#/definitions/~n"|"enum":[~V,~V]|"required":["~n"]|"pattern":"~n+"|
        "uniqueItems":true|"$schema":"https://json-schema.org/draft/2020-12/schema""##,
    ),
    ('t', "object|array|string|integer|number|null"),
    ('s', "items|not|if|then|contains|additionalProperties|unevaluatedProperties|propertyNames"),
    ('l', "allOf|anyOf|oneOf|items|prefixItems"),
    ('m', "properties|patternProperties|definitions|dependencies"),
    ('c', "minimum|multipleOf|maxLength|minItems|maxProperties"),
    // JSON values
    (
        'V',
        r#"{}|null|true|~i|-~i.5|"~n"|"~is"|"2020-01-01T00:00:00Z"|[]|[~V,~V]|{"~n":~V}|
        {"~n":~V,"~n":~V}|{"@type":"type.googleapis.com/~T","~n":~V}"#,
    ),
];
const DEPTH_MAX: usize = 24;

/// The fuzzer's input, as a sequence of choices. After its end every choice is 0.
struct Choices<'a>(&'a [u8]);

impl Choices<'_> {
    fn below(&mut self, bound: usize) -> usize {
        self.0.split_off_first().map_or(0, |byte| usize::from(*byte) % bound)
    }

    fn text(&mut self, rule: char, depth: usize) -> String {
        let (_, rule) = GRAMMAR.iter().find(|(name, _)| *name == rule).expect("a defined rule");
        let choice = self.below(if depth < DEPTH_MAX { rule.split('|').count() } else { 1 });
        let mut parts = rule.split('|').nth(choice).expect("an alternative").split('~');
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            text += &self.text(char::from(part.as_bytes()[0]), depth + 1);
            text += &part[1..];
        }
        text
    }

    /// Fields in Protobuf's binary encoding.
    fn message(&mut self, depth: usize) -> Vec<u8> {
        let mut out = Vec::new();
        for _ in 0..self.below(if depth < DEPTH_MAX { 4 } else { 1 }) {
            let key = (1 + self.below(11) as u8) << 3;
            match self.below(5) {
                0 => {
                    out.push(key);
                    let value = i64::from(self.below(256) as i8) << self.below(64);
                    encode_varint(value.cast_unsigned(), &mut out);
                }
                1 => out.extend([key | 5, 0, 0, 0x80, self.below(256) as u8]),
                2 => out.extend([vec![key | 3], self.message(depth + 1), vec![key | 4]].concat()),
                kind => {
                    let contents = match kind {
                        3 => self.message(depth + 1),
                        _ => format!("type.googleapis.com/{}", self.text('T', 0)).into_bytes(),
                    };
                    out.push(key | 2);
                    encode_varint(contents.len() as u64, &mut out);
                    out.extend(contents);
                }
            }
        }
        out
    }
}

/// The writer of Iceberg tables relies on each value having the form of its field.
fn check_typed(schema: &Arc<Schema>, mut body: &[u8]) {
    fn check(field: &Field, value: &Datum<'_>) {
        match value {
            Datum::Nested(items) => {
                assert!(items.len().is_multiple_of(field.children.len()));
                assert!(field.kind != ValueType::Struct || items.len() == field.children.len());
                field.children.iter().cycle().zip(items).for_each(|it| check(it.0, it.1));
            }
            Datum::Null => {}
            leaf => {
                let kinds = [ValueType::String, ValueType::Json, ValueType::Binary];
                assert_eq!(matches!(leaf, Datum::Bytes(_)), kinds.contains(&field.kind));
                assert!(field.children.is_empty());
            }
        }
    }
    if let Ok(indexes) = schema.take_message_indexes(&mut body)
        && let Ok(reader) = RecordReader::new(Arc::clone(schema), &indexes)
        && let Ok(values) = reader.read(body)
    {
        assert_eq!(values.len(), reader.fields().len());
        reader.fields().iter().zip(&values).for_each(|it| check(it.0, it.1));
    }
}

fuzz_target!(|input: &[u8]| {
    let mut choices = Choices(input);
    let kinds = [(SchemaType::Protobuf, 'P'), (SchemaType::Avro, 'A'), (SchemaType::Json, 'J')];
    let (kind, rule) = kinds[choices.below(kinds.len())];
    // This accepts more than a registration does, and the console uses it.
    let Ok(schema) = Schema::parse_stored(kind, &choices.text(rule, 0), &[]) else { return };
    let schema = Arc::new(schema);
    let _estimate = schema.prepare();
    for text in [schema.normalized_text(), schema.serialized()].into_iter().flatten() {
        let _parsed = Schema::parse(kind, &text, &[]);
    }
    if let Ok(payload) = schema.encode(1, &choices.text('V', 0), None) {
        let (_, body) = service_schemas::split_schema_id(&payload).expect("a schema id");
        let _decoded = schema.decode(body);
        check_typed(&schema, body);
    }
    let body = match kind {
        SchemaType::Protobuf => {
            // Concatenated messages are merged, so repeating one makes a large valid record.
            let fields = choices.message(0);
            let is_large = [choices.below(256), choices.below(256)] == [77, 77];
            let copies = if is_large { (1 << 20) / (fields.len() + 1) } else { 1 };
            [vec![0], fields.repeat(copies)].concat()
        }
        _ => (0..choices.below(32)).map(|_| choices.below(256) as u8).collect(),
    };
    check_typed(&schema, &body);
    if let Ok(json) = schema.decode(&body) {
        let _encoded = schema.encode(1, &json, None);
    }
    if let Ok(older) = Schema::parse_stored(kind, &choices.text(rule, 0), &[]) {
        let _found = check_compatibility(CompatibilityLevel::Full, &schema, &[&older]);
    }
});
