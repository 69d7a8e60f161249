//! An open file. Reads and writes use asynchronous kernel I/O; all other operations run on the
//! blocking pool.
#![expect(unsafe_code, reason = "calls on raw descriptors, and memory that the kernel has filled")]

use std::fs;
use std::io;
use std::mem::MaybeUninit;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, IntoRawFd, OwnedFd, RawFd};
use std::rc::Rc;
use std::sync::Arc;

use super::{WriteCache, confirm, retry_on_descriptor_limit, sync};
use crate::OpenOptions;
use crate::chunk::{BLOCK_BYTES, Chunk, ReadBlock, round_up_to_block};
use crate::real::World;
#[cfg(feature = "glommio")]
use crate::real::glommio::DmaFile;

/// Maximum size of a single read operation.
const READ_BYTES_MAX: usize = 1 << 20;
const ZERO_BYTES: usize = 1 << 20;
/// Maximum number of buffers in one vectored write (IOV_MAX).
const PARTS_MAX: usize = 1024;

pub(crate) struct File {
    descriptor: Rc<Descriptor>,
    world: World,
    is_synchronous: bool,
    cache: Option<Arc<WriteCache>>,
}

/// A file descriptor shared by a `File` and its operations in flight. It is closed on the blocking
/// pool, because the last close of a deleted file frees all its blocks.
pub(crate) struct Descriptor {
    file: Option<Handle>,
    world: World,
}

/// The owner of a file's descriptor.
pub(super) enum Handle {
    Plain(OwnedFd),
    #[cfg(feature = "glommio")]
    Glommio(Box<DmaFile>),
}

impl Descriptor {
    pub(in crate::real) fn raw(&self) -> RawFd {
        self.as_fd().as_raw_fd()
    }
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self.file.as_ref().expect("the descriptor is only taken on close") {
            Handle::Plain(file) => file.as_fd(),
            #[cfg(feature = "glommio")]
            Handle::Glommio(file) => file.as_fd(),
        }
    }

    #[cfg(feature = "glommio")]
    pub(in crate::real) fn dma_file(&self) -> &DmaFile {
        let Some(Handle::Glommio(file)) = &self.file else {
            unreachable!("the glommio engine opens every file as a `DmaFile`")
        };
        file
    }

    #[cfg(feature = "glommio")]
    fn close_dma_file(&self, file: DmaFile) -> impl Future<Output = io::Result<()>> + use<> {
        self.world.0.kernel.glommio().expect("only the glommio engine opens one").close(file)
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        match self.file.take() {
            Some(Handle::Plain(file)) => self.world.0.blocking.start(Box::new(move || drop(file))),
            #[cfg(feature = "glommio")]
            Some(Handle::Glommio(file)) => drop(self.close_dma_file(*file)),
            None => {}
        }
    }
}

impl File {
    pub(super) fn new(
        file: Handle,
        world: &World,
        options: OpenOptions,
        cache: Option<Arc<WriteCache>>,
    ) -> Self {
        let descriptor = Descriptor { file: Some(file), world: world.clone() };
        Self {
            descriptor: Rc::new(descriptor),
            world: world.clone(),
            is_synchronous: options.synchronous,
            cache,
        }
    }

    /// Reads the blocks that cover the range into a chunk and returns just the range.
    pub(crate) async fn read_at(&self, position: u64, count: usize) -> io::Result<ReadBlock> {
        let skip = (position % BLOCK_BYTES as u64) as usize;
        let wanted = skip.saturating_add(count);
        let chunk = Chunk::new(&self.world.0.pool, self.bounded(position, wanted)?);
        let whole = chunk.capacity().min(round_up_to_block(wanted));
        let chunk = self.read_into(chunk, position - skip as u64, whole).await?;
        let end = chunk.len().min(wanted);
        Ok(chunk.slice(skip.min(end)..end).into())
    }

