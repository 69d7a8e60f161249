//! Tests that Apache Flink's Kafka sink writes exactly once while its process and brokers are
//! killed.
//!
//! Flink commits transactions after each checkpoint. A process that resumes from a checkpoint
//! commits that checkpoint's transactions, although another process started them, and aborts the
//! rest, which would otherwise stay open for 15 minutes.

use std::fs;
use std::io;
use std::process::Command;

use tests::paths;

use crate::numbers::{Numbers, Process};

pub(crate) const NAME: &str = "flink";

/// The sink's transaction naming strategies. To find leftover transactions it either probes ids or
/// has the brokers list them.
const NAMINGS: [&str; 2] = ["INCREMENTING", "POOLING"];
/// Number of records per kill: about ten seconds of work.
const NUMBERS: usize = 20_000;

/// Returns the reason if this test cannot run on this machine.
pub(crate) fn missing() -> Option<&'static str> {
    let program = paths::tools().join("flink/classes/Numbers.class");
    (!program.is_file()).then_some("no Flink; see ci/tools flink")
}

/// Runs the test with each naming strategy, killing Flink and a broker `kills` times each. Returns
/// the number of records written.
pub(crate) fn run(kills: usize) -> io::Result<usize> {
    let count = NUMBERS * (kills + 1);
    for naming in NAMINGS {
        let name = |error| io::Error::other(format!("{naming}: {error}"));
        write(naming, count, kills).map_err(name)?;
    }
    Ok(count * NAMINGS.len())
}

fn write(naming: &str, count: usize, kills: usize) -> io::Result<()> {
    let mut numbers = Numbers::start("flink")?;
    let checkpoints = numbers.dir.join("checkpoints");
    fs::create_dir(&checkpoints)?;
    let flink = paths::tools().join("flink");
    let path =
        [flink.join("classes"), flink.join("jars/*")].map(|it| it.to_string_lossy().into_owned());
    let mut command = Command::new("java");
    command.args(["-Xmx768m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]);
    command.args(["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", &path.join(":")]);
    command.args(["Numbers", &numbers.cluster.bootstrap(), numbers.topic, &count.to_string()]);
    command.arg(&checkpoints).arg(naming);
    let mut process = Process::start(command, &numbers.dir.join("flink.log"))?;
    for turn in 0..kills {
        numbers.await_more(|| process.must_run())?;
        process.kill()?;
        numbers.await_more(|| process.must_run())?;
        numbers.kill_broker(turn)?;
    }
    process.wait()?;
    numbers.await_all(count)?;
    numbers.stop()
}
