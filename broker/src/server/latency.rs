//! The task that explains a shard's slow requests, and the latency metrics.
//!
//! Slow requests are explained in batches, shortly after they end. The delay lets the rings record
//! operations that were still in flight, and lets one message to each other shard serve a batch.

use std::rc::Rc;
use std::time::Duration;

use openmetrics::{Histogram, Page};
use runtime::recorder::Span;
use runtime::{ShardId, TaskClass};

use crate::shard::Shard;
use crate::shard::latency::analysis::{self, ShardEvidence, SlowRequest};
use crate::shard::latency::finding::Cause;
use crate::shard::latency::histograms::{METRIC_BOUNDS, TOTAL, metric_bucket};
use crate::shard::latency::incidents::{ExplainedRequest, Incident, events_during};
use crate::shard::latency::trace::Stage;
use crate::shard::latency::{Exemplar, SLOW_MAX};

/// How long a batch of slow requests is collected.
const BATCH_TIME: Duration = Duration::from_millis(100);
/// The analysis earns one part in this many of the shard's time, and may save up `BUDGET_MAX`
/// nanoseconds for a burst.
const BUDGET_PARTS: u64 = 100;
const BUDGET_MAX: i64 = 500_000_000;
/// What a request for another shard's evidence is charged, in nanoseconds.
const EVIDENCE_COST: i64 = 20_000;
/// Incidents of this many nanoseconds are logged, at most one per `LOG_INTERVAL` and broker.
const LOG_ABOVE: u64 = 100_000_000;
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Starts the flight recorder and its task, unless they are off. Must precede listening.
pub(crate) fn start(shard: &Rc<Shard>) {
    if shard.latency.is_enabled() {
        shard.world.start_recorder();
        shard.world.spawn(TaskClass::Serve, run(Rc::clone(shard)));
    }
}

/// Explains slow requests, and updates the history at every second of the wall clock.
async fn run(shard: Rc<Shard>) {
    let (world, latency) = (&shard.world, &shard.latency);
    latency.explained.borrow_mut().history.advance(world.wall_us() / 1_000_000);
    while !shard.is_stopping() {
        let tick = world.now() + Duration::from_micros(1_000_000 - world.wall_us() % 1_000_000);
        while world.now() < tick {
            if latency.slow_len() == 0 {
                let _elapsed =
                    world.timeout(tick - world.now(), latency.slow_added.notified()).await;
            }
            if (1..SLOW_MAX / 4).contains(&latency.slow_len()) {
                let wait = BATCH_TIME.min(tick - world.now());
                let _elapsed = world.timeout(wait, latency.slow_added.notified()).await;
            }
            explain_queued(&shard).await;
        }
        shard.flush_latency();
        let mut explained = latency.explained.borrow_mut();
        explained.incidents.close_finished(shard.wall_clock(), |incident| log(&shard, incident));
    }
}

fn log(shard: &Shard, incident: &Incident) {
    let connections = &shard.network.connections;
    if incident.duration > LOG_ABOVE
        && connections.may_log("incident", shard.world.now(), LOG_INTERVAL)
    {
        tracing::info!(
            incident = incident.id(shard.node.broker_id.get()),
            cause = incident.finding().cause.name(),
            explanation = incident.explanation(),
            "slow requests; `corelog latency show` has the details of the incident"
        );
    }
}

/// Explains the slow requests that have ended, as far as the CPU budget allows.
pub(crate) async fn explain_queued(shard: &Rc<Shard>) {
    let (mut batch, _taken) = shard.latency.take_slow();
    let spans = batch.iter().map(|slow| slow.request.trace.span());
    let Some(span) = spans.reduce(|a, b| Span::new(a.start.min(b.start), a.end.max(b.end))) else {
        return;
    };
    // The slowest request goes first, and is explained even without budget.
    let slowest = (0..batch.len()).max_by_key(|index| batch[*index].request.trace.total());
    batch.swap(0, slowest.unwrap_or(0));
    let evidence = collect_evidence(shard, span).await;
    let mut has_budget = charge(shard, EVIDENCE_COST * evidence.len() as i64);
    for (index, slow) in batch.into_iter().enumerate() {
        if index > 0 && !has_budget {
            shard.latency.explained.borrow_mut().counts.unexplained += 1;
            continue;
        }
        let began = shard.world.now();
        explain(shard, &slow, &evidence);
        has_budget = charge(shard, Span::new(began, shard.world.now()).nanos() as i64);
        if index % 16 == 15 {
            shard.world.yield_if_needed().await;
        }
    }
}

async fn collect_evidence(shard: &Rc<Shard>, span: Span) -> Vec<ShardEvidence> {
    let others = ShardId::all(shard.count()).filter(|id| *id != shard.id);
    let request = |id| shard.send(id, move |other| async move { other.latency_evidence(span) });
    let responses: Vec<_> = others.map(request).collect();
    let mut evidence = vec![shard.latency_evidence(span)];
    for response in responses {
        // A shard that has stopped has no evidence.
        evidence.extend(response.await.ok());
    }
    evidence
}

