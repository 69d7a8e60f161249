//! Validates config values with Kafka's rules and error messages.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::number::{double_text, parse_double};
use super::{
    Check, ConfigKey, Effect, Kind, Layers, VALUE_BYTES_MAX, broker_key, group_key, topic_key,
};

/// Why a config value is invalid. Reported to clients as INVALID_CONFIG.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidValue {
    /// The topic config name is unknown.
    #[error("Unknown topic config name: {0}")]
    UnknownTopicConfig(String),
    /// The broker config name is unknown.
    #[error("Unknown broker config name: {0}")]
    UnknownBrokerConfig(String),
    /// The group config name is unknown.
    #[error("Unknown group config name: {0}")]
    UnknownGroupConfig(String),
    /// A group config is outside the range that the broker allows.
    #[error("{name} must be in the range {least} to {most} inclusive.")]
    GroupRange {
        /// The config name.
        name: &'static str,
        /// The minimum that the broker allows.
        least: i64,
        /// The maximum that the broker allows.
        most: i64,
    },
    /// The session timeout is not greater than the heartbeat interval.
    #[error("{0} must be greater than {1}")]
    GroupOrder(&'static str, &'static str),
    /// The value has the wrong type or is out of range.
    #[error("Invalid value {value} for configuration {name}: {reason}")]
    Value {
        /// The config name.
        name: &'static str,
        /// The rejected value.
        value: String,
        /// Why the value is invalid.
        reason: String,
    },
    /// A list has an empty item.
    #[error("Configuration '{0}' values must not be empty.")]
    EmptyItem(&'static str),
    /// A list has a duplicate item.
    #[error("Configuration '{0}' values must not be duplicated.")]
    RepeatedItem(&'static str),
    /// The value is longer than [`VALUE_BYTES_MAX`].
    #[error(
        "The configuration value cannot be added because it exceeds the maximum value size of {VALUE_BYTES_MAX} bytes."
    )]
    TooLong,
    /// `min.compaction.lag.ms` exceeds `max.compaction.lag.ms`.
    #[error(
        "conflict topic config setting min.compaction.lag.ms ({min}) > max.compaction.lag.ms ({max})"
    )]
    CompactionLag {
        /// The value of `min.compaction.lag.ms`.
        min: i64,
        /// The value of `max.compaction.lag.ms`.
        max: i64,
    },
    /// The connection limits would lock out all clients.
    #[error(
        "requirement failed: max.connections.per.ip can be set to zero only if max.connections.per.ip.overrides \
         property is set."
    )]
    NoConnections,
}

/// Validates one topic config.
///
/// # Errors
/// Fails if the name is unknown, or the value is invalid or unsupported.
pub fn check_topic_value(name: &str, value: &str) -> Result<(), InvalidValue> {
    let key = topic_key(name).ok_or_else(|| InvalidValue::UnknownTopicConfig(name.to_owned()))?;
    check_value(key, value)
}

/// Validates all configs of a topic together.
///
/// # Errors
/// Fails if a value is invalid or the minimum compaction lag exceeds the maximum.
pub fn check_topic_configs(configs: &BTreeMap<String, String>) -> Result<(), InvalidValue> {
    for (name, value) in configs {
        check_topic_value(name, value)?;
    }
    let number = |name: &str| {
        let own = configs.get(name).map(String::as_str);
        let text = own.or_else(|| topic_key(name).and_then(|key| key.default));
        text.and_then(|text| text.trim().parse::<i64>().ok())
    };
    match (number("min.compaction.lag.ms"), number("max.compaction.lag.ms")) {
        (Some(min), Some(max)) if min > max => Err(InvalidValue::CompactionLag { min, max }),
        _ => Ok(()),
    }
}

