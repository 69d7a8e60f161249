//! A sorted copy-on-write map that is cheap to clone and to modify afterwards.
//!
//! Entries are stored in chunks that clones share. Cloning copies one pointer; the first
//! modification then copies the chunk list and the affected chunk.

use std::borrow::Borrow;
use std::ops::Bound;
use std::rc::Rc;

/// A chunk with more entries than this is split in two.
const CHUNK_ENTRIES_MAX: usize = 128;

/// A run of entries, shared between clones until one of them modifies it.
type Chunk<K, V> = Rc<Vec<(K, V)>>;

/// Keys in ascending order, each with its value.
#[derive(Debug, Clone)]
pub(crate) struct SortedMap<K, V> {
    /// Invariant: chunks are non-empty and sorted by key, with no overlap.
    chunks: Rc<Vec<Chunk<K, V>>>,
    len: usize,
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self { chunks: Rc::default(), len: 0 }
    }
}

impl<K: Ord + Clone, V: Clone> SortedMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Whether neither map has been modified since one was cloned from the other.
    pub(crate) fn is_shared_with(&self, other: &Self) -> bool {
        Rc::ptr_eq(&self.chunks, &other.chunks)
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let chunk = self.chunks.get(self.chunk_of(key)?)?;
        let at = chunk.binary_search_by(|(entry_key, _)| entry_key.borrow().cmp(key)).ok()?;
        chunk.get(at).map(|(_, value)| value)
    }

    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let chunk_index = self.chunk_of(key)?;
        let at = self
            .chunks
            .get(chunk_index)?
            .binary_search_by(|(entry_key, _)| entry_key.borrow().cmp(key))
            .ok()?;
        let chunk = Rc::make_mut(&mut self.chunks).get_mut(chunk_index)?;
        Rc::make_mut(chunk).get_mut(at).map(|(_, value)| value)
    }

    /// Inserts `value` and returns the previous value for `key`, if any.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let chunk_index = self.chunk_of(&key);
        let chunks = Rc::make_mut(&mut self.chunks);
        let Some(chunk_index) = chunk_index else {
            chunks.push(Rc::new(vec![(key, value)]));
            self.len += 1;
            return None;
        };
        let chunk = Rc::make_mut(&mut chunks[chunk_index]);
        match chunk.binary_search_by(|(entry_key, _)| entry_key.cmp(&key)) {
            Ok(at) => Some(std::mem::replace(&mut chunk[at].1, value)),
            Err(at) => {
                chunk.insert(at, (key, value));
                self.len += 1;
                if chunk.len() > CHUNK_ENTRIES_MAX {
                    let upper = chunk.split_off(chunk.len() / 2);
                    chunks.insert(chunk_index + 1, Rc::new(upper));
                }
                None
            }
        }
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let chunk_index = self.chunk_of(key)?;
        let at = self
            .chunks
            .get(chunk_index)?
            .binary_search_by(|(entry_key, _)| entry_key.borrow().cmp(key))
            .ok()?;
        let chunks = Rc::make_mut(&mut self.chunks);
        let chunk = Rc::make_mut(&mut chunks[chunk_index]);
        let (_, value) = chunk.remove(at);
        if chunk.is_empty() {
            chunks.remove(chunk_index);
        }
        self.len -= 1;
        Some(value)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).map(|(key, value)| (key, value))
    }

    /// The entries from `start` on, in order.
    pub(crate) fn iter_from<'a, Q: Ord + ?Sized>(
        &'a self,
        start: Bound<&Q>,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V, Q>
    where
        K: Borrow<Q>,
    {
        let below = |key: &K| match start {
            Bound::Included(start) => key.borrow() < start,
            Bound::Excluded(start) => key.borrow() <= start,
            Bound::Unbounded => false,
        };
        let first_chunk =
            self.chunks.partition_point(|chunk| chunk.last().is_some_and(|(key, _)| below(key)));
        let skipped = self
            .chunks
            .get(first_chunk)
            .map_or(0, |chunk| chunk.partition_point(|(key, _)| below(key)));
        self.chunks
            .iter()
            .skip(first_chunk)
            .flat_map(|chunk| chunk.iter())
            .skip(skipped)
            .map(|(key, value)| (key, value))
    }

    /// The entries with a key above `start`, in order.
    pub(crate) fn iter_after(&self, start: K) -> impl Iterator<Item = (&K, &V)>
    where
        K: Copy,
    {
        let first_chunk = self.chunk_of(&start).unwrap_or(0);
        let below = |chunk: &Chunk<K, V>| chunk.partition_point(|(key, _)| *key <= start);
        let skipped = self.chunks.get(first_chunk).map_or(0, below);
        let entries = self.chunks[first_chunk..].iter().flat_map(|chunk| chunk.iter());
        entries.skip(skipped).map(|(key, value)| (key, value))
    }

    /// Returns the index of the chunk for `key`: the last chunk that starts at or before it, or
    /// else the first chunk.
    fn chunk_of<Q: Ord + ?Sized>(&self, key: &Q) -> Option<usize>
    where
        K: Borrow<Q>,
    {
        if self.chunks.is_empty() {
            return None;
        }
        let after = self
            .chunks
            .partition_point(|chunk| chunk.first().is_some_and(|(first, _)| first.borrow() <= key));
        Some(after.saturating_sub(1))
    }
}

impl<K: Ord + Clone, V: Clone + PartialEq> PartialEq for SortedMap<K, V> {
    /// Compares entries, ignoring chunk boundaries.
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Ord + Clone, V: Clone + Eq> Eq for SortedMap<K, V> {}

#[cfg(test)]
mod tests;
