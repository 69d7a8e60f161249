//! Argument and result types of the admin client's topic, configuration and offset operations.

use protocol::ids::TopicId;

/// A topic to create.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewTopic {
    /// The topic name: 1 to 249 ASCII alphanumerics, `.`, `_` or `-`.
    pub name: String,
    /// The number of partitions; `None` uses the cluster's default.
    pub partitions: Option<i32>,
    /// The number of replicas per partition; `None` uses the cluster's default.
    pub replication_factor: Option<i16>,
    /// Topic settings as (name, value), using Kafka's names such as `retention.ms`.
    pub configs: Vec<(String, String)>,
    /// Whether to validate the request without creating the topic.
    pub validate_only: bool,
}

impl NewTopic {
    /// Describes a topic called `name` with the cluster's defaults.
    pub fn named(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// Sets the number of partitions.
    #[must_use]
    pub fn partitions(self, count: i32) -> Self {
        Self { partitions: Some(count), ..self }
    }

    /// Sets the replication factor.
    #[must_use]
    pub fn replication_factor(self, count: i16) -> Self {
        Self { replication_factor: Some(count), ..self }
    }

    /// Adds a topic setting, such as `retention.ms`.
    #[must_use]
    pub fn config(mut self, name: &str, value: &str) -> Self {
        self.configs.push((name.to_owned(), value.to_owned()));
        self
    }
}

/// A change to one setting of a topic, broker or group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigChange {
    /// Sets the setting with the given name (first field) to a value (second field).
    Set(String, String),
    /// Removes the named setting's override, so that its default applies.
    Reset(String),
}

/// A setting, its value and the source of that value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigEntry {
    /// Kafka's name of the setting, such as `retention.ms`.
    pub name: String,
    /// The value; `None` if it is unset or sensitive.
    pub value: Option<String>,
    /// Where the value comes from.
    pub source: ConfigSource,
    /// Whether the setting cannot be changed at runtime.
    pub is_read_only: bool,
    /// Whether the value is a secret that the broker does not return.
    pub is_sensitive: bool,
    /// The broker's description of the setting. Only for groups, and from
    /// [`Admin::describe_configs_in_detail`](crate::Admin::describe_configs_in_detail).
    pub documentation: Option<String>,
    /// The broker settings that apply without a value of the topic, each with its source and value,
    /// in order of precedence. Present when `documentation` is.
    pub inherited: Vec<(String, ConfigSource, String)>,
}

/// Where a setting's value comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigSource {
    /// An override on the topic.
    Topic,
    /// An override on the group.
    Group,
    /// A dynamic override on one broker.
    Broker,
    /// A dynamic default for all brokers.
    Cluster,
    /// The broker's configuration file.
    File,
    /// The built-in default.
    Default,
    /// A source that this client does not recognize.
    Unknown,
}

impl ConfigSource {
    /// Returns the variant's name in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Topic => "topic",
            Self::Group => "group",
            Self::Broker => "broker",
            Self::Cluster => "cluster",
            Self::File => "file",
            Self::Default => "default",
            Self::Unknown => "unknown",
        }
    }

    /// Converts the `config_source` code of a DescribeConfigs response. The native protocol uses
    /// the same codes.
    pub(crate) fn from_code(code: i16) -> Self {
        match code {
            1 => Self::Topic,
            2 => Self::Broker,
            3 => Self::Cluster,
            4 => Self::File,
            5 => Self::Default,
            8 => Self::Group,
            _ => Self::Unknown,
        }
    }
}

/// A topic as returned by [`crate::Admin::list_topics`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicListing {
    /// The topic name.
    pub name: String,
    /// The topic id (KIP-516); zero if the cluster does not support topic ids.
    pub id: TopicId,
    /// Whether this is an internal topic, such as `__consumer_offsets`.
    pub is_internal: bool,
    /// The number of partitions.
    pub partition_count: usize,
}

/// Selects the offset that [`crate::Admin::list_offset`] looks up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetQuery {
    /// The log start offset: the oldest record that has not been deleted.
    Earliest,
    /// The high watermark: the offset after the newest readable record.
    Latest,
    /// The last stable offset: the start of the first open transaction, or else the high watermark.
    LatestCommitted,
    /// The offset of the record with the largest timestamp (KIP-734).
    MaxTimestamp,
    /// The offset of the first record with at least this timestamp, in Unix milliseconds.
    Timestamp(i64),
}

/// The result of [`crate::Admin::list_offset`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedOffset {
    /// The offset; `None` if no record matches the query.
    pub offset: Option<i64>,
    /// The record's timestamp in Unix milliseconds; `None` for earliest and latest queries.
    pub timestamp_ms: Option<i64>,
    /// The leader epoch at the offset, if the broker reports one (KIP-320). At the end of a log it
    /// is the current epoch, except that a read-only mirror reports the epoch of its last batch.
    pub leader_epoch: Option<i32>,
}
