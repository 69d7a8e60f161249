//! The storage engine: each shard's journal and partition logs.
//!
//! ```text
//! DataDir   a log directory's identity and lock
//! Store     a shard's journal and the logs it owns: create, durable, tick, close
//! Log       one partition: append, read, offset_for_time, trim
//! ```
//! Guarantees:
//! * The order of appends is fixed when [`Log::append`] returns.
//! * Everything that a durable ticket covers survives a power loss.
//! * Data that fails its checksum is never returned.
//! * Corruption is reported with its offsets and is never silently skipped.
//!
//! The on-disk format is specified in `docs/internals/format.md`.

mod bytes;
mod checkpoint;
mod checksum;
mod compact;
mod config;
mod device;
mod error;
mod journal;
pub mod limits;
mod log;
mod manifest;
pub mod reserve;
mod segment;
mod store;

pub use config::{
    CompactionConfig, CompactionLimits, DirectoryOwner, LogConfig, StoreConfig, TimestampType,
    Tuning,
};
pub use device::{Device, DeviceLimits, DeviceStats};
pub use error::{AppendError, FenceReason, Fenced, OpenError, ReadError, StoreError};
pub use log::producers::sequence_precedes;
pub use log::{AbortedSpan, CompactionBounds, SegmentSummary, TimeSearch};
pub use log::{
    AbortedTransaction, ActiveProducer, AppendContext, AppendInfo, AppendOrigin, Log, LogObserver,
    ReadLimit, ReadOutcome, ReadWatcher, TimestampedOffset, TransactionEnd, VisibleEnd,
};
pub use manifest::{DataDir, Manifest, SweepReport, make_durable_dir};
pub use store::{
    DamagedRange, DetachedLog, FilePart, LogFiles, RecoveryReport, RecoveryRule, ReshardReport,
    Store, StoreStats, Ticket, WriteProgress,
};
