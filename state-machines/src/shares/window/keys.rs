//! Key ordering: of the unfinished records with the same key, only the first may be delivered.
//!
//! The records of each key form a linked list in offset order, so the cost per record does not
//! depend on the number of records.

use std::collections::VecDeque;

use runtime::Map;

/// A record that has a key.
#[derive(Debug, Clone, Copy)]
struct Known {
    offset: i64,
    key: u64,
    /// See [`super::Batch::bytes`].
    bytes: (u32, u32),
    /// The offset of the next record with the same key.
    next: Option<i64>,
    /// The record is finished, and is kept only because earlier records are not.
    is_finished: bool,
}

/// The first and last unfinished record of a key.
#[derive(Debug, Clone, Copy)]
struct Line {
    first: i64,
    last: i64,
}

/// The unfinished records that have a key.
#[derive(Debug, Clone, Default)]
pub(super) struct Keys {
    /// The records in offset order. The first is always unfinished.
    records: VecDeque<Known>,
    /// The number of unfinished records.
    open: usize,
    /// The chain of each key hash. Clients choose the keys, but their number is bounded by the
    /// window's limit on unfinished records.
    lines: Map<u64, Line>,
}

impl Keys {
    /// Registers a record. Returns whether an earlier record with the same key is unfinished.
    pub(super) fn must_wait(&mut self, key: u64, offset: i64, bytes: (u32, u32)) -> bool {
        let known = Known { offset, key, bytes, next: None, is_finished: false };
        match self.place(offset) {
            Ok(at) if !self.records[at].is_finished => self.records[at].bytes = bytes,
            Ok(at) => {
                self.records[at] = known;
                self.line_up(key, offset);
            }
            Err(at) => {
                // This appends, unless an earlier record was delivered before key ordering was
                // enabled.
                self.records.insert(at, known);
                self.line_up(key, offset);
            }
        }
        self.lines.get(&key).is_some_and(|line| line.first != offset)
    }

    /// Inserts a record into its key's chain in offset order.
    fn line_up(&mut self, key: u64, offset: i64) {
        self.open += 1;
        let line = self.lines.entry(key).or_insert(Line { first: offset, last: offset });
        let Line { first, last } = *line;
        line.first = first.min(offset);
        line.last = last.max(offset);
        if offset < first {
            self.link(offset, Some(first));
        } else if offset > last {
            self.link(last, Some(offset));
        } else if offset > first && offset < last {
            let before = self.before(first, offset);
            let next = self.link(before, Some(offset));
            self.link(offset, next);
        }
    }

    /// Returns the last record before `offset` in the chain that starts at `first`.
    fn before(&self, first: i64, offset: i64) -> i64 {
        let next = |at: &i64| self.known(*at).and_then(|it| it.next).filter(|next| *next < offset);
        std::iter::successors(Some(first), next).last().unwrap_or(first)
    }

    /// Sets the successor of the record at `offset`, and returns the previous successor.
    fn link(&mut self, offset: i64, next: Option<i64>) -> Option<i64> {
        let at = self.place(offset).ok()?;
        std::mem::replace(&mut self.records[at].next, next)
    }

    /// Returns the noted byte range of an unfinished record.
    pub(super) fn bytes(&self, offset: i64) -> Option<(u32, u32)> {
        self.known(offset).filter(|known| !known.is_finished).map(|known| known.bytes)
    }

    fn known(&self, offset: i64) -> Option<&Known> {
        self.place(offset).ok().map(|at| &self.records[at])
    }

    /// Returns the index of the record at `offset`, or the index at which it would be inserted.
    fn place(&self, offset: i64) -> Result<usize, usize> {
        let Some(back) = self.records.back() else { return Err(0) };
        let Ok(behind) = usize::try_from(back.offset - offset) else {
            return Err(self.records.len());
        };
        // Near the end there is usually a record at every offset, so try that index first.
        let guess = (self.records.len() - 1).saturating_sub(behind);
        match self.records.get(guess) {
            Some(known) if known.offset == offset => Ok(guess),
            _ => self.records.binary_search_by_key(&offset, |known| known.offset),
        }
    }

    /// Returns the offsets of the unfinished records in `first..=last`.
    pub(super) fn between(&self, first: i64, last: i64) -> Vec<i64> {
        let from = self.place(first).unwrap_or_else(|at| at);
        let those = self.records.range(from..).take_while(|known| known.offset <= last);
        those.filter(|known| !known.is_finished).map(|known| known.offset).collect()
    }

    /// Marks a record as finished. Returns the first unfinished record with the same key.
    pub(super) fn finish(&mut self, offset: i64) -> Option<i64> {
        let at = self.place(offset).ok()?;
        let known = &mut self.records[at];
        if std::mem::replace(&mut known.is_finished, true) {
            return None;
        }
        let Known { key, next, .. } = *known;
        self.open -= 1;
        let Line { first, last } = *self.lines.get(&key)?;
        let line = match next {
            _ if first != offset => {
                let before = self.before(first, offset);
                self.link(before, next);
                Some(Line { first, last: if last == offset { before } else { last } })
            }
            next => next.map(|next| Line { first: next, last }),
        };
        match line {
            Some(line) => drop(self.lines.insert(key, line)),
            None => drop(self.lines.remove(&key)),
        }
        while self.records.front().is_some_and(|front| front.is_finished) {
            self.records.pop_front();
        }
        // Compact, so that one long-delayed record cannot retain many finished ones.
        if self.records.len() > 4 * self.open {
            self.records.retain(|known| !known.is_finished);
        }
        line.map(|line| line.first)
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.records.len()
    }
}
