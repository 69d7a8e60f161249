//! Tests of damage to the journal: groups, superblock and journal files.

use std::time::Duration;

use super::*;
use crate::journal::superblock::RingState;
use crate::manifest::Manifest;
use crate::store::open::recover;

#[test]
fn r4_damaged_durable_group_loses_only_its_offsets() {
    // The groups are `Opened`, `Create`, then one per batch, so block 5 is the fourth batch.
    let damage = |disk: &SimDisk| disk.flip(RING, 5 * 4096 + 200, 3).unwrap();
    crash_scenario(
        async |world| some_batches(world, 10).await,
        damage,
        async |world| {
            let (store, report) = open(&world).await;
            assert_eq!(report.count(RecoveryRule::R4), 1, "{report:?}");
            assert_eq!(report.lost.len(), 1);
            assert_eq!((report.lost[0].first, report.lost[0].next), (3, 4));
            let log = store.log(partition(0)).unwrap();
            assert_eq!(read_all(&log).await, (9, vec![(3, 4)]));
            append(&store, &log, 10).await;
            drop(store);
            // The loss is reported only once, but stays quarantined.
            let (store, report) = open(&world).await;
            assert!(report.lost.is_empty(), "{report:?}");
            assert_eq!(read_all(&store.log(partition(0)).unwrap()).await, (10, vec![(3, 4)]));
        },
    );
}

#[test]
fn r4_log_whose_checkpointed_end_is_lost_accepts_appends() {
    let write = async |world: World| {
        let (store, _) = open(&world).await;
        let (log, other) = (create(&store, 0).await, create(&store, 1).await);
        append(&store, &log, 100).await;
        append(&store, &log, 10_000).await;
        for _ in 0..3 {
            append(&store, &other, 100).await;
        }
        recreate::checkpoint_without_releasing(&store).await;
    };
    // Each journal write starts a block: 0 opens the store, 1 and 2 create the logs, and 3 and 4
    // begin the first log's two batches.
    for (blocks, restarts) in [(4..5, 0), (4..5, 1), (3..5, 0)] {
        let damage = |disk: &SimDisk| {
            blocks.clone().for_each(|it| disk.flip(RING, it * 4096 + 200, 3).unwrap());
        };
        crash_scenario(write, damage, async |world| {
            for _ in 0..restarts {
                open(&world).await.0.close().await.unwrap();
            }
            let (store, _) = open(&world).await;
            let log = store.log(partition(0)).unwrap();
            let (batches, lost) = read_all(&log).await;
            assert_eq!(lost.last().map(|it| it.1), Some(2));
            append(&store, &log, 300_000).await;
            append(&store, &log, 100).await;
            store.flush().await.unwrap();
            store.close().await.unwrap();
            let (store, report) = open(&world).await;
            assert!(report.lost.is_empty(), "the loss is reported only once: {report:?}");
            assert_eq!(read_all(&store.log(partition(0)).unwrap()).await, (batches + 2, lost));
        });
    }
}

#[test]
fn a_direct_write_after_a_replayed_one_is_no_torn_tail() {
    let write = async |world: World| {
        let (store, _) = open(&world).await;
        let log = create(&store, 0).await;
        append(&store, &log, 200_000).await;
        append(&store, &log, 200_000).await;
        store.flush().await.unwrap();
        // The flusher writes this batch without a checkpoint, so replay loads it into memory.
        append(&store, &log, 20_000).await;
        log.flush_completely(&store.0).await.unwrap();
        append(&store, &log, 200_000).await;
        store.close().await.unwrap();
        let config = StoreConfig { cache_bytes: 64 << 20, ..config() };
        let (store, _) = Store::open(world.clone(), config).await.unwrap();
        let (log, mut batches) = (store.log(partition(0)).unwrap(), 4);
        while store.stats().direct_bytes == 0 {
            append(&store, &log, 70_000).await;
            batches += 1;
        }
        assert_eq!(batches, 6);
    };
    crash_scenario(
        write,
        |_disk| {},
        async |world| {
            let (store, report) = open(&world).await;
            assert_eq!(report.discarded_groups, 0, "{report:?}");
            assert_eq!(read_all(&store.log(partition(0)).unwrap()).await, (6, vec![]));
        },
    );
}

