//! File access with direct I/O, on a real or a simulated disk.

pub(crate) mod flushes;

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::chunk::{BLOCK_BYTES, Chunk, ReadBlock};
use crate::recorder::{IoInFlight, IoKind};
use crate::sim::apart::uncounted;
use crate::world::WorldKind;
use crate::{World, real, sim};

/// A shard's handle to the file system. Cheap to clone.
///
/// If the process is out of file descriptors, operations wait for one instead of failing.
#[derive(Clone)]
pub struct Disk(DiskKind, World);

#[derive(Clone)]
enum DiskKind {
    Real(real::disk::Disk),
    Sim(sim::World),
}

/// An open file using direct I/O. Writes must be whole blocks; reads may cover any range.
///
/// Prefer [`File::close`]. Dropping the file closes it in the background and ignores errors.
pub struct File(FileKind, World);

enum FileKind {
    Real(real::disk::File),
    Sim(sim::disk::File),
}

/// How to open a file. All false opens an existing file for reading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenOptions {
    /// Create the file if it does not exist. Its directory entry is durable after
    /// [`Disk::sync_dir`].
    pub create: bool,
    /// Open for writing as well as reading.
    pub write: bool,
    /// A write returns once it is on disk (O_DSYNC). Meant for overwriting blocks that were written
    /// and synced before, see [`File::zero`]; use [`File::write_durable`] for other blocks.
    pub synchronous: bool,
}

/// What kind of file system holds a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystem {
    /// An in-memory file system: nothing survives a power loss.
    Tmpfs,
    /// A container's overlay file system, where fsync and direct I/O are unreliable.
    Overlay,
    /// Anything else, with the kernel's magic number for it.
    Other(u64),
}

/// The size of a file system, as `df` reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// The bytes that an unprivileged process can still write.
    pub free_bytes: u64,
    /// The used bytes plus `free_bytes`. 0 if the file system does not report its size.
    pub total_bytes: u64,
}

/// An exclusive inter-process lock on a directory, released on drop.
pub struct DirectoryLock {
    _held: LockKind,
}

/// The lock is released by closing the file or dropping the simulated lock.
enum LockKind {
    Real { _file: std::fs::File },
    Sim { _lock: sim::disk::Lock },
}

impl Disk {
    pub(crate) fn real(world: real::World) -> Self {
        Self(DiskKind::Real(real::disk::Disk::new(world.clone())), World(WorldKind::Real(world)))
    }
    pub(crate) fn sim(world: sim::World) -> Self {
        Self(DiskKind::Sim(world.clone()), World(WorldKind::Sim(world)))
    }

    /// Opens a file.
    pub async fn open(&self, path: impl AsRef<Path>, options: OpenOptions) -> io::Result<File> {
        match &self.0 {
            DiskKind::Real(disk) => {
                let file = disk.open(path.as_ref(), options).await?;
                Ok(File(FileKind::Real(file), self.1.clone()))
            }
            DiskKind::Sim(world) => {
                let file =
                    world.disk().at(path.as_ref()).open(world, path.as_ref(), options).await?;
                Ok(File(FileKind::Sim(file), self.1.clone()))
            }
        }
    }

    /// Creates a directory and its missing parents. The entries are durable after
    /// [`Disk::sync_dir`] on each parent.
    pub async fn create_dir_all(&self, path: impl AsRef<Path>) -> io::Result<()> {
        match &self.0 {
            DiskKind::Real(disk) => disk.create_dir_all(path.as_ref()).await,
            DiskKind::Sim(world) => {
                world.disk().at(path.as_ref()).create_dir_all(world, path.as_ref()).await
            }
        }
    }

    /// Fsyncs a directory, making creations, renames and removals in it durable.
    pub async fn sync_dir(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let _io = IoInFlight::begin(&self.1, IoKind::Sync, 0);
        match &self.0 {
            DiskKind::Real(disk) => disk.sync_dir(path.as_ref()).await,
            DiskKind::Sim(world) => {
                world.disk().at(path.as_ref()).sync_dir(world, path.as_ref()).await
            }
        }
    }

    /// Creates all missing directories in `paths`, including their parents.
    pub async fn create_dirs_all(&self, paths: Vec<PathBuf>) -> io::Result<()> {
        match &self.0 {
            DiskKind::Real(disk) => disk.create_dirs_all(paths).await,
            DiskKind::Sim(world) => {
                for path in paths {
                    world.disk().at(&path).create_dir_all(world, &path).await?;
                }
                Ok(())
            }
        }
    }

