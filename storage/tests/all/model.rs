//! A model of what a store must contain: every batch with its bytes, and whether it was
//! acknowledged.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use protocol::batch::builder::BatchBuilder;
use protocol::batch::{Compression, RawBatch};
use protocol::epoch::{LeaderEpoch, ProducerEpoch};
use protocol::ids::{BrokerId, PartitionIndex, ProducerId, TopicId, TopicPartition};
use protocol::offset::Offset;
use runtime::{BLOCK_BYTES, ShardId, World};
use storage::{
    AppendContext, AppendError, AppendInfo, AppendOrigin, DataDir, Device, DeviceLimits,
    DirectoryOwner, Log, LogConfig, OpenError, ReadError, ReadLimit, RecoveryReport, Store,
    StoreConfig, Ticket, Tuning,
};

/// A small random generator of our own, so that library updates do not change the tests.
#[derive(Clone)]
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x1234_5678_9abc_def0)
    }
    pub fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound.max(1)
    }
    pub fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }
}

/// A configuration with tiny sizes, so that the ring wraps, segments roll and chunks fill
/// constantly.
pub fn tiny(random: &mut Random) -> StoreConfig {
    let mut config = StoreConfig::new("/data", ShardId(0));
    let groups_in_flight = 1 + random.below(4) as usize;
    config.tuning = Tuning {
        ring_file_bytes: 32 << 10,
        group_bytes: 4 << 10,
        group_interval: Duration::from_millis((groups_in_flight == 3).into()),
        groups_in_flight,
        direct_bytes: 8 << 10,
        zero_copy_min_bytes: 12 << 10,
        chunk_bytes: 4096 << random.below(3),
        allocate_bytes: 64 << 10,
        marker_ms: 40,
        read_ahead_bytes: 4096 << random.below(3),
        ..Tuning::default()
    };
    config.journal_bytes = (32 << 10) * (4 + random.below(5));
    config.cache_bytes = (16 << 10) << random.below(4);
    config.unflushed_bytes = (64 << 10) << random.below(3);
    config.request_bytes = 16 << 10;
    config.open_files_max = 1 + random.below(8) as usize;
    // Apply all retention limits on every tick.
    config.retention_interval = Duration::ZERO;
    config
}

/// Like [`tiny`], with budgets that the load exceeds and no cache reserve. Journal groups and
/// flushes wait, small runs are written directly, and records are evicted once they are flushed.
pub fn tiny_paced(random: &mut Random) -> StoreConfig {
    let mut config = tiny(random);
    let iops = Some(50 << random.below(4));
    config.device = Device::new(DeviceLimits { iops, bytes_per_second: Some(100_000) });
    config.tuning.direct_bytes = 20 << 10;
    config.tuning.cache_reserve_bytes = 0;
    config
}

pub fn identity() -> DirectoryOwner {
    DirectoryOwner { cluster: "test".into(), broker: BrokerId::new(1).unwrap() }
}

pub async fn open(
    world: &World,
    config: &StoreConfig,
) -> Result<(Store, RecoveryReport), OpenError> {
    drop(DataDir::open(world, &config.dir, &identity(), 1).await?);
    Store::open(world.clone(), config.clone()).await
}

pub fn partition(number: u8) -> TopicPartition {
    TopicPartition {
        topic: TopicId::new([number / 3 + 1; 16]),
        index: PartitionIndex::new(i32::from(number % 3)).unwrap(),
    }
}

/// A batch of `records` records of `bytes` bytes each, whose contents are derived from `mark`.
pub fn batch(
    mark: u64,
    records: usize,
    bytes: usize,
    producer: Option<(i64, i16, i32)>,
) -> Vec<u8> {
    batch_at(mark, records, bytes, producer, 1_700_000_000_000)
}

pub fn batch_at(
    mark: u64,
    records: usize,
    bytes: usize,
    producer: Option<(i64, i16, i32)>,
    timestamp: i64,
) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Compression::None);
    if let Some((id, epoch, sequence)) = producer {
        let id = ProducerId::new(id).unwrap();
        builder.set_producer(id, ProducerEpoch::new(epoch).unwrap(), sequence);
    }
    let mut filler = Random::new(mark);
    for record in 0..records {
        let mut value: Vec<u8> =
            (0..bytes.div_ceil(8)).flat_map(|_| filler.next().to_le_bytes()).collect();
        value.truncate(bytes);
        let key = mark.to_be_bytes();
        builder.append(Some(&key), Some(&value), &[], timestamp + record as i64).unwrap();
    }
    let mut out = Vec::new();
    builder.build(&mut out).unwrap();
    out
}

pub fn append(log: &Log, bytes: &[u8]) -> Result<AppendInfo, AppendError> {
    append_at(log, bytes, 1_700_000_000_000)
}

