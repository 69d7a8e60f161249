//! The lag of a group: its unread records, their age, and when retention may delete them.

pub(crate) mod diagnosis;
pub(crate) mod sample;
mod summaries;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use futures_util::future::join3;
use futures_util::stream::{self, StreamExt};
use serde::Serialize;

use super::{
    Admin, BatchFetch, CONCURRENT_REQUESTS, ConfigEntry, GroupOffset, GroupView, NamedPartition,
    OffsetQuery,
};
use crate::consumer::fetched::first_timestamp;
use crate::{ClientError, Isolation, TopicView};

/// How long to wait for the oldest unread records. Partitions that time out are shown without an
/// age.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Fetch size per partition; only the first record is needed.
const PARTITION_BYTES: i32 = 16 << 10;
/// The most partitions of a group whose oldest unread record is fetched.
const EXAMINED_MAX: usize = 1000;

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
    /// The last stable offset; `None` if the leader did not report it.
    pub stable: Option<i64>,
    /// Whether the partition has no leader.
    pub is_offline: bool,
    /// The id of the member that the partition is assigned to.
    pub member: Option<String>,
    /// The oldest record that the group has not read.
    pub oldest: OldestUnread,
    /// When the committed offset was read, in Unix milliseconds; `None` if `oldest` was not looked
    /// up, because there is no lag or a thousand partitions have more.
    pub examined_at_ms: Option<i64>,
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
        let is_read = || (self.lag()? == 0 || self.oldest.is_absent).then_some(0);
        self.oldest.age_ms(now_ms).or_else(is_read)
    }

    fn unread(&self) -> Option<Unread> {
        let (offset, end) = (self.committed?.max(self.start?), self.end?);
        let from = GroupOffset { topic: self.topic.clone(), partition: self.partition, offset };
        (offset < end).then_some(Unread { from, stable: self.stable.unwrap_or(0), end })
    }
}

/// The unread offsets of a partition. Aborted records below `stable` do not count.
struct Unread {
    from: GroupOffset,
    stable: i64,
    end: i64,
}

