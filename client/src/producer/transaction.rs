//! The producer's transaction state machine: when records may be sent, and how a transaction ends.
//!
//! ```text
//!        begin           commit, abort
//!  idle ───────▶ open ─────────────────▶ closing ─────▶ ending ─────▶ idle
//!                 │ a send failed           │ likewise     ▲
//!                 └────────▶ failed ◀───────┘              │
//!                              └─────────── abort ─────────┘
//! ```
//! Any state can move to *fenced* when another producer initializes the same transactional id.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;
use protocol::error_code::ErrorCode;
use runtime::TaskClass;

use super::{Producer, Shared};
use crate::accumulator::{BatchId, BatchResponse, SlotId};
use crate::admin::groups::GroupOffset;
use crate::error::{ClientError, SendError, TransactionError};
use crate::transaction::{GroupMetadata, TransactionalId};

/// The producer's transaction state.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Stage {
    /// No transaction is open.
    Idle,
    /// The transaction accepts records.
    Open,
    /// The transaction accepts no more records and is waiting for those in flight.
    Closing,
    /// A send or offset commit failed, so the transaction must be aborted.
    Failed(SendError),
    /// EndTxn has been sent with this result.
    Ending { committed: bool },
    /// Another producer has initialized the transactional id.
    Fenced,
}

/// The transaction state of a transactional producer.
pub(super) struct Transactions {
    pub(super) id: TransactionalId,
    stage: RefCell<Stage>,
    /// Whether a `begin`, `commit`, `abort` or `send_offsets` call is in progress.
    is_busy: Cell<bool>,
    /// Whether the open transaction has sent anything. If so, it has used sequence numbers and must
    /// be ended with EndTxn.
    has_sent: Cell<bool>,
    /// The slots that were added to the open transaction; only used with transaction version 1.
    added_partitions: RefCell<BTreeSet<SlotId>>,
    /// Batches waiting for their partition to be added, in send order.
    waiting_batches: RefCell<Vec<(SlotId, BatchId, Bytes)>>,
    is_adding_partitions: Cell<bool>,
}

/// Ensures that only one transactional call runs at a time.
struct BusyGuard<'a>(&'a Cell<bool>);

impl Drop for BusyGuard<'_> {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

impl Transactions {
    pub(super) fn new(id: TransactionalId) -> Self {
        Self {
            id,
            stage: RefCell::new(Stage::Idle),
            is_busy: Cell::new(false),
            has_sent: Cell::new(false),
            added_partitions: RefCell::default(),
            waiting_batches: RefCell::default(),
            is_adding_partitions: Cell::new(false),
        }
    }

    /// Checks that the current state allows sending records.
    pub(super) fn check_can_send(&self) -> Result<(), TransactionError> {
        match &*self.stage.borrow() {
            Stage::Open => Ok(()),
            Stage::Failed(reason) => Err(TransactionError::Failed(Box::new(reason.clone()))),
            Stage::Fenced => Err(TransactionError::Fenced),
            Stage::Idle | Stage::Closing | Stage::Ending { .. } => {
                Err(TransactionError::InvalidState(
                    "no transaction is accepting records; call begin first",
                ))
            }
        }
    }

    /// Returns whether a transaction has begun and not yet ended.
    pub(super) fn is_open(&self) -> bool {
        !matches!(*self.stage.borrow(), Stage::Idle | Stage::Fenced)
    }

    /// Marks the transaction as failed. The first reason is kept.
    pub(super) fn fail(&self, reason: &SendError) {
        let mut stage = self.stage.borrow_mut();
        if matches!(*stage, Stage::Open | Stage::Closing) {
            *stage = Stage::Failed(reason.clone());
        }
    }

    /// Records that the transaction is about to send data.
    pub(super) fn mark_sent(&self) {
        self.has_sent.set(true);
    }

    fn set_stage(&self, stage: Stage) {
        *self.stage.borrow_mut() = stage;
    }

