//! A fixed-size ring buffer that overwrites its oldest entry.

/// Holds the last `N` entries. Each entry has a *position*: the number of entries before it.
///
/// The memory is reserved by the first push, and only touched as the ring fills.
#[derive(Debug)]
pub struct Ring<T, const N: usize> {
    entries: Vec<T>,
    next: u64,
}

impl<T, const N: usize> Default for Ring<T, N> {
    fn default() -> Self {
        Self { entries: Vec::new(), next: 0 }
    }
}

impl<T, const N: usize> Ring<T, N> {
    /// The heap memory of a full ring, in bytes.
    pub const BYTES: usize = N * size_of::<T>();

    /// Adds an entry and returns its position.
    #[inline]
    pub fn push(&mut self, entry: T) -> u64 {
        let position = self.next;
        match self.entries.get_mut(position as usize % N) {
            Some(oldest) => *oldest = entry,
            None => {
                self.entries.reserve_exact(N - self.entries.len());
                self.entries.push(entry);
            }
        }
        self.next = position.wrapping_add(1);
        position
    }

    /// The position of the next entry.
    #[inline]
    pub fn next_position(&self) -> u64 {
        self.next
    }

    #[inline]
    fn index(&self, position: u64) -> Option<usize> {
        (position < self.next && self.next - position <= N as u64).then_some(position as usize % N)
    }

    /// The entry at `position`, unless it was overwritten or does not exist yet.
    #[inline]
    pub fn get(&self, position: u64) -> Option<&T> {
        self.entries.get(self.index(position)?)
    }

    /// Like [`Self::get`].
    #[inline]
    pub fn get_mut(&mut self, position: u64) -> Option<&mut T> {
        let index = self.index(position)?;
        self.entries.get_mut(index)
    }

    /// The remaining entries from `position` on, oldest first, each with its position.
    pub fn since(&self, position: u64) -> impl DoubleEndedIterator<Item = (u64, &T)> {
        let first = position.max(self.next.saturating_sub(N as u64));
        (first..self.next).map(|position| (position, &self.entries[position as usize % N]))
    }

    /// How many entries from `position` on were overwritten.
    pub fn missed(&self, position: u64) -> u64 {
        self.next.saturating_sub(N as u64).saturating_sub(position)
    }

    /// All entries, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.since(0).map(|(_, entry)| entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overwrites_the_oldest_entries_and_counts_them() {
        let mut ring = Ring::<u64, 4>::default();
        for value in 0..10 {
            assert_eq!(ring.push(value * 10), value);
        }
        assert_eq!(ring.entries.capacity(), 4);
        assert_eq!(Vec::from_iter(ring.since(3)), [(6, &60), (7, &70), (8, &80), (9, &90)]);
        assert_eq!([0, 3, 6, u64::MAX].map(|position| ring.missed(position)), [6, 3, 0, 0]);
        assert_eq!([5, 6, 9, 10].map(|at| ring.get(at).copied()), [None, Some(60), Some(90), None]);
        assert_eq!(ring.since(u64::MAX).count(), 0);
    }
}
