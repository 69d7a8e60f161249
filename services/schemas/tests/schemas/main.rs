//! Tests of the public API.

mod avro;
mod bounds;
mod java;
mod json_schema;
mod logical;
mod migration;
mod protobuf;
mod recorded;

use service_schemas::{
    CompatibilityLevel, Schema, SchemaType, check_compatibility, split_schema_id,
};

fn parse(kind: SchemaType, text: &str) -> Schema {
    Schema::parse(kind, text, &[])
        .map_err(|error| format!("{error} in {text}"))
        .expect("a valid schema")
}

/// The messages for registering `new` after `old`.
fn messages(level: CompatibilityLevel, new: &Schema, old: &Schema) -> Vec<String> {
    let found = check_compatibility(level, new, &[old]).expect("a comparison within the limits");
    found.iter().map(ToString::to_string).collect()
}

fn can_read(reader: &Schema, writer: &Schema) -> bool {
    messages(CompatibilityLevel::Backward, reader, writer).is_empty()
}

/// Checks rows of (old, new, backward compatible, forward compatible).
fn assert_rules(parse: impl Fn(&str) -> Schema, rows: &[(&str, &str, bool, bool)]) {
    for &(old_text, new_text, backward, forward) in rows {
        let (old, new) = (parse(old_text), parse(new_text));
        let found = (can_read(&new, &old), can_read(&old, &new));
        assert_eq!(found, (backward, forward), "{old_text} -> {new_text}");
    }
}

/// Encodes `json` and returns the body and the JSON that it decodes to.
fn round_trip(schema: &Schema, json: &str, message: Option<&str>) -> (Vec<u8>, String) {
    let payload = schema.encode(258, json, message).expect("a valid record");
    assert_eq!(payload[..5], [0, 0, 0, 1, 2]);
    let (id, body) = split_schema_id(&payload).expect("a schema id");
    assert_eq!(id, 258);
    (body.to_vec(), schema.decode(body).expect("a decodable record"))
}

fn encode_error(schema: &Schema, json: &str) -> String {
    schema.encode(1, json, None).expect_err(json).to_string()
}

/// A seeded xorshift generator.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) as usize % bound
    }

    fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len())]
    }
}
