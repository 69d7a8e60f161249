//! Tests of the recovery rules, each triggered by injecting damage into the simulated disk.

use std::path::{Path, PathBuf};

use protocol::batch::builder::BatchBuilder;
use protocol::batch::{Compression, RawBatch};
use protocol::epoch::LeaderEpoch;
use protocol::ids::{BrokerId, PartitionIndex, TopicId, TopicPartition};
use protocol::offset::Offset;
use runtime::sim::{DiskFaults, DiskOp, Latency, NodeId, Sim, SimDisk};
use runtime::{ShardId, World};

use crate::{
    AppendContext, AppendOrigin, DataDir, DirectoryOwner, Log, LogConfig, OpenError, ReadError,
    ReadLimit, RecoveryReport, RecoveryRule, Store, StoreConfig, Ticket,
};

mod budget;
mod cache;
mod flusher;
mod index;
mod journal;
mod order;
mod producers;
mod read_ahead;
mod recreate;
mod reshard;
mod scheduler;
mod transactions;
mod transfer;
mod write_cache;

const RING: &str = "/data/shards/0/ring-0";

fn config() -> StoreConfig {
    let mut config = StoreConfig::new("/data", ShardId(0));
    config.tuning.ring_file_bytes = 256 << 10;
    config.tuning.group_bytes = 32 << 10;
    config.tuning.direct_bytes = 64 << 10;
    config.tuning.chunk_bytes = 16 << 10;
    config.journal_bytes = 1 << 20;
    config.cache_bytes = 0;
    config
}

fn partition(index: i32) -> TopicPartition {
    let index = PartitionIndex::new(index).unwrap();
    TopicPartition { topic: TopicId::new([7; 16]), index }
}

async fn try_open(world: &World) -> Result<(Store, RecoveryReport), OpenError> {
    let identity = DirectoryOwner { cluster: "test".into(), broker: BrokerId::new(1).unwrap() };
    drop(DataDir::open(world, Path::new("/data"), &identity, 1).await?);
    Store::open(world.clone(), config()).await
}

async fn open(world: &World) -> (Store, RecoveryReport) {
    try_open(world).await.expect("the store opens")
}

/// Appends a batch with one record of `bytes` bytes and returns its ticket, without waiting.
fn append_without_waiting(log: &Log, bytes: usize) -> Ticket {
    append_batch(log, &batch_of(bytes))
}

/// Builds a batch with one record of `bytes` bytes.
fn batch_of(bytes: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.append(None, Some(&vec![9; bytes]), &[], 1_700_000_000_000).unwrap();
    let mut batch = Vec::new();
    builder.build(&mut batch).unwrap();
    batch
}

fn append_batch(log: &Log, batch: &[u8]) -> Ticket {
    let context = AppendContext {
        epoch: LeaderEpoch::ZERO,
        now_ms: 1_700_000_000_000,
        origin: AppendOrigin::Client,
        max_timestamp: None,
    };
    log.append(&RawBatch(batch).check().unwrap(), context).unwrap().ticket
}

async fn append(store: &Store, log: &Log, bytes: usize) {
    store.durable(append_without_waiting(log, bytes)).await.unwrap();
}

async fn create(store: &Store, index: i32) -> Log {
    store.create(partition(index), LogConfig::default(), LeaderEpoch::ZERO).await.unwrap()
}

/// Reads the whole log. Returns the number of batches read and the lost offset ranges.
async fn read_all(log: &Log) -> (usize, Vec<(i64, i64)>) {
    let (mut from, end) = (log.log_start_offset(), log.log_end_offset());
    let (mut batches, mut lost) = (0, Vec::new());
    while from < end {
        let limit = ReadLimit { max_bytes: 1, end, at_least_one: true };
        match log.read(from, limit).await {
            Ok(outcome) => {
                assert!(outcome.next > from, "{from} of {end}");
                batches += 1;
                from = outcome.next;
            }
            Err(ReadError::Lost(range)) => {
                from = Offset::new(range.end).unwrap();
                lost.push((range.start, range.end));
            }
            Err(error) => panic!("{error}"),
        }
    }
    (batches, lost)
}

/// Runs `before`, kills the process, applies `damage` to the disk, and then runs `after`.
fn crash_scenario<T>(
    before: impl AsyncFnOnce(World),
    damage: impl FnOnce(&SimDisk),
    after: impl AsyncFnOnce(World) -> T,
) -> T {
    let sim = Sim::new(1);
    sim.disk(NodeId(0)).set_faults(DiskFaults::instant());
    sim.run(|world| before(world)).expect("the simulation completes");
    sim.kill(NodeId(0));
    let disk = sim.disk(NodeId(0)).kill();
    damage(&disk);
    sim.set_disk(NodeId(0), disk);
    sim.run(|world| after(world)).expect("the simulation completes")
}

