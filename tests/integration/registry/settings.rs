//! The settings of `PUT /config`, and the removal of modes and contexts.

use serde_json::json;

use super::contracts::property;
use super::{NONE, avro, start, with};
use crate::fixture::is_apache_kafka;

#[test]
fn defaults_and_overrides_are_merged_into_new_versions() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("settings-merged", "");
    registry.register("s", &avro(&[]));
    let rules =
        |expr: &str| json!({ "domainRules": [{ "name": "r", "type": "CEL", "expr": expr }] });
    let config = json!({
        "defaultMetadata": { "properties": { "a": "default", "b": "default" } },
        "overrideRuleSet": rules("override"),
    });
    registry.ok("PUT /config", &config);
    for _ in 0..2 {
        assert_eq!(registry.register("s", &avro(&[])), 2);
    }
    let own = with(
        property("b", "own"),
        &json!({ "ruleSet": with(rules("own"), &json!({ "enableAt": "NONE" })) }),
    );
    let added = registry.ok("POST /subjects/s/versions", &own);
    assert_eq!(added["metadata"]["properties"], json!({ "a": "default", "b": "own" }));
    assert_eq!(added["ruleSet"], registry.get("/config")["overrideRuleSet"]);
    registry.ok("PUT /config", &json!({ "defaultMetadata": null, "overrideRuleSet": null }));
    assert_eq!(registry.register("t", &avro(&[])), 1);
    fixture.finish();
}

#[test]
fn groups_limit_the_compatibility_check_and_validation_can_be_turned_off() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("settings-checks", "");
    let schema = |name: &str| json!({ "schema": json!(name).to_string() });
    let register = |name, major| {
        registry.code("POST /subjects/s/versions", &with(schema(name), &property("major", major)))
    };
    assert_eq!([register("int", "1"), register("string", "2")], [200, 40901]);
    registry.ok("PUT /config/s", &json!({ "compatibilityGroup": "major" }));
    assert_eq!(
        [register("string", "2"), register("bytes", "1"), register("long", "1")],
        [200, 40901, 200]
    );
    // The check inherits the group, as a registration would.
    assert_eq!(
        registry.ok("POST /compatibility/subjects/s/versions", &schema("bytes"))["is_compatible"],
        false
    );

    let invalid = avro(&["not-a-name"]);
    assert_eq!(registry.code("POST /subjects/t/versions", &invalid), 42201);
    registry.ok("PUT /config/t", &json!({ "validateNewSchemas": false }));
    let id = registry.register("t", &invalid);
    registry.delete("/config/t");
    assert_eq!(registry.register("t", &invalid), id);
    assert_eq!(registry.ok("POST /subjects/t", &invalid)["id"], id);
    fixture.finish();
}

#[test]
fn an_alias_redirects_everything_but_deletions() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("settings-alias", "");
    registry.register("own", &avro(&["own"]));
    let alias = json!({ "alias": ":.team:target" });
    registry.ok("PUT /config/a", &alias);
    assert_eq!(registry.register("a", &avro(&[])), 1);
    for path in ["/subjects/a/versions/latest", "/schemas/ids/1?subject=a"] {
        assert_eq!(registry.get(path)["subject"], ":.team:target");
    }
    assert_eq!(registry.get("/schemas?aliases=true")[1]["aliases"], json!(["a"]));
    assert_eq!(registry.code("DELETE /subjects/a", NONE), 42205);
    assert_eq!(registry.code("PUT /config/own", &alias), 42205);
    assert_eq!(registry.code("PUT /config", &alias), 42203);
    registry.ok("PUT /config/chain", &json!({ "alias": "a" }));
    assert_eq!(registry.code("POST /subjects/chain/versions", &avro(&[])), 42208);
    // Without the alias, id 1 would mean the schema of `own`.
    assert_eq!(registry.code("DELETE /config/a", NONE), 42205);
    registry.ok("PUT /config/a?force=true", &json!({ "alias": "" }));
    assert_eq!(registry.code("GET /subjects/a/versions", NONE), 40401);
    fixture.finish();
}

#[test]
fn a_deleted_context_does_not_assign_its_ids_again() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("settings-removal", "");
    registry.ok("PUT /mode/:.team:", &json!({ "mode": "READONLY" }));
    registry.ok("PUT /mode/:.team:", &json!({ "mode": null }));
    registry.register(":.team:s", &avro(&[]));
    registry.delete("/subjects/:.team:s");
    assert_eq!(registry.code("DELETE /contexts/.team", NONE), 42211);
    registry.delete("/subjects/:.team:s?permanent=true");
    assert_eq!(registry.code("DELETE /contexts/:.team:", NONE), 204);
    assert_eq!(registry.get("/contexts"), json!(["."]));
    assert_eq!(registry.register(":.team:s", &avro(&["a"])), 2);
    fixture.finish();
}
