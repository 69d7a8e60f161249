//! Checks a history of transactions: each must be atomic, appear exactly once and in order, and be
//! consistent with its consumer group's offsets.

mod copies;
mod view;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use super::findings::Findings;
use crate::history::transactions::{Entry, Outcome};
use view::View;

/// A class of anomaly in a history. A record is "visible" if a fresh `read_committed` consumer
/// reads it at the end of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// A commit was acknowledged, but none of the transaction's records is visible.
    Lost,
    /// A commit was acknowledged, but only some of the transaction's records are visible.
    Torn,
    /// A transaction with an unknown outcome is only partly visible.
    TornUnknown,
    /// A `read_committed` consumer read a record of an aborted transaction.
    AbortedRead,
    /// A `read_committed` consumer read a record before its commit was requested, or any consumer
    /// read a record before it was sent.
    PrematureRead,
    /// A value was read that was never sent to that partition, or whose bytes are corrupt.
    Phantom,
    /// Two values were seen at one offset.
    InconsistentOffset,
    /// One value appears at more than one offset.
    Duplicate,
    /// An acknowledged record is missing from the final log, regardless of its transaction's
    /// outcome.
    Unseen,
    /// A record was consumed earlier but is missing from the final log.
    Vanished,
    /// A producer's records or transactions appear in a partition in a different order than they
    /// were sent.
    Reordered,
    /// A consumer moved backwards, or read an offset twice.
    NonmonotonicPoll,
    /// A consumer skipped a record.
    PollSkip,
    /// A consume-transform-produce group copied a record twice.
    CopiedTwice,
    /// A copy is visible, but the group's committed offset has not passed the original.
    RecordsWithoutOffsets,
    /// A group committed an offset past an input record whose output is not visible.
    OffsetsWithoutRecords,
    /// `read_committed` consumers cannot reach the end of a partition although no transaction is
    /// open.
    Stuck,
    /// A partition was written to but not read at the end of the run.
    Undrained,
    /// A producer committed too few transactions for the run to prove anything.
    TooFew,
}

/// Requirements that a run must meet to pass.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    /// Minimum number of committed transactions per producer.
    pub committed_min: usize,
}

/// The result of checking one history.
#[derive(Debug, Default, Clone)]
pub struct Report {
    /// Number of committed transactions; `aborted` and `unknown` count the other outcomes.
    pub committed: usize,
    pub aborted: usize,
    pub unknown: usize,
    /// Records visible at the end; `polled` counts those that consumers read during the run.
    pub visible: usize,
    pub polled: usize,
    findings: Findings<Class>,
}

impl Report {
    /// Returns the number of anomalies of this class.
    pub fn count(&self, class: Class) -> usize {
        self.findings.count(class)
    }

    /// Returns the anomaly classes that occurred.
    pub fn classes(&self) -> Vec<Class> {
        self.findings.classes()
    }

    /// Returns whether no anomaly occurred.
    pub fn passed(&self) -> bool {
        self.classes().is_empty()
    }

    fn add_anomaly(&mut self, class: Class, example: impl FnOnce() -> String) {
        self.findings.add(class, example);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { committed, aborted, unknown, visible, polled, findings } = self;
        writeln!(
            out,
            "transactions: {committed} committed, {aborted} aborted, {unknown} unknown; records: {visible} visible, {polled} polled"
        )?;
        findings.fmt(out)
    }
}

/// Checks a history for all anomaly classes.
pub fn check(history: &[Entry], rules: Rules) -> Report {
    let mut report = Report::default();
    let view = View::of(history, &mut report);
    view::unique_offsets(&view, &mut report);
    view::ends(&view, &mut report);
    view::atomic(&view, &mut report);
    view::isolated(&view, &mut report);
    view::sent_before_read(&view, &mut report);
    view::ordered(&view, &mut report);
    view::polls(&view, &mut report);
    copies::exactly_once(&view, &mut report);

    let mut committed: BTreeMap<&str, usize> = BTreeMap::new();
    for transaction in &view.transactions {
        *committed.entry(&transaction.w).or_default() +=
            usize::from(transaction.outcome == Outcome::Committed);
    }
    let too_few = committed.iter().filter(|(_, count)| **count < rules.committed_min);
    for (writer, count) in too_few {
        report.add_anomaly(Class::TooFew, || {
            format!(
                "{writer} committed {count} transactions, at least {} wanted",
                rules.committed_min
            )
        });
    }
    if committed.is_empty() {
        report.add_anomaly(Class::TooFew, || "there is no transaction".into());
    }
    report
}
