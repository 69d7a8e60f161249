//! Classic, consumer, share and streams groups: lag, members, rebalances and offset resets.

use std::collections::BTreeMap;

use axum::response::Response;
use client::{
    Admin, AuthorizedResource, GroupKind, GroupOffset, GroupView, LagFinding, OldestUnread,
    ResetTarget,
};
use inspect::groups::{GroupSummary, GroupsQuery, RebalancesQuery};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Done, Setting, config_changes, settings};
use crate::error::{Error, Result};
use crate::records::reader::bounds;
use crate::request::{Int64, ListParams, Request, SortKey};

/// Without Inspect, each group takes several requests, so only a page of a longer list has its lag.
const MAX_SUMMARIZED: usize = 500;
/// Rows of a list whose small lag is checked for readable records.
const MAX_CHECKED_ROWS: usize = 3;

#[derive(Serialize, ToSchema)]
pub(super) struct GroupRow {
    pub(super) group: String,
    /// `classic`, `consumer`, `share` or `streams`.
    #[serde(rename = "type")]
    pub(super) kind: String,
    state: String,
    pub(super) members: Option<usize>,
    topics: Vec<String>,
    /// End offsets minus committed offsets, as Kafka's tools report it.
    pub(super) lag: Option<Int64>,
    /// The age of the oldest unread record. An estimate in a list; otherwise from the record's
    /// timestamp.
    pub(super) lag_seconds: Option<f64>,
    /// Whether no readable record remains. Transaction markers can leave a lag above 0.
    pub(super) is_caught_up: bool,
}

impl GroupRow {
    fn new(group: GroupSummary) -> Self {
        let is_known = group.topics.iter().all(|it| it.unknown_partitions == 0);
        Self {
            lag: is_known.then(|| Int64(group.lag().try_into().unwrap_or(i64::MAX))),
            lag_seconds: Some(group.lag_seconds()),
            is_caught_up: is_known && group.lag() == 0,
            members: Some(group.members),
            topics: group.topics.into_iter().map(|it| it.topic).collect(),
            group: group.id,
            kind: group.kind,
            state: group.state,
        }
    }
}

#[derive(Serialize, ToSchema)]
struct GroupList {
    groups: Vec<GroupRow>,
    /// The number of matching groups on all pages.
    total: usize,
}

const SORT_KEYS: [SortKey<GroupRow>; 3] = [
    ("members", |it| it.members.unwrap_or(0) as f64),
    ("lag", |it| it.lag.unwrap_or_default().0 as f64),
    ("lag_seconds", |it| it.lag_seconds.unwrap_or(0.0)),
];

/// The groups that have offsets in `topic`, or all of them, in id order.
pub(super) async fn group_rows(request: &Request, topic: Option<&str>) -> Result<Vec<GroupRow>> {
    let topics = topic.map(|it| vec![it.to_owned()]);
    let query = GroupsQuery { topics, ..GroupsQuery::default() };
    let mut rows = Vec::new();
    for (broker, report) in request.inspect(&query).await? {
        if report.is_loading {
            request.warn(format!("Broker {broker} is still loading groups."));
        }
        rows.extend(report.groups.into_iter().map(GroupRow::new));
    }
    rows.sort_by(|a, b| a.group.cmp(&b.group));
    Ok(rows)
}

/// Lists the groups that the user may describe. The time lag needs Corelog, and `describe` on the
/// cluster.
#[utoipa::path(get, path = "/groups", responses((status = 200, body = GroupList)),
    params(ListParams, ("type" = Option<String>, Query), ("topic" = Option<String>, Query)))]
pub(crate) async fn list_groups(request: &Request) -> Result<Response> {
    let list = request.list()?;
    let (topic, may_inspect) = (request.text("topic"), request.may_inspect().await?);
    let mut groups = if may_inspect {
        request.admin.offline_groups_warning().await.inspect(|it| request.warn((*it).to_owned()));
        group_rows(request, topic).await?
    } else {
        let (listed, gaps) = request.admin.list_available_groups().await?;
        gaps.into_iter().for_each(|it| request.warn(it));
        let listed = listed.into_iter().map(|it| GroupRow {
            group: it.id,
            kind: it.kind.to_lowercase(),
            state: it.state,
            members: None,
            topics: Vec::new(),
            lag: None,
            lag_seconds: None,
            is_caught_up: false,
        });
        listed.collect()
    };
    let kind = request.text("type");
    groups.retain(|it| list.matches(&it.group) && kind.is_none_or(|kind| kind == it.kind));
    let needs_all = topic.is_some() || request.text("sort").is_some_and(|it| !it.ends_with("name"));
    if !may_inspect && needs_all {
        add_lag(request, &mut groups).await;
        groups.retain(|it| topic.is_none_or(|topic| it.topics.iter().any(|it| it == topic)));
    }
    let total = list.page(&mut groups, &SORT_KEYS)?;
    if !may_inspect && !needs_all {
        add_lag(request, &mut groups).await;
    }
    let small = groups.iter_mut().filter(|it| {
        it.lag.is_some_and(|lag| (1..=64).contains(&lag.0)) && it.lag_seconds >= Some(10.0)
    });
    for row in small.take(MAX_CHECKED_ROWS) {
        if let Ok(view) = request.admin.describe_group(&row.group).await
            && let Ok((partitions, _)) = partition_rows(request, &view).await
            && partitions.iter().all(|it| it.is_caught_up)
        {
            (row.is_caught_up, row.lag_seconds) = (true, Some(0.0));
        }
    }
    request.reply(&GroupList { groups, total })
}

