//! Native and admin listeners use the same users, passwords and ACLs as Kafka listeners.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use security::base64;
use tests::place;
use tests::seeded::Seeded;

use crate::fixture::{Fixture, is_foreign};

const PASSWORD: &str = "open sesame";
/// SASL session lifetime. Long enough for a client on a busy machine to reauthenticate.
const LOGIN: Duration = Duration::from_secs(4);

/// Starts a broker with ACLs, two users and a SASL listener for the given wire protocol. Also
/// returns that listener's port.
fn start(name: &str, dialect: &str) -> (Fixture, u16) {
    let mut seeded = Seeded::new(u64::from(std::process::id()) << 8 | name.len() as u64);
    let port = place::free_port(&mut seeded).unwrap();
    let config = format!(
        "authorization = \"acl\"\nsuper-users = [\"User:ANONYMOUS\"]\n\
         [defaults]\n\"connections.max.reauth.ms\" = {}\n\
         [users.alice]\npassword-file = \"password\"\n[users.bob]\npassword-file = \"password\"\n\
         [[listeners]]\nname = \"USERS\"\naddress = \"127.0.0.1:{port}\"\nprotocol = \"SASL_PLAINTEXT\"\n\
         wire-protocol = \"{dialect}\"\n",
        LOGIN.as_millis()
    );
    let mut fixture = Fixture::prepare(name, &config);
    fs::write(fixture.dir.join("password"), PASSWORD).unwrap();
    fixture.launch();
    (fixture, port)
}

/// Builds a `corelog` command that connects to `port` as `user`.
fn corelog(fixture: &Fixture, (dialect, port, user): (&str, u16, &str), words: &[&str]) -> Command {
    let mut command = Command::new(place::corelog().unwrap());
    command.args(words).args(["--protocol", dialect, "--bootstrap", &format!("127.0.0.1:{port}")]);
    command.args(["--user", user, "--user-password-file"]).arg(fixture.dir.join("password"));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs a command to completion. Returns whether it succeeded, and its stdout and stderr.
fn run(mut command: Command, input: &str) -> (bool, String) {
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&said).into_owned())
}

fn allow(fixture: &Fixture, user: &str, rule: &[&str]) {
    let mut command = Command::new(place::corelog().unwrap());
    command.args(["acl", "add", "--allow", user, "--bootstrap", &fixture.plan.bootstrap()]);
    let output = command.args(rule).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Checks that clients of one wire protocol authenticate, are authorized by ACLs, and keep working
/// beyond the session lifetime.
fn users_come_by(dialect: &str) {
    if is_foreign() {
        return;
    }
    let (fixture, port) = start(&format!("listeners-{dialect}"), dialect);
    let by = |user| (dialect, port, user);
    drop(fixture.topic("orders", &[]));
    let (may, said) = run(corelog(&fixture, by("alice"), &["produce", "orders"]), "one\n");
    assert!(!may && said.contains("TOPIC_AUTHORIZATION_FAILED"), "{said}");
    allow(&fixture, "User:alice", &["--operation", "all", "--topic", "orders"]);

    let mut reading =
        corelog(&fixture, by("alice"), &["consume", "orders", "--offset", "earliest"]);
    let mut reading = reading.spawn().unwrap();
    let mut lines = BufReader::new(reading.stdout.take().unwrap()).lines();
    for line in ["one", "two"] {
        let (may, said) = run(corelog(&fixture, by("alice"), &["produce", "orders"]), line);
        assert!(may, "{said}");
        assert_eq!(lines.next().unwrap().unwrap(), line);
        // Sleep on purpose, so that the consumer has to reauthenticate.
        std::thread::sleep(LOGIN * 2);
    }
    reading.kill().unwrap();
    reading.wait().unwrap();

    let (may, _) = run(corelog(&fixture, by("bob"), &["produce", "orders"]), "three\n");
    assert!(!may, "bob has no ACL and must be denied");
    let (may, said) = run(corelog(&fixture, by("carol"), &["topic", "list"]), "");
    assert!(!may && said.contains("Authentication failed"), "{said}");
    let log = fixture.log();
    assert!(!log.contains("session expired"), "a client did not reauthenticate: {log}");
    fixture.finish();
}

#[test]
fn native_clients_are_users_too() {
    users_come_by("native");
}

#[test]
fn our_client_renews_its_login() {
    users_come_by("kafka");
}

/// Sends an HTTP GET, optionally with basic authentication. Returns the status and the whole
/// response.
fn get(port: u16, path: &str, user: Option<(&str, &str)>) -> (u16, String) {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let login = user.map(|(user, password)| {
        let pair = base64::encode(format!("{user}:{password}").as_bytes());
        format!("Authorization: Basic {pair}\r\n")
    });
    let request = format!("GET {path} HTTP/1.1\r\n{}\r\n", login.unwrap_or_default());
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let status = answer.split(' ').nth(1).unwrap().parse().unwrap();
    (status, answer)
}

#[test]
fn metrics_are_for_those_who_may_describe_the_cluster() {
    if is_foreign() {
        return;
    }
    let (fixture, port) = start("listeners-admin", "admin");
    allow(&fixture, "User:alice", &["--operation", "describe", "--cluster"]);
    let (status, answer) = get(port, "/metrics", None);
    assert!(status == 401 && answer.contains("WWW-Authenticate: Basic"), "{answer}");
    assert_eq!(get(port, "/metrics", Some(("alice", "a guess"))).0, 401);
    assert_eq!(get(port, "/metrics", Some(("bob", PASSWORD))).0, 403);
    let (status, answer) = get(port, "/metrics", Some(("alice", PASSWORD)));
    assert!(status == 200 && answer.contains("corelog_connections"), "{answer}");
    assert_eq!(get(port, "/health", None).0, 200, "probes have no password");
    let log = fixture.log();
    assert!(!log.contains("a guess") && !log.contains(PASSWORD), "a password is in the log");
    fixture.finish();
}
