//! Data contracts: metadata and rules.

use serde_json::{Value, json};

use super::{NONE, avro, schema_record, seed_topic, start, with};
use crate::fixture::is_apache_kafka;

const REGISTER: &str = "POST /subjects/s/versions";
/// The GUID that earlier releases gave to [`described_int`].
pub(super) const LEGACY_GUID: &str = "04ab91a5-656c-e6ea-3dda-e452d42236c0";

pub(super) fn described_int() -> Value {
    with(json!({ "schema": "\"int\"" }), &property("a", "b"))
}

pub(super) fn property(name: &str, value: &str) -> Value {
    json!({ "metadata": { "properties": { name: value } } })
}

fn rule(fields: &Value) -> Value {
    json!({ "ruleSet": { "domainRules": [with(json!({ "name": "r", "type": "CEL" }), fields)] } })
}

#[test]
fn malformed_contracts_are_rejected() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("contracts-malformed", "");
    let valid = json!([{ "name": "r", "type": "CEL" }]);
    for (contract, code) in [
        (json!({ "metadata": [] }), 400),
        (json!({ "ruleSet": { "domainrules": valid } }), 400),
        (json!({ "metadata": { "properties": ["x"] } }), 400),
        (json!({ "metadata": { "properties": { "a": null } } }), 400),
        (json!({ "metadata": { "tags": { "a": "b" } } }), 400),
        (rule(&json!({ "mode": "WRITTEN" })), 400),
        (rule(&json!({ "mode": "UPGRADE" })), 42210),
        (rule(&json!({ "name": "1st" })), 42210),
        (rule(&json!({ "type": null })), 42210),
        (rule(&json!({ "mode": "READ", "onFailure": "ERROR,NONE" })), 42210),
        (json!({ "ruleSet": { "migrationRules": valid } }), 42210),
        (json!({ "ruleSet": { "domainRules": valid, "encodingRules": valid } }), 42210),
    ] {
        assert_eq!(registry.code(REGISTER, &with(avro(&[]), &contract)), code, "{contract}");
        let config = json!({ "defaultMetadata": contract["metadata"], "overrideRuleSet": contract["ruleSet"] });
        assert_eq!(registry.code("PUT /config", &config), code, "{contract}");
    }
    assert_eq!(registry.get("/subjects"), json!([]));
    fixture.finish();
}

#[test]
fn contracts_are_attached_inherited_and_cleared() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("contracts-versions", "");
    let version = |body: &Value| registry.ok(REGISTER, body)["version"].clone();
    assert_eq!(registry.code(REGISTER, &property("owner", "sales")), 42201);
    assert_eq!(version(&avro(&[])), 1);
    assert_eq!(version(&property("owner", "sales")), 2);
    assert_eq!(version(&rule(&json!({}))), 3);
    let spelled = json!({ "doc": "", "kind": "TRANSFORM", "mode": null, "tags": [], "params": {} });
    assert_eq!(version(&rule(&spelled)), 3);
    assert_eq!(version(&avro(&[])), 1);

    let inherited = registry.ok(REGISTER, &avro(&["a"]));
    assert_eq!(inherited["metadata"]["properties"]["owner"], "sales");
    assert_eq!(inherited["ruleSet"]["domainRules"][0]["mode"], "WRITEREAD");
    assert_eq!(version(&avro(&["a"])), 4);
    let cleared = registry.ok(REGISTER, &with(avro(&["b"]), &json!({ "metadata": {} })));
    assert_eq!((&cleared["metadata"], &cleared["ruleSet"]), (&json!({}), &inherited["ruleSet"]));
    assert_eq!(registry.ok("POST /subjects/s", &avro(&["a"]))["version"], 4);
    assert_eq!(
        registry.code("POST /subjects/s", &with(avro(&["a"]), &property("owner", "x"))),
        40403
    );
    fixture.finish();
}

#[test]
fn version_minus_one_rolls_a_subject_back_once() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("contracts-rollback", "");
    let at = |version: i32| with(avro(&[]), &json!({ "version": version }));
    registry.register("s", &with(avro(&[]), &property("owner", "sales")));
    registry.register("s", &avro(&["a"]));
    for body in [at(-1), at(-1), at(3), avro(&[])] {
        let response = registry.ok(REGISTER, &body);
        assert_eq!((&response["id"], &response["version"]), (&json!(3), &json!(3)));
        assert_eq!(response["metadata"]["properties"]["confluent:version"], "3");
    }
    assert_eq!(registry.code(REGISTER, &at(5)), 42201);
    let next = registry.ok(REGISTER, &avro(&["b"]));
    assert_eq!(next["metadata"]["properties"]["confluent:version"], "4");

    let ids = [avro(&[]), at(2), avro(&[])].map(|it| registry.register("t", &it));
    assert_eq!(ids, [5, 6, 5], "the version without metadata is the better match");
    fixture.finish();
}

#[test]
fn guids_are_confluents_and_those_of_earlier_releases_still_resolve() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("contracts-guids", "");
    let short = with(json!({ "schema": "\"long\"" }), &rule(&json!({})));
    let malformed = with(avro(&[]), &rule(&json!({ "mode": "WRITTEN" })));
    seed_topic(
        &fixture.plan,
        &[
            schema_record("old", 1, &described_int()),
            schema_record("s", 2, &malformed),
            schema_record("short", 3, &short),
        ],
    );
    let found = registry.get(&format!("/schemas/guids/{LEGACY_GUID}"));
    assert_eq!(found["guid"], "04bf90ee-86a9-05c9-301a-a13beba056eb");
    let fields = json!({ "doc": "d", "tags": ["y", "x"], "params": { "p": 1 }, "disabled": true });
    let added = registry.ok("POST /subjects/old/versions", &rule(&fields));
    assert_eq!(added["guid"], "7aa8257b-3a59-edb3-a243-9e7aa87dfb26");
    let colliding = with(described_int(), &property("ab", ""));
    assert_eq!(registry.code("POST /subjects/other/versions", &colliding), 42205);

    // Only the deleted version has the GUID of the rule without its defaults.
    registry.delete("/subjects/short");
    assert_eq!(registry.register("short", &short), 3);
    assert_eq!(registry.get("/subjects/short/versions?deleted=true"), json!([1, 2]));

    // A malformed contract stays readable, but a new version must replace it.
    assert_eq!(registry.code("GET /schemas/ids/2", NONE), 200);
    assert_eq!(registry.code(REGISTER, &avro(&["a"])), 42210);
    assert_eq!(registry.ok(REGISTER, &json!({ "ruleSet": {} }))["version"], 2);
    fixture.finish();
}
