//! Sizes the cache of recently appended records.
//!
//! The cache holds the unflushed data, the records that readers are about to read
//! (`log/readers.rs`) and a small reserve. Other records are evicted when they are flushed, so
//! their memory is reused for the next appends. At `cache_bytes`, the oldest flushed records are
//! evicted even if readers want them.

use std::cell::Cell;
use std::time::Duration;

use runtime::Nanos;

use crate::log::Log;
use crate::store::StoreInner;

/// Free memory that the pool keeps in addition to the amount in use, which covers the variation
/// between two flushes.
const POOL_SLACK_BYTES: usize = 64 << 20;
/// A store is idle if it appended less than 1/`IDLE_SHARE` of its pool's size in `IDLE_TIME`.
const IDLE_TIME: Duration = Duration::from_secs(20);
const IDLE_SHARE: u64 = 16;
/// An idle store with less memory than this keeps it.
const IDLE_BYTES_MIN: u64 = 4 << 20;
/// An idle store flushes its logs only if they have this much unflushed data on average, because
/// the flush pads and syncs each of them.
const IDLE_LOG_BYTES_MIN: u64 = 32 << 10;

/// The state for releasing memory.
#[derive(Default)]
pub(crate) struct CacheState {
    /// The number of entries in the eviction order whose chunks were evicted out of order.
    stale_entries: Cell<usize>,
    /// The time of the last check for idleness, and the bytes appended and read until then.
    checked: Cell<(Nanos, u64)>,
    /// Whether the flusher should flush all logs because the store is idle.
    pub(super) wants_flush: Cell<bool>,
}

impl StoreInner {
    /// Evicts the oldest chunks while the cache is over its limit, trying at most `tries_max`
    /// chunks.
    pub(crate) fn evict(&self, tries_max: usize) {
        self.evict_down_to(self.config.cache_bytes, tries_max);
    }

    /// Like `evict`, with `cache_bytes` as the limit.
    pub(crate) fn evict_down_to(&self, cache_bytes: u64, tries_max: usize) {
        let mut tries = self.memory.cache_order.borrow().len().min(tries_max);
        while self.memory.cached.get() > cache_bytes && tries > 0 {
            tries -= 1;
            let Some(item) = self.memory.cache_order.borrow_mut().pop_front() else { return };
            let (id, base, start) = item;
            let log = self.by_id.borrow().get(&id).cloned();
            let Some(log) = log else { continue };
            match log.with_tail(base, |tail| tail.evict(start)) {
                Some(Some(bytes)) => {
                    self.memory.cached.set(self.memory.cached.get().saturating_sub(bytes as u64));
                    log.drop_tail_if_finished(base);
                }
                Some(None) => self.memory.cache_order.borrow_mut().push_back(item),
                None => {}
            }
        }
    }

    /// Evicts the log's flushed records that no reader wants, as far as they exceed the reserve.
    pub(crate) fn trim_cache(&self, log: &Log) {
        self.trim_cache_to(log, self.config.tuning.cache_reserve_bytes);
    }

    fn trim_cache_to(&self, log: &Log, reserve_bytes: u64) {
        let memory = &self.memory;
        let excess = memory.cached.get().saturating_sub(memory.unflushed.get() + reserve_bytes);
        if excess == 0 || log.is_being_deleted() {
            return;
        }
        let (chunks, bytes) = log.evict_unwanted(excess);
        if chunks == 0 {
            return;
        }
        memory.cached.set(memory.cached.get().saturating_sub(bytes));
        log.drop_finished_tails();
        let stale = &memory.cache.stale_entries;
        stale.set(stale.get() + chunks);
        let mut order = memory.cache_order.borrow_mut();
        if stale.get() > order.len() / 2 {
            stale.set(0);
            let by_id = self.by_id.borrow();
            order.retain(|(id, base, start)| {
                let cached = |log: &Log| log.with_tail(*base, |tail| tail.has_chunk_at(*start));
                by_id.get(id).and_then(cached) == Some(true)
            });
        }
    }

    /// Returns memory that the current load does not need to the operating system.
    pub(crate) fn release_unused_memory(&self) {
        let (pool, now) = (self.world.pool_stats(), self.world.now());
        if pool.free_bytes > pool.used_bytes + POOL_SLACK_BYTES {
            self.world.release_memory();
        }
        let (since, traffic_before) = self.memory.cache.checked.get();
        if now.since(since) < IDLE_TIME {
            return;
        }
        let traffic = self.counters.appended_bytes.get() + self.counters.read_bytes.get();
        self.memory.cache.checked.set((now, traffic));
        let held = (pool.used_bytes + pool.free_bytes) as u64;
        if held < IDLE_BYTES_MIN || traffic - traffic_before > held / IDLE_SHARE {
            return;
        }
        let flush_bytes_min = IDLE_BYTES_MIN.max(self.busy_logs() as u64 * IDLE_LOG_BYTES_MIN);
        if self.memory.unflushed.get() >= flush_bytes_min {
            // The next check releases the memory that this flush frees.
            self.memory.cache.wants_flush.set(true);
            self.memory.wake_flusher.notify_one();
        }
        let logs: Vec<Log> = self.logs.borrow().values().cloned().collect();
        for log in &logs {
            self.trim_cache_to(log, 0);
        }
        self.memory.reads.forget_regions();
        self.world.release_memory();
    }
}
