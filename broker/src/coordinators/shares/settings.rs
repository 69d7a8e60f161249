//! The settings of share groups: those of the broker, read once, and those of a group.

use std::time::Duration;

use metadata::config::{Layers, group_key};
use metadata::control::SHARE_VERSION;
use metadata::{Image, Resource};

use super::dead_letters::DeadLetters;
use super::window::Rules;
use crate::config::BrokerConfig;
use crate::shard::Shard;

/// What counts for every share group.
#[derive(Debug)]
pub(crate) struct Settings {
    /// How long a state may take to be written.
    pub(crate) write_timeout: Duration,
    /// What `__share_group_state` is created with.
    pub(crate) topic_partitions: i32,
    pub(crate) topic_replicas: i16,
    pub(crate) topic_in_sync_min: i16,
    pub(crate) topic_segment_bytes: i64,
    /// How many sessions may have their home on one shard.
    pub(crate) sessions_max: usize,
    /// How many members a group may have.
    pub(crate) size_max: usize,
}

impl Settings {
    /// What the broker was started with.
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

/// The level of the feature from which on there are dead letters.
const DEAD_LETTERS: i16 = 2;

/// Where a group begins that has never read a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reset {
    Earliest,
    Latest,
    /// So many milliseconds back.
    ByDuration(i64),
}

/// What counts for one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupSettings {
    pub(crate) rules: Rules,
    pub(crate) reset: Reset,
    /// Members get committed records only.
    pub(crate) committed: bool,
    /// Where records go that are given up.
    pub(crate) dead_letters: Option<DeadLetters>,
    /// Of all records of a key only one is handed out at a time, and in order.
    pub(crate) in_key_order: bool,
    /// The header that says when a record may be handed out, in milliseconds since 1970.
    pub(crate) not_before_header: Option<String>,
}

impl GroupSettings {
    /// Whether it matters what the records of a batch say.
    pub(crate) fn looks_into_records(&self) -> bool {
        self.in_key_order || self.not_before_header.is_some()
    }

    /// What was set for the group, or else for the broker.
    pub(crate) fn of(shard: &Shard, image: &Image, group: &str) -> Self {
        let own = image.configs(&Resource::Group(group.to_owned()));
        let config = &shard.config;
        let layers = Layers::new(image, config.broker_id, &config.kafka_settings);
        let text = |name: &str| {
            let key = group_key(name).expect("every name below stands in the table");
            layers.group_value(own, key).0.trim().to_owned()
        };
        // Values were checked when they were set.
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
