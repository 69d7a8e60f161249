//! A shard's cache of manifests, indexes and blocks from the object store.
//!
//! The shards share one size limit, so that a single busy partition can use all of it. A shard
//! evicts only its own entries; idle entries expire, and every shard may hold a small minimum.
//!
//! Data that no consumer has read yet is kept if at all possible. A full cache delays the next
//! download instead, because evicting such data only makes its consumer download it again.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use metadata::remote::RemoteSegment;
use metadata::remote::objects::{ObjectKey, Part, SegmentIndex};
use protocol::TopicPartition;
use runtime::Nanos;
use runtime::sync::Notify;

/// The limit until the first tick has applied `remote.log.cache.bytes`.
const DEFAULT_BYTES: u64 = 96 << 20;
/// A shard that holds less than this may load more even if the other shards fill the cache.
const SHARD_MIN_BYTES: u64 = 4 << 20;
/// The limit on one shard's entries, including those that are loading, and on its readers.
const ENTRIES_MAX: usize = 4_096;
/// How long an entry is kept after it was read to its end.
const DRAINED_EXPIRES: Duration = Duration::from_secs(20);
/// How long any other unused entry is kept.
const UNREAD_EXPIRES: Duration = Duration::from_secs(300);
/// A search that found nothing to evict is not repeated for this long.
const SEARCH_BACKOFF: Duration = Duration::from_millis(50);

/// How much a download is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Demand {
    /// A consumer will probably ask for it. It may fill half of the cache.
    ReadAhead,
    /// A fetch has asked for it, and may have other records to return.
    Requested,
    /// A request waits for it.
    Awaited,
}

impl Demand {
    /// For how long unread data must have been unused to be evicted for such a download.
    const fn evicts_after(self) -> Duration {
        match self {
            Self::ReadAhead => UNREAD_EXPIRES,
            Self::Requested => Duration::from_secs(60),
            Self::Awaited => Duration::from_secs(3),
        }
    }
}

/// An object, and for a data object the number of the entry's first block in the segment's index.
pub(crate) type CacheKey = (ObjectKey, usize);

/// Verified, consecutive blocks.
pub(crate) struct LoadedBlocks {
    pub(crate) bytes: Bytes,
    /// The base offset and position of some of the batches, in order.
    pub(crate) positions: Vec<(i64, usize)>,
}

/// The state of a cache entry.
#[derive(Clone)]
pub(crate) enum Cached {
    /// A task is loading the entry, or is about to retry. Only that task removes the entry.
    Loading,
    /// The object cannot be used. The task that loaded it removes the entry after a backoff.
    Failed(Rc<LoadFailure>),
    Manifest(Rc<[RemoteSegment]>),
    Index(Rc<SegmentIndex>),
    Blocks(Rc<LoadedBlocks>),
}

/// Why an object cannot be used.
pub(crate) struct LoadFailure {
    pub(crate) message: String,
    /// The object is missing or corrupt, as opposed to inaccessible.
    pub(crate) is_damage: bool,
    pub(crate) is_reported: Cell<bool>,
}

pub(crate) struct CacheEntry {
    pub(crate) value: Cached,
    pub(crate) used_at: Nanos,
    loaded_at: Nanos,
    /// The number of the block after the entry's last one.
    pub(crate) blocks_end: usize,
    /// The latest read reached the end of the entry, so it is evicted first.
    is_drained: bool,
    bytes: u64,
}

/// A consumer that reads a partition in order.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reader {
    pub(crate) began_at: Nanos,
    pub(crate) read_at: Nanos,
    /// How many bytes it has read since `began_at`.
    pub(crate) bytes: u64,
}

pub(crate) struct RemoteCache {
    /// The limit on all shards' caches together, in bytes.
    pub(crate) limit: Cell<u64>,
    entries: RefCell<BTreeMap<CacheKey, CacheEntry>>,
    /// By the next offset that each will read.
    readers: RefCell<BTreeMap<(TopicPartition, i64), Reader>>,
    /// The size of this shard's entries for other objects, and for data objects.
    own_bytes: [Cell<u64>; 2],
    all_bytes: Arc<AtomicU64>,
    /// When and for what a search last found nothing to evict.
    failed_search: Cell<Option<(Nanos, Demand)>>,
    /// Notified when a load finishes or may be retried.
    pub(crate) changed: Notify,
}

impl RemoteCache {
    pub(super) fn new(all_bytes: Arc<AtomicU64>) -> Self {
        Self {
            limit: Cell::new(DEFAULT_BYTES),
            entries: RefCell::default(),
            readers: RefCell::default(),
            own_bytes: Default::default(),
            all_bytes,
            failed_search: Cell::new(None),
            changed: Notify::new(),
        }
    }

