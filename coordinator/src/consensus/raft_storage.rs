//! The in-memory log that the `raft` crate reads. It starts at the second-newest snapshot.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata};
use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError};

use crate::raft_log::Recovered;

/// Per-entry overhead in a message, in addition to the entry's data.
const ENTRY_BYTES: u64 = 32;

/// Log storage shared by the `raft` crate, which reads it, and `Consensus`, which writes it.
#[derive(Clone, Default)]
pub(super) struct RaftStorage(Rc<RefCell<Inner>>);

#[derive(Default)]
struct Inner {
    hard_state: HardState,
    /// The membership at startup. The `raft` crate tracks later changes itself.
    conf_state: ConfState,
    /// Index and term of the entry that precedes the first stored entry.
    base: (u64, u64),
    entries: VecDeque<Entry>,
    /// The snapshot offered to followers that need compacted entries.
    offered: SnapshotMetadata,
    wanted: bool,
}

impl RaftStorage {
    pub(super) fn new(recovered: Option<&Recovered>) -> Self {
        let storage = Self::default();
        let Some(Recovered { snapshot, entries, .. }) = recovered else { return storage };
        let at = (snapshot.index, snapshot.term);
        storage.offer(at, &snapshot.members.voters, &snapshot.members.learners);
        {
            let mut inner = storage.0.borrow_mut();
            inner.base = at;
            inner.conf_state = inner.offered.get_conf_state().clone();
            inner.entries = entries.iter().map(to_library).collect();
        }
        storage
    }

    pub(super) fn set_hard_state(&self, hard_state: HardState) {
        self.0.borrow_mut().hard_state = hard_state;
    }

    /// Replaces the whole log with a snapshot.
    pub(super) fn install(&self, snapshot: &SnapshotMetadata) {
        let mut inner = self.0.borrow_mut();
        inner.entries.clear();
        inner.base = (snapshot.index, snapshot.term);
        inner.offered = snapshot.clone();
    }

    /// Appends entries, first truncating the log at the index of the first one.
    pub(super) fn append(&self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        let mut inner = self.0.borrow_mut();
        let kept = first.index.saturating_sub(inner.base.0 + 1);
        inner.entries.truncate(usize::try_from(kept).unwrap_or(usize::MAX));
        inner.entries.extend(entries.iter().cloned());
    }

    pub(super) fn offer(&self, (index, term): (u64, u64), voters: &[u64], learners: &[u64]) {
        let mut conf_state = ConfState::default();
        conf_state.set_voters(voters.to_vec());
        conf_state.set_learners(learners.to_vec());
        let offered = &mut self.0.borrow_mut().offered;
        // The leader's snapshot may have been installed while this one was being written.
        if index < offered.index {
            return;
        }
        (offered.index, offered.term) = (index, term);
        offered.set_conf_state(conf_state);
    }

    /// Discards the stored entries up to and including `index`.
    pub(super) fn compact(&self, index: u64) {
        let mut inner = self.0.borrow_mut();
        while inner.entries.front().is_some_and(|entry| entry.index <= index) {
            if let Some(gone) = inner.entries.pop_front() {
                inner.base = (gone.index, gone.term);
            }
        }
    }

    pub(super) fn take_wanted(&self) -> bool {
        std::mem::take(&mut self.0.borrow_mut().wanted)
    }
}

impl Inner {
    fn last_index(&self) -> u64 {
        self.base.0 + self.entries.len() as u64
    }

    fn entry(&self, index: u64) -> Option<&Entry> {
        self.entries.get(usize::try_from(index.checked_sub(self.base.0 + 1)?).ok()?)
    }
}

impl Storage for RaftStorage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let inner = self.0.borrow();
        Ok(RaftState::new(inner.hard_state.clone(), inner.conf_state.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let inner = self.0.borrow();
        if low <= inner.base.0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        let mut remaining = max_size.into().unwrap_or(u64::MAX);
        let mut taken = Vec::new();
        for index in low..high {
            let entry = inner.entry(index).ok_or(Error::Store(StorageError::Unavailable))?;
            let bytes = (entry.data.len() + entry.context.len()) as u64 + ENTRY_BYTES;
            // Always include the first entry, however large.
            if !taken.is_empty() && bytes > remaining {
                break;
            }
            remaining = remaining.saturating_sub(bytes);
            taken.push(entry.clone());
        }
        Ok(taken)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let inner = self.0.borrow();
        if index == inner.base.0 {
            return Ok(inner.base.1);
        }
        match inner.entry(index) {
            Some(entry) => Ok(entry.term),
            None if index < inner.base.0 => Err(Error::Store(StorageError::Compacted)),
            None => Err(Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.0.borrow().base.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.0.borrow().last_index())
    }

    /// Returns only the snapshot's metadata; the follower fetches the data separately. A follower
    /// accepts a snapshot only if it is in the snapshot's membership.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let mut inner = self.0.borrow_mut();
        let members = inner.offered.get_conf_state();
        let named = members.voters.contains(&to) || members.learners.contains(&to);
        // The snapshot must also connect to the stored entries without a gap.
        let index = inner.offered.index;
        if !named || index == 0 || index < request_index || index < inner.base.0 {
            inner.wanted = true;
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(inner.offered.clone());
        Ok(snapshot)
    }
}

fn to_library(entry: &crate::raft_log::Entry) -> Entry {
    let mut library = Entry::default();
    library.set_entry_type(match entry.kind {
        0 => EntryType::EntryNormal,
        1 => EntryType::EntryConfChange,
        _ => EntryType::EntryConfChangeV2,
    });
    (library.index, library.term) = (entry.index, entry.term);
    (library.data, library.context) = (entry.data.clone(), entry.context.clone());
    library
}
