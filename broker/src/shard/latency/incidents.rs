//! Groups slow requests that overlap and have the same first cause into incidents.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use runtime::recorder::{BusyPeriod, DiskIo, GroupWrite, IoKind, Purpose, Span, Stall};
use runtime::{Nanos, ShardId};

use super::analysis::{ShardEvidence, stall_causes};
use super::finding::{Cause, Finding, millis};
use super::trace::Trace;

/// How many incidents a shard keeps. The newest half is kept regardless of size; the other half are
/// the longest of each hour of the last day.
pub(crate) const INCIDENTS_MAX: usize = 300;
pub(crate) const CLIENTS_MAX: usize = 8;
pub(crate) const SLOWEST_MAX: usize = 3;
pub(crate) const FINDINGS_MAX: usize = 4;
pub(crate) const EVENTS_MAX: usize = 16;
/// Delays that are at most this many nanoseconds apart count as overlapping, so that a client that
/// sends one request at a time does not start an incident with each.
const GAP_MAX: u64 = 100_000_000;
/// A lasting cause starts a new incident after this many nanoseconds.
const LENGTH_MAX: u64 = 10_000_000_000;
/// An incident is closed when no request has joined it for this many nanoseconds.
const OPEN_NANOS: u64 = 1_000_000_000;
const HOUR_NANOS: u64 = 3_600_000_000_000;

/// What an [`Event`] is.
#[derive(Debug, Clone, Copy)]
pub(crate) enum EventKind {
    /// A stall with its main cause, and the task if it was a long poll.
    Stall(Cause, Option<&'static str>),
    /// A busy period and its largest task.
    Busy(&'static str),
    Io(Purpose, IoKind),
    /// A journal group and its sequence number.
    Group(u64),
}

/// An entry of a shard's rings, as reports show it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Event {
    pub(crate) span: Span,
    pub(crate) kind: EventKind,
    pub(crate) bytes: u32,
    pub(crate) shard: ShardId,
}

impl Event {
    fn new(shard: ShardId, span: Span, kind: EventKind, bytes: u64) -> Self {
        Self { span, kind, bytes: u32::try_from(bytes).unwrap_or(u32::MAX), shard }
    }

    pub(crate) fn of_stall(shard: ShardId, stall: &Stall) -> Self {
        Self::new(shard, stall.span, EventKind::Stall(stall_causes(stall)[0].0, stall.task), 0)
    }

    pub(crate) fn of_busy(shard: ShardId, period: &BusyPeriod) -> Self {
        Self::new(shard, period.span, EventKind::Busy(period.tasks[0].0), 0)
    }

    pub(crate) fn of_io(shard: ShardId, io: &DiskIo) -> Self {
        Self::new(shard, io.span, EventKind::Io(io.purpose, io.kind), io.bytes)
    }

    pub(crate) fn of_group(shard: ShardId, group: &GroupWrite) -> Self {
        Self::new(shard, group.span, EventKind::Group(group.sequence), group.bytes)
    }
}

/// The longest events during a request on `shard`: of its shards' cores, and of the disk.
pub(crate) fn events_during(trace: &Trace, shard: ShardId, shards: &[ShardEvidence]) -> Vec<Event> {
    let (span, mut events) = (trace.span(), Vec::new());
    for evidence in shards {
        let id = evidence.shard;
        if id == shard || id == trace.write.shard {
            events.extend(evidence.stalls.iter().map(|stall| Event::of_stall(id, stall)));
            events.extend(evidence.busy.iter().map(|period| Event::of_busy(id, period)));
        }
        events.extend(evidence.disk.iter().map(|io| Event::of_io(id, io)));
        events.retain(|event| event.span.overlaps(span));
    }
    events.sort_by_key(|event| Reverse(event.span.intersect(span).nanos()));
    events.truncate(EVENTS_MAX);
    // An operation that is still in flight is shown up to the end of the request.
    for event in events.iter_mut().filter(|event| event.span.end == Nanos::MAX) {
        event.span.end = span.end;
    }
    events.shrink_to_fit();
    events
}

/// A slow request and its causes.
#[derive(Debug, Clone)]
pub(crate) struct ExplainedRequest {
    pub(crate) id: u64,
    pub(crate) trace: Trace,
    pub(crate) client_id: Arc<str>,
    /// The median of its API, in nanoseconds.
    pub(crate) usual: u64,
    /// The largest first. Never empty.
    pub(crate) findings: Vec<Finding>,
}

/// Slow requests of one shard that overlap and have the same first cause.
#[derive(Debug, Clone)]
pub(crate) struct Incident {
    pub(crate) shard: ShardId,
    pub(crate) serial: u64,
    /// From the arrival of the first request to the response to the last.
    pub(crate) span: Span,
    /// The time in which the cause delayed requests.
    cause_span: Span,
    /// The longest time that the cause cost one request, in nanoseconds.
    pub(crate) duration: u64,
    pub(crate) victims: u64,
    pub(crate) client_ids: Vec<Arc<str>>,
    /// The slowest first. Never empty.
    pub(crate) slowest: Vec<ExplainedRequest>,
    pub(crate) events: Vec<Event>,
    pub(crate) clock: WallClock,
    /// When the incident stopped changing, in microseconds since the Unix epoch.
    pub(crate) closed_unix_us: Option<u64>,
}

/// Converts monotonic times to the wall clock as it was at one moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WallClock {
    pub(crate) now: Nanos,
    pub(crate) unix_us: u64,
}

