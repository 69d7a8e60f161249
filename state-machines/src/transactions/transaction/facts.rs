//! What is known of a transactional id, and the record that says so.

use std::collections::BTreeSet;
use std::rc::Rc;

use protocol::kafka::group_log::GroupValue;
use protocol::kafka::transaction_log::{PartitionsSchema, TransactionLogValue};

use super::{EPOCH_EACH, Place, Producer};

/// Where a transactional id stands, with Kafka's numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum State {
    /// Its producer has no transaction.
    #[default]
    Empty = 0,
    /// There is an open one.
    Ongoing = 1,
    /// It is committed; not every partition knows yet.
    PrepareCommit = 2,
    /// It is aborted; not every partition knows yet.
    PrepareAbort = 3,
    /// The last one was committed.
    CompleteCommit = 4,
    /// The last one was aborted.
    CompleteAbort = 5,
}

impl State {
    pub const ALL: [Self; 6] = [
        Self::Empty,
        Self::Ongoing,
        Self::PrepareCommit,
        Self::PrepareAbort,
        Self::CompleteCommit,
        Self::CompleteAbort,
    ];

    /// Kafka's word for it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::PrepareCommit => "PrepareCommit",
            Self::PrepareAbort => "PrepareAbort",
            Self::CompleteCommit => "CompleteCommit",
            Self::CompleteAbort => "CompleteAbort",
        }
    }

    /// Whether the transaction is committed, while markers still have to say so.
    pub const fn verdict(self) -> Option<bool> {
        match self {
            Self::PrepareCommit => Some(true),
            Self::PrepareAbort => Some(false),
            _ => None,
        }
    }
}

/// What is known of a transactional id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Facts {
    pub state: State,
    /// Its producer, or -1 if it never had one.
    pub producer: i64,
    /// The producer's epoch, or -1.
    pub epoch: i16,
    /// The epoch that the client knew before, if nobody else has begun since; else -1. Only in memory: a client that repeats
    /// its request after a start is fenced.
    pub last_epoch: i16,
    /// The producer before this one, whose epochs ran out, or -1.
    pub previous: i64,
    /// The producer of the next transaction if the epochs of this one have run out, else -1.
    pub next: i64,
    /// After so long a transaction is aborted.
    pub timeout_ms: i32,
    /// By which rules the client ended, or will end, its transaction.
    pub version: i16,
    /// What the transaction writes to.
    pub places: BTreeSet<Place>,
    pub updated_ms: i64,
    /// When the transaction began, or -1.
    pub started_ms: i64,
}

impl Default for Facts {
    fn default() -> Self {
        Self {
            state: State::Empty,
            producer: -1,
            epoch: -1,
            last_epoch: -1,
            previous: -1,
            next: -1,
            timeout_ms: 0,
            version: 0,
            places: BTreeSet::new(),
            updated_ms: 0,
            started_ms: -1,
        }
    }
}

impl Facts {
    /// When the open transaction has taken too long.
    pub fn ends_ms(&self) -> i64 {
        self.started_ms.saturating_add(self.timeout_ms.into())
    }

    /// When the transaction began that is open, or waits for its markers; in milliseconds since 1970, or -1.
    pub fn open_since_ms(&self) -> i64 {
        let is_open = self.state == State::Ongoing || self.state.verdict().is_some();
        if is_open { self.started_ms } else { -1 }
    }

    /// The producer that the client goes on as when the transaction has ended.
    pub(super) fn successor(&self) -> Producer {
        match self.next {
            -1 => Producer { id: self.producer, epoch: self.epoch },
            next => Producer { id: next, epoch: 0 },
        }
    }

    /// The same when every partition has its marker.
    pub(super) fn completed(&self, now_ms: i64) -> Self {
        let Producer { id, epoch } = self.successor();
        let is_other = id != self.producer;
        Self {
            state: match self.state {
                State::PrepareCommit => State::CompleteCommit,
                _ => State::CompleteAbort,
            },
            producer: id,
            epoch,
            previous: if is_other { self.producer } else { self.previous },
            next: -1,
            places: BTreeSet::new(),
            updated_ms: now_ms,
            ..*self
        }
    }

    /// What is written of it.
    pub(super) fn value(&self) -> Vec<u8> {
        let mut topics: Vec<PartitionsSchema<'_>> = Vec::new();
        for (topic, index) in &self.places {
            match topics.last_mut() {
                Some(last) if *last.topic == **topic => last.partition_ids.push(*index),
                _ => topics.push(PartitionsSchema { topic, partition_ids: vec![*index] }),
            }
        }
        let value = TransactionLogValue {
            producer_id: self.producer,
            producer_epoch: self.epoch,
            transaction_timeout_ms: self.timeout_ms,
            transaction_status: self.state as i8,
            // As Kafka has it: nothing before the first transaction.
            transaction_partitions: (self.state != State::Empty).then_some(topics),
            transaction_last_update_timestamp_ms: self.updated_ms,
            transaction_start_timestamp_ms: self.started_ms,
            previous_producer_id: self.previous,
            next_producer_id: self.next,
            client_transaction_version: if self.version >= EPOCH_EACH { self.version } else { 0 },
            next_producer_epoch: -1,
        };
        let mut bytes = Vec::new();
        value.write(&mut bytes).expect("names that a request carried");
        bytes
    }

    /// What a record says; nothing if it names a state that this build does not know.
    pub fn of(value: &TransactionLogValue<'_>) -> Option<Self> {
        let state = State::ALL.into_iter().find(|it| *it as i8 == value.transaction_status)?;
        let mut places = BTreeSet::new();
        for topic in value.transaction_partitions.iter().flatten() {
            let name: Rc<str> = Rc::from(topic.topic);
            places.extend(topic.partition_ids.iter().map(|index| (Rc::clone(&name), *index)));
        }
        Some(Self {
            state,
            producer: value.producer_id,
            epoch: value.producer_epoch,
            last_epoch: -1,
            previous: value.previous_producer_id,
            next: value.next_producer_id,
            timeout_ms: value.transaction_timeout_ms,
            version: value.client_transaction_version,
            places,
            updated_ms: value.transaction_last_update_timestamp_ms,
            started_ms: value.transaction_start_timestamp_ms,
        })
    }
}
