//! The transaction coordinator's configuration, read once at startup.

use std::time::Duration;

use metadata::Image;
use metadata::config::Layers;

use crate::config::BrokerConfig;

/// Configuration that applies to all transactional IDs.
#[derive(Debug)]
pub(crate) struct Settings {
    /// The maximum transaction timeout that a producer may request (`transaction.max.timeout.ms`).
    pub(crate) timeout_ms_max: i32,
    /// A transactional ID that is unused for this long is deleted.
    pub(crate) expiration_ms: i64,
    /// The interval between checks for expired transactional IDs.
    pub(crate) expiration_check_interval: Duration,
    /// The backoff between attempts to add a partition while the producer's previous transaction is
    /// completing.
    pub(crate) add_partitions_backoff: Duration,
    /// How long those attempts to add a partition continue in total.
    pub(crate) add_partitions_timeout: Duration,
    /// The partition count, replication factor, minimum ISR and segment size with which
    /// `__transaction_state` is created.
    pub(crate) topic_partitions: i32,
    pub(crate) topic_replicas: i16,
    pub(crate) topic_in_sync_min: i16,
    pub(crate) topic_segment_bytes: i64,
    /// Maximum number of open transactions on one shard, in total and per user.
    pub(crate) open_max: usize,
    pub(crate) open_per_user_max: usize,
}

impl Settings {
    /// Reads the settings from the broker's static configuration.
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        let image = Image::new();
        let layers = Layers::new(&image, config.broker_id, &config.kafka_settings);
        let millis = |name| Duration::from_millis(layers.number(name).unwrap_or(0));
        Self {
            timeout_ms_max: layers.number("transaction.max.timeout.ms").unwrap_or(900_000),
            expiration_ms: layers.number("transactional.id.expiration.ms").unwrap_or(604_800_000),
            expiration_check_interval: millis(
                "transaction.remove.expired.transaction.cleanup.interval.ms",
            ),
            add_partitions_backoff: millis("add.partitions.to.txn.retry.backoff.ms"),
            add_partitions_timeout: millis("add.partitions.to.txn.retry.backoff.max.ms"),
            topic_partitions: layers.number("transaction.state.log.num.partitions").unwrap_or(50),
            topic_replicas: layers.number("transaction.state.log.replication.factor").unwrap_or(3),
            topic_in_sync_min: layers.number("transaction.state.log.min.isr").unwrap_or(2),
            topic_segment_bytes: layers
                .number("transaction.state.log.segment.bytes")
                .unwrap_or(104_857_600),
            open_max: config.limits.open_transactions_max,
            open_per_user_max: config.limits.open_transactions_per_user_max,
        }
    }
}
