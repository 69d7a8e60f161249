//! Indexes a transaction history by sent value and by partition, and checks the per-record
//! invariants.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use super::{Class, Report};
use crate::history::Instant;
use crate::history::transactions::{Entry, Outcome, SentRecord, Transaction};

/// The values, by offset, that a fresh consumer read from a partition.
#[derive(Default)]
pub(super) struct Log {
    pub(super) records: BTreeMap<u64, u64>,
    end: u64,
}

/// The final contents of one partition.
#[derive(Default)]
pub(super) struct Partition {
    /// As read with `read_uncommitted`, including aborted records.
    pub(super) all: Option<Log>,
    pub(super) committed: Option<Log>,
}

/// What one consumer read from one partition during the run.
struct Reading<'a> {
    reader: &'a str,
    p: &'a str,
    is_committed: bool,
    polls: Vec<(Instant, &'a [(u64, u64)])>,
}

/// The whole history, indexed for the checks.
pub(super) struct View<'a> {
    pub(super) transactions: Vec<&'a Transaction>,
    sent: HashMap<u64, (&'a Transaction, &'a SentRecord)>,
    pub(super) partitions: BTreeMap<&'a str, Partition>,
    readings: Vec<Reading<'a>>,
    /// The committed offset of each group and partition.
    pub(super) groups: BTreeMap<(&'a str, &'a str), u64>,
}

impl<'a> View<'a> {
    pub(super) fn of(history: &'a [Entry], report: &mut Report) -> Self {
        let mut view = Self {
            transactions: Vec::new(),
            sent: HashMap::new(),
            partitions: BTreeMap::new(),
            readings: Vec::new(),
            groups: BTreeMap::new(),
        };
        let mut readings: BTreeMap<(&str, &str), Reading<'a>> = BTreeMap::new();
        for entry in history {
            match entry {
                Entry::Transaction(transaction) => view.add(transaction, report),
                Entry::Poll { w, committed, p, ended, r } => {
                    report.polled += r.len();
                    let reading = readings.entry((w, p)).or_insert_with(|| Reading {
                        reader: w,
                        p,
                        is_committed: *committed,
                        polls: Vec::new(),
                    });
                    reading.polls.push((*ended, r));
                }
                Entry::Drain { committed, p, end, r } => {
                    let partition = view.partitions.entry(p).or_default();
                    let log = Log { records: r.iter().copied().collect(), end: *end };
                    if *committed {
                        report.visible += r.len();
                        partition.committed = Some(log);
                    } else {
                        partition.all = Some(log);
                    }
                }
                Entry::Group { group, p, offset } => {
                    view.groups.insert((group, p), *offset);
                }
            }
        }
        view.readings = readings.into_values().collect();
        view
    }

    fn add(&mut self, transaction: &'a Transaction, report: &mut Report) {
        match transaction.outcome {
            Outcome::Committed => report.committed += 1,
            Outcome::Aborted => report.aborted += 1,
            Outcome::Unknown => report.unknown += 1,
        }
        for sent in &transaction.r {
            self.partitions.entry(&sent.p).or_default();
            self.sent.insert(sent.v, (transaction, sent));
        }
        self.transactions.push(transaction);
    }

    /// Returns the transaction and the record that sent `value`.
    pub(super) fn sender(&self, value: u64) -> Option<(&'a Transaction, &'a SentRecord)> {
        self.sent.get(&value).copied()
    }

    /// Returns the offset and value of each record in partition `p` that is visible at the end of
    /// the run.
    pub(super) fn visible(&self, p: &str) -> impl Iterator<Item = (u64, u64)> {
        let log = self.partitions.get(p).and_then(|partition| partition.committed.as_ref());
        log.into_iter().flat_map(|log| log.records.iter().map(|(offset, value)| (*offset, *value)))
    }
}

