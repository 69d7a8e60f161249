//! Times the requests of one connection, from the kernel's receive time to the send.
//!
//! The traces are kept in request order, in step with the pending responses. The reader fills the
//! newest one, and the writer completes them from the oldest.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use runtime::recorder::{STALL_MIN, Span};
use runtime::{Nanos, PathStats, SocketProbe};

use crate::shard::ShardCore;
use crate::shard::latency::analysis::{ObservedRequest, SlowRequest};
use crate::shard::latency::trace::{ApiId, ConnectionWait, LongAppend, Stage, Trace, WaitReason};
use crate::shard::latency::{CLIENT_ID_BYTES_MAX, CONNECTION_WAITS_MAX};

/// Waits that are shorter than this many nanoseconds are not kept.
const WAIT_MIN: u64 = 50_000;

/// One read from the socket.
#[derive(Clone, Copy, Default)]
struct Read {
    /// When the kernel received the newest of its bytes.
    received: Nanos,
    at: Nanos,
}

/// Selects the trace of the request that the reader handles, or that of a pending response.
#[derive(Clone, Copy)]
pub(crate) enum Position {
    Newest,
    /// The number of older traces.
    Pending(usize),
}

/// The timing state of one connection.
pub(crate) struct Tracer {
    connection: u64,
    probe: SocketProbe,
    client_id: OnceCell<Arc<str>>,
    /// The read that returned the first byte of the next frame, if that byte has arrived.
    first_read: Cell<Option<Read>>,
    last_read: Cell<Read>,
    traces: RefCell<VecDeque<Trace>>,
    /// The correlation id of the last response, and when it was sent.
    last_sent: Cell<(i32, Nanos)>,
    slow: RefCell<SlowState>,
}

/// What only slow requests and waits need.
#[derive(Default)]
struct SlowState {
    waits: Vec<ConnectionWait>,
    /// A copy of `waits` that slow requests share, until the next wait.
    shared_waits: Option<Rc<[ConnectionWait]>>,
    /// The recent request that later ones are most likely to have waited behind.
    blocker: Option<Rc<ObservedRequest>>,
    /// The path at the last slow transfer: when it was read, its state, and its new losses.
    path: (Nanos, PathStats, u32),
}

impl Tracer {
    pub(super) fn new(connection: u64, probe: SocketProbe) -> Self {
        Self {
            connection,
            probe,
            client_id: OnceCell::new(),
            first_read: Cell::new(None),
            last_read: Cell::default(),
            traces: RefCell::default(),
            last_sent: Cell::default(),
            slow: RefCell::default(),
        }
    }

    /// Records that bytes were read at `now`.
    #[inline]
    pub(super) fn on_read(&self, now: Nanos) {
        let read = Read { received: self.probe.received_at().unwrap_or(now), at: now };
        self.last_read.set(read);
        if self.first_read.get().is_none() {
            self.first_read.set(Some(read));
        }
    }

    /// Starts the trace of a frame whose handling begins at `now`. `has_more` is whether bytes of
    /// the next frame have been read.
    #[inline]
    pub(super) fn begin(&self, shard: &ShardCore, bytes: usize, has_more: bool, now: Nanos) {
        let last = self.last_read.get();
        let first = self.first_read.replace(has_more.then_some(last)).unwrap_or(last);
        let mut trace = Trace::new(shard.id, self.connection, first.received);
        trace.bytes = bytes as u32;
        trace.is_lower_bound = has_more && first.at.get() > first.received.get() + STALL_MIN;
        trace.end(Stage::Socket, first.at);
        trace.end(Stage::Receive, last.at);
        trace.end(Stage::Queue, now);
        self.traces.borrow_mut().push_back(trace);
    }

    /// Records the header of the request that the reader handles.
    #[inline]
    pub(crate) fn identify(&self, api: ApiId, correlation_id: i32, client_id: Option<&str>) {
        self.update(Position::Newest, |it| (it.api, it.correlation_id) = (api, correlation_id));
        if self.client_id.get().is_none()
            && let Some(id) = client_id
        {
            self.client_id.get_or_init(|| id[..id.floor_char_boundary(CLIENT_ID_BYTES_MAX)].into());
        }
    }

    #[inline]
    pub(crate) fn update(&self, position: Position, change: impl FnOnce(&mut Trace)) {
        let mut traces = self.traces.borrow_mut();
        let trace = match position {
            Position::Newest => traces.back_mut(),
            Position::Pending(index) => traces.get_mut(index),
        };
        debug_assert!(trace.is_some(), "every request has a trace until its response is sent");
        trace.map(change);
    }

    /// Runs `poll`, which polls a request, and adds what that notes to the request's trace.
    #[inline]
    pub(crate) fn poll<T>(
        &self,
        shard: &ShardCore,
        position: Position,
        poll: impl FnOnce() -> T,
    ) -> T {
        shard.latency.begin_poll();
        let output = poll();
        if shard.latency.end_poll() {
            self.update(position, |trace| shard.latency.take_notes(trace, |it| self.add_wait(it)));
        }
        output
    }

    /// Ends the handling of a request whose response is complete, unless its stages say more.
    #[inline]
    pub(crate) fn on_complete(&self, shard: &ShardCore, position: Position) {
        self.update(position, |trace| {
            if trace.ends[Stage::Read as usize] == Nanos::ZERO && trace.write.group == 0 {
                let stage = if trace.api.is_long_poll() { Stage::Poll } else { Stage::Handle };
                trace.end(stage, shard.world.now());
            }
        });
    }