#[test]
fn r3_damaged_group_above_durable_position_is_torn_tail() {
    let damage = |disk: &SimDisk| disk.flip(RING, 11 * 4096 + 200, 3).unwrap();
    crash_scenario(
        async |world| some_batches(world, 10).await,
        damage,
        async |world| {
            let (store, report) = open(&world).await;
            assert_eq!(
                (report.count(RecoveryRule::R3), report.count(RecoveryRule::R4)),
                (1, 0),
                "{report:?}"
            );
            assert!(report.lost.is_empty());
            assert_eq!(read_all(&store.log(partition(0)).unwrap()).await, (9, vec![]));
        },
    );
}

#[test]
fn r5_swapped_groups_are_rejected() {
    crash_scenario(
        async |world| some_batches(world, 10).await,
        |disk| swap_blocks(disk, RING, 5, 6),
        async |world| {
            let (store, report) = open(&world).await;
            assert_eq!(report.count(RecoveryRule::R5), 1, "{report:?}");
            assert_eq!(read_all(&store.log(partition(0)).unwrap()).await, (8, vec![(3, 5)]));
        },
    );
}

#[test]
fn r6_unreadable_block_counts_as_damaged() {
    let damage = |disk: &SimDisk| {
        // Skip two reads of the manifest and one of the superblock. Then fail the read of the whole
        // journal file, and that of its sixth block.
        disk.fail_next(DiskOp::Read, 3, std::io::ErrorKind::Other);
        disk.fail_next(DiskOp::Read, 5, std::io::ErrorKind::Other);
    };
    crash_scenario(
        async |world| some_batches(world, 10).await,
        damage,
        async |world| {
            let (store, report) = open(&world).await;
            assert_eq!(report.count(RecoveryRule::R6), 1, "{report:?}");
            assert_eq!(read_all(&store.log(partition(0)).unwrap()).await, (9, vec![(3, 4)]));
        },
    );
}

#[test]
fn unreadable_journal_end_prevents_open() {
    let damage = |disk: &SimDisk| {
        let faults = DiskFaults { only: "ring-0".into(), read_error: 1.0, ..DiskFaults::instant() };
        disk.set_faults(faults);
    };
    crash_scenario(
        async |world| some_batches(world, 10).await,
        damage,
        async |world| {
            assert!(matches!(try_open(&world).await, Err(OpenError::Journal(_))));
        },
    );
}

#[test]
fn superblock_without_intact_copy_prevents_open() {
    let damage = |disk: &SimDisk| {
        for copy in 0..4 {
            disk.flip("/data/shards/0/superblock", copy * 4096 + 60, 1).unwrap();
        }
    };
    crash_scenario(
        async |world| some_batches(world, 3).await,
        damage,
        async |world| {
            assert!(matches!(try_open(&world).await, Err(OpenError::Journal(_))));
        },
    );
}

#[test]
fn missing_or_short_ring_file_prevents_open() {
    // All groups are in the first file, and no checkpoint covers them.
    let assert_open_fails = |damage: fn(&SimDisk), expected: &'static str| {
        crash_scenario(
            async |world| some_batches(world, 3).await,
            damage,
            async |world| match try_open(&world).await {
                Err(error @ OpenError::Ring { .. }) => {
                    assert!(error.to_string().contains(expected), "{error}");
                }
                Err(error) => panic!("{error}"),
                Ok(_) => panic!("the store opened although acknowledged data is missing"),
            },
        );
    };
    assert_open_fails(|disk| disk.lose(RING).unwrap(), "ring-0 is missing");
    assert_open_fails(
        |disk| disk.plant(RING, &[0; 8192]).unwrap(),
        "ring-0 is shorter than it was",
    );
    assert_open_fails(|disk| disk.lose("/data/shards/0/ring-3").unwrap(), "ring-3 is missing");
}

#[test]
fn zeroed_ring_file_is_reported_until_recovery_completes() {
    // All groups are in the first file, and no checkpoint covers them. Zeroing is also what the
    // error message for a missing file advises.
    let zeros = |disk: &SimDisk| disk.plant(RING, &vec![0; 256 << 10]).unwrap();
    let before = async |world| some_batches(world, 3).await;
    crash_scenario(before, zeros, async |world: World| {
        let manifest = Manifest::read(&world, Path::new("/data")).await.unwrap();
        for _ in 0..2 {
            // Simulate a start that is interrupted before it writes any group.
            let mut report = RecoveryReport::default();
            drop(recover(&world, config(), &manifest, &mut report).await.unwrap());
            assert_eq!(
                (report.lost_groups, report.count(RecoveryRule::R4)),
                (Some(1), 1),
                "{report:?}"
            );
        }
        let (store, report) = open(&world).await;
        assert_eq!((report.lost_groups, report.logs), (Some(1), 0), "{report:?}");
        append(&store, &create(&store, 0).await, 100).await;
        drop(store);
        let (store, report) = open(&world).await;
        assert_eq!(report.lost_groups, None, "{report:?}");
        assert_eq!(read_all(&store.log(partition(0)).unwrap()).await, (1, vec![]));
    });
}

