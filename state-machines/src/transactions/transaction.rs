//! One transactional id as a value: who its producer is, and where its transaction stands.
//!
//! The machine does nothing by itself. It is told what arrived and what time it is, and gives back what must happen:
//! answers to those who wait, records to be written, markers for the partitions. It reads no clock, draws no number and
//! never waits.
//!
//! ```text
//!         partitions join           EndTxn, time-out, another producer      every partition has its marker
//!   Empty ───────────────▶ Ongoing ───────────────────────────────────▶ Prepare… ─────────────────────────▶ Complete…
//!     ▲                       ▲                                                                                │
//!     └──── InitProducerId ───┴──────────────────────────── the next transaction ──────────────────────────────┘
//! ```
//! The verdict stands once Prepare… is on disk: whatever fails afterwards, the same markers are written until all are.

use std::collections::BTreeSet;
use std::rc::Rc;

use protocol::ErrorCode;
use runtime::Nanos;

use crate::Now;

mod end;
mod facts;
mod init;

pub use end::{End, STALE_CONNECTION};
pub use facts::{Facts, State};
pub use init::Init;

/// Somebody who waits for an answer, by a number that the caller chose.
pub type Asker = u64;

/// A partition by its topic's name.
pub type Place = (Rc<str>, i32);

/// From this version of its protocol on a client gets an epoch for each transaction (KIP-890).
pub const EPOCH_EACH: i16 = 2;
/// The last epoch that a client is given. One more is left to fence it with.
pub const EPOCH_LAST: i16 = i16::MAX - 1;
/// What could not be written is tried again after so long.
const AGAIN_MS: i64 = 500;

/// A producer, as it names itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Producer {
    pub id: i64,
    pub epoch: i16,
}

/// Who has partitions join a transaction.
#[derive(Debug, Clone, Copy)]
pub struct Joining {
    pub producer: Producer,
    /// By which rules: see [`EPOCH_EACH`].
    pub version: i16,
    /// When the client has connected; the beginning of time where another broker asks for it.
    pub connected: Nanos,
}

/// What one who asks is told: the producer of the next transaction.
pub type Answer = Result<Producer, ErrorCode>;

/// What must happen, in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Answer a request.
    Tell(Asker, Answer),
    /// Write this value under the id's key, and say what became of it with [`Transaction::written`].
    Write(Vec<u8>),
    /// Write markers until every partition has one; say which have with [`Transaction::marked`].
    Mark(Marks),
}

/// Markers that are to be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Marks {
    pub producer: Producer,
    pub committed: bool,
    pub version: i16,
    pub places: Vec<Place>,
}

/// Another producer id is needed, one that nobody has had. Nothing has happened: ask again with one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NeedsId;

/// A change on its way to the disk.
#[derive(Debug)]
struct Writing {
    next: Facts,
    told: Option<(Asker, Answer)>,
}

/// See the module.
#[derive(Debug)]
pub struct Transaction {
    facts: Facts,
    writing: Option<Writing>,
    /// What has no marker yet.
    unmarked: BTreeSet<Place>,
    /// Not before this moment is tried again what could not be written.
    again_ms: i64,
    /// When the newest connection was made over which partitions have joined the open transaction.
    connected: Nanos,
}

impl Default for Transaction {
    fn default() -> Self {
        Self::new()
    }
}

impl Transaction {
    /// An id that nobody has heard of.
    pub fn new() -> Self {
        Self::restore(Facts::default())
    }

    /// As its newest record says. See [`Self::resume`].
    pub fn restore(facts: Facts) -> Self {
        let (unmarked, connected) = (BTreeSet::new(), Nanos::ZERO);
        Self { facts, writing: None, unmarked, again_ms: i64::MIN, connected }
    }

    /// What is known of it.
    pub fn facts(&self) -> &Facts {
        &self.facts
    }

    /// What has no marker yet, if the transaction has ended.
    pub fn unmarked(&self) -> &BTreeSet<Place> {
        &self.unmarked
    }

    /// Whether nothing was ever written of it, nor is about to be.
    pub fn is_unwritten(&self) -> bool {
        self.facts.epoch < 0 && self.writing.is_none()
    }

    /// Whether nothing is being written about it, and its last transaction has all markers if it has ended.
    pub fn is_settled(&self) -> bool {
        self.writing.is_none() && self.facts.state.verdict().is_none()
    }

    /// Whether a transaction is open, or is about to be.
    pub fn is_open(&self) -> bool {
        self.facts.state == State::Ongoing
            || self.writing.as_ref().is_some_and(|it| it.next.state == State::Ongoing)
    }

    /// Goes on after a start: a verdict that stands gets its markers.
    pub fn resume(&mut self, now: Now, out: &mut Vec<Action>) {
        if self.facts.state.verdict().is_some() {
            self.mark(now, out);
        }
    }

    /// When it is to be woken, in milliseconds since 1970.
    pub fn due_ms(&self) -> Option<i64> {
        if self.writing.is_some() {
            return None;
        }
        match self.facts.state {
            State::Ongoing => Some(self.facts.ends_ms().max(self.again_ms)),
            State::PrepareCommit | State::PrepareAbort if self.unmarked.is_empty() => {
                Some(self.again_ms)
            }
            _ => None,
        }
    }

