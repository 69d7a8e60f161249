//! Reads the offsets topic with external tools: an independent Python decoder and Kafka's own
//! formatter.

use std::io;
use std::process::{Command, Stdio};

use tests::broker::LaunchPlan;
use tests::paths;
use tests::suite::is_ci;

/// The name of this case in `--only` and in the output.
pub(crate) const NAME: &str = "offsets-topic";

/// Runs the decoder and returns its last line of output.
///
/// # Errors
/// Fails if the decoder cannot be started.
pub(crate) fn run(plan: &LaunchPlan) -> io::Result<Result<String, String>> {
    let (python, kafka) =
        (paths::tools().join("venv/bin/python"), paths::tools().join("java/kafka"));
    if !python.is_file() || !kafka.is_dir() {
        let message = "not run: no Python environment, or no Kafka's jars; see ci/tools".to_owned();
        return Ok(if is_ci() { Err(message) } else { Ok(message) });
    }
    let done = Command::new(python)
        .arg(paths::clients().join("python/offsets_topic.py"))
        .arg(plan.bootstrap())
        .arg(kafka.join("*"))
        .stdin(Stdio::null())
        .output()?;
    let output = String::from_utf8_lossy(&done.stdout);
    let errors = String::from_utf8_lossy(&done.stderr);
    let last_line = output
        .lines()
        .last()
        .or(errors.trim_end().lines().last())
        .unwrap_or("no output")
        .to_owned();
    Ok(if done.status.success() { Ok(last_line) } else { Err(last_line) })
}
