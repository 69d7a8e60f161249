//! Aligned, append-only buffers that can be shared while they are being filled. Journal writes, the
//! cache and socket sends all use them.
//!
//! ```text
//! 0            len            capacity
//! ├─ published ─┼─ stale bytes ──┤
//!   slices and     or zeros: only
//!   the kernel     the appender
//!   read here      accesses them
//! ```
//! Soundness rests on five invariants:
//! 1. Bytes below `len` never change while another reference exists. Appends write only at `len`
//!    and above, and [`Chunk::unique`], the only way to modify published bytes, requires the sole
//!    reference (a write in flight holds one).
//! 2. Slices and disk writes cover only published bytes, and keep the memory alive.
//! 3. All memory is initialized, with zeros or by its previous user, and `len <= capacity`.
//! 4. No type here is `Send`, and a re-entrant append to the same chunk panics.
//! 5. A chunk over shared memory ([`Chunk::shared`]) is full from the start and is never written
//!    to.
#![expect(unsafe_code, reason = "shared append-only memory cannot be expressed with borrows")]

mod arena;
mod frame;
mod pool;
mod read;
#[cfg(test)]
mod tests;

pub use frame::Frame;
pub use pool::PoolStats;
pub use read::ReadBlock;

pub(crate) use pool::{Paging, Pool};

use pool::Memory;

use std::cell::Cell;
use std::fmt;
use std::ops::{Deref, Range};
use std::ptr::NonNull;
use std::rc::Rc;

use bytes::Bytes;

use crate::real;

/// Alignment, in bytes, of every chunk and of every disk write. Some devices allow direct I/O with
/// a smaller alignment; we never rely on that.
pub const BLOCK_BYTES: usize = 4096;

/// A lazy chunk pre-faults its pages in steps of this size: large enough to amortize the system
/// call, and a multiple of the page size on every platform.
const PAGING_STEP_BYTES: usize = 64 << 10;

/// `bytes` rounded up to whole blocks.
pub const fn round_up_to_block(bytes: usize) -> usize {
    bytes.next_multiple_of(BLOCK_BYTES)
}

/// A fixed-size, aligned, append-only buffer. Clones share the same memory.
#[derive(Clone)]
pub struct Chunk(Rc<Buffer>);

struct Buffer {
    base: NonNull<u8>,
    capacity: usize,
    /// Number of published bytes.
    len: Cell<usize>,
    /// Bytes below this offset need no pre-faulting. This only affects performance: a missing page
    /// is faulted in on first access.
    paged: Cell<usize>,
    /// Set while `push_with` runs the caller's closure, to detect re-entrant appends.
    appending: Cell<bool>,
    owner: Owner,
}

/// The owner of a buffer's memory.
enum Owner {
    /// Memory that returns to the pool. The `Option` is only taken in `drop`.
    Pool(Option<Memory>, Rc<Pool>),
    /// Memory shared with other holders of these `Bytes`.
    Shared(Bytes),
}

/// Error returned when an append exceeds the chunk's remaining capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkFull;

impl fmt::Display for ChunkFull {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the chunk is full")
    }
}
impl std::error::Error for ChunkFull {}

impl Chunk {
    /// Takes memory of at least `capacity` bytes from the pool.
    pub(crate) fn new(pool: &Rc<Pool>, capacity: usize) -> Self {
        let chunk = Self::lazy(pool, capacity);
        chunk.prefault_up_to(chunk.capacity());
        chunk
    }

    /// Like `new`, but newly allocated memory is pre-faulted gradually as it is filled.
    pub(crate) fn lazy(pool: &Rc<Pool>, capacity: usize) -> Self {
        let (memory, needs_prefault) = pool.take(capacity);
        Self(Rc::new(Buffer {
            paged: Cell::new(if needs_prefault { 0 } else { memory.capacity() }),
            base: memory.base(),
            capacity: memory.capacity(),
            len: Cell::new(0),
            appending: Cell::new(false),
            owner: Owner::Pool(Some(memory), pool.clone()),
        }))
    }

