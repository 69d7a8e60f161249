//! Verifies a data directory whose logs were truncated repeatedly.

use protocol::batch::RawBatch;
use protocol::batch::builder::BatchBuilder;
use protocol::batch::compress::Compression;
use protocol::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};
use runtime::{ShardId, World};
use storage::{
    AppendContext, AppendOrigin, DataDir, DirectoryOwner, Log, LogConfig, ReadLimit, Store,
    StoreConfig,
};

use super::super::check;

async fn open(world: &World, config: &StoreConfig) -> Store {
    let identity = DirectoryOwner { cluster: "test".into(), broker: BrokerId::new(1).unwrap() };
    drop(DataDir::open(world, &config.dir, &identity, 1).await.unwrap());
    Store::open(world.clone(), config.clone()).await.unwrap().0
}

/// Appends `count` batches of two records as a follower would, skipping `gap` offsets before each.
fn copy(log: &Log, epoch: i32, count: usize, gap: u32) {
    let epoch = LeaderEpoch::new(epoch).unwrap();
    for nth in 0..count {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.set_offset_and_epoch(log.log_end_offset().plus(gap), epoch);
        for _ in 0..2 {
            builder.append(None, Some(&vec![7; 200 + nth * 150]), &[], 1_000).unwrap();
        }
        let mut batch = Vec::new();
        builder.build(&mut batch).unwrap();
        let context = AppendContext {
            epoch,
            now_ms: 1_000,
            origin: AppendOrigin::Replica,
            max_timestamp: None,
        };
        log.append(&RawBatch(&batch).check().unwrap(), context).unwrap();
    }
}

#[test]
fn repeatedly_truncated_log_has_no_findings() {
    let dir = tempfile::tempdir_in(std::env::current_dir().unwrap()).unwrap();
    let mut config = StoreConfig::new(dir.path(), ShardId(0));
    config.tuning.ring_file_bytes = 64 << 10;
    config.tuning.group_bytes = 16 << 10;
    config.tuning.direct_bytes = 8 << 10;
    config.journal_bytes = 256 << 10;
    let partition = |index: i32| TopicPartition {
        topic: TopicId::new([7; 16]),
        index: PartitionIndex::new(index).unwrap(),
    };
    for round in 0..6 {
        let ended = runtime::block_on(async |world| {
            let store = open(&world, &config).await;
            for index in 0..2 {
                let settings =
                    LogConfig { segment_bytes: 20_000, retention_ms: -1, ..LogConfig::default() };
                let log = match store.log(partition(index)) {
                    Some(log) => log,
                    None => store
                        .create(partition(index), settings.clone(), LeaderEpoch::ZERO)
                        .await
                        .unwrap(),
                };
                log.configure(settings);
                copy(&log, round * 2, 20, index as u32);
                let end = log.log_end_offset().get();
                log.truncate(Offset::new(end - 9 - i64::from(round)).unwrap()).await.unwrap();
                copy(&log, round * 2 + 1, 1 + round as usize, 0);
                if round == 3 && index == 1 {
                    log.start_at(Offset::new(5_000).unwrap()).await.unwrap();
                    copy(&log, round * 2 + 1, 12, 0);
                }
                store.durable(log.last_ticket()).await.unwrap();
            }
            if round % 2 == 0 {
                store.close().await.unwrap();
            }
        });
        ended.unwrap();
        let report = check(dir.path()).unwrap();
        assert_eq!(report.findings, [], "after round {round}");
        assert!(report.counts.batches > 20);
    }
}

#[test]
fn truncation_inside_the_batch_of_the_log_start_offset_empties_the_log() {
    let dir = tempfile::tempdir_in(std::env::current_dir().unwrap()).unwrap();
    let config = StoreConfig::new(dir.path(), ShardId(0));
    let id =
        TopicPartition { topic: TopicId::new([7; 16]), index: PartitionIndex::new(0).unwrap() };
    let ended = runtime::block_on(async |world| {
        let store = open(&world, &config).await;
        let log = store.create(id, LogConfig::default(), LeaderEpoch::ZERO).await.unwrap();
        copy(&log, 0, 3, 0);
        store.durable(log.last_ticket()).await.unwrap();
        log.trim(Offset::new(3).unwrap()).unwrap();
        log.truncate(Offset::new(3).unwrap()).await.unwrap();
        assert_eq!((log.log_start_offset().get(), log.log_end_offset().get()), (2, 2));
        store.close().await.unwrap();
    });
    ended.unwrap();
    assert_eq!(check(dir.path()).unwrap().findings, []);
}

#[test]
fn offsets_that_a_read_has_marked_as_lost_are_listed() {
    let dir = tempfile::tempdir_in(std::env::current_dir().unwrap()).unwrap();
    let config = StoreConfig::new(dir.path(), ShardId(0));
    let id =
        TopicPartition { topic: TopicId::new([7; 16]), index: PartitionIndex::new(0).unwrap() };
    let written = runtime::block_on(async |world| {
        let store = open(&world, &config).await;
        let settings = LogConfig { retention_ms: -1, ..LogConfig::default() };
        let log = store.create(id, settings, LeaderEpoch::ZERO).await.unwrap();
        copy(&log, 0, 20, 0);
        store.durable(log.last_ticket()).await.unwrap();
        store.flush().await.unwrap();
        store.close().await.unwrap();
    });
    written.unwrap();
    let topic = uuid::Uuid::from_bytes([7; 16]);
    let segment = dir.path().join(format!("topics/{topic}/0/{:020}.log", 0));
    let mut bytes = std::fs::read(&segment).unwrap();
    bytes[100] ^= 1;
    std::fs::write(segment, bytes).unwrap();
    assert_eq!(check(dir.path()).unwrap().notes, Vec::<String>::new());
    let read = runtime::block_on(async |world| {
        let store = open(&world, &config).await;
        let log = store.log(id).unwrap();
        let limit = ReadLimit { max_bytes: 1, end: Offset::MAX, at_least_one: true };
        assert!(log.read(Offset::ZERO, limit).await.is_err());
        let lost = log.lost_ranges();
        store.close().await.unwrap();
        lost
    });
    let (lost, notes) = (read.unwrap(), check(dir.path()).unwrap().notes);
    let expected = format!("offsets 0..{} are marked as lost", lost[0].end);
    assert!(notes.iter().any(|it| it.ends_with(&expected)), "{notes:?}");
}
