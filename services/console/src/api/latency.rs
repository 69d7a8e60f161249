//! The reports of the flight recorder, merged over all brokers. They need `describe` on the
//! cluster; `docs/user/latency.md` explains the stages and causes.

use std::collections::BTreeMap;

use axum::response::Response;
use inspect::latency::{
    CauseTotal, Distribution, HeatmapColumn, HeatmapQuery, IncidentsQuery, STAGES, SummaryQuery,
};
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::{IntoParams, ToSchema};

use crate::error::{Error, Result};
use crate::request::Request;

const MAX_INCIDENTS: usize = 100;

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
struct Window {
    /// The start, in milliseconds since the Unix epoch.
    from_ms: Option<u64>,
    /// The end, in milliseconds since the Unix epoch. The default is now.
    to_ms: Option<u64>,
}

/// The start and the end in microseconds.
fn window(request: &Request) -> Result<(Option<u64>, Option<u64>)> {
    let window =
        Window { from_ms: request.parameter("from_ms")?, to_ms: request.parameter("to_ms")? };
    let micros = |ms: u64| ms.min(u64::from(u32::MAX) * 1000) * 1000;
    Ok((window.from_ms.map(micros), window.to_ms.map(micros)))
}

#[derive(Serialize, ToSchema)]
struct LatencySummary {
    /// False if no broker runs the flight recorder.
    enabled: bool,
    /// The most frequent first.
    apis: Vec<ApiSummary>,
    /// The causes of slow requests, the largest first: `cause`, `requests` and `total_ms`.
    #[schema(value_type = Vec<Object>)]
    causes: Vec<CauseTotal>,
}

#[derive(Serialize, ToSchema)]
struct ApiSummary {
    total: Percentiles,
    stages: Vec<Percentiles>,
}

#[derive(Serialize, ToSchema)]
struct Percentiles {
    /// The API or the stage.
    name: String,
    count: u64,
    p50_ms: f64,
    p99_ms: f64,
    max_ms: f64,
}

fn percentiles(name: &str, samples: &Distribution) -> Percentiles {
    let [p50_ms, p99_ms, max_ms] = [0.5, 0.99, 1.0].map(|it| samples.quantile_ms(it));
    Percentiles { name: name.to_owned(), count: samples.count(), p50_ms, p99_ms, max_ms }
}

/// Returns percentiles by API and stage, and the causes of slow requests. The default window is
/// the last minute.
#[utoipa::path(get, path = "/latency", params(Window, ("broker" = Option<i32>, Query)),
    responses((status = 200, body = LatencySummary)))]
pub(crate) async fn get_latency(request: &Request) -> Result<Response> {
    let (from_unix_us, to_unix_us) = window(request)?;
    let mut samples: BTreeMap<String, BTreeMap<String, Distribution>> = BTreeMap::new();
    let (mut enabled, mut causes) = (false, Vec::<CauseTotal>::new());
    for (_, report) in request.inspect(&SummaryQuery { from_unix_us, to_unix_us }).await? {
        enabled |= report.enabled;
        for api in report.apis {
            let stages = samples.entry(api.api).or_default();
            stages.entry(String::new()).or_default().merge(&api.total);
            for stage in api.stages {
                stages.entry(stage.stage).or_default().merge(&stage.latency);
            }
        }
        for cause in report.causes {
            match causes.iter_mut().find(|it| it.cause == cause.cause) {
                Some(sum) => {
                    sum.requests += cause.requests;
                    sum.total_ms += cause.total_ms;
                }
                None => causes.push(cause),
            }
        }
    }
    let apis = samples.iter().map(|(api, stages)| ApiSummary {
        total: percentiles(api, &stages[""]),
        stages: STAGES.iter().filter_map(|it| Some(percentiles(it, stages.get(*it)?))).collect(),
    });
    let mut apis: Vec<_> = apis.collect();
    apis.sort_by_key(|it| std::cmp::Reverse(it.total.count));
    causes.sort_by(|a, b| b.total_ms.total_cmp(&a.total_ms));
    request.reply(&LatencySummary { enabled, apis, causes })
}

#[derive(Default, Serialize, ToSchema)]
struct Heatmap {
    enabled: bool,
    /// The width of a column: 1 if the window starts within the last 15 minutes, and otherwise 60.
    step_seconds: u64,
    /// The upper bound of each row in microseconds. The last row has no upper bound.
    bounds_us: Vec<u64>,
    /// The columns that have requests, oldest first: `start_unix_us`, and `counts` by row.
    #[schema(value_type = Vec<Object>)]
    columns: Vec<HeatmapColumn>,
}

