//! Topic, broker and group configs: names, defaults, valid ranges, documentation and precedence.
//!
//! Names, types, defaults, ranges and error messages match Kafka 4.4, so tools that read a config
//! back see what they wrote. `metadata/tests/settings.rs` checks the tables against Kafka's list
//! and against the code that reads each config. A topic config that is not set falls back to its
//! broker synonym: `retention.ms` falls back to `log.retention.ms`, then `log.retention.hours`.

/// Defines a config table. Each row is `name: kind = default, check, change, listing below [broker
/// synonym * scale, ...] => doc;`
///
/// The part after the arrow describes the config's effect in Corelog: a sentence; or `ignored` and
/// the reason; or `key`, the configuration file key that replaces it, and a sentence.
macro_rules! keys {
    (@default null) => { None };
    (@default $text:literal) => { Some($text) };
    (@effect $doc:literal) => { $crate::config::Effect::Full };
    (@effect ignored $why:literal) => { $crate::config::Effect::None($why) };
    (@effect default_only $why:literal) => { $crate::config::Effect::DefaultOnly($why) };
    (@effect key $key:literal $doc:literal) => { $crate::config::Effect::Key($key) };
    (@doc $doc:literal) => { $doc };
    (@doc ignored $why:literal) => { concat!("Accepted for compatibility and without effect: ", $why, ".") };
    (@doc default_only $why:literal) => { concat!("Only the default is accepted: ", $why, ".") };
    (@doc key $key:literal $doc:literal) => { $doc };
    (
        $(#[$about:meta])* $table:ident;
        $(
            $name:literal: $kind:ident = $default:tt, $check:ident $(($($limit:expr),*))?, $change:ident, $listing:ident
                $(below [$($below:literal * $scale:literal),*])? => $($mark:ident)? $($text:literal)+;
        )*
    ) => {
        $(#[$about])*
        pub static $table: &[$crate::config::ConfigKey] = &[$(
            $crate::config::ConfigKey {
                name: $name,
                kind: $crate::config::Kind::$kind,
                default: keys!(@default $default),
                check: $crate::config::Check::$check $(($($limit),*))?,
                synonyms: &[$($(
                    $crate::config::Synonym { name: $below, scale: $scale },
                )*)?],
                change: $crate::config::Change::$change,
                listing: $crate::config::Listing::$listing,
                effect: keys!(@effect $($mark)? $($text)+),
                doc: keys!(@doc $($mark)? $($text)+),
            },
        )*];
    };
}
mod broker_table;
mod group_table;
mod layers;
mod number;
mod offset_reset;
mod retention;
mod start;
mod tiering;
mod topic_config;
mod topic_table;
mod unused_table;
mod value;

pub use broker_table::BROKER_CONFIGS;
pub use group_table::GROUP_CONFIGS;
pub use layers::{DescribedConfig, DescribedSynonym, Layers};
pub use offset_reset::offset_reset_back_ms;
pub use retention::{RETENTION_DEFAULTS, retention_defaults, retention_mismatches};
pub use start::{CONTROLLER_SETTINGS, Role, StartupSettings, validate_startup_settings};
pub use tiering::{
    REMOTE_DELETE_ON_DISABLE, REMOTE_STORAGE_ENABLE, TieringConfig, check_tiering, is_set,
};
pub use topic_config::{Cleanup, CompressionType, ThrottledReplicas, TimestampType, TopicConfig};
pub use topic_table::TOPIC_CONFIGS;
pub use unused_table::UNUSED_BROKER_CONFIGS;
pub use value::{
    InvalidValue, check_broker_configs, check_broker_value, check_group_configs,
    check_topic_configs, check_topic_value, connections_by_address,
};
pub use value::{canonical, list_items};

/// The topic config that enables schema validation of record keys. Stored as `true` or `false`.
pub const KEY_SCHEMA_VALIDATION: &str = "confluent.key.schema.validation";
/// The topic config that enables schema validation of record values. Stored as `true` or `false`.
pub const VALUE_SCHEMA_VALIDATION: &str = "confluent.value.schema.validation";
/// The topic config that enables the Iceberg table. Stored as `true` or `false`.
pub const ICEBERG_ENABLE: &str = "iceberg.enable";

/// The maximum length of a config value in bytes, which is that of a string in Kafka's protocol.
pub const VALUE_BYTES_MAX: usize = 32_767;

/// The definition of one topic, broker or group config.
#[derive(Debug)]
pub struct ConfigKey {
    /// The config name.
    pub name: &'static str,
    /// The value type.
    pub kind: Kind,
    /// The default value; `None` is Kafka's null.
    pub default: Option<&'static str>,
    /// The constraint on valid values.
    pub check: Check,
    /// For a topic or group config, the broker configs to fall back to, in order of precedence.
    pub synonyms: &'static [Synonym],
    /// Whether and at which scope the config can be changed at runtime.
    pub change: Change,
    /// Whether the config is listed when it is not set.
    pub listing: Listing,
    /// Whether the config has an effect in Corelog.
    pub effect: Effect,
    /// One sentence of documentation, which also states if the config has no effect.
    pub doc: &'static str,
}

impl ConfigKey {
    /// Whether the value is a secret that must never be shown.
    pub fn is_sensitive(&self) -> bool {
        self.kind == Kind::Password
    }
}

impl PartialEq for ConfigKey {
    /// Compares configs by name only.
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

/// The type of a config's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `true` or `false`.
    Boolean,
    /// Any text.
    String,
    /// A signed 32-bit number.
    Int,
    /// A signed 16-bit number.
    Short,
    /// A signed 64-bit number.
    Long,
    /// A floating-point number.
    Double,
    /// A comma-separated list of strings.
    List,
    /// The name of a Java class.
    Class,
    /// A secret.
    Password,
}

impl Kind {
    /// Returns the type's code in a DescribeConfigs response (KIP-569).
    pub const fn code(self) -> i8 {
        match self {
            Self::Boolean => 1,
            Self::String => 2,
            Self::Int => 3,
            Self::Short => 4,
            Self::Long => 5,
            Self::Double => 6,
            Self::List => 7,
            Self::Class => 8,
            Self::Password => 9,
        }
    }

    /// Returns Kafka's name for the type.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Boolean => "BOOLEAN",
            Self::String => "STRING",
            Self::Int => "INT",
            Self::Short => "SHORT",
            Self::Long => "LONG",
            Self::Double => "DOUBLE",
            Self::List => "LIST",
            Self::Class => "CLASS",
            Self::Password => "PASSWORD",
        }
    }
}

