//! Checks a history for acknowledged records that were lost, duplicated or reordered, and for
//! records that were never sent.
//!
//! Gaps in offsets are legal, so offsets are mapped to dense per-partition indices before skips are
//! detected. [`Class`] lists the anomalies. A run passes if only allowed anomalies occurred and
//! enough sends were acknowledged for the result to be meaningful.

mod findings;
pub mod model;
mod order;
pub mod transactions;
mod view;

#[cfg(test)]
mod tests;

use std::fmt;

use crate::history::Entry;
use findings::Findings;
use view::View;

/// A class of anomaly in a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// Two values were seen at one offset.
    InconsistentOffset,
    /// A value from an idempotent producer appears at more than one offset.
    Duplicate,
    /// A value from a non-idempotent producer appears at more than one offset. Retries make this
    /// legal.
    RetriedDuplicate,
    /// A value was read although its send definitely failed.
    AbortedRead,
    /// A value was read that was never sent, or whose bytes are corrupt.
    Phantom,
    /// A value was read before its send began.
    PrematureRead,
    /// An acknowledged value was never read, although later offsets were.
    LostWrite,
    /// An acknowledged value is missing from the final read of the log by a fresh consumer.
    Unseen,
    /// A value was consumed earlier but is missing from the log at the end.
    Vanished,
    /// A consumer went backwards, or read an offset twice.
    NonmonotonicPoll,
    /// A consumer skipped a record that exists.
    PollSkip,
    /// A producer's later record was acknowledged at a lower offset than its earlier one.
    NonmonotonicSend,
    /// A producer's records are stored in a different order than they were sent.
    Reordered,
    /// A send that began after another was acknowledged got a lower offset.
    RealtimeRegression,
    /// The final read of the log (the drain) did not run, or missed a partition.
    Undrained,
    /// Too few sends were acknowledged for the run to prove anything.
    TooFew,
}

/// Requirements that a run must meet to pass.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    /// Minimum number of acknowledged sends.
    pub acknowledged_min: usize,
}

/// The result of checking one history.
#[derive(Debug, Default, Clone)]
pub struct Report {
    /// Number of acknowledged sends; `failed` and `unknown` count the other outcomes.
    pub ok: usize,
    pub failed: usize,
    pub unknown: usize,
    /// Records read by consumers during the run; `drained` counts those of the final read.
    pub polled: usize,
    pub drained: usize,
    /// Longest time from a record's acknowledgement to its first read by a consumer, in
    /// nanoseconds.
    pub worst_lag_ns: u64,
    findings: Findings<Class>,
}

impl Report {
    /// Returns the number of anomalies of this class.
    pub fn count(&self, class: Class) -> usize {
        self.findings.count(class)
    }

    /// Returns whether only allowed anomalies occurred.
    pub fn passed(&self) -> bool {
        self.classes().iter().all(|class| *class == Class::RetriedDuplicate)
    }

    /// Returns the anomaly classes that occurred.
    pub fn classes(&self) -> Vec<Class> {
        self.findings.classes()
    }

    fn add_anomaly(&mut self, class: Class, example: impl FnOnce() -> String) {
        self.findings.add(class, example);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            out,
            "acknowledged {}, failed {}, unknown {}, polled {}, drained {}, worst lag {} ms",
            self.ok,
            self.failed,
            self.unknown,
            self.polled,
            self.drained,
            self.worst_lag_ns / 1_000_000
        )?;
        self.findings.fmt(out)
    }
}

/// Checks a history for all anomaly classes.
pub fn check(history: &[Entry], rules: Rules) -> Report {
    let mut report = Report::default();
    let view = View::of(history, &mut report);
    view::inconsistent_offsets(&view, &mut report);
    view::duplicates(&view, &mut report);
    view::unwritten_reads(&view, &mut report);
    view::lost(&view, &mut report);
    order::polls(&view, &mut report);
    order::sends(&view, &mut report);
    order::log(&view, &mut report);
    order::real_time(&view, &mut report);
    if report.ok < rules.acknowledged_min {
        let ok = report.ok;
        report.add_anomaly(Class::TooFew, || {
            format!("{ok} sends acknowledged, at least {} wanted", rules.acknowledged_min)
        });
    }
    report
}