/// Completes rows with Kafka's APIs.
async fn add_lag(request: &Request, rows: &mut [GroupRow]) {
    if rows.len() > MAX_SUMMARIZED {
        request.warn(format!(
            "Only the first {MAX_SUMMARIZED} groups were examined; sort or filter by name."
        ));
    }
    let ids = Vec::from_iter(rows.iter().take(MAX_SUMMARIZED).map(|it| it.group.as_str()));
    for (summary, row) in request.admin.summarize_groups(&ids).await.into_iter().zip(rows) {
        if let Some(summary) = request.optional("the lag of a group", summary) {
            *row = GroupRow { lag_seconds: None, ..GroupRow::new(summary) };
        }
    }
}

#[derive(Serialize, ToSchema)]
struct GroupDetail {
    group: GroupRow,
    /// The name of the assignor.
    assignor: String,
    partitions: Vec<GroupPartition>,
    /// Why the group is behind, as `corelog group describe --json` prints it. While a cause is
    /// `observing`, repeat the request after 12 s.
    #[schema(value_type = Vec<Object>)]
    causes: Vec<LagFinding>,
    members: Vec<MemberRow>,
    /// The last 20, newest first. Empty unless the user may describe the cluster.
    #[schema(value_type = Vec<Object>)]
    rebalances: Vec<inspect::groups::Rebalance>,
    configs: Vec<Setting>,
    /// What the user may do on the group.
    operations: Vec<&'static str>,
}

#[derive(Default, Serialize, ToSchema)]
pub(super) struct GroupPartition {
    pub(super) topic: String,
    partition: i32,
    /// The committed offset, or the start offset of a share group.
    committed: Option<Int64>,
    end: Option<Int64>,
    lag: Option<Int64>,
    /// From the timestamp of the oldest unread record, and never negative.
    pub(super) lag_seconds: Option<f64>,
    pub(super) is_caught_up: bool,
    /// When retention can delete the oldest unread record, in Unix milliseconds.
    pub(super) expires_at_ms: Option<i64>,
    /// Offsets that retention deleted before the group read them.
    deleted: Int64,
    /// The id of the member that has the partition. `null` in a share group.
    member: Option<String>,
    /// Share groups: the records that members hold.
    acquired: Option<i64>,
    /// Share groups: the age of the oldest lock.
    acquired_for_ms: Option<i64>,
    /// Share groups: the records that wait to be written to the dead-letter topic.
    archiving: Option<i64>,
}

#[derive(Serialize, ToSchema)]
struct MemberRow {
    member: String,
    instance_id: Option<String>,
    client_id: String,
    host: String,
    /// The assigned partitions, by topic.
    partitions: BTreeMap<String, Vec<i32>>,
}

impl GroupPartition {
    fn with_age(self, oldest: &OldestUnread, now_ms: i64) -> Self {
        let lag_seconds = oldest.age_ms(now_ms).map(|age| age as f64 / 1000.0);
        let is_caught_up = self.lag == Some(Int64(0));
        Self { lag_seconds, is_caught_up, expires_at_ms: oldest.expires_at_ms(), ..self }
    }
}

