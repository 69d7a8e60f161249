//! Miri replacement for the virtual memory helpers, backed by the global allocator.
#![expect(unsafe_code, reason = "the allocator")]

use std::alloc::{Layout, alloc_zeroed, dealloc};
use std::mem::MaybeUninit;
use std::ptr::NonNull;

use crate::BLOCK_BYTES;

fn layout(bytes: usize) -> Layout {
    Layout::from_size_align(bytes, BLOCK_BYTES).expect("tests only allocate small sizes")
}

pub(crate) fn reserve(bytes: usize) -> Option<NonNull<u8>> {
    if bytes == 0 {
        return None;
    }
    // SAFETY: the size is not zero.
    NonNull::new(unsafe { alloc_zeroed(layout(bytes)) })
}

/// # Safety
/// No references into the range may remain.
pub(crate) unsafe fn unreserve(base: NonNull<u8>, bytes: usize) {
    // SAFETY: `base` came from `reserve` with the same size, and the caller guarantees that no
    // references remain.
    unsafe { dealloc(base.as_ptr(), layout(bytes)) };
}

pub(crate) fn populate(_base: NonNull<u8>, _bytes: usize) {}

pub(crate) fn forget(bytes: &mut [MaybeUninit<u8>]) {
    // SAFETY: writes exactly `bytes.len()` bytes of an exclusively borrowed slice. (A loop would
    // take minutes under Miri.)
    unsafe { bytes.as_mut_ptr().write_bytes(0, bytes.len()) };
}
