//! Behavior recorded from Confluent Schema Registry 8.3.1.

use serde_json::Value;
use service_schemas::{
    CompatibilityLevel as Level, Direction, Reference, Schema, SchemaType, check_compatibility,
};

use crate::{messages, parse};

fn lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).expect("a JSON line")).collect()
}

pub(crate) fn pairs() -> Vec<Value> {
    lines(include_str!("../data/pairs.jsonl"))
}

pub(crate) fn text<'a>(case: &'a Value, key: &str) -> &'a str {
    case[key].as_str().expect("a string")
}

#[test]
fn all_pairs_match_at_all_levels() {
    assert_eq!(pairs().len(), 137);
    for case in pairs() {
        let kind = text(&case, "type").parse().unwrap();
        let (old, new) = (parse(kind, text(&case, "old")), parse(kind, text(&case, "new")));
        let (backward, forward) = (case["backward"] == true, case["forward"] == true);
        let full = backward && forward;
        let expected = [true, backward, backward, forward, forward, full, full];
        for (level, expected) in Level::ALL.into_iter().zip(expected) {
            let found = messages(level, &new, &old);
            assert_eq!(found.is_empty(), expected, "{} at {level}: {found:?}", case["name"]);
        }
    }
}

#[test]
fn stored_texts_and_rejections_match() {
    for case in lines(include_str!("../data/printed.jsonl")) {
        let references: Vec<_> = (case["references"].as_object().into_iter().flatten())
            .map(|(name, text)| Reference { name, text: text.as_str().unwrap() })
            .collect();
        let schema = Schema::parse(
            text(&case, "type").parse().unwrap(),
            text(&case, "submitted"),
            &references,
        );
        assert_eq!(schema.as_ref().ok().map(Schema::text), case["stored"].as_str(), "{case}");
    }
}

#[test]
fn the_serialized_format_matches() {
    let cases = lines(include_str!("../data/printed.jsonl"));
    let mut orders = cases.iter().filter(|case| case["references"].is_object());
    let (as_text, as_descriptor) = (orders.next().unwrap(), orders.next().unwrap());
    let name = "shop/money.proto";
    let references = [Reference { name, text: text(&as_text["references"], name) }];
    let parse =
        |case| Schema::parse(SchemaType::Protobuf, text(case, "submitted"), &references).unwrap();
    assert_eq!(parse(as_text).serialized().unwrap(), text(as_descriptor, "submitted"));
    assert_eq!(parse(as_text).normalized_text(), parse(as_descriptor).normalized_text());
}

#[test]
fn only_transitive_levels_check_older_versions() {
    let [long, int, new] = ["\"long\"", "\"int\"", "\"int\""].map(|it| parse(SchemaType::Avro, it));
    assert_eq!(check_compatibility(Level::Full, &new, &[&long, &int]), Ok(vec![]));
    assert_eq!(check_compatibility(Level::ForwardTransitive, &new, &[&long, &int]), Ok(vec![]));
    assert_eq!(check_compatibility(Level::FullTransitive, &new, &[]), Ok(vec![]));
    let found = check_compatibility(Level::FullTransitive, &new, &[&long, &int]).unwrap();
    assert_eq!(
        found.iter().map(|it| (it.previous, it.direction)).collect::<Vec<_>>(),
        [(0, Direction::Backward)]
    );
}

#[test]
fn changing_the_schema_type_is_incompatible() {
    let (old, new) = (parse(SchemaType::Avro, "\"int\""), parse(SchemaType::Json, "{}"));
    assert!(messages(Level::Forward, &new, &old)[0].contains("changed from AVRO to JSON"));
    assert!(messages(Level::None, &new, &old).is_empty());
    assert_eq!("full_transitive".parse(), Ok(Level::FullTransitive));
    assert!("SIDEWAYS".parse::<Level>().is_err() && "XML".parse::<SchemaType>().is_err());
}
