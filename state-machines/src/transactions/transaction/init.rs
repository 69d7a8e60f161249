//! A producer begins with a transactional id: whoever had it before is fenced.

use std::collections::BTreeSet;

use protocol::ErrorCode;

use super::{Action, Asker, EPOCH_LAST, Facts, NeedsId, Producer, State, Transaction};
use crate::Now;

/// What a producer says that begins.
#[derive(Debug, Clone, Copy)]
pub struct Init {
    /// After so long its transactions are to be aborted.
    pub timeout_ms: i32,
    /// Who it was, if it goes on after an error (KIP-360).
    pub known: Option<Producer>,
}

impl Transaction {
    /// A producer begins. `fresh` is a producer id that nobody has had, if the caller has drawn one.
    ///
    /// # Errors
    /// One is needed.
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
                    // The client comes again, and finds it aborted.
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

    /// Whether a producer that says who it was can be the one that is known here. Its epoch is looked at later.
    fn knows(&self, known: Option<Producer>) -> bool {
        let facts = &self.facts;
        known.is_none_or(|it| {
            facts.epoch < 0
                || it.id == facts.producer
                || it.id == facts.previous && it.epoch >= EPOCH_LAST
        })
    }

    /// The next epoch, or another producer if there is none; nothing if somebody else has begun since.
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
            // It asks again because the answer was lost.
            Some(epoch) if epoch == facts.last_epoch => (facts.epoch, facts.last_epoch),
            Some(_) => return Ok(None),
        };
        Ok(Some(next))
    }
}
