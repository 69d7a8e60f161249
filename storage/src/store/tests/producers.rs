//! Tests of producer state: its limit, its expiration, and its transfer to a replica.

use std::path::Path;

use protocol::epoch::ProducerEpoch;
use protocol::ids::ProducerId;

use super::*;
use crate::{AppendError, AppendInfo};

/// Appends one record from producer `id` with the given sequence number and time.
fn send(log: &Log, id: i64, sequence: i32, now_ms: i64) -> Result<AppendInfo, AppendError> {
    let mut builder = BatchBuilder::new(Compression::None);
    let id = ProducerId::new(id).unwrap();
    builder.set_producer(id, ProducerEpoch::new(0).unwrap(), sequence);
    builder.append(None, Some(b"value"), &[], now_ms).unwrap();
    let mut batch = Vec::new();
    builder.build(&mut batch).unwrap();
    let (epoch, origin, max_timestamp) = (LeaderEpoch::ZERO, AppendOrigin::Client, None);
    let context = AppendContext { epoch, now_ms, origin, max_timestamp };
    log.append(&RawBatch(&batch).check().unwrap(), context)
}

fn producer_ids(log: &Log) -> Vec<i64> {
    log.producers().iter().map(|it| it.id).collect()
}

#[test]
fn least_recently_active_producers_are_evicted_across_logs() {
    let sim = Sim::new(1);
    sim.run(async |world| {
        let identity = DirectoryOwner { cluster: "test".into(), broker: BrokerId::new(1).unwrap() };
        drop(DataDir::open(&world, Path::new("/data"), &identity, 1).await.unwrap());
        let limited = StoreConfig { producers_max: 20, ..config() };
        let (store, _) = Store::open(world, limited).await.unwrap();
        let (busy, quiet) = (create(&store, 0).await, create(&store, 1).await);
        for id in 0..20 {
            send(&busy, id, 0, 1_000 + id).unwrap();
        }
        // The 21st producer exceeds the limit. Three are evicted, and the newest is kept.
        send(&quiet, 100, 0, 2_000).unwrap();
        assert_eq!(producer_ids(&quiet), [100]);
        assert_eq!(producer_ids(&busy), (3..20).collect::<Vec<_>>());
        assert!(send(&quiet, 100, 0, 2_001).unwrap().duplicate);

        // An evicted producer can continue, and that is counted.
        assert_eq!(store.stats().unknown_producer_batches, 0);
        assert!(!send(&busy, 0, 7, 2_002).unwrap().duplicate);
        assert!(send(&busy, 0, 7, 2_003).unwrap().duplicate);
        assert_eq!(store.stats().unknown_producer_batches, 1);
    })
    .unwrap();
}

#[test]
fn producer_expires_after_currently_configured_time() {
    let sim = Sim::new(1);
    sim.run(async |world| {
        let (store, _) = open(&world).await;
        let log = create(&store, 0).await;
        send(&log, 1, 0, 10_000).unwrap();
        store.tick(15_000).await.unwrap();
        assert_eq!(producer_ids(&log), [1]);
        store.set_producer_expiration(2_000);
        store.tick(12_000).await.unwrap();
        assert_eq!(producer_ids(&log), [1]);
        store.tick(12_001).await.unwrap();
        assert_eq!(producer_ids(&log), []);
    })
    .unwrap();
}

#[test]
fn replica_keeps_transferred_producer_state_after_crash() {
    let crashed = crash_scenario(
        async |world| {
            let (store, _) = open(&world).await;
            let (leader, follower) = (create(&store, 0).await, create(&store, 1).await);
            for sequence in 0..8 {
                send(&leader, 5, sequence, 1_000).unwrap();
            }
            send(&follower, 6, 0, 1_000).unwrap();
            let start = leader.log_end_offset();
            follower.start_copy(start, &leader.producers_before(start)).await.unwrap();
            assert_eq!(producer_ids(&follower), [5], "the follower's old producers are gone");
        },
        |_| {},
        async |world| {
            let (store, report) = open(&world).await;
            assert!(report.lost.is_empty(), "{:?}", report.lost);
            let log = store.log(partition(1)).unwrap();
            assert_eq!((log.log_start_offset().get(), log.log_end_offset().get()), (8, 8));
            let again = send(&log, 5, 4, 2_000).unwrap();
            assert_eq!((again.duplicate, again.base_offset.get()), (true, 4));
            let gap = Err(AppendError::OutOfOrderSequence { expected: 8, got: 9 });
            assert_eq!(send(&log, 5, 9, 2_000), gap);
            let next = send(&log, 5, 8, 2_000).unwrap();
            (next.duplicate, next.base_offset.get(), store.stats().unknown_producer_batches)
        },
    );
    assert_eq!(crashed, (false, 8, 0));
}

#[test]
fn replica_starts_without_undecodable_producer_state() {
    let sim = Sim::new(1);
    sim.run(async |world| {
        let (store, _) = open(&world).await;
        let log = create(&store, 0).await;
        log.start_copy(Offset::new(7).unwrap(), b"what is this?").await.unwrap();
        assert_eq!((log.log_start_offset().get(), producer_ids(&log)), (7, vec![]));
    })
    .unwrap();
}
