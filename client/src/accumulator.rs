//! The producer's record accumulator: per-partition batches, their ordering, retries and memory
//! limit.
//!
//! This is a pure state machine. [`Accumulator::append`], [`Accumulator::poll`] and
//! [`Accumulator::on_response`] take the current time and emit [`Action`]s: batches to send and
//! records to complete. It reads no clock and does no I/O, so the ordering rules can be tested
//! without a network.
//!
//! The rules:
//! - Records of one partition are sent in the order in which they were accepted. After a failure,
//!   the partition sends nothing until all its in-flight batches have a result; then they are
//!   retried in order.
//! - An idempotent batch gets its sequence number when it is first sent and keeps it for every
//!   retry, so the broker can detect duplicates.
//! - If a batch with a sequence number fails permanently, it leaves a *sequence gap* and the broker
//!   would reject later batches. Once nothing is in flight, later batches that were certainly not
//!   written get new sequence numbers under the next producer epoch. Batches that may have been
//!   written fail as uncertain and are never resent, so nothing is written twice.
//! - A transaction is all or nothing: once one of its batches fails or an abort is requested, no
//!   more of its batches are sent, and the next transaction uses a new epoch.
//! - Memory is charged when a record is accepted and released when its batch completes. `append`
//!   fails at the limit.

mod response;
mod slot;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use protocol::epoch::ProducerEpoch;
use protocol::ids::ProducerId;

pub(crate) use self::response::{BatchResponse, Delivered};
use self::slot::{DrainContext, Slot};
use crate::batch::{BatchConfig, OpenBatch};
use crate::error::SendError;
use crate::record::Record;

/// A point on the caller's monotonic clock, in nanoseconds.
pub(crate) type Nanos = u64;

/// Identifies one partition's state in the accumulator; returned by [`Accumulator::slot`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SlotId(u32);

impl SlotId {
    /// Returns the id as an index, for tables kept alongside the accumulator.
    pub(crate) fn index(self) -> usize {
        self.0 as usize
    }
}

/// Identifies a batch. Later batches have larger ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BatchId(u64);

/// The producer id and epoch of an idempotent producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProducerIdAndEpoch {
    pub(crate) id: ProducerId,
    pub(crate) epoch: ProducerEpoch,
}

/// The accumulator's settings. Times are in nanoseconds.
#[derive(Debug, Clone)]
pub(crate) struct AccumulatorConfig {
    /// Size limits and compression of batches.
    pub(crate) draft: BatchConfig,
    /// Maximum total size of records that are accepted but not yet completed.
    pub(crate) memory_bytes: usize,
    /// How long a partial batch waits for more records.
    pub(crate) linger: Nanos,
    /// Maximum in-flight batches per partition. At most 5 for an idempotent producer, because the
    /// broker retains only the last 5 for deduplication.
    pub(crate) in_flight_max: usize,
    /// How long after acceptance an undelivered record fails.
    pub(crate) delivery_timeout: Nanos,
    /// Initial retry backoff; doubles up to `backoff_max`.
    pub(crate) backoff: Nanos,
    pub(crate) backoff_max: Nanos,
    /// Whether batches carry sequence numbers.
    pub(crate) idempotent: bool,
    /// Seed for the backoff jitter.
    pub(crate) seed: u64,
}

/// Work that the accumulator's caller must perform.
#[derive(Debug)]
pub(crate) enum Action<C> {
    /// Send `batch` to the leader of `slot`'s partition, after all earlier `Send` actions.
    Send { slot: SlotId, batch: BatchId, bytes: Bytes },
    /// Complete the records `first..first + count` of the batch that `completion` belongs to.
    Done { completion: C, first: u32, count: u32, outcome: Result<Delivered, SendError> },
    /// Refresh the metadata of `slot`'s partition before the retry, because its leader may have
    /// changed.
    Refresh { slot: SlotId },
}

/// Why a record was not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AppendError {
    /// The memory limit is reached; memory is released as batches complete.
    Full,
    /// The record alone exceeds the maximum record size.
    TooLarge { bytes: usize, bytes_max: usize },
}

/// Identifies an accepted record's result.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AcceptedRecord<C> {
    /// Shared by all records of the batch.
    pub(crate) completion: C,
    /// The record's index within the batch.
    pub(crate) index: u32,
}

