//! Collects and encodes the page of `/metrics`.
//!
//! The page moves from shard to shard, and each shard adds its samples. Collecting and encoding
//! yield often, so that a scrape does not delay clients.

use std::rc::Rc;

use openmetrics::{Format, Page};
use runtime::ShardId;

use super::{cluster, gauges};
use crate::server::authorizer::Authorizer;
use crate::server::stats::timed;
use crate::shard::limits::{self, ShardLimits};
use crate::shard::{Shard, metrics};

/// The functions that add a shard's samples to the page. Each must take well under a millisecond.
const COLLECTORS: &[fn(&Shard, &mut Page)] = &[
    // One line each.
    metrics::collect,
    metrics::apis::collect,
    cluster::collect_first_shard,
    crate::server::latency::collect,
    gauges::collect,
    super::otlp::collect,
    super::services::collect,
    crate::shard::disk::collect,
    crate::tiering::metrics::collect,
    super::device::collect,
];

/// Returns the response body in parts, with the topics and groups that the caller may describe.
pub(in crate::server) async fn run(
    shard: &Rc<Shard>,
    format: Format,
    authorizer: &Authorizer,
) -> Vec<String> {
    let (mut page, mut usages) = (Page::default(), Vec::new());
    for id in ShardId::all(shard.count()) {
        // A shard stops only during shutdown, and the page is then incomplete.
        let collected =
            shard.on(id, |it| async move { timed(&it, collect(&it, page)).await }).await.ok();
        let (filled, usage) = collected.unzip();
        page = filled.unwrap_or_default();
        usages.extend(usage);
    }
    limits::collect(&usages, &mut page);
    cluster::collect(shard, authorizer, &mut page).await;
    crate::mirroring::status::collect(shard, &mut page).await;
    let mut body = Vec::new();
    for chunk in page.into_chunks(format) {
        body.push(chunk);
        shard.world.yield_if_needed().await;
    }
    body
}

async fn collect(shard: &Shard, mut page: Page) -> (Page, ShardLimits) {
    crate::server::limits::sample(shard);
    for collector in COLLECTORS {
        collector(shard, &mut page);
        shard.world.yield_if_needed().await;
    }
    (page, shard.metrics.limits.clone())
}