/// The oldest unread record of a partition.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct OldestUnread {
    /// The record's timestamp in Unix milliseconds; `None` if there is no readable unread record.
    pub timestamp_ms: Option<i64>,
    /// Whether the unread offsets hold no record, as when they are transaction markers.
    pub is_absent: bool,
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
    /// As [`Self::group_offsets`].
    pub async fn group_lag(&self, group: &GroupView) -> Result<Vec<PartitionLag>, ClientError> {
        let mut all: BTreeMap<NamedPartition, PartitionLag> = BTreeMap::new();
        for GroupOffset { topic, partition, offset } in self.group_offsets(&group.id).await? {
            all.entry((topic, partition)).or_default().committed = Some(offset);
        }
        let now_ms = self.cluster.world().wall_ms();
        let assigned = || {
            group.members.iter().flat_map(|it| it.partitions.iter().map(move |one| (one, &it.id)))
        };
        let topics =
            BTreeSet::from_iter(all.keys().chain(assigned().map(|it| it.0)).map(|it| &it.0));
        let views =
            stream::iter(topics).map(async |it| (it.clone(), self.describe_topic(it).await.ok()));
        let views: BTreeMap<_, _> = views.buffer_unordered(CONCURRENT_REQUESTS).collect().await;
        for (key @ (topic, index), member) in assigned() {
            // The leader of a classic group can assign partitions that do not exist.
            if all.contains_key(key)
                || views[topic].as_ref().is_some_and(|it| it.partition(*index).is_some())
            {
                all.entry(key.clone()).or_default().member = Some(member.clone());
            }
        }
        let lags =
            all.into_iter().map(|((topic, partition), it)| PartitionLag { topic, partition, ..it });
        let mut lags: Vec<_> = lags.collect();
        let topics = lags.chunk_by_mut(|a, b| a.topic == b.topic);
        let topics =
            topics.filter_map(|it| Some(self.add_offsets(views[&it[0].topic].as_ref()?, it)));
        stream::iter(topics).buffer_unordered(CONCURRENT_REQUESTS).collect::<()>().await;
        let mut unread: Vec<_> = lags.iter().filter_map(PartitionLag::unread).collect();
        unread.sort_by_key(|it| Reverse(it.end - it.from.offset));
        unread.truncate(EXAMINED_MAX);
        let oldest = self.oldest_before(&unread).await;
        for lag in &mut lags {
            let found = oldest.get(&(lag.topic.clone(), lag.partition));
            lag.oldest = found.copied().unwrap_or_default();
            lag.oldest.is_absent |= lag.deleted() > 0 && lag.start == lag.end;
            lag.examined_at_ms = found.map(|_| now_ms);
        }
        Ok(lags)
    }

    /// Looks up the offsets of partitions of one topic.
    async fn add_offsets(&self, view: &TopicView, lags: &mut [PartitionLag]) {
        let find = |query| self.topic_offsets(view, query);
        // The last stable offset is requested last. Otherwise, an append between the requests would
        // leave it below the end offset, as an open transaction does.
        let (starts, ends, stable) = join3(
            find(OffsetQuery::Earliest),
            find(OffsetQuery::Latest),
            find(OffsetQuery::LatestCommitted),
        )
        .await;
        for lag in lags {
            [lag.start, lag.end, lag.stable] =
                [&starts, &ends, &stable].map(|it| *it.get(&lag.partition)?);
            lag.is_offline = view.partition(lag.partition).is_some_and(|it| it.leader.is_none());
        }
    }

    /// Fetches the timestamp of the first record at each position, and its topic's retention
    /// settings. A record that cannot be read within 10 seconds gets no timestamp.
    pub async fn oldest_unread(
        &self,
        positions: &[GroupOffset],
    ) -> BTreeMap<NamedPartition, OldestUnread> {
        self.oldest_before(&Vec::from_iter(positions.iter().map(|it| Unread {
            from: it.clone(),
            stable: 0,
            end: it.offset + 1,
        })))
        .await
    }

    async fn oldest_before(&self, ranges: &[Unread]) -> BTreeMap<NamedPartition, OldestUnread> {
        let retentions = retentions(self, ranges.iter().map(|it| it.from.topic.as_str())).await;
        let world = self.cluster.world();
        let deadline = world.now() + TIMEOUT;
        let all = stream::iter(ranges).map(async |range @ Unread { from, .. }| {
            let left = deadline.since(world.now());
            let found = match left.is_zero() {
                true => None,
                false => world.timeout(left, self.first_record(range)).await.ok().flatten(),
            };
            let oldest = OldestUnread {
                retention: retentions.get(&from.topic).copied(),
                ..found.unwrap_or_default()
            };
            ((from.topic.clone(), from.partition), oldest)
        });
        all.buffer_unordered(CONCURRENT_REQUESTS).collect().await
    }

    /// Returns `None` if the partition cannot be read.
    async fn first_record(&self, Unread { from, stable, end }: &Unread) -> Option<OldestUnread> {
        let (view, partition, mut offset) =
            (self.cluster.topic(&from.topic).await.ok()?, from.partition, from.offset);
        while offset < *end {
            let fetch = BatchFetch {
                partition,
                offset,
                isolation: if offset < *stable {
                    Isolation::Committed
                } else {
                    Isolation::Uncommitted
                },
                bytes_max: PARTITION_BYTES,
            };
            let found = self.fetch_batches(&view, fetch).await.ok()?;
            match first_timestamp(&found.batches, &found.aborted, offset)? {
                ControlFlow::Break(ms) => {
                    return Some(OldestUnread {
                        timestamp_ms: (ms >= 0).then_some(ms),
                        ..OldestUnread::default()
                    });
                }
                ControlFlow::Continue(next) => offset = (next > offset).then_some(next)?,
            }
        }
        Some(OldestUnread { is_absent: true, ..OldestUnread::default() })
    }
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
    let all = stream::iter(BTreeSet::from_iter(topics)).map(async |topic| {
        Some((topic.to_owned(), Retention::of(&admin.describe_configs(topic).await.ok()?)))
    });
    all.buffer_unordered(CONCURRENT_REQUESTS).filter_map(async |it| it).collect().await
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
                documentation: None,
                inherited: Vec::new(),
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
