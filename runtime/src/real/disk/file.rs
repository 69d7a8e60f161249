//! One open file: reads and writes by the kernel's help, the rest on a blocking thread.
#![expect(unsafe_code, reason = "calls on raw descriptors, and memory that the kernel has filled")]

use std::io;
use std::mem::MaybeUninit;
use std::ops::Range;
use std::os::fd::{AsRawFd, IntoRawFd, OwnedFd, RawFd};
use std::rc::Rc;

use crate::chunk::{BLOCK_BYTES, Chunk, ReadBlock, round_up_to_block};
use crate::real::World;

/// The most one read asks of the device at once.
const READ_BYTES_MAX: usize = 1 << 20;
const ZERO_BYTES: usize = 1 << 20;
/// Parts of one write (IOV_MAX).
const PARTS_MAX: usize = 1024;

pub(crate) struct File {
    descriptor: Rc<Descriptor>,
    world: World,
}

/// Held by the file and by each of its operations under way. Closed on a blocking thread: the last
/// close of a removed file frees all its space.
pub(crate) struct Descriptor {
    file: Option<OwnedFd>,
    world: World,
}

impl Descriptor {
    pub(in crate::real) fn raw(&self) -> RawFd {
        self.as_fd().as_raw_fd()
    }
    fn as_fd(&self) -> &OwnedFd {
        self.file.as_ref().expect("taken when it is closed only")
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        if let Some(file) = self.file.take() {
            self.world.0.blocking.start(Box::new(move || drop(file)));
        }
    }
}

impl File {
    pub(super) fn new(file: OwnedFd, world: &World) -> Self {
        let descriptor = Descriptor { file: Some(file), world: world.clone() };
        Self { descriptor: Rc::new(descriptor), world: world.clone() }
    }

    /// Reads the whole blocks around the range into a chunk, and returns the range.
    pub(crate) async fn read_at(&self, position: u64, count: usize) -> io::Result<ReadBlock> {
        let skip = (position % BLOCK_BYTES as u64) as usize;
        let wanted = skip.saturating_add(count);
        let chunk = Chunk::new(&self.world.0.pool, self.bounded(position, wanted)?);
        let whole = chunk.capacity().min(round_up_to_block(wanted));
        let chunk = self.read_on(chunk, position - skip as u64, whole).await?;
        let end = chunk.len().min(wanted);
        Ok(chunk.slice(skip.min(end)..end).into())
    }

    /// Appends whole blocks. If this is dropped half way the chunk goes with it: nobody sees what the kernel still writes.
    pub(crate) async fn read_on(
        &self,
        chunk: Chunk,
        position: u64,
        count: usize,
    ) -> io::Result<Chunk> {
        assert!(!chunk.is_shared(), "nobody else appends while the kernel does");
        let (before, whole) = (chunk.len(), chunk.len() + count);
        let mut filled = before;
        while filled < whole {
            let range = filled..whole.min(filled + READ_BYTES_MAX);
            let at = position + (filled - before) as u64;
            let asked = range.len();
            let got = self.world.0.kernel.read(&self.descriptor, &chunk, range, at).await?;
            filled += got;
            // Fewer bytes than asked for although the file goes on: allowed, and rare.
            if got < asked && (!got.is_multiple_of(BLOCK_BYTES) || at + got as u64 >= self.len()?) {
                break;
            }
        }
        // SAFETY: the kernel has written the bytes from `before` to `filled`, and is done.
        unsafe { chunk.publish_read(filled) };
        Ok(chunk)
    }

    /// How much memory a read of `wanted` bytes needs. A caller may ask for more than there is.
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
        let count = range.len();
        let written = self.world.0.kernel.write(&self.descriptor, chunk, range, position).await?;
        whole(written, count, position)
    }

    /// All of it with one operation, as long as the kernel takes so many parts.
    pub(crate) async fn write_durable(
        &self,
        mut parts: Vec<(Chunk, Range<usize>)>,
        mut position: u64,
    ) -> io::Result<()> {
        while !parts.is_empty() {
            let later = parts.split_off(parts.len().min(PARTS_MAX));
            let count = parts.iter().map(|(_, range)| range.len()).sum();
            let write = self.world.0.kernel.write_durable(&self.descriptor, parts, position);
            whole(write.await?, count, position)?;
            position += count as u64;
            parts = later;
        }
        Ok(())
    }

    pub(crate) async fn sync(&self) -> io::Result<()> {
        self.call(|file| {
            // SAFETY: a system call without pointers on an open descriptor.
            unsafe { libc::fdatasync(file) }
        })
        .await
    }

    pub(crate) async fn allocate(&self, count: u64) -> io::Result<()> {
        if count == 0 {
            return Ok(());
        }
        let count = offset(count)?;
        self.call(move |file| {
            // SAFETY: as above.
            unsafe { libc::fallocate(file, 0, 0, count) }
        })
        .await
    }

    pub(crate) async fn truncate(&self, count: u64) -> io::Result<()> {
        let count = offset(count)?;
        self.call(move |file| {
            // SAFETY: as above.
            unsafe { libc::ftruncate(file, count) }
        })
        .await
    }

    /// Makes a system call where it may block, on a descriptor of its own: it may outlive this file
    /// if the caller goes away.
    async fn call(&self, call: impl FnOnce(RawFd) -> i32 + Send + 'static) -> io::Result<()> {
        let file = self.duplicate()?;
        let outcome = self.world.run_blocking(move || match call(file.as_raw_fd()) {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        });
        outcome.await?
    }

    pub(crate) async fn zero(&self, range: Range<u64>) -> io::Result<()> {
        let block = BLOCK_BYTES as u64;
        if !range.start.is_multiple_of(block) || !range.end.is_multiple_of(block) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "zeros in whole blocks only"));
        }
        let bytes = range.end.saturating_sub(range.start).min(ZERO_BYTES as u64) as usize;
        if bytes == 0 {
            return Ok(());
        }
        let zeros = Chunk::new(&self.world.0.pool, bytes);
        let filled = zeros.push_with(bytes, |bytes| bytes.fill(0));
        filled.expect("the chunk was made for them");
        let mut at = range.start;
        while at < range.end {
            let len = (range.end - at).min(bytes as u64) as usize;
            self.write_chunk(&zeros, 0..len, at).await?;
            at += len as u64;
        }
        Ok(())
    }

    pub(crate) fn len(&self) -> io::Result<u64> {
        let mut found = MaybeUninit::<libc::stat>::uninit();
        // SAFETY: the descriptor is open while `self` lives, and `found` has room.
        if unsafe { libc::fstat(self.descriptor.raw(), found.as_mut_ptr()) } != 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the call succeeded, so it filled the structure.
        Ok(unsafe { found.assume_init() }.st_size.unsigned_abs())
    }

    /// Closes the file, unless writes whose callers went away still hold it: they do it then.
    pub(crate) async fn close(self) -> io::Result<()> {
        let Some(mut descriptor) = Rc::into_inner(self.descriptor) else { return Ok(()) };
        let file = descriptor.file.take().expect("taken here and in drop only").into_raw_fd();
        let closed = self.world.run_blocking(move || {
            // SAFETY: the descriptor was given up above; nobody uses its number any more.
            match unsafe { libc::close(file) } {
                0 => Ok(()),
                _ => Err(io::Error::last_os_error()),
            }
        });
        closed.await?
    }

    pub(super) fn duplicate(&self) -> io::Result<OwnedFd> {
        self.descriptor.as_fd().try_clone()
    }
}

/// A short write means that there is no space left.
fn whole(written: usize, wanted: usize, position: u64) -> io::Result<()> {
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
