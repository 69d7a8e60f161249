//! A shard's latency records: the stages of every request, and the causes of slow ones.
//!
//! A connection times each request and passes the [`Trace`] to [`Latency::record`]. Code below the
//! connection adds to the current request's trace with [`Latency::note`]. A task of
//! `server/latency.rs` explains the slow requests. See `docs/internals/latency.md`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use runtime::Nanos;
use runtime::recorder::{Ring, STALL_MIN, Span, StoreWaitKind};
use runtime::sync::Notify;

use crate::config::RecorderConfig;
use crate::shard::ShardCore;
use analysis::{ShardEvidence, SlowRequest};
use finding::{Cause, Finding};
use histograms::{BUCKETS, Histograms, TOTAL};
use history::{History, Series};
use incidents::{Incidents, WallClock};
use trace::{
    ApiId, ConnectionWait, LastFollower, LongAppend, Stage, Trace, WaitReason, WriteTimes,
};

pub(crate) mod analysis;
pub(crate) mod finding;
pub(crate) mod histograms;
pub(crate) mod history;
pub(crate) mod incidents;
pub(crate) mod trace;

/// How many slow requests may wait to be explained. Further ones are only counted.
pub(crate) const SLOW_MAX: usize = 1024;
/// How many waits a connection keeps.
pub(crate) const CONNECTION_WAITS_MAX: usize = 6;
/// Client ids are truncated to this many bytes.
pub(crate) const CLIENT_ID_BYTES_MAX: usize = 64;

pub(crate) type RequestRing = Ring<Trace, 2048>;
type AppendRing = Ring<LongAppend, 128>;
type CommitRing = Ring<Commit, 2048>;

/// Something that the current request has done.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Note {
    /// A stage has ended.
    Ended(Stage, Nanos),
    /// The request has waited before it could be handled.
    Waited(ConnectionWait),
}

/// An advance of a partition's high watermark that had waited for a follower.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Commit {
    /// The high watermark before and after.
    pub(crate) from: i64,
    pub(crate) to: i64,
    pub(crate) at: Nanos,
    pub(crate) follower: LastFollower,
    /// The position of the partition's previous entry in the ring.
    pub(crate) previous: u64,
}

/// The slow requests of one cause.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CauseCount {
    /// The requests in which the cause ranks first.
    pub(crate) requests: u64,
    pub(crate) nanos: u64,
}

/// Counters since the start of the process.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SlowCounts {
    pub(crate) causes: [CauseCount; Cause::ALL.len()],
    pub(crate) unexplained: u64,
}

/// The latest slow request in a bucket of the Prometheus histogram.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Exemplar {
    /// The serial number of its incident.
    pub(crate) serial: u64,
    pub(crate) nanos: u64,
    pub(crate) unix_us: u64,
}

/// What every request updates.
pub(crate) struct Requests {
    pub(crate) histograms: Histograms,
    pub(crate) ring: RequestRing,
}

/// What the analysis of slow requests and the passing of time update.
#[derive(Default)]
pub(crate) struct Explained {
    pub(crate) incidents: Incidents,
    pub(crate) history: History,
    pub(crate) counts: SlowCounts,
    pub(crate) exemplars: BTreeMap<(ApiId, usize), Exemplar>,
    /// `counts`, and the busy time of each task, as far as they are in the history.
    flushed_counts: SlowCounts,
    flushed_busy: Vec<u64>,
}

impl Explained {
    /// Counts the causes of one request.
    pub(crate) fn count(&mut self, findings: &[Finding]) {
        for (rank, finding) in findings.iter().enumerate() {
            let count = &mut self.counts.causes[finding.cause as usize];
            count.requests += u64::from(rank == 0);
            count.nanos = count.nanos.wrapping_add(finding.nanos);
        }
    }
}

/// One shard's latency records.
pub(crate) struct Latency {
    is_enabled: bool,
    /// Whether a request is being polled, so that notes belong to it.
    is_tracing: Cell<bool>,
    notes: RefCell<Vec<Note>>,
    /// The write that the current request has waited for in a coordinator.
    write: Cell<Option<WriteTimes>>,
    has_notes: Cell<bool>,
    pub(crate) requests: RefCell<Requests>,
    appends: RefCell<AppendRing>,
    pub(crate) commits: RefCell<CommitRing>,
    slow: RefCell<Vec<SlowRequest>>,
    /// The number of slow requests that are queued or being explained.
    slow_count: Cell<usize>,
    /// Notified at the first slow request, and when a quarter of [`SLOW_MAX`] is queued.
    pub(crate) slow_added: Notify,
    /// Nanoseconds that the analysis may still use, and when that was computed.
    pub(crate) budget: Cell<(i64, Nanos)>,
    pub(crate) explained: RefCell<Explained>,
}

