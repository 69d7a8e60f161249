//! The history that test clients record: one JSON line per completed operation.

pub mod transactions;

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use serde::{Deserialize, Serialize};

/// The value a consumer reports for a record whose bytes no producer could have sent.
pub const DAMAGED: u64 = u64::MAX;

/// Nanoseconds of the machine's monotonic clock, which all processes of a run share.
pub type Instant = u64;

/// The outcome of a send.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// Acknowledged.
    Ok,
    /// Definitely not applied.
    Fail,
    /// Unknown: the record may or may not have been appended.
    Info,
}

/// One finished operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "f", rename_all = "lowercase")]
pub enum Entry {
    /// Declares a producer before its first send.
    Writer { w: String, idempotent: bool },
    /// One sent record. `p` is topic/partition; `v` is unique in the history and increases per
    /// producer.
    Send {
        w: String,
        p: String,
        v: u64,
        t0: Instant,
        t1: Instant,
        #[serde(rename = "type")]
        outcome: Outcome,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        offset: Option<u64>,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        error: String,
    },
    /// Records returned by one poll of a consumer that reads the partition from its start.
    Poll { w: String, p: String, t0: Instant, t1: Instant, r: Vec<(u64, u64)> },
    /// Records read by the fresh consumer that drains every partition after the last fault.
    Drain { p: String, r: Vec<(u64, u64)> },
}

/// Reads a history file, ignoring a truncated last line.
///
/// # Errors
/// Fails if the file cannot be read, or if a line other than the last cannot be parsed.
pub fn read(path: &Path) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    let mut lines = BufReader::new(File::open(path)?).split(b'\n').peekable();
    while let Some(line) = lines.next() {
        let line = line?;
        match serde_json::from_slice(&line) {
            Ok(entry) => entries.push(entry),
            Err(error) if lines.peek().is_some() => return Err(io::Error::other(error)),
            Err(_) => {}
        }
    }
    Ok(entries)
}
