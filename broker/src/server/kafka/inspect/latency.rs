//! The flight recorder's reports: summary, incidents, heatmap and trace.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use inspect::latency::{
    self as report, ApiLatency, CauseTime, CauseTotal, Distribution, HeatmapColumn, HeatmapQuery,
    HeatmapReport, IncidentsQuery, IncidentsReport, RequestTrace, ShardBusy, StageLatency,
    StageTime, SummaryQuery, SummaryReport, TaskBusy, TraceQuery, TraceReport,
};
use metadata::control::CommandError;
use protocol::{ErrorCode, TopicPartition};
use runtime::recorder::{Ring, Span};
use runtime::{Nanos, ShardId};

use crate::server::authorizer::Authorizer;
use crate::server::kafka::Request;
use crate::server::latency::explain_queued;
use crate::shard::Shard;
use crate::shard::latency::finding::{Cause, Finding, task_name, unavailable_causes};
use crate::shard::latency::histograms::{BOUNDS, BUCKETS, TOTAL};
use crate::shard::latency::history::{HEATMAP_APIS, ROW_BOUNDS_US, SECONDS, Series, Sums};
use crate::shard::latency::incidents::{Event, EventKind, ExplainedRequest, Incident, WallClock};
use crate::shard::latency::trace::{ApiId, Stage, Trace};

const INCIDENTS_DEFAULT: usize = 100;
const INCIDENTS_MAX: usize = 1000;
/// The most entries of one kind that a trace report has, over all shards.
const TRACE_ENTRIES_MAX: usize = 8192;
/// A trace's cursor has one position for each of this many rings on each shard.
const TRACE_RINGS: usize = 5;

fn invalid(message: &str) -> CommandError {
    CommandError { code: ErrorCode::InvalidRequest, message: message.to_owned() }
}

fn millis(nanos: u64) -> f64 {
    nanos as f64 / 1e6
}

/// Runs `read` on every shard, once the shard has explained and counted its finished requests.
async fn on_all<T: Send + 'static>(
    shard: &Rc<Shard>,
    read: impl Fn(&Shard) -> T + Clone + Send + 'static,
) -> Result<Vec<T>, CommandError> {
    let mut results = Vec::new();
    for id in ShardId::all(shard.count()) {
        let read = read.clone();
        let result = shard.on(id, move |shard| async move {
            explain_queued(&shard).await;
            read(&shard)
        });
        let stopped = |_gone| CommandError {
            code: ErrorCode::BrokerNotAvailable,
            message: "The broker is stopping.".to_owned(),
        };
        results.push(result.await.map_err(stopped)?);
    }
    Ok(results)
}

/// The whole seconds of a window that ends at the present at the latest.
fn seconds(shard: &Shard, from_us: Option<u64>, to_us: Option<u64>, default: u64) -> Range<u64> {
    let next_second = shard.world.wall_us() / 1_000_000 + 1;
    let end = to_us.map_or(next_second, |to| to.div_ceil(1_000_000).min(next_second));
    from_us.map_or(end.saturating_sub(default), |from| (from / 1_000_000).min(end))..end
}

