//! A model of topics that are compacted, trimmed or written in transactions.
//!
//! Clients note every write and read, and the test notes what an operator allowed the cluster to
//! remove. A record is *known* once it was acknowledged or read from any replica. Every read must
//! return each known record in its range, unless the model has a reason for its absence.

mod check;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use super::findings::Findings;
use crate::history::Instant;
use crate::history::transactions::Outcome;

/// A topic and a partition index. A recreated topic needs a new name in the model.
pub type Partition = (String, i32);

/// A class of anomaly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// A record was read that was never sent to that partition, or whose send definitely failed.
    Phantom,
    /// Two records were seen at one offset.
    InconsistentOffset,
    /// A record of an idempotent producer was seen at two offsets.
    Duplicate,
    /// The log contradicts the order of one producer's sends, or the real-time order of sends.
    Reordered,
    /// A consumer went backwards, or read an offset twice.
    NonmonotonicRead,
    /// A `read_committed` consumer read a record of an aborted transaction.
    AbortedRead,
    /// A `read_committed` consumer read a record before its commit was requested.
    PrematureRead,
    /// A read lacks a known record that no setting or operator allowed to be removed.
    Missing,
    /// A replica's last value of a key was overwritten or deleted by a later record.
    StaleKey,
    /// A replica's log start offset is below that of an acknowledged DeleteRecords request.
    DeletedRecordsBack,
    /// A share group's acknowledgement of one record succeeded twice.
    Redelivered,
    /// A group's committed offset is not the last one that was acknowledged.
    WrongGroupOffset,
}

/// The outcome of a send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    /// Acknowledged at this offset.
    Acknowledged(i64),
    /// Definitely not appended.
    Failed,
    /// Still in flight, or ended without a definite response.
    Unknown,
}

/// One sent record. Its index in [`Model::writes`] is its id, which the record carries.
#[derive(Debug, Clone)]
pub struct Write {
    /// Identifies the producer instance.
    pub producer: u64,
    pub is_idempotent: bool,
    pub partition: Partition,
    pub key: u64,
    pub is_tombstone: bool,
    /// An index in [`Model::transactions`].
    pub transaction: Option<usize>,
    pub began: Instant,
    /// `Instant::MAX` while the record is in flight.
    pub ended: Instant,
    pub outcome: WriteOutcome,
}

/// How a transaction ended.
#[derive(Debug, Clone, Copy)]
pub struct Transaction {
    pub outcome: Outcome,
    /// When the client requested the commit or abort.
    pub end_requested: Instant,
}

/// Which records a reader must receive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    /// A consumer that follows the log: all records up to the last one that it read, in order.
    Consumer,
    /// One replica, read as the leader from its start offset to its end offset after all writes.
    Replica(Range<i64>),
    /// A share group, in any order. See [`Model::undelivered`].
    ShareGroup,
}

/// A record that a reader received.
#[derive(Debug, Clone, Copy)]
pub struct ReadRecord {
    pub offset: i64,
    /// An index in [`Model::writes`], if the record is intact.
    pub id: usize,
    pub at: Instant,
}

/// All that one reader received from one partition.
#[derive(Debug, Clone)]
pub struct Read {
    pub scope: Scope,
    /// Whether the isolation level is `read_committed`.
    pub is_committed: bool,
    pub records: Vec<ReadRecord>,
}

/// What DeleteRecords requests did to a partition's log start offset.
#[derive(Debug, Clone, Copy, Default)]
pub struct Deletions {
    /// The highest acknowledged offset, which every replica must start at or above.
    pub acknowledged: i64,
    /// The highest requested offset, below which records may be missing.
    pub requested: i64,
}

/// The values that a group's committed offset may have. `None` means that it has no offset.
#[derive(Debug, Clone, Default)]
pub struct GroupOffset {
    /// The value of the last acknowledged commit or deletion.
    pub acknowledged: Option<i64>,
    /// The values of requests without a definite response, which may take effect at any time.
    pub unknown: BTreeSet<Option<i64>>,
    /// Whether the topic was deleted after the last acknowledgement, which removes the offset.
    pub may_be_removed: bool,
}

impl GroupOffset {
    /// Whether `found` is a valid result of OffsetFetch, given the commits that were sent.
    pub fn permits(&self, found: Option<i64>) -> bool {
        found == self.acknowledged
            || self.unknown.contains(&found)
            || self.may_be_removed && found.is_none()
    }
}

/// The writes, reads and permitted removals of one run.
#[derive(Debug, Default)]
pub struct Model {
    pub writes: Vec<Write>,
    pub transactions: Vec<Transaction>,
    /// By partition and the reader's unique name.
    pub reads: BTreeMap<(Partition, String), Read>,
    /// The topics that were compacted at any time.
    pub compacted: BTreeSet<String>,
    pub deletions: BTreeMap<Partition, Deletions>,
    /// By topic: retention may have deleted the records that were sent before this time.
    pub expired: BTreeMap<String, Instant>,
    /// By group id.
    pub groups: BTreeMap<String, GroupOffset>,
    /// The offsets whose acknowledgement by the share group succeeded.
    confirmed: BTreeSet<(Partition, i64)>,
    findings: Findings<Class>,
}

impl Model {
    /// Notes an unclean election of a replica that was in sync until `since`. Only the records
    /// that were acknowledged after that time may be lost. No consumer may have run in between.
    pub fn elect_unclean(&mut self, partition: &Partition, since: Instant) {
        for write in self.writes.iter_mut().filter(|it| it.partition == *partition) {
            if write.ended >= since && write.outcome != WriteOutcome::Failed {
                write.outcome = WriteOutcome::Unknown;
            }
        }
    }

    /// Notes that the share group's acknowledgement of a record succeeded.
    pub fn confirm(&mut self, partition: &Partition, offset: i64) {
        if !self.confirmed.insert((partition.clone(), offset)) {
            self.findings.add(Class::Redelivered, || format!("{partition:?} offset {offset}"));
        }
    }

    /// Notes that a topic was deleted, which removes its share group state.
    pub fn forget_confirmed(&mut self, topic: &str) {
        self.confirmed.retain(|((name, _), _)| name != topic);
    }

    /// Notes a group's committed offset, as fetched while no request of the group was in flight.
    pub fn observe_group(&mut self, group: &str, found: Option<i64>) {
        let wanted = self.groups.entry(group.to_owned()).or_default();
        if !wanted.permits(found) {
            self.findings
                .add(Class::WrongGroupOffset, || format!("{group} has {found:?}, not {wanted:?}"));
        }
    }

    /// Whether DeleteRecords or retention may have moved the log start offset past `offset`.
    pub fn may_be_out_of_range(&self, partition: &Partition, offset: i64) -> bool {
        self.expired.contains_key(&partition.0)
            || self.deletions.get(partition).is_some_and(|it| offset < it.requested)
    }

    /// The offset after the partition's last acknowledged record.
    pub fn acknowledged_end(&self, partition: &Partition) -> i64 {
        let writes = self.writes.iter().filter(|it| it.partition == *partition);
        writes.filter_map(Write::offset).max().map_or(0, |last| last + 1)
    }
}

impl Write {
    /// The acknowledged offset.
    pub fn offset(&self) -> Option<i64> {
        match self.outcome {
            WriteOutcome::Acknowledged(offset) => Some(offset),
            WriteOutcome::Failed | WriteOutcome::Unknown => None,
        }
    }
}

/// The anomalies of a run.
#[derive(Debug)]
pub struct Report(Findings<Class>);

impl Report {
    /// Returns the anomaly classes that occurred.
    pub fn classes(&self) -> Vec<Class> {
        self.0.classes()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}