    /// Reads whole blocks and appends them to `chunk`. If the future is dropped, the caller loses
    /// the chunk too, so no code can observe the kernel's remaining writes.
    pub(crate) async fn read_into(
        &self,
        chunk: Chunk,
        position: u64,
        count: usize,
    ) -> io::Result<Chunk> {
        assert!(!chunk.is_shared(), "the chunk must not be shared during a read");
        let (before, whole) = (chunk.len(), chunk.len() + count);
        let mut filled = before;
        while filled < whole {
            let range = filled..whole.min(filled + READ_BYTES_MAX);
            let at = position + (filled - before) as u64;
            let requested = range.len();
            let got = self.world.0.kernel.read(&self.descriptor, &chunk, range, at).await?;
            filled += got;
            // A short read before the end of the file is rare but allowed; continue in that case.
            if got < requested
                && (!got.is_multiple_of(BLOCK_BYTES) || at + got as u64 >= self.len()?)
            {
                break;
            }
        }
        // SAFETY: the kernel has written bytes `before..filled`, and the read has completed.
        unsafe { chunk.publish_read(filled) };
        Ok(chunk)
    }

    /// Buffer size for a read of `wanted` bytes. Large reads are capped at the rest of the file.
    fn bounded(&self, position: u64, wanted: usize) -> io::Result<usize> {
        if wanted <= READ_BYTES_MAX {
            return Ok(wanted);
        }
        let block = BLOCK_BYTES as u64;
        let left = self.len()?.saturating_sub(position / block * block);
        Ok(wanted.min(usize::try_from(left).unwrap_or(usize::MAX)))
    }

    pub(crate) async fn write_chunk(
        &self,
        chunk: &Chunk,
        range: Range<usize>,
        position: u64,
    ) -> io::Result<()> {
        let write = self.write(chunk, range, position);
        match self.cache.as_ref().filter(|_| self.is_synchronous) {
            None => write.await,
            // With Force Unit Access (FUA), the write goes straight to stable storage. A failed
            // flush on another shard cannot lose it, so it need not wait for other flushes.
            Some(cache) if cache.has_fua => {
                cache.flushes.check()?;
                cache.flushes.record(write.await)
            }
            Some(cache) => cache.flushes.run(write).await,
        }
    }

    async fn write(&self, chunk: &Chunk, range: Range<usize>, position: u64) -> io::Result<()> {
        let count = range.len();
        let written = self.world.0.kernel.write(&self.descriptor, chunk, range, position).await?;
        check_full_write(written, count, position)
    }

    /// Waits for overlapping flushes even on a disk with Force Unit Access: a write to a new block
    /// also changes file system metadata, which only a cache flush makes durable.
    pub(crate) async fn write_durable(
        &self,
        parts: Vec<(Chunk, Range<usize>)>,
        position: u64,
    ) -> io::Result<()> {
        let write = self.write_parts(parts, position);
        match &self.cache {
            Some(cache) => cache.flushes.run(write).await,
            None => write.await,
        }
    }

    /// Uses one synchronous vectored write per `PARTS_MAX` parts.
    async fn write_parts(
        &self,
        mut parts: Vec<(Chunk, Range<usize>)>,
        mut position: u64,
    ) -> io::Result<()> {
        while !parts.is_empty() {
            let later = parts.split_off(parts.len().min(PARTS_MAX));
            let count = parts.iter().map(|(_, range)| range.len()).sum();
            let write = self.world.0.kernel.write_durable(&self.descriptor, parts, position);
            check_full_write(write.await?, count, position)?;
            position += count as u64;
            parts = later;
        }
        Ok(())
    }

    pub(crate) async fn sync(&self) -> io::Result<()> {
        let file = retry_on_descriptor_limit(&self.world, || async { self.duplicate() }).await?;
        confirm(self.world.run_blocking(move || sync(&file, fs::File::sync_data)).await??).await
    }

    pub(crate) fn check_device(&self) -> io::Result<()> {
        self.cache.as_ref().map_or(Ok(()), |cache| cache.flushes.check())
    }

    pub(crate) async fn allocate(&self, count: u64) -> io::Result<()> {
        if count == 0 {
            return Ok(());
        }
        let count = offset(count)?;
        // XFS needs free space for the whole range, even for blocks that the file already has.
        let length = offset(self.len()?)?;
        let (start, bytes) = if length < count { (length, count - length) } else { (0, 1) };
        let allocated = self.call(move |file| {
            // SAFETY: the call takes no pointers, and `call` keeps the descriptor open.
            unsafe { libc::fallocate(file, 0, start, bytes) }
        });
        match allocated.await {
            Err(error) if length >= count && error.kind() == io::ErrorKind::StorageFull => Ok(()),
            outcome => outcome,
        }
    }

