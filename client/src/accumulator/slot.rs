//! One partition's open, queued and in-flight batches, kept in the order in which records were
//! accepted.

mod outcome;

use std::collections::VecDeque;

use super::{AcceptedRecord, Action, BatchId, Nanos, ProducerIdAndEpoch, Shared, SlotId};
use crate::batch::{EncodedBatch, OpenBatch};
use crate::record::Record;

/// The inputs of one [`Slot::drain`] call.
#[derive(Debug, Clone, Copy)]
pub(super) struct DrainContext {
    pub(super) now: Nanos,
    pub(super) closing: bool,
}

/// The batches of one partition.
///
/// Unless `recovering` is set, the in-flight batches are a prefix of the queue.
#[derive(Debug)]
pub(super) struct Slot<C> {
    pub(super) id: SlotId,
    /// Whether the slot is in the accumulator's `ready` queue.
    pub(super) is_ready: bool,
    /// The slot's wake-up time in the accumulator's `timers`.
    pub(super) wake: Option<Nanos>,
    open: Option<Open<C>>,
    queue: VecDeque<Batch<C>>,
    in_flight: usize,
    /// Set after a failure: nothing is sent until all in-flight batches have a result and the
    /// backoff has elapsed.
    recovering: Option<Recovery>,
    /// Number of consecutive failures.
    attempts: u32,
    /// The producer id and epoch that the assigned sequence numbers belong to.
    identity: Option<ProducerIdAndEpoch>,
    next_sequence: i32,
    /// Whether a batch with a sequence number has failed permanently.
    has_sequence_gap: bool,
    flush: bool,
}

/// A retry backoff. Batches that fail together count as one failure and share one backoff.
#[derive(Debug, Clone, Copy)]
struct Recovery {
    not_before: Nanos,
    has_backoff: bool,
}

/// The batch that records are being appended to.
#[derive(Debug)]
struct Open<C> {
    draft: OpenBatch,
    id: BatchId,
    completion: C,
    since: Nanos,
    charged_bytes: usize,
}

/// A closed batch, queued or in flight.
#[derive(Debug)]
struct Batch<C> {
    id: BatchId,
    /// The id of the original batch; differs from `id` only after a split.
    origin: BatchId,
    built: EncodedBatch,
    completion: C,
    /// Index of this batch's first record in `completion`; nonzero only after a split.
    first: u32,
    since: Nanos,
    charged_bytes: usize,
    in_flight: bool,
    sequence: Option<i32>,
    /// Number of later batches delivered before this one. They count as in flight, because the
    /// broker cannot detect a duplicate once `in_flight_max` newer batches follow it.
    overtaken_by: usize,
    /// Whether this was the oldest incomplete batch when it was last sent. Recorded at send time,
    /// because responses from two brokers can be reordered after a leader change.
    was_first: bool,
    /// Whether an earlier attempt may have written the batch.
    is_uncertain: bool,
    last_error: Option<(protocol::error_code::ErrorCode, Option<String>)>,
}

impl<C: Clone + Default> Slot<C> {
    pub(super) fn new(id: SlotId) -> Self {
        Self {
            id,
            is_ready: false,
            wake: None,
            open: None,
            queue: VecDeque::new(),
            in_flight: 0,
            recovering: None,
            attempts: 0,
            identity: None,
            next_sequence: 0,
            has_sequence_gap: false,
            flush: false,
        }
    }

    /// Appends a record. The returned flag is whether the slot needs to be polled.
    pub(super) fn append(
        &mut self,
        now: Nanos,
        record: &Record<'_>,
        record_bytes: usize,
        timestamp_ms: i64,
        shared: &mut Shared,
    ) -> (AcceptedRecord<C>, bool) {
        let limits = &shared.policy.draft;
        let is_full =
            self.open.as_ref().is_some_and(|open| !open.draft.has_capacity(record_bytes, limits));
        if is_full {
            self.close_open(shared);
        }
        let opened = self.open.is_none();
        let open = self.open.get_or_insert_with(|| {
            let id = shared.new_batch();
            shared.begin(id);
            let draft = OpenBatch::new(&shared.policy.draft);
            Open { draft, id, completion: C::default(), since: now, charged_bytes: 0 }
        });
        let index = open.draft.count();
        open.draft.push(record, timestamp_ms);
        shared.used_bytes += record_bytes;
        open.charged_bytes += record_bytes;
        let accepted = AcceptedRecord { completion: open.completion.clone(), index };
        (accepted, is_full || opened)
    }