    /// Time has passed. `fresh` is a producer id that nobody has had, if the caller has drawn one. Gives whether a transaction
    /// has taken too long and is aborted.
    ///
    /// # Errors
    /// One is needed.
    pub fn tick(
        &mut self,
        now: Now,
        fresh: Option<i64>,
        out: &mut Vec<Action>,
    ) -> Result<bool, NeedsId> {
        if self.due_ms().is_none_or(|due| now.wall_ms < due) {
            return Ok(false);
        }
        let is_late = self.facts.state == State::Ongoing;
        if is_late {
            let next = self.aborted_recoverably(now, fresh)?;
            self.write(next, None, out);
        } else {
            self.complete(now, out);
        }
        Ok(is_late)
    }

    /// Nothing can be done now about what is due.
    pub fn put_off(&mut self, now: Now) {
        self.again_ms = now.wall_ms + AGAIN_MS;
    }

    /// The transaction is about to write to these partitions.
    pub fn add(
        &mut self,
        now: Now,
        asker: Asker,
        joining: Joining,
        places: &[Place],
        out: &mut Vec<Action>,
    ) {
        let Joining { producer, version, connected } = joining;
        if let Err(code) = self.check(producer) {
            return out.push(Action::Tell(asker, Err(code)));
        }
        let is_open = self.facts.state == State::Ongoing;
        self.connected = if is_open { self.connected.max(connected) } else { connected };
        if is_open && places.iter().all(|place| self.facts.places.contains(place)) {
            return out.push(Action::Tell(asker, Ok(producer)));
        }
        let mut next = self.facts.clone();
        next.places.extend(places.iter().cloned());
        next.state = State::Ongoing;
        next.version = version;
        next.updated_ms = now.wall_ms;
        if !is_open {
            next.started_ms = now.wall_ms;
        }
        self.write(next, Some((asker, Ok(producer))), out);
    }

    /// Which of these partitions are in the producer's open transaction.
    ///
    /// # Errors
    /// It has none, as far as can be said now.
    pub fn verify(&self, producer: Producer, places: &[Place]) -> Result<Vec<bool>, ErrorCode> {
        self.check(producer)?;
        Ok(places.iter().map(|place| self.facts.places.contains(place)).collect())
    }

    /// Whether a producer may go on with its transaction, in Kafka's order of checks.
    fn check(&self, producer: Producer) -> Result<(), ErrorCode> {
        if self.writing.is_some() {
            // First of all: a client may have the id that is being written.
            return Err(ErrorCode::ConcurrentTransactions);
        }
        if producer.id != self.facts.producer {
            return Err(ErrorCode::InvalidProducerIdMapping);
        }
        if producer.epoch != self.facts.epoch {
            return Err(ErrorCode::ProducerFenced);
        }
        match self.facts.state.verdict() {
            Some(_) => Err(ErrorCode::ConcurrentTransactions),
            None => Ok(()),
        }
    }

    fn write(&mut self, next: Facts, told: Option<(Asker, Answer)>, out: &mut Vec<Action>) {
        out.push(Action::Write(next.value()));
        self.writing = Some(Writing { next, told });
    }

    /// What was to be written is on disk, or could not be written.
    pub fn written(&mut self, now: Now, outcome: Result<(), ErrorCode>, out: &mut Vec<Action>) {
        let Some(Writing { next, told }) = self.writing.take() else { return };
        if let Err(code) = outcome {
            self.again_ms = now.wall_ms + AGAIN_MS;
            out.extend(told.map(|(asker, _)| Action::Tell(asker, Err(code))));
            return;
        }
        self.facts = next;
        out.extend(told.map(|(asker, answer)| Action::Tell(asker, answer)));
        if self.facts.state.verdict().is_some() {
            self.mark(now, out);
        }
    }

    /// Has every partition told how the transaction ended.
    fn mark(&mut self, now: Now, out: &mut Vec<Action>) {
        self.unmarked = self.facts.places.clone();
        if self.unmarked.is_empty() {
            return self.complete(now, out);
        }
        out.push(Action::Mark(Marks {
            producer: Producer { id: self.facts.producer, epoch: self.facts.epoch },
            committed: self.facts.state == State::PrepareCommit,
            version: self.facts.version,
            places: self.unmarked.iter().cloned().collect(),
        }));
    }

    /// These partitions have their marker, on every replica that counts, or are gone.
    pub fn marked(&mut self, now: Now, places: &[Place], out: &mut Vec<Action>) {
        for place in places {
            self.unmarked.remove(place);
        }
        if self.unmarked.is_empty() && self.facts.state.verdict().is_some() {
            self.complete(now, out);
        }
    }

    fn complete(&mut self, now: Now, out: &mut Vec<Action>) {
        if self.writing.is_some() {
            return;
        }
        let next = self.facts.completed(now.wall_ms);
        self.write(next, None, out);
    }

    /// Whether nobody has used it since `before_ms`, so that it can be forgotten.
    pub fn is_idle_since(&self, before_ms: i64) -> bool {
        let is_open = self.facts.state == State::Ongoing;
        self.is_settled() && !is_open && self.facts.updated_ms <= before_ms
    }

    /// It is about to be forgotten: until that is on disk, or failed, nobody may use it. See [`Self::written`].
    pub fn forget(&mut self) {
        self.writing = Some(Writing { next: self.facts.clone(), told: None });
    }
}

#[cfg(test)]
mod tests;