pub(super) async fn summary(
    request: &Request,
    _authorizer: &Authorizer,
    query: SummaryQuery,
) -> Result<SummaryReport, CommandError> {
    let shard = &request.shard;
    if !shard.latency.is_enabled() {
        return Ok(SummaryReport::default());
    }
    let wanted = seconds(shard, query.from_unix_us, query.to_unix_us, 60);
    let windows = on_all(shard, {
        let wanted = wanted.clone();
        move |shard| {
            shard.flush_latency();
            shard.latency.explained.borrow().history.window(&wanted)
        }
    });
    // If one shard has only whole minutes, all shards must report those.
    let coarse = windows.await?.into_iter().filter(|window| *window != wanted);
    let window = coarse.max_by_key(|window| window.start).unwrap_or(wanted);
    let (from_unix_us, to_unix_us) = (window.start * 1_000_000, window.end * 1_000_000);
    let results = on_all(shard, move |shard| {
        let sums = shard.latency.explained.borrow().history.sums(&window);
        (busy(shard, &sums), sums)
    });
    let (mut shards, mut all) = (Vec::new(), Sums::new());
    for (busy, sums) in results.await? {
        shards.push(busy);
        for (series, values) in sums {
            let totals = all.entry(series).or_insert([0.0; BUCKETS]);
            totals.iter_mut().zip(values).for_each(|(total, value)| *total += value);
        }
    }
    let value = |series, index: usize| all.get(&series).map_or(0.0, |values| values[index]);
    let causes = Cause::ALL.into_iter().map(|cause| CauseTotal {
        cause: cause.name().to_owned(),
        requests: value(Series::CauseRequests, cause as usize) as u64,
        total_ms: value(Series::CauseMillis, cause as usize),
    });
    let mut causes: Vec<_> = causes.filter(|cause| cause.total_ms > 0.0).collect();
    causes.sort_by(|a, b| b.total_ms.total_cmp(&a.total_ms));
    let mut apis: Vec<_> = (0..=u8::MAX).filter_map(|id| api_latency(ApiId(id), &all)).collect();
    apis.sort_by_key(|api| Reverse(api.total.count()));
    Ok(SummaryReport {
        enabled: true,
        from_unix_us,
        to_unix_us,
        apis,
        causes,
        unexplained_requests: value(Series::Unexplained, 0) as u64,
        shards,
        unavailable: unavailable_causes(shard.world.recorder().sources()),
    })
}

fn busy(shard: &Shard, sums: &Sums) -> ShardBusy {
    let mut by_name = BTreeMap::<String, f64>::new();
    for (task, (name, _)) in shard.world.recorder().busy_by_task().into_iter().enumerate() {
        let page = sums.get(&Series::TaskMillis((task / BUCKETS) as u8));
        if let Some(busy_ms) = page.map(|values| values[task % BUCKETS]).filter(|ms| *ms > 0.0) {
            *by_name.entry(task_name(name)).or_default() += busy_ms;
        }
    }
    let mut tasks =
        Vec::from_iter(by_name.into_iter().map(|(name, busy_ms)| TaskBusy { name, busy_ms }));
    tasks.sort_by(|a, b| b.busy_ms.total_cmp(&a.busy_ms));
    ShardBusy { shard: shard.id.index(), tasks }
}

fn api_latency(api: ApiId, sums: &Sums) -> Option<ApiLatency> {
    let distribution = |index: usize| {
        let counts = BOUNDS.iter().zip(sums.get(&Series::Stage(api, index as u8))?);
        let buckets = counts.map(|(bound, count)| (bound.div_ceil(1000), *count as u64));
        // Merging joins the smallest buckets, whose bounds are equal in whole microseconds.
        let mut merged = Distribution::default();
        merged.merge(&Distribution { buckets: buckets.filter(|(_, count)| *count > 0).collect() });
        Some(merged)
    };
    let total = distribution(TOTAL)?;
    let stages = (0..Stage::ALL.len()).filter(|index| *index != TOTAL).filter_map(|index| {
        let mut latency = distribution(index)?;
        let skipped = total.count().saturating_sub(latency.count());
        if skipped > 0 {
            latency.buckets.insert(0, (0, skipped));
        }
        Some(StageLatency { stage: Stage::ALL[index].name().to_owned(), latency })
    });
    Some(ApiLatency { api: api.name(), stages: stages.collect(), total })
}

pub(super) async fn heatmap(
    request: &Request,
    _authorizer: &Authorizer,
    query: HeatmapQuery,
) -> Result<HeatmapReport, CommandError> {
    let shard = &request.shard;
    let groups = match query.api.as_deref() {
        None => 0..HEATMAP_APIS.len(),
        Some(api) => {
            let index = HEATMAP_APIS.iter().position(|name| *name == api);
            let index = index.ok_or_else(|| invalid("The API must be produce, fetch or other."))?;
            index..index + 1
        }
    };
    let mut window = seconds(shard, query.from_unix_us, query.to_unix_us, SECONDS as u64);
    // The client computed its window a moment ago, and by its own clock.
    let by_minute = window.start + SECONDS as u64 + 5 < shard.world.wall_us() / 1_000_000;
    let step_seconds = if by_minute { 60 } else { 1 };
    window.start -= window.start % step_seconds;
    let intervals = on_all(shard, move |shard| {
        shard.flush_latency();
        shard.latency.explained.borrow().history.intervals(&window, by_minute)
    });
    let mut columns = BTreeMap::<u64, [u64; ROW_BOUNDS_US.len()]>::new();
    for intervals in intervals.await? {
        for interval in intervals {
            for rows in interval.rows[groups.clone()].iter().filter(|rows| **rows != [0; _]) {
                let counts = columns.entry(interval.start).or_default();
                counts.iter_mut().zip(rows).for_each(|(sum, count)| *sum += u64::from(*count));
            }
        }
        shard.world.yield_if_needed().await;
    }
    let column = |(start, counts): (u64, [u64; _])| HeatmapColumn {
        start_unix_us: start * 1_000_000,
        counts: Vec::from(counts),
    };
    Ok(HeatmapReport {
        enabled: shard.latency.is_enabled(),
        step_seconds,
        bounds_us: ROW_BOUNDS_US.to_vec(),
        columns: columns.into_iter().map(column).collect(),
    })
}

