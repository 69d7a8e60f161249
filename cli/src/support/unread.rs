//! Finds the age of a group's oldest unread records and when retention may delete them.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Admin, Cluster, ConfigEntry, ConsumeError, Consumer, ConsumerConfig, Seek};

/// How long to wait for the oldest unread records. Partitions that time out are shown without an
/// age.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Fetch size per partition; only the first record is needed.
const PARTITION_BYTES: usize = 16 << 10;

/// A topic, a partition and its first unread offset.
pub(crate) type UnreadPosition = (String, i32, i64);

/// The oldest unread record of a partition.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct OldestUnread {
    /// The record's timestamp, in milliseconds since the Unix epoch.
    timestamp_ms: Option<i64>,
    pub(crate) retention: Option<Retention>,
}

impl OldestUnread {
    /// Returns the record's age in milliseconds.
    pub(crate) fn age_ms(&self, now_ms: i64) -> Option<i64> {
        self.timestamp_ms.map(|since| (now_ms - since).max(0))
    }

    /// Returns the earliest time, in Unix milliseconds, at which time-based retention may delete
    /// the record.
    pub(crate) fn expires_at_ms(&self) -> Option<i64> {
        self.retention?.expiry_ms(self.timestamp_ms?)
    }

    /// Formats the time until the record may be deleted, for the `EXPIRES IN` column.
    pub(crate) fn expires_in(&self, now_ms: i64) -> String {
        let by_size = if self.retention.is_some_and(|it| it.by_size) { " or size" } else { "" };
        match self.expires_at_ms() {
            Some(until) => format!("{}{by_size}", human_duration(until - now_ms)),
            None if self.timestamp_ms.is_some() && !by_size.is_empty() => "by size".to_owned(),
            None => "-".to_owned(),
        }
    }
}

/// Fetches the timestamp and retention settings of the first unread record at each position.
/// Unreadable records are skipped.
///
/// # Errors
/// Fails if the cluster rejects a request.
pub(crate) async fn fetch_oldest(
    cluster: &Cluster,
    admin: &Admin,
    positions: &[UnreadPosition],
) -> Result<BTreeMap<(String, i32), OldestUnread>, ConsumeError> {
    let times = first_timestamps(cluster, positions).await?;
    let retentions = retentions(admin, positions.iter().map(|(topic, ..)| topic.as_str())).await;
    let oldest = positions.iter().map(|(topic, partition, _)| {
        let key = (topic.clone(), *partition);
        let timestamp_ms = times.get(&key).copied().filter(|since| *since >= 0);
        (key, OldestUnread { timestamp_ms, retention: retentions.get(topic).copied() })
    });
    Ok(oldest.collect())
}

