//! `corelog log verify`: checks a data directory against `docs/internals/format.md`.
//!
//! The verifier shares no code with the broker's storage engine, so a misreading of the format is
//! unlikely to occur in both. It is read-only and follows the journal as recovery does: superblock,
//! checkpoint, chain of journal groups, and then every segment and index that they reference.
//!
//! A *finding* is a violation of the format. Expected effects of a crash (a torn tail, a missing
//! clean shutdown) are reported as *notes*.

mod bytes;
mod checkpoint;
pub(crate) mod dump;
mod entry;
mod index;
mod manifest;
pub(crate) mod objects;
mod overlay;
mod replay;
mod ring;
mod segment;
mod shard;
mod superblock;
#[cfg(test)]
mod tests;
mod tree;

use std::fmt;
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use self::manifest::Manifest;
use self::tree::ExpectedFiles;
use crate::support::progress::Progress;

/// A violation of the on-disk format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Finding {
    /// Path of the affected file, relative to the data directory.
    pub(crate) file: PathBuf,
    /// Byte position in the file, if known.
    pub(crate) position: Option<u64>,
    /// The affected offsets: the first one, and the one after the last.
    pub(crate) offsets: Option<(i64, i64)>,
    /// Description of the violation.
    pub(crate) message: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.file.display())?;
        if let Some(position) = self.position {
            write!(f, " at {position}")?;
        }
        if let Some((first, next)) = self.offsets {
            write!(f, " offsets {first}..{next}")?;
        }
        write!(f, ": {}", self.message)
    }
}

/// Totals of what was checked.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) shards: u64,
    pub(crate) groups: u64,
    pub(crate) partitions: u64,
    pub(crate) segments: u64,
    pub(crate) index_pages: u64,
    pub(crate) batches: u64,
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}

/// The outcome of a check.
#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) findings: Vec<Finding>,
    /// Observations that are not format violations.
    pub(crate) notes: Vec<String>,
    pub(crate) counts: Counts,
}

impl Report {
    fn add_finding(
        &mut self,
        file: &Path,
        position: impl Into<Option<u64>>,
        message: impl Into<String>,
    ) {
        let (file, position, message) = (file.to_owned(), position.into(), message.into());
        self.findings.push(Finding { file, position, offsets: None, message });
    }

    fn add_offsets_finding(
        &mut self,
        (file, position): (&Path, u64),
        offsets: (i64, i64),
        message: impl Into<String>,
    ) {
        let (file, position, message) = (file.to_owned(), Some(position), message.into());
        self.findings.push(Finding { file, position, offsets: Some(offsets), message });
    }

    fn note(&mut self, message: impl Into<String>) {
        self.notes.push(message.into());
    }
}

/// Why a directory could not be checked at all.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VerifyError {
    /// A file or directory could not be read.
    #[error("{}: {error}", path.display())]
    Read { path: PathBuf, error: io::Error },
    /// Another process holds the directory's lock.
    #[error("{}: a broker is using the directory; stop the broker first", .0.display())]
    InUse(PathBuf),
    /// The path is not a data directory, or uses an unsupported format version.
    #[error("{}: {message}", path.display())]
    Unsupported { path: PathBuf, message: String },
}

/// The data directory being checked. Paths in reports are relative to it.
#[derive(Debug)]
struct Directory {
    root: PathBuf,
}

impl Directory {
    fn read(&self, path: &Path) -> Result<Vec<u8>, VerifyError> {
        std::fs::read(self.root.join(path)).map_err(|error| self.unreadable(path, error))
    }

    /// Reads a file, or returns `None` if it does not exist.
    fn read_if_exists(&self, path: &Path) -> Result<Option<Vec<u8>>, VerifyError> {
        match std::fs::read(self.root.join(path)) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.unreadable(path, error)),
        }
    }

    fn open_if_exists(&self, path: &Path) -> Result<Option<File>, VerifyError> {
        match File::open(self.root.join(path)) {
            Ok(file) => Ok(Some(file)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.unreadable(path, error)),
        }
    }

    fn unreadable(&self, path: &Path, error: io::Error) -> VerifyError {
        VerifyError::Read { path: self.root.join(path), error }
    }
}

