//! Tests of changing the shard count when the directory is damaged, full, or inconsistent with its
//! manifest.

use std::io;

use super::*;

async fn data_dir(world: &World) -> Result<DataDir, OpenError> {
    let identity = DirectoryOwner { cluster: "test".into(), broker: BrokerId::new(1).unwrap() };
    DataDir::open(world, Path::new("/data"), &identity, 1).await
}

/// Changes the shard count and assigns all logs to the last shard.
async fn change(world: &World, shards: u32) -> Result<crate::ReshardReport, OpenError> {
    let mut dir = data_dir(world).await?;
    let changed =
        dir.set_shards(world, &config(), shards, |all| vec![shards - 1; all.len()]).await?;
    DataDir::remove_old_journals(world, &config().dir).await?;
    Ok(changed)
}

async fn open_last(world: &World, shards: u16) -> (Store, RecoveryReport) {
    let config = StoreConfig { shard: ShardId(shards - 1), ..config() };
    Store::open(world.clone(), config).await.unwrap()
}

#[test]
fn r4_loss_in_old_journal_is_reported_and_stays_quarantined() {
    // As in the recovery tests, block 5 is the fourth batch.
    let damage = |disk: &SimDisk| disk.flip(RING, 5 * 4096 + 200, 3).unwrap();
    crash_scenario(
        async |world| some_batches(world, 10).await,
        damage,
        async |world| {
            let changed = change(&world, 3).await.unwrap();
            let [report] = &changed.reports[..] else { panic!("one journal: {changed:?}") };
            assert_eq!(
                (report.count(RecoveryRule::R4), report.lost_groups),
                (1, Some(1)),
                "{report:?}"
            );
            assert_eq!((report.lost[0].first, report.lost[0].next), (3, 4));
            assert_eq!((changed.logs, changed.possibly_incomplete), (1, vec![partition(0)]));
            let (store, report) = open_last(&world, 3).await;
            assert!(report.clean && report.lost.is_empty(), "{report:?}");
            let log = store.log(partition(0)).unwrap();
            assert_eq!(read_all(&log).await, (9, vec![(3, 4)]));
            append(&store, &log, 10).await;
            assert_eq!(read_all(&log).await, (10, vec![(3, 4)]));
        },
    );
}

#[test]
fn manifest_older_than_journals_is_rejected_without_deleting_them() {
    let mut old = Vec::new();
    let sim = Sim::new(1);
    let disk = sim.disk(NodeId(0));
    disk.set_faults(DiskFaults::instant());
    sim.run(|world| some_batches(world, 3)).unwrap();
    old.extend(disk.peek("/data/manifest").unwrap());
    sim.run(async |world| drop(change(&world, 2).await.unwrap())).unwrap();
    let new = disk.peek("/data/manifest").unwrap();
    assert!(disk.peek(RING).is_none(), "the old journal was not removed");
    disk.plant("/data/manifest", &old).unwrap();
    let error = sim.run(async |world| data_dir(&world).await.err()).unwrap();
    assert!(matches!(error, Some(OpenError::Manifest(_))), "{error:?}");
    disk.plant("/data/manifest", &new).unwrap();
    // A missing journal is not replaced by a new one either.
    let found = sim.run(async |world| {
        assert_eq!(read_all(&open_last(&world, 2).await.0.log(partition(0)).unwrap()).await.0, 3);
        disk.lose("/data/shards-1/0/superblock").unwrap();
        Store::open(world, config()).await.err()
    });
    assert!(matches!(found.unwrap(), Some(OpenError::Journal(_))));
}

#[test]
fn full_disk_leaves_shard_count_unchanged() {
    crash_scenario(
        async |world| some_batches(world, 10).await,
        |disk| {
            // Enough space for the existing journal and half of another.
            let capacity_bytes = Some((4 + 2) * (256 << 10));
            disk.set_faults(DiskFaults { capacity_bytes, ..DiskFaults::instant() });
        },
        async |world| {
            let failure = change(&world, 2).await.expect_err("the disk is full");
            let is_full = |error: &io::Error| error.kind() == io::ErrorKind::StorageFull;
            assert!(matches!(&failure, OpenError::Io { error, .. } if is_full(error)), "{failure}");
            let (store, _) = open(&world).await;
            assert_eq!(read_all(&store.log(partition(0)).unwrap()).await, (10, vec![]));
        },
    );
}
