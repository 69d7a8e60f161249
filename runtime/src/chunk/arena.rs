//! An arena that serves large allocations of any size from one region. Freed memory keeps its pages
//! and can be reused for any size, because faulting in new pages costs more than filling them.
//!
//! ```text
//! 0                                             twice the memory budget
//! ├ used ┼ free ┼ used ┼ unbacked ┼ free ┼ ... unbacked ┤    in units of 64 KiB
//! ```
//! The address range is larger than the budget so that allocations succeed even when free memory is
//! fragmented.
//!
//! Soundness rests on two invariants:
//! 1. Each unit belongs to exactly one [`Piece`], to `free` or to `unbacked`, and moves between
//!    them only under the lock. Only the owning piece refers to its memory.
//! 2. All memory is initialized: the kernel and `alloc_zeroed` return zeros, and a dropped piece
//!    leaves its contents behind.

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::collections::{BTreeMap, BTreeSet};
use std::ptr::NonNull;
use std::slice;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::BLOCK_BYTES;
use crate::real::memory;

/// Allocation granularity. Large enough that free fragments remain useful.
pub(super) const UNIT_BYTES: usize = 64 << 10;
/// 1/`RESERVE_SHARE` of the budget may stay free and backed by pages, however much memory is in
/// use.
const RESERVE_SHARE: usize = 16;

/// One shard's memory for allocations of at least one unit. Pieces may be returned from any thread.
pub(super) struct Arena {
    /// `None` if the address range could not be reserved.
    region: Option<Region>,
    state: Mutex<State>,
    /// Bytes backed by pages (in use or free), and how many of them are free. Updated under the
    /// lock.
    all_bytes: AtomicUsize,
    free_bytes: AtomicUsize,
    bytes_max: usize,
}

#[derive(Default)]
struct State {
    /// Unused units that are backed by pages.
    free: Extents,
    /// Unused units that are not backed by pages.
    unbacked: Extents,
}

impl Arena {
    /// Creates an arena that keeps freed pages while its total is at most `bytes_max`. A reserve is
    /// always kept.
    pub(super) fn new(bytes_max: usize) -> Arc<Self> {
        let units = bytes_max.saturating_mul(2) / UNIT_BYTES;
        let region = Region::new(units);
        let mut state = State::default();
        if region.is_some() {
            state.unbacked.put(0, units);
        }
        Arc::new(Self {
            region,
            state: Mutex::new(state),
            all_bytes: AtomicUsize::new(0),
            free_bytes: AtomicUsize::new(0),
            bytes_max,
        })
    }

    pub(super) fn all_bytes(&self) -> usize {
        self.all_bytes.load(Ordering::Relaxed)
    }
    pub(super) fn free_bytes(&self) -> usize {
        self.free_bytes.load(Ordering::Relaxed)
    }

    /// Allocates at least `bytes`. The flag is true if the piece reuses existing pages.
    pub(super) fn take(self: &Arc<Self>, bytes: usize) -> (Piece, bool) {
        let bytes = bytes.max(1).next_multiple_of(UNIT_BYTES);
        let mut state = self.state();
        let units = bytes / UNIT_BYTES;
        let recycled = state.free.take(units);
        let first = recycled.or_else(|| state.unbacked.take(units));
        let base = self.region.as_ref().zip(first).map(|(region, first)| region.unit(first));
        match recycled {
            Some(_) => self.free_bytes.fetch_sub(bytes, Ordering::Relaxed),
            None => self.all_bytes.fetch_add(bytes, Ordering::Relaxed),
        };
        drop(state);
        let base = base.unwrap_or_else(|| allocate(bytes));
        (Piece { base, bytes, first, arena: self.clone() }, recycled.is_some())
    }

    /// Like [`Self::release_pages`], but keeps a reserve. Otherwise, while usage exceeds the
    /// budget, every freed piece would lose its pages and the next would fault in new ones,
    /// doubling the cost per byte.
    pub(super) fn trim(&self, bytes: usize) -> usize {
        let spare = self.free_bytes().saturating_sub(self.bytes_max / RESERVE_SHARE);
        match bytes.min(spare) {
            0 => 0,
            bytes => self.release_pages(bytes),
        }
    }

    /// Returns free pages to the OS until at least `bytes` are released, and returns the amount.
    /// The shortest extents go first, since they are the least likely to be reused.
    pub(super) fn release_pages(&self, bytes: usize) -> usize {
        let mut released = 0;
        let mut state = self.state();
        while released < bytes
            && let Some((first, units)) = state.free.shortest()
        {
            let released_units = units.min((bytes - released).div_ceil(UNIT_BYTES));
            state.free.take_at(first, units, released_units);
            self.unback(&mut state, first, released_units);
            released += released_units * UNIT_BYTES;
        }
        self.free_bytes.fetch_sub(released, Ordering::Relaxed);
        self.all_bytes.fetch_sub(released, Ordering::Relaxed);
        released
    }

