//! A topic's resolved and parsed configs, as used by the data path.

use protocol::{BrokerId, PartitionIndex};

use super::{ConfigKey, Layers, TieringConfig, list_items, topic_key};
use crate::image::ConfigMap;

/// The maximum and default value of `max.decompressed.message.bytes`. No record can be larger.
const DECOMPRESSED_RECORD_MAX: u32 = 2_147_483_639;

/// The effective configuration of one topic on one broker. Times are in milliseconds and sizes in
/// bytes.
#[derive(Debug, Clone, PartialEq)]
pub struct TopicConfig {
    /// The `cleanup.policy`.
    pub cleanup: Cleanup,
    /// The age at which a segment is deleted; `None` for no limit.
    pub retention_ms: Option<u64>,
    /// The partition size above which the oldest segments are deleted; `None` for no limit.
    pub retention_bytes: Option<u64>,
    /// The settings of tiered storage; `None` unless `remote.storage.enable` is set.
    pub tiering: Option<TieringConfig>,
    /// The size at which a segment is rolled.
    pub segment_bytes: u32,
    /// The age at which a segment is rolled.
    pub segment_ms: u64,
    /// The maximum random jitter subtracted from `segment_ms`.
    pub segment_jitter_ms: u64,
    /// The maximum batch size, including the header.
    pub max_message_bytes: u32,
    /// `errors.deadletterqueue.group.enable`: whether share groups may use the topic as a
    /// dead-letter queue.
    pub dlq_enabled: bool,
    /// The maximum decompressed size of a record in a compressed batch; `None` for no limit.
    pub decompressed_record_max: Option<u32>,
    /// How many replicas must be in sync for acks=all.
    pub min_insync_replicas: u32,
    /// The codec with which batches are stored.
    pub compression: CompressionType,
    /// The gzip compression level; `None` for the library's default.
    pub gzip_level: Option<u8>,
    /// The zstd compression level.
    pub zstd_level: i32,
    /// The `message.timestamp.type`.
    pub timestamp_type: TimestampType,
    /// How far a record's timestamp may be behind the broker's clock.
    pub timestamp_before_max_ms: u64,
    /// How far a record's timestamp may be ahead of the broker's clock.
    pub timestamp_after_max_ms: u64,
    /// How long tombstones stay readable.
    pub delete_retention_ms: u64,
    /// The minimum uncompacted fraction of the log that triggers compaction, from 0 to 1.
    pub min_cleanable_dirty_ratio: f64,
    /// The minimum time for which a record stays uncompacted.
    pub min_compaction_lag_ms: u64,
    /// For how long a sealed segment is not compacted, whatever its timestamps are. Only a mirror
    /// has such a delay.
    pub compaction_delay_ms: u64,
    /// The maximum time for which a record stays uncompacted.
    pub max_compaction_lag_ms: u64,
    /// The replicas that, as leaders, throttle replication to out-of-sync followers.
    pub leader_throttled: ThrottledReplicas,
    /// The replicas that, as followers, are throttled while out of sync.
    pub follower_throttled: ThrottledReplicas,
}

/// The replicas of a topic that are subject to the replication throttle (KIP-73).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ThrottledReplicas {
    /// The listed (partition, broker) pairs; usually empty.
    Listed(Vec<(i32, i32)>),
    /// All replicas.
    All,
}

impl ThrottledReplicas {
    /// Parses `*` or a list of `partition:broker` items. Ignores malformed items.
    pub fn parse(text: &str) -> Self {
        if text.trim() == "*" {
            return Self::All;
        }
        let replica = |item: &str| {
            let (partition, broker) = item.split_once(':')?;
            Some((partition.parse().ok()?, broker.parse().ok()?))
        };
        Self::Listed(list_items(text).filter_map(replica).collect())
    }

    /// Whether `broker`'s replica of `partition` is throttled.
    pub fn contains(&self, partition: PartitionIndex, broker: BrokerId) -> bool {
        match self {
            Self::Listed(replicas) => replicas.contains(&(partition.get(), broker.get())),
            Self::All => true,
        }
    }
}

/// A topic's cleanup policy. If neither flag is set, all records are retained.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Cleanup {
    /// Whether whole segments are deleted by age and size.
    pub delete: bool,
    /// Whether the log is compacted to the latest record of each key.
    pub compact: bool,
}

