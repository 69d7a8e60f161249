//! Fault injection and latency settings of the simulated disk.

use std::time::Duration;

/// The kinds of disk operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskOp {
    /// `File::read_at`, `Disk::read_to_end`.
    Read,
    /// `File::write_chunk`, `File::zero`, the write in `Disk::replace`.
    Write,
    /// `File::sync`, `Disk::sync_dir`, the syncs in `Disk::replace`.
    Sync,
    /// `File::allocate`.
    Allocate,
    /// Opening, creating, renaming, removing, listing, truncating.
    Name,
}

/// The write cache of a simulated device, which decides what a failed sync loses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WriteCache {
    /// A failed sync loses only writes to its own file.
    #[default]
    None,
    /// A volatile cache without FUA. A failed sync loses the unsynced writes of all files, and
    /// other syncs may succeed on the device before the failure is reported.
    Volatile,
    /// Loses writes like `Volatile`, but the runtime does not track flushes. Tests use it to show
    /// that acknowledged records are lost without that tracking.
    Unreported,
}

/// How long operations take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Latency {
    /// Minimum latency.
    pub min: Duration,
    /// Maximum additional latency, uniformly distributed.
    pub jitter: Duration,
}

impl Latency {
    /// Zero latency: the operation completes without yielding.
    pub const NONE: Self = Self { min: Duration::ZERO, jitter: Duration::ZERO };

    const fn micros(least: u64, spread: u64) -> Self {
        Self { min: Duration::from_micros(least), jitter: Duration::from_micros(spread) }
    }
}

/// The budgets of a simulated cloud volume, shared by reads and writes. An operation waits until
/// both budgets cover it, and then takes its usual latency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskBudget {
    /// Operations per second; at least 1.
    pub iops: u32,
    /// Bytes per second; at least 1.
    pub bytes_per_second: u32,
    /// How the budgets are refilled.
    pub refill: Refill,
}

/// How a [`DiskBudget`] is refilled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refill {
    /// Continuously, into a token bucket that holds the budget of this much time.
    Bucket(Duration),
    /// At the start of each slice of this length, like the block throttle of Linux cgroups. Unused
    /// budget expires with its slice.
    Slices(Duration),
}

/// Faults and latencies of a simulated disk. Probabilities are per operation, from 0 to 1.
#[derive(Clone, Debug, PartialEq)]
pub struct DiskFaults {
    /// Inject random faults only for paths that contain this string. Empty matches all paths.
    pub only: String,
    /// Probability that a read fails.
    pub read_error: f64,
    /// Probability that a read returns a stale version of a block.
    pub read_old: f64,
    /// Probability that a read returns one flipped bit. The stored data stays intact.
    pub read_flip: f64,
    /// Probability that a write fails. An unknown part of it may have been written.
    pub write_error: f64,
    /// Probability of a short write that reports a full disk although space is available.
    pub write_short: f64,
    /// Probability that a write succeeds but goes to another position in the same file.
    pub write_misdirected: f64,
    /// Probability that a sync fails. The writes it would have covered are lost, and the next sync
    /// succeeds.
    pub sync_error: f64,
    /// If true, syncs and synchronous writes succeed without making anything durable.
    pub sync_is_noop: bool,
    /// The device's size; unbounded if `None`.
    pub capacity_bytes: Option<u64>,
    /// Read latency.
    pub read: Latency,
    /// Write latency.
    pub write: Latency,
    /// Sync latency. Also added to synchronous writes.
    pub sync: Latency,
    /// Latency of all other operations.
    pub name: Latency,
    /// Bandwidth limit shared by reads and writes, applied on top of their latency. `None` is
    /// unlimited.
    pub bytes_per_second: Option<u32>,
    /// The budgets of a cloud volume. `None` is unlimited.
    pub budget: Option<DiskBudget>,
    /// Probability that an operation takes `outlier_time` longer.
    pub outlier: f64,
    /// Extra latency of an outlier operation.
    pub outlier_time: Duration,
    /// Cut the power after this many operations in total; no operation completes afterwards (see
    /// [`SimDisk::halted`](super::SimDisk::halted)).
    pub halt_after_ops: Option<u64>,
}

impl Default for DiskFaults {
    /// A healthy NVMe device.
    fn default() -> Self {
        Self {
            only: String::new(),
            read_error: 0.0,
            read_old: 0.0,
            read_flip: 0.0,
            write_error: 0.0,
            write_short: 0.0,
            write_misdirected: 0.0,
            sync_error: 0.0,
            sync_is_noop: false,
            capacity_bytes: None,
            read: Latency::micros(60, 60),
            write: Latency::micros(20, 60),
            sync: Latency::micros(30, 200),
            name: Latency::micros(20, 100),
            bytes_per_second: None,
            budget: None,
            outlier: 0.0,
            outlier_time: Duration::from_secs(60),
            halt_after_ops: None,
        }
    }
}

impl DiskFaults {
    /// A healthy device with zero latency, for tests that create many crash images.
    pub fn instant() -> Self {
        let none = Latency::NONE;
        Self { read: none, write: none, sync: none, name: none, ..Self::default() }
    }
}

/// How a power cut treats unsynced sectors.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CrashPlan {
    /// Probability that a sector of a torn write has the new contents. (A quarter of the writes are
    /// lost entirely, and a quarter survive intact.)
    pub survive: f64,
    /// Probability that an unsynced sector contains garbage.
    pub garbage: f64,
}
