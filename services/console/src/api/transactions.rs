//! Open and hanging transactions.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::response::Response;
use client::{TransactionListing, TransactionView};
use futures_util::future::join_all;
use inspect::groups::GroupsQuery;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Done;
use crate::error::{Error, Result};
use crate::request::{Int64, ListParams, Request};

const MAX_DESCRIBED: usize = 1000;
/// Kafka's default `transaction.max.timeout.ms`.
const DEFAULT_IDLE_SECONDS: u32 = 900;

#[derive(Serialize, ToSchema)]
struct TransactionList {
    transactions: Vec<TransactionRow>,
    total: usize,
    /// The transactional ids that have no open transaction.
    idle: usize,
}

#[derive(Serialize, ToSchema)]
struct TransactionRow {
    id: String,
    state: String,
    producer_id: Int64,
    age_ms: i64,
    timeout_ms: i32,
    /// As `topic:partition`.
    partitions: Vec<String>,
    /// The groups of the transaction's topics. They wait for it if they use `read_committed`.
    groups: BTreeSet<String>,
}

/// Describes those of `listed` that are open or being completed.
pub(super) async fn open_transactions(
    request: &Request,
    listed: Vec<TransactionListing>,
) -> Vec<TransactionView> {
    let open = listed.iter().filter(|it| it.state == "Ongoing" || it.state.starts_with("Prepare"));
    if open.clone().count() > MAX_DESCRIBED {
        request.warn(format!("Only the first {MAX_DESCRIBED} open transactions are included."));
    }
    let views = open.take(MAX_DESCRIBED).map(|it| request.admin.describe_transaction(&it.id));
    let views = join_all(views).await.into_iter();
    let views = views.filter_map(|view| request.optional("a transaction", view));
    views.filter(|view| !view.partitions.is_empty()).collect()
}

/// Lists the open transactions.
#[utoipa::path(get, path = "/transactions", params(ListParams),
    responses((status = 200, body = TransactionList)))]
pub(crate) async fn list_transactions(request: &Request) -> Result<Response> {
    let list = request.list()?;
    let listed = request.admin.list_transactions().await.map_err(Error::from);
    let mut listed = match listed {
        Err(error) if error.status() == 401 => return Err(error),
        listed => request.optional("transactions", listed).unwrap_or_default(),
    };
    listed.retain(|it| list.matches(&it.id));
    let (all, now_ms) = (listed.len(), request.now_ms());
    let mut open = open_transactions(request, listed).await;
    let total =
        list.page(&mut open, &[("age_ms", |it| -(it.start_time_ms.unwrap_or(0) as f64))])?;
    let topics: BTreeSet<_> = open.iter().flat_map(|it| &it.partitions).map(|it| &it.0).collect();
    let mut groups = Vec::new();
    if !topics.is_empty() && request.may_inspect().await? {
        let topics = Some(topics.into_iter().cloned().collect());
        let query = GroupsQuery { ids: None, topics, allow_stale_lag: true };
        groups.extend(request.inspect(&query).await?.into_iter().flat_map(|it| it.1.groups));
    }
    let transactions = open.into_iter().map(|view| {
        let has_topic = |topic: &str| view.partitions.iter().any(|it| it.0 == topic);
        let waiting = groups.iter().filter(|it| it.topics.iter().any(|it| has_topic(&it.topic)));
        TransactionRow {
            groups: waiting.map(|it| it.id.clone()).collect(),
            partitions: view.partitions.iter().map(|it| format!("{}:{}", it.0, it.1)).collect(),
            producer_id: Int64(view.producer_id),
            age_ms: view.start_time_ms.map_or(0, |start| now_ms.saturating_sub(start).max(0)),
            timeout_ms: view.timeout_ms,
            id: view.id,
            state: view.state,
        }
    });
    request.reply(&TransactionList {
        transactions: transactions.collect(),
        total,
        idle: all - total,
    })
}

/// Aborts the open transaction of a transactional id, and fences its producer.
#[utoipa::path(post, path = "/transactions/{id}/abort", request_body = Object,
    responses((status = 200, body = Done)))]
pub(crate) async fn abort_transaction(request: &Request) -> Result<Response> {
    request.admin.abort_transaction(request.path(0)).await?;
    request.done()
}

#[derive(Serialize, ToSchema)]
struct HangingList {
    transactions: Vec<HangingTransaction>,
}

/// A transaction that is open in a partition, and that its transaction coordinator does not track.
#[derive(Serialize, Deserialize, ToSchema)]
struct HangingTransaction {
    topic: String,
    partition: i32,
    start_offset: Int64,
    /// Ignored in a request.
    #[serde(default)]
    idle_ms: i64,
}

/// Finds hanging transactions. Without `topic`, it sends a request for every topic.
#[utoipa::path(get, path = "/hanging-transactions", responses((status = 200, body = HangingList)),
    params(("topic" = Option<String>, Query), ("idle_seconds" = Option<u32>, Query)))]
pub(crate) async fn list_hanging(request: &Request) -> Result<Response> {
    let idle = request.parameter("idle_seconds")?.unwrap_or(DEFAULT_IDLE_SECONDS);
    let found =
        request.admin.hanging_transactions(request.text("topic"), Duration::from_secs(idle.into()));
    let transactions = found.await?.into_iter().map(|it| HangingTransaction {
        topic: it.partition.0,
        partition: it.partition.1,
        start_offset: Int64(it.start_offset),
        idle_ms: request.now_ms().saturating_sub(it.last_timestamp_ms),
    });
    request.reply(&HangingList { transactions: transactions.collect() })
}

/// Aborts a hanging transaction. Fails with 404 if its transaction coordinator tracks it.
#[utoipa::path(post, path = "/hanging-transactions/abort", request_body = HangingTransaction,
    responses((status = 200, body = Done)))]
pub(crate) async fn abort_hanging(request: &Request) -> Result<Response> {
    let HangingTransaction { topic, partition, start_offset, .. } = request.body()?;
    let hanging = request.admin.hanging_transactions(Some(&topic), Duration::ZERO).await?;
    let found =
        hanging.iter().find(|it| (it.partition.1, it.start_offset) == (partition, start_offset.0));
    let found = found.ok_or_else(|| Error::new(404, "no hanging transaction starts there"))?;
    request.admin.abort_hanging(found).await?;
    request.done()
}
