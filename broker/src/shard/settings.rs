//! Resolves broker and topic settings, and converts them to the storage layer's configuration.

use std::net::IpAddr;
use std::time::Duration;

use metadata::config::{
    CompressionType, Layers, Role, TimestampType, TopicConfig, broker_key, connections_by_address,
    validate_startup_settings,
};
use metadata::image::ConfigMap;
use metadata::{Image, Topic};
use protocol::batch::Compression;
use storage::{CompactionConfig, CompactionLimits, LogConfig};

use crate::config::{BrokerConfig, ServingInfo};
use crate::shard::Shard;
use crate::shard::listener::KAFKA_LISTENER;

const TIERING_ENABLE: &str = "remote.log.storage.system.enable";
const MAX_CONNECTIONS: &str = "max.connections";
const MAX_CONNECTIONS_PER_IP: &str = "max.connections.per.ip";
const MAX_CONNECTIONS_PER_IP_OVERRIDES: &str = "max.connections.per.ip.overrides";
const MAX_CONNECTION_RATE: &str = "max.connection.creation.rate";
/// Extra bytes that a dead-letter queue accepts beyond its `max.message.bytes`, so that the largest
/// record fits with the added headers.
const DEAD_LETTER_HEADER_BYTES: usize = 1024;

/// Minimum memory for compaction's key map; with less, a log of large batches could not be
/// compacted.
const COMPACTION_BYTES_MIN: u64 = 1 << 20;

/// Validates the broker-wide settings at startup, warns about those without effect, and applies
/// those that are Kafka's names for one of the [`crate::config::Limits`].
///
/// # Errors
/// Returns one line that names each unknown or invalid setting and the reason.
pub(crate) fn check(config: &mut BrokerConfig) -> Result<(), String> {
    let role = if config.membership.has_embedded_coordinator { Role::Both } else { Role::Broker };
    let checked = validate_startup_settings(&config.kafka_settings, role)?;
    for note in checked.notes {
        tracing::warn!("{note}");
    }
    config.kafka_settings = checked.settings;
    match (config.kafka_settings.get(TIERING_ENABLE).map(String::as_str), &config.object_storage) {
        (Some("true"), None) => {
            return Err(format!(
                "setting '{TIERING_ENABLE}' needs the key or flag 'object-storage'"
            ));
        }
        (Some("false"), Some(_)) => {
            return Err(format!(
                "setting '{TIERING_ENABLE}' is false, but 'object-storage' is set"
            ));
        }
        (_, Some(_)) => drop(config.kafka_settings.insert(TIERING_ENABLE.into(), "true".into())),
        (_, None) => {}
    }
    let number = |name: &str| {
        let text = config.kafka_settings.get(name)?;
        // A negative number means unlimited.
        text.parse::<i64>().ok().map(|number| u64::try_from(number).unwrap_or(u64::MAX))
    };
    let bytes = |name| number(name).map(|bytes| u32::try_from(bytes).unwrap_or(u32::MAX));
    let limits = &mut config.limits;
    limits.request_max_bytes =
        bytes("socket.request.max.bytes").unwrap_or(limits.request_max_bytes);
    limits.fetch_max_bytes = bytes("fetch.max.bytes").unwrap_or(limits.fetch_max_bytes);
    limits.idle_ms = number("connections.max.idle.ms").unwrap_or(limits.idle_ms);
    Ok(())
}

/// Adds the broker's id, addresses, directory and limits to the settings that it reports.
pub(crate) fn complete(config: &mut BrokerConfig, serving: &ServingInfo) {
    let (host, port) = config
        .advertise
        .clone()
        .unwrap_or_else(|| (serving.kafka.ip().to_string(), serving.kafka.port()));
    let mut listeners = format!("{KAFKA_LISTENER}://{}", serving.kafka);
    let mut advertised = format!("{KAFKA_LISTENER}://{host}:{port}");
    for other in &config.listeners {
        let (host, port) = config.advertised_at(other, other.address);
        listeners += &format!(",{}://{}", other.name, other.address);
        advertised += &format!(",{}://{host}:{port}", other.name);
    }
    let limits = &config.limits;
    let accepted = match limits.connections_per_second {
        0 => i32::MAX,
        each => i32::try_from(u64::from(each) * config.shards as u64).unwrap_or(i32::MAX),
    };
    let derived = [
        ("node.id", config.broker_id.to_string()),
        ("broker.id", config.broker_id.to_string()),
        ("process.roles", "broker,controller".to_owned()),
        ("listeners", listeners),
        ("advertised.listeners", advertised),
        (
            "log.dirs",
            Vec::from_iter(config.log_dirs().iter().map(|it| it.to_string_lossy())).join(","),
        ),
        ("socket.request.max.bytes", limits.request_max_bytes.to_string()),
        ("fetch.max.bytes", limits.fetch_max_bytes.to_string()),
        (MAX_CONNECTIONS, limits.connections_max.to_string()),
        (MAX_CONNECTIONS_PER_IP, limits.connections_per_ip_max.to_string()),
        (MAX_CONNECTION_RATE, accepted.to_string()),
        ("connections.max.idle.ms", limits.idle_ms.to_string()),
    ];
    let rack = config.rack.clone().map(|rack| ("broker.rack", rack));
    for (name, value) in derived.into_iter().chain(rack) {
        // Leave default values unset, so that their source is reported as the default.
        if broker_key(name).and_then(|key| key.default) != Some(value.as_str()) {
            config.kafka_settings.entry(name.to_owned()).or_insert(value);
        }
    }
}