    fn lock(&self) -> Result<BusyGuard<'_>, TransactionError> {
        if self.is_busy.replace(true) {
            return Err(TransactionError::InvalidState(
                "another transactional call is in progress",
            ));
        }
        Ok(BusyGuard(&self.is_busy))
    }

    /// Moves to the fenced state if `error` is a fencing error, and returns `error`.
    fn check_fenced(&self, error: TransactionError) -> TransactionError {
        if error == TransactionError::Fenced {
            self.set_stage(Stage::Fenced);
        }
        error
    }
}

impl Producer {
    /// Begins a transaction (KIP-98). Records sent from now on are committed or aborted together.
    ///
    /// The first call sends InitProducerId, which fences the previous producer with this
    /// transactional id and aborts its open transaction. Call it before reading the offsets at
    /// which that producer stopped.
    ///
    /// ```
    /// # client_doctests::run(&[("invoices", &[])], async |world| {
    /// use std::time::Duration;
    /// use client::{Consumer, ConsumerConfig, Isolation, Producer, ProducerConfig, Record, Seek};
    ///
    /// # let cluster = client::Cluster::connect(&world, Default::default()).await?;
    /// let transactional_id = Some("billing-1".to_owned());
    /// let config = ProducerConfig { transactional_id, ..Default::default() };
    /// let producer = Producer::new(&cluster, config)?;
    /// producer.begin().await?;
    /// producer.send(Record::to("invoices").value("99 EUR")).await?.await?;
    /// producer.abort().await?;
    /// producer.begin().await?;
    /// drop(producer.send(Record::to("invoices").value("12 EUR")).await?);
    /// producer.commit().await?;
    ///
    /// // A `read_committed` consumer skips the aborted record.
    /// let config = ConsumerConfig { isolation: Isolation::Committed, ..Default::default() };
    /// let consumer = Consumer::new(&cluster, config);
    /// consumer.assign("invoices", 0, Seek::Earliest).await?;
    /// let mut values = Vec::new();
    /// while let Some(fetched) = consumer.poll(Duration::from_secs(1)).await? {
    ///     values.extend(fetched.records().filter_map(|record| record.value.map(<[u8]>::to_vec)));
    /// }
    /// assert_eq!(values, [b"12 EUR"]);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// - [`TransactionError::Fenced`] if another producer has taken over the id.
    /// - [`TransactionError::InvalidState`] if a transaction is open or the producer has no
    ///   transactional id.
    /// - [`TransactionError::Cluster`] if the transaction coordinator rejects the request or is
    ///   unavailable for [`crate::ProducerConfig::max_block`].
    pub async fn begin(&self) -> Result<(), TransactionError> {
        let shared = &self.0.shared;
        let transactions = shared.transactions()?;
        let _guard = transactions.lock()?;
        let stage = transactions.stage.borrow().clone();
        match stage {
            Stage::Idle => {}
            Stage::Fenced => return Err(TransactionError::Fenced),
            Stage::Open | Stage::Closing | Stage::Failed(_) | Stage::Ending { .. } => {
                return Err(TransactionError::InvalidState("a transaction is open: end it first"));
            }
        }
        let identity =
            transactions.id.identity().await.map_err(|it| transactions.check_fenced(it))?;
        shared.accumulator.borrow_mut().begin(identity);
        transactions.has_sent.set(false);
        transactions.added_partitions.borrow_mut().clear();
        transactions.set_stage(Stage::Open);
        Ok(())
    }

    /// Delivers the transaction's records and commits it (EndTxn), making them visible to
    /// `read_committed` consumers.
    ///
    /// # Errors
    /// - [`TransactionError::Failed`] if a record was not delivered or the commit was rejected;
    ///   call [`Self::abort`].
    /// - [`TransactionError::Uncertain`] if no response arrived; call this method again.
    /// - [`TransactionError::Fenced`] if another producer has taken over the id.
    /// - [`TransactionError::InvalidState`] if no transaction is open.
    pub async fn commit(&self) -> Result<(), TransactionError> {
        self.0.shared.end_transaction(true).await
    }

