//! Brokers, shards and coordinators, reassignments and leader elections.

use std::collections::BTreeMap;

use axum::response::Response;
use client::{ReassignmentGoal, ReassignmentStatus};
use inspect::balancer::{BalancerQuery, BalancerReport};
use inspect::build::BuildQuery;
use inspect::cluster::{BrokerStatus, CoordinatorStatus, PartitionSummary};
use inspect::disk::DiskReport;
use inspect::latency::{ShardBusy, SummaryQuery};
use inspect::shards::{ShardStats, ShardsQuery};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Done;
use crate::error::{Error, Result};
use crate::request::Request;

/// The moves that a response lists. A plan must fit into the body of the request that starts it.
const MAX_MOVES: usize = 5000;

#[derive(Serialize, ToSchema)]
struct BrokerList {
    brokers: Vec<BrokerRow>,
    #[schema(value_type = Vec<Object>)]
    coordinators: Vec<CoordinatorStatus>,
    /// The partitions that need attention, by condition.
    #[schema(value_type = Object)]
    partitions: PartitionSummary,
    format_level: Option<i16>,
    /// The highest format level that the release supports.
    supported_format_level: Option<i16>,
}

#[derive(Serialize, ToSchema)]
struct BrokerRow {
    /// The registration, as `corelog cluster health --json` prints it.
    #[schema(value_type = Object)]
    status: BrokerStatus,
    /// Whether the broker is not fenced, but did not respond.
    is_unreachable: bool,
    /// The release; `null` if the broker did not respond.
    version: Option<String>,
    #[schema(value_type = Option<Object>)]
    disk: Option<DiskReport>,
    #[schema(value_type = Vec<Object>)]
    shards: Vec<ShardStats>,
    /// With `tasks=true`: what each shard spent the last minute on.
    #[schema(value_type = Vec<Object>)]
    tasks: Vec<ShardBusy>,
}

/// Lists the brokers with their shards, and the coordinators. Needs `describe` on the cluster.
#[utoipa::path(get, path = "/brokers", params(("tasks" = Option<bool>, Query)),
    responses((status = 200, body = BrokerList)))]
pub(crate) async fn list_brokers(request: &Request) -> Result<Response> {
    let cluster = request.identity.health().await?;
    let (mut disks, mut builds, mut shards, mut summaries, mut formats) =
        (cluster.disks.clone(), BTreeMap::new(), BTreeMap::new(), BTreeMap::new(), None);
    if request.admin.has_inspect().await? {
        builds.extend(request.inspect(&BuildQuery {}).await?);
        shards.extend(request.inspect(&ShardsQuery {}).await?);
        if request.flag("tasks")? {
            summaries.extend(request.inspect(&SummaryQuery::default()).await?);
        }
        formats = request.optional("the format level", request.admin.formats().await).flatten();
    }
    let brokers = cluster.brokers.into_iter().map(|status| BrokerRow {
        is_unreachable: cluster.unreachable_brokers.contains(&status.id),
        version: builds.remove(&status.id).map(|it| it.version),
        disk: disks.remove(&status.id),
        shards: shards.remove(&status.id).unwrap_or_default().shards,
        tasks: summaries.remove(&status.id).unwrap_or_default().shards,
        status,
    });
    request.reply(&BrokerList {
        brokers: brokers.collect(),
        coordinators: cluster.coordinators,
        partitions: cluster.partitions,
        format_level: formats.map(|it| it.level),
        supported_format_level: formats.map(|it| it.supported),
    })
}

#[derive(Serialize, ToSchema)]
struct BalancerStatus {
    /// As `corelog cluster balancer status --json` prints it; `null` if there is no balancer.
    #[schema(value_type = Option<Object>)]
    balancer: Option<BalancerReport>,
}

/// Returns what the balancer is moving, and why. Needs `describe` on the cluster, and a controller.
#[utoipa::path(get, path = "/balancer", responses((status = 200, body = BalancerStatus)))]
pub(crate) async fn get_balancer(request: &Request) -> Result<Response> {
    let balancer = request.admin.balancer_status(BalancerQuery::default()).await?;
    request.reply(&BalancerStatus { balancer })
}

#[derive(Serialize, ToSchema)]
struct TableList {
    /// As `corelog table list --json` prints them.
    #[schema(value_type = Vec<Object>)]
    tables: Vec<client::tables::TableStatus>,
}

/// Returns the Iceberg table of a topic, and those of earlier topics with its name. Needs
/// `describe` on the cluster and `read` on the topic `_iceberg`.
#[utoipa::path(get, path = "/topics/{topic}/tables", responses((status = 200, body = TableList)))]
pub(crate) async fn list_tables(request: &Request) -> Result<Response> {
    let tables = match request.admin.has_inspect().await? {
        true => {
            client::tables::describe(&request.identity.queries, Some(request.path(0)), true).await?
        }
        false => Vec::new(),
    };
    request.reply(&TableList { tables })
}