/// Returns the broker's current configuration layers.
pub(crate) fn layers<'a>(shard: &'a Shard, image: &'a Image) -> Layers<'a> {
    Layers::new(image, shard.node.broker_id, &shard.config.kafka_settings)
}

/// Returns the current connection limits: the broker's total, and the limit for the address `from`.
pub(crate) fn connections_max(shard: &Shard, from: IpAddr) -> (usize, usize) {
    let image = shard.view.image();
    let layers = layers(shard, &image);
    let number = |name| layers.number(name).unwrap_or(usize::MAX);
    let overrides = broker_key(MAX_CONNECTIONS_PER_IP_OVERRIDES)
        .and_then(|key| layers.broker_value(key).0)
        .and_then(connections_by_address)
        .unwrap_or_default();
    let own = overrides.into_iter().find(|(address, _)| *address == from.to_canonical());
    let from_address = own.map_or_else(|| number(MAX_CONNECTIONS_PER_IP), |(_, limit)| limit);
    (number(MAX_CONNECTIONS), from_address)
}

/// Returns how many connections one shard may currently accept per second.
pub(crate) fn accepted_per_second(shard: &Shard) -> usize {
    let image = shard.view.image();
    let all = layers(shard, &image).number(MAX_CONNECTION_RATE).unwrap_or(usize::MAX);
    all.div_ceil(shard.count())
}

/// Resolves a topic's current configuration.
pub(crate) fn topic_config(shard: &Shard, image: &Image, topic: &Topic) -> TopicConfig {
    TopicConfig::resolve(&layers(shard, image), Some(&topic.configs))
}

/// Converts a topic configuration to the storage layer's log configuration.
pub(crate) fn log_config(config: &TopicConfig) -> LogConfig {
    let or_unlimited = |limit: Option<u64>| limit.map_or(-1, capped);
    // Without the `delete` cleanup policy, time and size retention do not apply. A tiered
    // partition's leader applies retention to both tiers itself.
    let deletes = config.cleanup.delete && config.tiering.is_none();
    let retention = |limit| if deletes { or_unlimited(limit) } else { -1 };
    LogConfig {
        retention_ms: retention(config.retention_ms),
        retention_bytes: retention(config.retention_bytes),
        segment_bytes: config.segment_bytes,
        segment_ms: capped(config.segment_ms),
        segment_jitter_ms: capped(config.segment_jitter_ms),
        idle_roll_ms: config.tiering.and_then(|it| it.local_retention_ms).map(capped),
        max_message_bytes: batch_bytes_max(config),
        timestamp_type: match config.timestamp_type {
            TimestampType::CreateTime => storage::TimestampType::Create,
            TimestampType::LogAppendTime => storage::TimestampType::LogAppend,
        },
        timestamp_before_max_ms: capped(config.timestamp_before_max_ms),
        timestamp_after_max_ms: capped(config.timestamp_after_max_ms),
        compaction: (config.cleanup.compact && config.tiering.is_none()).then(|| {
            CompactionConfig {
                dirty_ratio_min: config.min_cleanable_dirty_ratio,
                lag_min_ms: capped(config.min_compaction_lag_ms),
                lag_max_ms: capped(config.max_compaction_lag_ms),
                delete_retention_ms: capped(config.delete_retention_ms),
            }
        }),
        compaction_delay_ms: capped(config.compaction_delay_ms),
        ..LogConfig::default()
    }
}

