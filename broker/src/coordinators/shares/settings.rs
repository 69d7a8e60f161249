//! Share group configuration: broker settings, read once at startup, and per-group settings.

use std::time::Duration;

use metadata::config::{Layers, group_key};
use metadata::control::SHARE_VERSION;
use metadata::{Image, Resource};

use super::dead_letters::DeadLetters;
use super::window::Rules;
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
const DEAD_LETTERS: i16 = 2;

/// Where a group starts in a partition it has never consumed (`share.auto.offset.reset`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reset {
    Earliest,
    Latest,
    /// Start this many milliseconds before the current time.
    ByDuration(i64),
}

/// The effective configuration of one share group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupSettings {
    pub(crate) rules: Rules,
    pub(crate) reset: Reset,
    /// Whether `share.isolation.level` is `read_committed`.
    pub(crate) committed: bool,
    /// The group's dead-letter queue, if it has one.
    pub(crate) dead_letters: Option<DeadLetters>,
    /// Deliver records with the same key one at a time, in offset order.
    pub(crate) in_key_order: bool,
    /// The name of the header that gives a record's earliest delivery time, in milliseconds since
    /// the Unix epoch.
    pub(crate) not_before_header: Option<String>,
}

impl GroupSettings {
    /// Whether batches must be decoded to decide which records to deliver.
    pub(crate) fn looks_into_records(&self) -> bool {
        self.in_key_order || self.not_before_header.is_some()
    }

    /// Resolves the group's settings: its overrides, or else the broker's defaults.
    pub(crate) fn of(shard: &Shard, image: &Image, group: &str) -> Self {
        let own = image.configs(&Resource::Group(group.to_owned()));
        let config = &shard.config;
        let layers = Layers::new(image, config.broker_id, &config.kafka_settings);
        let text = |name: &str| {
            let key = group_key(name).expect("a known group setting");
            layers.group_value(own, key).0.trim().to_owned()
        };
        // The values were validated when they were set.
        let number = |name: &str| text(name).parse::<i64>().unwrap_or_default();
        let millis = |name: &str| Duration::from_millis(number(name).unsigned_abs());
        let reset = text("share.auto.offset.reset");
        let queue = text("errors.deadletterqueue.topic.name");
        let agreed = image.feature(SHARE_VERSION).unwrap_or(0) >= DEAD_LETTERS;
        let dead_letters = (agreed && !queue.is_empty()).then(|| DeadLetters {
            topic: queue.into(),
            copies: text("errors.deadletterqueue.copy.record.enable").eq_ignore_ascii_case("true"),
        });
        let locks = number("share.partition.max.record.locks");
        let in_key_order = text("share.ordering").eq_ignore_ascii_case("key");
        let rest = millis("share.redelivery.delay.ms");
        let not_before_header = Some(text("share.deliver.at.header")).filter(|it| !it.is_empty());
        let records_wait = in_key_order || !rest.is_zero() || not_before_header.is_some();
        Self {
            rules: Rules {
                lock: millis("share.record.lock.duration.ms"),
                deliveries_max: u16::try_from(number("share.delivery.count.limit")).unwrap_or(5),
                width_max: (!records_wait).then_some(locks),
                open_max: locks,
                renews: text("share.renew.acknowledge.enable").eq_ignore_ascii_case("true"),
                has_dead_letters: dead_letters.is_some(),
                rest,
                rest_max: millis("share.redelivery.delay.max.ms"),
            },
            dead_letters,
            in_key_order,
            not_before_header,
            reset: match metadata::config::offset_reset_back_ms(&reset) {
                Some(back_ms) => Reset::ByDuration(back_ms),
                None if reset.eq_ignore_ascii_case("earliest") => Reset::Earliest,
                None => Reset::Latest,
            },
            committed: text("share.isolation.level").eq_ignore_ascii_case("read_committed"),
        }
    }
}