/// Checks that each value has one offset and each offset has one value.
pub(super) fn unique_offsets(view: &View<'_>, report: &mut Report) {
    let mut by_offset: BTreeMap<(&str, u64), BTreeSet<u64>> = BTreeMap::new();
    let mut see = |p, offset, value| {
        by_offset.entry((p, offset)).or_default().insert(value);
    };
    for sent in view.transactions.iter().flat_map(|transaction| &transaction.r) {
        if let Some(offset) = sent.offset {
            see(&sent.p, offset, sent.v);
        }
    }
    for (p, partition) in &view.partitions {
        for log in [&partition.all, &partition.committed].into_iter().flatten() {
            log.records.iter().for_each(|(offset, value)| see(p, *offset, *value));
        }
    }
    for reading in &view.readings {
        for (offset, value) in reading.polls.iter().flat_map(|(_, records)| *records) {
            see(reading.p, *offset, *value);
        }
    }

    let mut by_value: HashMap<u64, (&str, u64)> = HashMap::new();
    for ((p, offset), values) in &by_offset {
        if values.len() > 1 {
            report.add_anomaly(Class::InconsistentOffset, || {
                format!("{p} offset {offset}: values {values:?}")
            });
        }
        for value in values {
            if view.sender(*value).is_none_or(|(_, sent)| sent.p != *p) {
                report
                    .add_anomaly(Class::Phantom, || format!("{p} offset {offset}: value {value}"));
            } else if let Some((_, before)) = by_value.insert(*value, (p, *offset)) {
                report.add_anomaly(Class::Duplicate, || {
                    format!("{p} value {value} at offsets {before} and {offset}")
                });
            }
        }
    }
}

/// Checks that every partition was drained to the same end offset at both isolation levels.
pub(super) fn ends(view: &View<'_>, report: &mut Report) {
    for (p, partition) in &view.partitions {
        match (&partition.all, &partition.committed) {
            (Some(all), Some(committed)) if committed.end < all.end => {
                report.add_anomaly(Class::Stuck, || {
                    format!(
                        "{p}: committed records end at {}, the log at {}",
                        committed.end, all.end
                    )
                });
            }
            (Some(_), Some(_)) => {}
            _ => report.add_anomaly(Class::Undrained, || format!("{p} was not drained")),
        }
    }
}

/// Checks that each transaction is visible entirely or not at all, matching the outcome its client
/// received, and that every acknowledged record is stored either way.
pub(super) fn atomic(view: &View<'_>, report: &mut Report) {
    let values =
        |log: Option<&Log>| log.map(|log| log.records.values().copied().collect::<Vec<u64>>());
    let (mut visible, mut stored) = (HashSet::new(), HashSet::new());
    for partition in view.partitions.values() {
        visible.extend(values(partition.committed.as_ref()).unwrap_or_default());
        stored.extend(values(partition.all.as_ref()).unwrap_or_default());
    }
    for transaction in &view.transactions {
        let (w, all) = (&transaction.w, transaction.r.len());
        let missing: Vec<&SentRecord> =
            transaction.r.iter().filter(|sent| !visible.contains(&sent.v)).collect();
        let class = match transaction.outcome {
            _ if missing.is_empty() => None,
            Outcome::Committed if missing.len() == all => Some(Class::Lost),
            Outcome::Committed => Some(Class::Torn),
            Outcome::Unknown if missing.len() < all => Some(Class::TornUnknown),
            Outcome::Unknown | Outcome::Aborted => None,
        };
        if let Some(class) = class {
            report.add_anomaly(class, || {
                let requested = transaction.end_requested;
                format!(
                    "{w}, end requested at {requested}: {} of {all} are missing, such as {:?}",
                    missing.len(),
                    missing[0]
                )
            });
        }
        for sent in transaction.r.iter().filter(|sent| sent.offset.is_some()) {
            if !stored.contains(&sent.v) {
                report.add_anomaly(Class::Unseen, || {
                    format!("{w}, {:?}: {sent:?}", transaction.outcome)
                });
            }
        }
    }
}