/// How long compaction sleeps when there is nothing to compact.
pub(crate) fn compaction_backoff(shard: &Shard) -> Duration {
    let image = shard.view.image();
    let millis = layers(shard, &image).number("log.cleaner.backoff.ms").unwrap_or(15_000);
    // Enforce a minimum to avoid a busy loop.
    Duration::from_millis(millis).max(Duration::from_millis(10))
}

/// How long a partition keeps the state of an idle idempotent producer, in milliseconds.
pub(crate) fn producer_expiration_ms(shard: &Shard) -> i64 {
    let image = shard.view.image();
    layers(shard, &image).number("producer.id.expiration.ms").unwrap_or(24 * 60 * 60 * 1000)
}

/// Returns the longest validity of a delegation token without and with renewals, in milliseconds.
pub(crate) fn token_lifetimes_ms(shard: &Shard) -> (i64, i64) {
    let image = shard.view.image();
    let number = |name| layers(shard, &image).number(name).unwrap_or(0);
    (number("delegation.token.expiry.time.ms"), number("delegation.token.max.lifetime.ms"))
}

/// Returns one shard's share of the broker's current compaction limits.
pub(crate) fn compaction_limits(shard: &Shard) -> CompactionLimits {
    let image = shard.view.image();
    let layers = layers(shard, &image);
    let key_bytes = layers.number("log.cleaner.dedupe.buffer.size").unwrap_or(u64::MAX);
    let rate = broker_key("log.cleaner.io.max.bytes.per.second");
    let rate = rate.and_then(|key| layers.broker_value(key).0?.trim().parse::<f64>().ok());
    let shards = shard.config.storage_shards();
    CompactionLimits {
        key_bytes: (key_bytes / shards as u64).max(COMPACTION_BYTES_MIN),
        // The maximum value and non-positive values mean unlimited.
        bytes_per_second: rate
            .filter(|rate| *rate > 0.0 && *rate < f64::MAX)
            .map(|it| it / shards as f64),
    }
}

/// The interval between checks of time and size retention.
pub(crate) fn retention_interval(at_start: &ConfigMap) -> Duration {
    Duration::from_millis(
        start_number(at_start, "log.retention.check.interval.ms").unwrap_or(300_000),
    )
}

/// How long a follower may lag before it is removed from the ISR.
pub(crate) fn replica_lag_max(at_start: &ConfigMap) -> Duration {
    Duration::from_millis(start_number(at_start, "replica.lag.time.max.ms").unwrap_or(30_000))
}

/// The maximum number of fetch sessions of the broker.
pub(crate) fn fetch_sessions_max(at_start: &ConfigMap) -> usize {
    start_number(at_start, "max.incremental.fetch.session.cache.slots").unwrap_or(1_000) as usize
}

/// Reads a numeric setting that cannot change after startup.
fn start_number(at_start: &ConfigMap, name: &str) -> Option<u64> {
    Layers::new(&Image::new(), None, at_start).number(name)
}

fn capped(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

/// Returns the codec and level that a topic enforces, or `None` if batches keep the producer's
/// codec.
pub(crate) fn codec(config: &TopicConfig) -> Option<(Compression, Option<i32>)> {
    match config.compression {
        CompressionType::Producer => None,
        CompressionType::Uncompressed => Some((Compression::None, None)),
        CompressionType::Gzip => Some((Compression::Gzip, config.gzip_level.map(i32::from))),
        CompressionType::Snappy => Some((Compression::Snappy, None)),
        CompressionType::Lz4 => Some((Compression::Lz4, None)),
        CompressionType::Zstd => Some((Compression::Zstd, Some(config.zstd_level))),
    }
}

/// The size of the largest batch that a topic accepts, in bytes.
pub(crate) fn batch_bytes_max(config: &TopicConfig) -> usize {
    config.max_message_bytes as usize + usize::from(config.dlq_enabled) * DEAD_LETTER_HEADER_BYTES
}

/// Resolves only [`batch_bytes_max`], because a topic's other configs can be long lists.
pub(crate) fn topic_batch_bytes_max(shard: &Shard, image: &Image, topic: &Topic) -> usize {
    let mut own = ConfigMap::new();
    for key in ["max.message.bytes", "errors.deadletterqueue.group.enable"] {
        own.extend(topic.configs.get(key).map(|value| (key.to_owned(), value.clone())));
    }
    batch_bytes_max(&TopicConfig::resolve(&layers(shard, image), Some(&own)))
}

#[cfg(test)]
mod tests;
