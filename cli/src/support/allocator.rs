//! The global allocator: mimalloc.
//!
//! The `mimalloc` crate passes every request to the functions for over-aligned memory, which take
//! about three times as many instructions and round many sizes up.
#![expect(unsafe_code, reason = "an allocator is an unsafe trait over C functions")]

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys as mi;

/// mimalloc, with its plain functions wherever they guarantee the alignment.
pub(crate) struct Allocator;

/// Whether `mi_malloc` aligns `bytes` to `align`. Like C's `malloc`, it aligns a block for any
/// fundamental type of which the block could be an array.
#[inline(always)]
const fn is_natural(bytes: usize, align: usize) -> bool {
    align <= size_of::<usize>() || align == 16 && bytes.is_multiple_of(16)
}

// SAFETY: mimalloc is thread-safe and returns null or a block of the requested size, aligned as
// `is_natural` states or as requested. It frees and resizes blocks from both kinds of function.
unsafe impl GlobalAlloc for Allocator {
    #[inline(always)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: both functions accept any size, and an alignment is a power of two.
        unsafe {
            match is_natural(layout.size(), layout.align()) {
                true => mi::mi_malloc(layout.size()).cast(),
                false => mi::mi_malloc_aligned(layout.size(), layout.align()).cast(),
            }
        }
    }

    #[inline(always)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        unsafe { mi::mi_zalloc_aligned(layout.size(), layout.align()).cast() }
    }

    #[inline(always)]
    unsafe fn dealloc(&self, block: *mut u8, _layout: Layout) {
        // SAFETY: the caller passes a block from this allocator and no longer uses it.
        unsafe { mi::mi_free(block.cast()) }
    }

    #[inline(always)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller passes a block from this allocator. A block that stays in place keeps
        // its alignment.
        unsafe {
            match is_natural(bytes, layout.align()) {
                true => mi::mi_realloc(block.cast(), bytes).cast(),
                false => mi::mi_realloc_aligned(block.cast(), bytes, layout.align()).cast(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_size_gets_its_alignment() {
        for align in [1, 8, 16, 32, 4096] {
            let layouts = (1..3000).map(|bytes| Layout::from_size_align(bytes, align).unwrap());
            // SAFETY: no size is zero, and each block is resized and freed once, with its layout.
            unsafe {
                let blocks: Vec<_> = layouts.map(|it| (Allocator.alloc(it), it)).collect();
                for (block, layout) in blocks {
                    assert!(block.addr().is_multiple_of(align), "{layout:?}");
                    let larger = Layout::from_size_align(3 * layout.size(), align).unwrap();
                    let block = Allocator.realloc(block, layout, larger.size());
                    assert!(block.addr().is_multiple_of(align), "{larger:?}");
                    Allocator.dealloc(block, larger);
                }
            }
        }
    }
}
