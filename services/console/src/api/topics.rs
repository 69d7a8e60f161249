//! Topics: the list, one topic with its partitions and settings, and changes.

use std::collections::{BTreeMap, BTreeSet};

use axum::response::Response;
use client::{AuthorizedResource, NewTopic, TopicView};
use futures_util::future::join_all;
use inspect::clients::ClientsQuery;
use inspect::cluster::is_internal_topic;
use inspect::groups::GroupsQuery;
use inspect::tiering::TieringQuery;
use inspect::topics::{PartitionsQuery, TopicsQuery};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Done, Setting, config_changes, setting, settings};
use crate::error::{Error, Result};
use crate::records::reader::bounds;
use crate::request::{Int64, ListParams, Request, SortKey};

/// Connections per broker that are searched for a topic's producers.
const MAX_CONNECTIONS: usize = 2000;
/// A longer page has no retention settings, which take one request for each row.
const MAX_ROWS_WITH_SETTINGS: usize = 100;

/// A topic. Sizes and rates are `null` unless the user may describe the cluster.
#[derive(Default, Serialize, ToSchema)]
struct TopicRow {
    name: String,
    /// Whether the topic belongs to Corelog or to the schema registry.
    is_internal: bool,
    partitions: usize,
    replication_factor: usize,
    offline_partitions: usize,
    under_replicated_partitions: usize,
    /// The size of one replica of each partition.
    size_bytes: Option<u64>,
    /// End offsets minus start offsets. Compaction and transactions make it exceed the records.
    offsets: Option<Int64>,
    records_in_per_second: Option<f64>,
    bytes_in_per_second: Option<f64>,
    bytes_out_per_second: Option<f64>,
    retention_ms: Option<String>,
    cleanup_policy: Option<String>,
    /// The client ids of the open connections that have produced to the topic.
    producers: BTreeSet<String>,
    /// The groups that have offsets in the topic.
    groups: BTreeSet<String>,
}

impl TopicRow {
    fn new(view: &TopicView) -> Self {
        let (offline, led): (Vec<_>, Vec<_>) =
            view.partitions.iter().partition(|it| it.leader.is_none());
        let short = led.iter().filter(|it| it.in_sync.len() < it.replicas.len());
        Self {
            name: view.name().to_owned(),
            is_internal: is_internal_topic(view.name()) || view.is_internal,
            partitions: view.partitions.len(),
            replication_factor: view.partitions.first().map_or(0, |it| it.replicas.len()),
            offline_partitions: offline.len(),
            under_replicated_partitions: short.count(),
            ..Self::default()
        }
    }
}

#[derive(Serialize, ToSchema)]
struct TopicList {
    topics: Vec<TopicRow>,
    /// The number of matching topics on all pages.
    total: usize,
}

const SORT_KEYS: [SortKey<TopicRow>; 5] = [
    ("partitions", |it| it.partitions as f64),
    ("size_bytes", |it| it.size_bytes.unwrap_or(0) as f64),
    ("offsets", |it| it.offsets.unwrap_or_default().0 as f64),
    ("bytes_in_per_second", |it| it.bytes_in_per_second.unwrap_or(0.0)),
    ("bytes_out_per_second", |it| it.bytes_out_per_second.unwrap_or(0.0)),
];

/// Lists the topics that the user may describe.
#[utoipa::path(get, path = "/topics", responses((status = 200, body = TopicList)),
    params(ListParams, ("internal" = Option<bool>, Query, description = "Include internal topics.")))]
pub(crate) async fn list_topics(request: &Request) -> Result<Response> {
    let (list, with_internal) = (request.list()?, request.flag("internal")?);
    let views = request.admin.describe_all_topics().await?;
    let mut topics: Vec<_> =
        views.iter().filter(|it| list.matches(it.name())).map(TopicRow::new).collect();
    topics.retain(|it| with_internal || !it.is_internal);
    let may_inspect = request.may_inspect().await?;
    let is_by_name = request.text("sort").is_none_or(|sort| sort.ends_with("name"));
    if may_inspect && !is_by_name {
        add_statistics(request, &mut topics, None).await?;
    }
    let total = list.page(&mut topics, &SORT_KEYS)?;
    if may_inspect && !topics.is_empty() {
        let names: Vec<_> = topics.iter().map(|it| it.name.clone()).collect();
        if is_by_name {
            add_statistics(request, &mut topics, Some(names.clone())).await?;
        }
        add_clients(request, &mut topics, names).await?;
    }
    if topics.len() <= MAX_ROWS_WITH_SETTINGS {
        let configs = join_all(topics.iter().map(|it| request.admin.describe_configs(&it.name)));
        for (entries, row) in configs.await.into_iter().zip(&mut topics) {
            let entries = entries.unwrap_or_default();
            row.retention_ms = setting(&entries, "retention.ms").map(str::to_owned);
            row.cleanup_policy = setting(&entries, "cleanup.policy").map(str::to_owned);
        }
    }
    request.reply(&TopicList { topics, total })
}

