//! The group coordinator's configuration, read once at startup.

use std::rc::Rc;
use std::time::Duration;

use metadata::Image;
use metadata::config::{Layers, broker_key};

use super::classic::ClassicGroupConfig;
use super::consumer::{self, Assignor};
use super::migration::MigrationPolicy;
use crate::config::BrokerConfig;

/// Maximum total size of the protocol names and metadata in a JoinGroup request, in bytes.
///
/// It must allow subscriptions to thousands of topics, as in MirrorMaker, and the record that
/// stores them must still fit in a batch.
pub(crate) const MEMBER_BYTES_MAX: usize = 512 * 1024;
/// The minimum and maximum allowed session timeout, in milliseconds.
type Range = std::ops::RangeInclusive<i64>;

/// Configuration that applies to all groups.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) classic_config: Rc<ClassicGroupConfig>,
    /// The configuration of consumer groups (KIP-848).
    pub(crate) consumer_config: Rc<consumer::ConsumerGroupConfig>,
    /// The session timeout of streams group members, unless the group overrides it.
    pub(crate) streams_session: Duration,
    /// The protocol migrations that are allowed for non-empty groups.
    pub(crate) migration: MigrationPolicy,
    pub(crate) session_ms: Range,
    /// How long unused offsets are retained at least (this broker's `offsets.retention.minutes`).
    pub(crate) retention: Duration,
    /// The interval between checks for expired offsets.
    pub(crate) retention_check_interval: Duration,
    /// Maximum length of the metadata string of a committed offset.
    pub(crate) metadata_bytes_max: usize,
    /// The partition count, replication factor and segment size with which `__consumer_offsets` is
    /// created.
    pub(crate) topic_partitions: i32,
    pub(crate) topic_replicas: i16,
    pub(crate) topic_segment_bytes: i64,
    /// Maximum offset commits per second for each group; 0 means unlimited.
    pub(crate) commits_per_second: u32,
}

impl Settings {
    /// Reads the settings from the broker's static configuration.
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        let image = Image::new();
        let layers = Layers::new(&image, config.broker_id, &config.kafka_settings);
        let text = |name: &str| -> String {
            let key = broker_key(name).expect("a known broker setting");
            layers.broker_value(key).0.map(|value| value.trim().to_owned()).unwrap_or_default()
        };
        // The values were validated before the broker started.
        let number = |name: &str| -> i64 { text(name).parse().unwrap_or_default() };
        let unsigned = |name: &str| u64::try_from(number(name)).unwrap_or(0);
        let size = |name: &str| usize::try_from(number(name)).unwrap_or(usize::MAX);
        Self {
            classic_config: Rc::new(ClassicGroupConfig {
                initial_delay: Duration::from_millis(unsigned("group.initial.rebalance.delay.ms")),
                size_max: size("group.max.size"),
            }),
            consumer_config: Rc::new(consumer::ConsumerGroupConfig {
                session_timeout: Duration::from_millis(unsigned(
                    "group.consumer.session.timeout.ms",
                )),
                heartbeat_interval: Duration::from_millis(unsigned(
                    "group.consumer.heartbeat.interval.ms",
                )),
                size_max: size("group.consumer.max.size"),
                cost_max: config.limits.group_subscription_cost_max,
                assignors: Assignor::list(&text("group.consumer.assignors")),
            }),
            streams_session: Duration::from_millis(unsigned("group.streams.session.timeout.ms")),
            migration: MigrationPolicy::new(
                &text("group.consumer.migration.policy").to_ascii_lowercase(),
            ),
            session_ms: number("group.min.session.timeout.ms")
                ..=number("group.max.session.timeout.ms"),
            retention: Duration::from_secs(unsigned("offsets.retention.minutes") * 60),
            retention_check_interval: Duration::from_millis(unsigned(
                "offsets.retention.check.interval.ms",
            )),
            metadata_bytes_max: size("offset.metadata.max.bytes"),
            topic_partitions: i32::try_from(number("offsets.topic.num.partitions")).unwrap_or(50),
            topic_replicas: i16::try_from(number("offsets.topic.replication.factor")).unwrap_or(1),
            topic_segment_bytes: number("offsets.topic.segment.bytes"),
            commits_per_second: config.limits.group_commits_per_second,
        }
    }
}
