//! Order by key: of all records of a key that are not finished, only the first may be handed out.
//!
//! Records of a key are a line, each knows the next one, and they stand in the order of the log. So what a record costs does not
//! depend on how many there are.

use std::collections::VecDeque;

use runtime::Map;

/// A record that has a key.
#[derive(Debug, Clone, Copy)]
struct Known {
    offset: i64,
    key: u64,
    /// See [`super::Batch::bytes`].
    bytes: (u32, u32),
    /// The next one of its key.
    next: Option<i64>,
    /// It only stands here because others before it are not finished.
    is_finished: bool,
}

/// The records of a key that are not finished: there is at least one.
#[derive(Debug, Clone, Copy)]
struct Line {
    first: i64,
    last: i64,
}

/// Records that are not finished and have a key.
#[derive(Debug, Clone, Default)]
pub(super) struct Keys {
    /// By their offsets; the first one is not finished.
    records: VecDeque<Known>,
    /// How many of them are not finished.
    open: usize,
    /// By key. Clients choose these, but no more than a window has unfinished records.
    lines: Map<u64, Line>,
}

impl Keys {
    /// A record is seen. Whether an earlier one of its key is not finished.
    pub(super) fn must_wait(&mut self, key: u64, offset: i64, bytes: (u32, u32)) -> bool {
        let known = Known { offset, key, bytes, next: None, is_finished: false };
        match self.place(offset) {
            Ok(at) if !self.records[at].is_finished => self.records[at].bytes = bytes,
            Ok(at) => {
                self.records[at] = known;
                self.line_up(key, offset);
            }
            Err(at) => {
                // At the end, but where an earlier one was handed out before the group wanted an order.
                self.records.insert(at, known);
                self.line_up(key, offset);
            }
        }
        self.lines.get(&key).is_some_and(|line| line.first != offset)
    }

    /// Puts a record in its place among those of its key.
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

    /// The last one of a key before `offset`.
    fn before(&self, first: i64, offset: i64) -> i64 {
        let next = |at: &i64| self.known(*at).and_then(|it| it.next).filter(|next| *next < offset);
        std::iter::successors(Some(first), next).last().unwrap_or(first)
    }

    /// Has `next` come after a record; gives what came after it so far.
    fn link(&mut self, offset: i64, next: Option<i64>) -> Option<i64> {
        let at = self.place(offset).ok()?;
        std::mem::replace(&mut self.records[at].next, next)
    }

    /// Where the bytes of a record were, if it is not finished.
    pub(super) fn bytes(&self, offset: i64) -> Option<(u32, u32)> {
        self.known(offset).filter(|known| !known.is_finished).map(|known| known.bytes)
    }

    fn known(&self, offset: i64) -> Option<&Known> {
        self.place(offset).ok().map(|at| &self.records[at])
    }

    /// Where a record stands, or would.
    fn place(&self, offset: i64) -> Result<usize, usize> {
        let Some(back) = self.records.back() else { return Err(0) };
        let Ok(behind) = usize::try_from(back.offset - offset) else {
            return Err(self.records.len());
        };
        // Towards the end there is most often one at each offset.
        let guess = (self.records.len() - 1).saturating_sub(behind);
        match self.records.get(guess) {
            Some(known) if known.offset == offset => Ok(guess),
            _ => self.records.binary_search_by_key(&offset, |known| known.offset),
        }
    }

    /// Those between two offsets, both included.
    pub(super) fn between(&self, first: i64, last: i64) -> Vec<i64> {
        let from = self.place(first).unwrap_or_else(|at| at);
        let those = self.records.range(from..).take_while(|known| known.offset <= last);
        those.filter(|known| !known.is_finished).map(|known| known.offset).collect()
    }

    /// A record is finished; gives the next one of its key.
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
        // One that waits for long keeps no more than a few times what is needed.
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
