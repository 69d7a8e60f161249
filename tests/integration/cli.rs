//! Runs the `corelog` command line and other child processes.

use std::io::Write;
use std::process::{Child, Command, Output, Stdio};

use tests::broker::LaunchPlan;
use tests::paths;

/// A child process that is killed when the test ends, even on failure.
pub(crate) struct KillOnDrop(pub(crate) Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // The process may already have exited.
        let _killed = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Builds a `corelog` command that connects to the broker's Kafka listener.
pub(crate) fn command(plan: &LaunchPlan, arguments: &[&str]) -> Command {
    let mut command = Command::new(paths::corelog().unwrap());
    command.args(arguments).args(["--bootstrap", &plan.bootstrap()]);
    command
}

/// Runs `corelog` against the broker, asserts that it succeeds and returns its stdout.
#[track_caller]
pub(crate) fn run(plan: &LaunchPlan, arguments: &[&str]) -> String {
    stdout(&mut command(plan, arguments), "")
}

/// Runs a command with `input` on stdin, asserts that it succeeds and returns its stdout.
#[track_caller]
pub(crate) fn stdout(command: &mut Command, input: &str) -> String {
    let output = output(command, input);
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a command with `input` on stdin. Returns stdout on success and stderr on failure.
pub(crate) fn result(command: &mut Command, input: &str) -> Result<String, String> {
    let output = output(command, input);
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Runs a command to completion with `input` on stdin.
pub(crate) fn output(command: &mut Command, input: &str) -> Output {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // A command that fails early may exit before it reads its input.
    let _unread = child.stdin.take().unwrap().write_all(input.as_bytes());
    child.wait_with_output().unwrap()
}
