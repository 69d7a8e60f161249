//! The lag of a group: its unread records, their age, and when retention may delete them.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use serde::Serialize;

use super::{Admin, ConfigEntry, GroupOffset, GroupView, NamedPartition, OffsetQuery};
use crate::{ClientError, Cluster, ConsumeError, Consumer, ConsumerConfig, Seek};

/// How long to wait for the oldest unread records. Partitions that time out are shown without an
/// age.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Fetch size per partition; only the first record is needed.
const PARTITION_BYTES: usize = 16 << 10;

/// A consumer group's progress in one partition.
#[derive(Debug, Clone, Default, Serialize)]
pub struct PartitionLag {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The committed offset, or `None` if the group has not committed one.
    pub committed: Option<i64>,
    /// The log start offset; `None` if the partition is offline or deleted.
    pub start: Option<i64>,
    /// The high watermark; `None` if the partition is offline or deleted.
    pub end: Option<i64>,
    /// The id of the member that the partition is assigned to.
    pub member: Option<String>,
    /// The oldest record that the group has not read.
    pub oldest: OldestUnread,
}

impl PartitionLag {
    /// Returns the number of records between the committed offset and the end offset.
    pub fn lag(&self) -> Option<i64> {
        Some(self.end?.saturating_sub(self.committed?).max(0))
    }

    /// Returns the number of records that were deleted before the group read them.
    pub fn deleted(&self) -> i64 {
        let both = self.start.zip(self.committed);
        both.map_or(0, |(start, committed)| start.saturating_sub(committed).max(0))
    }

    /// Returns the age of the oldest unread record in milliseconds, or 0 if there is no lag.
    pub fn time_lag_ms(&self, now_ms: i64) -> Option<i64> {
        let is_read = || (self.lag()? == 0).then_some(0);
        self.oldest.age_ms(now_ms).or_else(is_read)
    }

    /// Returns the position of the oldest unread record, if there is one.
    fn unread_from(&self) -> Option<GroupOffset> {
        let offset = self.committed?.max(self.start?);
        let (topic, partition) = (self.topic.clone(), self.partition);
        (offset < self.end?).then_some(GroupOffset { topic, partition, offset })
    }
}

/// The oldest unread record of a partition.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct OldestUnread {
    /// The record's timestamp in Unix milliseconds; `None` if there is no readable unread record.
    pub timestamp_ms: Option<i64>,
    /// The topic's retention settings, if they could be fetched.
    pub retention: Option<Retention>,
}

impl OldestUnread {
    /// Returns the record's age in milliseconds.
    pub fn age_ms(&self, now_ms: i64) -> Option<i64> {
        self.timestamp_ms.map(|since| now_ms.saturating_sub(since).max(0))
    }

    /// Returns the earliest time, in Unix milliseconds, at which time-based retention may delete
    /// the record.
    pub fn expires_at_ms(&self) -> Option<i64> {
        self.retention?.expiry_ms(self.timestamp_ms?)
    }
}

impl Admin {
    /// Returns a consumer group's progress in every partition that has a committed offset or is
    /// assigned to a member, sorted by topic and partition.
    ///
    /// # Errors
    /// As [`Self::group_offsets`] and [`Self::oldest_unread`].
    pub async fn group_lag(&self, group: &GroupView) -> Result<Vec<PartitionLag>, ClientError> {
        let mut all: BTreeMap<NamedPartition, PartitionLag> = BTreeMap::new();
        for GroupOffset { topic, partition, offset } in self.group_offsets(&group.id).await? {
            all.entry((topic, partition)).or_default().committed = Some(offset);
        }
        for member in &group.members {
            for partition in &member.partitions {
                all.entry(partition.clone()).or_default().member = Some(member.id.clone());
            }
        }
        let with_range = async |((topic, partition), known): (NamedPartition, PartitionLag)| {
            let (start, end) = self.offset_range(&topic, partition).await;
            PartitionLag { topic, partition, start, end, ..known }
        };
        let mut lags = join_all(all.into_iter().map(with_range)).await;
        let unread: Vec<GroupOffset> = lags.iter().filter_map(PartitionLag::unread_from).collect();
        let oldest = self.oldest_unread(&unread).await?;
        for lag in &mut lags {
            let found = oldest.get(&(lag.topic.clone(), lag.partition));
            lag.oldest = found.copied().unwrap_or_default();
        }
        Ok(lags)
    }

    /// Returns a partition's log start offset and high watermark. Does not wait for a leader: both
    /// are `None` if the partition is offline, deleted or not accessible.
    pub async fn offset_range(&self, topic: &str, partition: i32) -> (Option<i64>, Option<i64>) {
        let view = self.cluster.topic(topic).await.ok();
        if view.and_then(|view| view.partition(partition)?.leader).is_none() {
            return (None, None);
        }
        let find = async |query| self.list_offset(topic, partition, query).await.ok()?.offset;
        (find(OffsetQuery::Earliest).await, find(OffsetQuery::Latest).await)
    }

    /// Fetches the timestamp of the first record at each position, and its topic's retention
    /// settings. A record that cannot be read within 10 seconds gets no timestamp.
    ///
    /// # Errors
    /// [`ClientError`] if the cluster rejects a fetch.
    pub async fn oldest_unread(
        &self,
        positions: &[GroupOffset],
    ) -> Result<BTreeMap<NamedPartition, OldestUnread>, ClientError> {
        let times =
            first_timestamps(&self.cluster, positions).await.map_err(|error| match error {
                ConsumeError::Cluster(error) => error,
                error => ClientError::Config(error.to_string()),
            })?;
        let retentions = retentions(self, positions.iter().map(|it| it.topic.as_str())).await;
        let oldest = positions.iter().map(|GroupOffset { topic, partition, .. }| {
            let key = (topic.clone(), *partition);
            let timestamp_ms = times.get(&key).copied().filter(|since| *since >= 0);
            (key, OldestUnread { timestamp_ms, retention: retentions.get(topic).copied() })
        });
        Ok(oldest.collect())
    }
}

/// Fetches the timestamp, in Unix milliseconds, of the record at each position. Unreadable records
/// are skipped.
///
/// # Errors
/// Fails if the cluster rejects a request.
async fn first_timestamps(
    cluster: &Cluster,
    positions: &[GroupOffset],
) -> Result<BTreeMap<(String, i32), i64>, ConsumeError> {
    let mut found = BTreeMap::new();
    if positions.is_empty() {
        return Ok(found);
    }
    let consumer = Consumer::new(
        cluster,
        ConsumerConfig { partition_bytes_max: PARTITION_BYTES, ..ConsumerConfig::default() },
    );
    for GroupOffset { topic, partition, offset } in positions {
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
            Err(
                ConsumeError::Damaged { .. }
                | ConsumeError::OutOfRange { .. }
                | ConsumeError::TopicRecreated { .. },
            ) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

/// A topic's retention settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Retention {
    /// `retention.ms`; `None` if records never expire by age.
    pub time_ms: Option<i64>,
    /// Whether `retention.bytes` is set, so that records may be deleted earlier.
    pub by_size: bool,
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ConfigSource;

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
