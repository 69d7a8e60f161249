//! Tests of periodic maintenance: the retention interval and the compaction rate limit.

use std::time::Duration;

use protocol::epoch::LeaderEpoch;
use runtime::sim::Sim;
use storage::{AppendContext, AppendOrigin, CompactionConfig, CompactionLimits, LogConfig};

use crate::model::{Random, Received, append, batch, open, partition, tiny};

/// A time long after all record timestamps.
const LATER_MS: i64 = 1_800_000_000_000;

#[test]
fn retention_is_applied_once_per_interval() {
    let interval = Duration::from_secs(300);
    Sim::new(1)
        .run(async |world| {
            let mut config = tiny(&mut Random::new(1));
            config.retention_interval = interval;
            let (store, _) = open(&world, &config).await.unwrap();
            let short = LogConfig { retention_ms: 0, ..LogConfig::default() };
            let log = store.create(partition(0), short, LeaderEpoch::ZERO).await.unwrap();
            let ticket = append(&log, &batch(1, 3, 100, None)).unwrap().ticket;
            store.durable(ticket).await.unwrap();
            let opened = world.now();
            let mut ticks = 0;
            while log.log_start_offset().get() == 0 {
                store.tick(LATER_MS).await.unwrap();
                ticks += 1;
                world.sleep(Duration::from_secs(5)).await;
            }
            let took = world.now().since(opened);
            assert!((interval..interval * 2).contains(&took), "gone after {took:?}, {ticks} ticks");
            store.close().await.unwrap();
        })
        .unwrap();
}

#[test]
fn retention_stops_at_the_end_of_a_retained_epoch() {
    Sim::new(1)
        .run(async |world| {
            let mut config = tiny(&mut Random::new(1));
            config.retention_interval = Duration::ZERO;
            let (store, _) = open(&world, &config).await.unwrap();
            let short = LogConfig { retention_ms: 0, ..LogConfig::default() };
            let log = store.create(partition(0), short, LeaderEpoch::ZERO).await.unwrap();
            log.retain_after_epoch(Some(LeaderEpoch::ZERO));
            let expire = async || {
                for _ in 0..3 {
                    store.durable(store.newest_ticket()).await.unwrap();
                    store.tick(LATER_MS).await.unwrap();
                }
                log.log_start_offset().get()
            };
            append(&log, &batch(1, 3, 100, None)).unwrap();
            assert_eq!(expire().await, 3);
            let (epoch, origin) = (LeaderEpoch::new(1).unwrap(), AppendOrigin::Client);
            let context = AppendContext { epoch, now_ms: LATER_MS, origin, max_timestamp: None };
            log.start_epoch(epoch).unwrap();
            Received::new(0, [&*batch(2, 2, 100, None)]).append(0, &log, context).unwrap();
            assert_eq!(expire().await, 3);
            log.retain_after_epoch(None);
            assert_eq!(expire().await, 5);
            store.close().await.unwrap();
        })
        .unwrap();
}

#[test]
fn compaction_respects_io_rate_limit() {
    Sim::new(2)
        .run(async |world| {
            let config = tiny(&mut Random::new(2));
            let (store, _) = open(&world, &config).await.unwrap();
            let compaction =
                Some(CompactionConfig { dirty_ratio_min: 0.0, ..CompactionConfig::default() });
            let compacted = LogConfig { segment_bytes: 20_000, compaction, ..LogConfig::default() };
            let mut took = Vec::new();
            for (index, bytes_per_second) in [(0, Some(10_000.0)), (1, None)] {
                let log = store
                    .create(partition(index), compacted.clone(), LeaderEpoch::ZERO)
                    .await
                    .unwrap();
                for mark in 0..50 {
                    store.wait_for_capacity().await.unwrap();
                    let ticket = append(&log, &batch(mark, 1, 2_000, None)).unwrap().ticket;
                    store.durable(ticket).await.unwrap();
                }
                store.limit_compaction(CompactionLimits { key_bytes: 1 << 20, bytes_per_second });
                let (before, started_at) = (store.stats(), world.now());
                assert!(store.compact(world.wall_ms()).await.unwrap(), "the log needs compaction");
                let after = store.stats();
                let moved = after.compact_in_bytes + after.compact_out_bytes
                    - before.compact_in_bytes
                    - before.compact_out_bytes;
                took.push((moved, world.now().since(started_at)));
            }
            let [(moved, slow), (_, fast)] = took[..] else { panic!("{took:?}") };
            assert!(moved > 100_000, "{moved} bytes");
            let least = Duration::from_millis(moved / 10 * 9 / 10);
            assert!(slow > least && slow < least * 2, "{moved} bytes in {slow:?}");
            assert!(fast < Duration::from_secs(1), "{fast:?}");
            store.close().await.unwrap();
        })
        .unwrap();
}
