//! The metadata of a transactional ID, and its `__transaction_state` record.

use std::collections::BTreeSet;
use std::rc::Rc;

use protocol::kafka::group_log::GroupValue;
use protocol::kafka::transaction_log::{PartitionsSchema, TransactionLogValue};

use super::{NamedPartition, ProducerIdAndEpoch, TRANSACTION_V2};

/// The state of a transactional ID, with Kafka's numeric values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TxnState {
    /// The producer has not started a transaction.
    #[default]
    Empty = 0,
    /// A transaction is open.
    Ongoing = 1,
    /// The transaction is committed, and its markers are being written.
    PrepareCommit = 2,
    /// The transaction is aborted, and its markers are being written.
    PrepareAbort = 3,
    /// The last transaction was committed.
    CompleteCommit = 4,
    /// The last transaction was aborted.
    CompleteAbort = 5,
}

impl TxnState {
    pub const ALL: [Self; 6] = [
        Self::Empty,
        Self::Ongoing,
        Self::PrepareCommit,
        Self::PrepareAbort,
        Self::CompleteCommit,
        Self::CompleteAbort,
    ];

    /// Returns Kafka's name for the state.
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

    /// In a Prepare state, returns whether the transaction is committed. Otherwise returns `None`.
    pub const fn prepared_result(self) -> Option<bool> {
        match self {
            Self::PrepareCommit => Some(true),
            Self::PrepareAbort => Some(false),
            _ => None,
        }
    }

    /// Whether the transition to `next` is legal. With transaction version 2, a producer may abort
    /// without an ongoing transaction (KIP-890).
    pub(super) const fn may_become(self, next: Self) -> bool {
        match self {
            Self::Empty | Self::CompleteCommit | Self::CompleteAbort => {
                matches!(next, Self::Empty | Self::Ongoing | Self::PrepareAbort)
            }
            Self::Ongoing => {
                matches!(next, Self::Ongoing | Self::PrepareCommit | Self::PrepareAbort)
            }
            Self::PrepareCommit => matches!(next, Self::CompleteCommit),
            Self::PrepareAbort => matches!(next, Self::CompleteAbort),
        }
    }
}

/// The metadata of a transactional ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionMetadata {
    pub state: TxnState,
    /// The producer ID, or -1 if none was ever assigned.
    pub producer: i64,
    /// The producer epoch, or -1.
    pub epoch: i16,
    /// The epoch before the last bump, or -1 if a new producer has initialized since. Not
    /// persisted, so a client that retries after a coordinator restart is fenced.
    pub last_epoch: i16,
    /// The previous producer ID, whose epochs were exhausted, or -1.
    pub previous_producer_id: i64,
    /// The producer ID for the next transaction if the current ID's epochs are exhausted, otherwise
    /// -1.
    pub next_producer_id: i64,
    /// The transaction timeout, after which an open transaction is aborted.
    pub timeout_ms: i32,
    /// The client's transaction version (KIP-890).
    pub version: i16,
    /// The partitions of the transaction.
    pub partitions: BTreeSet<NamedPartition>,
    pub updated_ms: i64,
    /// When the transaction started, in milliseconds since the Unix epoch, or -1.
    pub started_ms: i64,
}

impl Default for TransactionMetadata {
    fn default() -> Self {
        Self {
            state: TxnState::Empty,
            producer: -1,
            epoch: -1,
            last_epoch: -1,
            previous_producer_id: -1,
            next_producer_id: -1,
            timeout_ms: 0,
            version: 0,
            partitions: BTreeSet::new(),
            updated_ms: 0,
            started_ms: -1,
        }
    }
}

impl TransactionMetadata {
    /// Returns when the open transaction times out, in milliseconds since the Unix epoch.
    pub fn deadline_ms(&self) -> i64 {
        self.started_ms.saturating_add(self.timeout_ms.into())
    }

    /// Returns the start time of a transaction that is open or awaiting markers, in milliseconds
    /// since the Unix epoch; otherwise -1.
    pub fn open_since_ms(&self) -> i64 {
        let is_open = self.state == TxnState::Ongoing || self.state.prepared_result().is_some();
        if is_open { self.started_ms } else { -1 }
    }

    /// Returns the producer ID and epoch that the client uses after the transaction has ended.
    pub(super) fn successor(&self) -> ProducerIdAndEpoch {
        match self.next_producer_id {
            -1 => ProducerIdAndEpoch { id: self.producer, epoch: self.epoch },
            next => ProducerIdAndEpoch { id: next, epoch: 0 },
        }
    }

    /// Returns the metadata that applies once every partition has its marker.
    pub(super) fn completed(&self, now_ms: i64) -> Self {
        let ProducerIdAndEpoch { id, epoch } = self.successor();
        let is_other = id != self.producer;
        Self {
            state: match self.state {
                TxnState::PrepareCommit => TxnState::CompleteCommit,
                _ => TxnState::CompleteAbort,
            },
            producer: id,
            epoch,
            previous_producer_id: if is_other { self.producer } else { self.previous_producer_id },
            next_producer_id: -1,
            partitions: BTreeSet::new(),
            updated_ms: now_ms,
            ..*self
        }
    }

    /// Encodes the value of the ID's record.
    pub(super) fn value(&self) -> Vec<u8> {
        let mut topics: Vec<PartitionsSchema<'_>> = Vec::new();
        for (topic, index) in &self.partitions {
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
            // As in Kafka, the partition list is null before the first transaction.
            transaction_partitions: (self.state != TxnState::Empty).then_some(topics),
            transaction_last_update_timestamp_ms: self.updated_ms,
            transaction_start_timestamp_ms: self.started_ms,
            previous_producer_id: self.previous_producer_id,
            next_producer_id: self.next_producer_id,
            client_transaction_version: if self.version >= TRANSACTION_V2 {
                self.version
            } else {
                0
            },
            next_producer_epoch: -1,
        };
        let mut bytes = Vec::new();
        value.write(&mut bytes).expect("topic names from a request fit a record");
        bytes
    }

    /// Converts from a record value. Returns `None` if the record has a state that this release
    /// does not support.
    pub fn of(value: &TransactionLogValue<'_>) -> Option<Self> {
        let state = TxnState::ALL.into_iter().find(|it| *it as i8 == value.transaction_status)?;
        let mut partitions = BTreeSet::new();
        for topic in value.transaction_partitions.iter().flatten() {
            let name: Rc<str> = Rc::from(topic.topic);
            partitions.extend(topic.partition_ids.iter().map(|index| (Rc::clone(&name), *index)));
        }
        Some(Self {
            state,
            producer: value.producer_id,
            epoch: value.producer_epoch,
            last_epoch: -1,
            previous_producer_id: value.previous_producer_id,
            next_producer_id: value.next_producer_id,
            timeout_ms: value.transaction_timeout_ms,
            version: value.client_transaction_version,
            partitions,
            updated_ms: value.transaction_last_update_timestamp_ms,
            started_ms: value.transaction_start_timestamp_ms,
        })
    }
}
