//! Transaction verification and markers on a partition's leader.
//!
//! The first batch of a transaction is accepted only after the transaction coordinator has
//! confirmed that the partition is part of the transaction (KIP-890). Otherwise no marker would
//! ever end the transaction here, and `read_committed` consumers would wait forever.
//!
//! ```text
//! begin_verification ──▶ coordinator request ──▶ finish_verification ──▶ append
//!   creates a guard      a marker that arrives meanwhile removes the guard,
//!                        so the response is stale and verification restarts
//! ```

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use metadata::control::Command;
use metadata::recovery::epoch_before_recovery;
use protocol::batch::{CheckedBatch, ProducerStamp};
use protocol::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use runtime::{Nanos, TaskClass};
use storage::{AppendContext, AppendError, AppendOrigin, TransactionEnd};

use super::{AppendedBatch, BatchOrigin, LogAppendInfo, Partition, ProduceError, append_error};
use crate::shard::Shard;

/// Above this number of entries, those older than `VERIFICATION_RETENTION` are evicted.
const VERIFICATIONS_MAX: usize = 1_000;
const VERIFICATION_RETENTION: Duration = Duration::from_secs(60);
/// The time between attempts to write deferred markers.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// Verification state of the producers that write, or are about to write, to this partition in a
/// transaction.
#[derive(Debug, Default)]
pub(super) struct Verifications {
    producers: RefCell<BTreeMap<i64, Entry>>,
    next_guard: Cell<u64>,
    /// Whether [`Partition::write_deferred_markers`] has yet to succeed.
    has_deferred_markers: Cell<bool>,
    /// The highest leader epoch that may have been in use before the last quorum recovery.
    before_recovery: Cell<Option<LeaderEpoch>>,
    pub(super) sequence_reuse: super::sequence_reuse::SequenceReuse,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    epoch: ProducerEpoch,
    guard: u64,
    /// The transaction coordinator has confirmed the partition.
    is_verified: bool,
    /// The producer bumps its epoch for every transaction, so its first sequence number here must
    /// be 0.
    bumps_epoch: bool,
    /// Whether [`Partition::check_first_batch`] has made the producer retry in this transaction.
    was_delayed: bool,
    at: Nanos,
}

/// A producer that is about to write to a partition in a transaction.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TransactionalProducer {
    pub(crate) id: ProducerId,
    pub(crate) epoch: ProducerEpoch,
    /// Whether the producer bumps its epoch for every transaction (transaction version 2).
    pub(crate) bumps_epoch: bool,
    /// The base sequence of the producer's batch, or -1.
    pub(crate) sequence: i32,
}

impl Partition {
    /// Starts verifying a producer's transaction. Returns a guard for [`Self::finish_verification`]
    /// if the transaction coordinator must be queried, or `None` if the transaction is already
    /// verified.
    pub(crate) fn begin_verification(
        &self,
        shard: &Shard,
        producer: TransactionalProducer,
    ) -> Option<u64> {
        let now = shard.world.now();
        // The topic may be deleted, and the marker deferred. Without an epoch bump, the producer's
        // next transaction would then look like the verified one.
        let may_have_ended =
            !producer.bumps_epoch && shard.replication.followers.may_have_stale_metadata(now);
        if !may_have_ended && self.log.open_transaction(producer.id) == Some(producer.epoch) {
            return None;
        }
        let TransactionalProducer { id, epoch, bumps_epoch, .. } = producer;
        let mut producers = self.verifications.producers.borrow_mut();
        if let Some(entry) = producers.get(&id.get()).filter(|entry| entry.epoch == epoch) {
            // Concurrent requests share the guard, so one response from the transaction coordinator
            // verifies all of them.
            return (!entry.is_verified || may_have_ended).then_some(entry.guard);
        }
        if producers.len() >= VERIFICATIONS_MAX {
            producers.retain(|_, entry| now.since(entry.at) < VERIFICATION_RETENTION);
        }
        let guard = self.verifications.next_guard.get();
        self.verifications.next_guard.set(guard + 1);
        producers.insert(
            id.get(),
            Entry { epoch, guard, is_verified: false, bumps_epoch, was_delayed: false, at: now },
        );
        Some(guard)
    }