impl WallClock {
    /// Microseconds since the Unix epoch.
    pub(crate) fn unix_us(self, at: Nanos) -> u64 {
        self.unix_us.saturating_add(at.get() / 1000).saturating_sub(self.now.get() / 1000)
    }
}

impl Incident {
    /// The first cause of the slowest request.
    pub(crate) fn finding(&self) -> &Finding {
        &self.slowest[0].findings[0]
    }

    /// The id in reports, as `BROKER-SHARD-SERIAL`.
    pub(crate) fn id(&self, broker: i32) -> String {
        format!("{broker}-{}-{:x}", self.shard, self.serial)
    }

    /// One sentence about the slowest request. It contains no topic names.
    pub(crate) fn explanation(&self) -> String {
        let ExplainedRequest { trace, client_id, usual, findings, .. } = &self.slowest[0];
        let bound = if trace.is_lower_bound { "at least " } else { "" };
        let mut text = format!("{} took {bound}{} ms", trace.api.name(), millis(trace.total()));
        if *usual > 0 {
            text += &format!(" (usually {})", millis(*usual));
        }
        for (index, finding) in findings.iter().enumerate() {
            if index == 0 || finding.nanos >= trace.total() / 5 {
                let separator = if index == 0 { ":" } else { ", and" };
                let evidence = finding.evidence(client_id).text;
                text += &format!("{separator} {} ms {evidence}", millis(finding.nanos));
            }
        }
        match self.victims - 1 {
            0 => text,
            1 => text + "; 1 other request was affected",
            others => format!("{text}; {others} other requests were affected"),
        }
    }

    /// Whether `client_id`, which need not be truncated, is among the recorded clients.
    pub(crate) fn has_client(&self, client_id: &str) -> bool {
        let wanted = &client_id[..client_id.floor_char_boundary(super::CLIENT_ID_BYTES_MAX)];
        self.client_ids.iter().any(|id| **id == *wanted)
    }

    fn accepts(&self, finding: &Finding) -> bool {
        let (own, span) = (self.cause_span, finding.span);
        self.closed_unix_us.is_none()
            && (self.finding().cause, self.finding().broker()) == (finding.cause, finding.broker())
            && Span::new(own.end, span.start).nanos().max(Span::new(span.end, own.start).nanos())
                <= GAP_MAX
            && (span.start < own.end && own.nanos() <= 2 * self.duration
                || Span::new(own.start, span.start).nanos() < LENGTH_MAX)
    }
}

/// The incidents of one shard, the oldest first.
#[derive(Default)]
pub(crate) struct Incidents {
    all: Vec<Incident>,
    last_serial: u64,
}

impl Incidents {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Incident> {
        self.all.iter()
    }

    /// Adds a request to its incident and returns the incident's serial number. `events` is called
    /// if the request is the slowest so far.
    pub(crate) fn add(
        &mut self,
        shard: ShardId,
        mut request: ExplainedRequest,
        clock: WallClock,
        events: impl FnOnce(&Trace) -> Vec<Event>,
    ) -> u64 {
        request.findings.truncate(FINDINGS_MAX);
        request.findings.shrink_to_fit();
        let (span, first) = (request.trace.span(), &request.findings[0]);
        let index = self.all.iter().rposition(|incident| incident.accepts(first));
        let index = index.unwrap_or_else(|| self.open(shard, span, first.span, clock));
        let incident = &mut self.all[index];
        let hull = |a: Span, b: Span| Span::new(a.start.min(b.start), a.end.max(b.end));
        incident.span = hull(incident.span, span);
        incident.cause_span = hull(incident.cause_span, first.span);
        incident.duration = incident.duration.max(first.nanos);
        incident.victims += 1;
        if incident.client_ids.len() < CLIENTS_MAX
            && !incident.client_ids.contains(&request.client_id)
        {
            incident.client_ids.push(Arc::clone(&request.client_id));
        }
        let total = request.trace.total();
        let rank = incident.slowest.partition_point(|other| other.trace.total() >= total);
        if rank == 0 {
            incident.events = events(&request.trace);
        }
        if rank < SLOWEST_MAX {
            incident.slowest.truncate(SLOWEST_MAX - 1);
            incident.slowest.reserve_exact(1);
            incident.slowest.insert(rank, request);
        }
        incident.serial
    }