/// Validates all configs of a group against the broker's limits in `layers`.
///
/// # Errors
/// Fails if a name is unknown, a value is invalid or outside the broker's limits, or a session
/// timeout does not exceed its heartbeat interval.
pub fn check_group_configs(
    configs: &BTreeMap<String, String>,
    layers: &Layers<'_>,
) -> Result<(), InvalidValue> {
    for (name, value) in configs {
        let key = group_key(name).ok_or_else(|| InvalidValue::UnknownGroupConfig(name.clone()))?;
        check_value(key, value)?;
    }
    let number = |name: &'static str| -> Option<i64> {
        layers.group_value(Some(configs), group_key(name)?).0.trim().parse().ok()
    };
    const INTERVAL: &str = "consumer.heartbeat.interval.ms";
    const SESSION: &str = "consumer.session.timeout.ms";
    const SHARE_INTERVAL: &str = "share.heartbeat.interval.ms";
    const SHARE_SESSION: &str = "share.session.timeout.ms";
    const STREAMS_INTERVAL: &str = "streams.heartbeat.interval.ms";
    const STREAMS_SESSION: &str = "streams.session.timeout.ms";
    const STANDBY_REPLICAS: &str = "streams.num.standby.replicas";
    let limits = [
        (
            STREAMS_INTERVAL,
            "group.streams.min.heartbeat.interval.ms",
            "group.streams.max.heartbeat.interval.ms",
        ),
        (
            STREAMS_SESSION,
            "group.streams.min.session.timeout.ms",
            "group.streams.max.session.timeout.ms",
        ),
        (
            INTERVAL,
            "group.consumer.min.heartbeat.interval.ms",
            "group.consumer.max.heartbeat.interval.ms",
        ),
        (SESSION, "group.consumer.min.session.timeout.ms", "group.consumer.max.session.timeout.ms"),
        (
            SHARE_INTERVAL,
            "group.share.min.heartbeat.interval.ms",
            "group.share.max.heartbeat.interval.ms",
        ),
        (SHARE_SESSION, "group.share.min.session.timeout.ms", "group.share.max.session.timeout.ms"),
        (
            "share.record.lock.duration.ms",
            "group.share.min.record.lock.duration.ms",
            "group.share.max.record.lock.duration.ms",
        ),
        (
            "share.delivery.count.limit",
            "group.share.min.delivery.count.limit",
            "group.share.max.delivery.count.limit",
        ),
        (
            "share.partition.max.record.locks",
            "group.share.min.partition.max.record.locks",
            "group.share.max.partition.max.record.locks",
        ),
    ];
    for (name, least, most) in limits {
        if let (Some(value), Some(least), Some(most)) =
            (number(name), layers.number(least), layers.number(most))
            && configs.contains_key(name)
            && !(least..=most).contains(&value)
        {
            return Err(InvalidValue::GroupRange { name, least, most });
        }
    }
    let most = layers.number("group.streams.max.standby.replicas").unwrap_or(i64::MAX);
    if configs.contains_key(STANDBY_REPLICAS) && number(STANDBY_REPLICAS) > Some(most) {
        return Err(InvalidValue::GroupRange { name: STANDBY_REPLICAS, least: 0, most });
    }
    let orders =
        [(SESSION, INTERVAL), (SHARE_SESSION, SHARE_INTERVAL), (STREAMS_SESSION, STREAMS_INTERVAL)];
    for (session, interval) in orders {
        if !configs.is_empty() && number(session) <= number(interval) {
            return Err(InvalidValue::GroupOrder(session, interval));
        }
    }
    Ok(())
}

/// Validates one broker config.
///
/// # Errors
/// Fails if the name is unknown, the value is invalid, or a list has duplicates.
pub fn check_broker_value(name: &str, value: &str) -> Result<(), InvalidValue> {
    let key = broker_key(name).ok_or_else(|| InvalidValue::UnknownBrokerConfig(name.to_owned()))?;
    check_value(key, value)?;
    let mut items: Vec<&str> = match key.kind {
        Kind::List => list_items(value).collect(),
        _ => return Ok(()),
    };
    items.sort_unstable();
    // Broker lists reject duplicates, whereas Kafka deduplicates topic lists.
    if items.is_sorted_by(|one, other| one < other) {
        Ok(())
    } else {
        Err(InvalidValue::RepeatedItem(key.name))
    }
}

