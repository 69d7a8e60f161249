//! Derives the causes of a consumer group's lag from one or two samples. Pure.
//!
//! Each partition that is behind gets the first cause whose evidence is present. A Fetch request
//! does not name its group, so a member's connections are found by client id, host and partition.
//! If several match, only what is true of all of them counts.

mod explain;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use inspect::fetchers::Fetcher;
use serde::Serialize;

use super::PartitionLag;
use super::sample::LagSample;

/// The least time between two samples that are compared. It covers two automatic commits at the
/// default interval of 5 s.
pub const LAG_WINDOW: Duration = Duration::from_secs(12);
/// A partition is not behind while its oldest unread record is newer than this.
const BEHIND_MS: i64 = 15_000;
/// How far back repeated rebalances count.
const REBALANCE_HISTORY_MS: i64 = 60_000;
/// A hot partition receives this many times as much as any other of its topic.
const HOT_FACTOR: i64 = 4;

/// Why a group is behind. `docs/user/consumer-groups.md` lists the evidence for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LagCause {
    /// The partition has no leader.
    OfflinePartition,
    /// The group rebalances for long, or again and again.
    Rebalancing,
    /// The group has no members.
    NoMembers,
    /// The members read other topics only.
    AbandonedTopic,
    /// The consumer waits at the last stable offset.
    OpenTransaction,
    /// A quota throttles the consumer.
    Quota,
    /// The partition makes no progress while others do.
    StuckPartition,
    /// The consumer fetches, but does not commit.
    NotCommitting,
    /// The consumer neither fetches nor commits.
    NotFetching,
    /// The partition receives most of its topic's records.
    HotPartition,
    /// The application processes records more slowly than they are available to it.
    SlowProcessing,
    /// The evidence shows no cause.
    Unknown,
    /// A second sample is needed, [`LAG_WINDOW`] after the first.
    Observing,
}

/// One cause, described for the partition in which it causes the most lag.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LagFinding {
    /// The cause.
    pub cause: LagCause,
    /// The cause as a short sentence.
    pub summary: &'static str,
    /// What was observed.
    pub evidence: String,
    /// What to do about it; may be empty.
    pub remedy: String,
    /// The topic of that partition.
    pub topic: String,
    /// The index of that partition.
    pub partition: i32,
    /// The number of partitions that have this cause.
    pub partitions: usize,
}

impl PartitionLag {
    /// The committed offset may be one short, because consumers do not commit past a marker.
    pub(super) fn is_at_open_transaction(&self) -> bool {
        self.stable < self.end
            && self
                .stable
                .zip(self.committed)
                .is_some_and(|(stable, it)| (stable - 1..=stable).contains(&it))
    }

    pub(super) fn is_late(&self) -> bool {
        self.examined_at_ms
            .is_some_and(|at| self.time_lag_ms(at).is_none_or(|age| age >= BEHIND_MS))
    }
}

/// One connection, now and at the earlier sample.
#[derive(Clone, Copy)]
struct Connection<'a> {
    now: &'a Fetcher,
    before: Option<&'a Fetcher>,
}

/// One partition, now and at the earlier sample.
struct Progress<'a> {
    now: &'a PartitionLag,
    before: Option<&'a PartitionLag>,
    connections: Vec<Connection<'a>>,
}