/// The lag in each partition, and its causes.
pub(super) async fn partition_rows(
    request: &Request,
    group: &GroupView,
) -> Result<(Vec<GroupPartition>, Vec<LagFinding>)> {
    let (admin, now_ms) = (Admin::new(&request.identity.data), request.now_ms());
    if group.kind == GroupKind::Share {
        return Ok((share_rows(&admin, &group.id, now_ms).await?, Vec::new()));
    }
    let lags = admin.group_lag(group).await?;
    let causes = request.diagnose(group, &lags).await?;
    let rows = lags.into_iter().map(|it| {
        let row = GroupPartition {
            partition: it.partition,
            committed: it.committed.map(Int64),
            end: it.end.map(Int64),
            lag: it.lag().map(Int64),
            deleted: Int64(it.deleted()),
            member: it.member,
            topic: it.topic,
            ..GroupPartition::default()
        };
        let row = row.with_age(&it.oldest, now_ms);
        GroupPartition {
            is_caught_up: it.committed <= it.end && (row.is_caught_up || it.oldest.is_absent),
            ..row
        }
    });
    Ok((rows.collect(), causes))
}

async fn share_rows(admin: &Admin, group: &str, now_ms: i64) -> Result<Vec<GroupPartition>> {
    let offsets = admin.share_offsets(group).await?;
    let behind = offsets.iter().filter(|it| it.lag > Some(0)).filter_map(|it| {
        Some(GroupOffset { topic: it.topic.clone(), partition: it.partition, offset: it.start? })
    });
    let oldest = admin.oldest_unread(&behind.collect::<Vec<_>>()).await;
    let mut rows = Vec::new();
    for offsets in offsets.chunk_by(|a, b| a.topic == b.topic) {
        let bounds = bounds(admin, &*admin.describe_topic(&offsets[0].topic).await?).await;
        rows.extend(offsets.iter().map(|it| {
            let row = GroupPartition {
                topic: it.topic.clone(),
                partition: it.partition,
                committed: it.start.map(Int64),
                end: bounds.get(&it.partition).map(|it| Int64(it.end)),
                lag: it.lag.map(Int64),
                acquired: it.acquired,
                acquired_for_ms: it.acquired_for_ms,
                archiving: it.archiving,
                ..GroupPartition::default()
            };
            let oldest = oldest.get(&(it.topic.clone(), it.partition));
            row.with_age(oldest.unwrap_or(&OldestUnread::default()), now_ms)
        }));
    }
    Ok(rows)
}

/// Returns a group with its lag in each partition, its members and its last rebalances.
#[utoipa::path(get, path = "/groups/{group}", responses((status = 200, body = GroupDetail)))]
pub(crate) async fn get_group(request: &Request) -> Result<Response> {
    let (admin, id) = (&request.admin, request.path(0));
    let view = admin.describe_group(id).await?;
    let operations = request.operations(AuthorizedResource::Group(id, view.kind)).await?;
    let partitions = request.optional("the lag", partition_rows(request, &view).await);
    let (is_known, (partitions, causes)) = (partitions.is_some(), partitions.unwrap_or_default());
    let (mut rebalances, mut configs) = (Vec::new(), Vec::new());
    if request.may_inspect().await? {
        for (_, report) in request.inspect(&RebalancesQuery { group: id.to_owned() }).await? {
            rebalances.extend(report.rebalances);
        }
    }
    if operations.contains(&"describe-configs") {
        let entries = request.optional("settings", admin.describe_group_configs(id).await);
        configs = settings(entries.unwrap_or_default());
    }
    let mut topics: Vec<_> = partitions.iter().map(|it| it.topic.clone()).collect();
    topics.dedup();
    let lag = partitions.iter().filter_map(|it| it.lag).map(|it| it.0).reduce(i64::saturating_add);
    let group = GroupRow {
        group: view.id,
        kind: format!("{:?}", view.kind).to_lowercase(),
        state: view.state,
        members: Some(view.members.len()),
        topics,
        lag: lag
            .filter(|_| {
                view.kind == GroupKind::Share || partitions.iter().all(|it| it.end.is_some())
            })
            .map(Int64),
        lag_seconds: partitions.iter().filter_map(|it| it.lag_seconds).reduce(f64::max),
        is_caught_up: is_known
            && causes.is_empty()
            && partitions.iter().any(|it| it.committed.is_some())
            && partitions.iter().all(|it| it.is_caught_up || it.committed.is_none()),
    };
    let members = view.members.into_iter().map(|it| {
        let mut partitions: BTreeMap<String, Vec<i32>> = BTreeMap::new();
        for (topic, partition) in it.partitions {
            partitions.entry(topic).or_default().push(partition);
        }
        let (member, instance_id, client_id, host) = (it.id, it.instance_id, it.client_id, it.host);
        MemberRow { member, instance_id, client_id, host, partitions }
    });
    let (members, assignor) = (members.collect(), view.protocol);
    request.reply(&GroupDetail {
        group,
        assignor,
        causes,
        partitions,
        members,
        rebalances,
        configs,
        operations,
    })
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AlterGroup {
    /// The settings to change. `null` restores the default.
    configs: BTreeMap<String, Option<String>>,
}

/// Changes a group's settings.
#[utoipa::path(patch, path = "/groups/{group}", request_body = AlterGroup,
    responses((status = 200, body = Done)))]
