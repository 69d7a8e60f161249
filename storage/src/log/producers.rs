//! Producer state for idempotence (KIP-98, KIP-360). A duplicate batch gets the offsets of the
//! original; sequence gaps and fenced epochs are rejected. An unknown producer may start with any
//! sequence number.

pub(crate) mod codec;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use protocol::offset::Offset;
use protocol::{ProducerEpoch, ProducerId};

use crate::limits::{PRODUCER_BATCHES, PRODUCERS_COPIED_BYTES};
use crate::log::Log;

/// The state of an idempotent producer, as returned by DescribeProducers (KIP-664).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ActiveProducer {
    /// The producer id.
    pub id: i64,
    /// The producer epoch of the last batch.
    pub epoch: i16,
    /// The sequence number of the producer's last record, or -1.
    pub last_sequence: i32,
    /// The largest timestamp of the last batch, or the time of a later transaction marker, in
    /// milliseconds since the Unix epoch.
    pub last_timestamp: i64,
    /// The epoch of the transaction coordinator that wrote the producer's last marker, or -1.
    pub coordinator_epoch: i32,
    /// The first offset of the producer's open transaction, or -1.
    pub transaction_start_offset: i64,
}

/// Metadata of one of a producer's recent batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ProducedBatch {
    pub(crate) first_sequence: i32,
    pub(crate) last_sequence: i32,
    pub(crate) base: i64,
    pub(crate) last: i64,
    pub(crate) timestamp: i64,
}

impl ProducedBatch {
    /// A placeholder for a batch of which only the last sequence number is known. It never matches
    /// as a duplicate.
    const fn placeholder(last_sequence: i32) -> Self {
        Self { first_sequence: -1, last_sequence, base: -1, last: -1, timestamp: -1 }
    }
}

/// One producer's epoch and most recent batches, oldest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Producer {
    pub(crate) epoch: i16,
    /// The producer is known only from a batch without a sequence number, so any next sequence is
    /// accepted.
    pub(crate) accepts_any_sequence: bool,
    /// Time of the last append, in milliseconds since the Unix epoch.
    pub(crate) last_append_ms: i64,
    batches: [ProducedBatch; PRODUCER_BATCHES],
    count: u8,
}

impl Producer {
    pub(crate) fn new(epoch: i16, last_append_ms: i64) -> Self {
        let batches = [ProducedBatch::default(); PRODUCER_BATCHES];
        Self { epoch, accepts_any_sequence: false, last_append_ms, batches, count: 0 }
    }

    pub(crate) fn batches(&self) -> &[ProducedBatch] {
        &self.batches[..self.count as usize]
    }

    fn ends_below(&self, offset: i64) -> bool {
        self.batches().last().is_some_and(|it| (0..offset).contains(&it.base))
    }

    pub(crate) fn push(&mut self, batch: ProducedBatch) {
        if self.count as usize == PRODUCER_BATCHES {
            self.batches.copy_within(1.., 0);
            self.count -= 1;
        }
        self.batches[self.count as usize] = batch;
        self.count += 1;
        self.accepts_any_sequence = false;
    }
}

/// The producer fields of a batch header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProducerStamp {
    pub(crate) id: i64,
    pub(crate) epoch: i16,
    pub(crate) first_sequence: i32,
    pub(crate) last_sequence: i32,
}

/// The result of validating a batch's sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SequenceCheck {
    Append,
    Duplicate(ProducedBatch),
}

/// Why a producer's batch is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SequenceError {
    /// The producer has a newer epoch.
    Fenced { current: i16 },
    /// The sequence number does not follow the producer's last batch.
    OutOfOrder { expected: i32 },
}

/// The producers of one log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Producers(BTreeMap<i64, Producer>);

impl Producers {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the producer's last batch is known, and starts at or above `offset`.
    pub(crate) fn has_written_from(&self, id: i64, offset: i64) -> bool {
        self.0.get(&id).and_then(|it| it.batches().last()).is_some_and(|it| it.base >= offset)
    }

