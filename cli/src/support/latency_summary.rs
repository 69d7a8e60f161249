//! Merges the latency summaries of all brokers and prints percentiles and causes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::Write;

use client::Admin;
use inspect::causes::about_cause;
use inspect::latency::{
    Distribution, POLL_STAGE, STAGES, SummaryQuery, SummaryReport, UnavailableCause,
};
use serde::Serialize;

use crate::support::error::CliError;
use crate::support::print::{new_table, note, print_line};
use crate::support::reports::{from_all, human_ms, print_aligned};

/// The width of a bar that stands for the whole.
const BAR_COLUMNS: usize = 20;

/// Percentiles in milliseconds. Each is the upper bound of a histogram bucket.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Percentiles {
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) p999_ms: f64,
    pub(crate) max_ms: f64,
}

impl Percentiles {
    fn of(latency: &Distribution) -> Self {
        let [p50_ms, p99_ms, p999_ms, max_ms] =
            [0.5, 0.99, 0.999, 1.0].map(|q| latency.quantile_ms(q));
        Self { p50_ms, p99_ms, p999_ms, max_ms }
    }

    fn row(self, name: String, requests: String) -> Vec<String> {
        let times = [self.p50_ms, self.p99_ms, self.p999_ms, self.max_ms].map(human_ms);
        [name, requests].into_iter().chain(times).collect()
    }
}

/// The latency of one API on all brokers.
#[derive(Debug, Serialize)]
pub(crate) struct ApiSummary {
    pub(crate) api: String,
    requests: u64,
    #[serde(flatten)]
    pub(crate) total: Percentiles,
    stages: Vec<StageSummary>,
}

#[derive(Debug, Serialize)]
struct StageSummary {
    stage: String,
    #[serde(flatten)]
    latency: Percentiles,
}

#[derive(Debug, Default, Serialize)]
struct CauseSummary {
    cause: String,
    /// The slow requests in which the cause ranks first.
    requests: u64,
    total_ms: f64,
    /// Of the time of all slow requests, from 0 to 1.
    share: f64,
}

/// The latency of a cluster in a time window.
#[derive(Debug, Serialize)]
pub(crate) struct LatencySummary {
    pub(crate) brokers: Vec<i32>,
    pub(crate) from_unix_us: u64,
    pub(crate) to_unix_us: u64,
    pub(crate) apis: Vec<ApiSummary>,
    causes: Vec<CauseSummary>,
    unexplained_requests: u64,
    unavailable: Vec<UnavailableCause>,
}

/// Keeps the reports of the brokers whose recorder is on, and warns about the others.
///
/// # Errors
/// The recorder is off on every broker.
pub(crate) fn recorded<R>(
    reports: Vec<(i32, R)>,
    is_enabled: impl Fn(&R) -> bool,
) -> Result<Vec<(i32, R)>, CliError> {
    let (on, off): (Vec<_>, Vec<_>) = reports.into_iter().partition(|it| is_enabled(&it.1));
    if on.is_empty() {
        let message = "no broker records latency; remove `recorder = false` from the configuration";
        return Err(CliError::Unfinished(message.to_owned()));
    }
    for (broker, _) in off {
        note!("corelog: broker {broker} is missing from the result: it has `recorder = false`");
    }
    Ok(on)
}

/// A bar for a share from 0 to 1. Any share above 0 is visible.
pub(crate) fn bar(share: f64, columns: usize) -> String {
    let eighths = (share.clamp(0.0, 1.0) * columns as f64 * 8.0).ceil() as usize;
    "█".repeat(eighths / 8) + ["", "▏", "▎", "▍", "▌", "▋", "▊", "▉"][eighths % 8]
}

impl LatencySummary {
    /// Queries all brokers, or only `broker`.
    pub(crate) async fn query(
        admin: &Admin,
        query: &SummaryQuery,
        broker: Option<i32>,
    ) -> Result<Self, CliError> {
        let reports = match broker {
            Some(broker) => vec![(broker, admin.inspect(broker, query).await?)],
            None => from_all(admin, query).await?,
        };
        Ok(Self::merge(&recorded(reports, |it| it.enabled)?))
    }