    /// Syncs files and directories concurrently, so that the device can merge the flushes into one
    /// or two. Errors have the same meaning as for [`File::sync`].
    pub async fn sync_all(&self, files: &[Rc<File>], dirs: Vec<PathBuf>) -> io::Result<()> {
        let _io = IoInFlight::begin(&self.1, IoKind::Sync, 0);
        match (&self.0, files) {
            (_, [file]) if dirs.is_empty() => file.sync().await,
            (DiskKind::Real(disk), _) => {
                let real = files.iter().filter_map(|file| match &file.0 {
                    FileKind::Real(file) => Some(file),
                    FileKind::Sim(_) => None,
                });
                disk.sync_all(real, dirs).await
            }
            (DiskKind::Sim(world), _) => {
                for file in files {
                    file.sync().await?;
                }
                for dir in dirs {
                    world.disk().at(&dir).sync_dir(world, &dir).await?;
                }
                Ok(())
            }
        }
    }

    /// The names in a directory, sorted.
    pub async fn list(&self, path: impl AsRef<Path>) -> io::Result<Vec<String>> {
        match &self.0 {
            DiskKind::Real(disk) => disk.list(path.as_ref()).await,
            DiskKind::Sim(world) => world.disk().at(path.as_ref()).list(world, path.as_ref()).await,
        }
    }

    /// Renames a file or directory, replacing a file of that name.
    pub async fn rename(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
        match &self.0 {
            DiskKind::Real(disk) => disk.rename(from.as_ref(), to.as_ref()).await,
            DiskKind::Sim(world) => {
                world.disk().at(from.as_ref()).rename(world, from.as_ref(), to.as_ref()).await
            }
        }
    }

    /// Removes a file.
    pub async fn remove_file(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let _io = IoInFlight::begin(&self.1, IoKind::Metadata, 0);
        match &self.0 {
            DiskKind::Real(disk) => disk.remove_file(path.as_ref()).await,
            DiskKind::Sim(world) => {
                world.disk().at(path.as_ref()).remove_file(world, path.as_ref()).await
            }
        }
    }

    /// Removes a directory and everything in it.
    pub async fn remove_dir_all(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let _io = IoInFlight::begin(&self.1, IoKind::Metadata, 0);
        match &self.0 {
            DiskKind::Real(disk) => disk.remove_dir_all(path.as_ref()).await,
            DiskKind::Sim(world) => {
                world.disk().at(path.as_ref()).remove_dir_all(world, path.as_ref()).await
            }
        }
    }

    /// Whether a file or directory of that name exists.
    pub async fn exists(&self, path: impl AsRef<Path>) -> io::Result<bool> {
        match &self.0 {
            DiskKind::Real(disk) => disk.exists(path.as_ref()).await,
            DiskKind::Sim(world) => {
                world.disk().at(path.as_ref()).exists(world, path.as_ref()).await
            }
        }
    }

    /// Bytes that can still be written to the file system that holds `path`.
    pub async fn free_bytes(&self, path: impl AsRef<Path>) -> io::Result<u64> {
        Ok(self.space(path).await?.free_bytes)
    }

    /// The free and the total space of the file system that holds `path`.
    pub async fn space(&self, path: impl AsRef<Path>) -> io::Result<DiskSpace> {
        match &self.0 {
            DiskKind::Real(disk) => disk.space(path.as_ref()).await,
            DiskKind::Sim(world) => {
                world.disk().at(path.as_ref()).space(world, path.as_ref()).await
            }
        }
    }

    /// What kind of file system holds `path`.
    pub async fn file_system(&self, path: impl AsRef<Path>) -> io::Result<FileSystem> {
        match &self.0 {
            DiskKind::Real(disk) => disk.file_system(path.as_ref()).await,
            DiskKind::Sim(_) => Ok(FileSystem::Other(0)),
        }
    }

    /// Reads a whole small file through the page cache.
    ///
    /// # Errors
    /// `InvalidData` if the file is longer than `bytes_max`, or any I/O error.
    pub async fn read_to_end(
        &self,
        path: impl AsRef<Path>,
        bytes_max: usize,
    ) -> io::Result<Vec<u8>> {
        match &self.0 {
            DiskKind::Real(disk) => disk.read_to_end(path.as_ref(), bytes_max).await,
            DiskKind::Sim(world) => {
                world.disk().at(path.as_ref()).read_to_end(world, path.as_ref(), bytes_max).await
            }
        }
    }