    /// Records that the reader had to wait for the request that it has just handled.
    pub(super) fn on_reader_blocked(&self, now: Nanos) {
        self.update(Position::Newest, |trace| {
            let span = Span::new(trace.end_of(Stage::Admission), now);
            self.add_wait(ConnectionWait {
                span,
                reason: WaitReason::EarlierRequest(trace.correlation_id),
            });
        });
    }

    /// Records a time in which the reader did not read.
    pub(super) fn add_wait(&self, wait: ConnectionWait) {
        if wait.span.nanos() < WAIT_MIN {
            return;
        }
        let SlowState { waits, shared_waits, .. } = &mut *self.slow.borrow_mut();
        *shared_waits = None;
        // A reader that is throttled or blocked waits again after each request.
        let continues = |earlier: &&mut ConnectionWait| {
            earlier.reason == wait.reason
                && Span::new(earlier.span.end, wait.span.start).nanos() <= wait.span.nanos() / 8
        };
        if let Some(earlier) = waits.iter_mut().find(continues) {
            earlier.span.end = wait.span.end;
            return;
        }
        if waits.len() == CONNECTION_WAITS_MAX {
            // Keep long waits, which requests that are still in the socket may have suffered.
            let weight = |it: &ConnectionWait| {
                it.span.nanos() as f64 / (1 + Span::new(it.span.end, wait.span.end).nanos()) as f64
            };
            let least =
                (0..waits.len()).min_by(|a, b| weight(&waits[*a]).total_cmp(&weight(&waits[*b])));
            waits.remove(least.unwrap_or(0));
        }
        waits.push(wait);
    }

    /// Removes the trace of the request that the reader has handled, which has no response.
    pub(super) fn take_newest(&self) -> Option<Trace> {
        self.traces.borrow_mut().pop_back()
    }

    /// Completes the traces of the `count` oldest responses, which were sent together, and passes
    /// each to `completed`.
    #[inline]
    pub(super) fn on_sent(
        &self,
        shard: &ShardCore,
        count: usize,
        send: Span,
        sent_bytes: usize,
        mut completed: impl FnMut(&Trace),
    ) {
        let mut traces = self.traces.borrow_mut();
        let mut previous = self.last_sent.get();
        for _ in 0..count {
            let Some(trace) = traces.front_mut() else { break };
            trace.end(Stage::ResponseQueue, send.start);
            trace.end(Stage::Send, send.end);
            completed(trace);
            if let Some((id, usual)) = shard.latency.record(trace) {
                self.examine(shard, trace, (id, usual), previous, sent_bytes);
                previous.1 = previous.1.max(trace.end_of(Stage::Read));
            }
            previous.0 = trace.correlation_id;
            traces.pop_front();
        }
        self.last_sent.set((previous.0, send.end));
    }

    /// Completes the trace of a request that has no response.
    pub(super) fn finish(&self, shard: &ShardCore, trace: &Trace) {
        if let Some(recorded) = shard.latency.record(trace) {
            self.examine(shard, trace, recorded, self.last_sent.get(), 0);
        }
    }

    /// Keeps what the analysis needs from a request that was not fast. `usual` marks a slow one.
    #[cold]
    fn examine(
        &self,
        shard: &ShardCore,
        trace: &Trace,
        (id, usual): (u64, Option<u64>),
        previous: (i32, Nanos),
        sent_bytes: usize,
    ) {
        let client_id = || self.client_id.get().cloned().unwrap_or_default();
        let span = trace.stage(Stage::Append);
        // Long appends are blamed for shard stalls, so skip one that waited for validation.
        let is_long = span.nanos() >= STALL_MIN && !trace.write.waited_for_validation;
        if is_long && trace.api == ApiId::PRODUCE {
            let partition = trace.write.batch.map(|(partition, _)| partition);
            let append =
                LongAppend { shard: trace.write.shard, span, client_id: client_id(), partition };
            shard.latency.add_long_append(append);
        }
        let Some(usual) = usual else { return };
        let state = &mut *self.slow.borrow_mut();
        let mut path = PathStats::default();
        if [Stage::Receive, Stage::Send].iter().any(|it| trace.stage(*it).nanos() >= STALL_MIN) {
            // Responses that were sent together share one measurement.
            if state.path.0 != trace.span().end {
                let now = self.probe.path_stats();
                let before = state.path.1;
                // A client that does not read drops segments, too, when its buffer is full.
                let limited_us = now.window_limited_us.wrapping_sub(before.window_limited_us);
                let is_unread = u64::from(limited_us) * 1000
                    > trace.stage(Stage::Send).nanos().max(STALL_MIN) / 2;
                let losses = if is_unread { 0 } else { now.losses.wrapping_sub(before.losses) };
                state.path = (trace.span().end, now, losses);
            }
            path = PathStats { losses: state.path.2, ..state.path.1 };
        }
        let sent_bytes = u32::try_from(sent_bytes).unwrap_or(u32::MAX);
        let request = ObservedRequest { trace: *trace, path, sent_bytes };
        let blocker = state.blocker.clone().filter(|it| it.trace.span().overlaps(trace.span()));
        let waits = Rc::clone(state.shared_waits.get_or_insert_with(|| state.waits[..].into()));
        // A request that has mostly waited behind the blocker does not replace it.
        let service = |it: &Trace| {
            Span::new(it.end_of(Stage::Queue), it.end_of(Stage::Read)).nanos()
                + it.stage(Stage::Send).nanos()
        };
        if service(trace) >= trace.span().nanos() / 2
            || blocker.as_ref().is_none_or(|it| service(trace) > service(&it.trace))
        {
            state.blocker = Some(Rc::new(request.clone()));
        }
        let client_id = client_id();
        shard.latency.add_slow(SlowRequest {
            request,
            id,
            client_id,
            usual,
            waits,
            previous,
            blocker,
        });
    }
}