    fn merge(reports: &[(i32, SummaryReport)]) -> Self {
        let all = || reports.iter().map(|(_, report)| report);
        let mut apis: BTreeMap<&str, (Distribution, BTreeMap<&str, Distribution>)> =
            BTreeMap::new();
        for api in all().flat_map(|it| &it.apis) {
            let (total, stages) = apis.entry(&api.api).or_default();
            total.merge(&api.total);
            for stage in &api.stages {
                stages.entry(&stage.stage).or_default().merge(&stage.latency);
            }
        }
        let apis = apis.into_iter().map(|(api, (total, stages))| {
            let stages = stages.into_iter().map(|(stage, mut latency)| {
                // A broker omits a stage that none of its requests had; they count as 0.
                let without = total.count().saturating_sub(latency.count());
                latency.merge(&Distribution {
                    buckets: Vec::from_iter((without > 0).then_some((0, without))),
                });
                StageSummary { stage: stage.to_owned(), latency: Percentiles::of(&latency) }
            });
            let mut stages: Vec<_> = stages.collect();
            stages.sort_by_key(|it| STAGES.iter().position(|stage| *stage == it.stage));
            let (requests, total) = (total.count(), Percentiles::of(&total));
            ApiSummary { api: api.to_owned(), requests, total, stages }
        });
        let mut apis: Vec<_> = apis.collect();
        apis.sort_by_key(|it| (it.api != "produce", it.api != "fetch", Reverse(it.requests)));

        let slow_ms: f64 = all().flat_map(|it| &it.causes).map(|it| it.total_ms).sum();
        let mut causes: BTreeMap<&str, CauseSummary> = BTreeMap::new();
        for part in all().flat_map(|it| &it.causes).filter(|it| it.total_ms > 0.0) {
            let sum = causes.entry(&part.cause).or_default();
            sum.cause.clone_from(&part.cause);
            sum.requests = sum.requests.saturating_add(part.requests);
            sum.total_ms += part.total_ms;
            sum.share = sum.total_ms / slow_ms;
        }
        let mut causes: Vec<_> = causes.into_values().collect();
        causes.sort_by(|a, b| b.total_ms.total_cmp(&a.total_ms));
        let mut unavailable: Vec<_> = all().flat_map(|it| it.unavailable.clone()).collect();
        unavailable.sort_by(|a, b| a.cause.cmp(&b.cause));
        unavailable.dedup();
        Self {
            brokers: reports.iter().map(|(broker, _)| *broker).collect(),
            from_unix_us: all().map(|it| it.from_unix_us).min().unwrap_or(0),
            to_unix_us: all().map(|it| it.to_unix_us).max().unwrap_or(0),
            apis,
            causes,
            unexplained_requests: all()
                .fold(0, |sum, it| sum.saturating_add(it.unexplained_requests)),
            unavailable,
        }
    }

    /// Prints the percentiles of each API, and those of its stages if `with_stages` selects it.
    pub(crate) fn print_percentiles(
        &self,
        out: &mut dyn Write,
        with_stages: impl Fn(&str) -> bool,
    ) -> Result<(), CliError> {
        if self.apis.is_empty() {
            return print_line(out, "No requests.");
        }
        let mut table = new_table(&["API AND STAGE", "REQUESTS", "P50", "P99", "P99.9", "MAX"]);
        for api in &self.apis {
            table.add_row(api.total.row(api.api.clone(), api.requests.to_string()));
            for StageSummary { stage, latency } in
                api.stages.iter().filter(|_| with_stages(&api.api))
            {
                let note = if stage == POLL_STAGE { " (not counted)" } else { "" };
                table.add_row(latency.row(format!("  {stage}{note}"), String::new()));
            }
        }
        print_aligned(out, table, 1..6)
    }

    /// Prints each cause's share of the time of the slow requests.
    pub(crate) fn print_causes(&self, out: &mut dyn Write) -> Result<(), CliError> {
        if self.causes.is_empty() && self.unexplained_requests == 0 {
            return print_line(out, "\nNo request was slow.");
        }
        print_line(out, "\nWhere the time of the slow requests went")?;
        let mut table = new_table(&["CAUSE", "SHARE", "", "TIME", "REQUESTS", "MEANING"]);
        for CauseSummary { cause, requests, total_ms, share } in &self.causes {
            table.add_row([
                cause.clone(),
                format!("{:.1} %", share * 100.0),
                bar(*share, BAR_COLUMNS),
                human_ms(*total_ms),
                requests.to_string(),
                about_cause(cause).0.to_owned(),
            ]);
        }
        print_aligned(out, table, [1, 3, 4])?;
        if self.unexplained_requests > 0 {
            let count = self.unexplained_requests;
            print_line(
                out,
                &format!("{count} more slow requests were only counted, to save CPU."),
            )?;
        }
        self.unavailable.iter().try_for_each(|UnavailableCause { cause, reason }| {
            print_line(out, &format!("`{cause}` cannot be detected: {reason}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use inspect::latency::{ApiLatency, CauseTotal, StageLatency};

    use super::*;

    #[test]
    fn every_cause_has_a_description() {
        for cause in inspect::latency::CAUSES {
            assert_ne!(about_cause(cause).0, "", "{cause}");
        }
    }

    #[test]
    fn percentiles_and_shares_cover_the_requests_of_all_brokers() {
        let report = |bucket, stage: &str, cause: &str, total_ms| {
            let total = Distribution { buckets: vec![bucket] };
            let stages = vec![StageLatency { stage: stage.to_owned(), latency: total.clone() }];
            SummaryReport {
                apis: vec![ApiLatency { api: "produce".to_owned(), total, stages }],
                causes: vec![CauseTotal { cause: cause.to_owned(), requests: 1, total_ms }],
                ..SummaryReport::default()
            }
        };
        let summary = LatencySummary::merge(&[
            (1, report((1_000, 98), "append", "device", 10.0)),
            (2, report((50_000, 2), "replication", "follower", 90.0)),
        ]);
        let api = &summary.apis[0];
        assert_eq!((api.requests, api.total.p50_ms, api.total.p99_ms), (100, 1.0, 50.0));
        let replication = api.stages[1].latency;
        assert_eq!((replication.p50_ms, replication.p99_ms), (0.0, 50.0));
        let shares: Vec<_> = summary.causes.iter().map(|it| (&*it.cause, it.share)).collect();
        assert_eq!(shares, [("follower", 0.9), ("device", 0.1)]);
    }
}