/// Checks all files under `dir`.
///
/// # Errors
/// Fails if `dir` is not a data directory, is in use, or cannot be read.
pub(crate) fn check(dir: &Path) -> Result<Report, VerifyError> {
    let directory = Directory { root: dir.to_owned() };
    let mut report = Report::default();
    let manifest = manifest::read(&directory, &mut report)?;
    let _lock = lock(&directory)?;
    let mut expected_files = ExpectedFiles::default();
    expected_files.file("manifest");
    expected_files.file("manifest.tmp");
    expected_files.file("lock");
    expected_files.file("reserve");
    expected_files.file("deferred-markers");
    expected_files.file("deferred-markers.tmp");
    expected_files.file("directories");
    expected_files.file("directories.tmp");
    expected_files.file("replacement");
    expected_files.file("replaced");
    expected_files.file("takeover");
    expected_files.file("unreported-loss");
    expected_files.file("kerberos-replay-cache");
    skip_inactive_journal_sets(&directory, &manifest, &mut expected_files, &mut report)?;
    let mut partitions = Vec::new();
    for shard in 0..manifest.shards {
        let state = shard::read(&directory, (&manifest, shard), &mut expected_files, &mut report)?;
        partitions.extend(state);
    }
    report.counts.shards = u64::from(manifest.shards);
    shard::find_duplicates(&partitions, &mut report);
    let total_bytes = partitions.iter().map(segment::file_bytes).sum();
    let progress = Progress::bytes("verifying", total_bytes);
    for partition in &mut partitions {
        segment::check(&directory, partition, (&mut expected_files, &progress), &mut report)?;
    }
    progress.clear();
    report.counts.partitions = partitions.len() as u64;
    check_coordinator(&directory, &mut expected_files, &mut report)?;
    tree::find_unexpected(&directory, &expected_files, &mut report)?;
    Ok(report)
}

/// Checks the metadata log of the coordinator that `corelog dev` embeds in the broker's directory.
/// It has the same format.
fn check_coordinator(
    directory: &Directory,
    expected_files: &mut ExpectedFiles,
    report: &mut Report,
) -> Result<(), VerifyError> {
    let coordinator = Path::new("coordinator");
    expected_files.directory(coordinator);
    let log = coordinator.join("log");
    let (manifest, ballot) = (log.join("manifest"), coordinator.join("ballot"));
    if !directory.root.join(&manifest).exists() {
        for later in [log.join("topics"), coordinator.join("snapshots")] {
            if !tree::entries_of(directory, &later)?.is_empty() {
                let what = format!("the file is missing, although {} has files", later.display());
                report.add_finding(&manifest, None, what);
                break;
            }
        }
        return Ok(());
    }
    if !directory.root.join(&ballot).exists() {
        report.add_finding(&ballot, None, "the file is missing");
    }
    let found = check(&directory.root.join(&log))?;
    let findings = found.findings.into_iter();
    report.findings.extend(findings.map(|it| Finding { file: log.join(&it.file), ..it }));
    report.notes.extend(found.notes.into_iter().map(|note| format!("{}: {note}", log.display())));
    Ok(())
}

/// Skips journal sets that the manifest does not reference; they remain after an interrupted change
/// of the shard count.
fn skip_inactive_journal_sets(
    directory: &Directory,
    manifest: &Manifest,
    expected_files: &mut ExpectedFiles,
    report: &mut Report,
) -> Result<(), VerifyError> {
    let names = tree::entries_of(directory, Path::new(""))?;
    let sets = names.into_iter().filter(|name| manifest::is_journal_set(name));
    for other in sets.map(PathBuf::from).filter(|set| *set != manifest.journals()) {
        report.note(format!(
            "{} is left over from a change of the shard count and will be removed at the next start",
            other.display()
        ));
        expected_files.directory(&other);
    }
    Ok(())
}

/// Takes a shared lock on the directory, so that no broker can start during the check.
fn lock(directory: &Directory) -> Result<Option<File>, VerifyError> {
    let Some(file) = directory.open_if_exists(Path::new("lock"))? else { return Ok(None) };
    match file.try_lock_shared() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Err(VerifyError::InUse(directory.root.clone())),
        Err(TryLockError::Error(error)) => Err(directory.unreadable(Path::new("lock"), error)),
    }
}
