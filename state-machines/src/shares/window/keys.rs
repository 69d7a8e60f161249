//! Key ordering: of the unfinished records with the same key, only the first may be delivered.
//!
//! The records of each key form a linked list in offset order, so the cost per record does not
//! depend on the number of records.

use std::collections::VecDeque;

use runtime::Map;

/// A record that has a key.
#[derive(Debug, Clone, Copy)]
struct KeyedRecord {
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
struct KeyChain {
    first: i64,
    last: i64,
}

/// The unfinished records that have a key.
#[derive(Debug, Clone, Default)]
pub(super) struct Keys {
    /// The records in offset order. The first is always unfinished.
    records: VecDeque<KeyedRecord>,
    /// The number of unfinished records.
    open: usize,
    /// The chain of each key hash. Clients choose the keys, but their number is bounded by the
    /// window's limit on unfinished records.
    chains: Map<u64, KeyChain>,
}

impl Keys {
    /// Registers a record. Returns whether an earlier record with the same key is unfinished.
    pub(super) fn must_wait(&mut self, key: u64, offset: i64, bytes: (u32, u32)) -> bool {
        let record = KeyedRecord { offset, key, bytes, next: None, is_finished: false };
        match self.position(offset) {
            Ok(at) if !self.records[at].is_finished => self.records[at].bytes = bytes,
            Ok(at) => {
                self.records[at] = record;
                self.link_into_chain(key, offset);
            }
            Err(at) => {
                // This appends, unless an earlier record was delivered before key ordering was
                // enabled.
                self.records.insert(at, record);
                self.link_into_chain(key, offset);
            }
        }
        self.chains.get(&key).is_some_and(|chain| chain.first != offset)
    }

    /// Inserts a record into its key's chain in offset order.
    fn link_into_chain(&mut self, key: u64, offset: i64) {
        self.open += 1;
        let chain = self.chains.entry(key).or_insert(KeyChain { first: offset, last: offset });
        let KeyChain { first, last } = *chain;
        chain.first = first.min(offset);
        chain.last = last.max(offset);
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
        let next = |at: &i64| self.get(*at).and_then(|it| it.next).filter(|next| *next < offset);
        std::iter::successors(Some(first), next).last().unwrap_or(first)
    }

    /// Sets the successor of the record at `offset`, and returns the previous successor.
    fn link(&mut self, offset: i64, next: Option<i64>) -> Option<i64> {
        let at = self.position(offset).ok()?;
        std::mem::replace(&mut self.records[at].next, next)
    }

    /// Returns the noted byte range of an unfinished record.
    pub(super) fn bytes(&self, offset: i64) -> Option<(u32, u32)> {
        self.get(offset).filter(|record| !record.is_finished).map(|record| record.bytes)
    }

    fn get(&self, offset: i64) -> Option<&KeyedRecord> {
        self.position(offset).ok().map(|at| &self.records[at])
    }

    /// Returns the index of the record at `offset`, or the index at which it would be inserted.
    fn position(&self, offset: i64) -> Result<usize, usize> {
        let Some(back) = self.records.back() else { return Err(0) };
        let Ok(behind) = usize::try_from(back.offset - offset) else {
            return Err(self.records.len());
        };
        // Near the end there is usually a record at every offset, so try that index first.
        let guess = (self.records.len() - 1).saturating_sub(behind);
        match self.records.get(guess) {
            Some(record) if record.offset == offset => Ok(guess),
            _ => self.records.binary_search_by_key(&offset, |record| record.offset),
        }
    }

    /// Returns the offsets of the unfinished records in `first..=last`.
    pub(super) fn between(&self, first: i64, last: i64) -> Vec<i64> {
        let from = self.position(first).unwrap_or_else(|at| at);
        let in_range = self.records.range(from..).take_while(|record| record.offset <= last);
        in_range.filter(|record| !record.is_finished).map(|record| record.offset).collect()
    }

    /// Marks a record as finished. Returns the first unfinished record with the same key.
    pub(super) fn finish(&mut self, offset: i64) -> Option<i64> {
        let at = self.position(offset).ok()?;
        let record = &mut self.records[at];
        if std::mem::replace(&mut record.is_finished, true) {
            return None;
        }
        let KeyedRecord { key, next, .. } = *record;
        self.open -= 1;
        let KeyChain { first, last } = *self.chains.get(&key)?;
        let chain = match next {
            _ if first != offset => {
                let before = self.before(first, offset);
                self.link(before, next);
                Some(KeyChain { first, last: if last == offset { before } else { last } })
            }
            next => next.map(|next| KeyChain { first: next, last }),
        };
        match chain {
            Some(chain) => drop(self.chains.insert(key, chain)),
            None => drop(self.chains.remove(&key)),
        }
        while self.records.front().is_some_and(|front| front.is_finished) {
            self.records.pop_front();
        }
        // Compact, so that one long-delayed record cannot retain many finished ones.
        if self.records.len() > 4 * self.open {
            self.records.retain(|record| !record.is_finished);
        }
        chain.map(|chain| chain.first)
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.records.len()
    }
}