#[derive(Serialize, ToSchema)]
struct LinkList {
    /// As `corelog link status --json` prints them, but with only one partition for each topic: the
    /// first in the most serious state.
    #[schema(value_type = Vec<Object>)]
    links: Vec<inspect::links::LinkStatus>,
}

/// Returns the cluster links with the state and lag of their mirrors. Needs `describe` on the
/// cluster.
#[utoipa::path(get, path = "/links", responses((status = 200, body = LinkList)))]
pub(crate) async fn list_links(request: &Request) -> Result<Response> {
    let mut links = if request.admin.has_inspect().await? {
        request.admin.links(None).await?
    } else {
        Vec::new()
    };
    for topic in links.iter_mut().flat_map(|it| &mut it.topics) {
        topic.partitions.retain(|it| it.state == topic.state);
        topic.partitions.truncate(1);
    }
    request.reply(&LinkList { links })
}

#[derive(Serialize, ToSchema)]
struct ReassignmentList {
    /// As `corelog cluster reassign --status --json` prints them; at most 5,000.
    #[schema(value_type = Vec<Object>)]
    reassignments: Vec<ReassignmentStatus>,
    total: usize,
}

/// Lists the reassignments in progress.
#[utoipa::path(get, path = "/reassignments", responses((status = 200, body = ReassignmentList)))]
pub(crate) async fn list_reassignments(request: &Request) -> Result<Response> {
    let mut reassignments = request.admin.reassignment_status().await?;
    let total = reassignments.len();
    reassignments.truncate(MAX_MOVES);
    request.reply(&ReassignmentList { reassignments, total })
}

#[derive(Serialize, Deserialize, ToSchema)]
struct ReassignmentPlan {
    /// Whether the balancer may move these partitions afterwards.
    #[serde(default)]
    unpin: bool,
    moves: Vec<PartitionMove>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct PartitionMove {
    topic: String,
    partition: i32,
    /// The current replicas. Ignored in a request.
    #[serde(default)]
    from: Vec<i32>,
    /// The new replicas, the preferred leader first.
    to: Vec<i32>,
    /// The bytes to copy. Ignored in a request.
    #[serde(default)]
    bytes: u64,
}

/// Plans a reassignment that balances the brokers, drains one, or changes the replication factor.
#[utoipa::path(get, path = "/reassignments/plan",
    responses((status = 200, body = ReassignmentPlan)),
    params(("drain" = Option<i32>, Query), ("topic" = Option<String>, Query),
        ("replication_factor" = Option<u8>, Query)))]
pub(crate) async fn plan_reassignment(request: &Request) -> Result<Response> {
    let drain = Vec::from_iter(request.parameter("drain")?);
    let replication_factor = request.parameter::<u8>("replication_factor")?.map(usize::from);
    let goal = ReassignmentGoal {
        balance: drain.is_empty() && replication_factor.is_none(),
        topics: Vec::from_iter(request.text("topic").map(str::to_owned)),
        drain,
        replication_factor,
    };
    let planned = request.admin.plan_reassignment(&goal).await?;
    if planned.len() > MAX_MOVES {
        let total = planned.len();
        request.warn(format!("These are {MAX_MOVES} of {total} moves; plan again when they end."));
    }
    let moves = planned.into_iter().take(MAX_MOVES).map(|it| PartitionMove {
        bytes: it.copied_bytes(),
        topic: it.current.partition.0,
        partition: it.current.partition.1,
        from: it.current.replicas,
        to: it.to,
    });
    request.reply(&ReassignmentPlan { unpin: goal.drain.is_empty(), moves: moves.collect() })
}

/// Starts the moves of a plan.
#[utoipa::path(post, path = "/reassignments", request_body = ReassignmentPlan,
    responses((status = 200, body = Done)))]
pub(crate) async fn start_reassignment(request: &Request) -> Result<Response> {
    let ReassignmentPlan { moves, unpin } = request.body()?;
    if moves.is_empty() {
        return Err(Error::invalid("the plan has no moves"));
    }
    let moves = Vec::from_iter(moves.into_iter().map(|it| ((it.topic, it.partition), Some(it.to))));
    request.admin.reassign(&moves).await?;
    if unpin {
        request.admin.unpin(&Vec::from_iter(moves.into_iter().map(|it| it.0))).await?;
    }
    request.done()
}

#[derive(Serialize, ToSchema)]
struct ChangedPartitions {
    partitions: usize,
}

/// Cancels all reassignments in progress.
#[utoipa::path(delete, path = "/reassignments",
    responses((status = 200, body = ChangedPartitions)))]
pub(crate) async fn cancel_reassignments(request: &Request) -> Result<Response> {
    let partitions = request.admin.cancel_reassignments(&[]).await?.len();
    request.reply(&ChangedPartitions { partitions })
}

/// Makes the preferred replica the leader of every partition in which it is in sync.
#[utoipa::path(post, path = "/leader-elections", request_body = Object,
    responses((status = 200, body = ChangedPartitions)))]
pub(crate) async fn elect_leaders(request: &Request) -> Result<Response> {
    request.reply(&ChangedPartitions { partitions: request.admin.elect_preferred().await? })
}