#[test]
fn ring_files_of_older_release_may_start_with_zeros() {
    let downgrade = |disk: &SimDisk| {
        let path = "/data/shards/0/superblock";
        let mut bytes = disk.peek(path).unwrap();
        for copy in bytes.chunks_mut(4096) {
            copy[120..124].fill(0);
            copy[12..16].fill(0);
            crate::journal::superblock::write_checksum(copy);
        }
        disk.plant(path, &bytes).unwrap();
        for slot in 1..4 {
            disk.plant(format!("/data/shards/0/ring-{slot}"), &vec![0; 256 << 10]).unwrap();
        }
    };
    let before = async |world| some_batches(world, 3).await;
    crash_scenario(before, downgrade, async |world: World| {
        let (store, report) = open(&world).await;
        assert_eq!(report.lost_groups, None, "{report:?}");
        assert_eq!(read_all(&store.log(partition(0)).unwrap()).await, (3, vec![]));
        assert_eq!(store.0.journal.superblock.borrow().ring_state, RingState::Marked);
        let file = store.0.journal.ring.borrow().files[3].clone().unwrap();
        assert!(file.read_at(0, 8).await.unwrap().starts_with(b"CORELOGR"));
    });
}

#[test]
fn new_ring_files_are_counted_before_use() {
    let before = async |world: World| {
        let (store, _) = open(&world).await;
        let log = create(&store, 0).await;
        store.0.journal.ring.borrow_mut().slots_wanted = 8;
        // Grow twice concurrently, as the writer and the background task may.
        let (one, other) = futures_lite::future::zip(store.0.grow(true), store.0.grow(true)).await;
        assert!(one.is_ok() && other.is_ok());
        assert_eq!(store.0.journal.superblock.borrow().ring_files, 6);
        append(&store, &log, 100).await;
    };
    let after = async |world: World| {
        let (store, _) = open(&world).await;
        assert_eq!(store.0.journal.ring.borrow().slots(), 6);
        let log = store.log(partition(0)).unwrap();
        assert_eq!(read_all(&log).await, (1, vec![]));
    };
    crash_scenario(before, |_| {}, after);
    crash_scenario(
        before,
        |disk| disk.lose("/data/shards/0/ring-5").unwrap(),
        async |world: World| {
            assert!(matches!(try_open(&world).await, Err(OpenError::Ring { .. })));
        },
    );
    // A crash between creating a file and counting it: the file was never used, and is counted now.
    let uncounted = |disk: &SimDisk| {
        disk.plant("/data/shards/0/ring-6", &[7; 4096]).unwrap();
        disk.plant("/data/shards/0/ring-8", &[7; 4096]).unwrap();
    };
    crash_scenario(before, uncounted, async |world: World| {
        let (store, _) = open(&world).await;
        assert_eq!(store.0.journal.ring.borrow().slots(), 7);
        assert_eq!(store.0.journal.superblock.borrow().ring_files, 7);
        let log = store.log(partition(0)).unwrap();
        append(&store, &log, 100).await;
        assert_eq!(read_all(&log).await, (2, vec![]));
    });
}

