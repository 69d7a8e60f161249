//! Tests of which data the flusher writes.

use std::time::Duration;

use super::*;

/// More data is in flight than the flush threshold allows.
#[test]
fn directly_written_data_is_not_written_again() {
    let sim = Sim::new(1);
    sim.run(async |world| {
        let (store, _) = open(&world).await;
        let log = create(&store, 0).await;
        for _ in 0..100 {
            append(&store, &log, 100_000).await;
        }
        let before = store.stats();
        let tickets: Vec<_> = (0..40).map(|_| append_without_waiting(&log, 100_000)).collect();
        assert!(store.stats().unflushed_bytes > 2 * config().journal_bytes);
        for ticket in tickets {
            store.durable(ticket).await.unwrap();
        }
        let after = store.stats();
        let appended = after.appended_bytes - before.appended_bytes;
        let written = after.segment_bytes - before.segment_bytes;
        assert!(written < appended / 10 * 11, "{written} bytes written for {appended}");
    })
    .unwrap();
}

/// Only the first run goes through the journal, because its segment is not preallocated yet.
#[test]
fn large_runs_after_the_first_are_written_directly() {
    let sim = Sim::new(1);
    sim.run(async |world| {
        let (store, _) = open(&world).await;
        store.close().await.unwrap();
        let mut config = config();
        config.tuning.direct_bytes = 16 << 10;
        let (store, _) = Store::open(world.clone(), config).await.unwrap();
        let log = create(&store, 0).await;
        let before = store.stats().journal_bytes;
        for _ in 0..10 {
            append(&store, &log, 120_000).await;
            world.sleep(Duration::from_millis(100)).await;
        }
        let journal = store.stats().journal_bytes - before;
        assert!((120_000..240_000).contains(&journal), "{journal} bytes in the journal");
    })
    .unwrap();
}

/// After a restart, replayed data that no reader needs is flushed and evicted.
#[test]
fn replayed_data_is_flushed_and_evicted_when_idle() {
    let check = async |world: World| {
        // Everything fits in the cache, so nothing else would evict it.
        let config = StoreConfig { cache_bytes: 256 << 10, ..config() };
        let (store, report) = Store::open(world.clone(), config).await.unwrap();
        assert!(report.groups >= 20, "{report}");
        let stats = store.stats();
        assert!(stats.unflushed_bytes > 0 && stats.cached_bytes < 256 << 10, "{stats:?}");
        world.sleep(Duration::from_secs(3)).await;
        let stats = store.stats();
        assert_eq!((stats.unflushed_bytes, stats.cached_bytes), (0, 0));
        let log = store.log(partition(0)).unwrap();
        assert_eq!(read_all(&log).await, (200, Vec::new()));
        append(&store, &log, 100).await;
        assert_eq!(read_all(&log).await, (201, Vec::new()));
    };
    let fill = async |world: World| {
        let (store, _) = open(&world).await;
        let log = create(&store, 0).await;
        // Write few groups, so that no journal file is released and all are replayed.
        for _ in 0..20 {
            let last = (0..10).map(|_| append_without_waiting(&log, 500)).max().unwrap();
            store.durable(last).await.unwrap();
        }
    };
    crash_scenario(fill, |_| (), check);
}

/// The deletion begins while a slow disk is still creating the segment's file.
#[test]
fn segment_that_is_deleted_during_its_preallocation_leaves_no_file() {
    let sim = Sim::new(1);
    let disk = sim.disk(NodeId(0));
    sim.run(async |world| {
        let (store, _) = open(&world).await;
        let config = LogConfig { segment_bytes: 100_000, ..LogConfig::default() };
        let log = store.create(partition(0), config, LeaderEpoch::ZERO).await.unwrap();
        let name = Latency { min: Duration::from_secs(1), jitter: Duration::ZERO };
        disk.set_faults(DiskFaults { name, ..DiskFaults::instant() });
        append(&store, &log, 80_000).await;
        append(&store, &log, 80_000).await;
        assert_eq!(log.with_tail(0, |tail| tail.preparing), Some(true));
        disk.set_faults(DiskFaults::instant());
        log.trim(Offset::new(1).unwrap()).unwrap();
        for _ in 0..2 {
            store.tick(1_700_000_000_000).await.unwrap();
            world.sleep(Duration::from_secs(5)).await;
        }
    })
    .unwrap();
    assert!(disk.peek(index_file(0).with_extension("log")).is_none());
}
