//! Measures the disk without a broker: one thread writes a block and waits until it is durable.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::{Duration, Instant};

use super::produce::sleep_until;
use super::{DeviceJob, Outcome};
use crate::BenchError;

const BLOCK_BYTES: usize = 4096;
/// Size of the file, which is written circularly.
const FILE_BYTES: u64 = 64 << 20;
/// Writes per second; about the rate of a broker's journal at a few thousand records per second.
const RATE: u32 = 300;

/// A block aligned for direct I/O.
#[repr(align(4096))]
struct Block([u8; BLOCK_BYTES]);

pub(crate) fn run(job: &DeviceJob) -> Result<Outcome, BenchError> {
    let file = open(&job.file)?;
    let block = Box::new(Block([7; BLOCK_BYTES]));
    let mut latency = super::histogram();
    let interval = Duration::from_secs(1) / RATE;
    let writes = (job.duration.as_secs_f64() * f64::from(RATE)) as u32;
    let started = Instant::now();
    for count in 0..writes {
        let due = started + interval * count;
        sleep_until(due);
        file.write_all_at(&block.0, u64::from(count) * BLOCK_BYTES as u64 % FILE_BYTES)?;
        latency.saturating_record(due.elapsed().as_nanos() as u64);
    }
    let mut outcome = Outcome::default();
    outcome.set("seconds", started.elapsed().as_secs_f64());
    outcome.set("records", f64::from(writes));
    outcome.set("bytes", f64::from(writes) * BLOCK_BYTES as f64);
    outcome.set_latency("ack", &latency);
    Ok(outcome)
}

/// Creates the file and pre-writes all its blocks, so that later writes do not change its extents.
fn open(path: &Path) -> Result<File, BenchError> {
    let mut plain = File::create(path)?;
    for _ in 0..FILE_BYTES >> 20 {
        plain.write_all(&[0; 1 << 20])?;
    }
    plain.sync_all()?;
    let flags = libc::O_DIRECT | libc::O_DSYNC;
    Ok(OpenOptions::new().write(true).custom_flags(flags).open(path)?)
}