pub fn append_at(log: &Log, bytes: &[u8], now_ms: i64) -> Result<AppendInfo, AppendError> {
    let epoch = LeaderEpoch::new(0).unwrap();
    let context =
        AppendContext { epoch, now_ms, origin: AppendOrigin::Client, max_timestamp: None };
    Received::new(0, [bytes]).append(0, log, context)
}

/// Batches in an aligned receive buffer, in which a log can keep large ones without copying.
pub struct Received {
    memory: Bytes,
    /// The start of each batch, followed by the end of the last one.
    bounds: Vec<usize>,
}

impl Received {
    /// Places the batches consecutively, starting `start` bytes after a block boundary.
    pub fn new<'a>(start: usize, batches: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let (mut bytes, mut bounds) = (vec![0; start], vec![start]);
        for batch in batches {
            bytes.extend_from_slice(batch);
            bounds.push(bytes.len());
        }
        let mut memory = vec![0; bytes.len() + BLOCK_BYTES];
        let aligned = memory.as_ptr().align_offset(BLOCK_BYTES);
        memory[aligned..aligned + bytes.len()].copy_from_slice(&bytes);
        let memory = Bytes::from(memory).slice(aligned..aligned + bytes.len());
        Self { memory, bounds }
    }

    /// Appends the batch at `index`.
    pub fn append(
        &self,
        index: usize,
        log: &Log,
        context: AppendContext,
    ) -> Result<AppendInfo, AppendError> {
        let batch = RawBatch(&self.memory[self.bounds[index]..self.bounds[index + 1]]);
        log.append_received(&batch.check().unwrap(), context, Some(&self.memory))
    }

    /// Whether `slice` points into this buffer.
    pub fn contains(&self, slice: &[u8]) -> bool {
        self.memory.as_ptr_range().contains(&slice.as_ptr())
    }
}

/// The bytes as a log stores them.
pub fn stamped(bytes: &[u8], base: i64) -> Vec<u8> {
    let mut out = bytes.to_vec();
    protocol::batch::stamp(Offset::new(base).unwrap(), LeaderEpoch::ZERO, &mut out);
    out
}

#[derive(Clone)]
pub struct ModelBatch {
    pub base: i64,
    pub next: i64,
    pub bytes: Rc<Vec<u8>>,
    pub ticket: Ticket,
    pub acked: bool,
    /// The bytes as sent, for resending.
    pub sent: Rc<Vec<u8>>,
    pub producer: bool,
}

#[derive(Clone, Default)]
pub struct ModelLog {
    pub created: Option<Ticket>,
    pub create_acked: bool,
    pub delete_requested: bool,
    pub delete_acked: bool,
    pub batches: Vec<ModelBatch>,
    /// The highest requested log start offset, and the highest acknowledged one.
    pub trim_requested: i64,
    pub trim_acked: i64,
    pub sequence: i32,
}

impl ModelLog {
    pub fn end(&self) -> i64 {
        self.batches.last().map_or(0, |it| it.next)
    }
    pub fn acked_end(&self) -> i64 {
        self.batches.iter().rev().find(|it| it.acked).map_or(0, |it| it.next)
    }
}

#[derive(Clone, Default)]
pub struct Model {
    pub logs: BTreeMap<TopicPartition, ModelLog>,
    pub acked: u64,
    pub next_mark: u64,
}

impl Model {
    /// Marks everything up to the ticket as acknowledged.
    pub fn ack(&mut self, ticket: Ticket) {
        for log in self.logs.values_mut() {
            if log.created.is_some_and(|it| it <= ticket) {
                log.create_acked = true;
            }
            for batch in log.batches.iter_mut().rev().take(64) {
                if !batch.acked && batch.ticket <= ticket {
                    batch.acked = true;
                    self.acked += 1;
                }
            }
        }
    }

