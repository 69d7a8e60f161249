//! Virtual memory helpers: reserving address space, and pre-faulting and discarding pages.
#![expect(unsafe_code, reason = "madvise")]

use std::mem::MaybeUninit;
use std::ptr::NonNull;

use crate::BLOCK_BYTES;

/// `MADV_POPULATE_WRITE`, which older libc headers do not define.
const POPULATE_WRITE: libc::c_int = 23;

/// Reserves `bytes` of address space. Its pages are zeroed and allocated on first access. Returns
/// `None` if the mapping fails.
pub(crate) fn reserve(bytes: usize) -> Option<NonNull<u8>> {
    let (protection, flags) = (
        libc::PROT_READ | libc::PROT_WRITE,
        libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE,
    );
    // SAFETY: the kernel chooses an unused address range, so no existing mapping is affected.
    let base = unsafe { libc::mmap(std::ptr::null_mut(), bytes, protection, flags, -1, 0) };
    NonNull::new(base.cast()).filter(|_| base != libc::MAP_FAILED)
}

/// Unmaps a range returned by [`reserve`].
///
/// # Safety
/// No references into the range may remain.
pub(crate) unsafe fn unreserve(base: NonNull<u8>, bytes: usize) {
    // SAFETY: the caller guarantees that no references into the range remain.
    let unmapped = unsafe { libc::munmap(base.as_ptr().cast(), bytes) };
    debug_assert_eq!(unmapped, 0, "these addresses were reserved");
}

/// Pre-faults the pages of a range with one system call.
pub(crate) fn populate(base: NonNull<u8>, bytes: usize) {
    // SAFETY: `MADV_POPULATE_WRITE` only allocates missing pages and does not change memory
    // contents.
    let populated = unsafe { libc::madvise(base.as_ptr().cast(), bytes, POPULATE_WRITE) };
    // Kernels before 5.14 do not support this; pages are then faulted in on first access.
    let _best_effort = populated;
}

/// Returns the whole pages within `bytes` to the OS. They read as zeros afterwards.
pub(crate) fn forget(bytes: &mut [MaybeUninit<u8>]) {
    let skip = bytes.as_ptr().align_offset(BLOCK_BYTES).min(bytes.len());
    let whole = (bytes.len() - skip) / BLOCK_BYTES * BLOCK_BYTES;
    let base = bytes[skip..].as_mut_ptr();
    // SAFETY: only whole pages within `bytes` are discarded. The caller has exclusive access to
    // them, `MaybeUninit` allows any contents, and the range stays mapped.
    let forgotten = unsafe { libc::madvise(base.cast(), whole, libc::MADV_DONTNEED) };
    // The call fails for locked memory, which then keeps its pages.
    let _otherwise_kept = forgotten;
}
