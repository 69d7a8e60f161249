//! Large memory in pieces of any size from one region: what one size leaves free another takes, with the
//! pages that it has. Fresh pages cost more than to fill them.
//!
//! ```text
//! 0                                              twice what may have pages
//! ├ used ┼ free ┼ used ┼ bare ┼ free ┼ ..... bare ┤    in units of 64 KiB
//! ```
//! The address space is larger than the memory, so that a piece finds room when what is free lies in shreds.
//!
//! Soundness rests on two facts:
//! 1. A unit is in one [`Piece`], or `free`, or `bare`, and moves from one to the other under the lock: nobody
//!    but a piece refers to its memory.
//! 2. All of it is initialized: the kernel and `alloc_zeroed` begin with zeros, and a piece leaves behind what
//!    was written to it.

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::collections::{BTreeMap, BTreeSet};
use std::ptr::NonNull;
use std::slice;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::BLOCK_BYTES;
use crate::real::memory;

/// Pieces are multiples of this, so that shreds stay useful.
pub(super) const UNIT_BYTES: usize = 64 << 10;
/// One part in so many of the planned memory may be free, however much is in use.
const RESERVE_SHARE: usize = 16;

/// One shard's memory for everything from a unit on. Pieces come back from whatever thread had them last.
pub(super) struct Arena {
    /// `None`: the system did not give as much.
    region: Option<Region>,
    state: Mutex<State>,
    /// Bytes with pages, in use or free, and the free ones among them. They change under the lock.
    all_bytes: AtomicUsize,
    free_bytes: AtomicUsize,
    bytes_max: usize,
}

#[derive(Default)]
struct State {
    /// With pages.
    free: Extents,
    /// Without.
    bare: Extents,
}