    pub(crate) async fn truncate(&self, count: u64) -> io::Result<()> {
        let count = offset(count)?;
        self.call(move |file| {
            // SAFETY: the call takes no pointers, and `call` keeps the descriptor open.
            unsafe { libc::ftruncate(file, count) }
        })
        .await
    }

    /// Runs a system call on the blocking pool. It uses a duplicate descriptor, because the call
    /// may outlive this file if the future is dropped.
    async fn call(&self, call: impl FnOnce(RawFd) -> i32 + Send + 'static) -> io::Result<()> {
        let file = retry_on_descriptor_limit(&self.world, || async { self.duplicate() }).await?;
        let outcome = self.world.run_blocking(move || match call(file.as_raw_fd()) {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        });
        outcome.await?
    }

    pub(crate) async fn zero(&self, range: Range<u64>) -> io::Result<()> {
        let block = BLOCK_BYTES as u64;
        if !range.start.is_multiple_of(block) || !range.end.is_multiple_of(block) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "the range to zero must be block-aligned",
            ));
        }
        let bytes = range.end.saturating_sub(range.start).min(ZERO_BYTES as u64) as usize;
        if bytes == 0 {
            return Ok(());
        }
        let zeros = Chunk::new(&self.world.0.pool, bytes);
        let filled = zeros.push_with(bytes, |bytes| bytes.fill(0));
        filled.expect("the chunk was allocated with this capacity");
        let mut at = range.start;
        while at < range.end {
            let len = (range.end - at).min(bytes as u64) as usize;
            let write = self.write(&zeros, 0..len, at);
            match self.cache.as_ref().filter(|_| self.is_synchronous) {
                Some(cache) => cache.flushes.run(write).await?,
                None => write.await?,
            }
            at += len as u64;
        }
        Ok(())
    }

    pub(crate) fn len(&self) -> io::Result<u64> {
        let mut stat = MaybeUninit::<libc::stat>::uninit();
        // SAFETY: the descriptor stays open while `self` exists, and `stat` is valid for writing
        // one `libc::stat`.
        if unsafe { libc::fstat(self.descriptor.raw(), stat.as_mut_ptr()) } != 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the call succeeded, so it initialized the struct.
        Ok(unsafe { stat.assume_init() }.st_size.unsigned_abs())
    }

    /// Closes the file. If abandoned writes still hold the descriptor, the last of them closes it
    /// instead.
    pub(crate) async fn close(self) -> io::Result<()> {
        let Some(mut descriptor) = Rc::into_inner(self.descriptor) else { return Ok(()) };
        let file = match descriptor.file.take().expect("only taken here and in drop") {
            Handle::Plain(file) => file.into_raw_fd(),
            #[cfg(feature = "glommio")]
            Handle::Glommio(file) => return descriptor.close_dma_file(*file).await,
        };
        let closed = self.world.run_blocking(move || {
            // SAFETY: `into_raw_fd` transferred ownership of the descriptor, so this is its only
            // close and last use.
            match unsafe { libc::close(file) } {
                0 => Ok(()),
                _ => Err(io::Error::last_os_error()),
            }
        });
        closed.await?
    }

    pub(super) fn duplicate(&self) -> io::Result<fs::File> {
        self.descriptor.as_fd().try_clone_to_owned().map(fs::File::from)
    }
}

/// Converts a short write into a `StorageFull` error.
fn check_full_write(written: usize, wanted: usize, position: u64) -> io::Result<()> {
    if written >= wanted {
        return Ok(());
    }
    let message = format!("wrote {written} of {wanted} bytes at {position}: no space left");
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}

fn offset(bytes: u64) -> io::Result<libc::off_t> {
    libc::off_t::try_from(bytes)
        .map_err(|too_large| io::Error::new(io::ErrorKind::InvalidInput, too_large))
}
