//! Error types of the storage operations.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;

use crate::limits::FORMAT_VERSION;
use protocol::offset::Offset;

/// Why a store accepts no more writes: its disk failed, or it was closed.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{what}: {error}")]
pub struct FenceReason {
    /// The operation that failed.
    pub what: &'static str,
    /// The I/O error. The operation is never retried, because a second sync can succeed although
    /// the data was lost.
    pub error: Rc<io::Error>,
}

/// The store is fenced (accepts no more writes) after a disk failure or close. Writes that were not
/// yet durable may or may not survive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the log directory is fenced")]
pub struct Fenced;

/// Why a batch was not appended. The log is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The batch's sequence number does not follow the producer's last batch (KIP-98).
    #[error("out of order sequence number: got {got}, expected {expected}")]
    OutOfOrderSequence {
        /// The expected sequence number.
        expected: i32,
        /// The batch's first sequence.
        got: i32,
    },
    /// A transactional batch has the sequence numbers of a batch whose transaction has ended.
    #[error("the batch repeats sequence numbers of an ended transaction; abort this transaction")]
    SequenceReused,
    /// A newer epoch of the producer exists.
    #[error("the producer is fenced by the newer producer epoch {current}")]
    ProducerFenced {
        /// The producer's current epoch.
        current: i16,
    },
    /// The producer has an open transaction, and the batch is not part of it (KIP-98).
    #[error("the producer has an open transaction that the batch does not belong to")]
    InTransaction,
    /// The marker is from a stale transaction coordinator: one with a newer epoch has already
    /// written a marker for this producer.
    #[error("the transaction coordinator is fenced by the newer coordinator epoch {current}")]
    CoordinatorFenced {
        /// The latest transaction coordinator epoch.
        current: i32,
    },
    /// The batch is larger than `max.message.bytes`.
    #[error("the batch of {bytes} bytes exceeds max.message.bytes ({bytes_max})")]
    TooLarge {
        /// Size of the batch in bytes.
        bytes: usize,
        /// The topic's limit in bytes.
        bytes_max: usize,
    },
    /// A timestamp is outside `message.timestamp.before.max.ms` or
    /// `message.timestamp.after.max.ms`.
    #[error("timestamp {timestamp} is too far from the broker's current time")]
    InvalidTimestamp {
        /// The invalid timestamp, in milliseconds since the Unix epoch.
        timestamp: i64,
    },
    /// A replicated batch starts below the log end offset, or its leader epoch is older than that
    /// of the last record.
    #[error("the batch's offset or leader epoch is behind the end of the log")]
    InvalidRecord,
    /// The store is fenced (accepts no more writes) after a disk failure.
    #[error("the log directory is fenced")]
    Fenced,
    /// Memory, the journal or the file system is full. The append may succeed later.
    #[error("storage is temporarily full")]
    Full,
    /// The log is being truncated, so its end offset is about to change.
    #[error("the log is being truncated")]
    Busy,
    /// The log was deleted, or its store closed.
    #[error("the log was deleted or closed")]
    Deleted,
    /// The log is offline because of corruption that an operator must repair.
    #[error("the log is offline")]
    Offline,
}

/// Why a read failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The offset is below the log start offset or beyond the log end offset.
    #[error("offset out of range {start}..{end}")]
    OutOfRange {
        /// The log start offset.
        start: Offset,
        /// The log end offset.
        end: Offset,
    },
    /// These requested offsets are lost or corrupt on this replica. Reading can resume at the end
    /// of the range.
    #[error("offsets {}..{} are lost", .0.start, .0.end)]
    Lost(Range<i64>),
    /// The device failed.
    #[error("read failed: {0}")]
    Io(io::ErrorKind),
    /// The log was deleted, or its store closed.
    #[error("the log was deleted or closed")]
    Deleted,
}

/// Why a log could not be created, deleted or changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The log already exists.
    #[error("the log already exists")]
    Exists,
    /// There is no such log.
    #[error("no such log")]
    NotFound,
    /// The store is fenced (accepts no more writes) after a disk failure.
    #[error("the log directory is fenced")]
    Fenced,
    /// The offset is outside the log.
    #[error("offset out of range")]
    OutOfRange,
    /// A read or write that the operation depends on failed. The log is unchanged.
    #[error("the disk failed: {0}")]
    Io(io::ErrorKind),
}

impl From<Fenced> for StoreError {
    fn from(_: Fenced) -> Self {
        Self::Fenced
    }
}

impl From<ReadError> for StoreError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Deleted => Self::NotFound,
            ReadError::Io(kind) => Self::Io(kind),
            ReadError::OutOfRange { .. } | ReadError::Lost(_) => {
                Self::Io(io::ErrorKind::InvalidData)
            }
        }
    }
}

/// Why a log directory cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// An I/O operation failed.
    #[error("{what} {path}: {error}", path = path.display())]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The path that the operation was applied to.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
    /// Another process holds the directory's lock.
    #[error("{} is in use by another process", .0.display())]
    Locked(PathBuf),
    /// The directory belongs to another cluster or broker (recovery rule R19 in
    /// `docs/internals/format.md`).
    #[error("{what} is {found}, expected {expected}: this is another broker's directory")]
    WrongOwner {
        /// The manifest field that differs.
        what: &'static str,
        /// The value in the manifest.
        found: String,
        /// The value that this broker expects.
        expected: String,
    },
    /// This shard's journal and the manifest are from different directories (recovery rule R19 in
    /// `docs/internals/format.md`).
    #[error(
        "shard {0}'s journal does not belong to this manifest: files of two \
             directories are mixed"
    )]
    Mixed(u32),
    /// The directory has an unsupported format version (`docs/internals/format.md`, section 1).
    #[error("format version {0} is not supported: this release reads version {FORMAT_VERSION}")]
    Version(u32),
    /// The directory's format level is newer than this release supports
    /// (`docs/internals/format.md`, section 1.2).
    #[error("the directory's {0}")]
    Formats(String),
    /// The manifest is corrupt, or it is missing although the directory has data (recovery rule R19
    /// in `docs/internals/format.md`).
    #[error("the manifest is {0}: the directory cannot be opened safely")]
    Manifest(&'static str),
    /// No copy of the superblock or of the checkpoint is intact, or the journal files cannot be
    /// read (recovery rule R6 in `docs/internals/format.md`).
    #[error("{0}: the shard's journal cannot be recovered")]
    Journal(&'static str),
    /// A journal file that may have contained journal groups is missing or truncated.
    #[error(
        "{} is {what}: records stored only in this file would be lost. Restore it, or replace it with {bytes} zero bytes to start without them",
        path.display()
    )]
    Ring {
        /// The journal file.
        path: PathBuf,
        /// What is wrong with the file.
        what: &'static str,
        /// The expected size in bytes.
        bytes: u64,
    },
    /// The configuration is invalid.
    #[error("{0}")]
    Config(&'static str),
    /// The disk failed while the journal was being opened for writing.
    #[error("{0}")]
    Fenced(FenceReason),
}
