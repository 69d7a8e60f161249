//! Tests of deleting and recreating a partition: cleanup of the old log must not touch the new
//! log's files.

use std::time::Duration;

use protocol::epoch::ProducerEpoch;
use protocol::ids::ProducerId;

use super::*;

/// Opens the store of a second shard in the same directory.
async fn open_second(world: &World) -> Store {
    let mut config = config();
    config.shard = ShardId(1);
    Store::open(world.clone(), config).await.expect("the store opens").0
}

async fn until_removed(world: &World, store: &Store) {
    while store.has_files_of(partition(0)) {
        world.sleep(Duration::from_millis(1)).await;
    }
}

#[test]
fn partition_recreated_on_another_shard_survives_damaged_groups_of_the_first() {
    for (block, count) in (1..10).flat_map(|block| [(block, 1), (block, 2)]) {
        let write = async |world: World| {
            let (first, second) = (open(&world).await.0, open_second(&world).await);
            let other = create(&first, 1).await;
            create(&first, 0).await;
            first.begin_delete(partition(0)).unwrap();
            until_removed(&world, &first).await;
            append(&second, &create(&second, 0).await, 100).await;
            second.flush().await.unwrap();
            for _ in 0..8 {
                append(&first, &other, 100).await;
            }
        };
        let check = async |world: World| {
            let (first, _) = open(&world).await;
            world.sleep(Duration::from_secs(1)).await;
            assert!(!first.has_files_of(partition(0)), "{block}");
            read_all(&open_second(&world).await.log(partition(0)).unwrap()).await
        };
        let damage = |disk: &SimDisk| {
            (block..block + count).for_each(|it| disk.flip(RING, it * 4096 + 20, 3).unwrap());
        };
        assert_eq!(crash_scenario(write, damage, check), (1, vec![]), "{block} {count}");
    }
}

#[test]
fn partition_recreated_on_another_shard_survives_restart() {
    crash_scenario(
        async |world| {
            let (first, second) = (open(&world).await.0, open_second(&world).await);
            let log = create(&first, 0).await;
            append(&first, &log, 100).await;
            first.flush().await.unwrap();
            first.begin_delete(partition(0)).unwrap();
            assert!(first.log(partition(0)).is_none(), "the log is removed immediately");
            until_removed(&world, &first).await;
            let log = create(&second, 0).await;
            append(&second, &log, 100).await;
            second.flush().await.unwrap();
        },
        |_disk| {},
        async |world| {
            let first = open(&world).await.0;
            until_removed(&world, &first).await;
            let second = open_second(&world).await;
            let log = second.log(partition(0)).unwrap();
            assert_eq!(
                read_all(&log).await,
                (1, vec![]),
                "the new log's files were deleted with the old log"
            );
        },
    );
}

#[test]
fn truncation_of_deleted_log_is_not_replayed_on_recreated_log() {
    crash_scenario(
        async |world| {
            let (store, _) = open(&world).await;
            let log = create(&store, 0).await;
            append(&store, &log, 100).await;
            store.flush().await.unwrap();
            log.start_at(Offset::new(5).unwrap()).await.unwrap();
            store.delete(partition(0)).await.unwrap();
            until_removed(&world, &store).await;
            let log = create(&store, 0).await;
            // Large enough for a direct write, so the journal does not contain the data.
            append(&store, &log, 200_000).await;
        },
        |_disk| {},
        async |world| {
            let (store, _) = open(&world).await;
            let log = store.log(partition(0)).unwrap();
            assert_eq!(
                read_all(&log).await,
                (1, vec![]),
                "the new log's first segment was deleted"
            );
        },
    );
}

#[test]
fn failed_directory_removal_is_retried() {
    let sim = Sim::new(1);
    let disk = sim.disk(NodeId(0));
    disk.set_faults(DiskFaults::instant());
    let removed = sim.run(async |world| {
        let (store, _) = open(&world).await;
        let log = create(&store, 0).await;
        append(&store, &log, 100).await;
        store.flush().await.unwrap();
        disk.fail_next(DiskOp::Name, 0, std::io::ErrorKind::Other);
        store.delete(partition(0)).await.unwrap();
        let began = world.now();
        until_removed(&world, &store).await;
        create(&store, 0).await;
        world.now().since(began)
    });
    assert!(removed.unwrap() >= Duration::from_secs(1), "the injected failure did not occur");
}

