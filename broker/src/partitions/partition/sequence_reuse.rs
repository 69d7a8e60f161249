//! Protects a transaction whose producer reuses the sequence numbers of an aborted one.
//!
//! With transaction version 1, the producer epoch survives an abort. librdkafka then gives the
//! sequence numbers of its unacknowledged batches to new records. The log rejects those if it has
//! the old batches ([`AppendError::SequenceReused`]). This module covers the two cases that the log
//! cannot see: the new batch never reaches it, or the old batch arrives late.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use protocol::batch::CheckedBatch;
use protocol::crc::crc32c;
use protocol::{ErrorCode, ProducerEpoch};
use runtime::Nanos;
use storage::{AppendError, TransactionEnd, sequence_precedes};

use super::{Partition, ProduceError, append_error};
use crate::shard::Shard;
use crate::shard::metrics::Count;

/// Maximum number of producers whose abort is remembered. The oldest abort is dropped first.
const PRODUCERS_MAX: usize = 1_000;
/// No request is expected later than this: Linux retransmits for about 15 minutes (`tcp_retries2`).
const DELAY_MAX: Duration = Duration::from_mins(20);

/// A leader's state for these checks. It is not replicated.
#[derive(Debug, Default)]
pub(super) struct SequenceReuse {
    /// The log end offset when this leader epoch began, or when the table of rejections was last
    /// found to have overflowed. A producer whose last batch is below it may have received a
    /// retriable error that is not in the table.
    pub(super) recorded_from: Cell<i64>,
    /// Earlier aborts may be missing from `aborts`: they precede this leadership, or were dropped.
    pub(super) recorded_since: Cell<Nanos>,
    /// Each producer's last abort in transaction version 1.
    aborts: RefCell<BTreeMap<i64, Abort>>,
}

#[derive(Debug)]
struct Abort {
    at: Nanos,
    /// `None` once another marker has followed.
    epoch: Option<ProducerEpoch>,
    /// The base sequence of the batch that opened the next transaction in `epoch`, and the CRC of
    /// its records. The header is left out, because KafkaJS renews its timestamps in a retry.
    next_batch: Option<(i32, u32)>,
}

impl SequenceReuse {
    pub(super) fn on_marker(&self, now: Nanos, end: &TransactionEnd) {
        let mut aborts = self.aborts.borrow_mut();
        if end.committed || end.bumps_epoch {
            // A batch of the aborted transaction may still wait in the broker.
            if let Some(abort) = aborts.get_mut(&end.producer.get()) {
                (abort.epoch, abort.next_batch) = (None, None);
            }
            return;
        }
        aborts.remove(&end.producer.get());
        aborts.retain(|_, it| now.since(it.at) < DELAY_MAX || it.next_batch.is_some());
        if aborts.len() >= PRODUCERS_MAX
            && let Some((at, oldest)) = aborts.iter().map(|(id, it)| (it.at, *id)).min()
        {
            aborts.remove(&oldest);
            self.recorded_since.update(|since| since.max(at));
        }
        aborts.insert(
            end.producer.get(),
            Abort { at: now, epoch: Some(end.epoch), next_batch: None },
        );
    }

    /// Whether the producer may have aborted a transaction after `arrived`. A batch that has waited
    /// in the broker since then belongs to the aborted transaction, and must not join the next one.
    pub(super) fn may_have_aborted_since(&self, producer: i64, arrived: Nanos) -> bool {
        arrived < self.recorded_since.get()
            || self.aborts.borrow().get(&producer).is_some_and(|abort| abort.at > arrived)
    }
}

impl Partition {
    /// Checks a batch that would open a transaction. A batch with reused sequence numbers may have
    /// got a retriable error just before it. librdkafka would take this batch's success as the
    /// acknowledgement of that one, so it must retry both. `was_delayed` is set once that has been
    /// demanded in this transaction.
    pub(super) fn check_first_batch(
        &self,
        now: Nanos,
        batch: &CheckedBatch<'_>,
        was_delayed: &mut bool,
    ) -> Result<(), ProduceError> {
        let Some(producer) = batch.producer() else { return Ok(()) };
        let Some(sequence) = producer.base_sequence else { return Ok(()) };
        let (state, id) = (&self.verifications.sequence_reuse, producer.id.get());
        if self.rejections.has_overflowed.take() {
            state.recorded_from.set(self.log.log_end_offset().get());
        }
        if let Some(base) = self.log.preceding_aborted_batch(producer.id, producer.epoch, sequence)
            && let is_complete = (*was_delayed || base >= state.recorded_from.get())
            && self.rejections.take_earlier_rejection(id, sequence, is_complete)
        {
            *was_delayed = true;
            return Err(self.demand_retry(now, id, sequence));
        }
        if let Some(abort) = state.aborts.borrow_mut().get_mut(&id) {
            abort.next_batch = (abort.epoch == Some(producer.epoch))
                .then(|| (sequence, crc32c(batch.record_bytes())));
        }
        Ok(())
    }

    /// Checks a batch of an open transaction. If a delayed batch of the aborted transaction opened
    /// it, the log would take the producer's real first batch for a retry. Contents are compared
    /// only after an abort, because sarama can change the records' timestamp deltas in a retry.
    pub(super) fn check_later_batch(
        &self,
        shard: &Shard,
        batch: &CheckedBatch<'_>,
    ) -> Result<(), ProduceError> {
        let (id, sequence) = (batch.header().producer_id(), batch.header().base_sequence());
        let aborts = self.verifications.sequence_reuse.aborts.borrow();
        let Some((first, crc)) = aborts.get(&id).and_then(|it| it.next_batch) else {
            return Ok(());
        };
        if sequence_precedes(sequence, first)
            || sequence == first && crc != crc32c(batch.record_bytes())
        {
            return Err(self.reject_reused_sequence(shard, batch));
        }
        if self.rejections.take_earlier_rejection(id, sequence, true) {
            return Err(self.demand_retry(shard.world.now(), id, sequence));
        }
        Ok(())
    }

    fn demand_retry(&self, now: Nanos, producer: i64, sequence: i32) -> ProduceError {
        let code = ErrorCode::NotEnoughReplicas;
        tracing::debug!(partition = %self.id, producer, sequence, "an earlier batch must be retried");
        self.record_rejection(now, code, Some((producer, sequence)));
        ProduceError::new(code, "retry the transaction's earliest batch first")
    }

    /// Logs and counts the rejection, and returns the error that makes the producer abort.
    #[cold]
    pub(super) fn reject_reused_sequence(
        &self,
        shard: &Shard,
        batch: &CheckedBatch<'_>,
    ) -> ProduceError {
        let (producer, error) = (batch.header().producer_id(), AppendError::SequenceReused);
        shard.metrics.add(Count::ReusedSequences, 1);
        tracing::warn!(partition = %self.id, producer, %error, "batch rejected");
        append_error(&error)
    }
}