impl Progress<'_> {
    fn growth(&self, offset: fn(&PartitionLag) -> Option<i64>) -> i64 {
        offset(self.now)
            .zip(self.before.and_then(offset))
            .map_or(0, |(now, before)| now.saturating_sub(before))
    }

    fn consumed(&self) -> i64 {
        self.growth(|it| it.committed.or(it.start))
    }

    fn produced(&self) -> i64 {
        self.growth(|it| it.end)
    }

    fn has_committed(&self) -> bool {
        self.before.is_some_and(|it| it.committed != self.now.committed)
    }

    fn fetch_offset(&self, fetcher: &Fetcher) -> Option<i64> {
        fetcher.offsets.get(&self.now.topic)?.get(&self.now.partition).copied()
    }

    /// Whether there are connections, and `holds` for the earlier and the current state of each.
    fn all_connections(&self, holds: impl Fn(&Fetcher, &Fetcher) -> bool) -> bool {
        !self.connections.is_empty()
            && self
                .connections
                .iter()
                .all(|it| it.before.is_some_and(|before| holds(before, it.now)))
    }

    /// Whether records that the consumer had received at the earlier sample are still uncommitted.
    fn has_uncommitted(&self, before: &Fetcher) -> bool {
        self.fetch_offset(before)
            > self.now.committed.or(self.now.start).map(|it| it.saturating_add(1))
    }

    fn is_reading_ahead(&self) -> bool {
        self.all_connections(|before, now| {
            let has_moved = self.fetch_offset(now) > self.fetch_offset(before);
            let is_at_end = self.now.committed.is_some() && self.fetch_offset(now) >= self.now.end;
            self.has_uncommitted(before) && now.fetches > before.fetches && (has_moved || is_at_end)
        })
    }

    /// Whether the consumer holds records that it has not processed, so that neither the broker nor
    /// the network is its limit.
    fn has_backlog_in_client(&self) -> bool {
        self.all_connections(|before, now| {
            // A client that does not prefetch commits within a response before it fetches again.
            // If it has committed all fetched records, it may instead be waiting for the network.
            let (from, to) = (self.fetch_offset(before), self.fetch_offset(now));
            let committed = self.before.and_then(|it| it.committed);
            let is_next_fetch = now.fetches.saturating_sub(before.fetches) == 1;
            let is_within_response = from < committed
                && self.has_committed()
                && (from == to || is_next_fetch && committed < to.map(|it| it.saturating_sub(1)));
            self.has_uncommitted(before) || is_within_response
        })
    }

    fn is_throttled(&self, window_ms: u64) -> bool {
        self.all_connections(|before, now| {
            now.throttled_ms.saturating_sub(before.throttled_ms) >= window_ms / 3
        })
    }

    fn is_behind(&self) -> bool {
        match (self.now.lag(), self.before) {
            _ if self.now.end.is_none() => true,
            // Without a committed offset, only the fetches show whether the group has begun.
            (None, Some(_)) => self.is_reading_ahead(),
            (None, None) => false,
            (Some(_), before) => {
                self.now.is_late()
                    && before.is_none_or(|it| it.end.is_none() || self.now.committed < it.end)
            }
        }
    }

    fn waits_for_transaction(&self) -> bool {
        let stable = self.now.stable;
        let is_unchanged = self.before.is_some_and(|it| it.stable == stable && it.stable < it.end)
            && !self.has_committed();
        if self.connections.is_empty() {
            return is_unchanged && self.now.is_at_open_transaction();
        }
        self.now.is_at_open_transaction()
            && self.connections.iter().all(|it| it.now.is_read_committed)
            || is_unchanged
                && self.all_connections(|before, _| {
                    before.is_read_committed && self.fetch_offset(before) == stable
                })
    }
}

/// The partition of `topic` that has by far the most new records and the most lag, which grows.
fn hot_partition<'a, 'b>(topic: &'b [Progress<'a>]) -> Option<&'b Progress<'a>> {
    let hot = topic
        .iter()
        .max_by_key(|it| it.produced())
        .filter(|it| topic.len() > 1 && it.produced() > it.consumed())?;
    let mut others = topic.iter().filter(|it| it.now.partition != hot.now.partition);
    let lag = hot.now.lag()? / HOT_FACTOR;
    others
        .all(|it| hot.produced() / HOT_FACTOR > it.produced() && Some(lag) > it.now.lag())
        .then_some(hot)
}

/// What the rule for one partition needs from the others.
struct Evidence<'a> {
    now: &'a LagSample,
    before: Option<&'a LagSample>,
    window_ms: u64,
    assigned_topics: BTreeSet<&'a str>,
    /// The members that have committed, and whether in a partition that is behind.
    committing: BTreeMap<Option<&'a str>, bool>,
    /// The members that have a backlog in their client, and those that have a hot partition.
    slow: BTreeSet<Option<&'a str>>,
    hot: BTreeSet<Option<&'a str>>,
    /// The offsets that were produced to each partition of a topic.
    produced: BTreeMap<&'a str, Vec<i64>>,
}

