//! `corelog bench --explain`: what the brokers recorded during the measurement.

use std::io::Write;

use ::bench::Row;
use client::{Admin, Cluster, ClusterConfig};
use inspect::latency::SummaryQuery;

use crate::support::connect::with_cluster;
use crate::support::error::CliError;
use crate::support::latency_summary::LatencySummary;
use crate::support::print::{new_table, print_line};
use crate::support::reports::{human_ms, print_aligned};

/// A line of `--json`.
#[derive(serde::Serialize)]
pub(super) struct ExplainedRow<'a> {
    #[serde(flatten)]
    pub(super) row: &'a Row,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) explain: &'a Option<LatencySummary>,
}

/// Returns the brokers' summary for the last minute, or for the measurement of `row`.
pub(super) fn query(config: ClusterConfig, row: Option<&Row>) -> Result<LatencySummary, CliError> {
    let from_unix_us = row.map(|row| {
        let started_us = u64::try_from(row.started_ms).unwrap_or(0).saturating_mul(1000);
        started_us.saturating_add(row.plan.warm_up.as_micros() as u64)
    });
    with_cluster(config, async |cluster: Cluster| {
        let query = SummaryQuery { from_unix_us, to_unix_us: None };
        let mut summary = LatencySummary::query(&Admin::new(&cluster), &query, None).await?;
        summary.apis.retain(|it| matches!(it.api.as_str(), "produce" | "fetch" | "end_txn"));
        Ok(summary)
    })
}

pub(super) fn print(
    out: &mut dyn Write,
    row: &Row,
    summary: &LatencySummary,
) -> Result<(), CliError> {
    let seconds = summary.to_unix_us.saturating_sub(summary.from_unix_us) / 1_000_000;
    print_line(
        out,
        &format!("\nTime in the brokers, for all clients, during the last {seconds} s"),
    )?;
    summary.print_percentiles(out, |_| true)?;
    summary.print_causes(out)?;
    // In a transaction the benchmark measures until the commit, which is more than one request.
    let produce = summary.apis.iter().find(|it| it.api == "produce");
    let Some(produce) =
        produce.filter(|_| row.plan.produce.is_some() && row.transactions.is_none())
    else {
        return Ok(());
    };
    let client = row.acknowledged.as_ref().unwrap_or(&row.latency);
    let client = [client.p50_us, client.p99_us, client.p999_us].map(|us| us / 1000.0);
    let broker = [produce.total.p50_ms, produce.total.p99_ms, produce.total.p999_ms];
    let rest = [0, 1, 2].map(|at| (client[at] - broker[at]).max(0.0));
    let mut table = new_table(&["PRODUCE", "P50", "P99", "P99.9"]);
    for (name, times) in [
        ("measured by the client", client),
        ("in the broker", broker),
        ("left for client and network", rest),
    ] {
        table.add_row(Vec::from_iter([name.to_owned()].into_iter().chain(times.map(human_ms))));
    }
    print_line(out, "")?;
    print_aligned(out, table, 1..4)?;
    print_line(out, "The last row is an estimate: the client counts records, the broker requests.")
}
