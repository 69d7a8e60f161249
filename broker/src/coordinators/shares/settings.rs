//! Share group configuration: broker settings, read once at startup, and per-group settings.

use std::time::Duration;

use metadata::config::{Layers, group_key};
use metadata::control::SHARE_VERSION;
use metadata::{Image, Resource};

use super::dead_letters::DeadLetterConfig;
use super::window::WindowConfig;
use crate::config::BrokerConfig;
use crate::shard::Shard;

/// Broker configuration that applies to all share groups.
#[derive(Debug)]
pub(crate) struct Settings {
    /// The timeout for writing share-partition state, including retries.
    pub(crate) write_timeout: Duration,
    /// The partition count, replication factor, minimum ISR and segment size with which
    /// `__share_group_state` is created.
    pub(crate) topic_partitions: i32,
    pub(crate) topic_replicas: i16,
    pub(crate) topic_in_sync_min: i16,
    pub(crate) topic_segment_bytes: i64,
    /// Maximum number of share sessions on one shard.
    pub(crate) sessions_max: usize,
    /// Maximum number of members in a group.
    pub(crate) size_max: usize,
}

impl Settings {
    /// Reads the settings from the broker's static configuration.
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        let image = Image::new();
        let layers = Layers::new(&image, config.broker_id, &config.kafka_settings);
        let write_ms = layers.number("share.coordinator.write.timeout.ms").unwrap_or(5_000);
        let sessions_max: usize = layers.number("group.share.max.share.sessions").unwrap_or(2_000);
        Self {
            write_timeout: Duration::from_millis(write_ms),
            topic_partitions: layers
                .number("share.coordinator.state.topic.num.partitions")
                .unwrap_or(50),
            topic_replicas: layers
                .number("share.coordinator.state.topic.replication.factor")
                .unwrap_or(3),
            topic_in_sync_min: layers.number("share.coordinator.state.topic.min.isr").unwrap_or(2),
            topic_segment_bytes: layers
                .number("share.coordinator.state.topic.segment.bytes")
                .unwrap_or(104_857_600),
            sessions_max: sessions_max.div_ceil(config.shards.max(1)),
            size_max: layers.number("group.share.max.size").unwrap_or(200),
        }
    }
}

/// The `share.version` feature level that enables dead-letter queues.
const DLQ_FEATURE_LEVEL: i16 = 2;

/// Where a group starts in a partition it has never consumed (`share.auto.offset.reset`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OffsetReset {
    Earliest,
    Latest,
    /// Start this many milliseconds before the current time.
    ByDuration(i64),
}

/// The effective configuration of one share group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupSettings {
    pub(crate) window_config: WindowConfig,
    pub(crate) reset: OffsetReset,
    /// Whether `share.isolation.level` is `read_committed`.
    pub(crate) read_committed: bool,
    /// The group's dead-letter queue, if it has one.
    pub(crate) dead_letters: Option<DeadLetterConfig>,
    /// Deliver records with the same key one at a time, in offset order.
    pub(crate) in_key_order: bool,
    /// The name of the header that gives a record's earliest delivery time, in milliseconds since
    /// the Unix epoch.
    pub(crate) not_before_header: Option<String>,
}

impl GroupSettings {
    /// Whether batches must be decoded to decide which records to deliver.
    pub(crate) fn inspects_records(&self) -> bool {
        self.in_key_order || self.not_before_header.is_some()
    }

    /// Resolves the group's settings: its overrides, or else the broker's defaults.
    pub(crate) fn of(shard: &Shard, image: &Image, group: &str) -> Self {
        let overrides = image.configs(&Resource::Group(group.to_owned()));
        let config = &shard.config;
        let layers = Layers::new(image, config.broker_id, &config.kafka_settings);
        let text = |name: &str| {
            let key = group_key(name).expect("a known group setting");
            layers.group_value(overrides, key).0.trim().to_owned()
        };
        // The values were validated when they were set.
        let number = |name: &str| text(name).parse::<i64>().unwrap_or_default();
        let millis = |name: &str| Duration::from_millis(number(name).unsigned_abs());
        let reset = text("share.auto.offset.reset");
        let queue = text("errors.deadletterqueue.topic.name");
        let dlq_supported = image.feature(SHARE_VERSION).unwrap_or(0) >= DLQ_FEATURE_LEVEL;
        let dead_letters = (dlq_supported && !queue.is_empty()).then(|| DeadLetterConfig {
            topic: queue.into(),
            copy_record: text("errors.deadletterqueue.copy.record.enable")
                .eq_ignore_ascii_case("true"),
        });
        let locks = number("share.partition.max.record.locks");
        let in_key_order = text("share.ordering").eq_ignore_ascii_case("key");
        let redelivery_backoff = millis("share.redelivery.delay.ms");
        let not_before_header = Some(text("share.deliver.at.header")).filter(|it| !it.is_empty());
        let records_wait =
            in_key_order || !redelivery_backoff.is_zero() || not_before_header.is_some();
        Self {
            window_config: WindowConfig {
                lock_duration: millis("share.record.lock.duration.ms"),
                delivery_count_limit: u16::try_from(number("share.delivery.count.limit"))
                    .unwrap_or(5),
                width_max: (!records_wait).then_some(locks),
                open_max: locks,
                allow_renew: text("share.renew.acknowledge.enable").eq_ignore_ascii_case("true"),
                has_dead_letters: dead_letters.is_some(),
                redelivery_backoff,
                redelivery_backoff_max: millis("share.redelivery.delay.max.ms"),
            },
            dead_letters,
            in_key_order,
            not_before_header,
            reset: match metadata::config::offset_reset_back_ms(&reset) {
                Some(back_ms) => OffsetReset::ByDuration(back_ms),
                None if reset.eq_ignore_ascii_case("earliest") => OffsetReset::Earliest,
                None => OffsetReset::Latest,
            },
            read_committed: text("share.isolation.level").eq_ignore_ascii_case("read_committed"),
        }
    }
}
