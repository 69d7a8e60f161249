//! Ends a transaction: on EndTxn, on timeout, or when a new producer fences the current one.

use protocol::ErrorCode;
use protocol::mutation::{self, Bug};
use runtime::Nanos;

use super::{
    Action, CLIENT_EPOCH_MAX, NeedsProducerId, ProducerIdAndEpoch, TRANSACTION_V2, Transaction,
    TransactionMetadata, TxnState, WaiterId,
};
use crate::Now;

/// An EndTxn request, as input to the state machine.
#[derive(Debug, Clone, Copy)]
pub struct EndTxnParams {
    pub producer: ProducerIdAndEpoch,
    pub committed: bool,
    /// The client's transaction version; see [`TRANSACTION_V2`].
    pub version: i16,
    /// When the client's connection was opened.
    pub connected: Nanos,
}

/// The result of an EndTxn that arrived on an older connection than its transaction used. The code
/// is never sent: the broker closes the connection, and a live client retries on a new one.
pub const STALE_CONNECTION: ErrorCode = ErrorCode::NetworkException;

/// How to handle an EndTxn request.
enum Decision {
    End,
    /// The transaction has already ended this way; the request is a retry after a lost response.
    AlreadyEnded,
    Reject(ErrorCode),
}

impl Transaction {
    /// Handles an EndTxn request. `new_producer_id` is an unused producer ID, if the caller has
    /// allocated one.
    ///
    /// # Errors
    /// [`NeedsProducerId`] if the producer's epochs are exhausted and no ID was supplied.
    pub fn end(
        &mut self,
        now: Now,
        waiter: WaiterId,
        request: EndTxnParams,
        new_producer_id: Option<i64>,
        out: &mut Vec<Action>,
    ) -> Result<(), NeedsProducerId> {
        let bumps_epoch = request.version >= TRANSACTION_V2;
        let decision = match self.writing {
            Some(_) => Decision::Reject(ErrorCode::ConcurrentTransactions),
            None if bumps_epoch => self.decide_v2(request),
            None => self.decide_v1(request),
        };
        let response = match decision {
            Decision::End => {
                let next = self.prepared(
                    now,
                    (request.committed, request.version),
                    bumps_epoch,
                    new_producer_id,
                )?;
                let next_producer = next.successor();
                self.write(next, Some((waiter, Ok(next_producer))), out);
                return Ok(());
            }
            Decision::AlreadyEnded => Ok(self.metadata.successor()),
            Decision::Reject(code) => Err(code),
        };
        out.push(Action::Respond(waiter, response));
        Ok(())
    }

    /// Validates EndTxn under transaction version 2, where the epoch identifies the transaction.
    fn decide_v2(&self, request: EndTxnParams) -> Decision {
        let (metadata, producer, committed) = (&self.metadata, request.producer, request.committed);
        // The client retries with the last epoch of its old producer ID, having missed the new ID.
        let epochs_exhausted = metadata.epoch == 0
            && metadata.producer != producer.id
            && metadata.previous_producer_id == producer.id
            && producer.epoch == CLIENT_EPOCH_MAX;
        if metadata.producer != producer.id && !epochs_exhausted {
            return Decision::Reject(ErrorCode::InvalidProducerIdMapping);
        }
        let is_current = !epochs_exhausted && producer.epoch == metadata.epoch;
        let is_previous = epochs_exhausted || producer.epoch == metadata.epoch.saturating_sub(1);
        let same_outcome = match metadata.state {
            TxnState::PrepareCommit | TxnState::CompleteCommit => committed,
            TxnState::PrepareAbort | TxnState::CompleteAbort => !committed,
            TxnState::Empty | TxnState::Ongoing => false,
        };
        match metadata.state {
            TxnState::Ongoing if is_current => Decision::End,
            // The next transaction must wait for this one's markers.
            TxnState::PrepareCommit | TxnState::PrepareAbort if is_current => {
                Decision::Reject(ErrorCode::ConcurrentTransactions)
            }
            // An empty transaction cannot be committed. An abort bumps the epoch, which fences
            // delayed batches.
            TxnState::Empty | TxnState::CompleteCommit | TxnState::CompleteAbort if is_current => {
                match committed {
                    true => Decision::Reject(ErrorCode::InvalidTxnState),
                    false => Decision::End,
                }
            }
            TxnState::Empty | TxnState::Ongoing => Decision::Reject(ErrorCode::ProducerFenced),
            _ if !is_previous => Decision::Reject(ErrorCode::ProducerFenced),
            _ if !same_outcome => Decision::Reject(ErrorCode::InvalidTxnState),
            TxnState::PrepareCommit | TxnState::PrepareAbort => {
                Decision::Reject(ErrorCode::ConcurrentTransactions)
            }
            TxnState::CompleteCommit | TxnState::CompleteAbort => Decision::AlreadyEnded,
        }
    }