    /// Aborts the transaction (EndTxn). `read_committed` consumers never see its records.
    ///
    /// # Errors
    /// As [`Self::commit`], except that undelivered records are not an error.
    pub async fn abort(&self) -> Result<(), TransactionError> {
        self.0.shared.end_transaction(false).await
    }

    /// Adds a consumer group's offsets to the transaction (TxnOffsetCommit, KIP-447). They take
    /// effect when it commits. Get `member` from [`crate::GroupConsumer::membership`].
    ///
    /// # Errors
    /// - [`TransactionError::Failed`] if the group coordinator rejects the offsets, for example
    ///   because the member has lost its partitions; call [`Self::abort`].
    /// - [`TransactionError::Fenced`] if another producer has taken over the id.
    /// - [`TransactionError::InvalidState`] if no transaction is open.
    pub async fn send_offsets(
        &self,
        member: &GroupMetadata,
        offsets: &[GroupOffset],
    ) -> Result<(), TransactionError> {
        let shared = &self.0.shared;
        let transactions = shared.transactions()?;
        let _guard = transactions.lock()?;
        transactions.check_can_send()?;
        if offsets.is_empty() {
            return Ok(());
        }
        transactions.mark_sent();
        match transactions.id.commit_offsets(member, offsets).await {
            // An invalid epoch can mean either fencing or a transaction timeout. The abort
            // distinguishes the two.
            Err(TransactionError::Cluster(error)) => {
                let reason = SendError::Cluster(error);
                transactions.fail(&reason);
                shared.abort_pending();
                Err(TransactionError::Failed(Box::new(reason)))
            }
            outcome => outcome.map_err(|error| transactions.check_fenced(error)),
        }
    }
}

impl Shared {
    fn transactions(&self) -> Result<&Transactions, TransactionError> {
        let none = TransactionError::InvalidState("this producer has no transactional id");
        self.transactions.as_ref().ok_or(none)
    }

    /// Stops sending the open transaction's remaining batches.
    pub(super) fn abort_pending(&self) {
        self.accumulator.borrow_mut().abort_pending();
        self.wake.notify_one();
    }

    pub(super) async fn end_transaction(&self, committed: bool) -> Result<(), TransactionError> {
        let transactions = self.transactions()?;
        let _guard = transactions.lock()?;
        let stage = transactions.stage.borrow().clone();
        match stage {
            Stage::Fenced => return Err(TransactionError::Fenced),
            Stage::Idle => return Err(TransactionError::InvalidState("no transaction is open")),
            Stage::Failed(reason) if committed => {
                return Err(TransactionError::Failed(Box::new(reason)));
            }
            Stage::Ending { committed: requested } if requested != committed => {
                let message = "the transaction may already have ended the other way; repeat the earlier commit or abort";
                return Err(TransactionError::InvalidState(message));
            }
            Stage::Ending { .. } => {}
            Stage::Open | Stage::Closing | Stage::Failed(_) => {
                // A failure must still prevent a commit if this abort is cancelled.
                if !matches!(stage, Stage::Failed(_)) {
                    transactions.set_stage(Stage::Closing);
                }
                if !committed {
                    self.abort_pending();
                }
            }
        }
        self.drain().await;
        if let Stage::Failed(reason) = &*transactions.stage.borrow()
            && committed
        {
            return Err(TransactionError::Failed(Box::new(reason.clone())));
        }
        // An empty transaction is unknown to the coordinator and needs no EndTxn.
        if transactions.has_sent.get() {
            transactions.set_stage(Stage::Ending { committed });
            if let Err(error) = transactions.id.end(committed).await {
                transactions.on_end_failed(error, committed)?;
            }
        }
        transactions.set_stage(Stage::Idle);
        Ok(())
    }

