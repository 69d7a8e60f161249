//! InitProducerId handling, which fences any previous producer with the same transactional ID.

use std::collections::BTreeSet;

use protocol::ErrorCode;

use super::{
    Action, CLIENT_EPOCH_MAX, NeedsProducerId, ProducerIdAndEpoch, Transaction,
    TransactionMetadata, TxnState, WaiterId,
};
use crate::Now;

/// An InitProducerId request, as input to the state machine.
#[derive(Debug, Clone, Copy)]
pub struct InitProducerParams {
    /// The transaction timeout that the producer requests.
    pub timeout_ms: i32,
    /// The producer's current ID and epoch, if it is recovering from an error (KIP-360).
    pub expected: Option<ProducerIdAndEpoch>,
}

impl Transaction {
    /// Handles an InitProducerId request. `new_producer_id` is an unused producer ID, if the caller
    /// has allocated one.
    ///
    /// # Errors
    /// [`NeedsProducerId`] if the transactional ID is new or its epochs are exhausted, and no ID
    /// was supplied.
    pub fn init(
        &mut self,
        now: Now,
        waiter: WaiterId,
        request: InitProducerParams,
        new_producer_id: Option<i64>,
        out: &mut Vec<Action>,
    ) -> Result<(), NeedsProducerId> {
        let code = if self.writing.is_some() {
            ErrorCode::ConcurrentTransactions
        } else if !self.matches_producer(request.expected) {
            ErrorCode::ProducerFenced
        } else {
            match self.metadata.state {
                TxnState::PrepareCommit | TxnState::PrepareAbort => {
                    ErrorCode::ConcurrentTransactions
                }
                TxnState::Ongoing => {
                    // Abort the open transaction first. The client retries after
                    // `ConcurrentTransactions`.
                    let current = ProducerIdAndEpoch {
                        id: self.metadata.producer,
                        epoch: self.metadata.epoch,
                    };
                    let next = match request.expected == Some(current) {
                        true => self.aborted_recoverably(now, new_producer_id)?,
                        false => self.fenced(now, new_producer_id)?,
                    };
                    let reply = (waiter, Err(ErrorCode::ConcurrentTransactions));
                    self.write(next, Some(reply), out);
                    return Ok(());
                }
                TxnState::Empty | TxnState::CompleteCommit | TxnState::CompleteAbort => {
                    match self.renewed(now, request, new_producer_id)? {
                        Some(next) => {
                            let producer =
                                ProducerIdAndEpoch { id: next.producer, epoch: next.epoch };
                            self.write(next, Some((waiter, Ok(producer))), out);
                            return Ok(());
                        }
                        None => ErrorCode::ProducerFenced,
                    }
                }
            }
        };
        out.push(Action::Respond(waiter, Err(code)));
        Ok(())
    }

    /// Whether the producer ID in the request, if any, belongs to this transactional ID. The epoch
    /// is validated later.
    fn matches_producer(&self, expected: Option<ProducerIdAndEpoch>) -> bool {
        let metadata = &self.metadata;
        expected.is_none_or(|it| {
            metadata.epoch < 0
                || it.id == metadata.producer
                || it.id == metadata.previous_producer_id && it.epoch >= CLIENT_EPOCH_MAX
        })
    }

    /// Returns the metadata with the next epoch, or with a new producer ID if the epochs are
    /// exhausted. Returns `None` if the requesting producer has been fenced.
    fn renewed(
        &self,
        now: Now,
        request: InitProducerParams,
        new_producer_id: Option<i64>,
    ) -> Result<Option<TransactionMetadata>, NeedsProducerId> {
        let metadata = &self.metadata;
        let expected = request.expected.map(|it| it.epoch);
        let is_new = metadata.epoch < 0;
        // An abort may have used the epoch that is reserved for fencing, which no client may get.
        let is_current = |epoch| {
            epoch == metadata.epoch
                || metadata.epoch > CLIENT_EPOCH_MAX && epoch == metadata.last_epoch
        };
        let epochs_exhausted =
            metadata.epoch >= CLIENT_EPOCH_MAX && expected.is_none_or(is_current);
        let mut next = TransactionMetadata {
            state: TxnState::Empty,
            partitions: BTreeSet::new(),
            timeout_ms: request.timeout_ms,
            started_ms: -1,
            updated_ms: now.wall_ms,
            ..metadata.clone()
        };
        if is_new || epochs_exhausted {
            next.producer = new_producer_id.ok_or(NeedsProducerId)?;
            next.previous_producer_id = metadata.producer;
            next.epoch = 0;
            next.last_epoch = expected.filter(|_| !is_new).unwrap_or(-1);
            return Ok(Some(next));
        }
        (next.epoch, next.last_epoch) = match expected {
            None => (metadata.epoch + 1, -1),
            Some(epoch) if epoch == metadata.epoch => (metadata.epoch + 1, metadata.epoch),
            // The request is a retry after a lost response.
            Some(epoch) if epoch == metadata.last_epoch => (metadata.epoch, metadata.last_epoch),
            Some(_) => return Ok(None),
        };
        Ok(Some(next))
    }
}
