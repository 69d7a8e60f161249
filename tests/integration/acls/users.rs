//! Authenticated users get the permissions that ACLs grant to their principal.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use tests::paths;
use tests::seeded::SeededRng;

use crate::cli;
use crate::fixture::{Fixture, is_apache_kafka};

/// Runs a command as `user` on the SASL listener. Returns stdout on success and stderr on failure.
fn run(fixture: &Fixture, port: u16, user: &str, arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new(paths::corelog().unwrap());
    command.args(arguments).env("CORELOG_BOOTSTRAP", format!("127.0.0.1:{port}"));
    command.env("CORELOG_USER", user);
    command.env("CORELOG_USER_PASSWORD_FILE", fixture.dir.join("password"));
    cli::result(&mut command, "hello\n")
}

#[test]
fn s24_acls_apply_to_the_authenticated_principal() {
    if is_apache_kafka() {
        return;
    }
    let mut seeded = SeededRng::new(u64::from(std::process::id()) << 8 | 24);
    let port = paths::free_port(&mut seeded).unwrap();
    let users = ["admin", "alice", "bob"];
    let users = users.map(|name| format!("[users.{name}]\npassword-file = \"password\"\n"));
    let config = format!(
        "authorization = \"acl\"\nsuper-users = [\"User:admin\"]\naudit-topic = true\n{}\n[[listeners]]\n\
         name = \"SASL\"\naddress = \"127.0.0.1:{port}\"\nprotocol = \"SASL_PLAINTEXT\"\n",
        users.concat()
    );
    let mut fixture = Fixture::prepare("acl-users", &config);
    fs::write(fixture.dir.join("password"), "a confidential password\n").unwrap();
    fixture.launch();
    let by = |user: &str, arguments: &[&str]| run(&fixture, port, user, arguments);

    by("admin", &["topic", "create", "orders"]).unwrap();
    let rule = ["acl", "add", "--allow", "alice", "--operation", "write", "--topic", "orders"];
    by("admin", &rule).unwrap();
    by("alice", &["produce", "orders"]).unwrap();
    // Write permission does not imply read permission, and a user without ACLs may do nothing.
    for (user, arguments) in [
        ("alice", &["consume", "orders", "--exit"][..]),
        ("bob", &["produce", "orders"]),
        ("alice", &rule),
    ] {
        let rejected = by(user, arguments).expect_err("the user is not authorized");
        let is_denied =
            ["Not allowed", "authorization failed"].iter().any(|it| rejected.contains(it));
        assert!(is_denied, "{user} {arguments:?}: {rejected}");
    }
    assert_eq!(by("bob", &["topic", "list"]).unwrap().matches("orders").count(), 0);
    assert_eq!(by("admin", &["consume", "orders", "--exit"]).unwrap(), "hello\n");

    // The audit log names the denied principal and the change, but no password.
    let log = fixture.log();
    for expected in ["principal=\"User:bob\"", "CreateAcls", "authenticated"] {
        assert!(log.contains(expected), "{expected} is missing in:\n{log}");
    }
    assert!(!log.contains("a confidential password"), "{log}");
    by("mallory", &["topic", "list"]).expect_err("there is no such user");
    by("alice", &["consume", "__corelog_audit", "--exit"])
        .expect_err("alice has no ACL for the audit topic");
    let events = [
        ("login", "alice"),          // terminology: allow
        ("login-failed", "mallory"), // terminology: allow
        ("refused", "bob"),
        ("changed", "CreateAcls"),
    ];
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        let topic = by("admin", &["consume", "__corelog_audit", "--exit"]).unwrap();
        assert!(!topic.contains("a confidential password"), "{topic}");
        let is_there = |(event, about): &(&str, &str)| {
            let event = format!("\"event\":\"{event}\"");
            topic.lines().any(|line| line.contains(&event) && line.contains(about))
        };
        if events.iter().all(is_there) {
            break;
        }
        assert!(Instant::now() < deadline, "{topic}");
    }
    fixture.finish();
}
