//! Runs the example commands of `docs/user/acls.md` verbatim.

use std::fs;
use std::process::{Command, Output};

use tests::paths;

use crate::fixture::{Fixture, is_apache_kafka};

fn run(fixture: &Fixture, arguments: &[&str]) -> Output {
    let mut command = Command::new(paths::corelog().unwrap());
    command.args(arguments).env("CORELOG_BOOTSTRAP", fixture.plan.bootstrap());
    command.output().unwrap()
}

/// Runs a command that must succeed and returns its stdout.
fn stdout_of(fixture: &Fixture, arguments: &[&str]) -> String {
    let output = run(fixture, arguments);
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {printed}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn documented_acl_commands_work() {
    if is_apache_kafka() {
        return;
    }
    let config = "authorization = \"acl\"\nsuper-users = [\"User:ANONYMOUS\"]\n";
    let fixture = Fixture::start_with("acl-commands", config);
    let manual = fs::read_to_string(paths::root().join("docs/user/acls.md")).unwrap();
    let block = manual.split("```sh\n").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
    let commands: Vec<&str> = block.lines().collect();
    assert!(commands.len() >= 5, "the commands have moved: {commands:?}");
    for command in commands {
        let words: Vec<&str> = command.split_whitespace().collect();
        assert_eq!(words[0], "corelog");
        let printed = stdout_of(&fixture, &words[1..]);
        if words[2] == "explain" {
            assert!(printed.starts_with("User:alice may write on topic orders\n"), "{printed}");
        }
    }
    // The remaining ACLs are those not removed, and they round-trip through a file.
    let rules = stdout_of(&fixture, &["acl", "list", "--toml"]);
    assert!(rules.contains("User:bob") && !rules.contains("User:alice"), "{rules}");
    let file = fixture.dir.join("rules.toml");
    fs::write(
        &file,
        format!("{rules}\n[[rule]]\nallow = [\"carol\"]\noperations = [\"read\"]\ntopic = \"x\"\n"),
    )
    .unwrap();
    let file = file.to_str().unwrap();
    let plan = stdout_of(&fixture, &["acl", "apply", file, "--dry-run"]);
    assert_eq!(
        plan,
        "+ allow User:carol read on topic x\nwould add 1 and remove 0; nothing was changed\n"
    );
    assert!(!stdout_of(&fixture, &["acl", "list"]).contains("carol"));
    assert!(stdout_of(&fixture, &["acl", "apply", file]).ends_with("added 1, removed 0\n"));
    assert!(stdout_of(&fixture, &["acl", "list"]).contains("carol"));
    let output = run(&fixture, &["acl", "delete", "--principal", "carol", "--prefixed"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("no ACL matches"));
    assert!(stdout_of(&fixture, &["acl", "list"]).contains("carol"), "her rule is literal");
    fs::write(file, "").unwrap();
    assert!(stdout_of(&fixture, &["acl", "apply", file]).ends_with("added 0, removed 3\n"));
    // Invalid input fails with a helpful message.
    let output = run(
        &fixture,
        &["acl", "add", "--allow", "a", "--operation", "read", "--topic", "*", "--prefixed"],
    );
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("begin with an asterisk"));
    fixture.finish();
}