    /// Checks that a recovered store contains all acknowledged data, and removes lost
    /// unacknowledged data from the model.
    pub async fn check(&mut self, store: &Store, report: &RecoveryReport) {
        assert!(report.lost.is_empty(), "offsets are lost: {:?}", report.lost);
        let mut gone = Vec::new();
        for (partition, model) in &mut self.logs {
            let Some(log) = store.log(*partition) else {
                assert!(
                    !model.create_acked || model.delete_requested,
                    "{partition} was created and is not there"
                );
                gone.push(*partition);
                continue;
            };
            assert!(!model.delete_acked, "{partition} was deleted and is back");
            model.delete_requested = false;
            model.create_acked = true;
            model.created = None;
            let end = log.log_end_offset().get();
            assert!(
                end >= model.acked_end(),
                "{partition}: acknowledged up to {}, recovered up to {end}",
                model.acked_end()
            );
            model.batches.retain(|batch| batch.next <= end);
            assert_eq!(model.end(), end, "{partition} ends inside a batch or beyond what was sent");
            for batch in &mut model.batches {
                batch.acked = true;
                batch.ticket = Ticket::default();
            }
            let start = log.log_start_offset().get();
            assert!(
                (model.trim_acked..=model.trim_requested.max(model.trim_acked)).contains(&start),
                "{partition} starts at {start}, acknowledged {}, requested {}",
                model.trim_acked,
                model.trim_requested
            );
            model.trim_acked = start;
            model.trim_requested = start;
            assert_eq!(log.durable_offset().get(), end);
            read_all(&log, model).await;
            assert!(store.fenced().is_none(), "{:?}", store.fenced());
            check_producer(&log, model);
        }
        for partition in gone {
            self.logs.remove(&partition);
        }
        for log in store.logs() {
            assert!(
                self.logs.contains_key(&log.partition()),
                "{} was never created",
                log.partition()
            );
        }
    }
}

/// Reads a log from its start to its end and compares every byte.
pub async fn read_all(log: &Log, model: &ModelLog) {
    let (start, end) = (log.log_start_offset(), log.log_end_offset());
    let mut from = start;
    let mut at = model.batches.partition_point(|batch| batch.next <= start.get());
    while from < end {
        let limit = ReadLimit { max_bytes: 10_000, end, at_least_one: true };
        let outcome = match log.read(from, limit).await {
            Ok(outcome) => outcome,
            Err(error) => panic!("{} at {from}: {error}", log.partition()),
        };
        assert!(outcome.next > from, "{} makes no progress at {from} of {end}", log.partition());
        let mut bytes: Vec<u8> = Vec::new();
        outcome.slices.iter().for_each(|slice| bytes.extend_from_slice(slice));
        assert_eq!(bytes.len(), outcome.bytes);
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let wanted = &model.batches[at];
            assert!(
                rest.starts_with(&wanted.bytes),
                "{}: offset {} reads differently",
                log.partition(),
                wanted.base
            );
            rest = &rest[wanted.bytes.len()..];
            at += 1;
        }
        assert_eq!(outcome.next.get(), model.batches[at - 1].next);
        from = outcome.next;
    }
    assert_eq!(at, model.batches.len());
}

/// Checks that the idempotent producer's last batch is detected as a duplicate.
pub fn check_producer(log: &Log, model: &mut ModelLog) {
    let last = model.batches.iter().rev().find(|it| it.producer);
    if let Some(last) = last {
        let again = append(log, &last.sent).expect("a duplicate is accepted");
        assert!(again.duplicate, "{}: offset {} was appended twice", log.partition(), last.base);
        assert_eq!(again.base_offset.get(), last.base);
        let header = protocol::batch::BatchHeader::peek(&last.sent).unwrap();
        model.sequence = header.base_sequence() + header.record_count();
    } else {
        model.sequence = 0;
    }
}

/// Reads at a random offset and compares the result with the model.
pub async fn read_random_offset(log: &Log, model: &ModelLog, random: &mut Random) {
    let (start, end) = (log.log_start_offset().get(), log.log_end_offset().get());
    if end <= start {
        return;
    }
    let from = start + random.below((end - start) as u64) as i64;
    let limit = ReadLimit {
        max_bytes: random.below(20_000) as usize,
        end: Offset::new(end).unwrap(),
        at_least_one: true,
    };
    let outcome = match log.read(Offset::new(from).unwrap(), limit).await {
        Ok(outcome) => outcome,
        // Retention and deletion run concurrently.
        Err(ReadError::OutOfRange { .. } | ReadError::Deleted) => return,
        Err(error) => panic!("{} at {from}: {error}", log.partition()),
    };
    let mut bytes: Vec<u8> = Vec::new();
    outcome.slices.iter().for_each(|slice| bytes.extend_from_slice(slice));
    let first = model.batches.partition_point(|batch| batch.next <= from);
    let expected: Vec<u8> = model.batches[first..]
        .iter()
        .take_while(|batch| batch.next <= outcome.next.get())
        .flat_map(|batch| batch.bytes.iter().copied())
        .collect();
    assert!(!bytes.is_empty(), "{} reads nothing at {from} of {end}", log.partition());
    assert!(
        bytes == expected,
        "{} at {from} to {} reads differently",
        log.partition(),
        outcome.next
    );
}

pub fn small_segments(random: &mut Random) -> LogConfig {
    LogConfig {
        segment_bytes: 20_000 + random.below(80_000) as u32,
        retention_ms: -1,
        ..LogConfig::default()
    }
}
