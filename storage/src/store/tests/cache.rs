//! The size of the cache follows the readers.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use super::*;
use crate::{ReadWatcher, VisibleEnd};

const BATCH_BYTES: usize = 512 << 10;
const MIB: u64 = 1 << 20;

fn with_log(cache_bytes: u64, test: impl AsyncFnOnce(World, Store, Log)) {
    let sim = Sim::new(1);
    sim.disk(NodeId(0)).set_faults(DiskFaults::instant());
    let run = sim.run(async |world| {
        let owner = DirectoryOwner { cluster: "test".into(), broker: BrokerId::new(1).unwrap() };
        drop(DataDir::open(&world, Path::new("/data"), &owner, 1).await.unwrap());
        let mut config = StoreConfig { cache_bytes, ..StoreConfig::new("/data", ShardId(0)) };
        config.tuning.ring_file_bytes = 2 << 20;
        config.tuning.group_bytes = 512 << 10;
        let (store, _) = Store::open(world.clone(), config).await.unwrap();
        let log = create(&store, 0).await;
        test(world, store, log).await;
    });
    run.unwrap();
}

/// Appends `batches` batches while a reader stays `lag` batches behind, if there is one. Returns
/// the number of reads that needed the disk.
async fn run(store: &Store, log: &Log, batches: usize, lag: Option<i64>) -> usize {
    let (batch, mut misses) = (batch_of(BATCH_BYTES), 0);
    for _ in 0..batches {
        store.durable(append_batch(log, &batch)).await.unwrap();
        let end = log.log_end_offset();
        let Some(from) = lag.and_then(|lag| Offset::new(end.get() - lag)) else { continue };
        log.note_reader(from);
        let limit = ReadLimit { max_bytes: 1, end, at_least_one: true };
        misses += usize::from(log.try_read(from, limit).unwrap().is_none());
    }
    misses
}

#[test]
fn cache_stays_small_without_readers_and_with_one_that_keeps_up() {
    with_log(256 * MIB, async |world, store, log| {
        run(&store, &log, 40, None).await;
        assert!(store.stats().cached_bytes < 12 * MIB, "{:?}", store.stats());
        let fresh = world.pool_stats().fresh_count;
        assert_eq!(run(&store, &log, 40, Some(1)).await, 0);
        assert!(store.stats().cached_bytes < 12 * MIB, "{:?}", store.stats());
        assert!(world.pool_stats().fresh_count < fresh + 4, "pages are reused");
        assert!(store.0.memory.cache_order.borrow().len() < 60, "stale entries are removed");
    });
}

#[test]
fn cache_grows_for_a_lagging_reader_and_is_released_when_idle() {
    with_log(256 * MIB, async |world, store, log| {
        run(&store, &log, 80, Some(40)).await;
        assert_eq!(run(&store, &log, 20, Some(40)).await, 0);
        assert!((20 * MIB..30 * MIB).contains(&store.stats().cached_bytes), "{:?}", store.stats());
        for _ in 0..13 {
            world.sleep(Duration::from_secs(5)).await;
            store.tick(1_700_000_000_000).await.unwrap();
        }
        let pool = world.pool_stats();
        assert!(pool.used_bytes + pool.free_bytes <= 2 << 20, "{pool:?}");
        assert_eq!(read_all(&log).await, (100, Vec::new()));
    });
}

#[test]
fn cache_does_not_grow_for_a_reader_that_it_cannot_serve() {
    with_log(16 * MIB, async |_world, store, log| {
        run(&store, &log, 70, Some(40)).await;
        assert!(store.stats().cached_bytes < 12 * MIB, "{:?}", store.stats());
    });
}

/// Counts its notifications.
#[derive(Default)]
struct Watcher {
    changes: AtomicUsize,
    is_closed: AtomicBool,
}

impl ReadWatcher for Watcher {
    fn changed(&self, _key: u32) {
        self.changes.fetch_add(1, Relaxed);
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }
}

#[test]
fn a_watcher_counts_as_a_reader_until_it_is_notified_or_closed() {
    for is_closed in [false, true] {
        with_log(256 * MIB, async |_world, store, log| {
            let watcher = Arc::new(Watcher { is_closed: is_closed.into(), ..Watcher::default() });
            log.note_reader(Offset::ZERO);
            log.watch(Arc::<Watcher>::clone(&watcher), 0, VisibleEnd::Durable);
            for _ in 0..4 {
                store.tick(1_700_000_000_000).await.unwrap();
            }
            run(&store, &log, 40, None).await;
            let limit = ReadLimit { max_bytes: 1, end: log.log_end_offset(), at_least_one: true };
            assert_eq!(log.try_read(Offset::ZERO, limit).unwrap().is_some(), !is_closed);
            assert_eq!(watcher.changes.load(Relaxed), usize::from(!is_closed));
            assert_eq!(Arc::strong_count(&watcher), 1);
        });
    }
}

#[test]
fn small_segments_hold_no_more_memory_than_they_count_as_unflushed() {
    let sim = Sim::new(1);
    sim.run(async |world| {
        let (store, _) = open(&world).await;
        let config = LogConfig { segment_bytes: 200, ..LogConfig::default() };
        let log = store.create(partition(0), config, LeaderEpoch::ZERO).await.unwrap();
        for _ in 0..20 {
            append(&store, &log, 100).await;
        }
        assert_eq!(store.stats().cached_bytes, 20 * 4096);
    })
    .unwrap();
}
