//! Tests that no acknowledged batch is lost when several shards share a disk, and one shard's
//! failed sync makes the disk drop the cached writes of all of them.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::{join, join_all};
use futures_util::stream::{FuturesOrdered, StreamExt};
use runtime::sim::WriteCache;

use super::*;

const SHARDS: u16 = 3;
const SEEDS: u64 = 100;

async fn open_stores(world: &World) -> Vec<Store> {
    let owner = DirectoryOwner { cluster: "test".into(), broker: BrokerId::new(1).unwrap() };
    drop(DataDir::open(world, Path::new("/data"), &owner, SHARDS.into()).await.unwrap());
    let mut stores = Vec::new();
    for shard in 0..SHARDS {
        let config = StoreConfig { shard: ShardId(shard), ..config() };
        stores.push(Store::open(world.clone(), config).await.unwrap().0);
    }
    stores
}

/// Appends to every store while flushes fail at random, and restarts. Returns whether all
/// acknowledged batches can then be read.
fn keeps_acknowledged_batches(seed: u64, cache: WriteCache) -> bool {
    let sim = Sim::new(seed);
    let disk = sim.disk(NodeId(0));
    disk.set_write_cache(cache);
    let acknowledged = sim.run(async |world| {
        let stores = open_stores(&world).await;
        let logs = join_all(stores.iter().zip(0..).map(|(it, index)| create(it, index))).await;
        disk.set_faults(DiskFaults { sync_error: 0.02, ..DiskFaults::default() });
        // All appends end with the first reported failure, so that a batch can be lost only by
        // being acknowledged while the failed flush was in flight.
        let has_failed = Cell::new(false);
        let produce = async |store: &Store, log: &Log| {
            let mut count = 0;
            while !has_failed.get() && store.fenced().is_none() {
                // The large batches are written directly to their segment.
                let bytes = if (seed as usize + count).is_multiple_of(7) { 70_000 } else { 500 };
                let is_durable = store.durable(append_without_waiting(log, bytes)).await.is_ok();
                count += usize::from(is_durable && !has_failed.get());
            }
            has_failed.set(true);
            count
        };
        let flush = async {
            while !has_failed.get() && stores[0].flush().await.is_ok() {
                world.sleep(Duration::from_millis(1)).await;
            }
        };
        let producers = stores.iter().zip(&logs).map(|(store, log)| produce(store, log));
        join(FuturesOrdered::from_iter(producers).collect::<Vec<usize>>(), flush).await.0
    });
    sim.end_process(NodeId(0));
    let recovered = sim.run(async |world| {
        let stores = open_stores(&world).await;
        for ((store, index), count) in stores.iter().zip(0..).zip(acknowledged.unwrap()) {
            let (batches, lost) = read_all(&store.log(partition(index)).unwrap()).await;
            if batches < count || !lost.is_empty() {
                return false;
            }
        }
        true
    });
    recovered.unwrap()
}

#[test]
fn failed_flush_of_one_store_loses_nothing_that_another_acknowledged() {
    for seed in 0..SEEDS {
        assert!(keeps_acknowledged_batches(seed, WriteCache::Volatile), "seed {seed}");
    }
}

/// The control for the test above: the runtime does not track flushes if it knows of no cache.
#[test]
fn failed_flush_loses_acknowledged_batches_if_flushes_are_not_tracked() {
    assert!((0..SEEDS).any(|seed| !keeps_acknowledged_batches(seed, WriteCache::Unreported)));
}

#[test]
fn failed_flush_outside_any_store_fences_idle_stores() {
    let sim = Sim::new(1);
    let disk = sim.disk(NodeId(0));
    disk.set_write_cache(WriteCache::Volatile);
    let run = sim.run(async |world| {
        let stores = open_stores(&world).await;
        stores.iter().for_each(Store::check_device);
        assert!(stores.iter().all(|it| it.fenced().is_none()));
        disk.fail_next(DiskOp::Sync, 0, std::io::ErrorKind::Other);
        world.disk().replace("/data/other", vec![1]).await.unwrap_err();
        stores.iter().for_each(Store::check_device);
        assert!(stores.iter().all(|it| it.fenced().is_some()));
    });
    run.unwrap();
}
