//! Tracks a log's open and aborted transactions (KIP-98).
//!
//! ```text
//! offset   0   1   2   3   4   5   6   7
//!          a   a   b   A   b   c   B   c        a, b, c: records of producers; A, B: their markers
//!                              ▲ c is open from offset 5: read_committed consumers stop there
//! ```
//! A transaction is open from its first batch to its marker, and stays undecided until the marker
//! can no longer be truncated. Consumers receive the list of aborted transactions so that they can
//! skip those records.

pub(crate) mod codec;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use protocol::batch::builder::{BatchBuilder, ControlMarker};
use protocol::batch::{BatchHeader, RawBatch};
use protocol::epoch::{LeaderEpoch, ProducerEpoch};
use protocol::ids::ProducerId;
use protocol::offset::Offset;

use crate::error::{AppendError, ReadError};
use crate::log::export::AbortedSpan;
use crate::log::{AppendContext, AppendInfo, AppendOrigin, Log, ReadLimit, ReadOutcome, offset};

/// Maximum number of tracked transaction markers that may still be truncated. This is far more than
/// can be awaiting replication. Only replay sees this many, and the oldest of those were committed
/// long ago.
const UNSETTLED_MAX: usize = 16 << 10;

/// The contents of a transaction marker to write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransactionEnd {
    /// The transaction's producer.
    pub producer: ProducerId,
    /// The producer's epoch from now on. Batches with an older epoch are rejected.
    pub epoch: ProducerEpoch,
    /// True for a commit, false for an abort.
    pub committed: bool,
    /// The epoch of the transaction coordinator that writes the marker.
    pub coordinator_epoch: i32,
    /// Whether the producer's epoch is bumped for each transaction (KIP-890). If so, a marker with
    /// the same epoch as the open transaction is a late marker of the previous one.
    pub bumps_epoch: bool,
}

/// An aborted transaction, as listed in a Fetch response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AbortedTransaction {
    /// The offset of the transaction's first record.
    pub first: Offset,
    /// The producer id.
    pub producer: i64,
}

/// The fields of a transaction marker that the log tracks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Marker {
    pub(crate) committed: bool,
    pub(crate) coordinator_epoch: i32,
}

impl Marker {
    /// Parses the marker of a control batch. `None` for other batches.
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
pub(crate) struct OpenTransaction {
    pub(crate) epoch: i16,
    pub(crate) first: i64,
}

/// A completed transaction whose marker may still be truncated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EndedTransaction {
    pub(crate) producer: i64,
    pub(crate) transaction: OpenTransaction,
    /// The marker's offset.
    pub(crate) marker: i64,
}

/// A transaction that was aborted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AbortedEntry {
    pub(crate) producer: i64,
    pub(crate) first: i64,
    /// The marker's offset.
    pub(crate) marker: i64,
    /// The last stable offset after this marker: no transaction with a later marker starts before
    /// this offset.
    pub(crate) stable: i64,
}

/// The first offset of each aborted transaction, keyed by producer id and marker offset.
#[derive(Debug, Default)]
pub(crate) struct AbortedIndex(BTreeMap<(i64, i64), i64>);

impl AbortedIndex {
    /// Whether the producer's transactional record at offset `at` belongs to an aborted
    /// transaction.
    pub(crate) fn contains(&self, producer: i64, at: i64) -> bool {
        // A producer has one transaction at a time, so its next marker is the one for this record.
        let next = self.0.range((producer, at)..).next();
        next.is_some_and(|((id, _), first)| *id == producer && *first <= at)
    }
}

/// The transactions of one log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Transactions {
    /// Open transactions by producer id.
    open: BTreeMap<i64, OpenTransaction>,
    /// Open transactions as (first offset, producer id).
    firsts: BTreeSet<(i64, i64)>,
    /// Completed transactions whose marker may still be truncated, in marker order.
    unsettled: VecDeque<EndedTransaction>,
    /// Aborted transactions, in marker order.
    aborted: VecDeque<AbortedEntry>,
    /// The epoch of the transaction coordinator that wrote a producer's last marker.
    coordinators: BTreeMap<i64, i32>,
}