/// Returns the causes of the lag in `now`: offline partitions first, then by the lag that they
/// explain. The list is empty if the group is not behind. `before` is an earlier sample of the same
/// group, and is ignored unless it is at least [`LAG_WINDOW`] older.
pub fn diagnose_lag(before: Option<&LagSample>, now: &LagSample) -> Vec<LagFinding> {
    let before = before.filter(|it| now.at_ms - it.at_ms >= LAG_WINDOW.as_millis() as i64);
    let all = progress(before, now);
    let evidence = Evidence::new(before, now, &all);
    let has_no_offsets = now.partitions.iter().all(|it| it.committed.is_none());
    let may_not_commit = |it: &Progress<'_>| {
        before.is_none()
            && has_no_offsets
            && it.connections.iter().any(|one| it.has_uncommitted(one.now))
    };
    let mut by_cause: BTreeMap<LagCause, Vec<&Progress<'_>>> = BTreeMap::new();
    for partition in all.iter().filter(|it| it.is_behind() || may_not_commit(it)) {
        by_cause.entry(evidence.cause_of(partition)).or_default().push(partition);
    }
    let mut causes = Vec::from_iter(by_cause);
    causes.sort_by_cached_key(|(cause, partitions)| {
        let lag = partitions.iter().filter_map(|it| it.now.lag()).fold(0, i64::saturating_add);
        (*cause != LagCause::OfflinePartition, *cause == LagCause::Unknown, Reverse(lag))
    });
    causes.iter().filter_map(|(cause, partitions)| evidence.explain(*cause, partitions)).collect()
}

fn progress<'a>(before: Option<&'a LagSample>, now: &'a LagSample) -> Vec<Progress<'a>> {
    let mut connections: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (key, fetcher) in &now.fetchers {
        let connection =
            Connection { now: fetcher, before: before.and_then(|it| it.fetchers.get(key)) };
        for (topic, offsets) in &fetcher.offsets {
            for partition in offsets.keys() {
                connections
                    .entry((topic, *partition, &fetcher.client_id, &fetcher.host))
                    .or_default()
                    .push(connection);
            }
        }
    }
    let earlier = before.iter().flat_map(|it| &it.partitions);
    let earlier: BTreeMap<_, _> = earlier.map(|it| ((&it.topic, it.partition), it)).collect();
    let all = now.partitions.iter().map(|it| {
        let member = it.member.as_ref().and_then(|id| now.members.get(id));
        let own = member.and_then(|(client, host)| {
            connections.remove(&(&it.topic, it.partition, client, host))
        });
        Progress {
            now: it,
            before: earlier.get(&(&it.topic, it.partition)).copied(),
            connections: own.unwrap_or_default(),
        }
    });
    all.collect()
}

