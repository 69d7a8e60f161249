//! Which transactions are open in a log, and which of those that have ended were aborted (KIP-98).
//!
//! ```text
//! offset   0   1   2   3   4   5   6   7
//!          a   a   b   A   b   c   B   c        a, b, c: records of producers; A, B: their markers
//!                                  ▲ c is open from 5 on: whoever reads committed records waits there
//! ```
//! A transaction is open from its first batch to its marker, and counts as open until the marker can not be cut off any
//! more. Readers are told which transactions were aborted, so that they pass over their records.

pub(crate) mod codec;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use protocol::batch::builder::{BatchBuilder, ControlMarker};
use protocol::batch::{BatchHeader, RawBatch};
use protocol::epoch::ProducerEpoch;
use protocol::ids::ProducerId;
use protocol::offset::Offset;

use crate::error::{AppendError, ReadError};
use crate::log::{AppendContext, Appended, Log, Origin, ReadLimit, ReadOutcome, offset};

/// Markers that may still be cut off: far more than can be on their way to other replicas. Only a start meets as many,
/// and of those it reads the oldest have long been settled.
const UNSETTLED_MAX: usize = 16 << 10;

/// How a transaction ends, for its marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransactionEnd {
    /// Whose it was.
    pub producer: ProducerId,
    /// The producer's epoch from here on: batches of older ones are refused.
    pub epoch: ProducerEpoch,
    /// Whether its records count.
    pub committed: bool,
    /// The epoch of the coordinator that says so.
    pub coordinator_epoch: i32,
    /// Each transaction of this producer has an epoch of its own, and the marker has the next one (KIP-890): a marker whose
    /// epoch is that of the open transaction is a late one of the transaction before.
    pub raises_epoch: bool,
}

/// A transaction whose records do not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AbortedTransaction {
    /// Its first record's offset.
    pub first: Offset,
    /// Its producer's id.
    pub producer: i64,
}

/// What a marker says, as far as the log remembers it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Marker {
    pub(crate) committed: bool,
    pub(crate) coordinator_epoch: i32,
}

impl Marker {
    /// Reads a batch's marker, if it has one.
    pub(crate) fn of(header: &BatchHeader, record_bytes: &[u8]) -> Option<Self> {
        if !header.attributes().has(protocol::batch::Attributes::CONTROL) {
            return None;
        }
        let (marker, coordinator_epoch) = ControlMarker::read(header, record_bytes)?;
        Some(Self { committed: marker == ControlMarker::Commit, coordinator_epoch })
    }
}

/// An open transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Open {
    pub(crate) epoch: i16,
    pub(crate) first: i64,
}

/// A transaction whose marker may still be cut off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ended {
    pub(crate) producer: i64,
    pub(crate) was: Open,
    /// The marker's offset.
    pub(crate) marker: i64,
}

/// A transaction that was aborted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Aborted {
    pub(crate) producer: i64,
    pub(crate) first: i64,
    /// The marker's offset.
    pub(crate) marker: i64,
    /// No transaction whose marker comes later began before this offset.
    pub(crate) stable: i64,
}

/// All aborted transactions: where each begins, by producer and marker.
#[derive(Debug, Default)]
pub(crate) struct AllAborted(BTreeMap<(i64, i64), i64>);

impl AllAborted {
    /// Whether what a producer wrote in a transaction at an offset was aborted.
    pub(crate) fn has(&self, producer: i64, at: i64) -> bool {
        // No other transaction of the producer lies between its records and their marker.
        let next = self.0.range((producer, at)..).next();
        next.is_some_and(|((whose, _), first)| *whose == producer && *first <= at)
    }
}

/// The transactions of one log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Transactions {
    /// By producer.
    open: BTreeMap<i64, Open>,
    /// The same, by where they begin.
    firsts: BTreeSet<(i64, i64)>,
    /// In the order of their markers.
    unsettled: VecDeque<Ended>,
    /// In the order of their markers.
    aborted: VecDeque<Aborted>,
    /// The epoch of the coordinator that wrote a producer's last marker.
    coordinators: BTreeMap<i64, i32>,
}

