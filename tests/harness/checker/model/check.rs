//! Compares every read with the records that are known to be in the log.

use std::collections::{BTreeMap, BTreeSet};

use super::{Class, Findings, Model, Partition, Read, Report, Scope, Write, WriteOutcome};
use crate::history::transactions::Outcome;

/// The known records of one partition.
struct KnownLog<'a> {
    model: &'a Model,
    partition: &'a Partition,
    /// The transactions' outcomes, including those that a reader revealed.
    outcomes: &'a [Outcome],
    /// Record ids by offset.
    records: BTreeMap<i64, usize>,
}

impl Model {
    /// Checks all writes and reads for all anomaly classes.
    pub fn check(&self) -> Report {
        let (mut findings, outcomes) = (self.findings.clone(), self.outcomes());
        let read = self.reads.keys().map(|(partition, _)| partition);
        let partitions: BTreeSet<_> =
            self.writes.iter().map(|it| &it.partition).chain(read).collect();
        for partition in partitions {
            let log = KnownLog::new(self, partition, &outcomes, &mut findings);
            log.check_order(&mut findings);
            for (reader, read) in log.reads() {
                log.check_read(reader, read, &mut findings);
            }
        }
        Report(findings)
    }

    /// The offsets of the committed records that the share group has yet to receive.
    pub fn undelivered(&self, partition: &Partition) -> Vec<i64> {
        let outcomes = self.outcomes();
        let log = KnownLog::new(self, partition, &outcomes, &mut Findings::default());
        let reads = log.reads().filter(|(_, read)| read.scope == Scope::ShareGroup);
        let delivered: BTreeSet<i64> =
            reads.flat_map(|(_, read)| &read.records).map(|it| it.offset).collect();
        let is_due = |offset: &i64| log.is_required(*offset, true) && !log.is_deletable(*offset);
        log.records.keys().copied().filter(|it| !delivered.contains(it)).filter(is_due).collect()
    }

    /// A transaction with an unknown outcome is committed if any of its records was visible. All
    /// its other records are then required too.
    fn outcomes(&self) -> Vec<Outcome> {
        let mut outcomes: Vec<Outcome> = self.transactions.iter().map(|it| it.outcome).collect();
        for record in self.reads.values().filter(|it| it.is_committed).flat_map(|it| &it.records) {
            if let Some(index) = self.writes.get(record.id).and_then(|it| it.transaction)
                && outcomes[index] == Outcome::Unknown
            {
                outcomes[index] = Outcome::Committed;
            }
        }
        outcomes
    }
}

impl<'a> KnownLog<'a> {
    fn new(
        model: &'a Model,
        partition: &'a Partition,
        outcomes: &'a [Outcome],
        findings: &mut Findings<Class>,
    ) -> Self {
        let mut log = Self { model, partition, outcomes, records: BTreeMap::new() };
        let acknowledged = log.writes().filter_map(|(id, write)| Some((write.offset()?, id)));
        let read = log.reads().flat_map(|(_, read)| &read.records).map(|it| (it.offset, it.id));
        let mut offsets = BTreeMap::new();
        for (offset, id) in acknowledged.chain(read).collect::<BTreeSet<_>>() {
            let example = || format!("{partition:?} offset {offset}: {:?}", model.writes.get(id));
            let is_sent =
                |it: &&Write| it.partition == *partition && it.outcome != WriteOutcome::Failed;
            let Some(write) = model.writes.get(id).filter(is_sent) else {
                findings.add(Class::Phantom, example);
                continue;
            };
            if log.records.insert(offset, id).is_some() {
                findings.add(Class::InconsistentOffset, example);
            }
            if offsets.insert(id, offset).is_some() && write.is_idempotent {
                findings.add(Class::Duplicate, example);
            }
        }
        log
    }

    fn writes(&self) -> impl Iterator<Item = (usize, &'a Write)> + use<'a> {
        let partition = self.partition;
        self.model.writes.iter().enumerate().filter(move |(_, it)| it.partition == *partition)
    }

    fn reads(&self) -> impl Iterator<Item = (&'a str, &'a Read)> + use<'a> {
        let partition = self.partition;
        let reads = self.model.reads.iter().filter(move |((it, _), _)| it == partition);
        reads.map(|((_, reader), read)| (reader.as_str(), read))
    }