/// Checks that `read_committed` consumers see no aborted records and no records before their
/// commit.
pub(super) fn isolated(view: &View<'_>, report: &mut Report) {
    let mut aborted = BTreeSet::new();
    let mut check_read =
        |report: &mut Report, reader: &str, p, (offset, value), read: Option<Instant>| {
            let Some((transaction, _)) = view.sender(value) else { return };
            if transaction.outcome == Outcome::Aborted {
                if aborted.insert((p, offset)) {
                    report.add_anomaly(Class::AbortedRead, || {
                        format!("{p} offset {offset}: {value}, by {reader}")
                    });
                }
            } else if let Some(read) = read.filter(|read| *read < transaction.end_requested) {
                report.add_anomaly(Class::PrematureRead, || {
                    let early = transaction.end_requested - read;
                    format!(
                        "{p} offset {offset}: {value}, by {reader}, {early} ns before its commit"
                    )
                });
            }
        };
    for reading in view.readings.iter().filter(|reading| reading.is_committed) {
        for (read, records) in &reading.polls {
            records.iter().for_each(|record| {
                check_read(report, reading.reader, reading.p, *record, Some(*read));
            });
        }
    }
    for p in view.partitions.keys() {
        view.visible(p).for_each(|record| check_read(report, "the drain", *p, record, None));
    }
    for transaction in &view.transactions {
        for from in transaction.r.iter().filter_map(|sent| sent.from.as_ref()) {
            let all = view.partitions.get(from.p.as_str()).and_then(|it| it.all.as_ref());
            let Some(all) = all else { continue };
            if let Some(value) = all.records.get(&from.offset) {
                let read = Some(transaction.began);
                check_read(report, &transaction.w, from.p.as_str(), (from.offset, *value), read);
            } else {
                report.add_anomaly(Class::Vanished, || {
                    format!("{from:?}, copied by {}", transaction.w)
                });
            }
        }
    }
}

/// Checks that no consumer reads a record before its transaction has started.
pub(super) fn sent_before_read(view: &View<'_>, report: &mut Report) {
    for reading in view.readings.iter().filter(|reading| !reading.is_committed) {
        for (read, records) in &reading.polls {
            for (offset, value) in *records {
                if view.sender(*value).is_some_and(|(transaction, _)| *read < transaction.began) {
                    let (p, reader) = (reading.p, reading.reader);
                    report.add_anomaly(Class::PrematureRead, || {
                        format!("{p} offset {offset}: {value}, by {reader}, before it was sent")
                    });
                }
            }
        }
    }
}

/// Checks that each producer's records are stored in send order, regardless of transaction outcome.
pub(super) fn ordered(view: &View<'_>, report: &mut Report) {
    for (p, partition) in &view.partitions {
        let mut newest: BTreeMap<&str, u64> = BTreeMap::new();
        for (offset, value) in partition.all.iter().flat_map(|log| &log.records) {
            let Some((transaction, _)) = view.sender(*value) else { continue };
            let writer = transaction.w.as_str();
            if let Some(before) = newest.insert(writer, *value).filter(|before| before > value) {
                report.add_anomaly(Class::Reordered, || {
                    format!("{p} offset {offset}: {value} of {writer} comes after {before}")
                });
            }
        }
    }
}

/// Checks that every consumer read the final log from its start, exactly once and in order.
pub(super) fn polls(view: &View<'_>, report: &mut Report) {
    for Reading { reader, p, is_committed, polls } in &view.readings {
        let partition = view.partitions.get(p);
        let log = partition
            .and_then(|it| if *is_committed { it.committed.as_ref() } else { it.all.as_ref() });
        let Some(log) = log else { continue };
        let ranks: HashMap<u64, usize> = log.records.keys().copied().zip(0..).collect();
        let mut next = 0;
        for (offset, value) in polls.iter().flat_map(|(_, records)| *records) {
            let Some(here) = ranks.get(offset).copied() else {
                let outcome = view.sender(*value).map(|(transaction, _)| transaction.outcome);
                // A read of an aborted record is already reported as `AbortedRead`.
                if !is_committed || outcome != Some(Outcome::Aborted) {
                    report.add_anomaly(Class::Vanished, || {
                        format!("{p} offset {offset}: {value}, read by {reader}")
                    });
                }
                continue;
            };
            if here < next {
                report.add_anomaly(Class::NonmonotonicPoll, || {
                    format!("{p}: {reader} came back to offset {offset}")
                });
            } else if here > next {
                report.add_anomaly(Class::PollSkip, || {
                    format!("{p}: {reader} skipped {} records before offset {offset}", here - next)
                });
            }
            next = here + 1;
        }
    }
}
