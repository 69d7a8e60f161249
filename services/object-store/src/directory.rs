//! A directory as an object store. Each object is a file whose path is the key.
//!
//! An object is written under a temporary name, synced and renamed, and then every directory above
//! it is synced. The root is never created: it may be a mount point that is not mounted.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use runtime::{
    LIST_PAGE_OBJECTS, LocalObject, ObjectBackend, ObjectError, ObjectFuture, ObjectInfo,
    ObjectWriter,
};

use crate::Executor;

/// The suffix of a file that is being written. A listing shows such a file as an empty object, so
/// that the leftovers of a crash are deleted like other orphans.
const TEMPORARY: &str = ".tmp";
/// The suffix of a file that is being written while another attempt's `.tmp` file for the same key
/// exists. Listings omit these files.
const SECOND_TEMPORARY: &str = ".retry";

#[derive(Clone)]
pub(crate) struct Directory {
    executor: Arc<Executor>,
    root: PathBuf,
}

impl Directory {
    pub(crate) fn new(executor: Executor, root: PathBuf) -> Self {
        Self { executor: Arc::new(executor), root }
    }

    fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> ObjectFuture<T> {
        let root = self.root.clone();
        let checked = move || {
            let permanent = |why| ObjectError::Permanent(format!("{}: {why}", root.display()));
            if !root.is_dir() {
                return Err(permanent("the directory does not exist: create or mount it".into()));
            }
            work(&root).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => ObjectError::NotFound,
                io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                    permanent(error.to_string())
                }
                _ => ObjectError::Retriable(format!("{}: {error}", root.display())),
            })
        };
        // Started from the executor's thread, so that the pool inherits its CPUs and signal mask.
        self.executor.run(async {
            let outcome = tokio::task::spawn_blocking(checked).await;
            outcome.map_err(|error| ObjectError::Retriable(error.to_string()))?
        })
    }
}

/// An object under its temporary name.
struct Temporary {
    file: File,
    path: PathBuf,
    final_path: PathBuf,
}

impl Temporary {
    fn create(root: &Path, key: &str) -> io::Result<Self> {
        let (final_path, mut path) = (root.join(key), root.join(format!("{key}{TEMPORARY}")));
        // Objects hold records and credentials. Brokers on other hosts may share a group.
        fs::DirBuilder::new().recursive(true).mode(0o770).create(path.parent().unwrap_or(root))?;
        // An attempt that has timed out may still be running, so no two may share a file.
        let create =
            |path: &Path| File::options().write(true).create_new(true).mode(0o660).open(path);
        let file = match create(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                static ATTEMPTS: AtomicU64 = AtomicU64::new(0);
                let (process, attempt) = (std::process::id(), ATTEMPTS.fetch_add(1, Relaxed));
                path = root.join(format!("{key}.{process}-{attempt}{SECOND_TEMPORARY}"));
                create(&path)?
            }
            file => file?,
        };
        Ok(Self { file, path, final_path })
    }

    fn append(&self, root: &Path, pieces: &[Bytes], is_last: bool) -> io::Result<()> {
        if let Err(error) = self.write(pieces, is_last) {
            let _already_failed = fs::remove_file(&self.path);
            return Err(error);
        }
        // Another thread may have created a directory and not yet synced its parent.
        let mut parents =
            self.path.ancestors().skip(1).take_while(|it| is_last && it.starts_with(root));
        parents.try_for_each(|directory| File::open(directory)?.sync_all())
    }

    fn write(&self, pieces: &[Bytes], is_last: bool) -> io::Result<()> {
        pieces.iter().try_for_each(|piece| (&self.file).write_all(piece))?;
        if !is_last {
            return self.file.sync_data();
        }
        self.file.sync_all()?;
        fs::rename(&self.path, &self.final_path)
    }
}

struct Writer(Directory, Arc<Temporary>);

impl ObjectWriter for Writer {
    fn append(&self, pieces: Vec<Bytes>, is_last: bool) -> ObjectFuture<()> {
        let object = Arc::clone(&self.1);
        self.0.run(move |root| object.append(root, &pieces, is_last))
    }
}

impl ObjectBackend for Directory {
    fn put(&self, key: String, pieces: Vec<Bytes>) -> ObjectFuture<()> {
        self.run(move |root| Temporary::create(root, &key)?.append(root, &pieces, true))
    }