    /// Applies the transaction coordinator's response. `will_retry` is true if the caller will
    /// query the coordinator again.
    ///
    /// # Errors
    /// Returns `ConcurrentTransactions` if a marker arrived meanwhile. The response may then refer
    /// to the previous transaction, so verification must be repeated.
    pub(crate) fn finish_verification(
        &self,
        now: Nanos,
        producer: TransactionalProducer,
        guard: u64,
        outcome: Result<(), ErrorCode>,
        will_retry: bool,
    ) -> Result<(), ErrorCode> {
        let mut producers = self.verifications.producers.borrow_mut();
        let id = producer.id.get();
        let entry = producers.get_mut(&id).filter(|entry| entry.guard == guard);
        match (outcome, entry) {
            (Ok(()), Some(entry)) => entry.is_verified = true,
            (Ok(()), None) => return Err(ErrorCode::ConcurrentTransactions),
            (Err(code), entry) => {
                if entry.is_some_and(|entry| !entry.is_verified) {
                    producers.remove(&id);
                }
                if code.retriable() && !will_retry {
                    self.record_transactional_rejection(now, id, producer.sequence);
                }
            }
        }
        Ok(())
    }

    /// Records a retriable rejection of a transactional batch, so that later batches are rejected
    /// until it is retried.
    fn record_transactional_rejection(&self, now: Nanos, producer: i64, sequence: i32) {
        let stamp = (sequence >= 0).then_some((producer, sequence));
        self.rejections.record(now, ErrorCode::NotEnoughReplicas, stamp);
    }

    /// Checks that a transactional batch may be appended.
    pub(super) fn check_transaction(
        &self,
        shard: &Shard,
        batch: &CheckedBatch<'_>,
        origin: BatchOrigin,
    ) -> Result<(), ProduceError> {
        let now = shard.world.now();
        if origin == BatchOrigin::Client {
            let text = "a transactional batch in a request without a transactional id";
            return Err(ProduceError::new(ErrorCode::TransactionalIdAuthorizationFailed, text));
        }
        let Some(ProducerStamp { id, epoch, base_sequence, .. }) = batch.producer() else {
            return Err(ErrorCode::InvalidRecord.into());
        };
        if base_sequence.is_none() && origin != BatchOrigin::Broker {
            let text = "a batch of an idempotent producer without a sequence number";
            return Err(ProduceError::new(ErrorCode::InvalidRecord, text));
        }
        if self.verifications.has_deferred_markers.get() {
            self.record_transactional_rejection(now, id.get(), base_sequence.unwrap_or(-1));
            let text = "the markers of the restored topic are not written yet";
            return Err(ProduceError::new(ErrorCode::NotEnoughReplicas, text));
        }
        if origin != BatchOrigin::Broker && self.is_open_since_recovery(id) {
            let text = "the transaction began before a quorum recovery and must be aborted";
            return Err(ProduceError::new(ErrorCode::InvalidTxnState, text));
        }
        // The open transaction may have been aborted by a marker that the snapshot lacks. If the
        // producer's next transaction joined it, that commit would expose the aborted records.
        if origin != BatchOrigin::Broker && self.log.has_loaded_transaction(id) {
            let text = "the transaction was open in a loaded snapshot and must be aborted";
            return Err(ProduceError::new(ErrorCode::InvalidTxnState, text));
        }
        if let BatchOrigin::Transaction { arrived } = origin
            && self.verifications.sequence_reuse.may_have_aborted_since(id.get(), arrived)
        {
            self.record_transactional_rejection(now, id.get(), base_sequence.unwrap_or(-1));
            let text = "the transaction may have been aborted while the batch waited in the broker";
            return Err(ProduceError::new(ErrorCode::NotEnoughReplicas, text));
        }
        if self.log.open_transaction(id) == Some(epoch) {
            return self.check_later_batch(shard, batch);
        }
        let mut producers = self.verifications.producers.borrow_mut();
        let entry = producers.get_mut(&id.get());
        match entry.filter(|entry| entry.is_verified && entry.epoch == epoch) {
            Some(entry) if entry.bumps_epoch && base_sequence.is_some_and(|first| first > 0) => {
                Err(ErrorCode::OutOfOrderSequenceNumber.into())
            }
            Some(entry) => self.check_first_batch(now, batch, &mut entry.was_delayed),
            None => {
                // The transaction was verified, but a marker or a leader change has invalidated
                // that. The retry is verified with the transaction coordinator again.
                self.record_transactional_rejection(now, id.get(), base_sequence.unwrap_or(-1));
                let text = "the partition must be added to the producer's transaction again";
                Err(ProduceError::new(ErrorCode::NotEnoughReplicas, text))
            }
        }
    }