    /// Atomically and durably replaces the contents of a small file: a crash leaves either the old
    /// or the new contents. Writes `<path>.tmp`, syncs it, renames it and syncs the directory.
    pub async fn replace(&self, path: impl AsRef<Path>, bytes: Vec<u8>) -> io::Result<()> {
        let path = path.as_ref();
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(".tmp");
        let temporary = PathBuf::from(temporary);
        let _io = IoInFlight::begin(&self.1, IoKind::Write, bytes.len() as u64);
        match &self.0 {
            DiskKind::Real(disk) => disk.replace(path, &temporary, bytes).await,
            DiskKind::Sim(world) => {
                world.disk().at(path).replace(world, path, &temporary, bytes).await
            }
        }
    }

    /// Takes an exclusive lock on the file `path`, creating it if needed.
    ///
    /// # Errors
    /// `WouldBlock` if another process holds the lock, or any I/O error.
    pub async fn lock(&self, path: impl AsRef<Path>) -> io::Result<DirectoryLock> {
        match &self.0 {
            DiskKind::Real(disk) => {
                let file = disk.lock(path.as_ref()).await?;
                Ok(DirectoryLock { _held: LockKind::Real { _file: file } })
            }
            DiskKind::Sim(world) => {
                let lock = world.disk().at(path.as_ref()).lock(world, path.as_ref()).await?;
                Ok(DirectoryLock { _held: LockKind::Sim { _lock: lock } })
            }
        }
    }
}

impl File {
    /// Reads `count` bytes from `position`; fewer only at the end of the file.
    pub async fn read_at(&self, position: u64, count: usize) -> io::Result<ReadBlock> {
        let _io = IoInFlight::begin(&self.1, IoKind::Read, count as u64);
        match &self.0 {
            FileKind::Real(file) => file.read_at(position, count).await,
            FileKind::Sim(file) => uncounted(file.read_at(position, count)).await,
        }
    }

