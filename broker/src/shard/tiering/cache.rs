//! A shard's cache of indexes and blocks from the object store.
//!
//! The shards share one size limit, so that a single busy partition can use all of it. A shard
//! evicts only its own entries; idle entries expire, and every shard may hold a small minimum.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use metadata::remote::objects::{ObjectKey, SegmentIndex};
use runtime::Nanos;
use runtime::sync::{Notify, Semaphore};

/// The limit on all shards' caches together, in bytes.
const CACHE_BYTES: u64 = 96 << 20;
/// Read-ahead leaves the rest of the cache to blocks that a consumer is waiting for.
const READ_AHEAD_BYTES: u64 = CACHE_BYTES / 4 * 3;
/// A shard that holds less than this may load a block even if the other shards fill the cache.
const SHARD_MIN_BYTES: u64 = 4 << 20;
/// The limit on one shard's entries, including those that are loading.
const ENTRIES_MAX: usize = 4_096;
/// How long an unused entry is protected against a block that a consumer is waiting for.
const PROTECTED: Duration = Duration::from_secs(3);
/// How long an unused entry is kept at most.
const EXPIRES: Duration = Duration::from_secs(20);

/// A segment's index object, and the number of one of its blocks or `None` for the index itself.
pub(crate) type CacheKey = (ObjectKey, Option<usize>);

/// A verified block.
pub(crate) struct LoadedBlock {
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
    Index(Rc<SegmentIndex>),
    Block(Rc<LoadedBlock>),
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
    /// The latest read reached the end of the block, so the entry is evicted first.
    pub(crate) is_drained: bool,
    /// How many blocks a read of this block loads ahead.
    pub(crate) read_ahead: usize,
    bytes: u64,
}

pub(crate) struct RemoteCache {
    entries: RefCell<BTreeMap<CacheKey, CacheEntry>>,
    own_bytes: Cell<u64>,
    all_bytes: Arc<AtomicU64>,
    /// Orders the loads that wait for space.
    pub(crate) admission: Semaphore,
    /// Notified when a load finishes or may be retried.
    pub(crate) changed: Notify,
}

impl RemoteCache {
    pub(super) fn new(all_bytes: Arc<AtomicU64>) -> Self {
        Self {
            entries: RefCell::default(),
            own_bytes: Cell::new(0),
            all_bytes,
            admission: Semaphore::new(1),
            changed: Notify::new(),
        }
    }

    /// The size of this shard's entries, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.own_bytes.get()
    }

    /// Calls `with` on an entry, if it exists.
    pub(crate) fn with<T>(
        &self,
        key: &CacheKey,
        with: impl FnOnce(&mut CacheEntry) -> T,
    ) -> Option<T> {
        self.entries.borrow_mut().get_mut(key).map(with)
    }

    /// Adds an entry that is loading. Returns false if there are too many entries.
    pub(crate) fn begin(&self, key: CacheKey, now: Nanos, read_ahead: usize) -> bool {
        if self.entries.borrow().len() >= ENTRIES_MAX && !self.evict(now, PROTECTED) {
            return false;
        }
        let (value, used_at) = (Cached::Loading, now);
        let entry = CacheEntry { value, used_at, is_drained: false, read_ahead, bytes: 0 };
        self.entries.borrow_mut().insert(key, entry);
        true
    }

    /// Evicts entries until `bytes` more fit, and returns whether they do. `is_awaited` is false
    /// for read-ahead.
    pub(crate) fn make_space(&self, bytes: u64, now: Nanos, is_awaited: bool) -> bool {
        let (limit, idle) =
            if is_awaited { (CACHE_BYTES, PROTECTED) } else { (READ_AHEAD_BYTES, EXPIRES) };
        if !is_awaited && self.admission.free() == 0 {
            return false;
        }
        while self.all_bytes.load(Ordering::Relaxed) + bytes > limit {
            if !self.evict(now, idle) {
                return is_awaited && self.own_bytes.get() < SHARD_MIN_BYTES;
            }
        }
        true
    }

    /// Sets the size of an entry.
    pub(crate) fn charge(&self, key: &CacheKey, bytes: u64) {
        if let Some(before) = self.with(key, |entry| std::mem::replace(&mut entry.bytes, bytes)) {
            self.own_bytes.set(self.own_bytes.get() + bytes - before);
            self.all_bytes.fetch_add(bytes, Ordering::Relaxed);
            self.all_bytes.fetch_sub(before, Ordering::Relaxed);
        }
    }

    /// Stores the outcome of a load and wakes the waiting fetches.
    pub(crate) fn finish(&self, key: &CacheKey, now: Nanos, value: Cached) {
        self.with(key, |entry| (entry.value, entry.used_at) = (value, now));
        self.changed.notify_all();
    }

    pub(crate) fn remove(&self, key: &CacheKey) {
        self.charge(key, 0);
        self.entries.borrow_mut().remove(key);
        self.changed.notify_all();
    }

    /// Removes the entries that have not been used for a long time.
    pub(crate) fn expire(&self, now: Nanos) {
        let is_expired = |it: &CacheEntry| it.is_loaded() && now.since(it.used_at) >= EXPIRES;
        let entries = self.entries.borrow();
        let expired: Vec<CacheKey> =
            entries.iter().filter(|(_, it)| is_expired(it)).map(|(key, _)| *key).collect();
        drop(entries);
        expired.iter().for_each(|key| self.remove(key));
    }

    /// Removes the least recently used entry that is drained or has been unused for `idle`.
    fn evict(&self, now: Nanos, idle: Duration) -> bool {
        let entries = self.entries.borrow();
        let unused = entries
            .iter()
            .filter(|(_, it)| it.is_loaded() && (it.is_drained || now.since(it.used_at) >= idle));
        let oldest = unused.min_by_key(|(_, it)| it.used_at).map(|(key, _)| *key);
        drop(entries);
        oldest.inspect(|key| self.remove(key)).is_some()
    }
}

impl CacheEntry {
    const fn is_loaded(&self) -> bool {
        matches!(self.value, Cached::Index(_) | Cached::Block(_))
    }
}