    /// Returns whether the batch can be sent now. With transaction version 1, a batch for a new
    /// partition is queued instead and sent after AddPartitionsToTxn.
    pub(super) fn ensure_partition_added(
        self: &Rc<Self>,
        slot: SlotId,
        batch: BatchId,
        bytes: &Bytes,
    ) -> bool {
        let Some(transactions) = &self.transactions else { return true };
        if !transactions.id.must_add_partitions()
            || transactions.added_partitions.borrow().contains(&slot)
        {
            return true;
        }
        transactions.waiting_batches.borrow_mut().push((slot, batch, bytes.clone()));
        if !transactions.is_adding_partitions.replace(true) {
            let shared = Rc::clone(self);
            self.world()
                .spawn(TaskClass::Serve, async move { shared.add_waiting_partitions().await });
        }
        false
    }

    /// Sends AddPartitionsToTxn requests until no batch is waiting for one.
    async fn add_waiting_partitions(self: &Rc<Self>) {
        let Some(transactions) = &self.transactions else { return };
        loop {
            let slots: BTreeSet<SlotId> =
                transactions.waiting_batches.borrow().iter().map(|waiting| waiting.0).collect();
            if slots.is_empty() {
                break;
            }
            let partition_of = |slot: &SlotId| {
                let partition = self.partitions.borrow()[slot.index()].clone();
                (partition.topic, partition.index)
            };
            let partitions = slots.iter().map(partition_of).collect();
            let outcome = transactions.id.add_partitions(&partitions).await;
            if outcome.is_ok() {
                transactions.added_partitions.borrow_mut().extend(&slots);
            }
            // Release all batches waiting for these partitions in order, so that later batches
            // cannot overtake them.
            let mut waiting = transactions.waiting_batches.borrow_mut();
            let (done, left) = waiting.drain(..).partition(|it| slots.contains(&it.0));
            *waiting = left;
            drop(waiting);
            let done: Vec<(SlotId, BatchId, Bytes)> = done;
            for (slot, batch, bytes) in done {
                match &outcome {
                    Ok(()) => self.dispatch(slot, batch, bytes),
                    Err(error) => self.on_response(slot, batch, batch_response(error)),
                }
            }
        }
        transactions.is_adding_partitions.set(false);
    }
}

impl Transactions {
    /// Handles a failed EndTxn request.
    fn on_end_failed(
        &self,
        error: TransactionError,
        committed: bool,
    ) -> Result<(), TransactionError> {
        Err(match error {
            // An abort brings the producer and the coordinator back in sync.
            TransactionError::Cluster(error) if committed => {
                let reason = SendError::Cluster(match error {
                    ClientError::Rejected { code: code @ ErrorCode::InvalidTxnState, .. } => {
                        let message = "the coordinator aborted the transaction, most likely because it was open for too long";
                        ClientError::Rejected { code, message: Some(message.to_owned()) }
                    }
                    error => error,
                });
                self.set_stage(Stage::Failed(reason.clone()));
                TransactionError::Failed(Box::new(reason))
            }
            // Re-initializing the transactional id aborts any open transaction.
            TransactionError::Cluster(error) => {
                self.id.require_epoch_bump();
                self.set_stage(Stage::Idle);
                let ClientError::Rejected { code: code @ ErrorCode::InvalidTxnState, .. } = error
                else {
                    return Err(TransactionError::Cluster(error));
                };
                if self.id.must_add_partitions() {
                    // The transaction was never started on the coordinator.
                    return Ok(());
                }
                // With transaction version 2, an abort is only invalid if an earlier commit
                // succeeded and its response was lost.
                let message = Some("the transaction was already committed".to_owned());
                TransactionError::Cluster(ClientError::Rejected { code, message })
            }
            error => self.check_fenced(error),
        })
    }
}

/// Converts an AddPartitionsToTxn error into the result for a waiting batch.
fn batch_response(error: &TransactionError) -> BatchResponse {
    match error {
        TransactionError::Cluster(ClientError::Rejected { code, message }) => {
            BatchResponse::Rejected(*code, message.clone())
        }
        TransactionError::Fenced => BatchResponse::Rejected(ErrorCode::ProducerFenced, None),
        _ => BatchResponse::NotSent,
    }
}

#[cfg(test)]
mod tests;
