//! Corrupts files on simulated disks.

use std::path::PathBuf;

use runtime::sim::SimDisk;
use tests::seeded::SeededRng;

const BLOCK: u64 = 4096;
/// Maximum number of bytes to truncate from a file.
const CUT_MAX: u64 = 1 << 20;

/// The files whose path contains one of `parts`, or all files if `parts` is empty. Skips empty
/// files and the lock file.
fn files(disk: &SimDisk, parts: &[&str]) -> Vec<PathBuf> {
    let mut files = disk.files();
    files.retain(|path| {
        let name = path.to_string_lossy();
        let wanted = parts.is_empty() || parts.iter().any(|part| name.contains(part));
        wanted && !name.ends_with("/lock") && disk.peek(path).is_some_and(|it| !it.is_empty())
    });
    files
}

fn any(files: &[PathBuf], seeded: &mut SeededRng) -> Option<PathBuf> {
    files.get(seeded.below(files.len() as u64) as usize).cloned()
}

/// Flips up to three bits in non-zero blocks of the matching files.
pub(crate) fn flip_some(disk: &SimDisk, parts: &[&str], seeded: &mut SeededRng) {
    let files = files(disk, parts);
    for _ in 0..=seeded.below(3) {
        let Some(path) = any(&files, seeded) else { return };
        let bytes = disk.peek(&path).unwrap_or_default();
        let written = bytes.chunks(BLOCK as usize).enumerate();
        let written: Vec<usize> = written
            .filter(|(_, block)| block.iter().any(|byte| *byte != 0))
            .map(|it| it.0)
            .collect();
        let Some(block) = written.get(seeded.below(written.len() as u64) as usize) else {
            continue;
        };
        let position = (*block as u64 * BLOCK + seeded.below(BLOCK)).min(bytes.len() as u64 - 1);
        let bit = seeded.below(8) as u8;
        tracing::info!(path = %path.display(), position, bit, "a bit is flipped");
        disk.flip(&path, position, bit).expect("it is there");
    }
}

/// Swaps two blocks of a file, simulating misdirected writes.
pub(crate) fn swap_blocks(disk: &SimDisk, seeded: &mut SeededRng) {
    let mut files = files(disk, &[".log", "/ring-"]);
    let blocks = |path: &PathBuf| disk.peek(path).map_or(0, |it| it.len() as u64 / BLOCK);
    files.retain(|path| blocks(path) > 1);
    let Some(path) = any(&files, seeded) else { return };
    let (one, other) = (seeded.below(blocks(&path)), seeded.below(blocks(&path)));
    let mut bytes = disk.peek(&path).unwrap_or_default();
    let (low, high) = (one.min(other) * BLOCK, one.max(other) * BLOCK);
    if low < high {
        tracing::info!(path = %path.display(), low, high, "two blocks are swapped");
        let (before, after) = bytes.split_at_mut(high as usize);
        before[low as usize..][..BLOCK as usize].swap_with_slice(&mut after[..BLOCK as usize]);
        disk.plant(&path, &bytes).expect("the disk has space");
    }
}

/// Truncates a random file.
pub(crate) fn truncate(disk: &SimDisk, seeded: &mut SeededRng) {
    let Some(path) = any(&files(disk, &[".log", "/ring-", ".index"]), seeded) else { return };
    let bytes = disk.peek(&path).unwrap_or_default();
    // Prefer small truncations.
    let most = [512, 8 * BLOCK, CUT_MAX][seeded.below(3) as usize].min(bytes.len() as u64);
    let left = bytes.len() - 1 - seeded.below(most) as usize;
    tracing::info!(path = %path.display(), left, of = bytes.len(), "a file is truncated");
    disk.plant(&path, &bytes[..left]).expect("the disk has space");
}