impl Transactions {
    /// Whether there is nothing to remember.
    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
            && self.unsettled.is_empty()
            && self.aborted.is_empty()
            && self.coordinators.is_empty()
    }

    /// A producer's open transaction.
    pub(crate) fn open(&self, producer: i64) -> Option<Open> {
        // Most logs never have one.
        if self.open.is_empty() { None } else { self.open.get(&producer).copied() }
    }

    /// The epoch of the coordinator that wrote a producer's last marker, or -1.
    pub(crate) fn coordinator(&self, producer: i64) -> i32 {
        self.coordinators.get(&producer).copied().unwrap_or(-1)
    }

    /// A batch of a transaction was appended.
    pub(crate) fn wrote(&mut self, producer: i64, epoch: i16, base: i64) {
        if !self.open.contains_key(&producer) {
            self.begin(producer, Open { epoch, first: base });
        }
    }

    fn begin(&mut self, producer: i64, open: Open) {
        self.open.insert(producer, open);
        self.firsts.insert((open.first, producer));
    }

    fn close(&mut self, producer: i64) -> Option<Open> {
        let open = self.open.remove(&producer)?;
        self.firsts.remove(&(open.first, producer));
        Some(open)
    }

    /// A marker was appended. `settled`: nothing below is ever cut off.
    pub(crate) fn end(&mut self, producer: i64, at: i64, marker: Marker, settled: i64) {
        while self.unsettled.len() >= UNSETTLED_MAX
            || self.unsettled.front().is_some_and(|it| it.marker < settled)
        {
            self.unsettled.pop_front();
        }
        let newest = self.coordinators.entry(producer).or_insert(-1);
        *newest = marker.coordinator_epoch.max(*newest);
        // Without records there is nothing to pass over.
        let Some(was) = self.close(producer) else { return };
        self.unsettled.push_back(Ended { producer, was, marker: at });
        if !marker.committed {
            let stable = self.firsts.first().map_or(at + 1, |(first, _)| *first);
            self.aborted.push_back(Aborted { producer, first: was.first, marker: at, stable });
        }
    }

    /// Where the first transaction begins that is not decided for good while everything below `settled` is.
    pub(crate) fn first_undecided(&self, settled: i64) -> Option<i64> {
        let unsettled = self.unsettled.iter().filter(|it| it.marker >= settled);
        let ended = unsettled.map(|it| it.was.first).min();
        let open = self.firsts.first().map(|(first, _)| *first);
        [open, ended].into_iter().flatten().min()
    }

    /// The aborted transactions with records among `range`, by where they begin.
    pub(crate) fn aborted(&self, range: Range<i64>) -> Vec<AbortedTransaction> {
        let from = self.aborted.partition_point(|it| it.marker < range.start);
        let mut found = Vec::new();
        for it in self.aborted.range(from..) {
            if it.first < range.end {
                found.push(AbortedTransaction { first: offset(it.first), producer: it.producer });
            }
            if it.stable >= range.end {
                break;
            }
        }
        found.sort_unstable();
        found
    }

    /// The same for who asks about every batch of the log.
    pub(crate) fn all_aborted(&self) -> AllAborted {
        let firsts = self.aborted.iter().map(|it| ((it.producer, it.marker), it.first));
        AllAborted(firsts.collect())
    }

    /// Everything from `end` on is void, and with it markers that stood there.
    pub(crate) fn truncate(&mut self, end: i64) {
        let late: Vec<i64> =
            self.open.iter().filter(|(_, it)| it.first >= end).map(|(id, _)| *id).collect();
        for producer in late {
            self.close(producer);
        }
        while let Some(ended) = self.unsettled.pop_back_if(|it| it.marker >= end) {
            if ended.was.first < end {
                self.close(ended.producer);
                self.begin(ended.producer, ended.was);
            }
        }
        while self.aborted.pop_back_if(|it| it.marker >= end).is_some() {}
    }

    /// No record of an aborted transaction is left below `to`: it was deleted, or compacted.
    pub(crate) fn forget_aborted(&mut self, to: i64) {
        while self.aborted.pop_front_if(|it| it.marker < to).is_some() {}
    }

    /// Nothing is remembered of a producer any more but an open transaction.
    pub(crate) fn forget(&mut self, producer: i64) {
        self.coordinators.remove(&producer);
    }

    /// The same for all producers that `knows` does not know.
    pub(crate) fn retain(&mut self, knows: impl Fn(i64) -> bool) {
        self.coordinators.retain(|producer, _| knows(*producer));
    }
}