    /// The size of this shard's entries, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.own_bytes.iter().map(Cell::get).sum()
    }

    fn own_bytes(&self, key: &CacheKey) -> &Cell<u64> {
        &self.own_bytes[usize::from(matches!(key.0.part, Part::Data(_)))]
    }

    /// Calls `with` on an entry, if it exists.
    pub(crate) fn with<T>(
        &self,
        key: &CacheKey,
        with: impl FnOnce(&mut CacheEntry) -> T,
    ) -> Option<T> {
        self.entries.borrow_mut().get_mut(key).map(with)
    }

    /// The blocks of the first entry of `object` that ends after the block `number`.
    pub(crate) fn blocks_from(&self, object: ObjectKey, number: usize) -> Option<Range<usize>> {
        let entries = self.entries.borrow();
        let before = entries.range((object, 0)..=(object, number)).next_back();
        let found = before.filter(|(_, it)| it.blocks_end > number);
        let found = found.or_else(|| entries.range((object, number)..(object, usize::MAX)).next());
        found.map(|(key, entry)| key.1..entry.blocks_end)
    }

    /// Records whether the latest read of an entry reached its end.
    pub(crate) fn set_drained(&self, key: &CacheKey, is_drained: bool) {
        self.with(key, |entry| entry.is_drained = is_drained);
        if is_drained {
            self.failed_search.set(None);
        }
    }

    /// Adds an entry of `bytes` that is loading, if there is space for it after evictions.
    pub(crate) fn begin(
        &self,
        key: CacheKey,
        blocks_end: usize,
        bytes: u64,
        demand: Demand,
        now: Nanos,
    ) -> bool {
        let limit = self.limit.get() / if demand == Demand::ReadAhead { 2 } else { 1 };
        if self.entries.borrow().len() >= ENTRIES_MAX && !self.evict(now, demand) {
            return false;
        }
        while self.all_bytes.load(Ordering::Relaxed) + bytes > limit {
            if self.evict(now, demand) {
                continue;
            }
            if demand == Demand::ReadAhead || self.own_bytes(&key).get() >= SHARD_MIN_BYTES {
                return false;
            }
            break;
        }
        let entry = CacheEntry {
            value: Cached::Loading,
            used_at: now,
            loaded_at: now,
            blocks_end,
            is_drained: false,
            bytes: 0,
        };
        let replaced = self.entries.borrow_mut().insert(key, entry);
        debug_assert!(replaced.is_none(), "an entry is loaded twice");
        self.charge(&key, bytes);
        true
    }

    /// Sets the size of an entry.
    pub(crate) fn charge(&self, key: &CacheKey, bytes: u64) {
        if let Some(before) = self.with(key, |entry| std::mem::replace(&mut entry.bytes, bytes)) {
            self.own_bytes(key).update(|own| own + bytes - before);
            self.all_bytes.fetch_add(bytes, Ordering::Relaxed);
            self.all_bytes.fetch_sub(before, Ordering::Relaxed);
        }
    }

    /// Stores the outcome of a load and wakes the waiting fetches.
    pub(crate) fn finish(&self, key: &CacheKey, now: Nanos, value: Cached) {
        self.with(key, |entry| (entry.value, entry.used_at, entry.loaded_at) = (value, now, now));
        self.changed.notify_all();
    }

    pub(crate) fn remove(&self, key: &CacheKey) {
        self.charge(key, 0);
        self.entries.borrow_mut().remove(key);
        self.changed.notify_all();
    }

    /// Records a read of `bytes` that covered `offsets`. Returns the reader if it has read before.
    pub(crate) fn note_read(
        &self,
        id: TopicPartition,
        offsets: Range<i64>,
        bytes: u64,
        now: Nanos,
    ) -> Option<Reader> {
        let mut readers = self.readers.borrow_mut();
        let known = readers.remove(&(id, offsets.start));
        let before = known.unwrap_or(Reader { began_at: now, read_at: now, bytes: 0 });
        let reader = Reader { read_at: now, bytes: before.bytes + bytes, ..before };
        if readers.len() >= ENTRIES_MAX {
            readers.pop_first();
        }
        readers.insert((id, offsets.end), reader);
        known.map(|_| reader)
    }

    /// Removes the entries that have not been used for a long time. A cache that is almost full
    /// does so earlier, because other shards may need the space.
    pub(crate) fn expire(&self, now: Nanos) {
        self.readers.borrow_mut().retain(|_, it| now.since(it.read_at) < UNREAD_EXPIRES);
        let (drained, unread) =
            match self.all_bytes.load(Ordering::Relaxed) > self.limit.get() / 4 * 3 {
                true => (Duration::from_secs(1), Demand::Requested.evicts_after()),
                false => (DRAINED_EXPIRES, UNREAD_EXPIRES),
            };
        let is_expired = |it: &CacheEntry| {
            it.is_loaded() && now.since(it.used_at) >= if it.is_drained { drained } else { unread }
        };
        let entries = self.entries.borrow();
        let expired: Vec<CacheKey> =
            entries.iter().filter(|(_, it)| is_expired(it)).map(|(key, _)| *key).collect();
        drop(entries);
        expired.iter().for_each(|key| self.remove(key));
    }

    /// Removes the least recently used entry that is drained, or else one that `demand` may evict.
    fn evict(&self, now: Nanos, demand: Demand) -> bool {
        if self
            .failed_search
            .get()
            .is_some_and(|(at, failed)| demand <= failed && now.since(at) < SEARCH_BACKOFF)
        {
            return false;
        }
        let entries = self.entries.borrow();
        // The second limit keeps a client from holding the cache by reading the same bytes again.
        let is_old = |it: &CacheEntry| {
            now.since(it.used_at) >= demand.evicts_after()
                || now.since(it.loaded_at) >= demand.evicts_after() * 2
        };
        let unused =
            entries.iter().filter(|(_, it)| it.is_loaded() && (it.is_drained || is_old(it)));
        let oldest = unused.min_by_key(|(_, it)| (!it.is_drained, it.used_at)).map(|(key, _)| *key);
        drop(entries);
        self.failed_search.set(oldest.is_none().then_some((now, demand)));
        oldest.inspect(|key| self.remove(key)).is_some()
    }
}

impl CacheEntry {
    const fn is_loaded(&self) -> bool {
        matches!(self.value, Cached::Manifest(_) | Cached::Index(_) | Cached::Blocks(_))
    }
}