/// Fetches the timestamp, in Unix milliseconds, of the record at each position. Unreadable records
/// are skipped.
///
/// # Errors
/// Fails if the cluster rejects a request.
async fn first_timestamps(
    cluster: &Cluster,
    positions: &[UnreadPosition],
) -> Result<BTreeMap<(String, i32), i64>, ConsumeError> {
    let mut found = BTreeMap::new();
    if positions.is_empty() {
        return Ok(found);
    }
    let consumer = Consumer::new(
        cluster,
        ConsumerConfig { partition_bytes_max: PARTITION_BYTES, ..ConsumerConfig::default() },
    );
    for (topic, partition, offset) in positions {
        consumer.assign(topic, *partition, Seek::Offset(*offset)).await?;
    }
    let deadline = cluster.world().now() + TIMEOUT;
    while found.len() < positions.len() {
        let left = deadline.since(cluster.world().now());
        match consumer.poll(left).await {
            Ok(Some(fetched)) => {
                let Some(record) = fetched.records().next() else { continue };
                let key = (record.topic.to_owned(), record.partition);
                consumer.pause(&key.0, key.1)?;
                found.entry(key).or_insert(record.timestamp_ms);
            }
            Ok(None) => break,
            // These errors affect only one partition, so keep reading the others.
            Err(ConsumeError::Damaged { .. } | ConsumeError::OutOfRange { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

/// A topic's retention settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Retention {
    /// `retention.ms`; `None` if records never expire by age.
    time_ms: Option<i64>,
    /// Whether `retention.bytes` is set, so that records may be deleted earlier.
    pub(crate) by_size: bool,
}

impl Retention {
    /// Extracts the retention settings from a topic's configuration.
    fn of(configs: &[ConfigEntry]) -> Self {
        let value = |name: &str| {
            let entry = configs.iter().find(|entry| entry.name == name);
            entry.and_then(|entry| entry.value.as_deref())
        };
        let number = |name: &str| value(name).and_then(|text| text.parse::<i64>().ok());
        let deletes =
            value("cleanup.policy").is_none_or(|it| it.split(',').any(|it| it.trim() == "delete"));
        Self {
            time_ms: number("retention.ms").filter(|ms| deletes && *ms >= 0),
            by_size: deletes && number("retention.bytes").is_some_and(|bytes| bytes >= 0),
        }
    }

    /// Returns the earliest time, in Unix milliseconds, at which a record with this timestamp may
    /// be deleted. Whole segments are deleted based on their newest record, so the record may be
    /// kept longer.
    fn expiry_ms(self, timestamp_ms: i64) -> Option<i64> {
        Some(timestamp_ms.saturating_add(self.time_ms?))
    }
}

/// Fetches the retention settings of each topic, skipping topics that cannot be described.
async fn retentions<'a>(
    admin: &Admin,
    topics: impl Iterator<Item = &'a str>,
) -> BTreeMap<String, Retention> {
    let mut found = BTreeMap::new();
    for topic in topics {
        if found.contains_key(topic) {
            continue;
        }
        if let Ok(configs) = admin.describe_configs(topic).await {
            found.insert(topic.to_owned(), Retention::of(&configs));
        }
    }
    found
}

/// Formats a duration using its two most significant units, such as `1h 5m`.
pub(crate) fn human_duration(milliseconds: i64) -> String {
    let seconds = milliseconds.max(0) / 1000;
    let (minutes, hours, days) = (seconds / 60, seconds / 3600, seconds / 86_400);
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{minutes}m {}s", seconds % 60),
        3600..86_400 => format!("{hours}h {}m", minutes % 60),
        _ => format!("{days}d {}h", hours % 24),
    }
}

#[cfg(test)]
mod tests {
    use client::ConfigSource;

    use super::*;

    #[test]
    fn durations_are_formatted_with_two_units() {
        let formatted = [0, 59_999, 61_000, 3_600_000, 90_000_000, -5].map(human_duration);
        assert_eq!(formatted, ["0s", "59s", "1m 1s", "1h 0m", "1d 1h", "0s"]);
    }

    #[test]
    fn retention_follows_topic_configuration() {
        let of = |settings: &[(&str, &str)]| {
            let entries = settings.iter().map(|(name, value)| ConfigEntry {
                name: (*name).to_owned(),
                value: Some((*value).to_owned()),
                source: ConfigSource::Topic,
                is_read_only: false,
                is_sensitive: false,
            });
            Retention::of(&entries.collect::<Vec<_>>())
        };
        let week = of(&[("retention.ms", "604800000"), ("retention.bytes", "-1")]);
        assert_eq!((week.expiry_ms(1000), week.by_size), (Some(604_801_000), false));
        let both = [("cleanup.policy", "compact, delete"), ("retention.ms", "5")];
        assert_eq!(of(&both).expiry_ms(1), Some(6));
        assert_eq!(of(&[("retention.ms", "-1")]).expiry_ms(1), None);
        let compacted =
            of(&[("cleanup.policy", "compact"), ("retention.ms", "5"), ("retention.bytes", "9")]);
        assert_eq!((compacted.expiry_ms(1), compacted.by_size), (None, false));
        assert!(of(&[("retention.bytes", "9")]).by_size);
    }
}