impl Latency {
    pub(crate) fn new(config: &RecorderConfig) -> Self {
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let histograms = Histograms::new(config.slow_request.map(nanos));
        Self {
            is_enabled: config.is_enabled,
            is_tracing: Cell::new(false),
            notes: RefCell::default(),
            write: Cell::new(None),
            has_notes: Cell::new(false),
            requests: RefCell::new(Requests { histograms, ring: Ring::default() }),
            appends: RefCell::default(),
            commits: RefCell::default(),
            slow: RefCell::default(),
            slow_count: Cell::new(0),
            slow_added: Notify::new(),
            budget: Cell::new((i64::MAX, Nanos::ZERO)),
            explained: RefCell::default(),
        }
    }

    #[inline]
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Adds to the trace of the request that is being polled. Does nothing in other tasks.
    #[inline]
    pub(crate) fn note(&self, note: Note) {
        if self.is_tracing.get() {
            self.notes.borrow_mut().push(note);
            self.has_notes.set(true);
        }
    }

    /// Like [`Self::note`], for a coordinator's write that the request has waited for.
    pub(crate) fn note_write(&self, times: WriteTimes) {
        if self.is_tracing.get() {
            self.write.set(Some(times));
            self.has_notes.set(true);
        }
    }

    /// Marks the start of a poll of a request.
    #[inline]
    pub(crate) fn begin_poll(&self) {
        self.is_tracing.set(true);
    }

    /// Marks its end. If this returns true, the caller must call [`Self::take_notes`].
    #[inline]
    pub(crate) fn end_poll(&self) -> bool {
        self.is_tracing.set(false);
        self.has_notes.take()
    }

    /// Applies the notes of the last poll to `trace`, and passes its waits to `waited`.
    pub(crate) fn take_notes(&self, trace: &mut Trace, mut waited: impl FnMut(ConnectionWait)) {
        let mut notes = self.notes.borrow_mut();
        for note in notes.iter() {
            match *note {
                Note::Ended(stage, at) => trace.end(stage, at),
                Note::Waited(wait) => {
                    trace.end(Stage::Admission, wait.span.end);
                    waited(wait);
                }
            }
        }
        notes.clear();
        if let Some(times) = self.write.get() {
            self.write.set(None);
            if !trace.api.is_long_poll() {
                trace.add_write(&times, Stage::Handle);
            }
        }
    }

    /// Records a finished request. Unless it was too fast to matter to any analysis, returns its
    /// id, and the median of its API if it was slow.
    #[inline]
    pub(crate) fn record(&self, trace: &Trace) -> Option<(u64, Option<u64>)> {
        let Requests { histograms, ring } = &mut *self.requests.borrow_mut();
        let api = histograms.of(trace.api);
        if !self.is_enabled {
            api.add(TOTAL, trace.total());
            return None;
        }
        let (total, id) = (api.add_request(trace), ring.push(*trace));
        let is_slow = total > api.slow_above;
        (is_slow || total >= STALL_MIN).then(|| (id, is_slow.then_some(api.median)))
    }

    pub(crate) fn add_long_append(&self, append: LongAppend) {
        self.appends.borrow_mut().push(append);
    }

    /// Queues a slow request. If the queue is full, the request replaces a faster one or is only
    /// counted.
    pub(crate) fn add_slow(&self, request: SlowRequest) {
        let mut slow = self.slow.borrow_mut();
        if self.slow_count.get() >= SLOW_MAX {
            self.explained.borrow_mut().counts.unexplained += 1;
            let total = request.request.trace.total();
            if let Some(last) = slow.last_mut().filter(|last| last.request.trace.total() < total) {
                *last = request;
            }
            return;
        }
        slow.push(request);
        self.slow_count.update(|count| count + 1);
        if slow.len() == 1 || slow.len() == SLOW_MAX / 4 {
            self.slow_added.notify_all();
        }
    }

    /// The number of slow requests that wait to be explained.
    pub(crate) fn slow_len(&self) -> usize {
        self.slow.borrow().len()
    }

    /// Takes the queued slow requests. They count towards the limit until the guard is dropped.
    pub(crate) fn take_slow(&self) -> (Vec<SlowRequest>, impl Drop) {
        struct Taken<'a>(&'a Cell<usize>, usize);
        impl Drop for Taken<'_> {
            fn drop(&mut self) {
                self.0.update(|count| count - self.1);
            }
        }
        let slow = self.slow.take();
        let taken = Taken(&self.slow_count, slow.len());
        (slow, taken)
    }
}

/// Notes a wait of the current request when it is dropped.
pub(crate) struct WaitTimer<'a> {
    shard: &'a ShardCore,
    since: Nanos,
    reason: WaitReason,
}

