//! Ends a transaction: on EndTxn, on timeout, or when a new producer fences the current one.

use protocol::ErrorCode;
use protocol::mutation::{self, Bug};
use runtime::Nanos;

use super::{Action, Asker, EPOCH_EACH, EPOCH_LAST, Facts, NeedsId, Producer, State, Transaction};
use crate::Now;

/// An EndTxn request, as input to the state machine.
#[derive(Debug, Clone, Copy)]
pub struct End {
    pub producer: Producer,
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
enum Verdict {
    Ends,
    /// The transaction has already ended this way; the request is a retry after a lost response.
    HasEnded,
    Refused(ErrorCode),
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
        asker: Asker,
        request: End,
        fresh: Option<i64>,
        out: &mut Vec<Action>,
    ) -> Result<(), NeedsId> {
        let raises = request.version >= EPOCH_EACH;
        let verdict = match self.writing {
            Some(_) => Verdict::Refused(ErrorCode::ConcurrentTransactions),
            None if raises => self.judge(request),
            None => self.judge_classic(request),
        };
        let answer = match verdict {
            Verdict::Ends => {
                let next = self.ended(now, (request.committed, request.version), raises, fresh)?;
                let told = next.successor();
                self.write(next, Some((asker, Ok(told))), out);
                return Ok(());
            }
            Verdict::HasEnded => Ok(self.facts.successor()),
            Verdict::Refused(code) => Err(code),
        };
        out.push(Action::Tell(asker, answer));
        Ok(())
    }

    /// Validates EndTxn under transaction version 2, where the epoch identifies the transaction.
    fn judge(&self, request: End) -> Verdict {
        let (facts, producer, committed) = (&self.facts, request.producer, request.committed);
        // The client retries with the last epoch of its old producer ID, having missed the new ID.
        let ran_out = facts.epoch == 0
            && facts.producer != producer.id
            && facts.previous == producer.id
            && producer.epoch == EPOCH_LAST;
        if facts.producer != producer.id && !ran_out {
            return Verdict::Refused(ErrorCode::InvalidProducerIdMapping);
        }
        let is_current = !ran_out && producer.epoch == facts.epoch;
        let is_last = ran_out || producer.epoch == facts.epoch.saturating_sub(1);
        let ended_so = match facts.state {
            State::PrepareCommit | State::CompleteCommit => committed,
            State::PrepareAbort | State::CompleteAbort => !committed,
            State::Empty | State::Ongoing => false,
        };
        match facts.state {
            State::Ongoing if is_current => Verdict::Ends,
            // The next transaction must wait for this one's markers.
            State::PrepareCommit | State::PrepareAbort if is_current => {
                Verdict::Refused(ErrorCode::ConcurrentTransactions)
            }
            // An empty transaction cannot be committed. An abort bumps the epoch, which fences
            // delayed batches.
            State::Empty | State::CompleteCommit | State::CompleteAbort if is_current => {
                match committed {
                    true => Verdict::Refused(ErrorCode::InvalidTxnState),
                    false => Verdict::Ends,
                }
            }
            State::Empty | State::Ongoing => Verdict::Refused(ErrorCode::ProducerFenced),
            _ if !is_last => Verdict::Refused(ErrorCode::ProducerFenced),
            _ if !ended_so => Verdict::Refused(ErrorCode::InvalidTxnState),
            State::PrepareCommit | State::PrepareAbort => {
                Verdict::Refused(ErrorCode::ConcurrentTransactions)
            }
            State::CompleteCommit | State::CompleteAbort => Verdict::HasEnded,
        }
    }

    /// Without that, only what the state says can tell a repeated request from a wrong one.
    ///
    /// A request that was held up on the way could decide about a later transaction (KAFKA-17754). A client gives up the
    /// connection of a request that it no longer waits for: what comes by an older connection than the one over which the
    /// transaction has grown is not meant for it.
    ///
    /// Connection pools and proxies also send valid requests on older connections, so the producer
    /// is not fenced: see [`STALE_CONNECTION`].
    fn judge_classic(&self, request: End) -> Verdict {
        let facts = &self.facts;
        if request.producer.id != facts.producer {
            return Verdict::Refused(ErrorCode::InvalidProducerIdMapping);
        }
        if request.producer.epoch != facts.epoch {
            return Verdict::Refused(ErrorCode::ProducerFenced);
        }
        match (facts.state, request.committed) {
            (State::Ongoing, _) if request.connected < self.connected => {
                Verdict::Refused(STALE_CONNECTION)
            }
            (State::Ongoing, _) => Verdict::Ends,
            (State::PrepareCommit, true) | (State::PrepareAbort, false) => {
                Verdict::Refused(ErrorCode::ConcurrentTransactions)
            }
            (State::CompleteCommit, true) | (State::CompleteAbort, false) => Verdict::HasEnded,
            _ => Verdict::Refused(ErrorCode::InvalidTxnState),
        }
    }

    /// Returns the metadata that aborts the open transaction and fences its producer by bumping the
    /// epoch.
    pub(super) fn fenced(&self, now: Now, fresh: Option<i64>) -> Result<Facts, NeedsId> {
        self.ended(now, (false, self.facts.version), true, fresh)
    }

    /// Like [`Self::fenced`] when no other producer takes over: the current one may recover by
    /// sending InitProducerId with its epoch (KIP-360).
    pub(super) fn aborted_recoverably(
        &self,
        now: Now,
        fresh: Option<i64>,
    ) -> Result<Facts, NeedsId> {
        Ok(Facts { last_epoch: self.facts.epoch, ..self.fenced(now, fresh)? })
    }

    fn ended(
        &self,
        now: Now,
        (committed, version): (bool, i16),
        raises: bool,
        fresh: Option<i64>,
    ) -> Result<Facts, NeedsId> {
        let mut next = self.facts.clone();
        next.state = if committed { State::PrepareCommit } else { State::PrepareAbort };
        next.version = version;
        next.updated_ms = now.wall_ms;
        if self.facts.state != State::Ongoing {
            next.started_ms = now.wall_ms;
        }
        if raises {
            if version >= EPOCH_EACH && self.facts.epoch >= EPOCH_LAST {
                next.next = fresh.ok_or(NeedsId)?;
            }
            next.last_epoch = if version >= EPOCH_EACH { self.facts.epoch } else { -1 };
            if !mutation::on(Bug::EpochNotBumped) {
                next.epoch = self.facts.epoch.saturating_add(1);
            }
        }
        Ok(next)
    }
}