pub(super) async fn incidents(
    request: &Request,
    authorizer: &Authorizer,
    query: IncidentsQuery,
) -> Result<IncidentsReport, CommandError> {
    let shard = &request.shard;
    let limit = query.limit.unwrap_or(INCIDENTS_DEFAULT).min(INCIDENTS_MAX);
    // An incident that closes from now on has a later time than this.
    let mut cursor = shard.world.wall_us().saturating_sub(1);
    let (broker, has_cursor) = (shard.node.broker_id.get(), query.cursor.is_some());
    let is_wanted = move |it: &Incident| {
        let (start, end) = (it.clock.unix_us(it.span.start), it.clock.unix_us(it.span.end));
        let is_new = |after| it.closed_unix_us.is_some_and(|at| after < at && at <= cursor);
        query.cursor.is_none_or(is_new)
            && query.from_unix_us.is_none_or(|from| end >= from)
            && query.to_unix_us.is_none_or(|to| start <= to)
            && query.min_duration_ms.is_none_or(|min| millis(it.duration) >= min)
            && query.client_id.as_deref().is_none_or(|id| it.has_client(id))
            && query.id.as_deref().is_none_or(|id| id == it.id(broker))
    };
    let found = on_all(shard, move |shard| {
        let explained = shard.latency.explained.borrow();
        Vec::from_iter(explained.incidents.iter().filter(|it| is_wanted(it)).cloned())
    });
    let mut found: Vec<Incident> = found.await?.into_iter().flatten().collect();
    let (matching, mut kept) = (found.len(), limit);
    if has_cursor {
        found.sort_by_key(|incident| incident.closed_unix_us);
        if let Some(first_omitted) = found.get(limit).and_then(|incident| incident.closed_unix_us) {
            // The cursor cannot separate incidents that closed together, so they stay together.
            let is_only_group = found[0].closed_unix_us == Some(first_omitted);
            cursor = first_omitted - u64::from(!is_only_group);
            kept = found.partition_point(|incident| incident.closed_unix_us <= Some(cursor));
        }
    } else {
        found.sort_by_key(|incident| Reverse(incident.duration));
    }
    found.truncate(kept);
    found.sort_by_key(|incident| Reverse(incident.span.start));
    let (mut reporter, mut incidents) = (Reporter::new(shard, authorizer), Vec::new());
    for incident in &found {
        incidents.push(reporter.incident(incident));
        shard.world.yield_if_needed().await;
    }
    let (enabled, omitted) = (shard.latency.is_enabled(), matching - incidents.len());
    Ok(IncidentsReport { enabled, incidents, omitted, cursor })
}

/// One shard's part of a trace.
#[derive(Default)]
struct Captured {
    cursor: Vec<u64>,
    requests: Vec<(u64, Trace)>,
    events: Vec<Event>,
    missed_requests: u64,
    missed_events: u64,
}