    fn create_local(&self, key: String, near: PathBuf) -> ObjectFuture<Option<LocalObject>> {
        let directory = self.clone();
        self.run(move |root| {
            if root.metadata()?.dev() != near.metadata()?.dev() {
                return Ok(None);
            }
            let object = Arc::new(Temporary::create(root, &key)?);
            Ok(Some(Box::new(Writer(directory, object)) as LocalObject))
        })
    }

    fn get_range(&self, key: String, range: Range<u64>) -> ObjectFuture<Bytes> {
        self.run(move |root| {
            let mut file = File::open(root.join(key))?;
            let length = range.end.min(file.metadata()?.len()).saturating_sub(range.start);
            let mut bytes = Vec::with_capacity(length as usize);
            file.seek(SeekFrom::Start(range.start))?;
            file.take(length).read_to_end(&mut bytes)?;
            Ok(bytes.into())
        })
    }

    fn list(&self, directory: String, after: Option<String>) -> ObjectFuture<Vec<ObjectInfo>> {
        self.run(move |root| {
            let mut page = Vec::new();
            walk(root, &format!("{directory}/"), &after.unwrap_or_default(), &mut page)?;
            Ok(page)
        })
    }

    fn delete(&self, keys: Vec<String>) -> ObjectFuture<()> {
        self.run(move |root| {
            let mut changed = BTreeSet::new();
            for key in keys {
                unless_missing(fs::remove_file(root.join(format!("{key}{TEMPORARY}"))))?;
                let path = root.join(key);
                unless_missing(fs::remove_file(&path))?;
                // Removing a directory fails unless it is empty. The top-level ones stay.
                let parents = path.ancestors().skip(1);
                for directory in parents.take_while(|it| it.parent() != Some(root) && *it != root) {
                    if fs::remove_dir(directory).is_err() {
                        break;
                    }
                }
                changed.extend(path.ancestors().skip(1).find(|it| it.exists()).map(Path::to_owned));
            }
            // Otherwise a power cut could bring back objects that nothing deletes again.
            for directory in changed {
                unless_missing(File::open(directory))?.as_ref().map(File::sync_all).transpose()?;
            }
            Ok(())
        })
    }
}

fn unless_missing<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// Adds the objects below `directory`, which ends with a slash, until the page is full.
fn walk(root: &Path, directory: &str, after: &str, page: &mut Vec<ObjectInfo>) -> io::Result<()> {
    let Some(entries) = unless_missing(fs::read_dir(root.join(directory)))? else { return Ok(()) };
    let (mut files, mut directories) = (BTreeSet::new(), BTreeSet::new());
    for entry in entries {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        if name.ends_with(SECOND_TEMPORARY) {
            continue;
        }
        let key = format!("{directory}{}", name.strip_suffix(TEMPORARY).unwrap_or(&name));
        if entry.file_type()?.is_dir() {
            directories.insert(format!("{directory}{name}/"));
        } else if *key > *after && files.insert(key) && files.len() > LIST_PAGE_OBJECTS {
            files.pop_last();
        }
    }
    for key in files.union(&directories) {
        let is_directory = key.ends_with('/');
        if page.len() == LIST_PAGE_OBJECTS {
            break;
        }
        if is_directory && (**key > *after || after.starts_with(key)) {
            walk(root, key, after, page)?;
        } else if !is_directory {
            let bytes = unless_missing(fs::metadata(root.join(key)))?.map_or(0, |it| it.len());
            page.push(ObjectInfo { key: key.clone(), bytes });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_attempt_does_not_damage_the_one_in_progress() {
        let root = std::env::temp_dir().join(format!("corelog-objects-{}", std::process::id()));
        let current = Temporary::create(&root, "a/key").unwrap();
        current.append(&root, &["first ".into()], false).unwrap();
        let _late = Temporary::create(&root, "a/key").unwrap();
        current.append(&root, &["second".into()], true).unwrap();
        assert_eq!(fs::read_to_string(root.join("a/key")).unwrap(), "first second");
        let mut page = Vec::new();
        walk(&root, "a/", "", &mut page).unwrap();
        assert_eq!(page, [ObjectInfo { key: "a/key".into(), bytes: 12 }]);
        fs::remove_dir_all(root).unwrap();
    }
}
