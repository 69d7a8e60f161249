//! A cache of recently read regions and index pages, and read-ahead bookkeeping.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use protocol::batch::HEADER_BYTES;
use runtime::ReadBlock;
use runtime::sync::Notify;

use crate::log::read::BatchSource;
use crate::segment::index::{IndexEntry, IndexPage};
use crate::segment::walk::{BatchIter, PositionedBatch};

/// Consecutive index regions of a segment, read and verified.
pub(crate) struct Regions {
    pub(crate) log: u32,
    pub(crate) base: i64,
    /// Byte position where the first index region starts.
    pub(crate) start: u32,
    /// Byte position where the last index region ends.
    pub(crate) end: u32,
    /// The offset after the last index region.
    pub(crate) end_offset: i64,
    pub(crate) entries: Vec<IndexEntry>,
    pub(crate) block: ReadBlock,
}

impl Regions {
    /// The batches of all index regions.
    pub(crate) fn batches(&self) -> impl Iterator<Item = PositionedBatch<'_>> {
        (0..self.entries.len()).flat_map(|at| self.batches_of(at))
    }

    /// The batches of one index region. Only the index shows where the next region starts: the gap
    /// before it is padding or, after the loss of a journal group, of any length.
    pub(crate) fn batches_of(&self, at: usize) -> BatchIter<'_> {
        let position = self.entries[at].position;
        let end = self.entries.get(at + 1).map_or(self.end, |next| next.position - next.gap);
        let bytes = &self.block[(position - self.start) as usize..(end - self.start) as usize];
        BatchIter::new(bytes, position, 0)
    }
}

impl BatchSource for Regions {
    fn entries(&self) -> usize {
        self.entries.len()
    }
    fn entry(&self, at: usize) -> IndexEntry {
        self.entries[at]
    }
    fn header(&self, position: u32) -> Option<[u8; HEADER_BYTES]> {
        let from = position.checked_sub(self.start)? as usize;
        self.block.get(from..)?.first_chunk::<HEADER_BYTES>().copied()
    }
}

/// LRU caches of regions and index pages, and the state of read-ahead.
#[derive(Default)]
pub(crate) struct ReadCache {
    regions: RefCell<VecDeque<Rc<Regions>>>,
    pages: RefCell<VecDeque<(u32, Rc<IndexPage>)>>,
    /// Recent disk readers, as (log id, next offset), to detect sequential reads.
    readers: RefCell<VecDeque<(u32, i64)>>,
    /// Read-aheads in flight.
    prefetches: RefCell<Vec<Prefetch>>,
}

/// A read-ahead in flight.
struct Prefetch {
    log: u32,
    from: i64,
    done: Rc<Notify>,
}

/// Maximum number of cached disk reads: one for each lagging reader, as long as there are few such
/// readers.
const CACHED_REGIONS_MAX: usize = 16;
/// Maximum number of readers tracked for read-ahead.
const TRACKED_READERS_MAX: usize = 64;
/// Maximum concurrent read-aheads. Limited so that new read-aheads do not evict data that was not
/// consumed yet.
const PREFETCHES_MAX: usize = CACHED_REGIONS_MAX / 2;
/// Maximum number of cached index pages.
const CACHED_PAGES_MAX: usize = 256;

impl ReadCache {
    pub(super) fn regions(&self, log: u32, base: i64, from: i64) -> Option<Rc<Regions>> {
        let mut cache = self.regions.borrow_mut();
        let at = cache.iter().position(|it| {
            let first = it.entries.first().map_or(0, |entry| i64::from(entry.relative));
            it.log == log && it.base == base && (base + first..it.end_offset).contains(&from)
        })?;
        let found = cache.remove(at)?;
        cache.push_back(found.clone());
        Some(found)
    }

    pub(super) fn insert_regions(&self, regions: &Rc<Regions>) {
        let mut cache = self.regions.borrow_mut();
        cache.push_back(regions.clone());
        if cache.len() > CACHED_REGIONS_MAX {
            cache.pop_front();
        }
    }

    /// Records a read of `log` from `from` to `next`. Returns whether it continues an earlier read.
    pub(super) fn record_read(&self, log: u32, from: i64, next: i64) -> bool {
        let mut readers = self.readers.borrow_mut();
        let known = readers.iter().rposition(|it| *it == (log, from));
        if let Some(at) = known {
            readers.remove(at);
        } else if readers.len() >= TRACKED_READERS_MAX {
            readers.pop_front();
        }
        readers.push_back((log, next));
        known.is_some()
    }

    /// Registers a read-ahead of `log` at `from`, if one is allowed. If it returns true,
    /// [`Self::finish_prefetch`] must follow.
    pub(super) fn start_prefetch(&self, log: u32, from: i64) -> bool {
        let mut prefetches = self.prefetches.borrow_mut();
        if prefetches.len() >= PREFETCHES_MAX || prefetches.iter().any(|it| it.log == log) {
            return false;
        }
        prefetches.push(Prefetch { log, from, done: Rc::new(Notify::new()) });
        true
    }

    /// Marks the read-ahead of `log` as finished, successfully or not, and wakes its waiters.
    pub(super) fn finish_prefetch(&self, log: u32) {
        let mut prefetches = self.prefetches.borrow_mut();
        if let Some(at) = prefetches.iter().position(|it| it.log == log) {
            prefetches.swap_remove(at).done.notify_all();
        }
    }

    /// Waits for a read-ahead of `log` at `from`. Returns whether there was one.
    pub(super) async fn wait_for_prefetch(&self, log: u32, from: i64) -> bool {
        let done = {
            let prefetches = self.prefetches.borrow();
            let found = prefetches.iter().find(|it| it.log == log && it.from == from);
            found.map(|it| Rc::clone(&it.done))
        };
        let Some(done) = done else { return false };
        done.notified().await;
        true
    }

    pub(super) fn page(&self, log: u32, base: i64, number: u32) -> Option<Rc<IndexPage>> {
        let mut cache = self.pages.borrow_mut();
        let same = |it: &(u32, Rc<IndexPage>)| {
            it.0 == log && it.1.identity.base == base && it.1.number == number
        };
        // Search from the back, because recent pages are the most likely hits.
        let at = cache.iter().rposition(same)?;
        let found = cache.remove(at)?;
        cache.push_back(found.clone());
        Some(found.1)
    }

    pub(super) fn insert_page(&self, log: u32, page: &Rc<IndexPage>) {
        let mut cache = self.pages.borrow_mut();
        cache.push_back((log, page.clone()));
        if cache.len() > CACHED_PAGES_MAX {
            cache.pop_front();
        }
    }

    /// Evicts the cached regions of all logs.
    pub(crate) fn forget_regions(&self) {
        self.regions.borrow_mut().clear();
    }

    /// Evicts all cached regions and index pages of a log.
    pub(crate) fn forget(&self, log: u32) {
        self.regions.borrow_mut().retain(|it| it.log != log);
        self.pages.borrow_mut().retain(|it| it.0 != log);
    }
}