/// Creates one log with `count` batches, each in its own journal group.
async fn some_batches(world: World, count: usize) {
    let (store, _) = open(&world).await;
    let log = create(&store, 0).await;
    for _ in 0..count {
        append(&store, &log, 100).await;
    }
}

fn swap_blocks(disk: &SimDisk, path: &str, a: usize, b: usize) {
    let mut bytes = disk.peek(path).unwrap();
    let block: Vec<u8> = bytes[a * 4096..][..4096].to_vec();
    bytes.copy_within(b * 4096..(b + 1) * 4096, a * 4096);
    bytes[b * 4096..][..4096].copy_from_slice(&block);
    disk.plant(path, &bytes).unwrap();
}

fn index_file(index: i32) -> PathBuf {
    let dir = Path::new("/data/topics/07070707-0707-0707-0707-070707070707");
    dir.join(index.to_string()).join("00000000000000000000.index")
}

/// Enough batches for several index pages.
const BATCHES: usize = 400;

/// Creates two fully flushed logs with several index pages each.
async fn with_indexes(world: World) {
    let (store, _) = open(&world).await;
    for index in 0..2 {
        let log = create(&store, index).await;
        for _ in 0..BATCHES {
            append(&store, &log, 5000).await;
        }
    }
    store.flush().await.unwrap();
}

#[test]
fn flipped_bit_in_segment_is_never_served() {
    let segment = index_file(0).with_extension("log");
    crash_scenario(
        with_indexes,
        |disk| disk.flip(&segment, 20_000, 1).unwrap(),
        async |world| {
            let (store, _) = open(&world).await;
            let (batches, lost) = read_all(&store.log(partition(0)).unwrap()).await;
            assert_eq!((batches, lost), (BATCHES - 1, vec![(3, 4)]));
            assert_eq!(store.rules()[RecoveryRule::R4 as usize], 1);
        },
    );
}

#[test]
fn verify_checks_active_segment_with_single_record() {
    let segment = index_file(0).with_extension("log");
    let one_batch = async |world| {
        let (store, _) = open(&world).await;
        append(&store, &create(&store, 0).await, 100).await;
        store.flush().await.unwrap();
    };
    for is_damaged in [false, true] {
        let damage = |disk: &SimDisk| {
            if is_damaged {
                disk.flip(&segment, 100, 1).unwrap();
            }
        };
        crash_scenario(one_batch, damage, async |world| {
            let (store, _) = open(&world).await;
            let log = store.log(partition(0)).unwrap();
            assert_eq!(log.verify(Offset::ZERO, 1).await.unwrap(), Offset::new(1));
            assert_eq!(log.verify(Offset::new(1).unwrap(), 1).await.unwrap(), None);
            assert_eq!(log.has_lost_data(), is_damaged);
        });
    }
}

#[test]
fn log_restarted_during_read_survives_crash() {
    let seeds = if std::env::var_os("CORELOG_QUICK").is_some() { 50 } else { 200 };
    for seed in 0..seeds {
        let sim = Sim::new(seed);
        let restart = || {
            sim.kill(NodeId(0));
            sim.set_disk(NodeId(0), sim.disk(NodeId(0)).kill());
        };
        sim.run(with_indexes).unwrap();
        restart();
        sim.run(async |world| {
            let (store, _) = open(&world).await;
            let log = store.log(partition(0)).unwrap();
            // The reader opens the files, which are then deleted and recreated under the same name.
            let reader = log.clone();
            world.spawn(runtime::TaskClass::Background, async move {
                drop(reader.verify(Offset::ZERO, 1).await);
            });
            world.sleep(std::time::Duration::from_micros(seed)).await;
            log.start_at(Offset::ZERO).await.unwrap();
            for _ in 0..3 {
                append(&store, &log, 5000).await;
            }
            store.flush().await.unwrap();
        })
        .unwrap();
        restart();
        let found = sim.run(async |world| {
            let (store, _) = open(&world).await;
            read_all(&store.log(partition(0)).unwrap()).await
        });
        assert_eq!(found.unwrap(), (3, vec![]), "seed {seed}");
    }
}