impl Captured {
    /// Returns at most `limit` entries of `ring` from `position` on, up to the first one that has
    /// not ended, and the number of missed entries. Adds the next position to the cursor.
    fn read<'a, T, const N: usize>(
        &mut self,
        ring: &'a Ring<T, N>,
        (position, limit): (Option<u64>, usize),
        has_ended: impl Fn(&T) -> bool,
    ) -> (Vec<(u64, &'a T)>, u64) {
        let position = position.unwrap_or(u64::MAX).min(ring.next_position());
        let entries = ring.since(position).take(limit).take_while(|(_, entry)| has_ended(entry));
        let (entries, missed) = (Vec::from_iter(entries), ring.missed(position));
        self.cursor.push(position + missed + entries.len() as u64);
        (entries, missed)
    }

    fn read_events<T, const N: usize>(
        &mut self,
        shard: ShardId,
        ring: &Ring<T, N>,
        from: (Option<u64>, usize),
        to_event: fn(ShardId, &T) -> Event,
    ) {
        let (entries, missed) =
            self.read(ring, from, |it| to_event(shard, it).span.end != Nanos::MAX);
        self.events.extend(entries.into_iter().map(|(_, entry)| to_event(shard, entry)));
        self.missed_events += missed;
    }
}

fn capture(shard: &Shard, cursor: &[u64]) -> Captured {
    let limit = (TRACE_ENTRIES_MAX / shard.count()).max(1);
    let from = |ring| (cursor.get(shard.id.index() * TRACE_RINGS + ring).copied(), limit);
    let (requests, rings) = (shard.latency.requests.borrow(), shard.world.recorder().rings());
    let mut captured = Captured::default();
    let (traces, missed) = captured.read(&requests.ring, from(0), |_| true);
    captured.requests = traces.into_iter().map(|(id, trace)| (id, *trace)).collect();
    captured.missed_requests = missed;
    captured.read_events(shard.id, &rings.stalls, from(1), Event::of_stall);
    captured.read_events(shard.id, &rings.busy, from(2), Event::of_busy);
    captured.read_events(shard.id, &rings.disk, from(3), Event::of_io);
    captured.read_events(shard.id, &rings.groups, from(4), Event::of_group);
    captured
}

pub(super) async fn trace(
    request: &Request,
    authorizer: &Authorizer,
    query: TraceQuery,
) -> Result<TraceReport, CommandError> {
    let shard = &request.shard;
    if ![0, shard.count() * TRACE_RINGS].contains(&query.cursor.len()) {
        return Err(invalid("The cursor is not from a trace of this broker; start a new trace."));
    }
    let mut report = TraceReport { enabled: shard.latency.is_enabled(), ..TraceReport::default() };
    let all = on_all(shard, move |shard| (shard.id, capture(shard, &query.cursor))).await?;
    let mut reporter = Reporter::new(shard, authorizer);
    for (id, captured) in all {
        report.cursor.extend(captured.cursor);
        report.missed_requests += captured.missed_requests;
        report.missed_events += captured.missed_events;
        report.events.extend(captured.events.iter().map(|event| reporter.event(event)));
        for traces in captured.requests.chunks(64) {
            report
                .requests
                .extend(traces.iter().map(|(at, trace)| reporter.request(id, *at, trace)));
            shard.world.yield_if_needed().await;
        }
    }
    Ok(report)
}

/// Converts records to their reports, with the names of the topics that the caller may describe.
struct Reporter<'a> {
    shard: &'a Shard,
    authorizer: &'a Authorizer,
    clock: WallClock,
    api_names: BTreeMap<ApiId, String>,
}

impl<'a> Reporter<'a> {
    fn new(shard: &'a Shard, authorizer: &'a Authorizer) -> Self {
        Self { shard, authorizer, clock: shard.wall_clock(), api_names: BTreeMap::new() }
    }

    fn topic(&self, partition: Option<TopicPartition>) -> Option<String> {
        let image = self.shard.view.image();
        let topic = image.topic(partition?.topic)?;
        self.authorizer.can_describe_topic(topic).then(|| topic.name.to_string())
    }

    fn evidence(&self, finding: &Finding, client_id: &str) -> report::Evidence {
        report::Evidence { topic: self.topic(finding.partition()), ..finding.evidence(client_id) }
    }

