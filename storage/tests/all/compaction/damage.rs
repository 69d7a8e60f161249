//! Compaction of a log with damage below its log start offset.

use super::*;

/// Loses the journal group of offset 1 after a deletion up to 3, and compacts the log. Before that,
/// corrupts the beginning of the first segment's file with the extension `corrupt`, if any.
fn compact_after_a_lost_journal_group(corrupt: &str) {
    let sim = Sim::new(24);
    // No checkpoint may come before the crash.
    let mut config = StoreConfig { journal_bytes: 4 << 20, ..tiny(&mut Random::new(3)) };
    config.tuning.ring_file_bytes = 512 << 10;
    let disk = sim.disk(NodeId(0));
    disk.set_faults(DiskFaults::instant());
    let settings = || LogConfig { segment_bytes: 12_000, ..settings(&mut Random::new(1)) };
    let append = async |store: &Store, log: &Log, key: u8, value: &[u8]| {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.append(Some(&[key]), Some(value), &[], 1_000).unwrap();
        let appended = append_at(log, &builder.take(Vec::new()).unwrap(), 1_000).unwrap();
        store.durable(appended.ticket).await.unwrap();
    };
    let image = sim.run(async |world| {
        let (store, _) = open(&world, &config).await.unwrap();
        let log = store.create(partition(0), settings(), LeaderEpoch::ZERO).await.unwrap();
        for key in 0..8 {
            append(&store, &log, key, if key == 1 { b"damaged" } else { b"intact" }).await;
            if key == 3 {
                store.durable(log.trim(Offset::new(3).unwrap()).unwrap()).await.unwrap();
            }
        }
        disk.kill()
    });
    let image = image.expect("the simulation completes");
    for path in image.files() {
        let found = image.peek(&path).unwrap().windows(7).position(|it| it == b"damaged");
        found.into_iter().for_each(|at| image.flip(&path, at as u64, 0).unwrap());
    }
    let sim = Sim::new(25);
    sim.set_disk(NodeId(0), image.clone());
    sim.run(async |world| {
        let (store, report) = open(&world, &config).await.unwrap();
        let log = store.log(partition(0)).unwrap();
        assert_eq!((report.lost.len(), log.lost_ranges()), (1, vec![]), "{report:?}");
        log.configure(settings());
        for key in 8..14 {
            append(&store, &log, key, &[b'.'; 3000]).await;
        }
        store.flush().await.unwrap();
        store.close().await.unwrap();
        let first = PathBuf::from(format!("{:020}.{corrupt}", 0));
        let found = image.files().into_iter().find(|it| it.ends_with(&first));
        assert_eq!(found.map(|it| image.flip(it, 65, 0).unwrap()).is_none(), corrupt.is_empty());

        let (store, _) = open(&world, &config).await.unwrap();
        let log = store.log(partition(0)).unwrap();
        log.configure(settings());
        // A compaction that finds a corrupt index only rebuilds it, so compact twice.
        for _ in 0..2 {
            store.compact(world.wall_ms()).await.unwrap();
        }
        assert_eq!(store.rules()[RecoveryRule::R7 as usize] > 0, corrupt == "index");
        assert!(log.cleaned_offset().get() > 8 && log.lost_ranges().is_empty());
        assert!(log.has_lost_data(), "the producer state lacks the damaged batch");
        assert_eq!(offsets_with_records(&log).await, Vec::from_iter(3..14));
    })
    .expect("the simulation completes");
}

#[test]
fn damage_below_the_log_start_does_not_affect_later_batches() {
    for corrupt in ["", "index", "log"] {
        compact_after_a_lost_journal_group(corrupt);
    }
}
