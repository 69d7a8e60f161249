//! Untrusted input gives a result or a typed error, in bounded time and on a 2 MiB stack.

use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use service_schemas::SchemaType::{Avro, Json, Protobuf};
use service_schemas::limits::*;
use service_schemas::{CompatibilityLevel, Error, Reference, Schema, check_compatibility};

use crate::recorded::{pairs, text};
use crate::{Random, can_read, parse, round_trip};

/// The deadline is generous because this is an unoptimized build on a machine that may be busy.
#[expect(clippy::disallowed_methods, reason = "the test measures real time")]
fn on_small_stack(test: impl FnOnce() + Send + 'static) {
    let start = Instant::now();
    let thread = std::thread::Builder::new().stack_size(2 << 20).spawn(test);
    thread.expect("a thread").join().expect("no panic");
    assert!(start.elapsed() < Duration::from_secs(300));
}

#[track_caller]
fn assert_limited<T>(result: Result<T, Error>) {
    let error = result.err();
    assert!(matches!(error, Some(Error::LimitExceeded { .. })), "{error:?}");
}

fn nested(open: &str, core: &str, close: &str, depth: usize) -> String {
    open.repeat(depth) + core + &close.repeat(depth)
}

/// Increases the depth until `attempt` fails, which must be because of a limit. Returns the last
/// depth that succeeded. This runs the deepest accepted input of each kind on the small stack.
#[track_caller]
fn deepest<T>(attempt: impl Fn(usize) -> Result<T, Error>) -> usize {
    let depth =
        (1..=2 * MAX_TRAVERSAL_DEPTH).find(|&depth| attempt(depth).is_err()).expect("a limit");
    assert_limited(attempt(depth));
    depth - 1
}

/// Prints a schema in all forms and compares it with itself.
fn exercise(schema: Schema) -> Result<Schema, Error> {
    schema.normalized_text()?;
    Schema::parse(schema.schema_type(), &schema.serialized()?, &[])?;
    assert_eq!(check_compatibility(CompatibilityLevel::Backward, &schema, &[&schema])?, []);
    Ok(schema)
}

