//! Reads the journal files during recovery. Files are kept in memory for replay as far as they fit,
//! to avoid a second read.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use runtime::{File, ReadBlock};

use crate::error::OpenError;
use crate::journal::group::JournalId;
use crate::journal::scan::{RingScan, ScannedGroup};
use crate::journal::superblock::Superblock;
use crate::limits::{BLOCK_BYTES, READ_ERRORS_MAX};
use crate::store::report::RecoveryReport;
use crate::store::writer::join_all;

/// Number of journal files read concurrently, to keep the device's queue full.
const SCAN_WIDTH: usize = 4;

/// Contents of journal files, by slot.
pub(crate) type CachedRingFiles = BTreeMap<u32, ReadBlock>;

/// Scans every block of the journal files. Also returns the contents of the files that replay may
/// need, up to `cached_bytes_max`.
pub(crate) async fn scan_ring(
    files: &[Option<Rc<File>>],
    superblock: &Superblock,
    cached_bytes_max: u64,
    report: &mut RecoveryReport,
) -> Result<(RingScan, CachedRingFiles), OpenError> {
    let file_bytes = superblock.file_bytes;
    let cached_max = (cached_bytes_max / file_bytes) as usize;
    let (scan, cached) = (RefCell::new(RingScan::default()), RefCell::new(CachedRingFiles::new()));
    let next = Cell::new(0);
    let readers = (0..SCAN_WIDTH.min(files.len())).map(|_| async {
        while let Some(file) = files.get(next.get()) {
            let slot = next.replace(next.get() + 1) as u32;
            let Some(file) = file else { continue };
            let Ok(bytes) = file.read_at(0, file_bytes as usize).await else {
                scan_blocks(&superblock.journal, slot, file, file_bytes, &scan).await;
                continue;
            };
            let scan = &mut *scan.borrow_mut();
            let before = scan.groups.len();
            scan.add(&superblock.journal, slot, &bytes);
            let replayed =
                |group: &ScannedGroup| group.header.position >= superblock.replay.position;
            if scan.groups[before..].iter().any(replayed) && cached.borrow().len() < cached_max {
                cached.borrow_mut().insert(slot, bytes);
            }
        }
        Ok(())
    });
    let Ok(()) = join_all(readers).await else {
        unreachable!("read errors are recorded in the scan")
    };
    let mut scan = scan.into_inner();
    // Journal file reads complete in any order, so sort the journal groups.
    scan.groups.sort_unstable_by_key(|group| (group.slot, group.at));
    report.scanned_bytes += file_bytes * files.iter().flatten().count() as u64;
    if scan.newer {
        return Err(OpenError::Journal("a journal group has a newer format"));
    }
    if scan.unreadable > READ_ERRORS_MAX {
        return Err(OpenError::Journal("too many read errors in the journal files"));
    }
    Ok((scan, cached.into_inner()))
}

/// Scans a partly unreadable file block by block. Unreadable blocks count as damaged and are not
/// retried (recovery rule R6 in `docs/internals/format.md`).
async fn scan_blocks(
    journal: &JournalId,
    slot: u32,
    file: &File,
    file_bytes: u64,
    scan: &RefCell<RingScan>,
) {
    let mut bytes = Vec::with_capacity(file_bytes as usize);
    let mut failed = false;
    while (bytes.len() as u64) < file_bytes {
        match file.read_at(bytes.len() as u64, BLOCK_BYTES as usize).await {
            Ok(block) if block.len() == BLOCK_BYTES as usize => {
                bytes.extend_from_slice(&block);
                failed = false;
            }
            Ok(_) | Err(_) => {
                let scan = &mut *scan.borrow_mut();
                // Adjacent unreadable blocks count as one error.
                scan.unreadable += u32::from(!failed);
                scan.unreadable_blocks.push((slot, bytes.len() as u32));
                failed = true;
                bytes.resize(bytes.len() + BLOCK_BYTES as usize, 0);
            }
        }
    }
    scan.borrow_mut().add(journal, slot, &bytes);
}