impl Log {
    /// Writes down how a transaction ended. It is durable when its ticket is.
    ///
    /// # Errors
    /// See [`AppendError`]; nothing was changed. A marker of an older epoch, of producer or coordinator, is refused.
    pub fn end_transaction(
        &self,
        end: &TransactionEnd,
        context: AppendContext,
    ) -> Result<Appended, AppendError> {
        self.check_end(end)?;
        let marker = if end.committed { ControlMarker::Commit } else { ControlMarker::Abort };
        let producer = (end.producer, end.epoch);
        let mut bytes = Vec::new();
        BatchBuilder::marker(marker, producer, end.coordinator_epoch, context.now_ms)
            .build(&mut bytes)
            .map_err(|_cannot_be| AppendError::InvalidRecord)?;
        let batch = RawBatch(&bytes).check().map_err(|_cannot_be| AppendError::InvalidRecord)?;
        self.append(&batch, AppendContext { origin: Origin::Coordinator, ..context })
    }

    fn check_end(&self, end: &TransactionEnd) -> Result<(), AppendError> {
        let (id, epoch) = (end.producer.get(), end.epoch.get());
        self.with_state(|state| {
            let newest = state.transactions.coordinator(id);
            if end.coordinator_epoch < newest {
                return Err(AppendError::CoordinatorFenced { current: newest });
            }
            let open = state.transactions.open(id);
            let current = state.producers.epoch(id).max(open.map(|open| open.epoch));
            let is_late = end.raises_epoch && open.is_some_and(|open| open.epoch == epoch);
            match current {
                Some(current) if epoch < current || is_late => {
                    Err(AppendError::ProducerFenced { current })
                }
                _ => Ok(()),
            }
        })
    }

    /// Where the first transaction begins that is not decided for good, while everything below `settled` is on every
    /// replica that counts.
    #[inline]
    pub fn first_undecided(&self, settled: Offset) -> Option<Offset> {
        self.with_state(|state| {
            // Most logs never have one.
            if state.transactions.is_empty() {
                return None;
            }
            let first = state.transactions.first_undecided(settled.get())?;
            Some(offset(first.max(state.log_start)))
        })
    }

    /// Whether the log, cut back to `end`, would still know which transactions are open there. Of those whose markers were
    /// committed it does not remember enough; only an unclean election cuts so deep.
    pub fn knows_transactions_at(&self, end: Offset) -> bool {
        end >= self.high_watermark() || self.with_state(|state| state.transactions.is_empty())
    }

    /// The epoch of a producer's open transaction.
    pub fn open_transaction(&self, producer: ProducerId) -> Option<ProducerEpoch> {
        let open = self.with_state(|state| state.transactions.open(producer.get()))?;
        ProducerEpoch::new(open.epoch)
    }

    /// Reads like [`Log::read`], and says which transactions among what was read were aborted. `limit.end` must not be
    /// beyond [`Log::first_undecided`].
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn read_committed(
        &self,
        from: Offset,
        limit: ReadLimit,
    ) -> Result<(ReadOutcome, Vec<AbortedTransaction>), ReadError> {
        loop {
            let cleaned = self.cleaned_offset();
            let outcome = self.read(from, limit).await?;
            let range = from.get()..outcome.next.get();
            let aborted = self.with_state(|state| state.transactions.aborted(range));
            // Compaction forgets a transaction with its records; these may have been read before.
            if self.cleaned_offset() == cleaned {
                return Ok((outcome, aborted));
            }
        }
    }
}

#[cfg(test)]
mod tests;
