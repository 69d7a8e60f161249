//! Tests that corrupt, missing and foreign indexes are rebuilt from their segments.

use super::*;

fn index_damage(rule: RecoveryRule, damage: impl FnOnce(&SimDisk)) {
    crash_scenario(with_indexes, damage, async |world| {
        let (store, _) = open(&world).await;
        assert_eq!(read_all(&store.log(partition(0)).unwrap()).await, (BATCHES, vec![]));
        assert_eq!(store.rules()[rule as usize], 1, "{:?}", store.rules());
        assert_eq!(read_all(&store.log(partition(1)).unwrap()).await, (BATCHES, vec![]));
    });
}

#[test]
fn r7_a_damaged_index_is_rebuilt() {
    index_damage(RecoveryRule::R7, |disk| disk.flip(index_file(0), 100, 1).unwrap());
}

#[test]
fn r7_a_missing_index_is_rebuilt() {
    index_damage(RecoveryRule::R7, |disk| disk.plant(index_file(0), &[]).unwrap());
}

#[test]
fn r8_inconsistent_index_is_rebuilt() {
    index_damage(RecoveryRule::R8, |disk| swap_blocks(disk, index_file(0).to_str().unwrap(), 0, 1));
}

#[test]
fn r16_index_of_another_partition_is_rebuilt() {
    index_damage(RecoveryRule::R16, |disk| {
        let other = disk.peek(index_file(1)).unwrap();
        disk.plant(index_file(0), &other[..4096].repeat(4)).unwrap();
    });
}

#[test]
fn a_timestamp_lookup_that_rebuilds_the_index_finds_the_first_record() {
    let damage = |disk: &SimDisk| disk.plant(index_file(0), &[]).unwrap();
    crash_scenario(with_indexes, damage, async |world| {
        let (store, _) = open(&world).await;
        let found = store.log(partition(0)).unwrap().offset_for_time(1).await.unwrap();
        assert_eq!(found.map(|it| it.offset), Some(Offset::ZERO));
    });
}

#[test]
fn a_restart_after_a_rebuild_that_changed_the_number_of_pages_hides_no_batch() {
    for appended in [0, 200] {
        let rebuild = async |world: World| {
            let (store, _) = open(&world).await;
            let log = create(&store, 0).await;
            log.configure(LogConfig { index_interval_bytes: 12_000, ..LogConfig::default() });
            for _ in 0..BATCHES {
                append(&store, &log, 5000).await;
            }
            store.flush().await.unwrap();
            log.configure(LogConfig::default());
            log.rebuild_index(&store.0, 0).await.unwrap();
        };
        let read = async |world: World| {
            let (store, _) = open(&world).await;
            let log = store.log(partition(0)).unwrap();
            for _ in 0..appended {
                append(&store, &log, 5000).await;
            }
            store.flush().await.unwrap();
            log.truncate(Offset::new(BATCHES as i64 - 50).unwrap()).await.unwrap();
            assert_eq!(read_all(&log).await, (BATCHES - 50, vec![]));
            assert_eq!(store.rules()[RecoveryRule::R8 as usize], 1);
        };
        crash_scenario(rebuild, |_disk| {}, read);
    }
}

#[test]
fn truncation_into_a_corrupt_region_fails_and_marks_the_loss() {
    let segment = index_file(0).with_extension("log");
    crash_scenario(
        with_indexes,
        |disk| disk.flip(&segment, 20_000, 1).unwrap(),
        async |world| {
            let (store, _) = open(&world).await;
            let log = store.log(partition(0)).unwrap();
            assert!(log.truncate(Offset::new(4).unwrap()).await.is_err());
            assert!(log.has_lost_data());
            assert_eq!(read_all(&log).await, (BATCHES - 1, vec![(3, 4)]));
        },
    );
}
