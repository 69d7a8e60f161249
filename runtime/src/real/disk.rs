//! File system operations. System calls that may wait for the device run on the blocking pool.
#![expect(unsafe_code, reason = "statfs, flock and fcntl on raw descriptors")]

mod file;
mod write_cache;

pub(crate) use file::{Descriptor, File};

use std::fs;
use std::io::{self, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use self::file::Handle;
use self::write_cache::WriteCache;
use super::World;
use super::descriptors::{lacks_descriptor, retry_on_descriptor_limit};
use crate::{FileSystem, OpenOptions};

#[derive(Clone)]
pub(crate) struct Disk {
    world: World,
}

impl Disk {
    pub(crate) fn new(world: World) -> Self {
        Self { world }
    }

    pub(crate) async fn open(&self, path: &Path, options: OpenOptions) -> io::Result<File> {
        let opened = retry_on_descriptor_limit(&self.world, || self.try_open(path, options));
        opened.await.map_err(|error| with_path(path, &error))
    }

    async fn try_open(&self, path: &Path, options: OpenOptions) -> io::Result<File> {
        let path = path.to_owned();
        let (file, cache) = self.world.run_blocking(move || open(&path, options)).await??;
        #[cfg(feature = "glommio")]
        if let Some(engine) = self.world.0.kernel.glommio() {
            let file = engine.reopen(file, options).await?;
            return Ok(File::new(Handle::Glommio(Box::new(file)), &self.world, options, cache));
        }
        Ok(File::new(Handle::Plain(file), &self.world, options, cache))
    }

    pub(crate) async fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.blocking(path.to_owned(), |path| create_private_dir(path)).await
    }
    pub(crate) async fn create_dirs_all(&self, paths: Vec<PathBuf>) -> io::Result<()> {
        let first = paths.first().cloned().unwrap_or_default();
        self.blocking(first, move |_| paths.iter().try_for_each(create_private_dir)).await
    }
    pub(crate) async fn sync_dir(&self, path: &Path) -> io::Result<()> {
        confirm(self.blocking(path.to_owned(), sync_dir).await?).await
    }
    /// Issues all syncs concurrently. The kernel merges pending flushes of a device, so hundreds of
    /// files take little longer than one. Uses dedicated threads, because io_uring would pass each
    /// sync to a kernel worker and use at most eight of them.
    pub(crate) async fn sync_all<'a>(
        &self,
        files: impl Iterator<Item = &'a File>,
        dirs: Vec<PathBuf>,
    ) -> io::Result<()> {
        let files: Vec<&File> = files.collect();
        let synced = retry_on_descriptor_limit(&self.world, || async {
            // Duplicate the descriptors: the work may outlive the files if the future is dropped.
            let files = files.iter().map(|it| it.duplicate()).collect::<io::Result<Vec<_>>>()?;
            let dirs = dirs.clone();
            self.world.run_blocking(move || sync_concurrently(&files, &dirs)).await?
        });
        confirm(synced.await?).await
    }

    pub(crate) async fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.blocking(path.to_owned(), |path| {
            let mut names = Vec::new();
            for entry in fs::read_dir(path)? {
                // Corelog only creates UTF-8 names, so skip all others.
                if let Ok(name) = entry?.file_name().into_string() {
                    names.push(name);
                }
            }
            names.sort_unstable();
            Ok(names)
        })
        .await
    }
    pub(crate) async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let to = to.to_owned();
        self.blocking(from.to_owned(), move |from| fs::rename(from, &to)).await
    }
    pub(crate) async fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.blocking(path.to_owned(), |path| fs::remove_file(path)).await
    }
    pub(crate) async fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.blocking(path.to_owned(), |path| fs::remove_dir_all(path)).await
    }
    pub(crate) async fn exists(&self, path: &Path) -> io::Result<bool> {
        self.blocking(path.to_owned(), Path::try_exists).await
    }
    pub(crate) async fn space(&self, path: &Path) -> io::Result<crate::DiskSpace> {
        let stats = self.blocking(path.to_owned(), statfs).await?;
        let bytes = |blocks: u64| blocks.saturating_mul(stats.f_bsize.unsigned_abs());
        let used = stats.f_blocks.saturating_sub(stats.f_bfree);
        let total_bytes = bytes(used.saturating_add(stats.f_bavail));
        Ok(crate::DiskSpace { free_bytes: bytes(stats.f_bavail), total_bytes })
    }
    pub(crate) async fn file_system(&self, path: &Path) -> io::Result<FileSystem> {
        let stats = self.blocking(path.to_owned(), statfs).await?;
        Ok(match stats.f_type {
            libc::TMPFS_MAGIC => FileSystem::Tmpfs,
            libc::OVERLAYFS_SUPER_MAGIC => FileSystem::Overlay,
            other => FileSystem::Other(other.unsigned_abs()),
        })
    }
    pub(crate) async fn read_to_end(&self, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
        self.blocking(path.to_owned(), move |path| {
            let mut bytes = Vec::new();
            let limit = bytes_max as u64 + 1;
            fs::File::open(path)?.take(limit).read_to_end(&mut bytes)?;
            if bytes.len() > bytes_max {
                let message = format!("longer than {bytes_max} bytes");
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
            Ok(bytes)
        })
        .await
    }
    pub(crate) async fn replace(
        &self,
        path: &Path,
        temporary: &Path,
        bytes: Vec<u8>,
    ) -> io::Result<()> {
        let write = self.blocking(temporary.to_owned(), move |temporary| {
            let mut file = private_file().truncate(true).open(temporary)?;
            file.write_all(&bytes)?;
            sync(&file, fs::File::sync_data)
        });
        confirm(write.await?).await?;
        self.rename(temporary, path).await?;
        let dir = path.parent().filter(|dir| *dir != Path::new(""));
        self.sync_dir(dir.unwrap_or(Path::new("."))).await
    }
    pub(crate) async fn lock(&self, path: &Path) -> io::Result<fs::File> {
        self.blocking(path.to_owned(), |path| {
            let file = private_file().open(path)?;
            // SAFETY: `file` keeps the descriptor open for the duration of the call.
            if unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB) } != 0 {
                return Err(io::Error::last_os_error());
            }
            Ok(file)
        })
        .await
    }

    /// Runs `work` on the blocking pool, since metadata operations can wait for the device for a
    /// long time. Adds the path to any error.
    async fn blocking<T: Send + 'static>(
        &self,
        path: PathBuf,
        work: impl Fn(&Path) -> io::Result<T> + Send + Sync + 'static,
    ) -> io::Result<T> {
        let work = Arc::new(work);
        let outcome = retry_on_descriptor_limit(&self.world, || async {
            let (work, path) = (Arc::clone(&work), path.clone());
            self.world.run_blocking(move || work(&path)).await?
        });
        outcome.await.map_err(|error| with_path(&path, &error))
    }
}