    fn at(&self, offset: i64) -> &'a Write {
        &self.model.writes[self.records[&offset]]
    }

    fn outcome(&self, write: &Write) -> Outcome {
        write.transaction.map_or(Outcome::Committed, |index| self.outcomes[index])
    }

    /// The known records after `offset` that have the same key.
    fn successors(&self, offset: i64) -> impl Iterator<Item = (i64, &'a Write)> {
        let key = self.at(offset).key;
        let later = self.records.range(offset + 1..).map(|(at, id)| (*at, &self.model.writes[*id]));
        later.filter(move |(_, write)| write.key == key)
    }

    /// Whether DeleteRecords or retention may have removed the record.
    fn is_deletable(&self, offset: i64) -> bool {
        let Model { deletions, expired, .. } = self.model;
        deletions.get(self.partition).is_some_and(|it| offset < it.requested)
            || expired.get(&self.partition.0).is_some_and(|it| self.at(offset).began < *it)
    }

    /// Whether the isolation level includes the record, and compaction must keep it.
    fn is_required(&self, offset: i64, is_committed: bool) -> bool {
        let write = self.at(offset);
        let is_visible = self.outcome(write) == Outcome::Committed;
        if !self.model.compacted.contains(&self.partition.0) {
            return is_visible || !is_committed;
        }
        let may_replace = |it: &Write| self.outcome(it) != Outcome::Aborted;
        // Such a tombstone may have been appended and removed without being read.
        let is_unseen_tombstone = |(id, it): (usize, &Write)| {
            (it.key, it.is_tombstone, it.outcome) == (write.key, true, WriteOutcome::Unknown)
                && may_replace(it)
                && !self.records.values().any(|known| *known == id)
        };
        is_visible
            && !write.is_tombstone
            && !self.successors(offset).any(|(_, it)| may_replace(it))
            && !self.writes().any(is_unseen_tombstone)
    }

    fn check_order(&self, findings: &mut Findings<Class>) {
        let mut last_ids = BTreeMap::new();
        let mut last_began = 0;
        for (&offset, &id) in &self.records {
            let write = self.at(offset);
            let is_acknowledged = write.offset() == Some(offset);
            // A retry of a producer without idempotence can leave a copy anywhere.
            if !is_acknowledged && !write.is_idempotent {
                continue;
            }
            let is_overtaken = last_ids.insert(write.producer, id).is_some_and(|last| last > id);
            if is_overtaken || is_acknowledged && write.ended < last_began {
                let partition = self.partition;
                findings
                    .add(Class::Reordered, || format!("{partition:?} offset {offset}: {write:?}"));
            }
            last_began = last_began.max(write.began);
        }
    }

    fn check_read(&self, reader: &str, read: &Read, findings: &mut Findings<Class>) {
        let mut add = |class, offset: i64| {
            let write = self.records.get(&offset).map(|id| &self.model.writes[*id]);
            let (partition, scope) = (self.partition, &read.scope);
            findings.add(class, || {
                format!("{partition:?} offset {offset}, read by {reader} ({scope:?}): {write:?}")
            });
        };
        for record in read.records.iter().filter(|_| read.is_committed) {
            let write = self.model.writes.get(record.id);
            let Some(index) = write.and_then(|it| it.transaction) else { continue };
            let transaction = self.model.transactions[index];
            if transaction.outcome == Outcome::Aborted {
                add(Class::AbortedRead, record.offset);
            } else if record.at < transaction.end_requested {
                add(Class::PrematureRead, record.offset);
            }
        }
        let (start, end) = match &read.scope {
            Scope::ShareGroup => return,
            Scope::Consumer => (i64::MAX, read.records.last().map_or(0, |it| it.offset)),
            Scope::Replica(offsets) => (offsets.start, i64::MAX),
        };
        for pair in read.records.windows(2).filter(|pair| pair[1].offset <= pair[0].offset) {
            add(Class::NonmonotonicRead, pair[1].offset);
        }
        let found: BTreeSet<i64> = read.records.iter().map(|it| it.offset).collect();
        for offset in self.records.range(..end).map(|it| *it.0).filter(|it| !found.contains(it)) {
            let is_deleted = offset < start && self.is_deletable(offset);
            if !is_deleted && self.is_required(offset, read.is_committed) {
                add(Class::Missing, offset);
            }
        }
        if read.scope == Scope::Consumer {
            return;
        }
        if self.model.deletions.get(self.partition).is_some_and(|it| start < it.acknowledged) {
            add(Class::DeletedRecordsBack, start);
        }
        // A tombstone may be missing, but only together with all earlier values of its key.
        let known = found.iter().filter(|it| read.is_committed && self.records.contains_key(it));
        let last_by_key: BTreeMap<u64, i64> = known.map(|it| (self.at(*it).key, *it)).collect();
        for offset in last_by_key.into_values().filter(|it| !self.at(*it).is_tombstone) {
            if self.successors(offset).any(|(_, it)| self.outcome(it) == Outcome::Committed) {
                add(Class::StaleKey, offset);
            }
        }
    }
}
