//! Tests of durability ordering, with kills and power losses between dependent steps.

use runtime::OpenOptions;

use super::*;

#[test]
fn extents_of_deleted_log_are_not_treated_as_torn() {
    let segment = Path::new("/data/topics/07070707-0707-0707-0707-070707070707/1");
    crash_scenario(
        async |world| {
            let (store, _) = open(&world).await;
            let (small, large) = (create(&store, 0).await, create(&store, 1).await);
            append(&store, &large, 200_000).await;
            append(&store, &large, 200_000).await;
            store.flush().await.unwrap();
            // Write an extent, a record and the deletion in groups that do not record each other as
            // durable.
            let ticket = append_without_waiting(&large, 200_000);
            append_without_waiting(&small, 100);
            store.delete(partition(1)).await.unwrap();
            assert!(store.is_durable(ticket));
            assert!(store.stats().direct_bytes > 0, "no direct write occurred");
            while world.disk().exists(segment).await.unwrap() {
                world.yield_now().await;
            }
        },
        |_disk| {},
        async |world| {
            let (store, report) = open(&world).await;
            assert_eq!(report.discarded_groups, 0, "{report:?}");
            assert!(store.log(partition(1)).is_none(), "the deleted log reappeared");
            assert_eq!(read_all(&store.log(partition(0)).unwrap()).await, (1, vec![]));
        },
    );
}

#[test]
fn superblock_is_synced_before_it_is_used() {
    const SUPERBLOCK: &str = "/data/shards/0/superblock";
    for seed in 0..16 {
        let sim = Sim::new(seed);
        sim.disk(NodeId(0)).set_faults(DiskFaults::instant());
        sim.run(|world| some_batches(world, 10)).unwrap();
        let old = sim.disk(NodeId(0)).peek(SUPERBLOCK).unwrap();
        let flush = async |world: World| {
            let (store, _) = open(&world).await;
            store.flush().await.unwrap();
        };
        sim.run(flush).unwrap();
        let new = sim.disk(NodeId(0)).peek(SUPERBLOCK).unwrap();
        assert_ne!(old, new);
        // Simulate a process that was killed before its superblock write was synced.
        sim.disk(NodeId(0)).plant(SUPERBLOCK, &old).unwrap();
        let write = async |world: World| {
            let options = OpenOptions { create: false, write: true, synchronous: false };
            let file = world.disk().open(SUPERBLOCK, options).await.unwrap();
            let chunk = world.chunk(new.len());
            chunk.push(&new).unwrap();
            file.write_chunk(&chunk, 0..new.len(), 0).await.unwrap();
        };
        sim.run(write).unwrap();
        sim.kill(NodeId(0));
        sim.set_disk(NodeId(0), sim.disk(NodeId(0)).kill());
        sim.run(async |world| drop(open(&world).await)).unwrap();
        let cut = sim.disk(NodeId(0)).crash(seed);
        assert!(cut.peek(SUPERBLOCK).unwrap() == new, "seed {seed}: the superblock reverted");
    }
}
