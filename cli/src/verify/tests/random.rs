//! Verifies the directories that random sequences of valid storage operations leave behind, after a
//! clean shutdown and after a kill.

use std::time::Duration;

use futures_lite::future::or;
use protocol::batch::RawBatch;
use protocol::batch::builder::BatchBuilder;
use protocol::batch::compress::Compression;
use protocol::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};
use runtime::sim::{DiskFaults, NodeId, Sim};
use runtime::{TaskClass, World};
use storage::{AppendContext, AppendOrigin, CompactionConfig, DataDir, Log, LogConfig, Store};

use super::super::check;
use super::resharded::{config, copy_out, open};

const PARTITIONS: u64 = 3;
const STARTS: u64 = 6;

fn below(world: &World, bound: u64) -> u64 {
    world.random() % bound
}

/// A random offset from the log start offset to `end`.
fn offset_up_to(world: &World, log: &Log, end: Offset) -> Offset {
    let start = log.log_start_offset();
    start.plus(below(world, (end.get() - start.get()).unsigned_abs() + 1) as u32)
}

fn log_config(partition: TopicPartition, is_busy: bool) -> LogConfig {
    let compaction = CompactionConfig { dirty_ratio_min: 0.0, ..CompactionConfig::default() };
    LogConfig {
        segment_bytes: if is_busy { 300_000 } else { 12_000 },
        retention_ms: -1,
        compaction: (partition.index.get() > 0).then_some(compaction),
        ..LogConfig::default()
    }
}

fn epoch_after(log: &Log, step: u64) -> LeaderEpoch {
    LeaderEpoch::new(log.leader_epoch().map_or(0, LeaderEpoch::get) + step as i32).unwrap()
}

/// Appends batches as a follower does: with offset gaps, and sometimes in a new leader epoch.
fn append(world: &World, log: &Log) {
    let epoch = epoch_after(log, below(world, 4) / 3);
    for _ in 0..=below(world, 6) {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.set_offset_and_epoch(log.log_end_offset().plus(below(world, 4) as u32 / 3), epoch);
        for _ in 0..=below(world, 3) {
            let value = vec![7; [10, 500, 3_500][below(world, 3) as usize]];
            builder.append(Some(&[below(world, 4) as u8]), Some(&value), &[], 1_000).unwrap();
        }
        let mut batch = Vec::new();
        builder.build(&mut batch).unwrap();
        let origin = AppendOrigin::Replica;
        let context = AppendContext { epoch, now_ms: 1_000, origin, max_timestamp: None };
        log.append(&RawBatch(&batch).check().unwrap(), context).unwrap();
    }
}

async fn step(world: &World, stores: &[Store], is_busy: bool) {
    let index = PartitionIndex::new(below(world, PARTITIONS) as i32).unwrap();
    let id = TopicPartition { topic: TopicId::new([7; 16]), index };
    let Some((store, log)) = stores.iter().find_map(|it| Some((it, it.log(id)?))) else {
        if !stores.iter().any(|it| it.has_files_of(id)) {
            let store = &stores[below(world, stores.len() as u64) as usize];
            store.create(id, log_config(id, is_busy), LeaderEpoch::ZERO).await.unwrap();
        }
        return;
    };
    log.configure(log_config(id, is_busy));
    match below(world, if is_busy { 60 } else { 20 }) {
        0 => store.delete(id).await.unwrap(),
        1 => store.flush().await.unwrap(),
        2 => drop(log.start_epoch(epoch_after(&log, 1)).unwrap()),
        3 | 4 => log.truncate(offset_up_to(world, &log, log.log_end_offset())).await.unwrap(),
        5 => log.start_at(Offset::ZERO.plus(below(world, 200) as u32)).await.unwrap(),
        6 => drop(log.trim(offset_up_to(world, &log, log.durable_offset())).unwrap()),
        7 => store.tick(2_000).await.unwrap(),
        8 | 9 => {
            store.durable(log.last_ticket()).await.unwrap();
            log.update_high_watermark(log.durable_offset());
            store.compact(2_000).await.unwrap();
        }
        10 | 11 => store.durable(log.last_ticket()).await.unwrap(),
        20..30 => {
            let store = store.clone();
            // The flush fails if the store is closed first.
            world.spawn(TaskClass::Serve, async move { _ = store.flush().await });
        }
        30.. => {
            append(world, &log);
            store.durable(log.last_ticket()).await.unwrap();
        }
        _ => append(world, &log),
    }
}