    pub(crate) fn contains(&self, id: i64) -> bool {
        self.0.contains_key(&id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (i64, &Producer)> {
        self.0.iter().map(|(id, producer)| (*id, producer))
    }

    /// The producer's latest epoch, if it is known.
    pub(crate) fn epoch(&self, id: i64) -> Option<i16> {
        self.0.get(&id).map(|producer| producer.epoch)
    }

    /// The last offset of each producer, sorted.
    pub(crate) fn last_offsets(&self) -> Vec<i64> {
        let mut last: Vec<i64> =
            self.0.values().filter_map(|it| it.batches().last()).map(|it| it.last).collect();
        last.sort_unstable();
        last
    }

    pub(crate) fn insert(&mut self, id: i64, producer: Producer) {
        self.0.insert(id, producer);
    }

    /// Validates a batch's epoch and sequence before it is appended. As in Apache Kafka, an unknown
    /// producer may use any sequence: its earlier batches may have been deleted or expired, and
    /// rejecting it would block it permanently.
    /// Batches below the offset `from` do not count.
    pub(crate) fn check_sequence(
        &self,
        stamp: &ProducerStamp,
        from: i64,
    ) -> Result<SequenceCheck, SequenceError> {
        let Some(producer) = self.0.get(&stamp.id) else { return Ok(SequenceCheck::Append) };
        if stamp.epoch < producer.epoch {
            return Err(SequenceError::Fenced { current: producer.epoch });
        }
        // A placeholder has no offset, so it may stand for a batch on either side of `from`.
        let may_restart = || from >= 0 && producer.batches().last().is_some_and(|it| it.base < 0);
        let expected = if stamp.epoch > producer.epoch || stamp.first_sequence == 0 && may_restart()
        {
            0
        } else if producer.accepts_any_sequence || producer.ends_below(from) {
            return Ok(SequenceCheck::Append);
        } else {
            let same = |batch: &&ProducedBatch| {
                batch.first_sequence == stamp.first_sequence
                    && batch.last_sequence == stamp.last_sequence
                    && batch.base >= from
            };
            if let Some(batch) = producer.batches().iter().find(same) {
                return Ok(SequenceCheck::Duplicate(*batch));
            }
            producer.batches().last().map_or(0, |last| next_sequence(last.last_sequence))
        };
        if stamp.first_sequence == expected {
            Ok(SequenceCheck::Append)
        } else {
            Err(SequenceError::OutOfOrder { expected })
        }
    }

    /// Records an appended batch. Returns whether the producer is new to this log.
    pub(crate) fn record_batch(
        &mut self,
        stamp: &ProducerStamp,
        batch: ProducedBatch,
        last_append_ms: i64,
    ) -> bool {
        let mut new = false;
        let producer = self.0.entry(stamp.id).or_insert_with(|| {
            new = true;
            Producer::new(stamp.epoch, last_append_ms)
        });
        if producer.epoch != stamp.epoch {
            *producer = Producer::new(stamp.epoch, last_append_ms);
        }
        producer.last_append_ms = producer.last_append_ms.max(last_append_ms);
        producer.push(batch);
        new
    }

    /// Records a batch that has no sequence number. Returns whether the producer is new to this
    /// log.
    pub(crate) fn record_unsequenced_batch(
        &mut self,
        id: i64,
        epoch: i16,
        last_append_ms: i64,
    ) -> bool {
        let Some(producer) = self.0.get_mut(&id) else {
            let producer =
                Producer { accepts_any_sequence: true, ..Producer::new(epoch, last_append_ms) };
            self.0.insert(id, producer);
            return true;
        };
        if producer.epoch != epoch {
            *producer = Producer::new(epoch, last_append_ms);
        }
        producer.last_append_ms = producer.last_append_ms.max(last_append_ms);
        false
    }

    /// Removes batches at and above `end`. If a producer loses all its batches, its next sequence
    /// is that of the oldest removed batch. This is correct because only in-flight batches are ever
    /// truncated, and a producer has no more of those than are kept here.
    pub(crate) fn truncate(&mut self, end: i64) {
        for producer in self.0.values_mut() {
            let left = producer.batches().iter().take_while(|it| it.base < end).count();
            if left == producer.batches().len() {
                continue;
            }
            let oldest = producer.batches()[0].first_sequence;
            producer.count = left as u8;
            if left == 0 && oldest > 0 {
                producer.push(ProducedBatch::placeholder(oldest - 1));
            }
        }
    }

    /// Removes producers whose last append was before `before_ms`, unless `is_retained` returns
    /// true for them. Returns the number removed.
    pub(crate) fn expire(&mut self, before_ms: i64, is_retained: impl Fn(i64) -> bool) -> usize {
        let before = self.0.len();
        self.0.retain(|id, producer| producer.last_append_ms >= before_ms || is_retained(*id));
        before - self.0.len()
    }

    /// Removes one producer.
    pub(crate) fn remove(&mut self, id: i64) {
        self.0.remove(&id);
    }

    /// The producer state from batches below `start`, which a replica that starts there cannot
    /// rebuild from the log. If it exceeds `bytes_max`, the most recently active producers are
    /// kept.
    pub(crate) fn before(&self, start: i64, bytes_max: usize) -> Self {
        let mut found: Vec<(i64, Producer)> = Vec::new();
        for (id, known) in self.iter() {
            let mut producer = Producer::new(known.epoch, known.last_append_ms);
            let below = known.batches().iter().take_while(|it| it.base < start);
            below.for_each(|batch| producer.push(*batch));
            if !producer.batches().is_empty() || known.batches().is_empty() {
                found.push((id, producer));
            }
        }
        found.sort_unstable_by_key(|(id, producer)| (Reverse(producer.last_append_ms), *id));
        let mut left = bytes_max;
        let fits = |(_, producer): &(i64, Producer)| {
            let remaining = left.checked_sub(codec::bytes_of(producer));
            left = remaining.unwrap_or(0);
            remaining.is_some()
        };
        Self(found.into_iter().take_while(fits).collect())
    }
}

impl Log {
    /// The state of all idempotent producers, ordered by id (DescribeProducers, KIP-664).
    pub fn producers(&self) -> Vec<ActiveProducer> {
        self.with_state(|state| {
            let known = |(id, producer): (i64, &Producer)| {
                let last = producer.batches().last();
                let coordinator_epoch = state.transactions.coordinator(id);
                let open = state.transactions.open(id);
                let ends_with_marker = coordinator_epoch >= 0 && open.is_none();
                ActiveProducer {
                    id,
                    epoch: producer.epoch,
                    last_sequence: last.map_or(-1, |batch| batch.last_sequence),
                    last_timestamp: last
                        .filter(|_| !ends_with_marker)
                        .map_or(producer.last_append_ms, |batch| batch.timestamp),
                    coordinator_epoch,
                    transaction_start_offset: open.map_or(-1, |open| open.first),
                }
            };
            state.producers.iter().map(known).collect()
        })
    }

    /// Whether the log can detect a sequence gap before the producer's next batch in `epoch`. It
    /// cannot if it has no state for the producer, or only a transaction marker of that epoch.
    pub fn detects_sequence_gap(&self, id: ProducerId, epoch: ProducerEpoch) -> bool {
        self.with_state(|state| {
            state.producers.0.get(&id.get()).is_some_and(|it| {
                let has_only_marker = it.accepts_any_sequence && it.epoch == epoch.get();
                !has_only_marker
                    && !it.ends_below(self.0.sequences_from.get().max(self.0.gaps_below.get()))
            })
        })
    }

    /// The base offset of the producer's last batch, or -1 if that offset is unknown. `None` unless
    /// the log requires `sequence` of the next batch in `epoch` because of that batch, and that
    /// batch was aborted or its outcome is no longer known.
    pub fn preceding_aborted_batch(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        sequence: i32,
    ) -> Option<i64> {
        self.with_state(|state| {
            let producer = state.producers.0.get(&id.get())?;
            let last = producer.batches().last()?;
            let counts =
                producer.epoch == epoch.get() && !producer.ends_below(self.0.sequences_from.get());
            let may_be_aborted = || {
                last.base < state.log_start.max(state.cleaned)
                    || state
                        .transactions
                        .aborted(last.base..last.base + 1)
                        .iter()
                        .any(|it| it.producer == id.get())
            };
            (counts && next_sequence(last.last_sequence) == sequence && may_be_aborted())
                .then_some(last.base)
        })
    }

    /// Makes appends ignore the sequence numbers of the batches below `offset`. Producer epochs and
    /// open transactions still count. The setting is not persisted.
    pub fn ignore_sequences_below(&self, offset: Offset) {
        self.0.sequences_from.set(offset.get());
    }

    /// Lets a producer whose last batch is below `offset` skip sequence numbers, because its next
    /// batches may be lost. Its retries are still detected. The setting is not persisted.
    pub fn allow_sequence_gaps_below(&self, offset: Offset) {
        self.0.gaps_below.set(offset.get());
    }

    pub(super) fn may_skip_sequences(&self, producer: i64) -> bool {
        self.with_state(|state| {
            state
                .producers
                .0
                .get(&producer)
                .is_some_and(|it| it.ends_below(self.0.gaps_below.get()))
        })
    }

    /// Encodes the producer state below `start` for a replica that starts at that offset, to be
    /// passed to [`Log::start_copy`]. Limited to 1 MiB of the most recently active producers. Empty
    /// if there are none.
    pub fn producers_before(&self, start: Offset) -> Vec<u8> {
        self.with_state(|state| {
            codec::encode_snapshot(&state.producers.before(start.get(), PRODUCERS_COPIED_BYTES))
        })
    }
}

/// Whether the sequence number `earlier` is 1 to 2^30 - 1 records before `later`. Sequence numbers
/// wrap from `i32::MAX` to 0, so this is serial number arithmetic (RFC 1982).
pub fn sequence_precedes(earlier: i32, later: i32) -> bool {
    (1..1 << 30).contains(&(later.wrapping_sub(earlier) & i32::MAX))
}

/// The sequence after `last`: it wraps from `i32::MAX` to 0.
const fn next_sequence(last: i32) -> i32 {
    protocol::batch::sequence_plus(last, 1)
}

#[cfg(test)]
mod tests;