#[test]
fn append_after_waiting_for_capacity_is_not_rejected() {
    let sim = Sim::new(3);
    // Use a disk with latency, so that the limit is reached.
    sim.disk(NodeId(0)).set_faults(DiskFaults::default());
    let result = sim.run(async |world| {
        let identity = DirectoryOwner { cluster: "test".into(), broker: BrokerId::new(1).unwrap() };
        drop(DataDir::open(&world, Path::new("/data"), &identity, 1).await.unwrap());
        let config = StoreConfig { unflushed_bytes: 128 << 10, ..config() };
        let (store, _) = Store::open(world.clone(), config).await.unwrap();
        let mut logs = Vec::new();
        for index in 0..40 {
            logs.push(create(&store, index).await);
        }
        // Append requests of eight batches, as clients send them. No request may be partly
        // rejected.
        let mut most = 0;
        for request in 0..200 {
            store.wait_for_capacity().await.unwrap();
            for log in logs.iter().cycle().skip(request * 8 % logs.len()).take(8) {
                append_without_waiting(log, 10_000);
            }
            most = most.max(store.stats().unflushed_bytes);
        }
        most
    });
    let most = result.expect("the simulation completes");
    // Unflushed data may exceed the limit by at most one request.
    assert!(most > 128 << 10, "{most}: the limit was never reached");
    assert!(most < (128 << 10) + 8 * 10_200, "{most}");
}

#[test]
fn r19_a_journal_of_another_directory_is_not_opened() {
    // Two directories of the same broker, so only their uuids differ.
    let other = Sim::new(2);
    other.run(async |world| some_batches(world, 1).await).expect("the simulation completes");
    let theirs = other.disk(NodeId(0)).peek("/data/manifest").unwrap();
    let damage = |disk: &SimDisk| disk.plant("/data/manifest", &theirs).unwrap();
    crash_scenario(
        async |world| some_batches(world, 3).await,
        damage,
        async |world| {
            assert!(matches!(try_open(&world).await, Err(OpenError::Mixed(0))));
        },
    );
}

#[test]
fn r19_a_journal_of_another_shard_is_not_opened() {
    let damage = |disk: &SimDisk| {
        for name in ["superblock", "ring-0", "ring-1", "ring-2", "ring-3"] {
            let bytes = disk.peek(format!("/data/shards/0/{name}")).unwrap();
            disk.plant(format!("/data/shards/1/{name}"), &bytes).unwrap();
        }
    };
    crash_scenario(
        async |world| some_batches(world, 3).await,
        damage,
        async |world| {
            drop(open(&world).await);
            let config = StoreConfig { shard: ShardId(1), ..config() };
            let opened = Store::open(world.clone(), config).await;
            assert!(matches!(opened, Err(OpenError::Mixed(1))));
        },
    );
}

#[test]
fn slow_log_tail_is_repeated_in_journal_and_flushed_once_idle() {
    let before = async |world: World| {
        let (store, _) = open(&world).await;
        let (hot, slow, still) =
            (create(&store, 0).await, create(&store, 1).await, create(&store, 2).await);
        append(&store, &still, 100).await;
        for _ in 0..20 {
            append(&store, &slow, 50).await;
            for _ in 0..20 {
                append(&store, &hot, 5000).await;
            }
        }
        let stats = store.stats();
        assert!(stats.checkpoints > 5, "the ring wrapped around: {stats:?}");
        assert!(stats.repeated_bytes > 0, "{stats:?}");
        let exists = async |index| {
            let segment = index_file(index).with_extension("log");
            world.disk().exists(segment).await.unwrap()
        };
        assert!(!exists(1).await, "bytes were added in every lap");
        assert!(exists(2).await, "nothing was added");
    };
    crash_scenario(
        before,
        |_| {},
        async |world| {
            let (store, report) = open(&world).await;
            assert!(report.lost.is_empty(), "{report:?}");
            for (index, batches) in [(0, 400), (1, 20), (2, 1)] {
                let log = store.log(partition(index)).unwrap();
                assert_eq!(read_all(&log).await, (batches, vec![]), "log {index}");
                append(&store, &log, 10).await;
            }
        },
    );
}

#[test]
fn clean_shutdown_marker_is_ignored_once_groups_follow() {
    let before = async |world: World| {
        some_batches(world.clone(), 2).await;
        let (store, _) = open(&world).await;
        store.close().await.unwrap();
        let (store, report) = open(&world).await;
        assert!(report.clean);
        append(&store, &store.log(partition(0)).unwrap(), 100).await;
    };
    crash_scenario(
        before,
        |_| {},
        async |world| {
            let (store, _) = open(&world).await;
            assert_eq!(read_all(&store.log(partition(0)).unwrap()).await, (3, vec![]));
        },
    );
}

