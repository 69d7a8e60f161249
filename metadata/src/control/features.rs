//! The features that this release supports, and requests to change their levels (KIP-584).

use std::ops::RangeInclusive;

use protocol::formats::{self, FORMATS};

/// The feature that enables KIP-848 consumer groups.
pub const GROUP_VERSION: &str = "group.version";

/// The feature whose level 2 makes clients bump the producer epoch with every transaction
/// (KIP-890).
pub const TRANSACTION_VERSION: &str = "transaction.version";

/// The feature that enables share groups and, from level 2, their dead-letter queues.
pub const SHARE_VERSION: &str = "share.version";

/// The feature that enables Kafka Streams groups (KIP-1071).
pub const STREAMS_VERSION: &str = "streams.version";

/// All supported features by their Kafka names, with their level ranges. Level 0 means disabled.
pub const FEATURES: &[(&str, RangeInclusive<i16>)] = &[
    (FORMATS, formats::FIRST..=formats::NEWEST),
    (GROUP_VERSION, 0..=1),
    (SHARE_VERSION, 0..=2),
    (STREAMS_VERSION, 0..=1),
    (TRANSACTION_VERSION, 0..=2),
];

/// One feature's new level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeatureUpdate {
    /// The feature name.
    pub name: String,
    /// The new level.
    pub level: i16,
    /// The allowed direction of the change.
    pub kind: UpgradeType,
}

/// The allowed direction of a feature level change. Setting the current level is always allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpgradeType {
    /// An unsupported type, which is rejected.
    Unknown,
    /// The level may only be raised.
    Upgrade,
    /// The level may be lowered if no metadata is lost.
    SafeDowngrade,
    /// The level may be lowered even if metadata is lost.
    UnsafeDowngrade,
}
