//! TLS, authentication, ACLs and audit entries.

use std::fs;

use serde_json::{Value, json};
use tests::certificates::CertificateAuthority;
use tests::seeded::SeededRng;
use tests::{paths, tls};

use super::http::Registry;
use super::{avro, corelog, start};
use crate::fixture::{Fixture, is_apache_kafka, now_ms};
use crate::wait::eventually;

const NONE: &Value = &Value::Null;

pub(super) fn config(port: u16) -> String {
    format!(
        r#"
authorization = "acl"
super-users = ["User:ANONYMOUS", "User:admin"]
users.admin.password-file = "password"
users.alice.password-file = "password"
users.registry.password-file = "password"

[[listeners]]
name = "SECURE"
address = "127.0.0.1:{port}"
protocol = "SASL_PLAINTEXT"
mechanisms = ["SCRAM-SHA-512", "OAUTHBEARER"]
oauth = {{ jwks = "keys.json", issuer = "tests", audience = ["corelog"] }}

[registry]
certificate = "server.crt"
key = "server.key"
authentication = ["basic", "bearer"]
bootstrap = "127.0.0.1:{port}"
user = "registry"
password-file = "password"
"#
    )
}

fn allow(fixture: &Fixture, user: &str, operations: &[&str], resource: &[&str]) {
    for operation in operations {
        let rule = ["acl", "add", "--allow", &format!("User:{user}"), "--operation", operation];
        corelog(&fixture.plan, &[&rule, resource].concat(), "");
    }
}

