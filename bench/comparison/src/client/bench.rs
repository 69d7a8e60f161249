//! Produces records with `corelog bench produce`. That client uses one lightly loaded thread, so on
//! a small machine tail latency reflects the broker and the disk rather than contention among
//! client threads.

use std::process::{Command, Stdio};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Outcome, Target};
use crate::BenchError;

/// Produces 1 KiB records at a fixed rate with acks=all.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct BenchJob {
    pub(crate) target: Target,
    /// Records per second.
    pub(crate) rate: u64,
    pub(crate) linger_ms: u32,
    pub(crate) duration: Duration,
}

pub(crate) fn run(job: &BenchJob) -> Result<Outcome, BenchError> {
    let mut command = Command::new(tests::paths::corelog()?);
    command.args(["bench", "produce", "--json", "-", "--warm-up", "1s"]);
    command.args(["--bootstrap", &job.target.bootstrap, "--topic", &job.target.topic]);
    command.args(["--partitions", &job.target.partitions.to_string()]);
    command.args(["--rate", &job.rate.to_string(), "--linger", &format!("{}ms", job.linger_ms)]);
    command.args(["--duration", &format!("{}ms", job.duration.as_millis())]);
    let output = command.stdin(Stdio::null()).output()?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(BenchError::Client(format!("corelog bench: {stderr}")));
    }
    let row: Value = serde_json::from_slice(&output.stdout)?;
    let mut outcome = Outcome::default();
    // Omit record counts: the harness would divide the broker's usage, which includes the warm-up,
    // by them.
    for (ours, its) in [
        ("seconds", "seconds"),
        ("ack_p50_us", "p50_us"),
        ("ack_p99_us", "p99_us"),
        ("ack_p999_us", "p999_us"),
        ("gap_p99_us", "client_gap_p99_us"),
    ] {
        let missing = || BenchError::Client(format!("corelog bench did not report {its}"));
        outcome.set(ours, row[its].as_f64().ok_or_else(missing)?);
    }
    Ok(outcome)
}