fn index_by_name(rows: &[TopicRow]) -> BTreeMap<String, usize> {
    rows.iter().enumerate().map(|(at, row)| (row.name.clone(), at)).collect()
}

async fn add_statistics(
    request: &Request,
    rows: &mut [TopicRow],
    names: Option<Vec<String>>,
) -> Result<()> {
    let index = index_by_name(rows);
    for (_, report) in request.inspect(&TopicsQuery { names }).await? {
        for stats in report.topics {
            let Some(row) = index.get(&stats.name).map(|at| &mut rows[*at]) else { continue };
            *row.size_bytes.get_or_insert(0) += stats.size_bytes;
            let offsets = &mut row.offsets.get_or_insert_default().0;
            *offsets = offsets.saturating_add_unsigned(stats.offsets);
            *row.records_in_per_second.get_or_insert(0.0) += stats.rates.records_in;
            *row.bytes_in_per_second.get_or_insert(0.0) += stats.rates.bytes_in;
            *row.bytes_out_per_second.get_or_insert(0.0) += stats.rates.bytes_out;
        }
    }
    Ok(())
}

async fn add_clients(request: &Request, rows: &mut [TopicRow], names: Vec<String>) -> Result<()> {
    let index = index_by_name(rows);
    let topic = names.first().filter(|_| names.len() == 1).cloned();
    let query = ClientsQuery { topic, limit: Some(MAX_CONNECTIONS), ..ClientsQuery::default() };
    for (_, report) in request.inspect(&query).await? {
        for connection in &report.connections {
            let produced = connection.topics.iter().filter(|it| it.produced);
            for at in produced.filter_map(|it| index.get(&it.name)) {
                rows[*at].producers.insert(connection.client_id.clone());
            }
        }
    }
    let query = GroupsQuery { ids: None, topics: Some(names), allow_stale_lag: true };
    for (_, report) in request.inspect(&query).await? {
        for group in &report.groups {
            for at in group.topics.iter().filter_map(|it| index.get(&it.topic)) {
                rows[*at].groups.insert(group.id.clone());
            }
        }
    }
    Ok(())
}

#[derive(Serialize, ToSchema)]
struct TopicDetail {
    topic: TopicRow,
    partitions: Vec<PartitionRow>,
    /// Empty if the user may not describe the settings.
    configs: Vec<Setting>,
    /// `null` unless the topic uses tiered storage.
    tier: Option<TierStatus>,
    /// What the user may do on the topic.
    operations: Vec<&'static str>,
}

#[derive(Serialize, ToSchema)]
struct PartitionRow {
    partition: i32,
    leader: Option<i32>,
    replicas: Vec<i32>,
    in_sync: Vec<i32>,
    start_offset: Option<Int64>,
    /// The last stable offset. It is below the end offset while a transaction is open.
    stable_offset: Option<Int64>,
    end_offset: Option<Int64>,
    size_bytes: Option<u64>,
    bytes_in_per_second: Option<f64>,
}

#[derive(Default, Serialize, ToSchema)]
struct TierStatus {
    object_storage: Option<String>,
    local_bytes: u64,
    remote_bytes: u64,
    remote_segments: u64,
    /// Bytes that are due for upload.
    upload_lag_bytes: u64,
    last_error: Option<String>,
}

/// Returns a topic with its partitions and settings.
#[utoipa::path(get, path = "/topics/{topic}", responses((status = 200, body = TopicDetail)))]
pub(crate) async fn get_topic(request: &Request) -> Result<Response> {
    let (admin, name) = (&request.admin, request.path(0));
    let view = admin.describe_topic(name).await?;
    let operations = request.operations(AuthorizedResource::Topic(name)).await?;
    let mut configs = Vec::new();
    if operations.contains(&"describe-configs") {
        configs.extend(request.optional("settings", admin.describe_configs_in_detail(name).await));
    }
    let configs = configs.concat();
    let (mut rows, mut stats, mut tier) = ([TopicRow::new(&view)], BTreeMap::new(), None);
    if request.may_inspect().await? {
        add_statistics(request, &mut rows, Some(vec![name.to_owned()])).await?;
        add_clients(request, &mut rows, vec![name.to_owned()]).await?;
        for (_, report) in request.inspect(&PartitionsQuery { topic: name.to_owned() }).await? {
            stats.extend(report.partitions.into_iter().map(|it| (it.partition, it)));
        }
        if setting(&configs, "remote.storage.enable") == Some("true") {
            tier = Some(tier_status(request, name).await?);
        }
    }
    let [mut topic] = rows;
    topic.retention_ms = setting(&configs, "retention.ms").map(str::to_owned);
    topic.cleanup_policy = setting(&configs, "cleanup.policy").map(str::to_owned);
    let bounds = bounds(admin, &view).await;
    let offsets = bounds.values().map(|it| it.end - it.start).fold(0, i64::saturating_add);
    topic.offsets = Some(Int64(offsets));
    let partitions = view.partitions.iter().map(|it| {
        let (bounds, stats) = (bounds.get(&it.index), stats.get(&it.index));
        PartitionRow {
            partition: it.index,
            leader: it.leader,
            replicas: it.replicas.clone(),
            in_sync: it.in_sync.clone(),
            start_offset: bounds.map(|it| Int64(it.start)),
            stable_offset: bounds.map(|it| Int64(it.stable)),
            end_offset: bounds.map(|it| Int64(it.end)),
            size_bytes: stats.map(|it| it.size_bytes),
            bytes_in_per_second: stats.map(|it| it.rates.bytes_in),
        }
    });
    let (partitions, configs) = (partitions.collect(), settings(configs));
    request.reply(&TopicDetail { topic, partitions, configs, tier, operations })
}