#[test]
fn r10_one_intact_checkpoint_copy_is_enough() {
    let damage = |disk: &SimDisk| {
        let newest =
            disk.files().into_iter().filter(|path| path.extension().is_some_and(|it| it == "a"));
        let newest = newest.max_by_key(|path| {
            path.file_stem().unwrap().to_str().unwrap()["checkpoint-".len()..]
                .parse::<u64>()
                .unwrap()
        });
        disk.flip(newest.unwrap(), 70, 1).unwrap();
    };
    crash_scenario(with_indexes, damage, async |world| {
        let (store, report) = open(&world).await;
        assert_eq!(report.count(RecoveryRule::R10), 1);
        assert_eq!(read_all(&store.log(partition(0)).unwrap()).await, (BATCHES, vec![]));
    });
}

/// Checkpoints a log state modified by `corrupt`, checks that recovery applies `rule`, and returns
/// whether the log is offline.
fn recover_corrupt_state(
    rule: RecoveryRule,
    corrupt: fn(&mut crate::log::state::LogState),
) -> bool {
    crash_scenario(
        async |world| {
            let (store, _) = open(&world).await;
            let log = create(&store, 0).await;
            append(&store, &log, 100).await;
            log.with_state_mut(corrupt);
            store.flush().await.unwrap();
        },
        |_| {},
        async |world| {
            let (store, report) = open(&world).await;
            assert_eq!(report.count(rule), 1, "{report:?}");
            store.log(partition(0)).unwrap().is_offline()
        },
    )
}

#[test]
fn r9_r11_r12_inconsistent_log_state_is_detected() {
    assert!(!recover_corrupt_state(RecoveryRule::R9, |state| {
        state.epochs = crate::log::epochs::LeaderEpochCache::from_pairs(vec![(3, 900), (1, 2)]);
    }));
    assert!(!recover_corrupt_state(RecoveryRule::R11, |state| state.high_watermark = 77));
    assert!(recover_corrupt_state(RecoveryRule::R12, |state| state.log_start = 50));
}

#[test]
fn r13_short_segment_file_is_quarantined() {
    let segment = index_file(0).with_extension("log");
    crash_scenario(
        with_indexes,
        |disk| disk.plant(&segment, &[0; 8192]).unwrap(),
        async |world| {
            let (store, _) = open(&world).await;
            let log = store.log(partition(0)).unwrap();
            let (_, lost) = read_all(&log).await;
            assert_eq!(lost.last().map(|it| it.1), Some(BATCHES as i64), "{lost:?}");
            assert_eq!(store.rules()[RecoveryRule::R13 as usize], 1);
            assert_eq!(log.log_end_offset().get(), BATCHES as i64, "nothing is renumbered");
            assert_eq!(read_all(&store.log(partition(1)).unwrap()).await, (BATCHES, vec![]));
        },
    );
}

#[test]
fn r13_a_file_that_lacks_only_padding_loses_nothing() {
    let segment = index_file(0).with_extension("log");
    let write = async |world: World| {
        let (store, _) = open(&world).await;
        append(&store, &create(&store, 0).await, 100).await;
        store.flush().await.unwrap();
    };
    let cut = |disk: &SimDisk| disk.plant(&segment, &disk.peek(&segment).unwrap()[..3000]).unwrap();
    crash_scenario(write, cut, async |world| {
        let (store, _) = open(&world).await;
        let log = store.log(partition(0)).unwrap();
        // This batch starts in the next block and is not flushed, so `verify` reads the first batch
        // from the truncated file and this one from memory.
        append_without_waiting(&log, 100);
        assert_eq!(log.verify(Offset::ZERO, 1 << 20).await.unwrap(), Offset::new(2));
        assert!(!log.has_lost_data());
    });
}

#[test]
fn r13_a_short_file_is_noticed_if_a_write_extends_it_before_any_read() {
    let segment = index_file(0).with_extension("log");
    let write = async |world: World| {
        let (store, _) = open(&world).await;
        let log = create(&store, 0).await;
        append(&store, &log, 100).await;
        append(&store, &log, 100).await;
        store.flush().await.unwrap();
    };
    let kept = batch_of(100).len();
    let cut = |disk: &SimDisk| disk.plant(&segment, &disk.peek(&segment).unwrap()[..kept]).unwrap();
    crash_scenario(write, cut, async |world| {
        let (store, _) = open(&world).await;
        let log = store.log(partition(0)).unwrap();
        append(&store, &log, 100).await;
        store.flush().await.unwrap();
        assert!(log.has_lost_data());
    });
}