    /// Whether the producer has records of an open transaction from before a quorum recovery. Its
    /// abort marker may be gone, as for a purged topic that the recovery brought back, and the
    /// producer's next transaction would then commit those records.
    fn is_open_since_recovery(&self, producer: ProducerId) -> bool {
        self.verifications.before_recovery.get().is_some_and(|epoch| {
            self.log.first_epoch().is_some_and(|first| first <= epoch)
                && self.log.has_transaction_from(producer, epoch)
        })
    }

    /// Appends a transaction's commit or abort marker.
    ///
    /// # Errors
    /// Fails if this broker is not the leader, the ISR is too small, the log cannot be written, or
    /// the producer or coordinator epoch is fenced.
    pub(crate) fn end_transaction(
        &self,
        shard: &Shard,
        end: &TransactionEnd,
    ) -> Result<AppendedBatch, ProduceError> {
        if !self.serves_clients() {
            return Err(ErrorCode::NotLeaderOrFollower.into());
        }
        if !self.has_min_isr() || self.verifications.has_deferred_markers.get() {
            return Err(ErrorCode::NotEnoughReplicas.into());
        }
        if self.mirror().is_some() && !self.accepts_marker_as_mirror(shard, end) {
            let info =
                LogAppendInfo { base_offset: -1, log_append_time_ms: -1, log_start_offset: -1 };
            let commits_at = self.is_replicated().then(|| self.log.log_end_offset().get());
            return Ok(AppendedBatch { info, ticket: self.log.last_ticket(), commits_at });
        }
        let appended = self.log.end_transaction(end, self.marker_context(shard));
        let appended = appended.map_err(|error| append_error(&error))?;
        debug_assert!(
            self.log.open_transaction(end.producer).is_none(),
            "a marker must end the producer's open transaction"
        );
        // Any later verification for this producer belongs to a new transaction.
        self.verifications.producers.borrow_mut().remove(&end.producer.get());
        self.verifications.sequence_reuse.on_marker(shard.world.now(), end);
        let info = LogAppendInfo {
            base_offset: appended.base_offset.get(),
            log_append_time_ms: -1,
            log_start_offset: self.log.log_start_offset().get(),
        };
        let commits_at = self.is_replicated().then(|| appended.next_offset.get());
        Ok(AppendedBatch { info, ticket: appended.ticket, commits_at })
    }

    pub(super) fn marker_context(&self, shard: &Shard) -> AppendContext {
        AppendContext {
            epoch: self.epoch(),
            now_ms: shard.world.wall_ms(),
            origin: AppendOrigin::Coordinator,
            max_timestamp: None,
        }
    }

