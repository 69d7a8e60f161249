//! Helpers shared by the fuzz targets: a counting allocator, bounded decompression, and the list of
//! decodable API versions.

use std::alloc::{GlobalAlloc, Layout, System};
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use protocol::Compression;
use protocol::batch::compress::decompress_into;
use protocol::kafka::Api;
use protocol::wire::Version;

/// Wraps the system allocator and counts the total bytes ever allocated.
struct CountingAllocator;

static ALLOCATED_BYTES: AtomicUsize = AtomicUsize::new(0);

// SAFETY: every call is forwarded unchanged to the system allocator; the counter does not affect
// it.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED_BYTES.fetch_add(layout.size(), Ordering::Relaxed);
        // SAFETY: the caller upholds the `GlobalAlloc` contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the `GlobalAlloc` contract.
        unsafe { System.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_bytes: usize) -> *mut u8 {
        ALLOCATED_BYTES.fetch_add(new_bytes.saturating_sub(layout.size()), Ordering::Relaxed);
        // SAFETY: the caller upholds the `GlobalAlloc` contract.
        unsafe { System.realloc(block, layout, new_bytes) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Runs `decode` on `input` and asserts that it allocates at most `8 * input.len() + base_bytes`
/// bytes.
pub fn bounded<'a, T>(input: &'a [u8], base_bytes: usize, decode: impl FnOnce(&'a [u8]) -> T) -> T {
    let before = ALLOCATED_BYTES.load(Ordering::Relaxed);
    let decoded = decode(input);
    let allocated = ALLOCATED_BYTES.load(Ordering::Relaxed) - before;
    let allowed = 8 * input.len() + base_bytes;
    assert!(allocated <= allowed, "{} bytes in, {allocated} allocated", input.len());
    decoded
}

/// Allowance for a codec's internal buffers, in bytes. zstd allocates in C, which is not counted
/// here; its memory is bounded by its window size and by the process memory limit that `ci/fuzz`
/// sets.
const CODEC_BYTES: usize = 1 << 20;

/// Decompresses `packed` and asserts that allocation stays within the input bound plus the output
/// limit and the codec's buffers. Returns `None` if decompression fails.
pub fn decompress_bounded(
    codec: Compression,
    packed: &[u8],
    limit_bytes: usize,
) -> Option<Vec<u8>> {
    let mut output = Vec::new();
    // The buffer doubles when it grows, so all allocations total at most twice the final size.
    let base = 2 * limit_bytes + CODEC_BYTES;
    let done = bounded(packed, base, |it| decompress_into(codec, it, limit_bytes, &mut output));
    assert!(output.len() <= limit_bytes);
    assert!(output.capacity() <= limit_bytes.max(packed.len()) * 2 + 64);
    done.is_ok().then_some(output)
}

/// Iterates over every supported version of every API, in a fixed order.
pub fn versions() -> impl Iterator<Item = (Api, Version)> {
    Api::ALL.iter().flat_map(|&api| {
        api.served().filter_map(move |number| api.version(number).map(|version| (api, version)))
    })
}

/// Interprets the first three input bytes as a big-endian API key and a version, so that seeds stay
/// valid when APIs are added.
pub fn choose(input: &[u8]) -> Option<(Api, Version, &[u8])> {
    let (&[high, low, number], body) = input.split_first_chunk()?;
    let api = Api::new(i16::from_be_bytes([high, low]))?;
    let number = i16::from(number).clamp(*api.served().start(), *api.served().end());
    Some((api, api.version(number)?, body))
}

/// Asserts that two messages are equal. Falls back to comparing `Debug` output, because a quota
/// value may be NaN.
pub fn assert_same<T: PartialEq + std::fmt::Debug>(one: &T, other: &T) {
    if one != other {
        assert_eq!(format!("{one:?}"), format!("{other:?}"));
    }
}

/// Notes that a message of this API was decoded. Once that is true for all APIs, prints the line
/// that `ci/fuzz` requires.
pub fn decoded(api: Api) {
    static DECODED: Mutex<BTreeSet<i16>> = Mutex::new(BTreeSet::new());
    let mut decoded = DECODED.lock().expect("a panic aborts");
    if decoded.insert(api.key()) && decoded.len() == Api::ALL.len() {
        eprintln!("decoded all {} APIs", decoded.len());
    }
}