/// A constraint on a config's values, in addition to its type.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Check {
    /// Any value of the right type.
    Any,
    /// A number with this minimum.
    AtLeast(i64),
    /// A number in this range, both ends included.
    Between(i64, i64),
    /// A number in this inclusive range, or equal to the third value.
    BetweenOr(i64, i64, i64),
    /// One of these strings, case-sensitive.
    OneOf(&'static [&'static str]),
    /// One of these strings, case-insensitive.
    OneOfAnyCase(&'static [&'static str]),
    /// Every item of the list is one of these.
    EachOf(&'static [&'static str]),
    /// `*`, or a list of `partition:broker`.
    ThrottledReplicas,
    /// A list of `address:connections`.
    ConnectionsByAddress,
    /// A `share.auto.offset.reset` strategy.
    OffsetReset,
}

/// A broker config that a topic config falls back to, with a unit conversion.
#[derive(Debug, Clone, Copy)]
pub struct Synonym {
    /// The broker config's name.
    pub name: &'static str,
    /// The factor that converts the broker's value to the topic's unit. Negative values become -1.
    pub scale: i64,
}

/// The scope at which a config can be changed at runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Read once at startup; cannot be changed.
    Static,
    /// Per broker or cluster-wide.
    Dynamic,
    /// Per broker only.
    PerBroker,
    /// Per listener only, using a name prefixed with the listener's name.
    PerListener,
}

/// The effect that a config has in Corelog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// The config works as documented.
    Full,
    /// The config is accepted, stored and shown for compatibility with tools and old files, but has
    /// no effect. Holds the reason.
    None(&'static str),
    /// The config has no effect, and non-default values are rejected because users would rely on
    /// them. Holds the reason.
    DefaultOnly(&'static str),
    /// The config is only displayed; this configuration file key sets the actual value.
    Key(&'static str),
}

/// When DescribeConfigs lists a config.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listing {
    /// Always, with its default if it is not set.
    Always,
    /// Only when set: an obsolete name that old tools still send, or one that Kafka keeps outside
    /// its main list.
    WhenSet,
}

/// The source of a config's effective value, numbered as in DescribeConfigs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(i8)]
pub enum Source {
    /// Set on the topic.
    DynamicTopic = 1,
    /// Set dynamically for this broker.
    DynamicBroker = 2,
    /// Set dynamically for all brokers.
    DynamicDefaultBroker = 3,
    /// Set in this broker's startup configuration.
    StaticBroker = 4,
    /// Not set; the built-in default applies.
    Default = 5,
    /// Set on the group.
    DynamicGroup = 8,
}

impl Source {
    /// Returns the wire value.
    pub const fn code(self) -> i8 {
        self as i8
    }
}

/// Looks up a topic config by name.
pub fn topic_key(name: &str) -> Option<&'static ConfigKey> {
    find(TOPIC_CONFIGS, name)
}

/// Looks up a broker config by name.
pub fn broker_key(name: &str) -> Option<&'static ConfigKey> {
    find(BROKER_CONFIGS, name).or_else(|| UNUSED_BROKER_CONFIGS.iter().find(|key| key.name == name))
}

/// Looks up a group config by name.
pub fn group_key(name: &str) -> Option<&'static ConfigKey> {
    find(GROUP_CONFIGS, name)
}

/// Binary search; a test checks that the tables are sorted by name.
fn find(table: &'static [ConfigKey], name: &str) -> Option<&'static ConfigKey> {
    table.binary_search_by(|key| key.name.cmp(name)).ok().and_then(|at| table.get(at))
}

#[cfg(test)]
mod tests;
