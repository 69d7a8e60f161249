//! Topic settings on their way to the log: from what was configured to what storage does.

use std::net::IpAddr;
use std::time::Duration;

use metadata::config::{
    CompressionType, Layers, Role, TimestampType, TopicConfig, at_start, broker_key,
    connections_by_address,
};
use metadata::image::ConfigMap;
use metadata::{Image, Topic};
use protocol::batch::Compression;
use storage::{CompactionConfig, CompactionLimits, LogConfig};

use crate::config::{BrokerConfig, Serving};
use crate::shard::Shard;
use crate::shard::listener::KAFKA_LISTENER;

const MAX_CONNECTIONS: &str = "max.connections";
const MAX_CONNECTIONS_PER_IP: &str = "max.connections.per.ip";
const MAX_CONNECTIONS_PER_IP_OVERRIDES: &str = "max.connections.per.ip.overrides";
const MAX_CONNECTION_RATE: &str = "max.connection.creation.rate";
/// What a dead-letter queue takes beyond its `max.message.bytes`, so that the largest record fits with the headers that it gets.
const DEAD_LETTER_HEADER_BYTES: usize = 1024;

/// With less memory for keys a log of large batches could not be compacted at all.
const COMPACTION_BYTES_MIN: u64 = 1 << 20;

/// Broker-wide settings at the start: refuses what cannot be used, says what has no effect, and lets those count that
/// are Kafka's names for one of the [`crate::config::Limits`].
///
/// # Errors
/// One line that names each setting that is wrong and says what is wrong with it.
pub(crate) fn check(config: &mut BrokerConfig) -> Result<(), String> {
    let role = if config.membership.has_companion { Role::Both } else { Role::Broker };
    let checked = at_start(&config.kafka_settings, role)?;
    for note in checked.notes {
        tracing::warn!("{note}");
    }
    config.kafka_settings = checked.settings;
    let number = |name: &str| {
        let text = config.kafka_settings.get(name)?;
        // A negative number is no limit.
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

/// Adds what the broker is and does to the settings it reports: its id, addresses, directory and limits.
pub(crate) fn complete(config: &mut BrokerConfig, serving: &Serving) {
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
    let accepted = u64::from(limits.connections_per_second) * config.shards as u64;
    let facts = [
        ("node.id", config.broker_id.to_string()),
        ("broker.id", config.broker_id.to_string()),
        ("process.roles", "broker,controller".to_owned()),
        ("listeners", listeners),
        ("advertised.listeners", advertised),
        ("log.dirs", config.dir.display().to_string()),
        ("socket.request.max.bytes", limits.request_max_bytes.to_string()),
        ("fetch.max.bytes", limits.fetch_max_bytes.to_string()),
        (MAX_CONNECTIONS, limits.connections_max.to_string()),
        (MAX_CONNECTIONS_PER_IP, limits.connections_per_ip_max.to_string()),
        (MAX_CONNECTION_RATE, accepted.to_string()),
        ("connections.max.idle.ms", limits.idle_ms.to_string()),
    ];
    let rack = config.rack.clone().map(|rack| ("broker.rack", rack));
    for (name, value) in facts.into_iter().chain(rack) {
        // A value that is the default is reported as the default.
        if broker_key(name).and_then(|key| key.default) != Some(value.as_str()) {
            config.kafka_settings.entry(name.to_owned()).or_insert(value);
        }
    }
}

/// The broker's settings as they count now.
pub(crate) fn layers<'a>(shard: &'a Shard, image: &'a Image) -> Layers<'a> {
    Layers::new(image, shard.node.broker_id, &shard.config.kafka_settings)
}

/// How many connections the broker may have now, and how many of them from one address.
pub(crate) fn connections_max(shard: &Shard, from: IpAddr) -> (usize, usize) {
    let image = shard.view.image();
    let layers = layers(shard, &image);
    let number = |name| layers.number(name).unwrap_or(usize::MAX);
    let overrides = broker_key(MAX_CONNECTIONS_PER_IP_OVERRIDES)
        .and_then(|key| layers.broker_value(key).0)
        .and_then(connections_by_address)
        .unwrap_or_default();
    let own = overrides.into_iter().find(|(address, _)| *address == from.to_canonical());
    let from_address = own.map_or_else(|| number(MAX_CONNECTIONS_PER_IP), |(_, most)| most);
    (number(MAX_CONNECTIONS), from_address)
}

/// How many connections a shard may accept in a second now.
pub(crate) fn accepted_per_second(shard: &Shard) -> usize {
    let image = shard.view.image();
    let all = layers(shard, &image).number(MAX_CONNECTION_RATE).unwrap_or(usize::MAX);
    all.div_ceil(shard.count())
}

/// A topic's settings as they count now.
pub(crate) fn topic_config(shard: &Shard, image: &Image, topic: &Topic) -> TopicConfig {
    TopicConfig::resolve(&layers(shard, image), Some(&topic.configs))
}

/// What storage needs to know of them.
pub(crate) fn log_config(config: &TopicConfig) -> LogConfig {
    let forever = |limit: Option<u64>| limit.map_or(-1, capped);
    // Without `delete` no age or size lets anything go.
    let kept = |limit| if config.cleanup.delete { forever(limit) } else { -1 };
    LogConfig {
        retention_ms: kept(config.retention_ms),
        retention_bytes: kept(config.retention_bytes),
        segment_bytes: config.segment_bytes,
        segment_ms: capped(config.segment_ms),
        segment_jitter_ms: capped(config.segment_jitter_ms),
        max_message_bytes: config.max_message_bytes as usize
            + usize::from(config.takes_dead_letters) * DEAD_LETTER_HEADER_BYTES,
        timestamp_type: match config.timestamp_type {
            TimestampType::CreateTime => storage::TimestampType::Create,
            TimestampType::LogAppendTime => storage::TimestampType::LogAppend,
        },
        timestamp_before_max_ms: capped(config.timestamp_before_max_ms),
        timestamp_after_max_ms: capped(config.timestamp_after_max_ms),
        compaction: config.cleanup.compact.then(|| CompactionConfig {
            dirty_ratio_min: config.min_cleanable_dirty_ratio,
            lag_min_ms: capped(config.min_compaction_lag_ms),
            lag_max_ms: capped(config.max_compaction_lag_ms),
            delete_retention_ms: capped(config.delete_retention_ms),
        }),
        ..LogConfig::default()
    }
}

/// How long compaction rests when there is nothing to do.
pub(crate) fn compaction_backoff(shard: &Shard) -> Duration {
    let image = shard.view.image();
    let millis = layers(shard, &image).number("log.cleaner.backoff.ms").unwrap_or(15_000);
    // Never without a pause.
    Duration::from_millis(millis).max(Duration::from_millis(10))
}

/// How long an idempotent producer may be silent before a partition forgets it.
pub(crate) fn producer_silence_max_ms(shard: &Shard) -> i64 {
    let image = shard.view.image();
    layers(shard, &image).number("producer.id.expiration.ms").unwrap_or(24 * 60 * 60 * 1000)
}

/// What compaction may use on one shard now: its share of what all may.
pub(crate) fn compaction_limits(shard: &Shard) -> CompactionLimits {
    let image = shard.view.image();
    let layers = layers(shard, &image);
    let key_bytes = layers.number("log.cleaner.dedupe.buffer.size").unwrap_or(u64::MAX);
    let rate = broker_key("log.cleaner.io.max.bytes.per.second");
    let rate = rate.and_then(|key| layers.broker_value(key).0?.trim().parse::<f64>().ok());
    let shards = shard.count();
    CompactionLimits {
        key_bytes: (key_bytes / shards as u64).max(COMPACTION_BYTES_MIN),
        // As much as can be said is no limit, and neither is less than nothing.
        bytes_per_second: rate
            .filter(|rate| *rate > 0.0 && *rate < f64::MAX)
            .map(|it| it / shards as f64),
    }
}

/// How often logs are held against their limits of age and size.
pub(crate) fn retention_interval(at_start: &ConfigMap) -> Duration {
    Duration::from_millis(
        start_number(at_start, "log.retention.check.interval.ms").unwrap_or(300_000),
    )
}

/// How long a follower may be behind before it leaves the in-sync set.
pub(crate) fn replica_lag_max(at_start: &ConfigMap) -> Duration {
    Duration::from_millis(start_number(at_start, "replica.lag.time.max.ms").unwrap_or(30_000))
}

/// A number that counts from the start to the end.
fn start_number(at_start: &ConfigMap, name: &str) -> Option<u64> {
    Layers::new(&Image::new(), None, at_start).number(name)
}

fn capped(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

/// The codec a topic insists on, and its level; none if each batch stays as it came.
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

#[cfg(test)]
mod tests;