/// Returns the number of requests by time and latency. The default window is 15 minutes.
#[utoipa::path(get, path = "/latency/heatmap", responses((status = 200, body = Heatmap)),
    params(Window, ("broker" = Option<i32>, Query),
        ("api" = Option<String>, Query, pattern = "^(produce|fetch|other)$")))]
pub(crate) async fn get_heatmap(request: &Request) -> Result<Response> {
    let ((from_unix_us, to_unix_us), api) = (window(request)?, request.text("api"));
    if !matches!(api, None | Some("produce" | "fetch" | "other")) {
        return Err(Error::invalid("api must be produce, fetch or other"));
    }
    let query = HeatmapQuery { from_unix_us, to_unix_us, api: api.map(str::to_owned) };
    let (mut heatmap, mut columns) = (Heatmap::default(), BTreeMap::new());
    for (_, report) in request.inspect(&query).await?.into_iter().filter(|it| it.1.enabled) {
        (heatmap.enabled, heatmap.step_seconds) = (true, report.step_seconds);
        heatmap.bounds_us = report.bounds_us;
        for HeatmapColumn { start_unix_us, counts } in report.columns {
            let sums = columns.entry(start_unix_us).or_insert_with(|| vec![0; counts.len()]);
            sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
        }
    }
    let columns = columns.into_iter();
    heatmap
        .columns
        .extend(columns.map(|(start_unix_us, counts)| HeatmapColumn { start_unix_us, counts }));
    request.reply(&heatmap)
}

#[derive(Serialize, ToSchema)]
struct IncidentList {
    /// The 100 longest, the longest first.
    incidents: Vec<IncidentRow>,
    total: usize,
}

/// Slow requests of one shard that overlap in time and have the same cause.
#[derive(Serialize, ToSchema)]
struct IncidentRow {
    id: String,
    broker: i32,
    cause: String,
    duration_ms: f64,
    start_ms: u64,
    /// The total time of the slowest request.
    slowest_ms: f64,
    /// The number of affected requests.
    victims: u64,
    client_ids: Vec<String>,
    explanation: String,
}

/// Lists latency incidents.
#[utoipa::path(get, path = "/latency/incidents", responses((status = 200, body = IncidentList)),
    params(Window, ("broker" = Option<i32>, Query), ("client_id" = Option<String>, Query),
        ("min_ms" = Option<f64>, Query), ("max_ms" = Option<f64>, Query)))]
pub(crate) async fn list_incidents(request: &Request) -> Result<Response> {
    let (from_unix_us, to_unix_us) = window(request)?;
    let client_id = request.text("client_id").map(str::to_owned);
    let query = IncidentsQuery { from_unix_us, to_unix_us, client_id, ..IncidentsQuery::default() };
    let min_ms = request.parameter("min_ms")?.unwrap_or(0.0);
    let wanted = min_ms..=request.parameter("max_ms")?.unwrap_or(f64::INFINITY);
    let (mut incidents, mut omitted) = (Vec::new(), 0);
    for (_, report) in request.inspect(&query).await? {
        omitted += report.omitted;
        let matching = report.incidents.into_iter();
        let matching =
            matching.filter(|it| it.slowest.iter().any(|it| wanted.contains(&it.total_ms)));
        incidents.extend(matching.map(|it| IncidentRow {
            slowest_ms: it.slowest.first().map_or(it.duration_ms, |it| it.total_ms),
            id: it.id,
            broker: it.broker,
            cause: it.cause,
            duration_ms: it.duration_ms,
            start_ms: it.start_unix_us / 1000,
            victims: it.victims,
            client_ids: it.client_ids,
            explanation: it.explanation,
        }));
    }
    incidents.sort_by(|a, b| b.slowest_ms.total_cmp(&a.slowest_ms));
    let total = incidents.len() + omitted;
    incidents.truncate(MAX_INCIDENTS);
    request.reply(&IncidentList { incidents, total })
}

/// Returns an incident with its slowest requests and the events around them, as `corelog latency`
/// prints it with `--json`, except that offsets are strings and `advice` is added.
#[utoipa::path(get, path = "/latency/incidents/{incident}", responses((status = 200, body = Object)))]
pub(crate) async fn get_incident(request: &Request) -> Result<Response> {
    let query =
        IncidentsQuery { id: Some(request.path(0).to_owned()), ..IncidentsQuery::default() };
    let found = request.inspect(&query).await?.into_iter().flat_map(|it| it.1.incidents).next();
    let mut incident = json!(found.ok_or_else(|| Error::new(404, "no broker has this incident"))?);
    for trace in incident["slowest"].as_array_mut().into_iter().flatten() {
        trace["offset"] = trace["offset"].as_i64().map_or(Value::Null, |it| it.to_string().into());
    }
    incident["advice"] =
        inspect::causes::about_cause(incident["cause"].as_str().unwrap_or_default()).1.into();
    request.reply(&incident)
}
