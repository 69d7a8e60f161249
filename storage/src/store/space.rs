//! How a store behaves on a full disk, and what it reports so that a stalled disk can be detected.

use crate::reserve;
use crate::store::{Store, StoreInner};

/// A sample of a store's writes. Two equal samples that wait for the disk mean that the disk has
/// completed none of those writes in between.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WriteProgress {
    /// The sequence of the last durable journal group, if later groups wait to become durable.
    pub journal: Option<u64>,
    /// The bytes written to segments so far, if the journal is full and waits for a flush.
    pub journal_flush: Option<u64>,
    /// The bytes that are not yet in a segment, if appends wait for them to be flushed.
    pub unflushed_bytes: Option<u64>,
}

impl Store {
    /// Samples which writes wait for the disk.
    pub fn write_progress(&self) -> WriteProgress {
        let inner = &self.0;
        let unflushed = inner.memory.unflushed.get();
        let is_waiting = !self.is_durable(self.newest_ticket());
        let is_ring_full = inner.journal.is_ring_full.get();
        WriteProgress {
            journal: is_waiting.then(|| inner.durability.durable_sequence.get()),
            journal_flush: is_ring_full.then_some(inner.counters.segment_bytes.get()),
            unflushed_bytes: (unflushed >= inner.config.unflushed_bytes).then_some(unflushed),
        }
    }

    /// Whether the last attempt to flush failed because the file system was full.
    pub fn is_flush_out_of_space(&self) -> bool {
        self.0.health.disk_full.get()
    }

    /// Sets whether appends are rejected as on a full disk. Flushes and deletions continue, so they
    /// can use the remaining space.
    pub fn set_out_of_space(&self, is_out_of_space: bool) {
        if self.0.health.out_of_space.replace(is_out_of_space) && !is_out_of_space {
            self.0.memory.capacity_freed.notify_all();
        }
    }

    /// Lets every flush use the directory's [`reserve`]. For a store that must accept appends
    /// before space can be freed, as a coordinator's must.
    pub fn let_flushes_use_reserve(&self) {
        self.0.health.flushes_use_reserve.set(true);
    }
}

impl StoreInner {
    /// Whether appends are rejected for lack of disk space.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.health.disk_full.get() || self.health.out_of_space.get()
    }

    /// Frees a part of the reserve after a flush ran out of space, if the flush stands in the way
    /// of freeing more: the journal is full, and the start or a deletion waits for the journal.
    /// Returns whether anything was freed.
    pub(crate) async fn release_reserve_for_flush(&self) -> bool {
        let health = &self.health;
        let is_awaited = health.is_opening.get()
            || health.trimming.get() > 0
            || !self.deleting.borrow().is_empty();
        let is_needed =
            health.flushes_use_reserve.get() || is_awaited && self.journal.is_ring_full.get();
        is_needed && reserve::release(&self.disk, &self.config.dir, reserve::RELEASE_BYTES).await
    }
}
