//! The features that this release supports, and requests to change their levels (KIP-584).

use std::ops::RangeInclusive;

use protocol::formats::{self, FORMATS};

/// The feature by which a cluster agrees on KIP-848 groups.
pub const GROUP_VERSION: &str = "group.version";

/// The feature by which clients learn that each of their transactions has an epoch of its own (KIP-890), at level 2.
pub const TRANSACTION_VERSION: &str = "transaction.version";

/// The feature by which a cluster agrees on share groups, and from level 2 on on their dead letters.
pub const SHARE_VERSION: &str = "share.version";

/// The feature by which a cluster agrees on groups of Kafka Streams (KIP-1071).
pub const STREAMS_VERSION: &str = "streams.version";

/// Every feature that this build knows, by Kafka's name, and its levels; 0 is out of use.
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
    /// The feature.
    pub name: String,
    /// Its new level.
    pub level: i16,
    /// Which way the level may go.
    pub kind: UpgradeType,
}

/// Which way a level may go. What is there already is no change, and always allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpgradeType {
    /// A type that this build does not know: refused.
    Unknown,
    /// Up.
    Upgrade,
    /// Down, if nothing is lost by that.
    SafeDowngrade,
    /// Down in any case.
    UnsafeDowngrade,
}