impl Transactions {
    /// Whether there is no transaction state at all.
    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
            && self.unsettled.is_empty()
            && self.aborted.is_empty()
            && self.coordinators.is_empty()
    }

    /// A producer's open transaction.
    pub(crate) fn open(&self, producer: i64) -> Option<OpenTransaction> {
        // Fast path: most logs have no transactions.
        if self.open.is_empty() { None } else { self.open.get(&producer).copied() }
    }

    /// The epoch of the transaction coordinator that wrote a producer's last marker, or -1.
    pub(crate) fn coordinator(&self, producer: i64) -> i32 {
        self.coordinators.get(&producer).copied().unwrap_or(-1)
    }

    /// Records a transactional batch, which opens a transaction if the producer has none.
    pub(crate) fn record_batch(&mut self, producer: i64, epoch: i16, base: i64) {
        if !self.open.contains_key(&producer) {
            self.begin(producer, OpenTransaction { epoch, first: base });
        }
    }

    fn begin(&mut self, producer: i64, open: OpenTransaction) {
        self.open.insert(producer, open);
        self.firsts.insert((open.first, producer));
    }

    fn close(&mut self, producer: i64) -> Option<OpenTransaction> {
        let open = self.open.remove(&producer)?;
        self.firsts.remove(&(open.first, producer));
        Some(open)
    }

    /// Records a marker at offset `at`. Offsets below `settled` can no longer be truncated.
    pub(crate) fn end(&mut self, producer: i64, at: i64, marker: Marker, settled: i64) {
        while self.unsettled.len() >= UNSETTLED_MAX
            || self.unsettled.front().is_some_and(|it| it.marker < settled)
        {
            self.unsettled.pop_front();
        }
        let newest = self.coordinators.entry(producer).or_insert(-1);
        *newest = marker.coordinator_epoch.max(*newest);
        // A transaction without records in this log needs no tracking.
        let Some(transaction) = self.close(producer) else { return };
        self.unsettled.push_back(EndedTransaction { producer, transaction, marker: at });
        if !marker.committed {
            let stable = self.firsts.first().map_or(at + 1, |(first, _)| *first);
            self.aborted.push_back(AbortedEntry {
                producer,
                first: transaction.first,
                marker: at,
                stable,
            });
        }
    }

    /// The first offset of the earliest transaction that is open, or whose marker is at or above
    /// `settled`.
    pub(crate) fn first_undecided(&self, settled: i64) -> Option<i64> {
        let from = self.unsettled.partition_point(|it| it.marker < settled);
        let ended = self.unsettled.range(from..).map(|it| it.transaction.first).min();
        let open = self.firsts.first().map(|(first, _)| *first);
        [open, ended].into_iter().flatten().min()
    }

    /// The aborted transactions that overlap `range`, ordered by first offset.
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

    /// Like [`Self::aborted`], with the offset of each marker.
    pub(crate) fn aborted_spans(&self, range: Range<i64>) -> Vec<AbortedSpan> {
        let from = self.aborted.partition_point(|it| it.marker < range.start);
        let overlapping = self.aborted.range(from..).filter(|it| it.first < range.end);
        let mut found: Vec<_> = overlapping
            .map(|it| AbortedSpan { producer: it.producer, first: it.first, marker: it.marker })
            .collect();
        found.sort_unstable_by_key(|it| it.first);
        found
    }

    /// An index of all aborted transactions, for callers that check every batch of the log.
    pub(crate) fn all_aborted(&self) -> AbortedIndex {
        let firsts = self.aborted.iter().map(|it| ((it.producer, it.marker), it.first));
        AbortedIndex(firsts.collect())
    }

    /// Truncates to `end`. Transactions whose marker is removed become open again.
    pub(crate) fn truncate(&mut self, end: i64) {
        let late: Vec<i64> =
            self.open.iter().filter(|(_, it)| it.first >= end).map(|(id, _)| *id).collect();
        for producer in late {
            self.close(producer);
        }
        while let Some(ended) = self.unsettled.pop_back_if(|it| it.marker >= end) {
            if ended.transaction.first < end {
                self.close(ended.producer);
                self.begin(ended.producer, ended.transaction);
            }
        }
        while self.aborted.pop_back_if(|it| it.marker >= end).is_some() {}
    }

    /// Removes the aborted transactions whose marker is below `to`, after their records were
    /// deleted or compacted.
    pub(crate) fn forget_aborted(&mut self, to: i64) {
        while self.aborted.pop_front_if(|it| it.marker < to).is_some() {}
    }

    /// Removes a producer's transaction coordinator epoch. Its open transaction, if any, is kept.
    pub(crate) fn forget(&mut self, producer: i64) {
        self.coordinators.remove(&producer);
    }

    /// Removes the transaction coordinator epochs of all producers for which `is_known` is false.
    pub(crate) fn retain(&mut self, is_known: impl Fn(i64) -> bool) {
        self.coordinators.retain(|producer, _| is_known(*producer));
    }
}

