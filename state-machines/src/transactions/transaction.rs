//! The state machine of one transactional ID: its producer and the state of its transaction.
//!
//! The state machine is pure. It receives requests and the current time, and returns actions:
//! responses to send, records to write, and markers for partitions. It reads no clock, uses no
//! randomness and never blocks.
//!
//! ```text
//!        add partitions       EndTxn, timeout, new producer         all markers written
//!   Empty ────────────▶ Ongoing ─────────────────────────▶ Prepare… ──────────────────▶ Complete…
//!     ▲                    ▲                                                               │
//!     └── InitProducerId ──┴────────────────────── next transaction ───────────────────────┘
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
mod init;
mod metadata;

pub use end::{EndTxnParams, STALE_CONNECTION};
pub use init::InitProducerParams;
pub use metadata::{TransactionMetadata, TxnState};

/// Identifies a pending request. The caller chooses the number.
pub type WaiterId = u64;

/// A topic name and a partition index.
pub type NamedPartition = (Rc<str>, i32);

/// The transaction version from which the producer epoch is bumped for every transaction (KIP-890).
pub const TRANSACTION_V2: i16 = 2;
/// The highest epoch given to a client. One more epoch is reserved for fencing it.
pub const CLIENT_EPOCH_MAX: i16 = i16::MAX - 1;
/// Delay before retrying a failed write.
const RETRY_BACKOFF_MS: i64 = 500;
/// The most topics in one transaction. Its record must fit a batch, or it could never be ended.
const TOPICS_MAX: usize = 20_000;

/// A producer ID and epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerIdAndEpoch {
    pub id: i64,
    pub epoch: i16,
}

/// The sender of an AddPartitionsToTxn request.
#[derive(Debug, Clone, Copy)]
pub struct AddPartitionsParams {
    pub producer: ProducerIdAndEpoch,
    /// The client's transaction version; see [`TRANSACTION_V2`].
    pub version: i16,
    /// When the client's connection was opened; zero for requests from a broker.
    pub connected: Nanos,
}

/// The result of a request: the producer ID and epoch to use next, or an error code.
pub type TransactionResponse = Result<ProducerIdAndEpoch, ErrorCode>;

/// An effect that the caller must perform. Actions must be performed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Send a response.
    Respond(WaiterId, TransactionResponse),
    /// Write this value under the ID's key, and report the outcome with
    /// [`Transaction::on_write_complete`].
    Write(Vec<u8>),
    /// Write a marker to every partition, and report progress with
    /// [`Transaction::on_markers_written`].
    WriteMarkers(TxnMarkers),
}

/// The markers to write for an ended transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxnMarkers {
    pub producer: ProducerIdAndEpoch,
    pub committed: bool,
    pub version: i16,
    /// When the transaction started, in Unix milliseconds.
    pub started_ms: i64,
    pub partitions: Vec<NamedPartition>,
}

/// The operation needs a newly allocated producer ID. Nothing has changed; call it again with one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NeedsProducerId;

/// A state change that is being written, and the response to send when it is committed.
#[derive(Debug)]
struct PendingWrite {
    next: TransactionMetadata,
    reply: Option<(WaiterId, TransactionResponse)>,
}

