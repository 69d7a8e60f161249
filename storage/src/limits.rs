//! Size limits of the storage engine, with compile-time checks of their relationships.

/// The unit of direct I/O in bytes, and the unit that a crash may tear.
pub const BLOCK_BYTES: u32 = 4096;
/// Batches of at least this many bytes stay in their receive buffer if it is suitably aligned.
/// Padding to a block boundary is cheaper than copying them.
pub const ZERO_COPY_MIN_BYTES: usize = 256 << 10;
/// Size of a journal group header.
pub(crate) const GROUP_HEADER_BYTES: usize = 128;
/// Size of a journal entry header.
pub(crate) const ENTRY_HEADER_BYTES: usize = 8;
/// Size of a row in a journal group's table of the previous group's offset ranges.
pub(crate) const TABLE_ROW_BYTES: usize = 24;
/// Minimum size of a journal file in bytes. Such a file holds a few journal groups at the smallest
/// group size limit.
pub const RING_FILE_BYTES_MIN: u64 = 16 * 1024;
/// Maximum number of journal files per shard: 8 GiB at the default file size.
pub const RING_SLOTS_MAX: u32 = 1024;
/// Maximum size of a journal file in bytes. A journal group's size must fit in a `u32`.
pub const RING_FILE_BYTES_MAX: u64 = 1 << 30;
/// Maximum number of entries in an index page.
pub(crate) const INDEX_PAGE_ENTRIES: usize = 168;
/// An index page is written once this many entries are pending.
pub(crate) const INDEX_PAGE_ENTRIES_WANTED: usize = 64;
/// An index page is also written once its entries cover this many log bytes.
pub(crate) const INDEX_PAGE_SPAN_WANTED: u32 = 1 << 20;
/// Batches kept per producer for duplicate detection. As in Kafka, a producer has at most five in
/// flight.
pub(crate) const PRODUCER_BATCHES: usize = 5;
/// Maximum size of the producer state that is sent to a replica: about 5,000 producers with all
/// their batches.
pub(crate) const PRODUCERS_COPIED_BYTES: usize = 1 << 20;
/// Maximum segment size and index position. Kafka's `segment.bytes` is an `i32`.
pub(crate) const SEGMENT_BYTES_MAX: u32 = i32::MAX as u32;
/// A shard does not open if its journal files have more unreadable ranges than this (recovery rule
/// R6 in `docs/internals/format.md`).
pub const READ_ERRORS_MAX: u32 = 8;
/// Size of a superblock or manifest.
pub(crate) const PAGE_BYTES: usize = 4096;
/// Number of copies of the superblock.
pub(crate) const SUPERBLOCK_COPIES: usize = 4;
/// Format version of the manifest and the superblock. The other structures have their own version
/// numbers.
pub(crate) const FORMAT_VERSION: u32 = 2;
/// Maximum length of a cluster id in bytes.
pub const CLUSTER_ID_BYTES_MAX: usize = 256;

const _: () = assert!(64 + INDEX_PAGE_ENTRIES * 24 <= PAGE_BYTES);
const _: () = assert!(INDEX_PAGE_ENTRIES_WANTED <= INDEX_PAGE_ENTRIES);
const _: () =
    assert!(RING_FILE_BYTES_MIN.is_power_of_two() && RING_FILE_BYTES_MAX.is_power_of_two());

/// `bytes` rounded up to whole blocks.
pub(crate) const fn round_up(bytes: u32) -> u32 {
    bytes.next_multiple_of(BLOCK_BYTES)
}

/// `bytes` rounded down to whole blocks.
pub(crate) const fn round_down(bytes: u32) -> u32 {
    bytes / BLOCK_BYTES * BLOCK_BYTES
}