    /// Prepares a new leader for producers that kept running through a restore or a recovery.
    pub(crate) fn resume_producers(self: &Rc<Self>, shard: &Rc<Shard>) {
        let image = shard.view.image();
        self.restart_sequences(shard);
        self.verifications.sequence_reuse.recorded_from.set(self.log.log_end_offset().get());
        self.verifications.sequence_reuse.recorded_since.set(shard.world.now());
        self.verifications.before_recovery.set(epoch_before_recovery(&image, self.epoch()));
        self.write_deferred_markers(shard);
        self.lead_mirror(shard);
    }

    /// Ends the transactions that were decided while the topic was deleted. Until the controller
    /// has removed their markers, the partition accepts no other marker and no transactional batch,
    /// so that no later leader can apply them to a new transaction.
    fn write_deferred_markers(self: &Rc<Self>, shard: &Rc<Shard>) {
        if !self.has_stored_markers(shard) {
            return;
        }
        self.verifications.has_deferred_markers.set(true);
        let (this, task_shard) = (Rc::clone(self), Rc::clone(shard));
        shard.world.spawn(TaskClass::Serve, async move {
            while this.has_stored_markers(&task_shard) {
                if this.has_resigned() || task_shard.is_stopping() {
                    return;
                }
                if let Err(error) = this.commit_deferred_markers(&task_shard).await {
                    tracing::warn!(partition = %this.id, error, "failed to write the transaction markers of a restored topic; retrying");
                    task_shard.world.sleep(RETRY_BACKOFF).await;
                }
            }
            this.verifications.has_deferred_markers.set(false);
        });
    }

    fn has_stored_markers(&self, shard: &Shard) -> bool {
        shard.view.image().deferred_markers(self.id).any(|it| it.leader_epoch < self.epoch())
    }

    async fn commit_deferred_markers(&self, shard: &Rc<Shard>) -> Result<(), String> {
        self.append_deferred_markers(shard).map_err(|error| error.to_string())?;
        let end = self.log.log_end_offset().get();
        if self.high_watermark() < end {
            self.on_high_watermark(end - 1).await;
        }
        if self.has_resigned() {
            return Ok(());
        }
        if self.high_watermark() < end {
            return Err("the broker cannot commit records".to_owned());
        }
        let removed = shard.decide(Command::RemoveMarkers(self.id, self.epoch())).await;
        removed.map(drop).map_err(|error| error.to_string())
    }

    fn append_deferred_markers(&self, shard: &Shard) -> Result<(), AppendError> {
        for marker in shard.view.image().deferred_markers(self.id) {
            let ids =
                ProducerId::new(marker.producer_id).zip(ProducerEpoch::new(marker.producer_epoch));
            let is_open = |id| self.log.has_transaction_from(id, marker.leader_epoch);
            let Some((producer, epoch)) = ids.filter(|(id, _)| is_open(*id)) else { continue };
            let end = TransactionEnd {
                producer,
                epoch,
                committed: marker.committed,
                coordinator_epoch: marker.coordinator_epoch,
                bumps_epoch: marker.bumps_epoch,
            };
            match self.log.end_transaction(&end, self.marker_context(shard)) {
                Ok(_)
                | Err(AppendError::ProducerFenced { .. } | AppendError::CoordinatorFenced { .. }) =>
                    {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// The last stable offset. Every transaction below it has ended, and `read_committed` consumers
    /// read only up to it.
    pub(crate) fn last_stable_offset(&self) -> i64 {
        let committed = self.high_watermark();
        let first = self.log.first_undecided(Offset::new(committed).unwrap_or_default());
        first.map_or(committed, |first| first.get().min(committed))
    }

    /// Waits until [`Self::last_stable_offset`] passes `offset` or this broker stops leading. That
    /// offset advances only when the high watermark does.
    pub(crate) async fn on_stable(&self, offset: i64) {
        loop {
            let committed = self.high_watermark();
            if self.last_stable_offset() > offset || !self.serves_clients() {
                return;
            }
            self.on_high_watermark(committed).await;
        }
    }
}
