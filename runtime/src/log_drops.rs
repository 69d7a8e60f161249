//! Process-wide counts of log lines that were not written. The binary's log writer increments them,
//! and the metrics endpoints report them.

use std::sync::atomic::AtomicU64;

/// Lines dropped because standard error did not accept them fast enough.
pub static BLOCKED: AtomicU64 = AtomicU64::new(0);
/// Lines suppressed because they repeated too often.
pub static REPEATED: AtomicU64 = AtomicU64::new(0);
