//! Topic, broker and group configs: their names, defaults, limits and meaning, and which of several settings counts.
//!
//! The names, types, defaults, ranges and messages are Kafka's (4.4), so that tools which read a config back and
//! compare it find what they wrote; `metadata/tests/settings.rs` holds the tables against Kafka's own list, and against
//! the code that reads each config. What a topic does not set comes from the broker, under the broker's name for it: a
//! topic's `retention.ms` is a broker's `log.retention.ms`, or its `log.retention.hours`.

/// Writes a table: `name: kind = default, check, change, listing below [broker's config * scale, ...] => doc;`
///
/// What stands behind the arrow says what the config does here: a sentence, or `ignored` and why it does nothing, or
/// `key`, the key of the configuration file that is used instead, and a sentence.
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
mod start;
mod topic_config;
mod topic_table;
mod unused_table;
mod value;

pub use broker_table::BROKER_CONFIGS;
pub use group_table::GROUP_CONFIGS;
pub use layers::{Described, DescribedSynonym, Layers};
pub use offset_reset::offset_reset_back_ms;
pub use start::{AtStart, Role, at_start};
pub use topic_config::{Cleanup, CompressionType, ThrottledReplicas, TimestampType, TopicConfig};
pub use topic_table::TOPIC_CONFIGS;
pub use unused_table::UNUSED_BROKER_CONFIGS;
pub use value::{
    InvalidValue, check_broker_configs, check_broker_value, check_group_configs,
    check_topic_configs, check_topic_value, connections_by_address,
};
pub use value::{canonical, list_items};

/// The longest value of one config, in UTF-16 units as Kafka counts.
pub const VALUE_UNITS_MAX: usize = 32_767;

/// One config that a topic, a broker or a group knows.
#[derive(Debug)]
pub struct ConfigKey {
    /// Its name on the wire.
    pub name: &'static str,
    /// The shape of its values.
    pub kind: Kind,
    /// What counts if nobody sets it; `None` is Kafka's null.
    pub default: Option<&'static str>,
    /// Which values of that shape are allowed.
    pub check: Check,
    /// For a topic's or a group's config, the broker's configs that stand below it; the first that is set counts.
    pub synonyms: &'static [Synonym],
    /// Whether and where it can be changed while the broker runs.
    pub change: Change,
    /// Whether it is listed when nobody has set it.
    pub listing: Listing,
    /// Whether anything depends on it.
    pub effect: Effect,
    /// What it does here, in a sentence. Says so if it is accepted and has no effect.
    pub doc: &'static str,
}

impl ConfigKey {
    /// Whether its value is a secret, which is never shown.
    pub fn is_sensitive(&self) -> bool {
        self.kind == Kind::Password
    }
}

impl PartialEq for ConfigKey {
    /// Two entries of the tables are one config if they have one name.
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

/// The shape of a config's values.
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
    /// Texts between commas.
    List,
    /// The name of a Java class.
    Class,
    /// A secret.
    Password,
}

impl Kind {
    /// The number of the type in a DescribeConfigs response (KIP-569).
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

    /// Kafka's word for it.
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

/// Which values of the right shape are allowed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Check {
    /// All of them.
    Any,
    /// A number not below this.
    AtLeast(i64),
    /// A number in this range, both ends included.
    Between(i64, i64),
    /// A number in this range, both ends included, or this one beside it.
    BetweenOr(i64, i64, i64),
    /// One of these words, written exactly so.
    OneOf(&'static [&'static str]),
    /// One of these words, in capitals or not.
    OneOfAnyCase(&'static [&'static str]),
    /// Every item of the list is one of these.
    EachOf(&'static [&'static str]),
    /// `*`, or a list of `partition:broker`.
    ThrottledReplicas,
    /// A list of `address:connections`.
    ConnectionsByAddress,
    /// Where a share group begins.
    OffsetReset,
}

/// A broker's config that stands below a topic's, and how its unit compares.
#[derive(Debug, Clone, Copy)]
pub struct Synonym {
    /// The broker's config.
    pub name: &'static str,
    /// What its number is multiplied with to get the topic's; negative numbers are taken as -1.
    pub scale: i64,
}

/// Where a config can be changed while the broker runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Nowhere: it is read once, at start.
    Static,
    /// On one broker or on all.
    Dynamic,
    /// On one broker only.
    PerBroker,
    /// On one broker and for one of its listeners only, under a name that begins with the listener's.
    PerListener,
}

/// What depends on a config's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// What the config promises.
    Full,
    /// Nothing: it is accepted, kept and shown, because tools and old configuration files send it. Says why.
    None(&'static str),
    /// Nothing, and another value than the default is refused, because it would be relied upon. Says why.
    DefaultOnly(&'static str),
    /// It is shown; what counts is this key of the configuration file.
    Key(&'static str),
}

/// When a config is listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listing {
    /// Always, with its default if nobody set it.
    Always,
    /// Only where somebody set it: a name of the past that old tools still send, or one that Kafka keeps beside its own.
    WhenSet,
}

/// Where the value that counts was set (the numbers of DescribeConfigs).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(i8)]
pub enum Source {
    /// On the topic.
    DynamicTopic = 1,
    /// On this broker, while it ran.
    DynamicBroker = 2,
    /// On all brokers, while they ran.
    DynamicDefaultBroker = 3,
    /// In this broker's configuration at start.
    StaticBroker = 4,
    /// Nowhere.
    Default = 5,
    /// On the group.
    DynamicGroup = 8,
}

impl Source {
    /// The number on the wire.
    pub const fn code(self) -> i8 {
        self as i8
    }
}

/// The config of a topic with this name, if there is one.
pub fn topic_key(name: &str) -> Option<&'static ConfigKey> {
    find(TOPIC_CONFIGS, name)
}

/// The config of a broker with this name, if there is one.
pub fn broker_key(name: &str) -> Option<&'static ConfigKey> {
    find(BROKER_CONFIGS, name).or_else(|| UNUSED_BROKER_CONFIGS.iter().find(|key| key.name == name))
}

/// The config of a group with this name, if there is one.
pub fn group_key(name: &str) -> Option<&'static ConfigKey> {
    find(GROUP_CONFIGS, name)
}

/// The tables are sorted by name (a test holds them to it).
fn find(table: &'static [ConfigKey], name: &str) -> Option<&'static ConfigKey> {
    table.binary_search_by(|key| key.name.cmp(name)).ok().and_then(|at| table.get(at))
}

#[cfg(test)]
mod tests;
