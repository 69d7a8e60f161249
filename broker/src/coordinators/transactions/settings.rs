//! The broker's settings about transactions, read once.

use std::time::Duration;

use metadata::Image;
use metadata::config::Layers;

use crate::config::BrokerConfig;

/// What counts for every transactional id.
#[derive(Debug)]
pub(crate) struct Settings {
    /// The longest time that a producer may ask for.
    pub(crate) timeout_ms_max: i32,
    /// An id that was not used for so long is forgotten.
    pub(crate) expiration_ms: i64,
    /// How often those are looked for.
    pub(crate) check_every: Duration,
    /// While the last transaction of a producer is not quite over, a partition that joins is tried again so often,
    pub(crate) join_again: Duration,
    /// and for so long.
    pub(crate) join_patience: Duration,
    /// What `__transaction_state` is created with.
    pub(crate) topic_partitions: i32,
    pub(crate) topic_replicas: i16,
    pub(crate) topic_in_sync_min: i16,
    pub(crate) topic_segment_bytes: i64,
    /// How many transactions may be open on a shard, and how many of one user's.
    pub(crate) open_max: usize,
    pub(crate) open_per_user_max: usize,
}

impl Settings {
    /// What the broker was started with.
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        let image = Image::new();
        let layers = Layers::new(&image, config.broker_id, &config.kafka_settings);
        let millis = |name| Duration::from_millis(layers.number(name).unwrap_or(0));
        Self {
            timeout_ms_max: layers.number("transaction.max.timeout.ms").unwrap_or(900_000),
            expiration_ms: layers.number("transactional.id.expiration.ms").unwrap_or(604_800_000),
            check_every: millis("transaction.remove.expired.transaction.cleanup.interval.ms"),
            join_again: millis("add.partitions.to.txn.retry.backoff.ms"),
            join_patience: millis("add.partitions.to.txn.retry.backoff.max.ms"),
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