    fn request(&mut self, shard: ShardId, id: u64, trace: &Trace) -> RequestTrace {
        let (partition, offset) = trace.write.batch.unzip();
        let stage_time = |(stage, span): (Stage, Span)| StageTime {
            stage: stage.name().to_owned(),
            duration_ms: millis(span.nanos()),
        };
        RequestTrace {
            id,
            shard: shard.index(),
            connection: trace.connection,
            api: self.api_names.entry(trace.api).or_insert_with(|| trace.api.name()).clone(),
            correlation_id: trace.correlation_id,
            error_code: trace.error_code,
            request_bytes: trace.bytes.into(),
            topic: self.topic(partition),
            partition: partition.map(|partition| partition.index.get()),
            offset,
            journal_group: Some((trace.write.shard.index(), trace.write.group))
                .filter(|it| it.1 > 0),
            start_unix_us: self.clock.unix_us(trace.start),
            total_ms: millis(trace.total()),
            is_lower_bound: trace.is_lower_bound,
            stages: trace.stages().map(stage_time).collect(),
            ..RequestTrace::default()
        }
    }

    fn explained(&mut self, shard: ShardId, request: &ExplainedRequest) -> RequestTrace {
        let cause_time = |finding: &Finding| CauseTime {
            cause: finding.cause.name().to_owned(),
            duration_ms: millis(finding.nanos),
            evidence: self.evidence(finding, &request.client_id),
        };
        RequestTrace {
            client_id: request.client_id.to_string(),
            usual_ms: millis(request.usual),
            causes: request.findings.iter().map(cause_time).collect(),
            ..self.request(shard, request.id, &request.trace)
        }
    }

    fn span(&self, track: &str, shard: ShardId, name: String, span: Span) -> report::Event {
        report::Event {
            track: track.to_owned(),
            shard: shard.index(),
            name,
            start_unix_us: self.clock.unix_us(span.start),
            duration_ms: millis(span.nanos()),
            ..report::Event::default()
        }
    }

    fn event(&self, event: &Event) -> report::Event {
        let sources = self.shard.world.recorder().sources();
        let name_of =
            |cause: Cause| cause.missing_source(sources).map_or(cause, |_| Cause::Unknown).name();
        let (track, name) = match event.kind {
            EventKind::Stall(cause, None) => ("core", name_of(cause).to_owned()),
            EventKind::Stall(cause, Some(task)) => {
                ("core", format!("{}: {}", name_of(cause), task_name(task)))
            }
            EventKind::Busy(task) => ("core", format!("busy: {}", task_name(task))),
            EventKind::Io(purpose, kind) => {
                ("device", format!("{} {}", purpose.name(), kind.name()))
            }
            EventKind::Group(_) => ("journal", "group".to_owned()),
        };
        report::Event {
            bytes: event.bytes.into(),
            journal_group: if let EventKind::Group(group) = event.kind {
                Some(group)
            } else {
                None
            },
            ..self.span(track, event.shard, name, event.span)
        }
    }

    fn incident(&mut self, incident: &Incident) -> report::Incident {
        self.clock = incident.clock;
        let (broker, slowest) = (self.shard.node.broker_id.get(), &incident.slowest[0]);
        let (trace, write) = (&slowest.trace, slowest.trace.write);
        let mut events: Vec<_> = incident.events.iter().map(|event| self.event(event)).collect();
        let (written, replicated) =
            (trace.stage(Stage::JournalWrite), trace.stage(Stage::Replication));
        if written.nanos() > 0 {
            let kind = EventKind::Group(write.group);
            events.push(self.event(&Event { span: written, kind, bytes: 0, shard: write.shard }));
        }
        if let Some(follower) = write.follower.filter(|_| replicated.nanos() > 0) {
            // A follower is sent the batch as soon as it is appended.
            let span = Span::new(trace.end_of(Stage::Append), replicated.end);
            events.push(self.span(
                "follower",
                write.shard,
                format!("broker {}", follower.broker),
                span,
            ));
        }
        report::Incident {
            id: incident.id(broker),
            broker,
            shard: incident.shard.index(),
            cause: incident.finding().cause.name().to_owned(),
            duration_ms: millis(incident.duration),
            start_unix_us: self.clock.unix_us(incident.span.start),
            end_unix_us: self.clock.unix_us(incident.span.end),
            evidence: self.evidence(incident.finding(), &slowest.client_id),
            victims: incident.victims,
            client_ids: incident.client_ids.iter().map(ToString::to_string).collect(),
            slowest: incident.slowest.iter().map(|it| self.explained(incident.shard, it)).collect(),
            events,
            explanation: incident.explanation(),
        }
    }
}