#[test]
fn callers_are_authenticated_authorized_and_audited() {
    if is_apache_kafka() {
        return;
    }
    let port =
        paths::free_port(&mut SeededRng::new(u64::from(std::process::id()) << 8 | 48)).unwrap();
    let mut fixture = Fixture::prepare("registry-security", &config(port));
    let ca = CertificateAuthority::new(&fixture.dir, "ca").unwrap();
    ca.certificate("server").unwrap();
    fs::write(fixture.dir.join("password"), "correct horse").unwrap();
    fs::write(fixture.dir.join("keys.json"), json!({ "keys": [ca.public_key("k")] }).to_string())
        .unwrap();
    fixture.launch();

    let plaintext = Registry::from_log(&fixture.plan.log);
    assert!(plaintext.try_call("GET /", NONE).is_err());
    let anonymous =
        Registry { tls: Some(tls::Client::trusting(&ca.file("ca")).unwrap()), ..plaintext };
    let with = |header: String| Registry { authorization: Some(header), ..anonymous.clone() };
    let basic = |credentials: &str| {
        with(format!("Basic {}", security::base64::encode(credentials.as_bytes())))
    };
    let bearer = |signer: &CertificateAuthority, expires_s: i64| {
        let claims = json!({ "sub": "bob", "iss": "tests", "aud": "corelog", "exp": now_ms() / 1000 + expires_s });
        with(format!("Bearer {}", signer.token("k", &claims).unwrap()))
    };
    let (admin, alice, bob) =
        (basic("admin:correct horse"), basic("alice:correct horse"), bearer(&ca, 600));
    assert!(anonymous.try_call("GET /", NONE).unwrap().head.contains("www-authenticate: basic"));
    assert_eq!(alice.get("/associations/resources/-/orders"), json!([]));
    let other_ca = CertificateAuthority::new(&fixture.dir, "other").unwrap();
    let rejected = [
        basic("alice:wrong"),
        basic("mallory:x"),
        basic(":"),
        bearer(&other_ca, 600),
        bearer(&ca, -600),
    ];
    for caller in rejected.iter().chain([&anonymous]) {
        assert_eq!(caller.code("GET /subjects", NONE), 401, "{:?}", caller.authorization);
    }

    // The registry fails closed while it cannot read the ACLs. These are the documented grants.
    assert_eq!(alice.code("GET /subjects", NONE), 503);
    allow(&fixture, "registry", &["describe"], &["--cluster"]);
    allow(
        &fixture,
        "registry",
        &["create", "read", "write", "describe-configs"],
        &["--topic", "_schemas"],
    );
    allow(&fixture, "registry", &["write"], &["--transactional-id", "corelog-schema-registry"]);
    let secret = admin.ok("POST /subjects/secret/versions", &avro(&["secret"]));
    assert_eq!(alice.code("POST /subjects/orders-value/versions", &avro(&[])), 40301);
    allow(&fixture, "bob", &["read"], &["--topic", "/subjects/orders-value"]);
    allow(&fixture, "alice", &["read", "write"], &["--topic", "/subjects/orders-", "--prefixed"]);
    eventually("the new ACLs", || {
        alice.code("POST /subjects/orders-value/versions", &avro(&[])) == 200
    });

    assert_eq!(bob.get("/schemas/ids/2")["subject"], "orders-value");
    assert_eq!(bob.code("POST /subjects/orders-value/versions", &avro(&["b"])), 40301);
    admin.register("a-secret", &avro(&[]));
    admin.register(":.hidden:orders-value", &avro(&["hidden"]));
    admin.register(":.hidden:orders-old", &avro(&["hidden"]));
    assert_eq!(alice.code("GET /subjects/orders-old/versions/1", NONE), 40401);
    assert_eq!(alice.code("POST /subjects/orders-old", &avro(&["hidden"])), 40401);
    assert_eq!(alice.get("/subjects"), json!(["orders-value"]));
    assert_eq!(alice.get("/contexts"), json!(["."]));
    assert_eq!(alice.get("/schemas").as_array().unwrap().len(), 1);
    assert_eq!(alice.get("/schemas/ids/2?subject=a-secret")["subject"], "orders-value");
    assert_eq!(alice.get("/schemas/ids/2/subjects"), json!(["orders-value"]));
    let mut referring = avro(&["r"]);
    referring["references"] = json!([{ "name": "Order", "subject": "secret", "version": 1 }]);
    admin.ok("PUT /config/orders-alias", &json!({ "alias": "secret" }));
    allow(&fixture, "alice", &["alter"], &["--topic", "/subjects/orders-alias"]);
    admin.ok(
        "PUT /config/write-only",
        &json!({ "overrideMetadata": { "properties": { "k": "secret" } } }),
    );
    allow(&fixture, "alice", &["delete", "write"], &["--topic", "/subjects/write-only"]);
    eventually("the new ACLs", || {
        alice.code("POST /subjects/write-only/versions", &avro(&[])) == 200
    });
    alice.delete("/subjects/write-only");
    alice.delete("/subjects/write-only?permanent=true");
    assert_eq!(alice.ok("POST /subjects/write-only/versions", &avro(&[])).get("metadata"), None);
    assert_eq!(
        admin.get("/subjects/write-only/versions/1")["metadata"]["properties"]["k"],
        "secret"
    );
    let denied = [
        ("GET /subjects/orders-alias/versions/1", NONE),
        ("GET /schemas/ids/1?subject=orders-alias", NONE),
        ("POST /subjects/orders-alias/versions", &avro(&[])),
        ("PUT /config/orders-alias", &json!({ "alias": "a-secret" })),
        ("POST /subjects/write-only/versions", &json!({ "metadata": {} })),
        ("DELETE /contexts/.hidden", NONE),
        ("GET /schemas/ids/1", NONE),
        ("GET /schemas/ids/1?subject=orders-value", NONE),
        ("GET /schemas/ids/1/schema", NONE),
        ("GET /schemas/ids/1/versions", NONE),
        (&format!("GET /schemas/guids/{}", secret["guid"].as_str().unwrap()), NONE),
        ("GET /subjects/secret/versions", NONE),
        ("GET /subjects/missing/versions/1", NONE),
        ("GET /contexts/.hidden/subjects/orders-value/versions/1", NONE),
        ("POST /subjects/secret", &avro(&["secret"])),
        ("POST /compatibility/subjects/secret/versions", &avro(&[])),
        ("POST /subjects/orders-key/versions", &referring),
        ("DELETE /subjects/orders-value", NONE),
        ("DELETE /subjects/orders-value/versions/1", NONE),
        ("GET /config", NONE),
        ("PUT /config", &json!({ "compatibility": "NONE" })),
        ("PUT /config/orders-value", &json!({ "compatibility": "NONE" })),
        ("PUT /mode/orders-value", &json!({ "mode": "IMPORT" })),
    ];
    for (request, body) in denied {
        assert_eq!(alice.code(request, body), 40301, "{request}");
    }

    fixture.await_log(r#"changed principal="User:alice" host="127.0.0.1" action="register schema" resource="/subjects/orders-value" result="id 2, version 1""#);
    fixture.await_log(r#"denied principal="User:bob" host="127.0.0.1" operation=write resource="/subjects/orders-value""#);
    fixture.await_log("HTTP authentication failed");
    assert!(!fixture.log().contains("correct horse"));

    other_ca.certificate("server").unwrap();
    let renewed =
        Registry { tls: Some(tls::Client::trusting(&other_ca.file("other")).unwrap()), ..admin };
    eventually("the new certificate", || renewed.try_call("GET /", NONE).is_ok());
    fixture.finish();
}

#[test]
fn subjects_without_acls_are_open_if_the_broker_is_configured_so() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start(
        "registry-anonymous",
        "authorization = \"acl\"\nallow-everyone-if-no-acl-found = true\n",
    );
    assert_eq!(registry.register("open", &avro(&["open"])), 1);
    assert_eq!(registry.register("closed", &avro(&["closed"])), 2);
    allow(&fixture, "alice", &["read"], &["--topic", "/subjects/closed"]);
    eventually("the new ACL", || registry.code("GET /schemas/ids/2", NONE) == 40301);
    assert_eq!(registry.get("/subjects"), json!(["open"]));
    fixture.finish();
}

#[test]
fn references_reveal_nothing_of_a_forbidden_subject() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start(
        "registry-references",
        "authorization = \"acl\"\nallow-everyone-if-no-acl-found = true\n",
    );
    let array_of = |items: Value| json!({ "type": "array", "items": items }).to_string();
    let referring = |subject: &str| {
        let reference = json!({ "name": subject, "subject": subject, "version": 1 });
        json!({ "schema": array_of("Order".into()), "references": [reference] })
    };
    registry.register("hidden", &avro(&["confidential"]));
    registry.register("shared", &referring("hidden"));
    let fields = json!([{ "name": "confidential", "type": "string" }]);
    let record = json!({ "type": "record", "name": "Order", "fields": fields });
    let incompatible = json!({ "schema": array_of(record) });
    let check = "POST /compatibility/subjects/shared/versions?verbose=true";
    let has_details = || registry.ok(check, &incompatible).to_string().contains("confidential");
    assert!(has_details());
    let inline = json!({ "schema": registry.get("/schemas/ids/2?format=resolved")["schema"] });
    assert_eq!(registry.code("POST /subjects/shared", &inline), 200);

    allow(&fixture, "alice", &["read"], &["--topic", "/subjects/hidden"]);
    eventually("the new ACL", || registry.code("GET /schemas/ids/1", NONE) == 40301);
    assert_eq!(registry.code("POST /subjects/own/versions", &referring("shared")), 40301);
    assert!(!has_details());
    assert_eq!(registry.code("POST /subjects/shared", &inline), 40403);
    assert_eq!(registry.code("GET /schemas/ids/2?format=resolved", NONE), 40301);
    fixture.finish();
}