/// One run of a broker, which may change the number of shards first. If it `is_busy`, it appends
/// while it flushes, so that it may stop with a direct write in a file that lacks earlier bytes.
async fn run_broker(world: &World, is_busy: bool) {
    let mut dir = open(world, 1).await;
    let shards = 1 + below(world, 2) as u16;
    if dir.manifest.shards != u32::from(shards) {
        let shard_of = |all: &[TopicPartition]| {
            all.iter().map(|id| id.index.get().unsigned_abs() % u32::from(shards)).collect()
        };
        dir.set_shards(world, &config(0), shards.into(), shard_of).await.unwrap();
        DataDir::remove_old_journals(world, &config(0).dir).await.unwrap();
    }
    let mut stores = Vec::new();
    for shard in 0..shards {
        stores.push(Store::open(world.clone(), config(shard)).await.unwrap().0);
    }
    for _ in 0..below(world, 50) {
        step(world, &stores, is_busy).await;
    }
    for store in stores {
        store.close().await.unwrap();
    }
}

fn check_seed(seed: u64) -> Result<(), String> {
    let sim = Sim::new(seed);
    sim.run(async |world| drop(open(&world, 1).await)).unwrap();
    let mut disk = sim.disk(NodeId(0));
    let (mut was_killed, is_busy) = (false, seed % 4 == 1);
    for start in 0..STARTS {
        let sim = Sim::new(seed * STARTS + start);
        disk = disk.kill();
        sim.set_disk(NodeId(0), disk.clone());
        let running = disk.clone();
        let is_clean = sim.run(async move |world| {
            // The first start creates the journal, without which there is nothing to verify.
            let halt_after_ops = (start > 0 && below(&world, 2) == 0).then(|| below(&world, 300));
            let (outlier, outlier_time) = (0.1, Duration::from_millis(20));
            let faults = match is_busy {
                true => DiskFaults { outlier, outlier_time, ..DiskFaults::default() },
                false => DiskFaults::instant(),
            };
            running.set_faults(DiskFaults { halt_after_ops, ..faults });
            let closed = async {
                run_broker(&world, is_busy).await;
                true
            };
            let killed = async {
                running.halted().await;
                false
            };
            or(closed, killed).await
        });
        let is_clean = is_clean.unwrap();
        let copy = tempfile::tempdir().unwrap();
        copy_out(&disk, copy.path());
        // A kill can leave a file that no journal entry explains, until the broker moves it to
        // `.lost` (recovery rule R14). The verifier cannot distinguish it from a lost segment.
        was_killed |= !is_clean;
        let mut findings = check(copy.path()).unwrap().findings.into_iter();
        if let Some(finding) = findings.find(|it| !was_killed || it.message != "unknown file") {
            return Err(format!("CORELOG_SEED={seed}, start {start}, clean {is_clean}: {finding}"));
        }
    }
    Ok(())
}

#[test]
fn valid_operations_leave_no_findings() {
    // Some seeds that once failed come first. CORELOG_SEED selects one seed or a list.
    let listed = std::env::var("CORELOG_SEED").ok();
    let seeds: Vec<u64> = match &listed {
        Some(list) => list.split(',').map(|it| it.parse().unwrap()).collect(),
        None => [117, 140, 143, 178, 245, 247, 3401].into_iter().chain(0..50).collect(),
    };
    let failures: Vec<String> = seeds.into_iter().filter_map(|it| check_seed(it).err()).collect();
    assert!(failures.is_empty(), "{failures:#?}");
}