/// The state machine of one transactional ID. See the module documentation.
#[derive(Debug)]
pub struct Transaction {
    metadata: TransactionMetadata,
    writing: Option<PendingWrite>,
    /// The partitions that have no marker yet.
    unmarked: BTreeSet<NamedPartition>,
    /// The earliest time to retry a failed write, in milliseconds since the Unix epoch.
    retry_at_ms: i64,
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
        Self::restore(TransactionMetadata::default())
    }

    /// Restores the state from the ID's latest record. Call [`Self::resume`] afterwards.
    pub fn restore(metadata: TransactionMetadata) -> Self {
        let (unmarked, connected) = (BTreeSet::new(), Nanos::ZERO);
        Self { metadata, writing: None, unmarked, retry_at_ms: i64::MIN, connected }
    }

    /// Returns the committed metadata.
    pub fn metadata(&self) -> &TransactionMetadata {
        &self.metadata
    }

    /// Returns the partitions of an ended transaction that have no marker yet.
    pub fn unmarked(&self) -> &BTreeSet<NamedPartition> {
        &self.unmarked
    }

    /// Whether no record has been written for the ID and no write is pending.
    pub fn is_unwritten(&self) -> bool {
        self.metadata.epoch < 0 && self.writing.is_none()
    }

    /// Whether no write is pending and no markers are outstanding.
    pub fn is_settled(&self) -> bool {
        self.writing.is_none() && self.metadata.state.prepared_result().is_none()
    }

    /// Whether a transaction is open, or a pending write will open one.
    pub fn is_open(&self) -> bool {
        self.metadata.state == TxnState::Ongoing
            || self.writing.as_ref().is_some_and(|it| it.next.state == TxnState::Ongoing)
    }

    /// Resumes after loading: writes the markers of a transaction in a Prepare state.
    pub fn resume(&mut self, now: Now, out: &mut Vec<Action>) {
        if self.metadata.state.prepared_result().is_some() {
            self.start_markers(now, out);
        }
    }

    /// Returns when [`Self::tick`] must next be called, in milliseconds since the Unix epoch.
    pub fn due_ms(&self) -> Option<i64> {
        if self.writing.is_some() {
            return None;
        }
        match self.metadata.state {
            TxnState::Ongoing => Some(self.metadata.deadline_ms().max(self.retry_at_ms)),
            TxnState::PrepareCommit | TxnState::PrepareAbort if self.unmarked.is_empty() => {
                Some(self.retry_at_ms)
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
        new_producer_id: Option<i64>,
        out: &mut Vec<Action>,
    ) -> Result<bool, NeedsProducerId> {
        if self.due_ms().is_none_or(|due| now.wall_ms < due) {
            return Ok(false);
        }
        let timed_out = self.metadata.state == TxnState::Ongoing;
        if timed_out {
            let next = self.aborted_recoverably(now, new_producer_id)?;
            self.write(next, None, out);
        } else {
            self.complete(now, out);
        }
        Ok(timed_out)
    }

    /// Postpones the due work by the retry backoff.
    pub fn postpone(&mut self, now: Now) {
        self.retry_at_ms = now.wall_ms + RETRY_BACKOFF_MS;
    }

    /// Adds partitions to the transaction, starting one if none is open.
    pub fn add(
        &mut self,
        now: Now,
        waiter: WaiterId,
        params: AddPartitionsParams,
        partitions: &[NamedPartition],
        out: &mut Vec<Action>,
    ) {
        let AddPartitionsParams { producer, version, connected } = params;
        if let Err(code) = self.check(producer) {
            return out.push(Action::Respond(waiter, Err(code)));
        }
        let is_open = self.metadata.state == TxnState::Ongoing;
        self.connected = if is_open { self.connected.max(connected) } else { connected };
        if is_open
            && partitions.iter().all(|partition| self.metadata.partitions.contains(partition))
        {
            return out.push(Action::Respond(waiter, Ok(producer)));
        }
        let mut next = self.metadata.clone();
        next.partitions.extend(partitions.iter().cloned());
        let pairs = next.partitions.iter().zip(next.partitions.iter().skip(1));
        if pairs.filter(|(a, b)| a.0 != b.0).count() >= TOPICS_MAX {
            return out.push(Action::Respond(waiter, Err(ErrorCode::InvalidRequest)));
        }
        next.state = TxnState::Ongoing;
        next.version = version;
        next.updated_ms = now.wall_ms;
        if !is_open {
            next.started_ms = now.wall_ms;
        }
        self.write(next, Some((waiter, Ok(producer))), out);
    }

    /// Returns, for each of `partitions`, whether it is part of the producer's open transaction.
    ///
    /// # Errors
    /// The producer ID or epoch does not match, or a write or markers are pending.
    pub fn verify(
        &self,
        producer: ProducerIdAndEpoch,
        partitions: &[NamedPartition],
    ) -> Result<Vec<bool>, ErrorCode> {
        self.check(producer)?;
        Ok(partitions
            .iter()
            .map(|partition| self.metadata.partitions.contains(partition))
            .collect())
    }

    /// Checks that the producer may continue its transaction, in the same order as Kafka.
    fn check(&self, producer: ProducerIdAndEpoch) -> Result<(), ErrorCode> {
        if self.writing.is_some() {
            // Check this first: the client may already have the producer ID that is being written.
            return Err(ErrorCode::ConcurrentTransactions);
        }
        if producer.id != self.metadata.producer {
            return Err(ErrorCode::InvalidProducerIdMapping);
        }
        if producer.epoch != self.metadata.epoch {
            return Err(ErrorCode::ProducerFenced);
        }
        match self.metadata.state.prepared_result() {
            Some(_) => Err(ErrorCode::ConcurrentTransactions),
            None => Ok(()),
        }
    }

    fn write(
        &mut self,
        next: TransactionMetadata,
        reply: Option<(WaiterId, TransactionResponse)>,
        out: &mut Vec<Action>,
    ) {
        debug_assert!(
            self.writing.is_none(),
            "only one write may be pending for a transactional ID"
        );
        debug_assert!(
            self.metadata.state.may_become(next.state),
            "illegal transaction state transition from {:?} to {:?}",
            self.metadata.state,
            next.state
        );
        debug_assert!(
            next.producer != self.metadata.producer || next.epoch >= self.metadata.epoch,
            "the epoch of a producer ID must not decrease"
        );
        out.push(Action::Write(next.value()));
        self.writing = Some(PendingWrite { next, reply });
    }

    /// Handles the outcome of an [`Action::Write`].
    pub fn on_write_complete(
        &mut self,
        now: Now,
        outcome: Result<(), ErrorCode>,
        out: &mut Vec<Action>,
    ) {
        let Some(PendingWrite { next, reply }) = self.writing.take() else { return };
        if let Err(code) = outcome {
            self.retry_at_ms = now.wall_ms + RETRY_BACKOFF_MS;
            out.extend(reply.map(|(waiter, _)| Action::Respond(waiter, Err(code))));
            return;
        }
        self.metadata = next;
        out.extend(reply.map(|(waiter, response)| Action::Respond(waiter, response)));
        if self.metadata.state.prepared_result().is_some() {
            self.start_markers(now, out);
        }
    }

    /// Starts writing markers to all partitions of the transaction.
    fn start_markers(&mut self, now: Now, out: &mut Vec<Action>) {
        self.unmarked = self.metadata.partitions.clone();
        if self.unmarked.is_empty() {
            return self.complete(now, out);
        }
        out.push(Action::WriteMarkers(TxnMarkers {
            producer: ProducerIdAndEpoch { id: self.metadata.producer, epoch: self.metadata.epoch },
            committed: self.metadata.state == TxnState::PrepareCommit,
            version: self.metadata.version,
            started_ms: self.metadata.started_ms,
            partitions: self.unmarked.iter().cloned().collect(),
        }));
    }

    /// Records that `partitions` have their marker on all in-sync replicas, or have been deleted.
    pub fn on_markers_written(
        &mut self,
        now: Now,
        partitions: &[NamedPartition],
        out: &mut Vec<Action>,
    ) {
        for partition in partitions {
            self.unmarked.remove(partition);
        }
        if self.unmarked.is_empty() && self.metadata.state.prepared_result().is_some() {
            self.complete(now, out);
        }
    }

    fn complete(&mut self, now: Now, out: &mut Vec<Action>) {
        if self.writing.is_some() {
            return;
        }
        debug_assert!(
            self.unmarked.is_empty(),
            "a transaction completes only after all its markers"
        );
        let next = self.metadata.completed(now.wall_ms);
        self.write(next, None, out);
    }

    /// Whether the ID has been unused since `before_ms` and can be deleted.
    pub fn is_idle_since(&self, before_ms: i64) -> bool {
        let is_open = self.metadata.state == TxnState::Ongoing;
        self.is_settled() && !is_open && self.metadata.updated_ms <= before_ms
    }

    /// Blocks all requests while the ID's tombstone is being written. See
    /// [`Self::on_write_complete`].
    pub fn begin_delete(&mut self) {
        self.writing = Some(PendingWrite { next: self.metadata.clone(), reply: None });
    }
}

#[cfg(test)]
mod tests;