impl<'a> Evidence<'a> {
    fn new(before: Option<&'a LagSample>, now: &'a LagSample, all: &[Progress<'a>]) -> Self {
        let (mut committing, mut produced) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
        for it in all {
            if it.has_committed() {
                *committing.entry(it.now.member.as_deref()).or_insert(false) |= it.is_behind();
            }
            produced.entry(it.now.topic.as_str()).or_default().push(it.produced());
        }
        let window_ms = before.map_or(0, |it| now.at_ms.abs_diff(it.at_ms));
        let member_if_behind =
            |it: &Progress<'a>| it.is_behind().then_some(it.now.member.as_deref());
        let slow = all.iter().filter(|it| it.has_backlog_in_client());
        let hot = all.chunk_by(|a, b| a.now.topic == b.now.topic).filter_map(hot_partition);
        let assigned = now.partitions.iter().filter(|it| it.member.is_some());
        Self {
            now,
            before,
            window_ms,
            slow: slow.filter_map(member_if_behind).collect(),
            hot: hot.filter_map(member_if_behind).collect(),
            assigned_topics: assigned.map(|it| it.topic.as_str()).collect(),
            committing,
            produced,
        }
    }

    /// The number of recent rebalances, and the milliseconds that they took.
    fn recent_rebalances(&self, period_ms: i64) -> (usize, i64) {
        let (from, to) = (self.now.at_ms - period_ms, self.now.at_ms);
        let spans = self.now.rebalances.iter().map(|it| {
            let end = it.duration_ms.map_or(to, |ms| it.at_ms.saturating_add_unsigned(ms));
            end.min(to).saturating_sub(it.at_ms.max(from))
        });
        spans.filter(|ms| *ms >= 0).fold((0, 0), |(count, sum), ms| (count + 1, sum + ms))
    }

    fn is_rebalancing(&self, partition: &Progress<'_>) -> bool {
        // Members must both join and leave. Either alone is an application that starts or stops.
        let recent = self
            .now
            .rebalances
            .windows(2)
            .filter(|it| self.now.at_ms - it[1].at_ms < REBALANCE_HISTORY_MS);
        let returns = recent.clone().filter(|it| it[0].members >= it[1].members).count();
        let departures = recent.filter(|it| it[0].members <= it[1].members).count();
        let repeats = returns >= 2 && departures >= 2 && self.recent_rebalances(BEHIND_MS).0 > 0;
        let is_unsettled = |it: &LagSample| !it.members.is_empty() && it.state != "Stable";
        let is_stalled = partition.before.is_some() && !partition.has_committed();
        self.recent_rebalances(2 * BEHIND_MS).1 >= BEHIND_MS
            || repeats && (is_stalled || self.now.members.is_empty())
            || is_stalled
                && partition.now.member.is_none()
                && is_unsettled(self.now)
                && self.before.is_some_and(is_unsettled)
    }

    /// A member that exceeds its poll interval leaves the group empty until it returns.
    fn has_just_emptied(&self) -> bool {
        self.now.members.is_empty()
            && match self.now.rebalances.first() {
                Some(last) => {
                    self.now.at_ms.saturating_sub(last.at_ms) < LAG_WINDOW.as_millis() as i64
                }
                None => self.before.is_some_and(|it| !it.members.is_empty()),
            }
    }

    fn cause_of(&self, partition: &Progress<'_>) -> LagCause {
        let PartitionLag { topic, member, is_offline, end, .. } = partition.now;
        // A consumer with manually assigned partitions commits without being a member.
        let is_unread =
            partition.consumed() <= 0 || partition.before.is_some_and(|it| it.member.is_some());
        let reads_other_topics = self.now.state == "Stable"
            && !self.assigned_topics.is_empty()
            && !self.assigned_topics.contains(topic.as_str());
        if *is_offline {
            LagCause::OfflinePartition
        } else if end.is_none() {
            LagCause::Unknown
        } else if self.is_rebalancing(partition) {
            LagCause::Rebalancing
        } else if (self.now.is_simple || self.has_just_emptied()) && partition.before.is_none() {
            LagCause::Observing
        } else if is_unread && self.now.members.is_empty() && !self.has_just_emptied() {
            LagCause::NoMembers
        } else if is_unread && reads_other_topics {
            LagCause::AbandonedTopic
        } else if partition.waits_for_transaction() {
            LagCause::OpenTransaction
        } else if partition.before.is_none() {
            LagCause::Observing
        } else if member.is_none()
            || partition.consumed() < 0
            || partition.before.is_some_and(|it| it.member != *member || it.end.is_none())
        {
            LagCause::Unknown
        } else {
            self.cause_at_member(partition)
        }
    }

    /// The cause for a partition that had the same member in both samples.
    fn cause_at_member(&self, partition: &Progress<'_>) -> LagCause {
        let (is_throttled, member) =
            (partition.is_throttled(self.window_ms), partition.now.member.as_deref());
        if is_throttled && partition.all_connections(|before, _| !partition.has_uncommitted(before))
        {
            return LagCause::Quota;
        }
        match self.committing.get(&member) {
            // A member works through its partitions in turn, so they share one cause.
            Some(true) if !self.slow.contains(&member) => LagCause::Unknown,
            Some(true) if self.hot.contains(&member) => LagCause::HotPartition,
            Some(true) => LagCause::SlowProcessing,
            _ if is_throttled => LagCause::Unknown,
            Some(false) => LagCause::StuckPartition,
            None if partition.is_reading_ahead() => LagCause::NotCommitting,
            None if partition.all_connections(|before, now| {
                (now.fetches, now.throttled_ms) == (before.fetches, before.throttled_ms)
            }) =>
            {
                LagCause::NotFetching
            }
            None => LagCause::Unknown,
        }
    }
}
