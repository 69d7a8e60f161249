//! The journal ring: a set of equally sized journal files that are reused in turn. A slot is a
//! file's number, and a generation is one use of a file. This module maps generations to slots and
//! places new journal groups (`docs/internals/format.md`, section 3.1).

use std::collections::VecDeque;
use std::rc::Rc;

use runtime::File;

use crate::journal::group::TableRow;
use crate::journal::superblock::ChainLink;
use crate::limits::{BLOCK_BYTES, RING_SLOTS_MAX};

/// The journal ring always grows to this many files, if its size limit allows.
const SMALL_SLOTS: usize = 8;
/// Target journal size, in bytes, for each log with unflushed data.
const LAP_BYTES: u64 = 512 << 10;

/// A journal file generation (one use of a journal file) whose journal groups may still be needed
/// for replay.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Generation {
    pub(crate) number: u64,
    pub(crate) slot: u32,
    /// The first journal group in this journal file generation.
    pub(crate) first: ChainLink,
}

/// The location assigned to a journal group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GroupLocation {
    pub(crate) slot: u32,
    pub(crate) position: u64,
    pub(crate) generation: u64,
}

pub(crate) struct Ring {
    pub(crate) file_bytes: u64,
    /// Journal files by slot. `None` for a slot that cannot be used.
    pub(crate) files: Vec<Option<Rc<File>>>,
    /// Number of usable journal files.
    pub(crate) usable: usize,
    /// Slot numbers of the free journal files, least recently freed first.
    pub(crate) free: VecDeque<u32>,
    /// The journal file generations that replay still needs, oldest first. The last generation is
    /// being written.
    pub(crate) live: VecDeque<Generation>,
    /// Position, sequence and previous hash for the next journal group.
    pub(crate) next: ChainLink,
    /// The offset ranges in the most recent journal group. The next group stores them in its table.
    pub(crate) rows: Vec<TableRow>,
    pub(crate) slots_wanted: usize,
}

/// The number of files in a journal of `bytes`.
pub(crate) fn slots_for(bytes: u64, file_bytes: u64) -> usize {
    (bytes / file_bytes).min(u64::from(RING_SLOTS_MAX)) as usize
}

impl Ring {
    /// Number of usable journal files.
    pub(crate) fn slots(&self) -> usize {
        self.usable
    }

    /// Assigns a location to a journal group of `blocks` blocks. Returns `None` if a journal file
    /// must be freed first. Only groups that a checkpoint is waiting for (`reserve`) may use the
    /// last free file.
    pub(crate) fn place(&mut self, blocks: u32, reserve: bool) -> Option<GroupLocation> {
        let group_bytes = u64::from(blocks) * u64::from(BLOCK_BYTES);
        let at = self.next.position % self.file_bytes;
        let generation = self.next.position / self.file_bytes;
        let current = self.live.back().filter(|it| it.number == generation);
        if let Some(current) = current
            && at + group_bytes <= self.file_bytes
        {
            return Some(GroupLocation {
                slot: current.slot,
                position: self.next.position,
                generation,
            });
        }
        let number = if at == 0 { generation } else { generation + 1 };
        if self.free.len() < 2 && !reserve {
            return None;
        }
        let slot = self.free.pop_front()?;
        let position = number * self.file_bytes;
        debug_assert!(position >= self.next.position, "the journal position must not decrease");
        debug_assert!(
            self.live.iter().all(|it| it.slot != slot),
            "journal file {slot} is still live"
        );
        self.next.position = position;
        self.live.push_back(Generation { number, slot, first: self.next });
        Some(GroupLocation { slot, position, generation: number })
    }

    /// Advances past the journal group that was just placed, recording its hash and offset ranges.
    pub(crate) fn advance(&mut self, end: u64, hash: u64, rows: Vec<TableRow>) {
        debug_assert!(end > self.next.position, "a group without blocks");
        let generation = self.live.back().map(|it| it.number);
        debug_assert_eq!(
            Some((end - 1) / self.file_bytes),
            generation,
            "a group crosses a file boundary"
        );
        self.next = ChainLink { position: end, sequence: self.next.sequence + 1, prev_hash: hash };
        self.rows = rows;
    }

    /// Total size of all journal files.
    pub(crate) fn bytes(&self) -> u64 {
        self.slots() as u64 * self.file_bytes
    }

    /// Bytes in journal file generations below `number`.
    pub(crate) fn bytes_below(&self, number: u64) -> u64 {
        let below = self.live.iter().take_while(|it| it.number < number);
        below.count() as u64 * self.file_bytes
    }

    /// Whether old journal files should be freed for reuse now, while enough free files remain to
    /// keep writing during the flush.
    pub(crate) fn wants_release(&self) -> bool {
        let slots = self.slots();
        self.live.len() >= (slots * 3 / 4).min(slots.saturating_sub(4)).max(slots / 2).max(2)
    }

    /// The oldest journal file generation to keep when files are freed. Half of the journal files
    /// stay in use (a quarter in a small journal), and always the newest file.
    pub(crate) fn release_boundary(&self) -> Option<Generation> {
        let slots = self.slots();
        let keep = if slots > SMALL_SLOTS { slots / 2 } else { (slots / 4).max(1) };
        let at = self.live.len().checked_sub(keep)?;
        if at == 0 { None } else { self.live.get(at).copied() }
    }

    /// Frees the journal files of the generations below `number` for reuse.
    pub(crate) fn release(&mut self, number: u64) {
        while self.live.front().is_some_and(|it| it.number < number) {
            let freed = self.live.pop_front().expect("the front was just checked");
            self.free.push_back(freed.slot);
        }
    }

    /// Lets the journal grow to `bytes`.
    pub(crate) fn allow_bytes(&mut self, bytes: u64) {
        self.slots_wanted = slots_for(bytes, self.file_bytes);
    }

    /// Whether a journal file should be added now, given `busy` logs with unflushed data.
    pub(crate) fn wants_growth(&self, busy: usize) -> bool {
        // In a small journal, a release is due before half of the files are in use.
        let is_crowded = self.bytes() < busy as u64 * LAP_BYTES && self.wants_release();
        self.may_grow(busy) && (is_crowded || self.free.len() < self.slots() / 2)
    }

    /// Whether the journal is below its target size for `busy` logs with unflushed data. With more
    /// logs, the journal must be larger, so that each log accumulates enough data for an efficient
    /// segment write before a journal file is reused.
    pub(crate) fn may_grow(&self, busy: usize) -> bool {
        let small = self.slots() < SMALL_SLOTS || self.bytes() < busy as u64 * LAP_BYTES;
        small && self.slots() < self.slots_wanted
    }
}
