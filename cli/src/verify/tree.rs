//! Tracks the files that a data directory is expected to contain and reports all others.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::{Directory, Report, VerifyError};

/// The files and directories that the manifest, journals and checkpoints account for.
#[derive(Debug, Default)]
pub(super) struct ExpectedFiles {
    paths: BTreeSet<PathBuf>,
    directories: BTreeSet<PathBuf>,
}

impl ExpectedFiles {
    pub(super) fn file(&mut self, name: &str) {
        self.paths.insert(PathBuf::from(name));
    }

    pub(super) fn path(&mut self, path: &Path) {
        self.paths.insert(path.to_owned());
    }

    pub(super) fn contains(&self, path: &Path) -> bool {
        self.paths.contains(path)
    }

    /// Marks everything under `path` as expected.
    pub(super) fn directory(&mut self, path: &Path) {
        self.directories.insert(path.to_owned());
    }
}

/// Lists the names in a directory, sorted. Returns an empty list if the directory does not exist.
pub(super) fn entries_of(directory: &Directory, path: &Path) -> Result<Vec<String>, VerifyError> {
    let unreadable = |error| directory.unreadable(path, error);
    let entries = match std::fs::read_dir(directory.root.join(path)) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(unreadable(error)),
    };
    let mut names = Vec::new();
    for entry in entries {
        names.push(entry.map_err(unreadable)?.file_name().to_string_lossy().into_owned());
    }
    names.sort_unstable();
    Ok(names)
}

/// Reports every unexpected file. Entries in `.lost` and `.stray` are only counted.
pub(super) fn find_unexpected(
    directory: &Directory,
    expected_files: &ExpectedFiles,
    report: &mut Report,
) -> Result<(), VerifyError> {
    for set_aside in [".lost", ".stray"] {
        let count = entries_of(directory, Path::new(set_aside))?.len();
        if count > 0 {
            report.note(format!("{count} entries were set aside in {set_aside}"));
        }
    }
    let mut open = vec![PathBuf::new()];
    while let Some(path) = open.pop() {
        for name in entries_of(directory, &path)? {
            let inside = path.join(&name);
            let is_set_aside = path.as_os_str().is_empty() && (name == ".lost" || name == ".stray");
            if is_set_aside || expected_files.directories.contains(&inside) {
                continue;
            }
            if directory.root.join(&inside).is_dir() {
                open.push(inside);
            } else if !expected_files.paths.contains(&inside) {
                report.add_finding(&inside, None, "unknown file");
            }
        }
    }
    Ok(())
}