/// Validates the combination of a broker's configs, or of the cluster-wide defaults.
///
/// # Errors
/// Fails if `max.connections.per.ip` is 0 without any overrides.
pub fn check_broker_configs(configs: &BTreeMap<String, String>) -> Result<(), InvalidValue> {
    let text = |name| configs.get(name).map_or("", |value| value.trim());
    let locks_out = text("max.connections.per.ip").parse() == Ok(0);
    if locks_out && text("max.connections.per.ip.overrides").is_empty() {
        return Err(InvalidValue::NoConnections);
    }
    Ok(())
}

/// Iterates over the trimmed items of a comma-separated list.
pub fn list_items(value: &str) -> impl Iterator<Item = &str> {
    let value = value.trim();
    let parts = if value.is_empty() { None } else { Some(value.split(',').map(str::trim)) };
    parts.into_iter().flatten()
}

/// Returns a value in Kafka's canonical form: trimmed, with numbers formatted as in Java and
/// duplicate list items removed.
pub fn canonical(key: Option<&ConfigKey>, value: &str) -> String {
    let trimmed = value.trim();
    let Some(key) = key else { return trimmed.to_owned() };
    let number = match key.kind {
        Kind::Boolean => Some(trimmed.to_ascii_lowercase()),
        Kind::List => {
            let mut seen = BTreeSet::new();
            let is_kept = |item: &_| key.check == Check::ThrottledReplicas || seen.insert(*item);
            Some(Vec::from_iter(list_items(trimmed).filter(is_kept)).join(","))
        }
        Kind::Int | Kind::Short | Kind::Long => {
            trimmed.parse().ok().map(|number: i64| number.to_string())
        }
        Kind::Double => parse_double(trimmed).map(double_text),
        Kind::String | Kind::Class | Kind::Password => None,
    };
    number.unwrap_or_else(|| trimmed.to_owned())
}

fn check_value(key: &'static ConfigKey, value: &str) -> Result<(), InvalidValue> {
    check_shape(key, value)?;
    let default = key.default.unwrap_or_default();
    let (Effect::DefaultOnly(why), given) = (key.effect, value.trim()) else { return Ok(()) };
    if given.is_empty() || canonical(Some(key), value) == default {
        return Ok(());
    }
    let reason = match key.kind {
        Kind::Class => format!("Class {given} could not be found."),
        _ => format!("Only '{default}' is accepted: {why}"),
    };
    Err(InvalidValue::Value { name: key.name, value: value.to_owned(), reason })
}