impl Arena {
    /// Keeps the pages of what comes back as long as there are no more than `bytes_max`, and of a reserve in any case.
    pub(super) fn new(bytes_max: usize) -> Arc<Self> {
        let units = bytes_max.saturating_mul(2) / UNIT_BYTES;
        let region = Region::new(units);
        let mut state = State::default();
        if region.is_some() {
            state.bare.put(0, units);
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

    /// A piece of at least `bytes`, and whether it has pages that were used before.
    pub(super) fn take(self: &Arc<Self>, bytes: usize) -> (Piece, bool) {
        let bytes = bytes.max(1).next_multiple_of(UNIT_BYTES);
        let mut state = self.state();
        let units = bytes / UNIT_BYTES;
        let known = state.free.take(units);
        let first = known.or_else(|| state.bare.take(units));
        let base = self.region.as_ref().zip(first).map(|(region, first)| region.unit(first));
        match known {
            Some(_) => self.free_bytes.fetch_sub(bytes, Ordering::Relaxed),
            None => self.all_bytes.fetch_add(bytes, Ordering::Relaxed),
        };
        drop(state);
        let base = base.unwrap_or_else(|| allocate(bytes));
        (Piece { base, bytes, first, arena: self.clone() }, known.is_some())
    }

    /// As [`Self::give_up`], but a reserve stays. While more is in use than was planned, every piece would lose its pages when it
    /// comes back, and the next one get new ones: that doubles what a byte costs.
    pub(super) fn trim(&self, bytes: usize) -> usize {
        let spare = self.free_bytes().saturating_sub(self.bytes_max / RESERVE_SHARE);
        match bytes.min(spare) {
            0 => 0,
            bytes => self.give_up(bytes),
        }
    }

    /// Returns the pages of free memory to the machine until at least `bytes` have gone, the shortest
    /// pieces first: they are the least likely to be of use.
    pub(super) fn give_up(&self, bytes: usize) -> usize {
        let mut gone = 0;
        let mut state = self.state();
        while gone < bytes
            && let Some((first, units)) = state.free.shortest()
        {
            let given = units.min((bytes - gone).div_ceil(UNIT_BYTES));
            state.free.take_at(first, units, given);
            self.strip(&mut state, first, given);
            gone += given * UNIT_BYTES;
        }
        self.free_bytes.fetch_sub(gone, Ordering::Relaxed);
        self.all_bytes.fetch_sub(gone, Ordering::Relaxed);
        gone
    }

    /// Takes the pages from units that nobody has.
    fn strip(&self, state: &mut State, first: usize, units: usize) {
        if let Some(region) = &self.region {
            // SAFETY: the caller took them out of `free`, and holds the lock: nobody
            // finds them (fact 1) before they are in `bare`.
            unsafe { region.forget(first, units) };
        }
        state.bare.put(first, units);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Memory from the allocator, when the region has no room.
fn allocate(bytes: usize) -> NonNull<u8> {
    let layout = layout(bytes);
    // SAFETY: `alloc_zeroed` wants a size above zero, and `Arena::take` rounds up to a unit at least.
    let base = unsafe { alloc_zeroed(layout) };
    NonNull::new(base).unwrap_or_else(|| handle_alloc_error(layout))
}

fn layout(bytes: usize) -> Layout {
    Layout::from_size_align(bytes, BLOCK_BYTES)
        .expect("sizes are bounded far below the address space")
}

/// Whole units of memory, every byte of them written before. They return to their arena when dropped.
pub(super) struct Piece {
    base: NonNull<u8>,
    bytes: usize,
    /// Its first unit; `None` if the allocator gave it.
    first: Option<usize>,
    arena: Arc<Arena>,
}

// SAFETY: nobody else refers to its memory (fact 1), which no thread owns, and the arena is `Send` and `Sync` itself.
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
        // SAFETY: `base` has `bytes` bytes, initialized (fact 2), which nobody changes while this borrow lives: that
        // takes `&mut self`, or a chunk, and a chunk never lends the piece that it writes to.
        unsafe { slice::from_raw_parts(self.base.as_ptr(), self.bytes) }
    }
}

impl AsMut<[u8]> for Piece {
    fn as_mut(&mut self) -> &mut [u8] {
        // SAFETY: `base` has `bytes` bytes, initialized (fact 2); they are the piece's alone (fact 1), and `&mut self`
        // excludes every other borrow of it.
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
            // SAFETY: without a first unit the memory is from `allocate`, for the same number of bytes and so the same
            // layout; a piece is no `Clone`, so it is freed once.
            unsafe { dealloc(self.base.as_ptr(), layout(self.bytes)) };
            arena.all_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        }
        arena.trim(arena.all_bytes().saturating_sub(arena.bytes_max));
    }
}

/// Address space, zeros wherever nobody has written.
struct Region {
    base: NonNull<u8>,
    bytes: usize,
}

// SAFETY: a mapping belongs to the process, not to a thread: any of them may use and unmap it.
unsafe impl Send for Region {}
// SAFETY: shared, it only computes addresses; `forget` is unsafe, and its callers hold the arena's lock.
unsafe impl Sync for Region {}

impl Region {
    /// `None`: the system does not give as much.
    fn new(units: usize) -> Option<Self> {
        let bytes = units * UNIT_BYTES;
        memory::reserve(bytes).map(|base| Self { base, bytes })
    }
    fn unit(&self, at: usize) -> NonNull<u8> {
        debug_assert!(at * UNIT_BYTES < self.bytes);
        // SAFETY: extents hold units of the region only.
        unsafe { self.base.add(at * UNIT_BYTES) }
    }
    /// Returns the pages of units.
    ///
    /// # Safety
    /// Nobody has them.
    unsafe fn forget(&self, first: usize, units: usize) {
        let base = self.unit(first).as_ptr().cast();
        // SAFETY: the units lie in the region, and the caller alone has them.
        memory::forget(unsafe { slice::from_raw_parts_mut(base, units * UNIT_BYTES) });
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        // SAFETY: every piece keeps the arena, and so this region, alive: nobody refers to it any more.
        unsafe { memory::unreserve(self.base, self.bytes) };
    }
}

/// Units, by place and by length. Neighbours are one extent.
#[derive(Default)]
struct Extents {
    by_first: BTreeMap<usize, usize>,
    by_units: BTreeSet<(usize, usize)>,
}

impl Extents {
    /// The first `units` of the shortest extent that has as many.
    fn take(&mut self, units: usize) -> Option<usize> {
        let &(all, first) = self.by_units.range((units, 0)..).next()?;
        self.take_at(first, all, units);
        Some(first)
    }

    /// The first `units` of an extent that has `all`.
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
