//! A per-shard memory pool. New memory costs a page fault per 4 KiB (1.6 us); recycled memory costs
//! none.

use std::alloc::Layout;
use std::cell::{Cell, RefCell};
use std::mem::MaybeUninit;
use std::ptr::NonNull;
use std::rc::Rc;
use std::slice;
use std::sync::Arc;

use super::BLOCK_BYTES;
use super::arena::{Arena, Piece, UNIT_BYTES};
use super::frame::Frame;
use crate::real;

/// Number of small size classes: 4, 8, 16 and 32 KiB.
const CLASS_COUNT: usize = (UNIT_BYTES / BLOCK_BYTES).ilog2() as usize;

/// One shard's memory pool. Small buffers are kept in one LIFO list per size class, so that
/// cache-warm memory is reused first. Large buffers come from an arena.
pub(crate) struct Pool {
    paging: Paging,
    small: RefCell<[Vec<Small>; CLASS_COUNT]>,
    large: Arc<Arena>,
    /// Budget for all memory of the pool, in use or free.
    all_bytes_max: usize,
    small_free_bytes: Cell<usize>,
    small_used_bytes: Cell<usize>,
    fresh_count: Cell<u64>,
    recycled_count: Cell<u64>,
}

/// When the pages of newly allocated memory are faulted in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Paging {
    /// In bulk, before the first write. Costs a quarter as much as one fault per page.
    Ahead,
    /// On first access.
    OnTouch,
}

/// Usage and counters of a shard's memory pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PoolStats {
    /// Bytes that are in use.
    pub used_bytes: usize,
    /// Bytes kept for reuse.
    pub free_bytes: usize,
    /// Number of allocations that needed new pages.
    pub fresh_count: u64,
    /// Number of allocations served from recycled memory.
    pub recycled_count: u64,
}

/// Block-aligned, fully initialized memory.
pub(super) enum Memory {
    Small(Small),
    Large(Piece),
}

impl Memory {
    pub(super) fn base(&self) -> NonNull<u8> {
        match self {
            Self::Small(small) => small.base,
            Self::Large(piece) => piece.base(),
        }
    }
    pub(super) fn capacity(&self) -> usize {
        match self {
            Self::Small(small) => small.layout.size(),
            Self::Large(piece) => piece.len(),
        }
    }
}

impl Pool {
    /// Creates a pool that keeps freed memory while used plus free memory is at most
    /// `all_bytes_max`.
    pub(crate) fn new(paging: Paging, all_bytes_max: usize) -> Rc<Self> {
        Rc::new(Self {
            paging,
            small: RefCell::default(),
            large: Arena::new(all_bytes_max),
            all_bytes_max,
            small_free_bytes: Cell::new(0),
            small_used_bytes: Cell::new(0),
            fresh_count: Cell::new(0),
            recycled_count: Cell::new(0),
        })
    }

    pub(crate) fn stats(&self) -> PoolStats {
        let large_free = self.large.free_bytes();
        PoolStats {
            used_bytes: self.small_used_bytes.get()
                + self.large.all_bytes().saturating_sub(large_free),
            free_bytes: self.small_free_bytes.get() + large_free,
            fresh_count: self.fresh_count.get(),
            recycled_count: self.recycled_count.get(),
        }
    }

    /// Allocates at least `bytes`. The flag is true if the caller should pre-fault the pages.
    pub(super) fn take(&self, bytes: usize) -> (Memory, bool) {
        let Some(class) = class_of(bytes) else {
            let (piece, needs_prefault) = self.take_large(bytes);
            return (Memory::Large(piece), needs_prefault);
        };
        let bytes = BLOCK_BYTES << class;
        self.small_used_bytes.set(self.small_used_bytes.get() + bytes);
        let recycled = self.small.borrow_mut()[class].pop();
        if recycled.is_some() {
            self.small_free_bytes.set(self.small_free_bytes.get() - bytes);
        }
        self.record_allocation(recycled.is_some());
        (Memory::Small(recycled.unwrap_or_else(|| Small::new(bytes))), false)
    }