/// Validates a value's type, length and range.
fn check_shape(key: &'static ConfigKey, value: &str) -> Result<(), InvalidValue> {
    if value.len() > VALUE_BYTES_MAX {
        return Err(InvalidValue::TooLong);
    }
    let invalid = |reason: String| {
        Err(InvalidValue::Value { name: key.name, value: value.to_owned(), reason })
    };
    let number = value.trim();
    let not_a_number = || invalid(format!("Not a number of type {}", key.kind.name()));
    match key.kind {
        Kind::Boolean => {
            if number.eq_ignore_ascii_case("true") || number.eq_ignore_ascii_case("false") {
                Ok(())
            } else {
                invalid("Expected value to be either true or false".to_owned())
            }
        }
        Kind::String => match key.check {
            Check::OneOf(words) if !words.contains(&number) => invalid(one_of(words)),
            Check::OneOfAnyCase(words)
                if !words.iter().any(|it| it.eq_ignore_ascii_case(number)) =>
            {
                invalid(format!("String must be one of (case insensitive): {}", words.join(", ")))
            }
            Check::ConnectionsByAddress => match connections_by_address(value) {
                Some(_) => Ok(()),
                None => invalid(
                    "Expected ADDRESS:CONNECTIONS,ADDRESS:CONNECTIONS,... with IP addresses, not host names"
                        .to_owned(),
                ),
            },
            Check::OffsetReset if !super::offset_reset::is_offset_reset(number) => {
                invalid("Expected latest, earliest or by_duration:PnDTnHnMn.nS".to_owned())
            }
            _ => Ok(()),
        },
        Kind::Class | Kind::Password => Ok(()),
        Kind::Short => match number.parse::<i16>() {
            Ok(short) => check_range(key.check, i64::from(short)).or_else(invalid),
            Err(_) => not_a_number(),
        },
        Kind::Int => match number.parse::<i32>() {
            Ok(int) => check_range(key.check, i64::from(int)).or_else(invalid),
            Err(_) => not_a_number(),
        },
        Kind::Long => match number.parse::<i64>() {
            Ok(long) => check_range(key.check, long).or_else(invalid),
            Err(_) => not_a_number(),
        },
        Kind::Double => match parse_double(number) {
            Some(double) => check_ratio(key.check, double).or_else(invalid),
            None => not_a_number(),
        },
        Kind::List => check_list(key, value),
    }
}

fn check_list(key: &'static ConfigKey, value: &str) -> Result<(), InvalidValue> {
    let invalid =
        |value: String, reason: String| Err(InvalidValue::Value { name: key.name, value, reason });
    if list_items(value).any(str::is_empty) {
        return Err(InvalidValue::EmptyItem(key.name));
    }
    match key.check {
        Check::EachOf(words) => match list_items(value).find(|item| !words.contains(item)) {
            Some(item) => invalid(item.to_owned(), one_of(words)),
            None => Ok(()),
        },
        Check::ThrottledReplicas if !throttled_replicas(value) => {
            let items: Vec<_> = list_items(value).collect();
            invalid(
                format!("[{}]", items.join(", ")),
                format!(
                    "{} must be the literal '*' or a list of replicas in the following format: \
                     [partitionId]:[brokerId],[partitionId]:[brokerId],...",
                    key.name
                ),
            )
        }
        _ => Ok(()),
    }
}

fn throttled_replicas(value: &str) -> bool {
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    value.trim() == "*"
        || list_items(value).all(|item| {
            item.split_once(':').is_some_and(|(index, broker)| digits(index) && digits(broker))
        })
}

/// Parses `address:connections` items. Returns `None` if any item is malformed. Host names are not
/// resolved.
pub fn connections_by_address(value: &str) -> Option<Vec<(IpAddr, usize)>> {
    let item = |item: &str| {
        let (address, connections) = item.rsplit_once(':')?;
        let address = address.trim().trim_start_matches('[').trim_end_matches(']');
        Some((address.parse().ok()?, connections.trim().parse().ok()?))
    };
    list_items(value).map(item).collect()
}

fn check_range(check: Check, number: i64) -> Result<(), String> {
    match check {
        Check::AtLeast(least) | Check::Between(least, _) if number < least => {
            Err(format!("Value must be at least {least}"))
        }
        Check::Between(_, most) if number > most => {
            Err(format!("Value must be no more than {most}"))
        }
        Check::BetweenOr(least, most, other)
            if !(least..=most).contains(&number) && number != other =>
        {
            Err(format!("Value must be between {least} and {most} or equal to {other}"))
        }
        _ => Ok(()),
    }
}

fn check_ratio(check: Check, number: f64) -> Result<(), String> {
    match check {
        Check::Between(least, _) if number < least as f64 => {
            Err(format!("Value must be at least {least}"))
        }
        Check::Between(_, most) if number > most as f64 => {
            Err(format!("Value must be no more than {most}"))
        }
        _ => Ok(()),
    }
}

fn one_of(words: &[&str]) -> String {
    format!("String must be one of: {}", words.join(", "))
}
