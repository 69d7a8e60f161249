//! The errors of uploads and backups.

use metadata::DecodeError;
use metadata::control::CommandError;
use protocol::ErrorCode;
use runtime::{BlockingPanicked, ObjectError};
use storage::ReadError;

use crate::shard::ShardGone;

/// Why an upload or a backup failed. The next attempt starts from the beginning.
#[derive(Debug, thiserror::Error)]
pub(super) enum TieringError {
    #[error(transparent)]
    Store(#[from] ObjectError),
    #[error("cannot read {key}: {error}")]
    UnreadableIndex { key: String, error: ObjectError },
    #[error("cannot use {key}: {error}; repair or delete it")]
    CorruptIndex { key: String, error: DecodeError },
    #[error("cannot commit the upload: {}", .0.message)]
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
