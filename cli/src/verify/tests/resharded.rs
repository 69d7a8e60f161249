//! Verifies a data directory after interrupting a change of the shard count at every possible
//! point.

use std::fs;
use std::path::Path;

use futures_lite::future::or;
use protocol::batch::RawBatch;
use protocol::batch::builder::BatchBuilder;
use protocol::batch::compress::Compression;
use protocol::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};
use runtime::sim::{DiskFaults, NodeId, Sim, SimDisk};
use runtime::{ShardId, World};
use storage::{
    AppendContext, AppendOrigin, DataDir, DirectoryOwner, LogConfig, Store, StoreConfig,
};

use super::super::check;

const PARTITIONS: i32 = 5;
const BATCHES: usize = 12;
const LOG_START: i64 = 7;

pub(super) fn config(shard: u16) -> StoreConfig {
    let mut config = StoreConfig::new("/data", ShardId(shard));
    config.tuning.ring_file_bytes = 64 << 10;
    config.tuning.group_bytes = 16 << 10;
    config.tuning.direct_bytes = 8 << 10;
    config.journal_bytes = 256 << 10;
    config
}

pub(super) async fn open(world: &World, shards: u32) -> DataDir {
    let identity = DirectoryOwner { cluster: "test".into(), broker: BrokerId::new(1).unwrap() };
    DataDir::open(world, Path::new("/data"), &identity, shards).await.unwrap()
}

/// Writes logs on two shards, with some data in segments and some only in the journal. Each log has
/// a segment that is pending deletion.
async fn write(world: &World) {
    let _lock = open(world, 2).await;
    for shard in 0..2 {
        let (store, _) = Store::open(world.clone(), config(shard)).await.unwrap();
        for index in (0..PARTITIONS).filter(|index| index % 2 == i32::from(shard)) {
            let index = PartitionIndex::new(index).unwrap();
            let id = TopicPartition { topic: TopicId::new([7; 16]), index };
            let settings = LogConfig { segment_bytes: 3_000, ..LogConfig::default() };
            let log = store.create(id, settings, LeaderEpoch::ZERO).await.unwrap();
            for nth in 0..BATCHES {
                let mut builder = BatchBuilder::new(Compression::None);
                builder.append(None, Some(&vec![7; 100 + nth * 150]), &[], 1_000).unwrap();
                let mut batch = Vec::new();
                builder.build(&mut batch).unwrap();
                let context = AppendContext {
                    epoch: LeaderEpoch::ZERO,
                    now_ms: 1_000,
                    origin: AppendOrigin::Client,
                    max_timestamp: None,
                };
                log.append(&RawBatch(&batch).check().unwrap(), context).unwrap();
                if nth == BATCHES / 2 {
                    store.flush().await.unwrap();
                }
            }
            store.durable(log.last_ticket()).await.unwrap();
            log.trim(Offset::new(LOG_START).unwrap()).unwrap();
        }
        store.close().await.unwrap();
    }
}

pub(super) fn copy_out(disk: &SimDisk, root: &Path) {
    for path in disk.files() {
        let to = root.join(path.strip_prefix("/data").unwrap());
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::write(to, disk.peek(path).unwrap()).unwrap();
    }
}

#[test]
fn interrupted_resharding_always_leaves_valid_directory() {
    let sim = Sim::new(1);
    sim.disk(NodeId(0)).set_faults(DiskFaults::instant());
    sim.run(async |world| write(&world).await).unwrap();
    let image = sim.disk(NodeId(0));
    let copy = tempfile::tempdir().unwrap();
    copy_out(&image, copy.path());
    let before = check(copy.path()).unwrap();
    assert_eq!(before.findings, []);
    assert_eq!(before.counts.partitions, PARTITIONS as u64);
    let (mut notes, mut sets) = (0, [0; 2]);
    for point in 0.. {
        let (sim, disk) = (Sim::new(point), image.kill());
        let halt = DiskFaults { halt_after_ops: Some(point), ..DiskFaults::instant() };
        disk.set_faults(halt);
        sim.set_disk(NodeId(0), disk.clone());
        let halted = disk.clone();
        let is_done = sim.run(|world| {
            let change = async move {
                let mut dir = open(&world, 2).await;
                let shard_of = |all: &[TopicPartition]| {
                    all.iter().map(|id| id.index.get().unsigned_abs() % 3).collect()
                };
                dir.set_shards(&world, &config(0), 3, shard_of).await.unwrap();
                DataDir::remove_old_journals(&world, &config(0).dir).await.unwrap();
                true
            };
            or(change, async move {
                halted.halted().await;
                false
            })
        });
        let is_done = is_done.unwrap();
        let copy = tempfile::tempdir().unwrap();
        copy_out(&disk, copy.path());
        let report = check(copy.path()).unwrap();
        assert_eq!(report.findings, [], "interrupted after {point} operations");
        // Records below the log start offset are deleted with their segments.
        assert_eq!(report.counts.partitions, before.counts.partitions, "{point}");
        assert!(report.counts.batches >= PARTITIONS as u64 * (BATCHES as u64 - LOG_START as u64));
        sets[usize::from(report.counts.shards == 3)] += 1;
        notes += report.notes.len();
        if is_done {
            assert_eq!((report.counts.shards, report.notes), (3, Vec::new()));
            break;
        }
    }
    assert!(notes > 0 && sets[0] > 20 && sets[1] > 1, "{notes} notes, {sets:?}");
}