    /// Memory for a frame: see [`crate::World::frame`].
    pub(crate) fn frame(&self, bytes: usize, aligned: usize) -> Frame {
        let (piece, needs_prefault) = self.take_large(Frame::memory_bytes(bytes));
        if needs_prefault {
            real::memory::populate(piece.base(), piece.len());
        }
        Frame::new(piece, bytes, aligned)
    }

    fn take_large(&self, bytes: usize) -> (Piece, bool) {
        let (piece, recycled) = self.large.take(bytes);
        self.record_allocation(recycled);
        (piece, !recycled && self.paging == Paging::Ahead)
    }

    /// Counts an allocation. If new memory exceeds the budget, releases free memory to compensate.
    fn record_allocation(&self, recycled: bool) {
        let count = if recycled { &self.recycled_count } else { &self.fresh_count };
        count.set(count.get() + 1);
        let excess = self.all_bytes().saturating_sub(self.all_bytes_max);
        if !recycled && excess > 0 {
            let released = self.large.trim(excess);
            self.release_small(excess.saturating_sub(released));
        }
    }

    fn all_bytes(&self) -> usize {
        self.small_used_bytes.get() + self.small_free_bytes.get() + self.large.all_bytes()
    }

    /// Returns free small buffers to the allocator, largest first, until at least `bytes` are
    /// released.
    fn release_small(&self, bytes: usize) {
        let mut released = 0;
        for class in self.small.borrow_mut().iter_mut().rev() {
            while released < bytes
                && let Some(small) = class.pop()
            {
                released += small.layout.size();
            }
        }
        self.small_free_bytes.set(self.small_free_bytes.get() - released);
    }

    /// Returns all free memory to the OS.
    pub(crate) fn release(&self) {
        for mut small in self.small.take().into_iter().flatten() {
            // Discard the pages explicitly; the allocator would keep them resident.
            real::memory::forget(small.bytes());
        }
        self.small_free_bytes.set(0);
        self.large.release_pages(usize::MAX);
    }

    /// Keeps the memory for reuse, or frees it if the pool is over its budget.
    pub(super) fn put(&self, memory: Memory) {
        // A large piece returns to the arena when it is dropped.
        let Memory::Small(small) = memory else { return };
        let bytes = small.layout.size();
        self.small_used_bytes.set(self.small_used_bytes.get() - bytes);
        if let Some(class) = class_of(bytes)
            && self.all_bytes() + bytes <= self.all_bytes_max
        {
            self.small_free_bytes.set(self.small_free_bytes.get() + bytes);
            self.small.borrow_mut()[class].push(small);
        }
    }
}

/// The smallest size class that holds `bytes`, or `None` for a large allocation.
fn class_of(bytes: usize) -> Option<usize> {
    let class = bytes.div_ceil(BLOCK_BYTES).next_power_of_two().ilog2() as usize;
    (class < CLASS_COUNT).then_some(class)
}

/// Small memory from the allocator.
pub(super) struct Small {
    base: NonNull<u8>,
    layout: Layout,
}

impl Small {
    fn new(bytes: usize) -> Self {
        let layout = Layout::from_size_align(bytes, BLOCK_BYTES)
            .expect("small sizes are far below the address space");
        // SAFETY: the size is at least one block, never zero.
        let base = unsafe { std::alloc::alloc_zeroed(layout) };
        let Some(base) = NonNull::new(base) else { std::alloc::handle_alloc_error(layout) };
        Self { base, layout }
    }
    fn bytes(&mut self) -> &mut [MaybeUninit<u8>] {
        // SAFETY: `base` was allocated with this size, and `&mut self` gives exclusive access: a
        // chunk keeps its `Small` until the last reference is dropped.
        unsafe { slice::from_raw_parts_mut(self.base.as_ptr().cast(), self.layout.size()) }
    }
}

impl Drop for Small {
    fn drop(&mut self) {
        // SAFETY: `base` came from the allocator with this layout and is freed once.
        unsafe { std::alloc::dealloc(self.base.as_ptr(), self.layout) };
    }
}
