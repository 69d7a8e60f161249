//! InitProducerId handling, which fences any previous producer with the same transactional ID.

use std::collections::BTreeSet;

use protocol::ErrorCode;

use super::{Action, Asker, EPOCH_LAST, Facts, NeedsId, Producer, State, Transaction};
use crate::Now;

/// An InitProducerId request, as input to the state machine.
#[derive(Debug, Clone, Copy)]
pub struct Init {
    /// The transaction timeout that the producer requests.
    pub timeout_ms: i32,
    /// The producer's current ID and epoch, if it is recovering from an error (KIP-360).
    pub known: Option<Producer>,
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
        asker: Asker,
        request: Init,
        fresh: Option<i64>,
        out: &mut Vec<Action>,
    ) -> Result<(), NeedsId> {
        let refusal = if self.writing.is_some() {
            ErrorCode::ConcurrentTransactions
        } else if !self.knows(request.known) {
            ErrorCode::ProducerFenced
        } else {
            match self.facts.state {
                State::PrepareCommit | State::PrepareAbort => ErrorCode::ConcurrentTransactions,
                State::Ongoing => {
                    // Abort the open transaction first. The client retries after
                    // `ConcurrentTransactions`.
                    let current = Producer { id: self.facts.producer, epoch: self.facts.epoch };
                    let next = match request.known == Some(current) {
                        true => self.aborted_recoverably(now, fresh)?,
                        false => self.fenced(now, fresh)?,
                    };
                    let told = (asker, Err(ErrorCode::ConcurrentTransactions));
                    self.write(next, Some(told), out);
                    return Ok(());
                }
                State::Empty | State::CompleteCommit | State::CompleteAbort => {
                    match self.renewed(now, request, fresh)? {
                        Some(next) => {
                            let told = Producer { id: next.producer, epoch: next.epoch };
                            self.write(next, Some((asker, Ok(told))), out);
                            return Ok(());
                        }
                        None => ErrorCode::ProducerFenced,
                    }
                }
            }
        };
        out.push(Action::Tell(asker, Err(refusal)));
        Ok(())
    }

    /// Whether the producer ID in the request, if any, belongs to this transactional ID. The epoch
    /// is validated later.
    fn knows(&self, known: Option<Producer>) -> bool {
        let facts = &self.facts;
        known.is_none_or(|it| {
            facts.epoch < 0
                || it.id == facts.producer
                || it.id == facts.previous && it.epoch >= EPOCH_LAST
        })
    }

    /// Returns the metadata with the next epoch, or with a new producer ID if the epochs are
    /// exhausted. Returns `None` if the requesting producer has been fenced.
    fn renewed(
        &self,
        now: Now,
        request: Init,
        fresh: Option<i64>,
    ) -> Result<Option<Facts>, NeedsId> {
        let facts = &self.facts;
        let known = request.known.map(|it| it.epoch);
        let is_new = facts.epoch < 0;
        // An abort may have used the epoch that is reserved for fencing, which no client may get.
        let is_current =
            |epoch| epoch == facts.epoch || facts.epoch > EPOCH_LAST && epoch == facts.last_epoch;
        let has_run_out = facts.epoch >= EPOCH_LAST && known.is_none_or(is_current);
        let mut next = Facts {
            state: State::Empty,
            places: BTreeSet::new(),
            timeout_ms: request.timeout_ms,
            started_ms: -1,
            updated_ms: now.wall_ms,
            ..facts.clone()
        };
        if is_new || has_run_out {
            next.producer = fresh.ok_or(NeedsId)?;
            next.previous = facts.producer;
            next.epoch = 0;
            next.last_epoch = known.filter(|_| !is_new).unwrap_or(-1);
            return Ok(Some(next));
        }
        (next.epoch, next.last_epoch) = match known {
            None => (facts.epoch + 1, -1),
            Some(epoch) if epoch == facts.epoch => (facts.epoch + 1, facts.epoch),
            // The request is a retry after a lost response.
            Some(epoch) if epoch == facts.last_epoch => (facts.epoch, facts.last_epoch),
            Some(_) => return Ok(None),
        };
        Ok(Some(next))
    }
}
