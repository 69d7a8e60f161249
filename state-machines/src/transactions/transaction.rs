//! The state machine of one transactional ID: its producer and the state of its transaction.
//!
//! The state machine is pure. It receives requests and the current time, and returns actions:
//! responses to send, records to write, and markers for partitions. It reads no clock, uses no
//! randomness and never blocks.
//!
//! ```text
//!        add partitions         EndTxn, timeout, new producer           all markers written
//!   Empty ────────────▶ Ongoing ────────────────────────────▶ Prepare… ────────────────────▶ Complete…
//!     ▲                    ▲                                                                    │
//!     └── InitProducerId ──┴──────────────────────── next transaction ──────────────────────────┘
//! ```
//!
//! The outcome is final once the Prepare… record is committed. After any later failure, the same
//! markers are written again until every partition has one.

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

/// Identifies a pending request. The caller chooses the number.
pub type Asker = u64;

/// A topic name and a partition index.
pub type Place = (Rc<str>, i32);

/// The transaction version from which the producer epoch is bumped for every transaction (KIP-890).
pub const EPOCH_EACH: i16 = 2;
/// The highest epoch given to a client. One more epoch is reserved for fencing it.
pub const EPOCH_LAST: i16 = i16::MAX - 1;
/// Delay before retrying a failed write.
const AGAIN_MS: i64 = 500;

/// A producer ID and epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Producer {
    pub id: i64,
    pub epoch: i16,
}

/// The sender of an AddPartitionsToTxn request.
#[derive(Debug, Clone, Copy)]
pub struct Joining {
    pub producer: Producer,
    /// The client's transaction version; see [`TRANSACTION_V2`].
    pub version: i16,
    /// When the client's connection was opened; zero for requests from a broker.
    pub connected: Nanos,
}

/// The result of a request: the producer ID and epoch to use next, or an error code.
pub type Answer = Result<Producer, ErrorCode>;

/// An effect that the caller must perform. Actions must be performed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Send a response.
    Tell(Asker, Answer),
    /// Write this value under the ID's key, and report the outcome with
    /// [`Transaction::on_write_complete`].
    Write(Vec<u8>),
    /// Write a marker to every partition, and report progress with
    /// [`Transaction::on_markers_written`].
    Mark(Marks),
}

/// The markers to write for an ended transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Marks {
    pub producer: Producer,
    pub committed: bool,
    pub version: i16,
    pub places: Vec<Place>,
}

/// The operation needs a newly allocated producer ID. Nothing has changed; call it again with one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NeedsId;

/// A state change that is being written, and the response to send when it is committed.
#[derive(Debug)]
struct Writing {
    next: Facts,
    told: Option<(Asker, Answer)>,
}

/// The state machine of one transactional ID. See the module documentation.
#[derive(Debug)]
pub struct Transaction {
    facts: Facts,
    writing: Option<Writing>,
    /// The partitions that have no marker yet.
    unmarked: BTreeSet<Place>,
    /// The earliest time to retry a failed write, in milliseconds since the Unix epoch.
    again_ms: i64,
    /// The opening time of the newest connection that has added partitions to the open transaction.
    connected: Nanos,
}

impl Default for Transaction {
    fn default() -> Self {
        Self::new()
    }
}

impl Transaction {
    /// Creates the state of a new transactional ID.
    pub fn new() -> Self {
        Self::restore(Facts::default())
    }

    /// Restores the state from the ID's latest record. Call [`Self::resume`] afterwards.
    pub fn restore(facts: Facts) -> Self {
        let (unmarked, connected) = (BTreeSet::new(), Nanos::ZERO);
        Self { facts, writing: None, unmarked, again_ms: i64::MIN, connected }
    }

    /// Returns the committed metadata.
    pub fn facts(&self) -> &Facts {
        &self.facts
    }

    /// Returns the partitions of an ended transaction that have no marker yet.
    pub fn unmarked(&self) -> &BTreeSet<Place> {
        &self.unmarked
    }

    /// Whether no record has been written for the ID and no write is pending.
    pub fn is_unwritten(&self) -> bool {
        self.facts.epoch < 0 && self.writing.is_none()
    }

    /// Whether no write is pending and no markers are outstanding.
    pub fn is_settled(&self) -> bool {
        self.writing.is_none() && self.facts.state.verdict().is_none()
    }

    /// Whether a transaction is open, or a pending write will open one.
    pub fn is_open(&self) -> bool {
        self.facts.state == State::Ongoing
            || self.writing.as_ref().is_some_and(|it| it.next.state == State::Ongoing)
    }

    /// Resumes after loading: writes the markers of a transaction in a Prepare state.
    pub fn resume(&mut self, now: Now, out: &mut Vec<Action>) {
        if self.facts.state.verdict().is_some() {
            self.mark(now, out);
        }
    }

    /// Returns when [`Self::tick`] must next be called, in milliseconds since the Unix epoch.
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

    /// Aborts a timed-out transaction, or retries a failed completion. Returns whether a
    /// transaction timed out. `new_producer_id` is an unused producer ID, if the caller has
    /// allocated one.
    ///
    /// # Errors
    /// [`NeedsProducerId`] if the producer's epochs are exhausted and no ID was supplied.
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

    /// Postpones the due work by the retry backoff.
    pub fn put_off(&mut self, now: Now) {
        self.again_ms = now.wall_ms + AGAIN_MS;
    }

    /// Adds partitions to the transaction, starting one if none is open.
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

    /// Returns, for each of `partitions`, whether it is part of the producer's open transaction.
    ///
    /// # Errors
    /// The producer ID or epoch does not match, or a write or markers are pending.
    pub fn verify(&self, producer: Producer, places: &[Place]) -> Result<Vec<bool>, ErrorCode> {
        self.check(producer)?;
        Ok(places.iter().map(|place| self.facts.places.contains(place)).collect())
    }

    /// Checks that the producer may continue its transaction, in the same order as Kafka.
    fn check(&self, producer: Producer) -> Result<(), ErrorCode> {
        if self.writing.is_some() {
            // Check this first: the client may already have the producer ID that is being written.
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

    /// Handles the outcome of an [`Action::Write`].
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

    /// Starts writing markers to all partitions of the transaction.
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

    /// Records that `partitions` have their marker on all in-sync replicas, or have been deleted.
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

    /// Whether the ID has been unused since `before_ms` and can be deleted.
    pub fn is_idle_since(&self, before_ms: i64) -> bool {
        let is_open = self.facts.state == State::Ongoing;
        self.is_settled() && !is_open && self.facts.updated_ms <= before_ms
    }

    /// Blocks all requests while the ID's tombstone is being written. See
    /// [`Self::on_write_complete`].
    pub fn forget(&mut self) {
        self.writing = Some(Writing { next: self.facts.clone(), told: None });
    }
}

#[cfg(test)]
mod tests;