impl Log {
    /// Appends a commit or abort marker. It is durable once its journal ticket is.
    ///
    /// # Errors
    /// Fails if the producer epoch or coordinator epoch is stale, or if the log cannot accept
    /// writes; see [`AppendError`]. The log is then unchanged.
    pub fn end_transaction(
        &self,
        end: &TransactionEnd,
        context: AppendContext,
    ) -> Result<AppendInfo, AppendError> {
        self.check_end(end)?;
        let marker = if end.committed { ControlMarker::Commit } else { ControlMarker::Abort };
        let producer = (end.producer, end.epoch);
        let mut bytes = Vec::new();
        BatchBuilder::marker(marker, producer, end.coordinator_epoch, context.now_ms)
            .build(&mut bytes)
            .map_err(|_unreachable| AppendError::InvalidRecord)?;
        let batch = RawBatch(&bytes).check().map_err(|_unreachable| AppendError::InvalidRecord)?;
        self.append(&batch, AppendContext { origin: AppendOrigin::Coordinator, ..context })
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
            let is_late = end.bumps_epoch && open.is_some_and(|open| open.epoch == epoch);
            match current {
                Some(current) if epoch < current || is_late => {
                    Err(AppendError::ProducerFenced { current })
                }
                _ => Ok(()),
            }
        })
    }

    /// The first offset of the earliest transaction that is open or whose marker is not yet below
    /// `settled`, the offset that all in-sync replicas have reached. This bounds the last stable
    /// offset.
    #[inline]
    pub fn first_undecided(&self, settled: Offset) -> Option<Offset> {
        self.with_state(|state| {
            // Fast path: most logs have no transactions.
            if state.transactions.is_empty() {
                return None;
            }
            let first = state.transactions.first_undecided(settled.get())?;
            Some(offset(first.max(state.log_start)))
        })
    }

    /// Whether truncating to `end` restores the state that the log had at that offset. It does not
    /// if compaction removed records in favour of later ones, or if the open transactions cannot be
    /// reconstructed, which is the case below the high watermark. Only an unclean election
    /// truncates that far.
    pub fn can_restore_state_at(&self, end: Offset) -> bool {
        end >= self.compaction_bounds().superseding
            && (end >= self.high_watermark()
                || self.with_state(|state| state.transactions.is_empty()))
    }

    /// Like [`Log::can_restore_state_at`], if all records may have been committed. The high
    /// watermark of an only replica does not show that.
    pub fn can_truncate_committed(&self, end: Offset) -> bool {
        self.can_restore_state_at(end)
            && (end >= self.log_end_offset()
                || self.with_state(|state| state.transactions.is_empty()))
    }

    /// The epoch of a producer's open transaction.
    pub fn open_transaction(&self, producer: ProducerId) -> Option<ProducerEpoch> {
        let open = self.with_state(|state| state.transactions.open(producer.get()))?;
        ProducerEpoch::new(open.epoch)
    }

    /// Whether the producer's open transaction began in a snapshot from which this log was loaded.
    /// Only loading a snapshot moves the superseding offset past an open transaction; compaction
    /// stops at the last stable offset.
    pub fn has_loaded_transaction(&self, producer: ProducerId) -> bool {
        self.with_state(|state| {
            let open = state.transactions.open(producer.get());
            open.is_some_and(|it| it.first.max(state.log_start) < state.bounds.superseding.get())
        })
    }

    /// Whether the producer has an open transaction whose records are all from the leader epoch
    /// `epoch` or an earlier one. Records below the log start offset may count as earlier.
    pub fn has_transaction_from(&self, producer: ProducerId, epoch: LeaderEpoch) -> bool {
        let open = self.with_state(|state| state.transactions.open(producer.get()));
        let end = self.epoch_end(epoch).map_or(Offset::ZERO, |(_, end)| end);
        // A log without records may have dropped the epoch.
        let has_no_records = self.log_start_offset() == self.log_end_offset();
        let has_later =
            self.with_state(|it| it.producers.has_written_from(producer.get(), end.get()));
        open.is_some_and(|it| it.first < end.get() && !has_later || has_no_records)
    }

    /// Like [`Log::read`], and also returns the aborted transactions that overlap the result.
    /// `limit.end` must not exceed [`Log::first_undecided`].
    ///
    /// # Errors
    /// The same as for [`Log::read`].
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
            // Retry if the log was compacted or trimmed meanwhile: either may have dropped an
            // aborted transaction whose records were already read.
            if self.cleaned_offset() == cleaned && from >= self.log_start_offset() {
                return Ok((outcome, aborted));
            }
        }
    }
}

#[cfg(test)]
mod tests;