impl Drop for WaitTimer<'_> {
    fn drop(&mut self) {
        let span = Span::new(self.since, self.shard.world.now());
        if self.reason == WaitReason::StoreMemory {
            // Requests from other shards wait for the same reason.
            self.shard.world.recorder().store_waited(StoreWaitKind::Memory, span);
        }
        self.shard.latency.note(Note::Waited(ConnectionWait { span, reason: self.reason }));
    }
}

impl ShardCore {
    /// Times a wait that precedes the handling of the current request.
    pub(crate) fn time_wait(&self, reason: WaitReason) -> WaitTimer<'_> {
        WaitTimer { shard: self, since: self.world.now(), reason }
    }

    pub(crate) fn wall_clock(&self) -> WallClock {
        WallClock { now: self.world.now(), unix_us: self.world.wall_us() }
    }

    /// Copies what this shard has recorded during `span`.
    pub(crate) fn latency_evidence(&self, span: Span) -> ShardEvidence {
        self.world.recorder().end_busy_period();
        let (rings, appends) = (self.world.recorder().rings(), self.latency.appends.borrow());
        ShardEvidence {
            shard: self.id,
            stalls: rings.stalls.iter().filter(|it| it.span.overlaps(span)).copied().collect(),
            busy: rings.busy.iter().filter(|it| it.span.overlaps(span)).copied().collect(),
            disk: rings.disk.iter().filter(|it| it.span.overlaps(span)).copied().collect(),
            waits: rings.waits.iter().filter(|it| it.span.overlaps(span)).copied().collect(),
            appends: appends.iter().filter(|it| it.span.overlaps(span)).cloned().collect(),
        }
    }

    /// Moves everything that was counted since the last call into the history and the metrics.
    pub(crate) fn flush_latency(&self) {
        let second = self.world.wall_us() / 1_000_000;
        let histograms = &mut self.latency.requests.borrow_mut().histograms;
        if !self.latency.is_enabled {
            return histograms.flush(second, |_, _, _, _| {});
        }
        let Explained { history, counts, flushed_counts, flushed_busy, .. } =
            &mut *self.latency.explained.borrow_mut();
        histograms.flush(second, |api, histogram, bucket, count| {
            history.add_requests(api, histogram, bucket, count);
        });
        let mut add = |series, index, now: u64, before: u64, unit: f32| {
            if now != before {
                history.add(series, index, now.wrapping_sub(before) as f32 / unit);
            }
        };
        let before = std::mem::replace(flushed_counts, *counts);
        add(Series::Unexplained, 0, counts.unexplained, before.unexplained, 1.0);
        for (cause, (now, before)) in counts.causes.iter().zip(before.causes).enumerate() {
            add(Series::CauseRequests, cause, now.requests, before.requests, 1.0);
            add(Series::CauseMillis, cause, now.nanos, before.nanos, 1e6);
        }
        let busy = self.world.recorder().busy_by_task();
        flushed_busy.resize(busy.len(), 0);
        for (task, ((_, now), before)) in busy.into_iter().zip(flushed_busy).enumerate() {
            let series = Series::TaskMillis((task / BUCKETS) as u8);
            add(series, task % BUCKETS, now, std::mem::replace(before, now), 1e6);
        }
        history.advance(second);
    }
}

/// An upper bound on the memory of a shard's flight recorder, in bytes: every ring is full, every
/// API is in use with half of the stages, every incident has all its parts, and every queued slow
/// request has its own waits.
const MEMORY_MAX: usize = {
    use histograms::{ApiHistograms, Histogram};
    use incidents::{CLIENTS_MAX, EVENTS_MAX, FINDINGS_MAX, INCIDENTS_MAX, SLOWEST_MAX};
    let client_id = 32 + CLIENT_ID_BYTES_MAX;
    let request = size_of::<incidents::ExplainedRequest>() + FINDINGS_MAX * size_of::<Finding>();
    let incident = size_of::<incidents::Incident>()
        + CLIENTS_MAX * client_id
        + SLOWEST_MAX * request
        + EVENTS_MAX * size_of::<incidents::Event>();
    let slow = size_of::<SlowRequest>() + CONNECTION_WAITS_MAX * size_of::<ConnectionWait>();
    let api = size_of::<ApiHistograms>() + Stage::ALL.len() / 2 * size_of::<Histogram>();
    runtime::recorder::Rings::BYTES
        + RequestRing::BYTES
        + AppendRing::BYTES
        + CommitRing::BYTES
        + History::BYTES
        + INCIDENTS_MAX * incident
        + SLOW_MAX * slow
        + protocol::kafka::Api::ALL.len() * api
};
const _: () = assert!(MEMORY_MAX <= 4 << 20, "the flight recorder may use 4 MiB per shard");