/// The codec with which a topic stores its batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompressionType {
    /// Keep the producer's codec.
    Producer,
    /// No records were lost.
    Uncompressed,
    /// gzip.
    Gzip,
    /// Snappy.
    Snappy,
    /// LZ4 frames.
    Lz4,
    /// Zstandard.
    Zstd,
}

/// The source of a topic's record timestamps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimestampType {
    /// Set by the producer.
    CreateTime,
    /// Set by the broker on append.
    LogAppendTime,
}

impl TopicConfig {
    /// Resolves all configs of a topic. `own` holds the topic's overrides.
    ///
    /// Values are validated when set. An unparsable value, accepted by an older release, falls back
    /// to the default so that the log can still be opened.
    pub fn resolve(layers: &Layers<'_>, own: Option<&ConfigMap>) -> Self {
        let values = Values { layers, own };
        Self {
            cleanup: values.text("cleanup.policy", Cleanup::parse),
            retention_ms: values.limit("retention.ms"),
            retention_bytes: values.limit("retention.bytes"),
            tiering: own.and_then(|own| TieringConfig::resolve(own, |name| values.get(name))),
            segment_bytes: values.get("segment.bytes"),
            segment_ms: values.get("segment.ms"),
            segment_jitter_ms: values.get("segment.jitter.ms"),
            max_message_bytes: values.get("max.message.bytes"),
            dlq_enabled: values
                .text("errors.deadletterqueue.group.enable", |it| it.eq_ignore_ascii_case("true")),
            decompressed_record_max: Some(values.get("max.decompressed.message.bytes"))
                .filter(|bytes| *bytes < DECOMPRESSED_RECORD_MAX),
            min_insync_replicas: values.get("min.insync.replicas"),
            compression: values.compression(),
            gzip_level: values
                .limit("compression.gzip.level")
                .and_then(|level| level.try_into().ok()),
            zstd_level: values.get("compression.zstd.level"),
            timestamp_type: values.timestamp_type(),
            timestamp_before_max_ms: values.get("message.timestamp.before.max.ms"),
            timestamp_after_max_ms: values.get("message.timestamp.after.max.ms"),
            delete_retention_ms: values.get("delete.retention.ms"),
            min_cleanable_dirty_ratio: values.get("min.cleanable.dirty.ratio"),
            min_compaction_lag_ms: values.get("min.compaction.lag.ms"),
            compaction_delay_ms: 0,
            max_compaction_lag_ms: values.get("max.compaction.lag.ms"),
            leader_throttled: values
                .text("leader.replication.throttled.replicas", ThrottledReplicas::parse),
            follower_throttled: values
                .text("follower.replication.throttled.replicas", ThrottledReplicas::parse),
        }
    }
}

impl Cleanup {
    /// Parses the value of a `cleanup.policy`.
    pub(super) fn parse(text: &str) -> Self {
        let has = |policy| list_items(text).any(|item| item == policy);
        Self { delete: has("delete"), compact: has("compact") }
    }
}

struct Values<'a> {
    layers: &'a Layers<'a>,
    own: Option<&'a ConfigMap>,
}

impl Values<'_> {
    fn text<T>(&self, name: &str, read: impl Fn(&str) -> T) -> T {
        let (value, _) = self.layers.topic_value(self.own, key(name));
        read(value.trim())
    }

    /// Returns the effective numeric value, or the default if it cannot be parsed.
    fn get<T: std::str::FromStr + Default>(&self, name: &str) -> T {
        let default = || key(name).default.and_then(|text| text.parse().ok()).unwrap_or_default();
        self.text(name, |text| text.parse().ok()).unwrap_or_else(default)
    }

    /// Returns the effective numeric value; a negative value means no limit and yields `None`.
    fn limit(&self, name: &str) -> Option<u64> {
        u64::try_from(self.get::<i64>(name)).ok()
    }

    fn compression(&self) -> CompressionType {
        self.text("compression.type", |text| match text {
            "uncompressed" => CompressionType::Uncompressed,
            "gzip" => CompressionType::Gzip,
            "snappy" => CompressionType::Snappy,
            "lz4" => CompressionType::Lz4,
            "zstd" => CompressionType::Zstd,
            _ => CompressionType::Producer,
        })
    }

    fn timestamp_type(&self) -> TimestampType {
        self.text("message.timestamp.type", |text| match text {
            "LogAppendTime" => TimestampType::LogAppendTime,
            _ => TimestampType::CreateTime,
        })
    }
}

fn key(name: &str) -> &'static ConfigKey {
    topic_key(name).expect("every name used here is in the topic table (checked by a test)")
}
