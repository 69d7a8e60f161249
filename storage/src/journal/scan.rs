//! Scans journal files for journal groups. Every block is checked; no group is trusted because of
//! its position alone.

use crate::journal::group::{GroupHeader, GroupParseError, JournalId};
use crate::limits::BLOCK_BYTES;

/// A journal group with valid checksums, and its location in the journal files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ScannedGroup {
    pub(crate) header: GroupHeader,
    /// The slot number of the journal file in which the journal group was found.
    pub(crate) slot: u32,
    /// Byte offset of the journal group in its journal file.
    pub(crate) at: u32,
}

/// The result of scanning all journal files.
#[derive(Debug, Clone, Default)]
pub(crate) struct RingScan {
    /// Valid journal groups at their correct position.
    pub(crate) groups: Vec<ScannedGroup>,
    /// Journal groups with valid checksums at the wrong position or in the wrong file (recovery
    /// rule R5 in `docs/internals/format.md`).
    pub(crate) misplaced: Vec<ScannedGroup>,
    /// Blocks with a journal group header of this journal that fails validation, as (journal file
    /// slot, byte offset).
    pub(crate) damaged: Vec<(u32, u32)>,
    /// Number of read errors (recovery rule R6 in `docs/internals/format.md`). Unreadable blocks
    /// count as damaged.
    pub(crate) unreadable: u32,
    /// The unreadable blocks, as (journal file slot, byte offset).
    pub(crate) unreadable_blocks: Vec<(u32, u32)>,
    /// Journal files that begin with a block of zeros.
    pub(crate) blank: Vec<u32>,
    /// Whether a journal group with a newer format version was found.
    pub(crate) newer: bool,
}

impl RingScan {
    /// Scans one journal file. Unreadable blocks must be filled with zeros.
    pub(crate) fn add(&mut self, journal: &JournalId, slot: u32, file: &[u8]) {
        let file_bytes = file.len() as u64;
        let front = file.get(..BLOCK_BYTES as usize).unwrap_or(file);
        if front.iter().all(|byte| *byte == 0) && !self.unreadable_blocks.contains(&(slot, 0)) {
            self.blank.push(slot);
        }
        let mut at = 0usize;
        while at < file.len() {
            match GroupHeader::parse(journal, &file[at..]) {
                Ok(header) => {
                    let found = ScannedGroup { header, slot, at: at as u32 };
                    if header.position % file_bytes == at as u64 && header.slot == slot {
                        self.groups.push(found);
                    } else {
                        self.misplaced.push(found);
                    }
                }
                Err(GroupParseError::Damaged) => self.damaged.push((slot, at as u32)),
                Err(GroupParseError::Newer) => self.newer = true,
                Err(GroupParseError::Zero | GroupParseError::Other) => {}
            }
            at += BLOCK_BYTES as usize;
        }
    }
}

#[cfg(test)]
mod tests;