/// Batches records per partition; see the module documentation. `C` is the caller's per-batch
/// handle for reporting results.
#[derive(Debug)]
pub(crate) struct Accumulator<C> {
    shared: Shared,
    slots: Vec<Slot<C>>,
    /// Slots that may have work to do, without duplicates.
    ready: VecDeque<SlotId>,
    /// Wake-up times of slots, mirrored in `Slot::wake`.
    timers: BTreeSet<(Nanos, SlotId)>,
    closing: bool,
}

/// State shared by all slots.
#[derive(Debug)]
struct Shared {
    policy: AccumulatorConfig,
    identity: Option<ProducerIdAndEpoch>,
    used_bytes: usize,
    next_batch: u64,
    /// Incomplete batches by their original id, with the number of incomplete pieces after splits.
    incomplete: BTreeMap<BatchId, u32>,
    jitter: u64,
    /// Whether the open transaction must be aborted, so that none of its remaining batches are
    /// sent.
    is_aborting: bool,
}

impl<C: Clone + Default> Accumulator<C> {
    pub(crate) fn new(policy: AccumulatorConfig) -> Self {
        let jitter = policy.seed | 1;
        let shared = Shared {
            policy,
            identity: None,
            used_bytes: 0,
            next_batch: 0,
            incomplete: BTreeMap::new(),
            jitter,
            is_aborting: false,
        };
        let (ready, timers) = (VecDeque::new(), BTreeSet::new());
        Self { shared, slots: Vec::new(), ready, timers, closing: false }
    }

    /// Adds a slot for another partition.
    pub(crate) fn slot(&mut self) -> SlotId {
        let id = SlotId(u32::try_from(self.slots.len()).expect("partitions are counted in an i32"));
        self.slots.push(Slot::new(id));
        id
    }

    /// Appends a record to the slot's open batch, which is sent when it is full or its linger time
    /// ends.
    pub(crate) fn append(
        &mut self,
        now: Nanos,
        slot_id: SlotId,
        record: &Record<'_>,
        timestamp_ms: i64,
    ) -> Result<AcceptedRecord<C>, AppendError> {
        let shared = &mut self.shared;
        let record_bytes = OpenBatch::record_bytes_max(record);
        let bytes_max = shared.policy.draft.record_bytes_max;
        if record_bytes > bytes_max {
            return Err(AppendError::TooLarge { bytes: record_bytes, bytes_max });
        }
        // Always accept a record when the buffer is empty, so that one larger than the limit does
        // not block forever.
        let is_first = shared.used_bytes == 0;
        if shared.used_bytes + record_bytes > shared.policy.memory_bytes && !is_first {
            return Err(AppendError::Full);
        }
        let slot = &mut self.slots[slot_id.index()];
        let (accepted, needs_poll) = slot.append(now, record, record_bytes, timestamp_ms, shared);
        if needs_poll {
            self.mark_ready(slot_id);
        }
        Ok(accepted)
    }

    /// Emits the actions that are due at `now`. Call it after every change and at
    /// [`Self::wake_at`].
    pub(crate) fn poll(&mut self, now: Nanos, actions: &mut Vec<Action<C>>) {
        while let Some(&(at, slot)) = self.timers.first() {
            if at > now {
                break;
            }
            self.mark_ready(slot);
        }
        while let Some(slot_id) = self.ready.pop_front() {
            let slot = &mut self.slots[slot_id.index()];
            slot.is_ready = false;
            let wake =
                slot.drain(DrainContext { now, closing: self.closing }, &mut self.shared, actions);
            let before = std::mem::replace(&mut slot.wake, wake);
            if before != wake {
                if let Some(at) = before {
                    self.timers.remove(&(at, slot_id));
                }
                if let Some(at) = wake {
                    self.timers.insert((at, slot_id));
                }
            }
        }
    }

    /// Handles the result of a batch that was emitted in an [`Action::Send`].
    pub(crate) fn on_response(
        &mut self,
        now: Nanos,
        slot: SlotId,
        (batch, response): (BatchId, BatchResponse),
        actions: &mut Vec<Action<C>>,
    ) {
        self.slots[slot.index()].on_response(now, batch, response, &mut self.shared, actions);
        self.mark_ready(slot);
    }

    /// Makes every open batch ready to send without waiting for its linger time.
    pub(crate) fn flush(&mut self) {
        for index in 0..self.slots.len() {
            if self.slots[index].flush() {
                self.mark_ready(self.slots[index].id);
            }
        }
    }

    /// Flushes the open batches and disables lingering from now on.
    pub(crate) fn close(&mut self) {
        self.closing = true;
        self.flush();
    }