    /// Adds an incident without requests and returns its index.
    fn open(&mut self, shard: ShardId, span: Span, cause_span: Span, clock: WallClock) -> usize {
        if self.all.len() >= INCIDENTS_MAX {
            self.evict(clock.now);
        }
        // Derived from the wall clock, so that ids are not reused after a restart.
        self.last_serial = (self.last_serial + 1).max(clock.unix_us / 1000);
        self.all.reserve_exact(INCIDENTS_MAX - self.all.len());
        self.all.push(Incident {
            shard,
            serial: self.last_serial,
            span,
            cause_span,
            duration: 0,
            victims: 0,
            client_ids: Vec::new(),
            slowest: Vec::new(),
            events: Vec::new(),
            clock,
            closed_unix_us: None,
        });
        self.all.len() - 1
    }

    /// Removes one of the older half: one from before the last day, or else the shortest of the
    /// hour that has the most.
    fn evict(&mut self, now: Nanos) {
        let older = &self.all[..INCIDENTS_MAX / 2];
        let hour = |incident: &Incident| incident.span.end.get() / HOUR_NANOS;
        let mut counts = BTreeMap::<u64, usize>::new();
        older.iter().for_each(|incident| *counts.entry(hour(incident)).or_default() += 1);
        let rank = |(_, incident): &(usize, &Incident)| {
            let is_expired = Span::new(incident.span.end, now).nanos() > 24 * HOUR_NANOS;
            (is_expired, counts[&hour(incident)], Reverse(incident.duration))
        };
        if let Some((index, _)) = older.iter().enumerate().max_by_key(rank) {
            self.all.remove(index);
        }
    }

    /// Closes the incidents that no request has joined recently, and passes each to `closed`.
    pub(crate) fn close_finished(&mut self, clock: WallClock, mut closed: impl FnMut(&Incident)) {
        for incident in self.all.iter_mut().filter(|incident| incident.closed_unix_us.is_none()) {
            if Span::new(incident.span.end, clock.now).nanos() >= OPEN_NANOS {
                incident.closed_unix_us = Some(clock.unix_us);
                closed(incident);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::finding::Detail;
    use super::super::trace::{ApiId, Stage};
    use super::*;

    /// Adds a request that `cause` has delayed from `start_ms` for `length_ms`.
    fn add(incidents: &mut Incidents, cause: Cause, start_ms: u64, length_ms: u64) -> u64 {
        let span = [start_ms, start_ms + length_ms].map(|ms| Nanos::new(ms * 1_000_000));
        let span = Span::new(span[0], span[1]);
        let mut trace = Trace { api: ApiId::PRODUCE, ..Trace::new(ShardId(0), 0, span.start) };
        trace.end(Stage::Send, span.end);
        let finding = Finding { cause, nanos: span.nanos(), span, detail: Detail::Text("waiting") };
        let (client_id, findings) = ("client".into(), vec![finding]);
        let request = ExplainedRequest { id: 0, trace, client_id, usual: 900_000, findings };
        let clock = WallClock { now: span.end, unix_us: span.end.get() / 1000 };
        incidents.close_finished(clock, |_| {});
        incidents.add(ShardId(0), request, clock, |_| Vec::new())
    }

    #[test]
    fn overlapping_requests_with_one_cause_form_one_incident() {
        let mut incidents = Incidents::default();
        let first = add(&mut incidents, Cause::Device, 1_000, 30_000);
        // A stall that is longer than the limit on an incident's length is still one incident.
        for start in (1_001..31_000).step_by(100) {
            assert_eq!(add(&mut incidents, Cause::Device, start, 31_000 - start), first);
        }
        assert_ne!(add(&mut incidents, Cause::Quota, 30_000, 1_000), first);
        assert_ne!(add(&mut incidents, Cause::Device, 31_200, 5), first);
        assert_eq!(
            incidents.all[0].explanation(),
            "produce took 30000 ms (usually 0.9): 30000 ms waiting; 300 other requests were affected"
        );
        assert_eq!((incidents.all.len(), incidents.all[0].slowest.len()), (3, SLOWEST_MAX));
    }

    #[test]
    fn the_worst_incident_of_each_hour_outlives_many_small_ones() {
        let mut incidents = Incidents::default();
        for minute in 0..30 * 60 {
            let length_ms = if minute % 60 == 30 { 500 } else { 2 };
            add(&mut incidents, Cause::Device, minute * 60_000, length_ms);
        }
        assert_eq!(incidents.all.len(), INCIDENTS_MAX);
        assert_eq!(incidents.iter().filter(|it| it.duration == 500_000_000).count(), 24);
    }
}
