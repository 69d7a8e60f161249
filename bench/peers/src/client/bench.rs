//! Records by `corelog bench produce`. One thread carries them and does little, so that on a small machine the tail is the broker's
//! and the disk's, not that of a client's threads which wait for each other.

use std::process::{Command, Stdio};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Outcome, Target};
use crate::PeersError;

/// Records of 1 KiB at a steady rate, with acks=all.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct BenchJob {
    pub(crate) target: Target,
    /// Records a second.
    pub(crate) rate: u64,
    pub(crate) linger_ms: u32,
    pub(crate) duration: Duration,
}

pub(crate) fn run(job: &BenchJob) -> Result<Outcome, PeersError> {
    let mut command = Command::new(tests::place::corelog()?);
    command.args(["bench", "produce", "--json", "-", "--warm-up", "1s"]);
    command.args(["--bootstrap", &job.target.bootstrap, "--topic", &job.target.topic]);
    command.args(["--partitions", &job.target.partitions.to_string()]);
    command.args(["--rate", &job.rate.to_string(), "--linger", &format!("{}ms", job.linger_ms)]);
    command.args(["--duration", &format!("{}ms", job.duration.as_millis())]);
    let output = command.stdin(Stdio::null()).output()?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(PeersError::Client(format!("corelog bench: {said}")));
    }
    let row: Value = serde_json::from_slice(&output.stdout)?;
    let mut outcome = Outcome::default();
    // No counts: the harness would divide by them what the broker used in the warm-up, too.
    for (ours, its) in [
        ("seconds", "seconds"),
        ("ack_p50_us", "p50_us"),
        ("ack_p99_us", "p99_us"),
        ("ack_p999_us", "p999_us"),
        ("gap_p99_us", "client_gap_p99_us"),
    ] {
        let missing = || PeersError::Client(format!("corelog bench tells no {its}"));
        outcome.set(ours, row[its].as_f64().ok_or_else(missing)?);
    }
    Ok(outcome)
}