/// Takes `nanos` from the budget, and returns whether any is left.
fn charge(shard: &Shard, nanos: i64) -> bool {
    let ((left, since), now) = (shard.latency.budget.get(), shard.world.now());
    let earned = (Span::new(since, now).nanos() / BUDGET_PARTS) as i64;
    // The measured time can include a stall, which must not disable the analysis for long.
    let left = left.saturating_add(earned).min(BUDGET_MAX) - nanos.min(1_000_000);
    shard.latency.budget.set((left.max(-BUDGET_MAX), now));
    left > 0
}

fn explain(shard: &Shard, slow: &SlowRequest, evidence: &[ShardEvidence]) {
    let findings = analysis::explain(slow, shard.id, evidence, shard.world.recorder().sources());
    let (SlowRequest { id, client_id, usual, .. }, trace) = (slow, slow.request.trace);
    debug_assert!(
        findings.iter().map(|it| it.nanos).sum::<u64>().abs_diff(trace.total()) < 10_000,
        "the causes of a request add up to its total: {findings:?}"
    );
    if findings.is_empty() {
        return;
    }
    let (clock, mut explained) = (shard.wall_clock(), shard.latency.explained.borrow_mut());
    explained.count(&findings);
    let request =
        ExplainedRequest { id: *id, trace, client_id: client_id.clone(), usual: *usual, findings };
    let events = |trace: &_| events_during(trace, shard.id, evidence);
    let serial = explained.incidents.add(shard.id, request, clock, events);
    let (nanos, unix_us) = (trace.total(), clock.unix_us(trace.span().end));
    explained
        .exemplars
        .insert((trace.api, metric_bucket(nanos)), Exemplar { serial, nanos, unix_us });
}

/// Adds the shard's latency metrics to the page.
pub(crate) fn collect(shard: &Shard, page: &mut Page) {
    shard.flush_latency();
    collect_stages(shard, page);
    collect_loop_lag(shard, page);
    let explained = shard.latency.explained.borrow();
    for (cause, count) in Cause::ALL.iter().zip(explained.counts.causes) {
        let labels: openmetrics::Labels<'_> = &[("cause", &cause.name())];
        let latest = explained.incidents.iter().filter(|it| it.finding().cause == *cause).last();
        let exemplar = |value: fn(&Incident) -> f64| {
            latest.map(|incident| openmetrics::Exemplar {
                label: ("incident", incident.id(shard.node.broker_id.get())),
                value: value(incident),
                wall_ms: (incident.clock.unix_us(incident.span.end) / 1000) as i64,
            })
        };
        page.counter_with_exemplar(
            "corelog_slow_requests_total",
            "Slow requests, by the cause that cost each the most time.",
            labels,
            count.requests as f64,
            exemplar(|incident| incident.victims as f64),
        );
        page.counter_with_exemplar(
            "corelog_slow_seconds_total",
            "The time of slow requests, by cause.",
            labels,
            count.nanos as f64 / 1e9,
            exemplar(|incident| incident.duration as f64 / 1e9),
        );
    }
    page.counter(
        "corelog_slow_requests_unexplained_total",
        "Slow requests that were only counted, because there were too many to analyze.",
        &[],
        explained.counts.unexplained as f64,
    );
}

fn collect_stages(shard: &Shard, page: &mut Page) {
    let (requests, explained) = (shard.latency.requests.borrow(), shard.latency.explained.borrow());
    let to_exemplar = |(_, it): (_, &Exemplar)| {
        let incident = explained.incidents.iter().find(|incident| incident.serial == it.serial)?;
        Some(openmetrics::Exemplar {
            label: ("incident", incident.id(shard.node.broker_id.get())),
            value: it.nanos as f64 / 1e9,
            wall_ms: (it.unix_us / 1000) as i64,
        })
    };
    for (id, api) in requests.histograms.iter() {
        let name = id.name();
        for (index, histogram) in api.stages.iter().enumerate() {
            let Some(histogram) = histogram else { continue };
            let stage = if index == TOTAL { "total" } else { Stage::ALL[index].name() };
            let exemplars = explained.exemplars.range((id, 0)..=(id, usize::MAX));
            page.histogram(
                "corelog_request_stage_seconds",
                "Time per request and stage, over all shards.",
                &[("api", &name), ("stage", &stage)],
                Histogram {
                    bounds: &METRIC_BOUNDS,
                    counts: histogram.counts.to_vec(),
                    sum: histogram.sum as f64 / 1e9,
                    exemplars: exemplars
                        .filter(|_| index == TOTAL)
                        .filter_map(to_exemplar)
                        .collect(),
                },
            );
        }
    }
}

fn collect_loop_lag(shard: &Shard, page: &mut Page) {
    let lag = shard.world.loop_lag();
    let mut counts = vec![0; METRIC_BOUNDS.len() + 1];
    for (bound, count) in lag.buckets {
        counts[metric_bucket(bound.as_nanos() as u64)] += count;
    }
    let sum = lag.sum.as_secs_f64();
    page.histogram(
        "corelog_loop_lag_seconds",
        "The longest wait for the event loop in each 5 ms of activity, over all shards.",
        &[],
        Histogram { bounds: &METRIC_BOUNDS, counts, sum, exemplars: Vec::new() },
    );
    page.gauge(
        "corelog_loop_lag_max_seconds",
        "Maximum event loop lag of the shard in the last minute.",
        &[("shard", &shard.id)],
        lag.recent_max.as_secs_f64(),
    );
}