    /// Expires and sends the batches that are due. Returns when the slot must next be polled.
    pub(super) fn drain(
        &mut self,
        context: DrainContext,
        shared: &mut Shared,
        actions: &mut Vec<Action<C>>,
    ) -> Option<Nanos> {
        self.expire(context.now, shared, actions);
        if shared.is_aborting {
            self.drop_waiting(shared, actions);
            return None;
        }
        if self.has_sequence_gap && self.in_flight == 0 {
            self.reset_sequences(shared, actions);
        }
        if let Some(Recovery { not_before, .. }) = self.recovering {
            if self.in_flight > 0 {
                return self.next_expiry(shared);
            }
            if context.now < not_before {
                return earliest(Some(not_before), self.next_expiry(shared));
            }
            self.recovering = None;
        }
        let mut linger_ends = None;
        while self.has_window(shared) {
            if self.in_flight == self.queue.len() {
                linger_ends = self.close_if_due(context, shared);
            }
            if self.in_flight == self.queue.len() || !self.send_next(shared, actions) {
                break;
            }
        }
        earliest(linger_ends, self.next_expiry(shared))
    }

    /// Whether one more batch may be sent.
    fn has_window(&self, shared: &Shared) -> bool {
        let Some(first) = self.queue.front().filter(|_| self.in_flight > 0) else { return true };
        // A piece of a split batch may still be too large. A broker that does not know the producer
        // would then accept a later batch first.
        first.id == first.origin
            && self.in_flight + first.overtaken_by < shared.policy.in_flight_max
    }

    /// Resets the sequence and retry state for a new producer id or epoch.
    pub(super) fn begin(&mut self) {
        (self.identity, self.next_sequence, self.has_sequence_gap) = (None, 0, false);
        (self.recovering, self.attempts) = (None, 0);
    }

    /// Marks the open batch as ready to send. Returns whether there is one.
    pub(super) fn flush(&mut self) -> bool {
        self.flush = self.open.is_some();
        self.flush
    }

    fn close_if_due(&mut self, context: DrainContext, shared: &mut Shared) -> Option<Nanos> {
        let open = self.open.as_ref()?;
        let due = open.since.saturating_add(shared.policy.linger);
        if self.flush || context.closing || context.now >= due {
            self.close_open(shared);
            return None;
        }
        Some(due)
    }

    fn close_open(&mut self, shared: &mut Shared) {
        let Some(open) = self.open.take() else { return };
        self.flush = false;
        let built = open.draft.close();
        // Compression may have made it smaller; headers may have made it larger.
        let charged_bytes = built.len();
        shared.used_bytes = shared.used_bytes - open.charged_bytes + charged_bytes;
        self.queue.push_back(Batch {
            id: open.id,
            origin: open.id,
            built,
            completion: open.completion,
            first: 0,
            since: open.since,
            charged_bytes,
            in_flight: false,
            sequence: None,
            overtaken_by: 0,
            was_first: false,
            is_uncertain: false,
            last_error: None,
        });
    }

    /// Sends the first queued batch. Returns `false` if it must wait for a producer id.
    fn send_next(&mut self, shared: &Shared, actions: &mut Vec<Action<C>>) -> bool {
        let batch = &mut self.queue[self.in_flight];
        debug_assert!(!batch.in_flight, "the batches in flight are the first of the queue");
        if shared.policy.idempotent && batch.sequence.is_none() {
            let Some(identity) = self.identity.or(shared.identity) else { return false };
            self.identity = Some(identity);
            batch.built.stamp(identity, self.next_sequence);
            batch.sequence = Some(self.next_sequence);
            self.next_sequence = sequence_after(self.next_sequence, batch.built.count());
        }
        batch.in_flight = true;
        batch.was_first = self.in_flight == 0;
        self.in_flight += 1;
        actions.push(Action::Send { slot: self.id, batch: batch.id, bytes: batch.built.bytes() });
        true
    }

    fn next_expiry(&self, shared: &Shared) -> Option<Nanos> {
        let waiting = self.queue.iter().find(|batch| !batch.in_flight).map(|batch| batch.since);
        let since = waiting.or(self.open.as_ref().map(|open| open.since))?;
        Some(since.saturating_add(shared.policy.delivery_timeout))
    }
}

/// Sequence numbers wrap from `i32::MAX` to 0, as in Kafka.
pub(super) fn sequence_after(sequence: i32, count: u32) -> i32 {
    let next = (i64::from(sequence) + i64::from(count)) & i64::from(i32::MAX);
    i32::try_from(next).expect("masked to 31 bits")
}

fn earliest(a: Option<Nanos>, b: Option<Nanos>) -> Option<Nanos> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}