    /// Validates EndTxn before transaction version 2, where only the state distinguishes a retry
    /// from an invalid request.
    ///
    /// A delayed request could end a later transaction (KAFKA-17754). A client closes the
    /// connection of a request that it abandons, so a request is rejected if its connection is
    /// older than the one that last added partitions.
    ///
    /// Connection pools and proxies also send valid requests on older connections, so the producer
    /// is not fenced: see [`STALE_CONNECTION`].
    fn decide_v1(&self, request: EndTxnParams) -> Decision {
        let metadata = &self.metadata;
        if request.producer.id != metadata.producer {
            return Decision::Reject(ErrorCode::InvalidProducerIdMapping);
        }
        if request.producer.epoch != metadata.epoch {
            return Decision::Reject(ErrorCode::ProducerFenced);
        }
        match (metadata.state, request.committed) {
            (TxnState::Ongoing, _) if request.connected < self.connected => {
                Decision::Reject(STALE_CONNECTION)
            }
            (TxnState::Ongoing, _) => Decision::End,
            (TxnState::PrepareCommit, true) | (TxnState::PrepareAbort, false) => {
                Decision::Reject(ErrorCode::ConcurrentTransactions)
            }
            (TxnState::CompleteCommit, true) | (TxnState::CompleteAbort, false) => {
                Decision::AlreadyEnded
            }
            _ => Decision::Reject(ErrorCode::InvalidTxnState),
        }
    }

    /// Returns the metadata that aborts the open transaction and fences its producer by bumping the
    /// epoch.
    pub(super) fn fenced(
        &self,
        now: Now,
        new_producer_id: Option<i64>,
    ) -> Result<TransactionMetadata, NeedsProducerId> {
        self.prepared(now, (false, self.metadata.version), true, new_producer_id)
    }

    /// Like [`Self::fenced`] when no other producer takes over: the current one may recover by
    /// sending InitProducerId with its epoch (KIP-360).
    pub(super) fn aborted_recoverably(
        &self,
        now: Now,
        new_producer_id: Option<i64>,
    ) -> Result<TransactionMetadata, NeedsProducerId> {
        Ok(TransactionMetadata {
            last_epoch: self.metadata.epoch,
            ..self.fenced(now, new_producer_id)?
        })
    }

    fn prepared(
        &self,
        now: Now,
        (committed, version): (bool, i16),
        bumps_epoch: bool,
        new_producer_id: Option<i64>,
    ) -> Result<TransactionMetadata, NeedsProducerId> {
        let mut next = self.metadata.clone();
        next.state = if committed { TxnState::PrepareCommit } else { TxnState::PrepareAbort };
        next.version = version;
        next.updated_ms = now.wall_ms;
        if self.metadata.state != TxnState::Ongoing {
            next.started_ms = now.wall_ms;
        }
        if bumps_epoch {
            if version >= TRANSACTION_V2 && self.metadata.epoch >= CLIENT_EPOCH_MAX {
                next.next_producer_id = new_producer_id.ok_or(NeedsProducerId)?;
            }
            next.last_epoch = if version >= TRANSACTION_V2 { self.metadata.epoch } else { -1 };
            if !mutation::on(Bug::EpochNotBumped) {
                next.epoch = self.metadata.epoch.saturating_add(1);
            }
        }
        Ok(next)
    }
}
