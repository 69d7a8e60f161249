//! The reports on topics, partitions, groups, shards and history.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use inspect::groups::{GroupsQuery, GroupsReport, RebalancesQuery, RebalancesReport};
use inspect::history::{HistoryQuery, HistoryReport, HistorySeries, HistorySubject};
use inspect::shards::{ShardsQuery, ShardsReport};
use inspect::topics::{
    PartitionStats, PartitionsQuery, PartitionsReport, TopicStats, TopicsQuery, TopicsReport,
};
use metadata::acl::{Operation, ResourceType};
use metadata::control::CommandError;
use protocol::{ErrorCode, TopicId};
use runtime::ShardId;

use crate::coordinators::groups;
use crate::server::authorizer::Authorizer;
use crate::server::kafka::Request;
use crate::server::stats::topics::{fold_shards, partition_stats, usage_of};
use crate::server::stats::{keep_highest, lag};
use crate::shard::{Shard, ShardGone};

/// How long a report waits for other brokers' high watermarks.
const LAG_WAIT: Duration = Duration::from_millis(150);
const HISTORY_SUBJECTS_MAX: usize = 200;
const HOTTEST_PARTITIONS: usize = 5;

fn may_describe(authorizer: &Authorizer, resource: ResourceType, name: &str) -> bool {
    authorizer.is_allowed(Operation::Describe, resource, name)
}

/// A filter that selects every name if it is `None`.
fn filter(names: Option<Vec<String>>) -> impl Fn(&str) -> bool {
    let names = names.map(BTreeSet::from_iter);
    move |name| names.as_ref().is_none_or(|names| names.contains(name))
}

fn stopping(gone: ShardGone) -> CommandError {
    CommandError { code: gone.code(), message: "The broker is stopping.".into() }
}

pub(super) async fn topics(
    request: &Request,
    authorizer: &Authorizer,
    query: TopicsQuery,
) -> Result<TopicsReport, CommandError> {
    let (shard, image) = (&request.shard, request.shard.view.image());
    let selected: Option<BTreeSet<TopicId>> =
        query.names.map(|names| names.iter().filter_map(|name| image.topic_id(name)).collect());
    let usage = usage_of(shard, selected).await;
    let mut topics = Vec::new();
    for topic in image.topics() {
        if let Some(usage) = usage.get(&topic.id)
            && may_describe(authorizer, ResourceType::Topic, &topic.name)
        {
            topics.push(TopicStats {
                name: topic.name.to_string(),
                size_bytes: usage.size_bytes,
                replica_bytes: usage.replica_bytes,
                offsets: usage.offsets,
                rates: usage.rates,
            });
        }
        shard.world.yield_if_needed().await;
    }
    Ok(TopicsReport { topics })
}

pub(super) async fn partitions(
    request: &Request,
    authorizer: &Authorizer,
    query: PartitionsQuery,
) -> Result<PartitionsReport, CommandError> {
    authorizer.check(Operation::Describe, ResourceType::Topic, &query.topic)?;
    let topic = request.shard.view.image().topic_id(&query.topic).ok_or_else(|| CommandError {
        code: ErrorCode::UnknownTopicOrPartition,
        message: "The topic does not exist.".into(),
    })?;
    let step = move |shard: Rc<Shard>, mut all: Vec<PartitionStats>| async move {
        for partition in shard.partitions() {
            if partition.id.topic == topic {
                all.push(partition_stats(&shard, &partition));
            }
            shard.world.yield_if_needed().await;
        }
        all
    };
    let mut partitions = fold_shards(&request.shard, Vec::new(), step).await;
    partitions.sort_unstable_by_key(|it| it.partition);
    Ok(PartitionsReport { partitions })
}