    /// Discards the pages of unused units and marks them as unbacked.
    fn unback(&self, state: &mut State, first: usize, units: usize) {
        if let Some(region) = &self.region {
            // SAFETY: the caller removed these units from `free` and holds the lock, so they cannot
            // be allocated until they are in `unbacked` (invariant 1).
            unsafe { region.discard_pages(first, units) };
        }
        state.unbacked.put(first, units);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Falls back to the global allocator when the region is exhausted.
fn allocate(bytes: usize) -> NonNull<u8> {
    let layout = layout(bytes);
    // SAFETY: `alloc_zeroed` requires a non-zero size, and `Arena::take` rounds up to at least one
    // unit.
    let base = unsafe { alloc_zeroed(layout) };
    NonNull::new(base).unwrap_or_else(|| handle_alloc_error(layout))
}

fn layout(bytes: usize) -> Layout {
    Layout::from_size_align(bytes, BLOCK_BYTES)
        .expect("sizes are bounded far below the address space")
}

/// An allocation of whole, initialized units. Returned to its arena on drop.
pub(super) struct Piece {
    base: NonNull<u8>,
    bytes: usize,
    /// Index of the first unit, or `None` if the memory came from the global allocator.
    first: Option<usize>,
    arena: Arc<Arena>,
}

// SAFETY: a piece owns its memory exclusively (invariant 1), the memory is not tied to a thread,
// and the arena is `Send` and `Sync`.
unsafe impl Send for Piece {}

impl Piece {
    pub(super) fn base(&self) -> NonNull<u8> {
        self.base
    }
    pub(super) fn len(&self) -> usize {
        self.bytes
    }
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: `base` points to `bytes` initialized bytes (invariant 2). They cannot change
        // during this borrow: writing requires `&mut self` or a chunk, and a chunk never exposes
        // the piece it writes to.
        unsafe { slice::from_raw_parts(self.base.as_ptr(), self.bytes) }
    }
}

impl AsMut<[u8]> for Piece {
    fn as_mut(&mut self) -> &mut [u8] {
        // SAFETY: `base` points to `bytes` initialized bytes (invariant 2) that this piece owns
        // exclusively (invariant 1), and `&mut self` excludes all other borrows.
        unsafe { slice::from_raw_parts_mut(self.base.as_ptr(), self.bytes) }
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        let arena = &self.arena;
        if let Some(first) = self.first {
            let mut state = arena.state();
            state.free.put(first, self.bytes / UNIT_BYTES);
            arena.free_bytes.fetch_add(self.bytes, Ordering::Relaxed);
            drop(state);
        } else {
            // SAFETY: `first` is `None`, so the memory came from `allocate` with the same size and
            // layout. `Piece` is not `Clone`, so it is freed only once.
            unsafe { dealloc(self.base.as_ptr(), layout(self.bytes)) };
            arena.all_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        }
        arena.trim(arena.all_bytes().saturating_sub(arena.bytes_max));
    }
}

/// A reserved address range. Memory that was never written reads as zeros.
struct Region {
    base: NonNull<u8>,
    bytes: usize,
}

// SAFETY: a mapping belongs to the process, so any thread may use or unmap it.
unsafe impl Send for Region {}
// SAFETY: safe methods on `&Region` only compute addresses. `discard_pages` is unsafe, and its
// callers hold the arena's lock.
unsafe impl Sync for Region {}

impl Region {
    /// Returns `None` if the address range cannot be reserved.
    fn new(units: usize) -> Option<Self> {
        let bytes = units * UNIT_BYTES;
        memory::reserve(bytes).map(|base| Self { base, bytes })
    }
    fn unit(&self, at: usize) -> NonNull<u8> {
        debug_assert!(at * UNIT_BYTES < self.bytes);
        // SAFETY: extents contain only units of this region, so the offset is in bounds.
        unsafe { self.base.add(at * UNIT_BYTES) }
    }
    /// Returns the pages of these units to the OS.
    ///
    /// # Safety
    /// The units must not be in use.
    unsafe fn discard_pages(&self, first: usize, units: usize) {
        let base = self.unit(first).as_ptr().cast();
        // SAFETY: the units are inside the region, and the caller has exclusive access to them.
        memory::forget(unsafe { slice::from_raw_parts_mut(base, units * UNIT_BYTES) });
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        // SAFETY: every piece keeps the arena and its region alive, so no references to the region
        // remain.
        unsafe { memory::unreserve(self.base, self.bytes) };
    }
}

/// Runs of units, indexed by position and by length. Adjacent runs are merged.
#[derive(Default)]
struct Extents {
    by_first: BTreeMap<usize, usize>,
    by_units: BTreeSet<(usize, usize)>,
}

impl Extents {
    /// Best fit: takes `units` from the start of the shortest extent that is large enough.
    fn take(&mut self, units: usize) -> Option<usize> {
        let &(all, first) = self.by_units.range((units, 0)..).next()?;
        self.take_at(first, all, units);
        Some(first)
    }

    /// Takes the first `units` of the extent at `first`, whose length is `all`.
    fn take_at(&mut self, first: usize, all: usize, units: usize) {
        self.remove(first, all);
        if all > units {
            self.insert(first + units, all - units);
        }
    }

    fn shortest(&self) -> Option<(usize, usize)> {
        self.by_units.first().map(|&(units, first)| (first, units))
    }

    fn put(&mut self, mut first: usize, mut units: usize) {
        let before =
            self.by_first.range(..first).next_back().map(|(&first, &units)| (first, units));
        if let Some((before, count)) = before.filter(|it| it.0 + it.1 == first) {
            self.remove(before, count);
            (first, units) = (before, count + units);
        }
        if let Some(&count) = self.by_first.get(&(first + units)) {
            self.remove(first + units, count);
            units += count;
        }
        self.insert(first, units);
    }

    fn insert(&mut self, first: usize, units: usize) {
        self.by_first.insert(first, units);
        self.by_units.insert((units, first));
    }

    fn remove(&mut self, first: usize, units: usize) {
        self.by_first.remove(&first);
        self.by_units.remove(&(units, first));
    }
}