async fn tier_status(request: &Request, topic: &str) -> Result<TierStatus> {
    let mut tier = TierStatus::default();
    for (_, report) in request
        .inspect(&TieringQuery { topic: Some(topic.to_owned()), problems_only: false })
        .await?
    {
        tier.object_storage = tier.object_storage.or(report.object_storage);
        for partition in report.partitions {
            tier.local_bytes += partition.local_bytes;
            tier.remote_bytes += partition.remote_bytes;
            tier.remote_segments += partition.remote_segments;
            tier.upload_lag_bytes += partition.upload_lag_bytes;
            tier.last_error = tier.last_error.or(partition.last_error);
        }
    }
    Ok(tier)
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CreateTopic {
    name: String,
    /// The default is the cluster's.
    partitions: Option<i32>,
    /// The default is the cluster's.
    replication_factor: Option<i16>,
    /// Settings by Kafka's names, such as `retention.ms`.
    #[serde(default)]
    configs: BTreeMap<String, String>,
    /// Only validates the request.
    #[serde(default)]
    dry_run: bool,
}

/// Creates a topic.
#[utoipa::path(post, path = "/topics", request_body = CreateTopic,
    responses((status = 200, body = Done)))]
pub(crate) async fn create_topic(request: &Request) -> Result<Response> {
    let CreateTopic { name, partitions, replication_factor, configs, dry_run } = request.body()?;
    let configs = configs
        .into_iter()
        .map(|(name, value)| client::config_value(&name, &value).map(|it| (name, it)));
    let configs = configs.collect::<Result<_, _>>()?;
    let topic = NewTopic { name, partitions, replication_factor, configs, validate_only: dry_run };
    request.admin.create_topic(&topic).await?;
    request.done()
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AlterTopic {
    /// The new number of partitions. It must be larger than the current one.
    partitions: Option<i32>,
    /// The settings to change. `null` restores the default. A value may have a unit, as in `7d`.
    #[serde(default)]
    configs: BTreeMap<String, Option<String>>,
    /// Changes nothing, and returns what the new settings would delete.
    #[serde(default)]
    dry_run: bool,
}

#[derive(Serialize, ToSchema)]
struct TopicChange {
    /// In a dry run: a sentence for each way in which records would be deleted.
    deletions: Vec<String>,
}

/// Changes a topic's settings, or adds partitions.
#[utoipa::path(patch, path = "/topics/{topic}", request_body = AlterTopic,
    responses((status = 200, body = TopicChange)))]
pub(crate) async fn alter_topic(request: &Request) -> Result<Response> {
    let AlterTopic { partitions, configs, dry_run } = request.body()?;
    if partitions.is_none() && configs.is_empty() {
        return Err(Error::invalid("set partitions, configs or both"));
    }
    let changes = config_changes(configs)?;
    if dry_run {
        return request.reply(&TopicChange {
            deletions: request.admin.deletions_by(request.path(0), &changes, None).await?,
        });
    }
    if !changes.is_empty() {
        request.admin.alter_configs(request.path(0), &changes).await?;
    }
    if let Some(count) = partitions {
        request.admin.create_partitions(request.path(0), count).await?;
    }
    request.reply(&TopicChange { deletions: Vec::new() })
}

/// Deletes a topic.
#[utoipa::path(delete, path = "/topics/{topic}", responses((status = 200, body = Done)))]
pub(crate) async fn delete_topic(request: &Request) -> Result<Response> {
    request.admin.delete_topic(request.path(0)).await?;
    request.done()
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct DeleteRecords {
    partitions: Vec<DeleteBefore>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct DeleteBefore {
    partition: i32,
    /// The new start offset.
    before: Int64,
}

/// Deletes the records below an offset, in each of the given partitions.
#[utoipa::path(post, path = "/topics/{topic}/delete-records", request_body = DeleteRecords,
    responses((status = 200, body = Done)))]
pub(crate) async fn delete_records(request: &Request) -> Result<Response> {
    let DeleteRecords { partitions } = request.body()?;
    if partitions.is_empty() || partitions.iter().any(|it| it.before.0 < 0) {
        return Err(Error::invalid("list at least one partition, and no negative offset"));
    }
    for DeleteBefore { partition, before } in partitions {
        request.admin.delete_records(request.path(0), partition, Some(before.0)).await?;
    }
    request.done()
}
