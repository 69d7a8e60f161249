//! Counters and gauges of a store.

use std::cell::Cell;

use crate::store::StoreInner;

/// Statistics of a store. Counters are cumulative since it was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Bytes of batches appended.
    pub appended_bytes: u64,
    /// Number of batches appended.
    pub batches: u64,
    /// Number of journal groups written.
    pub groups: u64,
    /// Bytes written to the journal files.
    pub journal_bytes: u64,
    /// Bytes that were copied to a newer journal group so that older journal files could be reused
    /// (`docs/internals/format.md`, section 3.6).
    pub repeated_bytes: u64,
    /// Bytes written to segments, including direct writes.
    pub segment_bytes: u64,
    /// Bytes written directly to segments, bypassing the journal.
    pub direct_bytes: u64,
    /// Bytes written to index files.
    pub index_bytes: u64,
    /// Bytes written as checkpoints and superblocks.
    pub checkpoint_bytes: u64,
    /// Number of explicit syncs, not counting the synchronous journal writes.
    pub syncs: u64,
    /// Number of checkpoints taken.
    pub checkpoints: u64,
    /// Bytes read from segments.
    pub read_bytes: u64,
    /// Number of completed compaction passes.
    pub compactions: u64,
    /// Number of compaction passes that met a batch which they could not decode.
    pub incomplete_compactions: u64,
    /// Bytes read by compaction. Dirty segments are read twice.
    pub compact_in_bytes: u64,
    /// Bytes written by compaction.
    pub compact_out_bytes: u64,
    /// Dirty bytes that can be compacted, as of the last check.
    pub compact_waiting_bytes: u64,
    /// The highest dirty ratio among all logs, as of the last check, in parts per million.
    pub compact_dirty_millionths: u64,
    /// Current bytes that are not yet flushed to segments.
    pub unflushed_bytes: u64,
    /// Current bytes of memory in cached chunks.
    pub cached_bytes: u64,
    /// Current number of journal files.
    pub ring_files: u64,
    /// Total write latency of all journal groups, in nanoseconds.
    pub group_nanos: u64,
    /// Number of journal groups that had to wait for a journal file to become free.
    pub ring_stalls: u64,
    /// Total time that journal groups waited for the device's budgets, in nanoseconds.
    pub budget_wait_nanos: u64,
    /// Total time that flushes, reads and compaction waited for them, in nanoseconds.
    pub background_wait_nanos: u64,
    /// Current number of idempotent producer states.
    pub producers: u64,
    /// How often producers were evicted because the shard had more than `producers_max`.
    pub producer_evictions: u64,
    /// Number of batches accepted from an unknown producer with a non-zero sequence number. Such a
    /// batch may be an undetected duplicate.
    pub unknown_producer_batches: u64,
}

/// The mutable counters behind [`StoreStats`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) appended_bytes: Cell<u64>,
    pub(crate) batches: Cell<u64>,
    pub(crate) groups: Cell<u64>,
    pub(crate) journal_bytes: Cell<u64>,
    pub(crate) repeated_bytes: Cell<u64>,
    pub(crate) segment_bytes: Cell<u64>,
    pub(crate) direct_bytes: Cell<u64>,
    pub(crate) index_bytes: Cell<u64>,
    pub(crate) checkpoint_bytes: Cell<u64>,
    pub(crate) syncs: Cell<u64>,
    pub(crate) checkpoints: Cell<u64>,
    pub(crate) read_bytes: Cell<u64>,
    pub(crate) compactions: Cell<u64>,
    pub(crate) incomplete_compactions: Cell<u64>,
    pub(crate) compact_in_bytes: Cell<u64>,
    pub(crate) compact_out_bytes: Cell<u64>,
    pub(crate) group_nanos: Cell<u64>,
    pub(crate) ring_stalls: Cell<u64>,
    pub(crate) budget_wait_nanos: Cell<u64>,
    pub(crate) background_wait_nanos: Cell<u64>,
    pub(crate) unknown_producer_batches: Cell<u64>,
}

/// Adds `value` to a counter.
pub(crate) fn add(cell: &Cell<u64>, value: u64) {
    cell.set(cell.get().wrapping_add(value));
}

impl StoreInner {
    pub(crate) fn stats(&self) -> StoreStats {
        let it = &self.counters;
        StoreStats {
            appended_bytes: it.appended_bytes.get(),
            batches: it.batches.get(),
            groups: it.groups.get(),
            journal_bytes: it.journal_bytes.get(),
            repeated_bytes: it.repeated_bytes.get(),
            segment_bytes: it.segment_bytes.get(),
            direct_bytes: it.direct_bytes.get(),
            index_bytes: it.index_bytes.get(),
            checkpoint_bytes: it.checkpoint_bytes.get(),
            syncs: it.syncs.get(),
            checkpoints: it.checkpoints.get(),
            read_bytes: it.read_bytes.get(),
            compactions: it.compactions.get(),
            incomplete_compactions: it.incomplete_compactions.get(),
            compact_in_bytes: it.compact_in_bytes.get(),
            compact_out_bytes: it.compact_out_bytes.get(),
            compact_waiting_bytes: self.compaction.bytes.get(),
            compact_dirty_millionths: self.compaction.ratio_max.get(),
            unflushed_bytes: self.memory.unflushed.get(),
            cached_bytes: self.memory.cached.get(),
            ring_files: self.journal.ring.borrow().slots() as u64,
            group_nanos: it.group_nanos.get(),
            ring_stalls: it.ring_stalls.get(),
            budget_wait_nanos: it.budget_wait_nanos.get(),
            background_wait_nanos: it.background_wait_nanos.get(),
            producers: self.producers.get() as u64,
            producer_evictions: self.producer_evictions.get(),
            unknown_producer_batches: it.unknown_producer_batches.get(),
        }
    }
}
