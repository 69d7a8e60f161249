//! Stores record states as spans of consecutive records in the same state. A request updates many
//! spans in one pass.

use super::{RecordState, SPANS_MAX};

/// Consecutive records with the same state and delivery count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) first: i64,
    pub(super) last: i64,
    /// The delivery count.
    pub(super) count: u16,
    pub(super) state: RecordState,
}

impl Span {
    pub(super) const fn records(&self) -> i64 {
        self.last - self.first + 1
    }

    fn open(&self) -> i64 {
        if self.state.is_open() { self.records() } else { 0 }
    }
}

/// The first and last offset of a range of records, inclusive.
pub type OffsetRange = (i64, i64);

/// Spans in offset order, without gaps. Adjacent spans differ in state or delivery count.
#[derive(Debug, Clone, Default)]
pub(super) struct Spans {
    all: Vec<Span>,
    /// The number of records that are acquired or may still be delivered.
    open: i64,
    /// The smallest number of spans since finished spans were last merged.
    fewest: usize,
}

/// Finished spans are merged whenever the number of spans has grown by this much.
const MERGE_EVERY: usize = 64;

/// Appends a span, merging it into the last one if they match.
fn push(all: &mut Vec<Span>, span: Span) {
    match all.last_mut() {
        Some(last) if last.count == span.count && last.state == span.state => last.last = span.last,
        _ => all.push(span),
    }
}

impl Spans {
    pub(super) fn iter(&self) -> std::slice::Iter<'_, Span> {
        self.all.iter()
    }

    pub(super) const fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) const fn open(&self) -> i64 {
        self.open
    }

    /// Returns the spans starting with the one that contains `offset`.
    pub(super) fn from(&self, offset: i64) -> &[Span] {
        &self.all[self.index(offset)..]
    }

    fn index(&self, offset: i64) -> usize {
        self.all.partition_point(|span| span.last < offset)
    }

    /// Appends a span, merging it into the last one if they match.
    pub(super) fn push(&mut self, span: Span) {
        debug_assert!(
            span.first <= span.last
                && self.all.last().is_none_or(|last| last.last + 1 == span.first),
            "spans must be non-empty and contiguous"
        );
        self.open += span.open();
        push(&mut self.all, span);
    }

    /// Applies `change` to the records in `ranges`, which must be ascending. `change` also receives
    /// the index of the range.
    pub(super) fn edit(
        &mut self,
        ranges: &[OffsetRange],
        mut change: impl FnMut(usize, &mut Span),
    ) {
        let (Some((first, _)), Some((_, last))) = (ranges.first(), ranges.last()) else { return };
        // Include one more span on each side, because it may be merged.
        let from = self.index(*first).saturating_sub(1);
        let to = (self.index(*last) + 2).min(self.all.len());
        let mut edited = Vec::with_capacity(to - from + 2 * ranges.len());
        let mut ranges = ranges.iter().enumerate().peekable();
        for mut span in self.all.drain(from..to) {
            while ranges.next_if(|(_, (_, last))| *last < span.first).is_some() {}
            while let Some((number, (first, last))) = ranges.peek()
                && *first <= span.last
            {
                if *first > span.first {
                    push(&mut edited, Span { last: first - 1, ..span.clone() });
                    span.first = *first;
                }
                let mut part = Span { last: span.last.min(*last), ..span.clone() };
                self.open -= part.open();
                change(*number, &mut part);
                self.open += part.open();
                span.first = part.last + 1;
                push(&mut edited, part);
                if span.first > span.last {
                    break;
                }
                ranges.next();
            }
            if span.first <= span.last {
                push(&mut edited, span);
            }
        }
        self.all.splice(from..from, edited);
        debug_assert!(self.open >= 0, "more records were finished than were open");
    }

    /// Removes the finished spans at the front. Returns the offset after them, if there were any.
    pub(super) fn pop_finished(&mut self) -> Option<i64> {
        let finished = self.all.iter().take_while(|span| span.state.is_finished()).count();
        self.all.drain(..finished).next_back().map(|span| span.last + 1)
    }

    /// Periodically merges adjacent finished spans, dropping the distinction between accepted and
    /// archived. Otherwise they would accumulate behind a delayed record.
    pub(super) fn merge_finished(&mut self) {
        self.fewest = self.fewest.min(self.all.len());
        if self.all.len() < (self.fewest + MERGE_EVERY).min(SPANS_MAX) {
            return;
        }
        self.all.dedup_by(|span, before| {
            let are_finished = span.state.is_finished() && before.state.is_finished();
            if are_finished {
                (before.last, before.state) = (span.last, RecordState::Archived);
            }
            are_finished
        });
        self.fewest = self.all.len();
    }

    /// Removes all records at or after `end`.
    pub(super) fn truncate(&mut self, end: i64) {
        self.all.retain_mut(|span| {
            span.last = span.last.min(end - 1);
            span.first <= span.last
        });
        self.open = self.all.iter().map(Span::open).sum();
    }
}