    /// Wraps `bytes` in a full chunk without copying. Returns `None` unless `bytes` is non-empty,
    /// block-aligned and a whole number of blocks long.
    pub fn shared(bytes: Bytes) -> Option<Self> {
        let whole = bytes.len().is_multiple_of(BLOCK_BYTES) && !bytes.is_empty();
        if !whole || !bytes.as_ptr().addr().is_multiple_of(BLOCK_BYTES) {
            return None;
        }
        Some(Self(Rc::new(Buffer {
            // Never written to (invariant 5).
            base: NonNull::new(bytes.as_ptr().cast_mut())?,
            capacity: bytes.len(),
            len: Cell::new(bytes.len()),
            paged: Cell::new(bytes.len()),
            appending: Cell::new(false),
            owner: Owner::Shared(bytes),
        })))
    }

    /// Appends `bytes` and returns their offset in the chunk.
    ///
    /// # Errors
    /// Fails, appending nothing, if `bytes` exceeds the remaining capacity.
    #[inline]
    pub fn push(&self, bytes: &[u8]) -> Result<usize, ChunkFull> {
        let start = self.claim(bytes.len())?;
        // SAFETY: `claim` checked that [start, start + len) is inside the allocation. `bytes`
        // cannot overlap that range: borrows of this chunk cover only bytes below `len` (invariant
        // 1), and `start == len`.
        unsafe {
            let to = self.0.base.as_ptr().add(start);
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), to, bytes.len());
        }
        self.publish(start + bytes.len());
        Ok(start)
    }

    /// Appends `count` bytes that `fill` writes in place, and returns their offset in the chunk.
    /// The slice passed to `fill` holds stale bytes or zeros. If `fill` panics, nothing is
    /// appended.
    ///
    /// # Errors
    /// Fails if `count` exceeds the remaining capacity.
    pub fn push_with(
        &self,
        count: usize,
        fill: impl FnOnce(&mut [u8]),
    ) -> Result<usize, ChunkFull> {
        let start = self.claim(count)?;
        assert!(!self.0.appending.replace(true), "re-entrant append to a chunk");
        // SAFETY: the range is inside the allocation (`claim`), initialized (invariant 3) and not
        // aliased: slices end at `len == start`, and `appending` prevents `fill` from appending to
        // this chunk through a clone.
        let target =
            unsafe { std::slice::from_raw_parts_mut(self.0.base.as_ptr().add(start), count) };
        let guard = Appending(&self.0.appending);
        fill(target);
        drop(guard);
        self.publish(start + count);
        Ok(start)
    }

    /// Appends zeros up to the next block boundary and returns the number of bytes added.
    pub fn pad_to_block(&self) -> usize {
        let count = round_up_to_block(self.len()) - self.len();
        let padded = self.push_with(count, |bytes| bytes.fill(0));
        padded.expect("a chunk's capacity is a multiple of the block, so padding always fits");
        count
    }

    /// Returns the published bytes for modification. Returns `None` if a clone, a slice or a write
    /// in flight refers to the chunk, or if it wraps shared memory.
    pub fn unique(&mut self) -> Option<&mut [u8]> {
        let buffer = Rc::get_mut(&mut self.0).filter(|it| matches!(it.owner, Owner::Pool(..)))?;
        // SAFETY: published bytes are initialized and inside the allocation (invariant 3), and
        // `&mut self` on the sole reference excludes all other access.
        Some(unsafe { std::slice::from_raw_parts_mut(buffer.base.as_ptr(), buffer.len.get()) })
    }

    /// Empties the chunk for reuse if this is the only reference to it. Returns whether it was
    /// emptied.
    pub fn clear(&mut self) -> bool {
        let unique = self.unique().is_some();
        if unique {
            self.0.len.set(0);
        }
        unique
    }

    /// Returns a reference-counted slice of the published bytes.
    ///
    /// # Panics
    /// If the range extends past [`Chunk::len`]. Callers must not pass unvalidated input.
    pub fn slice(&self, range: Range<usize>) -> ChunkSlice {
        assert!(
            range.start <= range.end && range.end <= self.len(),
            "range exceeds the published bytes"
        );
        ChunkSlice { chunk: self.clone(), start: range.start, end: range.end }
    }

    /// The published bytes.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        // SAFETY: published bytes are initialized, inside the allocation, and immutable during this
        // borrow (invariant 1): `unique` and `clear` require `&mut` on the sole reference.
        unsafe { std::slice::from_raw_parts(self.0.base.as_ptr(), self.len()) }
    }

    /// Bytes published so far.
    #[inline]
    pub fn len(&self) -> usize {
        self.0.len.get()
    }
    /// Whether nothing was appended yet.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// Capacity in bytes: at least the requested size, and a multiple of [`BLOCK_BYTES`].
    #[inline]
    pub fn capacity(&self) -> usize {
        self.0.capacity
    }
    /// Bytes that can still be appended.
    #[inline]
    pub fn remaining(&self) -> usize {
        self.0.capacity - self.len()
    }
    /// Whether clones, slices or writes in flight share this memory.
    pub fn is_shared(&self) -> bool {
        Rc::strong_count(&self.0) > 1
    }
    /// Base pointer for kernel I/O. The kernel may read published bytes, or write above them while
    /// the chunk is not shared.
    pub(crate) fn base(&self) -> *mut u8 {
        self.0.base.as_ptr()
    }

    /// Publishes bytes up to `len` after a file read.
    ///
    /// # Safety
    /// The kernel must have written all newly published bytes and must no longer access the memory.
    pub(crate) unsafe fn publish_read(&self, len: usize) {
        debug_assert!(self.len() <= len && len <= self.capacity());
        self.publish(len);
    }

    /// Checks that `count` more bytes fit, pre-faults them, and returns their offset.
    #[inline]
    fn claim(&self, count: usize) -> Result<usize, ChunkFull> {
        assert!(!self.0.appending.get(), "re-entrant append to a chunk");
        if count > self.remaining() {
            return Err(ChunkFull);
        }
        self.prefault_up_to(self.len() + count);
        Ok(self.len())
    }

    /// Pre-faults the memory below `end`, which must be within the capacity.
    #[inline]
    fn prefault_up_to(&self, end: usize) {
        let paged = self.0.paged.get();
        if end > paged {
            let end = end.next_multiple_of(PAGING_STEP_BYTES).min(self.capacity());
            let from = self.0.base.map_addr(|base| base.saturating_add(paged));
            real::memory::populate(from, end - paged);
            self.0.paged.set(end);
        }
    }

    #[inline]
    fn publish(&self, len: usize) {
        self.0.len.set(len);
    }
}

