//! The errors of the background work on the object store.

use client::tiering::ReadError as ObjectReadError;
use inspect::tiering::StoreProblem;
use metadata::control::CommandError;
use protocol::ErrorCode;
use runtime::{BlockingPanicked, ObjectError};
use storage::ReadError;

use crate::shard::ShardGone;

/// Why work on the object store failed. The next attempt starts from the beginning.
#[derive(Debug, thiserror::Error)]
pub(super) enum TieringError {
    #[error(transparent)]
    Store(#[from] ObjectError),
    #[error(transparent)]
    Object(#[from] ObjectReadError),
    #[error("{0}")]
    Access(StoreProblem),
    #[error("a {0} would be too large to be read")]
    TooLarge(&'static str),
    #[error("the {0} largest groups do not fit into the backup, which has all else; delete groups")]
    GroupsOmitted(usize),
    #[error("the partition is written faster than its snapshot can be uploaded")]
    TooSlow,
    #[error("cannot load the snapshot: {0}")]
    Load(String),
    #[error("cannot encrypt the credentials")]
    Encrypt,
    #[error("cannot change the metadata: {}", .0.message)]
    Commit(#[from] CommandError),
    #[error("this broker no longer leads the partition")]
    NotLeader,
    #[error("cannot read offset {offset} locally: {error}")]
    LocalRead { offset: i64, error: ReadError },
    #[error("the local log has no records at offset {offset}")]
    LocalGap { offset: i64 },
    #[error("group offsets: {0}")]
    GroupOffsets(ErrorCode),
    #[error(transparent)]
    Shard(#[from] ShardGone),
    #[error(transparent)]
    Encode(#[from] BlockingPanicked),
}

impl From<StoreProblem> for TieringError {
    fn from(problem: StoreProblem) -> Self {
        Self::Access(problem)
    }
}

impl TieringError {
    /// The text to record for a partition. `None` if the error is not the partition's own: a
    /// problem with the store is reported once for the broker.
    pub(super) fn of_partition(&self) -> Option<String> {
        (!matches!(self, Self::Access(_) | Self::NotLeader)).then(|| self.to_string())
    }
}