#[test]
fn short_write_is_retried() {
    let sim = Sim::new(1);
    let disk = sim.disk(NodeId(0));
    disk.set_faults(DiskFaults::instant());
    let faults = disk.clone();
    sim.run(async |world| {
        let (store, _) = open(&world).await;
        let log = create(&store, 0).await;
        append(&store, &log, 30_000).await;
        let short = DiskFaults { only: ".log".into(), write_short: 1.0, ..DiskFaults::instant() };
        faults.set_faults(short);
        let flushed = world.timeout(Duration::from_millis(200), store.flush()).await;
        assert!(flushed.is_err(), "nothing was flushed");
        faults.set_faults(DiskFaults::instant());
        store.flush().await.unwrap();
        assert_eq!(read_all(&log).await, (1, vec![]));
        assert!(store.fenced().is_none());
    })
    .unwrap();
}

#[test]
fn group_interval_delays_only_small_consecutive_groups() {
    let interval = Duration::from_secs(1);
    Sim::new(1)
        .run(async |world| {
            let identity =
                DirectoryOwner { cluster: "test".into(), broker: BrokerId::new(1).unwrap() };
            drop(DataDir::open(&world, Path::new("/data"), &identity, 1).await.unwrap());
            let mut paced = config();
            paced.tuning.group_interval = interval;
            let (store, _) = Store::open(world.clone(), paced).await.unwrap();
            let log = create(&store, 0).await;
            world.sleep(5 * interval).await;
            for (bytes, intervals) in [(10, 0.0), (10, 1.0), (8_000, 0.0), (10, 1.0)] {
                let began = world.now();
                append(&store, &log, bytes).await;
                assert_eq!(world.now().since(began).div_duration_f64(interval).round(), intervals);
            }
        })
        .unwrap();
}

/// Damages the journal groups in these blocks. Blocks 0 and 1 hold `Opened` and `Create`.
fn damage_groups(disk: &SimDisk, blocks: std::ops::Range<u64>) {
    blocks.for_each(|block| disk.flip(RING, block * 4096 + 20, 3).unwrap());
}

/// The group after a gap lists the offsets of only the last missing group.
#[test]
fn r4_roll_after_missing_groups_reveals_the_lost_offsets() {
    let write = async |world: World| {
        let (store, _) = open(&world).await;
        let (log, other) = (create(&store, 0).await, create(&store, 1).await);
        for log in [&log, &log, &other] {
            append(&store, log, 100).await;
        }
        log.roll(&store.0, 2, 0);
        for _ in 0..3 {
            append(&store, &other, 100).await;
        }
    };
    let check = async |world: World| {
        let (store, _) = open(&world).await;
        let log = store.log(partition(0)).unwrap();
        append(&store, &log, 100).await;
        assert_eq!(read_all(&log).await, (2, vec![(1, 2)]));
    };
    crash_scenario(write, |disk| damage_groups(disk, 4..6), check);
}

/// The damaged journal groups held either two appends or a truncation by two records. The entry
/// that starts the next leader epoch survives, so its offset differs from the recovered log end.
#[test]
fn r9_records_keep_their_leader_epoch_after_missing_groups() {
    for (is_truncated, missing) in [(false, 7..10), (true, 7..9)] {
        let write = async |world: World| {
            let (store, _) = open(&world).await;
            let (log, other) = (create(&store, 0).await, create(&store, 1).await);
            for _ in 0..4 {
                append(&store, &log, 100).await;
            }
            if is_truncated {
                log.truncate(Offset::new(2).unwrap()).await.unwrap();
            } else {
                append(&store, &log, 100).await;
                append(&store, &log, 100).await;
            }
            append(&store, &other, 100).await;
            store.durable(log.start_epoch(LeaderEpoch::new(7).unwrap()).unwrap()).await.unwrap();
            for _ in 0..3 {
                append(&store, &other, 100).await;
            }
        };
        let check = async |world: World| {
            let (store, _) = open(&world).await;
            let log = store.log(partition(0)).unwrap();
            assert_eq!(log.log_end_offset().get(), 4);
            assert_eq!(log.latest_epochs(9), [(0, 0), (7, 4)], "{is_truncated}");
        };
        crash_scenario(write, |disk| damage_groups(disk, missing.clone()), check);
    }
}