pub(crate) async fn alter_group(request: &Request) -> Result<Response> {
    let AlterGroup { configs } = request.body()?;
    request.admin.alter_group_configs(request.path(0), &config_changes(configs)?).await?;
    request.done()
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ResetGroup {
    /// A topic, or `*` for all in which the group has offsets.
    topic: String,
    /// The default is all partitions.
    #[serde(default)]
    partitions: Vec<i32>,
    /// `earliest`, `latest`, `offset:N`, `last:N` or `time:UNIX_MS`.
    #[schema(pattern = "^(earliest|latest|(offset|last|time):[0-9]+)$")]
    to: String,
    /// Only returns the changes.
    #[serde(default)]
    dry_run: bool,
}

#[derive(Serialize, ToSchema)]
struct ResetPlan {
    partitions: Vec<ResetPartition>,
    /// The members that prevent the reset, each as its client id and host.
    active_members: Vec<String>,
}

#[derive(Serialize, ToSchema)]
struct ResetPartition {
    topic: String,
    partition: i32,
    current: Option<Int64>,
    new: Int64,
    end: Int64,
}

fn member_names(group: &GroupView) -> Vec<String> {
    group.members.iter().map(|it| format!("{:?} at {}", it.client_id, it.host)).collect()
}

fn require_no_members(names: &[String]) -> Result<()> {
    if names.is_empty() {
        return Ok(());
    }
    let (count, first) = (names.len(), names[..names.len().min(10)].join(", "));
    Err(Error::new(409, format_args!("stop the group's {count} members first: {first}")))
}

/// Moves a group's offsets. The group must have no members.
#[utoipa::path(post, path = "/groups/{group}/reset", request_body = ResetGroup,
    responses((status = 200, body = ResetPlan)))]
pub(crate) async fn reset_group(request: &Request) -> Result<Response> {
    let ResetGroup { topic, partitions, to, dry_run } = request.body()?;
    let (word, number) = to.split_once(':').unwrap_or((&to, ""));
    let target = match (word, number.parse::<i64>()) {
        ("earliest", Err(_)) => ResetTarget::Earliest,
        ("latest", Err(_)) => ResetTarget::Latest,
        ("offset", Ok(offset @ 0..)) => ResetTarget::Offset(offset),
        ("last", Ok(count @ 0..)) => ResetTarget::Last(count),
        ("time", Ok(time @ 0..)) => ResetTarget::Timestamp(time),
        _ => {
            return Err(Error::invalid("to must be earliest, latest, offset:N, last:N or time:MS"));
        }
    };
    let (admin, id) = (&request.admin, request.path(0));
    let view = admin.describe_group(id).await?;
    let active_members = member_names(&view);
    let topics = Vec::from_iter((topic != "*").then_some(topic));
    let plans = admin.plan_offset_resets(id, &topics, &partitions, target).await?;
    if !dry_run {
        require_no_members(&active_members)?;
        admin.apply_offset_resets(&plans).await?;
    }
    let changes = plans.iter().flat_map(|plan| plan.partitions.iter().map(|it| (&plan.topic, it)));
    let partitions = changes.map(|(topic, it)| ResetPartition {
        topic: topic.clone(),
        partition: it.partition,
        current: it.current.map(Int64),
        new: Int64(it.new),
        end: Int64(it.end),
    });
    request.reply(&ResetPlan { partitions: partitions.collect(), active_members })
}

/// Deletes a group's offsets in one topic. No member may subscribe to the topic.
#[utoipa::path(delete, path = "/groups/{group}/offsets/{topic}", responses((status = 200, body = Done)))]
pub(crate) async fn delete_offsets(request: &Request) -> Result<Response> {
    request.admin.delete_group_offsets(request.path(0), request.path(1)).await?;
    request.done()
}

/// Deletes a group and its offsets. The group must have no members.
#[utoipa::path(delete, path = "/groups/{group}", responses((status = 200, body = Done)))]
pub(crate) async fn delete_group(request: &Request) -> Result<Response> {
    let deleted = request.admin.delete_group(request.path(0)).await.map_err(Error::from);
    if deleted.as_ref().is_err_and(|error| error.status() == 409) {
        require_no_members(&member_names(&request.admin.describe_group(request.path(0)).await?))?;
    }
    deleted?;
    request.done()
}
