//! Case S28: secrets given to a broker never appear in its trace-level log, metrics, configs or
//! data directory.
//!
//! The case ids (S1, S2, ...) are defined in `docs/user/limits.md`.

use std::fs;
use std::process::Command;

use metadata::ScramMechanism;
use protocol::kafka::Api;
use protocol::kafka::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse,
};
use security::base64;
use security::scram::Client as Scram;
use security::secret::Secret;
use serde_json::json;
use tests::certificates::CertificateAuthority;
use tests::paths;
use tests::seeded::SeededRng;
use tests::wire::Wire;

use crate::authentication::{sasl_authenticate, sasl_handshake};
use crate::fixture::{Fixture, is_apache_kafka, now_ms};
use crate::wire::Client;

/// The broker resource type in DescribeConfigs.
const BROKER: i8 = 4;

/// The secrets given to the broker, each with a description.
type Planted = Vec<(&'static str, String)>;

fn plain(port: u16, password: &str) -> i64 {
    let mut wire = Wire::connect(port).unwrap();
    sasl_handshake(&mut wire, "PLAIN");
    sasl_authenticate(&mut wire, format!("\0alice\0{password}").as_bytes()).0
}

fn scram(port: u16, password: &str) -> i64 {
    let mut wire = Wire::connect(port).unwrap();
    sasl_handshake(&mut wire, "SCRAM-SHA-256");
    let password = Secret::new(password.to_owned());
    let (client, first) = Scram::begin(ScramMechanism::Sha256, "alice", &password);
    let challenge = sasl_authenticate(&mut wire, first.as_bytes()).1;
    sasl_authenticate(&mut wire, client.prove(&challenge).unwrap().0.as_bytes()).0
}

fn token(port: u16, token: &str) -> bool {
    let mut wire = Wire::connect(port).unwrap();
    sasl_handshake(&mut wire, "OAUTHBEARER");
    sasl_authenticate(&mut wire, format!("n,,\x01auth=Bearer {token}\x01\x01").as_bytes())
        .1
        .is_empty()
}

/// Makes the broker process each kind of secret, and returns the secrets.
fn submit_secrets(fixture: &Fixture, ours: &CertificateAuthority, port: u16) -> Planted {
    let (password, guess, second) = ("first-4f1d90ab", "guess-77c0e1d2", "second-b3528cc1");
    assert_eq!((plain(port, password), plain(port, guess)), (0, 58));
    assert_eq!((scram(port, password), scram(port, guess)), (0, 58));
    let claims = json!({ "sub": "alice", "iss": "t", "aud": "t", "exp": now_ms() / 1000 + 600 });
    let accepted = ours.token("1", &claims).unwrap();
    let rejected = ours.token("1", &json!({ "sub": "mallory" })).unwrap();
    assert!(token(port, &accepted) && !token(port, &rejected));
    // Change the password with the CLI.
    fs::write(fixture.dir.join("second.password"), second).unwrap();
    let output = Command::new(paths::corelog().unwrap())
        .args(["user", "add", "alice", "--replace", "--bootstrap", &fixture.plan.bootstrap()])
        .arg("--password-file")
        .arg(fixture.dir.join("second.password"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!((plain(port, password), plain(port, second)), (58, 0));
    let key = fs::read_to_string(fixture.dir.join("server.key")).unwrap();
    let signature = |token: &str| token.rsplit('.').next().unwrap().to_owned();
    vec![
        ("the first password", password.to_owned()),
        ("a wrong password", guess.to_owned()),
        ("the second password", second.to_owned()),
        ("a password in base 64", base64::encode(password.as_bytes())),
        ("a token", signature(&accepted)),
        ("a rejected token", signature(&rejected)),
        ("a private key", key.lines().nth(1).unwrap().to_owned()),
    ]
}

#[test]
fn s28_no_secret_is_in_the_log_the_metrics_the_settings_or_on_disk() {
    if is_apache_kafka() {
        return;
    }
    let mut seeded = SeededRng::new(u64::from(std::process::id()) << 8 | 28);
    let (port, tls) =
        (paths::free_port(&mut seeded).unwrap(), paths::free_port(&mut seeded).unwrap());
    let config = format!(
        "[users.alice]\npassword-file = \"first.password\"\n\
         [[listeners]]\nname = \"TLS\"\naddress = \"127.0.0.1:{tls}\"\nprotocol = \"SSL\"\n\
         certificate = \"server.crt\"\nkey = \"server.key\"\n\
         [[listeners]]\nname = \"SASL\"\naddress = \"127.0.0.1:{port}\"\nprotocol = \"SASL_PLAINTEXT\"\n\
         mechanisms = [\"PLAIN\", \"SCRAM-SHA-256\", \"OAUTHBEARER\"]\n\
         [listeners.oauth]\njwks = \"keys.json\"\nissuer = \"t\"\naudience = [\"t\"]\n"
    );
    let mut fixture = Fixture::prepare("secrets", &config);
    let ours = CertificateAuthority::new(&fixture.dir, "ours").unwrap();
    ours.certificate("server").unwrap();
    let keys = json!({ "keys": [ours.public_key("1")] });
    fs::write(fixture.dir.join("keys.json"), keys.to_string()).unwrap();
    fs::write(fixture.dir.join("first.password"), "first-4f1d90ab\n").unwrap();
    fixture.plan.environment.push(("CORELOG_LOG".into(), "trace".into()));
    fixture.launch();
    let planted = submit_secrets(&fixture, &ours, port);
    assert!(
        fixture.log().contains("TRACE") || fixture.log().contains("DEBUG"),
        "verbose logging is not enabled"
    );

    let resource = DescribeConfigsResource {
        resource_type: BROKER,
        resource_name: "1",
        configuration_keys: None,
    };
    let request = DescribeConfigsRequest {
        resources: vec![resource],
        include_synonyms: true,
        include_documentation: true,
    };
    let response = Client::connect(fixture.plan.kafka).call(Api::DescribeConfigs, 4, &request);
    let settings = format!("{:?}", response.read::<DescribeConfigsResponse<'_>>());
    assert!(settings.contains("log.retention"), "{settings}");
    let metrics = fixture.plan.get("/metrics").unwrap() + &fixture.plan.get("/health").unwrap();
    for (what, secret) in &planted {
        assert!(!fixture.log().contains(secret), "{what} is in the log");
        assert!(!settings.contains(secret), "{what} is in the settings");
        assert!(!metrics.contains(secret), "{what} is in the metrics");
        let found = Command::new("grep").args(["-rlaF", secret]).arg(&fixture.plan.dir).output();
        let found = String::from_utf8(found.unwrap().stdout).unwrap();
        assert!(found.is_empty(), "{what} is on disk in {found}");
    }
    fixture.finish();
}

#[test]
fn s28_no_memory_goes_into_a_core_dump() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::start("core-dumps");
    let pid = fixture.broker().pid();
    assert_eq!(fs::read_to_string(format!("/proc/{pid}/coredump_filter")).unwrap(), "00000000\n");
    fixture.finish();
}
