//! Corrupts the files of a stopped broker. `docs/internals/format.md` describes these files.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use tests::seeded::SeededRng;

const BLOCK: usize = 4096;
/// Maximum number of bits to flip.
const FLIPS_MAX: u64 = 8;
/// Maximum number of bytes to truncate from a file.
const CUT_MAX: u64 = 1 << 20;
/// Percentage of truncations that hit the journal, after which the broker rejects its directory.
const JOURNAL_CUTS: u64 = 20;

/// Polling interval, since a broker does not report when it writes its segments.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until a broker's segments contain data.
pub(crate) fn await_segments(dir: &Path, limit: Duration) -> io::Result<()> {
    let deadline = Instant::now() + limit;
    while segments(dir)?.iter().all(|file| !fs::read(file).is_ok_and(|bytes| is_used(&bytes))) {
        if Instant::now() > deadline {
            return Err(io::Error::other(format!("no segment holds anything after {limit:?}")));
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

pub(crate) fn flip_segments(dir: &Path, seeded: &mut SeededRng) -> io::Result<()> {
    flip(&segments(dir)?, seeded)
}

pub(crate) fn flip_journal(dir: &Path, seeded: &mut SeededRng) -> io::Result<()> {
    flip(&journal(dir)?, seeded)
}

/// Truncates a file within the last MiB of its data.
pub(crate) fn truncate(dir: &Path, seeded: &mut SeededRng) -> io::Result<()> {
    let of_journal = seeded.chance(JOURNAL_CUTS);
    let files = if of_journal { journal(dir)? } else { segments(dir)? };
    let (file, bytes) = any_in_use(&files, seeded)?;
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64;
    File::options().write(true).open(file)?.set_len(end.saturating_sub(seeded.below(CUT_MAX)))
}

fn flip(files: &[PathBuf], seeded: &mut SeededRng) -> io::Result<()> {
    for _ in 0..=seeded.below(FLIPS_MAX) {
        let (file, bytes) = any_in_use(files, seeded)?;
        // Skip all-zero blocks: they are unused, so flipping them would damage nothing.
        let used: Vec<usize> = (0..bytes.len())
            .step_by(BLOCK)
            .filter(|at| is_used(&bytes[*at..bytes.len().min(at + BLOCK)]))
            .collect();
        let block = used[below(seeded, used.len())];
        let at = (block + below(seeded, BLOCK)).min(bytes.len() - 1);
        let flipped = bytes[at] ^ (1 << seeded.below(8));
        File::options().write(true).open(file)?.write_all_at(&[flipped], at as u64)?;
    }
    Ok(())
}

/// Picks a file that contains data and returns its path and contents.
fn any_in_use(files: &[PathBuf], seeded: &mut SeededRng) -> io::Result<(PathBuf, Vec<u8>)> {
    let first = below(seeded, files.len());
    for file in files[first..].iter().chain(&files[..first]) {
        let bytes = fs::read(file)?;
        if is_used(&bytes) {
            return Ok((file.clone(), bytes));
        }
    }
    Err(io::Error::other("no file of the broker holds anything"))
}

fn is_used(bytes: &[u8]) -> bool {
    bytes.iter().any(|byte| *byte != 0)
}

fn segments(dir: &Path) -> io::Result<Vec<PathBuf>> {
    files_below(&dir.join("topics"), |name| name.ends_with(".log"))
}

fn journal(dir: &Path) -> io::Result<Vec<PathBuf>> {
    files_below(&dir.join("shards"), |name| name.starts_with("ring-"))
}

/// Lists the matching files under `dir`, sorted so that the order does not depend on the file
/// system.
fn files_below(dir: &Path, wanted: fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.extend(files_below(&entry.path(), wanted)?);
        } else if wanted(&entry.file_name().to_string_lossy()) {
            found.push(entry.path());
        }
    }
    found.sort();
    Ok(found)
}

fn below(seeded: &mut SeededRng, end: usize) -> usize {
    usize::try_from(seeded.below(end as u64)).unwrap_or(0)
}
