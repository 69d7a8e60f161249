//! Leader and producer epochs. A higher epoch fences all lower ones.

use std::fmt;

/// A partition's leader epoch: incremented on each leader change and stored in every batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LeaderEpoch(i32);

impl LeaderEpoch {
    /// The wire value for an unknown epoch.
    pub const NONE: i32 = -1;
    /// The epoch of a partition's first leader.
    pub const ZERO: Self = Self(0);

    /// Returns `None` if `value` is negative.
    pub const fn new(value: i32) -> Option<Self> {
        if value >= 0 { Some(Self(value)) } else { None }
    }

    /// Returns the next epoch, or `None` on overflow.
    #[must_use]
    pub fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }

    /// Returns the wire value.
    pub const fn get(self) -> i32 {
        self.0
    }
}

impl fmt::Display for LeaderEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The epoch of a producer id, used to fence older producer instances (KIP-98).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ProducerEpoch(i16);

impl ProducerEpoch {
    /// The wire value for a batch without a producer.
    pub const NONE: i16 = -1;
    /// A producer's first epoch.
    pub const ZERO: Self = Self(0);

    /// Returns `None` if `value` is negative.
    pub const fn new(value: i16) -> Option<Self> {
        if value >= 0 { Some(Self(value)) } else { None }
    }

    /// Returns the next epoch, or `None` if the epochs are exhausted and a new producer id is
    /// needed.
    ///
    /// Kafka reserves `i16::MAX` for fencing and never assigns it to a client.
    #[must_use]
    pub const fn next(self) -> Option<Self> {
        if self.0 < i16::MAX - 1 { Some(Self(self.0 + 1)) } else { None }
    }

    /// Returns the wire value.
    pub const fn get(self) -> i16 {
        self.0
    }
}

impl fmt::Display for ProducerEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests;
