//! The offset of a record in its partition.

use std::fmt;

/// The position of one record in its partition. Offsets start at zero and never repeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Offset(i64);

impl Offset {
    /// The first offset of every partition.
    pub const ZERO: Self = Self(0);
    /// An offset above every record.
    pub const MAX: Self = Self(i64::MAX);

    /// Returns `None` if `value` is negative.
    pub const fn new(value: i64) -> Option<Self> {
        if value >= 0 { Some(Self(value)) } else { None }
    }

    /// Adds `count`, saturating at [`Offset::MAX`].
    #[must_use]
    pub const fn plus(self, count: u32) -> Self {
        Self(self.0.saturating_add(count as i64))
    }

    /// Returns `self - base`, or zero if `base` is not smaller.
    pub const fn since(self, base: Self) -> u64 {
        if self.0 > base.0 { self.0.abs_diff(base.0) } else { 0 }
    }

    /// Returns the wire value.
    pub const fn get(self) -> i64 {
        self.0
    }
}

impl fmt::Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests;