struct Appending<'a>(&'a Cell<bool>);

impl Drop for Appending<'_> {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

impl fmt::Debug for Chunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Chunk({} of {} bytes)", self.len(), self.capacity())
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Owner::Pool(memory, pool) = &mut self.owner
            && let Some(memory) = memory.take()
        {
            pool.put(memory);
        }
    }
}

/// A range of a chunk's published bytes. Cheap to clone; keeps the whole chunk alive.
#[derive(Clone)]
pub struct ChunkSlice {
    chunk: Chunk,
    start: usize,
    end: usize,
}

impl ChunkSlice {
    /// Returns a sub-slice. `range` is relative to the start of this slice.
    ///
    /// # Panics
    /// If the range extends past the end. Callers must not pass unvalidated input.
    pub fn slice(&self, range: Range<usize>) -> Self {
        assert!(range.start <= range.end && range.end <= self.len(), "range exceeds the slice");
        let (start, end) = (self.start + range.start, self.start + range.end);
        Self { chunk: self.chunk.clone(), start, end }
    }
    /// The underlying chunk.
    pub fn chunk(&self) -> &Chunk {
        &self.chunk
    }
    /// The byte range that this slice covers in the chunk.
    pub fn range(&self) -> Range<usize> {
        self.start..self.end
    }
    /// Converts to `Bytes`, which can be sent to another shard. Copies unless the chunk wraps
    /// shared memory.
    pub fn to_bytes(&self) -> Bytes {
        match &self.chunk.0.owner {
            Owner::Shared(bytes) => bytes.slice(self.range()),
            Owner::Pool(..) => Bytes::copy_from_slice(self),
        }
    }
}

impl Deref for ChunkSlice {
    type Target = [u8];
    #[inline]
    fn deref(&self) -> &[u8] {
        &self.chunk.as_bytes()[self.start..self.end]
    }
}

impl AsRef<[u8]> for ChunkSlice {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for ChunkSlice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ChunkSlice({}..{})", self.start, self.end)
    }
}