/// The first log's `Adopt` entry is still in the journal, but the checkpoint has only the second
/// log.
#[test]
fn deleted_log_is_not_revived_by_its_adopt_entry() {
    crash_scenario(
        async |world| {
            let (store, _) = open(&world).await;
            let leader = create(&store, 1).await;
            let mut builder = BatchBuilder::new(Compression::None);
            builder.set_producer(ProducerId::new(7).unwrap(), ProducerEpoch::new(0).unwrap(), 0);
            builder.append(None, Some(b"v"), &[], 1_700_000_000_000).unwrap();
            let mut batch = Vec::new();
            builder.build(&mut batch).unwrap();
            append_batch(&leader, &batch);
            let start = leader.log_end_offset();
            let first = create(&store, 0).await;
            first.start_copy(start, &leader.producers_before(start)).await.unwrap();
            store.delete(partition(0)).await.unwrap();
            until_removed(&world, &store).await;
            append(&store, &create(&store, 0).await, 100).await;
            checkpoint_without_releasing(&store).await;
        },
        |_disk| {},
        async |world| {
            let (store, _) = open(&world).await;
            let log = store.log(partition(0)).expect("the second log survives");
            assert_eq!(read_all(&log).await, (1, vec![]));
        },
    );
}

/// Takes a checkpoint after which replay still starts at the same position.
pub(super) async fn checkpoint_without_releasing(store: &Store) {
    let anchor = store.0.journal.superblock.borrow().replay;
    store.0.checkpoint(anchor).await.unwrap();
}

/// The checkpoint is taken at each point of the deletion, also while `Disown` is being written.
#[test]
fn checkpoint_during_a_deletion_does_not_repeat_it_on_another_shards_log() {
    let mut is_deleting = true;
    for delay in (0..).map(|step| Duration::from_micros(50 * step)) {
        if !is_deleting {
            return assert!(delay > Duration::from_micros(200), "the deletion took no time");
        }
        let sim = Sim::new(1);
        let before = sim.run(async |world| {
            let (first, second) = (open(&world).await.0, open_second(&world).await);
            append(&first, &create(&first, 0).await, 100).await;
            first.begin_delete(partition(0)).unwrap();
            world.sleep(delay).await;
            is_deleting = first.has_files_of(partition(0));
            checkpoint_without_releasing(&first).await;
            until_removed(&world, &first).await;
            append(&second, &create(&second, 0).await, 100).await;
            second.flush().await.unwrap();
        });
        before.unwrap();
        sim.end_process(NodeId(0));
        let after = sim.run(async |world| {
            until_removed(&world, &open(&world).await.0).await;
            let second = open_second(&world).await;
            read_all(&second.log(partition(0)).unwrap()).await
        });
        assert_eq!(after.unwrap(), (1, vec![]), "checkpoint after {delay:?}");
    }
}

/// The scrubber and retention take their logs from a list that may be hours old.
#[test]
fn tasks_of_a_deleted_log_leave_the_next_logs_files_alone() {
    let ran = Sim::new(1).run(async |world| {
        let (store, _) = open(&world).await;
        let first = create(&store, 0).await;
        first.start_at(Offset::new(7).unwrap()).await.unwrap();
        store.delete(partition(0)).await.unwrap();
        until_removed(&world, &store).await;
        append(&store, &create(&store, 0).await, 100).await;
        store.flush().await.unwrap();
        let dir = store.0.paths.partition(partition(0));
        let before = world.disk().list(&dir).await.unwrap();
        assert!(!before.is_empty());

        assert!(matches!(first.check_files().await, Err(ReadError::Deleted)));
        assert!(matches!(first.verify(Offset::ZERO, 1 << 20).await, Err(ReadError::Deleted)));
        assert!(first.begin_flush().is_none());
        assert_eq!(world.disk().list(&dir).await.unwrap(), before);
    });
    ran.unwrap();
}