pub(super) async fn groups(
    request: &Request,
    authorizer: &Authorizer,
    query: GroupsQuery,
) -> Result<GroupsReport, CommandError> {
    let is_any_topic = query.topics.is_none();
    let (is_group, is_topic) = (filter(query.ids), filter(query.topics));
    let wait = if query.allow_stale_lag { Duration::ZERO } else { LAG_WAIT };
    let GroupsReport { groups, is_loading } = lag::groups(&request.shard, wait).await;
    let mut sorted = BTreeMap::new();
    for mut group in groups {
        if is_group(&group.id) && may_describe(authorizer, ResourceType::Group, &group.id) {
            group.topics.retain(|it| may_describe(authorizer, ResourceType::Topic, &it.topic));
            if is_any_topic || group.topics.iter().any(|it| is_topic(&it.topic)) {
                sorted.insert(group.id.clone(), group);
            }
        }
        request.shard.world.yield_if_needed().await;
    }
    Ok(GroupsReport { groups: sorted.into_values().collect(), is_loading })
}

pub(super) async fn rebalances(
    request: &Request,
    authorizer: &Authorizer,
    query: RebalancesQuery,
) -> Result<RebalancesReport, CommandError> {
    authorizer.check(Operation::Describe, ResourceType::Group, &query.group)?;
    Ok(RebalancesReport { rebalances: groups::rebalances(&request.shard, &query.group).await })
}

pub(super) async fn history(
    request: &Request,
    authorizer: &Authorizer,
    HistoryQuery { subjects, after_ms }: HistoryQuery,
) -> Result<HistoryReport, CommandError> {
    if subjects.len() > HISTORY_SUBJECTS_MAX {
        let message = format!("A query may name at most {HISTORY_SUBJECTS_MAX} subjects.");
        return Err(CommandError { code: ErrorCode::InvalidRequest, message });
    }
    let is_allowed = |subject: &HistorySubject| match subject {
        HistorySubject::Topic(name) => may_describe(authorizer, ResourceType::Topic, name),
        HistorySubject::Group(id) => may_describe(authorizer, ResourceType::Group, id),
        HistorySubject::BrokerSeconds | HistorySubject::BrokerMinutes => true,
    };
    let subjects: Vec<_> = subjects.into_iter().map(|it| is_allowed(&it).then_some(it)).collect();
    let report = request.shard.on(ShardId(0), move |shard| async move {
        let (history, mut series) = (&shard.metrics.samples.history, Vec::new());
        for subject in subjects {
            let read = |subject| history.borrow().series(&subject, after_ms);
            series.push(subject.map_or_else(HistorySeries::default, read));
            shard.world.yield_if_needed().await;
        }
        HistoryReport { since_ms: history.borrow().since_ms, series }
    });
    report.await.map_err(stopping)
}

pub(super) async fn shards(
    request: &Request,
    authorizer: &Authorizer,
    _query: ShardsQuery,
) -> Result<ShardsReport, CommandError> {
    let shard = &request.shard;
    let loads = shard.on(ShardId(0), |it| async move { it.metrics.samples.loads.borrow().clone() });
    let mut shards = loads.await.map_err(stopping)?;
    for (id, stats) in ShardId::all(shard.count()).zip(&mut shards) {
        stats.hottest = shard.on(id, hottest).await.map_err(stopping)?;
        stats.hottest.retain(|it| may_describe(authorizer, ResourceType::Topic, &it.topic));
    }
    Ok(ShardsReport { shards })
}

async fn hottest(shard: Rc<Shard>) -> Vec<PartitionStats> {
    let mut busy = Vec::new();
    for partition in shard.partitions() {
        let rates = partition.traffic.rates.get();
        if rates.bytes_in + rates.bytes_out > 0.0 {
            busy.push((rates.bytes_in + rates.bytes_out, partition));
        }
        shard.world.yield_if_needed().await;
    }
    keep_highest(&shard, &mut busy, HOTTEST_PARTITIONS, |(bytes, _)| *bytes).await;
    busy.sort_by(|a, b| b.0.total_cmp(&a.0));
    busy.iter().map(|(_, partition)| partition_stats(&shard, partition)).collect()
}