    /// Fails all batches with `reason`, or as uncertain if they may have been written. Later
    /// responses to in-flight batches are ignored.
    pub(crate) fn fail_all(&mut self, reason: &SendError, actions: &mut Vec<Action<C>>) {
        for slot in &mut self.slots {
            slot.fail_all(reason, &mut self.shared, actions);
        }
    }

    /// Fails all batches that are not in flight, and in-flight batches that turn out not to be
    /// delivered.
    pub(crate) fn abort_pending(&mut self) {
        self.shared.is_aborting = true;
        for index in 0..self.slots.len() {
            self.mark_ready(self.slots[index].id);
        }
    }

    /// Starts a transaction; all earlier batches must be complete. Sequence numbers restart at 0 if
    /// `identity` changed.
    pub(crate) fn begin(&mut self, identity: ProducerIdAndEpoch) {
        debug_assert!(self.oldest().is_none(), "transactions of a producer follow one another");
        if self.shared.identity != Some(identity) {
            self.slots.iter_mut().for_each(Slot::begin);
        }
        self.shared.identity = Some(identity);
        self.shared.is_aborting = false;
    }

    /// Whether a producer id is needed before anything can be sent.
    pub(crate) fn needs_identity(&self) -> bool {
        self.shared.policy.idempotent && self.shared.identity.is_none()
    }

    /// Sets the producer id and epoch; see [`Self::needs_identity`].
    pub(crate) fn set_identity(&mut self, identity: ProducerIdAndEpoch) {
        self.shared.identity = Some(identity);
        for index in 0..self.slots.len() {
            self.mark_ready(self.slots[index].id);
        }
    }

    /// Returns whether `poll` has work to do now.
    pub(crate) fn needs_poll(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns when `poll` must next be called if nothing else changes; 0 means immediately.
    pub(crate) fn wake_at(&self) -> Option<Nanos> {
        if self.ready.is_empty() { self.timers.first().map(|&(at, _)| at) } else { Some(0) }
    }

    /// Returns the oldest incomplete batch.
    pub(crate) fn oldest(&self) -> Option<BatchId> {
        self.shared.incomplete.keys().next().copied()
    }

    /// Returns the newest incomplete batch.
    pub(crate) fn newest(&self) -> Option<BatchId> {
        self.shared.incomplete.keys().next_back().copied()
    }

    /// Returns the size of all incomplete batches in bytes.
    pub(crate) fn used_bytes(&self) -> usize {
        self.shared.used_bytes
    }

    fn mark_ready(&mut self, slot_id: SlotId) {
        let slot = &mut self.slots[slot_id.index()];
        if let Some(at) = slot.wake.take() {
            self.timers.remove(&(at, slot_id));
        }
        if !slot.is_ready {
            slot.is_ready = true;
            self.ready.push_back(slot_id);
        }
    }
}

impl Shared {
    fn new_batch(&mut self) -> BatchId {
        let id = BatchId(self.next_batch);
        self.next_batch += 1;
        id
    }

    /// Counts one more incomplete piece of the batch `origin`.
    fn begin(&mut self, origin: BatchId) {
        *self.incomplete.entry(origin).or_insert(0) += 1;
    }

    /// Marks one piece of the batch `origin` as complete.
    fn end(&mut self, origin: BatchId) {
        if let Some(pieces) = self.incomplete.get_mut(&origin) {
            *pieces -= 1;
            if *pieces == 0 {
                self.incomplete.remove(&origin);
            }
        }
    }

    /// Returns the backoff after `attempts` failures: exponential, capped, with ±20% jitter.
    fn backoff(&mut self, attempts: u32) -> Nanos {
        // xorshift64 is enough: the jitter only has to keep producers from retrying in lockstep.
        self.jitter ^= self.jitter << 13;
        self.jitter ^= self.jitter >> 7;
        self.jitter ^= self.jitter << 17;
        let doubled = self.policy.backoff.saturating_mul(1 << attempts.saturating_sub(1).min(20));
        let backoff = doubled.min(self.policy.backoff_max);
        backoff - backoff / 5 + self.jitter % (backoff / 5 * 2 + 1)
    }

    /// Bumps the producer epoch after a sequence gap under `used`, unless another slot has already
    /// done so.
    fn bump_epoch(&mut self, used: ProducerIdAndEpoch) {
        if self.identity == Some(used) {
            self.identity =
                used.epoch.next().map(|epoch| ProducerIdAndEpoch { id: used.id, epoch });
        }
    }
}
