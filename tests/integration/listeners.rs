//! Native and admin listeners use the same users, passwords and ACLs as Kafka listeners.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use security::base64;
use tests::certificates::CertificateAuthority;
use tests::paths;
use tests::seeded::SeededRng;

use crate::cli;
use crate::fixture::{Fixture, is_apache_kafka};
use crate::wait::eventually;

const PASSWORD: &str = "open sesame";
/// SASL session lifetime. Long enough for a client on a busy machine to reauthenticate.
const SESSION_LIFETIME: Duration = Duration::from_secs(4);

/// Starts a broker with ACLs, two users and a SASL listener for the given wire protocol. Also
/// returns that listener's port.
fn start(name: &str, wire_protocol: &str) -> (Fixture, u16) {
    let mut seeded = SeededRng::new(u64::from(std::process::id()) << 8 | name.len() as u64);
    let port = paths::free_port(&mut seeded).unwrap();
    let config = format!(
        "authorization = \"acl\"\nsuper-users = [\"User:ANONYMOUS\"]\n\
         [defaults]\n\"connections.max.reauth.ms\" = {}\n\
         [users.alice]\npassword-file = \"password\"\n[users.bob]\npassword-file = \"password\"\n\
         [[listeners]]\nname = \"USERS\"\naddress = \"127.0.0.1:{port}\"\nprotocol = \"SASL_PLAINTEXT\"\n\
         wire-protocol = \"{wire_protocol}\"\n",
        SESSION_LIFETIME.as_millis()
    );
    let mut fixture = Fixture::prepare(name, &config);
    fs::write(fixture.dir.join("password"), PASSWORD).unwrap();
    fixture.launch();
    (fixture, port)
}

/// Builds a `corelog` command that connects to `port` as `user`.
fn corelog(
    fixture: &Fixture,
    (wire_protocol, port, user): (&str, u16, &str),
    words: &[&str],
) -> Command {
    let mut command = Command::new(paths::corelog().unwrap());
    command.args(words).args([
        "--protocol",
        wire_protocol,
        "--bootstrap",
        &format!("127.0.0.1:{port}"),
    ]);
    command.args(["--user", user, "--user-password-file"]).arg(fixture.dir.join("password"));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs a command to completion. Returns whether it succeeded, and its stdout and stderr.
fn run(mut command: Command, input: &str) -> (bool, String) {
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&printed).into_owned())
}

fn allow(fixture: &Fixture, user: &str, rule: &[&str]) {
    cli::run(&fixture.plan, &[&["acl", "add", "--allow", user], rule].concat());
}

/// Checks that clients of one wire protocol authenticate, are authorized by ACLs, and keep working
/// beyond the session lifetime.
fn check_users_and_acls(wire_protocol: &str) {
    if is_apache_kafka() {
        return;
    }
    let (fixture, port) = start(&format!("listeners-{wire_protocol}"), wire_protocol);
    let by = |user| (wire_protocol, port, user);
    drop(fixture.topic("orders", &[]));
    let (succeeded, printed) = run(corelog(&fixture, by("alice"), &["produce", "orders"]), "one\n");
    assert!(!succeeded && printed.contains("TOPIC_AUTHORIZATION_FAILED"), "{printed}");
    allow(&fixture, "User:alice", &["--operation", "all", "--topic", "orders"]);

    // Only a reauthentication raises this difference; a reconnect does not.
    let metric = |name: &str| fixture.plan.metric(name).unwrap();
    let surplus =
        || metric("corelog_authentications_total") - metric("corelog_connections_accepted_total");
    let before = surplus();
    let mut reading =
        corelog(&fixture, by("alice"), &["consume", "orders", "--offset", "earliest"]);
    let mut reading = reading.spawn().unwrap();
    let mut lines = BufReader::new(reading.stdout.take().unwrap()).lines();
    for (line, count) in [("one", 4.0), ("two", 8.0)] {
        let (succeeded, printed) =
            run(corelog(&fixture, by("alice"), &["produce", "orders"]), line);
        assert!(succeeded, "{printed}");
        assert_eq!(lines.next().unwrap().unwrap(), line);
        eventually("the consumer reauthenticates", || surplus() >= before + count);
    }
    reading.kill().unwrap();
    reading.wait().unwrap();

    let (succeeded, _) = run(corelog(&fixture, by("bob"), &["produce", "orders"]), "three\n");
    assert!(!succeeded, "bob has no ACL and must be denied");
    let (succeeded, printed) = run(corelog(&fixture, by("carol"), &["topic", "list"]), "");
    assert!(!succeeded && printed.contains("Authentication failed"), "{printed}");
    fixture.finish();
}

