//! The state of a broker's disk, as the broker reports it to the controller.

use std::fmt;

use crate::fields::{DecodeError, Field, Fields};

/// The state of the disk that holds a log directory, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum DiskState {
    /// The disk accepts writes and has enough free space.
    #[default]
    Healthy,
    /// The disk accepts writes, but at least 90 % of it is used.
    Low,
    /// The disk has no space for more records.
    Full,
    /// Writes to the disk neither complete nor fail.
    Stalled,
    /// A write or a sync failed, so a store is fenced until the broker restarts.
    Failed,
}

impl DiskState {
    /// Whether the broker can store new records.
    pub const fn is_writable(self) -> bool {
        matches!(self, Self::Healthy | Self::Low)
    }

    /// Whether the space of deleted topics is needed.
    pub const fn needs_space(self) -> bool {
        matches!(self, Self::Low | Self::Full)
    }
}

impl fmt::Display for DiskState {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Healthy => "healthy",
            Self::Low => "low",
            Self::Full => "full",
            Self::Stalled => "stalled",
            Self::Failed => "failed",
        })
    }
}

impl Field for DiskState {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(match self {
            Self::Healthy => 0,
            Self::Low => 1,
            Self::Full => 2,
            Self::Stalled => 3,
            Self::Failed => 4,
        });
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        match fields.array(name)? {
            [0] => Ok(Self::Healthy),
            [1] => Ok(Self::Low),
            [2] => Ok(Self::Full),
            [3] => Ok(Self::Stalled),
            [4] => Ok(Self::Failed),
            _ => Err(DecodeError::Invalid(name)),
        }
    }
}
