//! Fuzzes the registry's schemas: parsing, printing, compatibility checks and records.
#![no_main]

use libfuzzer_sys::fuzz_target;
use service_schemas::{CompatibilityLevel, Schema, SchemaType, check_compatibility};

// The input is a character for the format, two schemas and a record, separated by form feeds.
fuzz_target!(|input: &[u8]| {
    let mut parts = input.splitn(4, |byte| *byte == 0x0c);
    let kind = match parts.next() {
        Some(b"A") => SchemaType::Avro,
        Some(b"P") => SchemaType::Protobuf,
        _ => SchemaType::Json,
    };
    let mut parse = || Schema::parse(kind, str::from_utf8(parts.next()?).ok()?, &[]).ok();
    let Some(schema) = parse() else { return };
    let _printed = (schema.normalized_text(), schema.serialized());
    let stored = Schema::parse_stored(kind, schema.text(), &[]);
    stored.expect("the registry can load a schema that it has accepted");
    if let Some(older) = parse() {
        let _found = check_compatibility(CompatibilityLevel::Full, &schema, &[&older]);
    }
    let record = parts.next().unwrap_or_default();
    let json = schema.decode(record).unwrap_or_else(|_| String::from_utf8_lossy(record).into());
    if let Ok(payload) = schema.encode(1, &json, None) {
        let (_, body) =
            service_schemas::split_schema_id(&payload).expect("a record starts with its id");
        let _decoded = schema.decode(body);
    }
});