#[test]
fn native_clients_are_authenticated_and_authorized() {
    check_users_and_acls("native");
}

#[test]
fn client_reauthenticates_over_kafka_protocol() {
    check_users_and_acls("kafka");
}

#[test]
fn bench_uses_tls_and_sasl_over_both_protocols() {
    if is_apache_kafka() {
        return;
    }
    for wire_protocol in ["kafka", "native"] {
        let name = format!("bench-{wire_protocol}");
        let mut seeded = SeededRng::new(u64::from(std::process::id()) << 8 | name.len() as u64);
        let port = paths::free_port(&mut seeded).unwrap();
        let config = format!(
            "[defaults]\n\"connections.max.reauth.ms\" = 8000\n\
             [users.alice]\npassword-file = \"password\"\n\
             [[listeners]]\nname = \"USERS\"\naddress = \"127.0.0.1:{port}\"\nprotocol = \"SASL_SSL\"\n\
             wire-protocol = \"{wire_protocol}\"\ncertificate = \"server.crt\"\nkey = \"server.key\"\n"
        );
        let mut fixture = Fixture::prepare(&name, &config);
        fs::write(fixture.dir.join("password"), PASSWORD).unwrap();
        let ca = CertificateAuthority::new(&fixture.dir, "ca").unwrap();
        ca.certificate("server").unwrap();
        fixture.launch();
        let bench = |user, duration| {
            let words = ["bench", "end-to-end", "--rate", "100", "--warm-up", "0s", "--json", "-"];
            let mut command = corelog(&fixture, (wire_protocol, port, user), &words);
            command.args(["--duration", duration, "--ca"]).arg(ca.file("ca"));
            run(command, "")
        };
        // The run outlasts the first SASL session.
        let (succeeded, printed) = bench("alice", "9s");
        assert!(succeeded && printed.contains(r#""unread_records":0"#), "{printed}");
        assert!(!printed.contains(PASSWORD), "{printed}");
        let (succeeded, printed) = bench("carol", "1s");
        assert!(!succeeded && printed.contains("Authentication failed"), "{printed}");
        fixture.finish();
    }
}

/// Sends an HTTP GET, optionally with basic authentication. Returns the status and the whole
/// response.
fn get(port: u16, path: &str, user: Option<(&str, &str)>) -> (u16, String) {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let authorization = user.map(|(user, password)| {
        let pair = base64::encode(format!("{user}:{password}").as_bytes());
        format!("Authorization: Basic {pair}\r\n")
    });
    let request = format!("GET {path} HTTP/1.1\r\n{}\r\n", authorization.unwrap_or_default());
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let status = response.split(' ').nth(1).unwrap().parse().unwrap();
    (status, response)
}

#[test]
fn metrics_require_describe_permission_on_cluster() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, port) = start("listeners-admin", "admin");
    allow(&fixture, "User:alice", &["--operation", "describe", "--cluster"]);
    let (status, response) = get(port, "/metrics", None);
    assert!(status == 401 && response.contains("WWW-Authenticate: Basic"), "{response}");
    assert_eq!(get(port, "/metrics", Some(("alice", "a guess"))).0, 401);
    assert_eq!(get(port, "/metrics", Some(("bob", PASSWORD))).0, 403);
    let (status, response) = get(port, "/metrics", Some(("alice", PASSWORD)));
    assert!(status == 200 && response.contains("corelog_connections"), "{response}");
    fixture.topic("payroll", &[]);
    let has_topic = || get(port, "/metrics", Some(("alice", PASSWORD))).1.contains("payroll");
    assert!(fixture.plan.get("/metrics").unwrap().contains("payroll") && !has_topic());
    allow(&fixture, "User:alice", &["--operation", "describe", "--topic", "payroll"]);
    assert!(has_topic());
    assert_eq!(get(port, "/health", None).0, 200, "probes have no password");
    let log = fixture.log();
    assert!(!log.contains("a guess") && !log.contains(PASSWORD), "a password is in the log");
    fixture.finish();
}