/// The damaged journal groups truncated a record and appended another of the same size. Later
/// entries therefore fit the old record, and recovery cannot detect that it is the wrong one.
#[test]
fn r4_log_that_changed_after_missing_groups_is_incomplete_until_it_is_emptied() {
    let write = async |world: World| {
        let (store, _) = open(&world).await;
        let (log, idle) = (create(&store, 0).await, create(&store, 1).await);
        let other = create(&store, 2).await;
        append(&store, &idle, 100).await;
        append(&store, &log, 100).await;
        log.truncate(Offset::ZERO).await.unwrap();
        for log in [&log, &other, &log, &log, &log] {
            append(&store, log, 100).await;
        }
    };
    let check = async |world: World| {
        for is_emptied in [false, false, true] {
            let (store, _) = open(&world).await;
            let log = store.log(partition(0)).unwrap();
            assert_eq!((log.has_lost_data(), log.lost_ranges()), (true, vec![]));
            assert!(!store.log(partition(1)).unwrap().has_lost_data());
            if is_emptied {
                log.start_at(Offset::ZERO).await.unwrap();
                assert!(!log.has_lost_data());
            }
            store.close().await.unwrap();
        }
        assert!(!open(&world).await.0.log(partition(0)).unwrap().has_lost_data());
    };
    crash_scenario(write, |disk| damage_groups(disk, 6..9), check);
}

#[test]
fn r4_truncation_in_a_missing_segment_reveals_the_lost_offsets() {
    let write = async |world: World| {
        let (store, _) = open(&world).await;
        let (log, other) = (create(&store, 0).await, create(&store, 1).await);
        append(&store, &log, 100).await;
        log.roll(&store.0, 1, 0);
        for log in [&log, &log, &log, &other, &other] {
            append(&store, log, 100).await;
        }
        log.truncate(Offset::new(3).unwrap()).await.unwrap();
        for _ in 0..3 {
            append(&store, &other, 100).await;
        }
    };
    let check = async |world: World| {
        let (store, _) = open(&world).await;
        assert_eq!(read_all(&store.log(partition(0)).unwrap()).await, (1, vec![(1, 3)]));
    };
    crash_scenario(write, |disk| damage_groups(disk, 4..8), check);
}

#[test]
fn r12_emptied_log_is_online_again() {
    Sim::new(1)
        .run(async |world| {
            let (store, _) = open(&world).await;
            let log = create(&store, 0).await;
            log.set_offline();
            log.start_at(Offset::new(20).unwrap()).await.unwrap();
            append(&store, &log, 100).await;
            assert_eq!(log.log_end_offset().get(), 21);
        })
        .unwrap();
}

#[test]
fn r4_missing_truncation_keeps_the_index_regions_below_it() {
    let write = async |world: World| {
        let (store, _) = open(&world).await;
        let log = create(&store, 0).await;
        // Two batches fill an index region.
        for _ in 0..6 {
            append(&store, &log, 3_000).await;
        }
        log.truncate(Offset::new(3).unwrap()).await.unwrap();
        for _ in 0..3 {
            append(&store, &log, 200).await;
        }
    };
    let check = async |world: World| {
        let (store, _) = open(&world).await;
        let log = store.log(partition(0)).unwrap();
        assert_eq!(read_all(&log).await, (5, vec![(2, 3)]));
        // This is how a follower repairs its log.
        log.truncate(Offset::new(2).unwrap()).await.unwrap();
        append(&store, &log, 200).await;
        assert_eq!(read_all(&log).await, (3, vec![]));
    };
    crash_scenario(write, |disk| damage_groups(disk, 8..9), check);
}

#[test]
fn r4_missing_truncation_does_not_bring_records_back() {
    let write = async |world: World| {
        let (store, _) = open(&world).await;
        let log = create(&store, 0).await;
        for _ in 0..4 {
            append(&store, &log, 100).await;
        }
        log.truncate(Offset::new(2).unwrap()).await.unwrap();
        for _ in 0..3 {
            append(&store, &log, 200).await;
        }
    };
    let check = async |world: World| {
        for _ in 0..2 {
            let (store, _) = open(&world).await;
            let log = store.log(partition(0)).unwrap();
            let limit = ReadLimit { max_bytes: 1, end: log.log_end_offset(), at_least_one: true };
            let read = log.read(Offset::new(2).unwrap(), limit).await.unwrap();
            assert_eq!(read.slices.iter().map(|it| it.len()).sum::<usize>(), batch_of(200).len());
            assert_eq!(read_all(&log).await, (3, vec![(0, 2)]));
            store.close().await.unwrap();
        }
    };
    crash_scenario(write, |disk| damage_groups(disk, 6..7), check);
}