    /// Reads `count` bytes at `position` and appends them to `chunk`; fewer only at the end of the
    /// file. This lets a long read be split into several without copying.
    ///
    /// # Errors
    /// `InvalidInput` unless `position`, `count` and the chunk's length are multiples of
    /// [`BLOCK_BYTES`] and the chunk is unshared and has enough capacity. Otherwise any I/O error.
    pub async fn read_into(&self, chunk: Chunk, position: u64, count: usize) -> io::Result<Chunk> {
        let numbers = [position, count as u64, chunk.len() as u64];
        let is_aligned = numbers.iter().all(|it| it.is_multiple_of(BLOCK_BYTES as u64));
        if !is_aligned || count > chunk.remaining() || chunk.is_shared() {
            let message = "read must be block-aligned and fit into an unshared chunk";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let _io = IoInFlight::begin(&self.1, IoKind::Read, count as u64);
        match &self.0 {
            FileKind::Real(file) => file.read_into(chunk, position, count).await,
            FileKind::Sim(file) => {
                let block = uncounted(file.read_at(position, count)).await?;
                chunk.push(&block).expect("capacity was checked above");
                Ok(chunk)
            }
        }
    }

    /// Writes `range` of the chunk's published bytes at `position`, without copying. The chunk's
    /// memory stays alive until the write completes, even if the future is dropped. Many writes to
    /// one file may be in flight.
    ///
    /// # Errors
    /// `InvalidInput` unless both ends of `range` and `position` are multiples of [`BLOCK_BYTES`];
    /// `StorageFull` on a short write; or any I/O error. After an error, or if the future is
    /// dropped, an unknown part of the bytes is on disk.
    pub async fn write_chunk(
        &self,
        chunk: &Chunk,
        range: Range<usize>,
        position: u64,
    ) -> io::Result<()> {
        check(chunk, &range, position)?;
        if range.is_empty() {
            return Ok(());
        }
        let _io = IoInFlight::begin(&self.1, IoKind::Write, range.len() as u64);
        match &self.0 {
            FileKind::Real(file) => file.write_chunk(chunk, range, position).await,
            FileKind::Sim(file) => uncounted(file.write_chunk(chunk, range, position)).await,
        }
    }

    /// Writes published bytes of several chunks contiguously at `position`, and returns once they
    /// are durable. Other writes to the file are not made durable. The alignment rules and errors
    /// of [`File::write_chunk`] apply, as do the errors of [`File::sync`].
    pub async fn write_durable(
        &self,
        parts: Vec<(Chunk, Range<usize>)>,
        position: u64,
    ) -> io::Result<()> {
        let mut at = position;
        for (chunk, range) in &parts {
            check(chunk, range, at)?;
            at += range.len() as u64;
        }
        if at == position {
            return Ok(());
        }
        let _io = IoInFlight::begin(&self.1, IoKind::Write, at - position);
        match &self.0 {
            FileKind::Real(file) => file.write_durable(parts, position).await,
            FileKind::Sim(file) => uncounted(file.write_durable(parts, position)).await,
        }
    }

    /// Makes all writes completed before the call durable (fdatasync).
    ///
    /// # Errors
    /// If the sync fails, data may be lost. Do not retry: a second sync can succeed without having
    /// written it. On a device with a volatile write cache, the failure also fails all overlapping
    /// and later syncs and synchronous writes of this process.
    pub async fn sync(&self) -> io::Result<()> {
        let _io = IoInFlight::begin(&self.1, IoKind::Sync, 0);
        match &self.0 {
            FileKind::Real(file) => file.sync().await,
            FileKind::Sim(file) => uncounted(file.sync()).await,
        }
    }

    /// Checks that no earlier sync has failed on the disk that holds this file. Performs no I/O.
    ///
    /// # Errors
    /// Fails if the device has a volatile write cache, and a sync of any file on it has failed.
    pub fn check_device(&self) -> io::Result<()> {
        match &self.0 {
            FileKind::Real(file) => file.check_device(),
            FileKind::Sim(file) => file.check_device(),
        }
    }

    /// Extends a shorter file to `count` bytes and preallocates the new part. In any case, the
    /// kernel first waits for the file's direct writes that are in flight.
    ///
    /// # Errors
    /// `StorageFull` if there is not enough free space, or any I/O error.
    pub async fn allocate(&self, count: u64) -> io::Result<()> {
        let _io = IoInFlight::begin(&self.1, IoKind::Metadata, 0);
        match &self.0 {
            FileKind::Real(file) => file.allocate(count).await,
            FileKind::Sim(file) => file.allocate(count).await,
        }
    }

    /// Writes zeros over a range of whole blocks, so that later synchronous writes there change no
    /// file-system metadata.
    pub async fn zero(&self, range: Range<u64>) -> io::Result<()> {
        let _io = IoInFlight::begin(&self.1, IoKind::Write, range.end.saturating_sub(range.start));
        match &self.0 {
            FileKind::Real(file) => file.zero(range).await,
            FileKind::Sim(file) => file.zero(range).await,
        }
    }

    /// Sets the file's length.
    pub async fn truncate(&self, count: u64) -> io::Result<()> {
        let _io = IoInFlight::begin(&self.1, IoKind::Metadata, 0);
        match &self.0 {
            FileKind::Real(file) => file.truncate(count).await,
            FileKind::Sim(file) => file.truncate(count).await,
        }
    }

    /// The file's length in bytes.
    pub async fn len(&self) -> io::Result<u64> {
        match &self.0 {
            FileKind::Real(file) => file.len(),
            FileKind::Sim(file) => file.len(),
        }
    }

    /// Whether the file has no bytes.
    pub async fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len().await? == 0)
    }

    /// Closes the file. Does not sync it.
    pub async fn close(self) -> io::Result<()> {
        match self.0 {
            FileKind::Real(file) => file.close().await,
            FileKind::Sim(_) => Ok(()),
        }
    }
}

/// Whether a read failed because of the device or the file system, and not for lack of resources or
/// of permission.
pub fn is_unreadable(error: &io::Error) -> bool {
    [libc::EIO, libc::ENOTDIR, libc::ESTALE]
        .map(|it| io::Error::from_raw_os_error(it).kind())
        .contains(&error.kind())
}

/// Checks that a write is block-aligned and covers only published bytes.
fn check(chunk: &Chunk, range: &Range<usize>, position: u64) -> io::Result<()> {
    let aligned = range.start.is_multiple_of(BLOCK_BYTES)
        && range.end.is_multiple_of(BLOCK_BYTES)
        && position.is_multiple_of(BLOCK_BYTES as u64);
    if aligned && range.start <= range.end && range.end <= chunk.len() {
        return Ok(());
    }
    let message = format!(
        "write of {range:?} of a chunk of {} bytes to {position}: must be block-aligned and within the published bytes",
        chunk.len()
    );
    Err(io::Error::new(io::ErrorKind::InvalidInput, message))
}