/// Records `T0` to `T{length}`, of which each has `uses` fields of the previous type.
fn avro_chain(length: usize, uses: usize) -> Vec<String> {
    let record = |index: usize| {
        let previous = index.checked_sub(1).map_or("null".to_owned(), |index| format!("T{index}"));
        let fields: Vec<_> =
            (0..uses).map(|it| format!(r#"{{"name":"f{it}","type":"{previous}"}}"#)).collect();
        format!(r#"{{"type":"record","name":"T{index}","fields":[{}]}}"#, fields.join(","))
    };
    (0..=length).map(record).collect()
}

/// Definitions of which each is `link` with `NEXT` replaced by a reference to the next one.
fn json_chain(length: usize, link: &str) -> String {
    let definition = |index| {
        format!(
            r#""{index}":{},"#,
            link.replace("NEXT", &format!(r##"{{"$ref":"#/$defs/{}"}}"##, index + 1))
        )
    };
    let definitions: String = (0..length).map(definition).collect();
    let draft = "https://json-schema.org/draft/2020-12/schema";
    format!(
        r##"{{"$schema":"{draft}","$ref":"#/$defs/0","$defs":{{{definitions}"{length}":{{"type":"integer"}}}}}}"##
    )
}

#[test]
fn size_and_reference_count_are_limited() {
    assert_limited(Schema::parse(Json, &(" ".repeat(MAX_SCHEMA_BYTES) + "{}"), &[]));
    assert_limited(Schema::parse(
        Json,
        "{}",
        &[Reference { name: "a", text: "{}" }; MAX_REFERENCES + 1],
    ));
    assert_limited(parse(Avro, "\"bytes\"").decode(&vec![0; MAX_PAYLOAD_BYTES + 1]));
}

#[test]
fn avro_depth_is_limited() {
    on_small_stack(|| {
        let depth = deepest(|depth| {
            let schema = Schema::parse(
                Avro,
                &nested(r#"{"type":"array","items":"#, "\"int\"", "}", depth),
                &[],
            )?;
            exercise(schema)?.encode(1, &nested("[", "1", "]", depth), None)
        });
        assert_eq!(depth, MAX_JSON_DEPTH);
        deepest(|length| {
            let chain = avro_chain(length, 1);
            let references: Vec<_> =
                chain.iter().map(|text| Reference { name: "", text }).collect();
            let schema = Schema::parse(Avro, &format!("\"T{length}\""), &references)?;
            check_compatibility(CompatibilityLevel::Backward, &schema, &[&schema])
                .and(schema.decode(&[]))
        });
        // Forward references are expanded when the schema is printed.
        deepest(|length| {
            let chain: Vec<_> = avro_chain(length, 1).into_iter().rev().collect();
            Schema::parse(Avro, &format!("[{}]", chain.join(",")), &[])
        });
        let list = parse(
            Avro,
            r#"{"type":"record","name":"L","fields":[{"name":"next","type":["null","L"]}]}"#,
        );
        deepest(|length| list.decode(&[vec![2; length], vec![0]].concat()));
        deepest(|length| list.encode(1, &nested(r#"{"next":"#, "null", "}", length), None));
    });
}

#[test]
fn json_schema_depth_is_limited() {
    on_small_stack(|| {
        deepest(|depth| {
            exercise(Schema::parse(Json, &nested(r#"{"items":"#, "{}", "}", depth), &[])?)
        });
        for link in [
            "NEXT",
            r#"{"properties":{"a":NEXT}}"#,
            r#"{"anyOf":[NEXT]}"#,
            r#"{"not":{"not":NEXT}}"#,
        ] {
            deepest(|length| exercise(Schema::parse(Json, &json_chain(length, link), &[])?));
            deepest(|length| parse(Json, &json_chain(length, link)).encode(1, "1", None));
        }
        let list = parse(Json, r##"{"items":{"$ref":"#"}}"##);
        deepest(|depth| list.encode(1, &nested("[", "", "]", depth), None));
    });
}

#[test]
fn protobuf_depth_is_limited() {
    on_small_stack(|| {
        let parse_text = |text: String| exercise(Schema::parse(Protobuf, &text, &[])?);
        assert_eq!(
            deepest(|depth| parse_text(nested("message M {", "", "}", depth))),
            MAX_PROTOBUF_DEPTH
        );
        deepest(|depth| {
            parse_text(format!(
                "message M {{ {} }}",
                nested("optional group G = 1 {", "", "}", depth)
            ))
        });
        deepest(|depth| {
            parse_text(format!("package p; option (a) = {};", nested("{a:", "1", "}", depth)))
        });
        deepest(|depth| {
            parse_text(format!("package p; option (a) = {};", nested("[", "1", "]", depth)))
        });
        deepest(|depth| parse_text(format!("package p; option (a){} = 1;", ".a".repeat(depth))));
        deepest(|length| {
            let files: Vec<_> =
                (0..length).map(|it| (it.to_string(), format!("import '{}';", it + 1))).collect();
            let references: Vec<_> =
                files.iter().map(|(name, text)| Reference { name, text }).collect();
            Schema::parse(Protobuf, "import '0';", &references)
        });

        let schema = parse(
            Protobuf,
            "import 'google/protobuf/any.proto'; message M { optional M m = 1; optional google.protobuf.Any a = 2; }",
        );
        for open in [r#"{"m":"#, r#"{"a":{"@type":"type.googleapis.com/M","m":"#] {
            let close = "}".repeat(open.matches('{').count());
            deepest(|depth| {
                schema.decode(&schema.encode(1, &nested(open, "{}", &close, depth), None)?[5..])
            });
        }
        assert_limited(schema.encode(1, &nested(r#"{"m":"#, "{}", "}", MAX_JSON_DEPTH), None));
    });
}

#[test]
fn shared_types_are_compared_once() {
    on_small_stack(|| {
        let avro = parse(Avro, &format!("[{}]", avro_chain(20, 2).join(",")));
        assert!(can_read(&avro, &avro));
        let json = parse(Json, &json_chain(20, r#"{"properties":{"a":NEXT,"b":NEXT}}"#));
        assert!(can_read(&json, &json));
        assert_eq!(round_trip(&json, r#"{"a":{}}"#, None).1, r#"{"a":{}}"#);
    });
}

#[test]
fn work_is_limited() {
    on_small_stack(|| {
        // Every alternative changes and moves, so most pairs are compared.
        let wide = |values: fn(i32) -> Vec<i32>| {
            let members = (0..1500).map(|it| serde_json::json!({ "enum": values(it) }));
            parse(Json, &serde_json::json!({ "oneOf": Vec::from_iter(members) }).to_string())
        };
        let (old, new) = (wide(|it| vec![it]), wide(|it| vec![1499 - it, -1]));
        assert_limited(check_compatibility(CompatibilityLevel::Backward, &new, &[&old]));
        // A block of 2^25 items that are zero bytes long.
        assert_limited(
            parse(Avro, r#"{"type":"array","items":"null"}"#).decode(&[0x80, 0x80, 0x80, 0x20, 0]),
        );
    });
}

fn mutate(random: &mut Random, input: &[u8], donor: &[u8]) -> Vec<u8> {
    let mut bytes = input.to_vec();
    for _ in 0..=random.below(3) {
        let start = random.below(bytes.len() + 1);
        let end = (start + random.below(12)).min(bytes.len());
        let from = random.below(donor.len());
        let replacement = match random.below(5) {
            0 => Vec::new(),
            1 => bytes[start..end].repeat(2),
            2 => donor[from..(from + random.below(40)).min(donor.len())].to_vec(),
            3 => bytes[start..end]
                .iter()
                .enumerate()
                .map(|(at, byte)| byte ^ u8::from(at == 0))
                .collect(),
            _ => bytes[start..end]
                .iter()
                .enumerate()
                .map(|(at, &byte)| if at == 0 { random.below(256) as u8 } else { byte })
                .collect(),
        };
        bytes.splice(start..end, replacement);
    }
    bytes
}

/// Set `SCHEMAS_MUTATIONS` for a longer run.
#[test]
fn mutated_schemas_and_records_cause_no_panic() {
    on_small_stack(|| {
        let default = if std::env::var_os("CORELOG_QUICK").is_some() { 2_000 } else { 10_000 };
        let rounds = std::env::var("SCHEMAS_MUTATIONS").map_or(default, |it| it.parse().unwrap());
        let mut corpus: Vec<_> = pairs()
            .iter()
            .map(|it| parse(text(it, "type").parse().unwrap(), text(it, "new")))
            .collect();
        corpus.extend((0..20).map(|_| parse(Protobuf, crate::protobuf::ORDER)));
        let records = [
            "{}",
            r#"{"v":1}"#,
            r#"{"v":"a","id":1}"#,
            r#"{"v":[1,2]}"#,
            r#"{"v":{"a":1}}"#,
            r#"{"id":1,"gift":{}}"#,
        ];
        let (mut random, mut accepted) = (Random(7), 0);
        for _ in 0..rounds {
            let (original, donor) = (random.pick(&corpus), random.pick(&corpus).text().as_bytes());
            let kind = original.schema_type();
            let text = if kind == Protobuf && random.below(2) == 0 {
                let descriptor = STANDARD.decode(original.serialized().unwrap()).unwrap();
                STANDARD.encode(mutate(&mut random, &descriptor, &descriptor))
            } else {
                String::from_utf8_lossy(&mutate(&mut random, original.text().as_bytes(), donor))
                    .into_owned()
            };
            let Ok(schema) = Schema::parse(kind, &text, &[]) else { continue };
            accepted += 1;
            // The registry must be able to load what it has stored.
            assert_eq!(parse(kind, schema.text()).text(), schema.text(), "{text}");
            parse(kind, &schema.normalized_text().unwrap());
            schema.serialized().unwrap();
            assert!(can_read(&schema, &schema), "{text}");
            check_compatibility(CompatibilityLevel::Full, &schema, &[original]).unwrap();
            for payload in records.iter().filter_map(|json| schema.encode(1, json, None).ok()) {
                schema.decode(&payload[5..]).unwrap();
                if let Ok(json) = schema.decode(&mutate(&mut random, &payload[5..], &payload)) {
                    serde_json::from_str::<serde_json::Value>(&json).unwrap();
                }
            }
        }
        assert!(accepted > rounds / 20, "only {accepted} mutated schemas were valid");
    });
}

#[test]
fn records_are_measured_before_a_tree_is_built() {
    let text = "syntax = 'proto3'; message M { repeated M a = 1; repeated int32 b = 2; }";
    let schema = parse(Protobuf, text);
    let body = |field: &[u8], count| [vec![0], field.repeat(count)].concat();
    // A nested message, packed numbers and an unknown group.
    for field in [&[0x0a, 2, 0x10, 1][..], &[0x12, 6, 1, 1, 1, 1, 1, 1], &[0x1b, 0x08, 1, 0x1c]] {
        assert!(schema.decode(&body(field, 1_000)).is_ok());
        assert_limited(schema.decode_within(&body(field, 1_000), 50_000));
        assert_limited(schema.decode(&body(field, 200_000)));
    }
    let list = |item, count| format!("{{\"a\":[{}]}}", vec![item; count].join(","));
    assert_limited(schema.encode(1, &list("{}", 200_000), None));
    assert_limited(parse(Json, "true").decode(list("0", MAX_JSON_VALUES).as_bytes()));
}

#[test]
fn extensions_are_validated_as_by_protoc() {
    for (second, problem) in [
        ("optional int32 b = 11", None),
        ("optional int32 b = 10", Some("uses field number 10 twice")),
        ("optional int32 b = 21", Some("no extension range")),
        ("required int32 b = 11", Some("cannot be required")),
    ] {
        let text = format!(
            "message M {{ extensions 10 to 20; }} extend M {{ optional int32 a = 10; {second}; }}"
        );
        // A stored schema can still be loaded, so that its subject can get a new version.
        let stored = Schema::parse_stored(Protobuf, &text, &[]).unwrap();
        for error in [Schema::parse(Protobuf, &text, &[]).err(), stored.decode(&[0]).err()] {
            assert_eq!(error.is_some(), problem.is_some(), "{second}");
            assert!(error.zip(problem).is_none_or(|(it, text)| it.to_string().contains(text)));
        }
    }
}

#[test]
fn a_registered_copy_never_replaces_a_well_known_type() {
    let text = "syntax = 'proto3'; package google.protobuf; message BoolValue { bool value = 1; } \
                message Own { BoolValue flag = 1; }";
    let schema = parse(Protobuf, text);
    assert_eq!(round_trip(&schema, "true", None).1, "true");
    let error = schema.encode(1, "{}", Some("Own")).unwrap_err().to_string();
    assert!(error.contains("google.protobuf.BoolValue is built in"), "{error}");
}

#[test]
fn patterns_are_charged_for_compiling_and_for_searching() {
    let old = parse(Json, r#"{"type":"object","properties":{"id":{}}}"#);
    let pattern = format!("(?u){}", "[a]".repeat(200));
    let new =
        parse(Json, &format!(r#"{{"type":"object","patternProperties":{{"{pattern}":{{}}}}}}"#));
    assert_limited(check_compatibility(CompatibilityLevel::Backward, &new, &[&old]));

    let schema = parse(Json, r#"{"type":"string","pattern":"a{1,2000}"}"#);
    let encode = |length| schema.encode(1, &format!("\"{}\"", "a".repeat(length)), None);
    assert!(encode(10_000).is_ok());
    assert_limited(encode(100_000));
}

#[test]
fn work_stops_when_its_waiter_is_gone() {
    let text = format!("[{}]", avro_chain(20, 500).join(","));
    let waiter = std::sync::Arc::new(());
    let weak = std::sync::Arc::downgrade(&waiter);
    let parse = || Schema::parse(Avro, &text, &[]).err();
    assert!(cancellable(weak.clone(), parse).is_none());
    drop(waiter);
    assert!(matches!(cancellable(weak, parse), Some(Error::Cancelled)));
    assert!(parse().is_none());
}

#[test]
fn references_share_the_limit_on_json_values() {
    let text = &format!(r#"{{"type":"string","x":[{}0]}}"#, "0,".repeat(200_000));
    let references = ["a", "b"].map(|name| Reference { name, text });
    for kind in [Avro, Json] {
        Schema::parse(kind, text, &references[..1]).unwrap();
        assert_limited(Schema::parse(kind, text, &references));
    }
}
