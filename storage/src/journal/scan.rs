//! Scans ring files for journal groups. Every block is checked; no group is trusted because of its
//! position alone.

use crate::journal::group::{GroupHeader, GroupParseError, JournalId};
use crate::limits::BLOCK_BYTES;

/// A group with valid checksums, and its location in the ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ScannedGroup {
    pub(crate) header: GroupHeader,
    /// The ring file it was found in.
    pub(crate) slot: u32,
    /// Byte offset in that file.
    pub(crate) at: u32,
}

/// The result of scanning all ring files.
#[derive(Debug, Clone, Default)]
pub(crate) struct RingScan {
    /// Valid groups at their correct position.
    pub(crate) groups: Vec<ScannedGroup>,
    /// Groups with valid checksums at the wrong position or in the wrong file (R5).
    pub(crate) misplaced: Vec<ScannedGroup>,
    /// Blocks with a group header of this journal that fails validation, as (slot, byte offset).
    pub(crate) damaged: Vec<(u32, u32)>,
    /// Number of read errors (R6). Unreadable blocks count as damaged.
    pub(crate) unreadable: u32,
    /// The unreadable blocks, as (slot, byte offset).
    pub(crate) unreadable_blocks: Vec<(u32, u32)>,
    /// Ring files that begin with a block of zeros.
    pub(crate) blank: Vec<u32>,
    /// Whether a group with a newer format version was found.
    pub(crate) newer: bool,
}

impl RingScan {
    /// Scans one ring file. Unreadable blocks must be filled with zeros.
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