#[test]
fn r14_r15_unknown_files_are_moved_not_deleted() {
    let damage = |disk: &SimDisk| {
        disk.plant(index_file(0).with_file_name("what.is.this"), b"?").unwrap();
        disk.plant(index_file(9).with_extension("log"), b"whose?").unwrap();
        disk.plant("/data/topics/not-a-topic/x", b"!").unwrap();
    };
    crash_scenario(with_indexes, damage, async |world| {
        let (store, _) = open(&world).await;
        read_all(&store.log(partition(0)).unwrap()).await;
        assert_eq!(store.rules()[RecoveryRule::R14 as usize], 1);
        let known = store.logs().into_iter().map(|log| log.partition()).collect();
        let swept = DataDir::sweep(&world, Path::new("/data"), &known).await.unwrap();
        assert_eq!(swept, crate::SweepReport { strays: 1, lost: 1 });
        store.move_to_stray(partition(1)).await.unwrap();
        world.sleep(std::time::Duration::from_millis(10)).await;
        assert_eq!(store.rules()[RecoveryRule::R15 as usize], 1);
        let stray = world.disk().list("/data/.stray").await.unwrap();
        assert_eq!(stray.len(), 2, "{stray:?}");
        assert_eq!(world.disk().list("/data/.lost").await.unwrap().len(), 2);
    });
}

#[test]
fn r15_stray_log_keeps_its_unflushed_data() {
    let sim = Sim::new(1);
    sim.run(async |world| {
        let (store, _) = open(&world).await;
        let log = create(&store, 3).await;
        append(&store, &log, 100).await;
        store.move_to_stray(partition(3)).await.unwrap();
        world.sleep(std::time::Duration::from_millis(10)).await;
        let stray = world.disk().list("/data/.stray").await.unwrap();
        let kept = Path::new("/data/.stray").join(&stray[0]);
        let files = world.disk().list(&kept).await.unwrap();
        let segment = files.iter().find(|name| name.ends_with(".log")).expect("a segment");
        let bytes = world.disk().read_to_end(kept.join(segment), 1 << 20).await.unwrap();
        assert!(RawBatch::split_first(&bytes).is_ok(), "the segment contains the batch");
    })
    .unwrap();
}

#[test]
fn failed_sync_or_write_fences_store_permanently() {
    for op in [DiskOp::Sync, DiskOp::Write] {
        let sim = Sim::new(1);
        let disk = sim.disk(NodeId(0));
        sim.run(async |world| {
            let (store, _) = open(&world).await;
            let log = create(&store, 0).await;
            append(&store, &log, 100).await;
            store.flush().await.unwrap();
            append(&store, &log, 100).await;
            disk.fail_next(op, 0, std::io::ErrorKind::Other);
            assert!(store.flush().await.is_err());
            assert!(store.fenced().is_some());
            let ticket = store.newest_ticket();
            assert!(store.durable(Ticket(ticket.0 + 1)).await.is_err());
            assert!(
                store.create(partition(1), LogConfig::default(), LeaderEpoch::ZERO).await.is_err()
            );
        })
        .unwrap();
    }
}

#[test]
fn full_disk_rejects_appends_serves_reads_and_recovers() {
    let sim = Sim::new(1);
    let disk = sim.disk(NodeId(0));
    disk.set_faults(DiskFaults { capacity_bytes: Some(3 << 20), ..DiskFaults::instant() });
    sim.run(async |world| {
        let (store, _) = open(&world).await;
        let log = create(&store, 0).await;
        let mut builder = BatchBuilder::new(Compression::None);
        builder.append(None, Some(&vec![9; 10_000]), &[], 1_700_000_000_000).unwrap();
        let mut batch = Vec::new();
        builder.build(&mut batch).unwrap();
        let context = AppendContext {
            epoch: LeaderEpoch::ZERO,
            now_ms: 1_700_000_000_000,
            origin: AppendOrigin::Client,
            max_timestamp: None,
        };
        let mut taken = 0;
        loop {
            match log.append(&RawBatch(&batch).check().unwrap(), context) {
                Ok(_) => taken += 1,
                Err(crate::AppendError::Full) => break,
                Err(error) => panic!("{error}"),
            }
            world.sleep(std::time::Duration::from_micros(300)).await;
            assert!(taken < 2000, "the disk never fills");
        }
        assert!(store.fenced().is_none(), "{:?}", store.fenced());
        let limit = ReadLimit { max_bytes: 1, end: log.durable_offset(), at_least_one: true };
        assert!(log.read(Offset::ZERO, limit).await.unwrap().bytes > 10_000);
        disk.set_faults(DiskFaults::instant());
        store.wait_for_capacity().await.unwrap();
        append(&store, &log, 100).await;
        assert_eq!(read_all(&log).await, (taken + 1, vec![]));
    })
    .unwrap();
}