/// Only the owner gets access, because a data directory holds records and password verifiers.
fn create_private_dir(path: impl AsRef<Path>) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Options that open a file for writing, and create it with access for its owner only.
fn private_file() -> fs::OpenOptions {
    let mut options = fs::File::options();
    options.write(true).create(true).mode(0o600);
    options
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Opens a file with O_DIRECT if the file system supports it (tmpfs did not before Linux 6.6).
fn open(path: &Path, options: OpenOptions) -> io::Result<(OwnedFd, Option<Arc<WriteCache>>)> {
    let mut open = fs::File::options();
    open.read(true).write(options.write).create(options.create && options.write).mode(0o600);
    if options.synchronous {
        open.custom_flags(libc::O_DSYNC);
    }
    let file = open.open(path)?;
    // SAFETY: the calls take no pointers, and `file` keeps the descriptor open.
    unsafe {
        let flags = libc::fcntl(file.as_raw_fd(), libc::F_GETFL);
        libc::fcntl(file.as_raw_fd(), libc::F_SETFL, flags | libc::O_DIRECT);
    }
    let cache = WriteCache::of(&file)?;
    Ok((file.into(), cache))
}

/// Calls fsync or fdatasync. Returns the write cache that it flushed, to be passed to [`confirm`].
fn sync(
    file: &fs::File,
    call: fn(&fs::File) -> io::Result<()>,
) -> io::Result<Option<Arc<WriteCache>>> {
    match WriteCache::of(file)? {
        Some(cache) => cache.flushes.run_blocking(|| call(file)).map(|()| Some(cache)),
        None => call(file).map(|()| None),
    }
}

fn sync_dir(path: &Path) -> io::Result<Option<Arc<WriteCache>>> {
    sync(&fs::File::open(path)?, fs::File::sync_all)
}

/// Waits until no overlapping flush can have dropped the synced data from `caches`. This must not
/// occupy a thread of the blocking pool, because the awaited writes may need one.
async fn confirm(caches: impl IntoIterator<Item = Arc<WriteCache>>) -> io::Result<()> {
    for cache in caches {
        cache.flushes.confirm().await?;
    }
    Ok(())
}

/// Maximum number of concurrent syncs.
const SYNC_WIDTH: usize = 32;

/// Syncs files and directories on several threads. Returns the write caches that it flushed, or the
/// first error.
fn sync_concurrently(files: &[fs::File], dirs: &[PathBuf]) -> io::Result<Vec<Arc<WriteCache>>> {
    let count = files.len() + dirs.len();
    let next = AtomicUsize::new(0);
    let result = Mutex::new(Ok(Vec::new()));
    let work = || {
        loop {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let outcome = match (files.get(at), at.checked_sub(files.len())) {
                (Some(file), _) => sync(file, fs::File::sync_data),
                (None, Some(dir)) if at < count => sync_dir(&dirs[dir]),
                _ => return,
            };
            let mut result = result.lock().unwrap_or_else(PoisonError::into_inner);
            match (&mut *result, outcome) {
                (Ok(caches), Ok(cache)) => {
                    let new = cache.filter(|it| !caches.iter().any(|known| Arc::ptr_eq(known, it)));
                    caches.extend(new);
                }
                (Ok(_), Err(error)) => *result = Err(error),
                // The caller retries after "too many open files", but a failed fsync must never be
                // retried. If both happen, return the fsync error.
                (Err(first), Err(error)) if lacks_descriptor(first) => *first = error,
                (Err(_), _) => {}
            }
            if result.is_err() {
                return;
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..count.min(SYNC_WIDTH) {
            let helper = std::thread::Builder::new().name("corelog-sync".into());
            // With fewer threads this is only slower: the current thread works until all syncs are
            // done.
            if helper.spawn_scoped(scope, work).is_err() {
                break;
            }
        }
        work();
    });
    result.into_inner().unwrap_or_else(PoisonError::into_inner)
}

fn statfs(path: &Path) -> io::Result<libc::statfs> {
    let path = std::ffi::CString::new(path.as_os_str().as_bytes())?;
    let mut stats = MaybeUninit::<libc::statfs>::uninit();
    // SAFETY: `path` is NUL-terminated and `stats` is valid for writing one `statfs`.
    if unsafe { libc::statfs(path.as_ptr(), stats.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the call succeeded, so it initialized the struct.
    Ok(unsafe { stats.assume_init() })
}
