//! Loads indexes and blocks from the object store into the cache, and verifies them.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use metadata::remote::objects::{Block, INDEX_BYTES_MAX, ObjectKey, SegmentIndex};
use metadata::remote::{RemoteLog, RemoteSegment};
use protocol::batch::{BatchHeader, HEADER_BYTES, LENGTH_COVERS_FROM};
use protocol::crc::crc32c_append;
use protocol::mutation::{self, Bug};
use protocol::{ErrorCode, TopicPartition};
use runtime::{ObjectError, TaskClass, World};

use crate::shard::tiering::cache::{CacheKey, Cached, LoadFailure, LoadedBlock};
use crate::shard::tiering::{Activity, Tiering};

/// The most blocks that are loaded ahead of a consumer. The number doubles as it keeps reading.
const READ_AHEAD_BLOCKS_MAX: usize = 12;
/// How much of a block is verified without yielding, and the distance between its known positions.
const STEP_BYTES: usize = 64 << 10;
const RETRY_BACKOFF: Duration = Duration::from_millis(500);
const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Why remote data cannot be served now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unavailable {
    /// It is being loaded, or the object store is temporarily unavailable.
    Loading,
    /// It is missing or corrupt, or the object store rejects this broker.
    Failed,
}

/// A batch in a block.
pub(crate) struct BlockBatch {
    pub(crate) bytes: Range<usize>,
    pub(crate) base: i64,
    /// The offset after the batch's last record.
    pub(crate) next: i64,
    pub(crate) max_timestamp: i64,
    pub(crate) leader_epoch: i32,
}

/// The whole batches in `bytes`, from `position` on.
pub(crate) fn batches(bytes: &[u8], mut position: usize) -> impl Iterator<Item = BlockBatch> {
    std::iter::from_fn(move || {
        let header = BatchHeader::peek(bytes.get(position..)?)?;
        let size = usize::try_from(header.length()).ok()? + LENGTH_COVERS_FROM;
        let range = position..position + size;
        if size < HEADER_BYTES || range.end > bytes.len() {
            return None;
        }
        position = range.end;
        let base = header.base_offset();
        Some(BlockBatch {
            bytes: range,
            base,
            next: base.saturating_add(i64::from(header.last_offset_delta()) + 1),
            max_timestamp: header.max_timestamp(),
            leader_epoch: header.leader_epoch(),
        })
    })
}

fn index_key(partition: TopicPartition, segment: &RemoteSegment) -> ObjectKey {
    ObjectKey { partition, segment: segment.name, part: None }
}

fn block_key(index: &SegmentIndex, number: usize) -> CacheKey {
    (index_key(index.partition, &index.segment), Some(number))
}

/// Returns a segment's index if it is cached, and otherwise starts loading it.
pub(super) fn index(
    tiering: &Rc<Tiering>,
    partition: TopicPartition,
    segment: &RemoteSegment,
) -> Result<Rc<SegmentIndex>, Unavailable> {
    match get(tiering, (index_key(partition, segment), None), None)? {
        Cached::Index(index) => Ok(index),
        _ => Err(Unavailable::Loading),
    }
}

/// Returns a block if it is cached, and otherwise starts loading it.
pub(super) fn block(
    tiering: &Rc<Tiering>,
    index: &SegmentIndex,
    number: usize,
) -> Result<Rc<LoadedBlock>, Unavailable> {
    match get(tiering, block_key(index, number), Some(index.blocks[number]))? {
        Cached::Block(block) => Ok(block),
        _ => Err(Unavailable::Loading),
    }
}

/// Repeats `attempt` until the data is loaded.
pub(super) async fn wait<T>(
    tiering: &Tiering,
    attempt: impl Fn() -> Result<T, Unavailable>,
) -> Result<T, ErrorCode> {
    loop {
        let changed = tiering.cache.changed.notified();
        match attempt() {
            Ok(loaded) => return Ok(loaded),
            Err(Unavailable::Failed) => return Err(ErrorCode::KafkaStorageError),
            Err(Unavailable::Loading) => changed.await,
        }
    }
}

/// Records whether the latest read of a block reached its end.
pub(super) fn set_drained(tiering: &Tiering, index: &SegmentIndex, number: usize, drained: bool) {
    tiering.cache.with(&block_key(index, number), |entry| entry.is_drained = drained);
}

/// Starts loading the blocks after block `number`, as far as the cache has space.
pub(super) fn read_ahead(
    tiering: &Rc<Tiering>,
    remote: &RemoteLog,
    first: &Rc<SegmentIndex>,
    mut number: usize,
) {
    let (cache, now) = (&tiering.cache, tiering.world.now());
    let count = cache.with(&block_key(first, number), |entry| entry.read_ahead).unwrap_or(0);
    let mut current = Rc::clone(first);
    for _ in 0..count {
        number += 1;
        if number >= current.blocks.len() {
            let mut later = remote.segments_from(current.segment.name.end);
            let next = later.next().map(|it| index(tiering, first.partition, it));
            let Some(Ok(next)) = next else { return };
            // An index must arrive before the blocks that it lists can be requested.
            if let Some(following) = later.next() {
                let _loading = index(tiering, first.partition, following);
            }
            (current, number) = (next, 0);
        }
        let (key, Some(&block)) = (block_key(&current, number), current.blocks.get(number)) else {
            return;
        };
        let further = (count * 2).min(READ_AHEAD_BLOCKS_MAX);
        let renewed = cache.with(&key, |entry| {
            (entry.used_at, entry.is_drained) = (now, false);
            entry.read_ahead = entry.read_ahead.max(further);
        });
        if renewed.is_none() {
            let bytes = block.bytes.into();
            if !cache.make_space(bytes, now, false) || !cache.begin(key, now, further) {
                return;
            }
            cache.charge(&key, bytes);
            tiering.world.spawn(TaskClass::Background, load(Rc::clone(tiering), key, Some(block)));
        }
    }
}

fn get(tiering: &Rc<Tiering>, key: CacheKey, block: Option<Block>) -> Result<Cached, Unavailable> {
    let now = tiering.world.now();
    let cached = tiering.cache.with(&key, |entry| {
        entry.used_at = now;
        entry.value.clone()
    });
    if let Some(Cached::Failed(failure)) = &cached {
        // Reported here and not by the load, which also fails if the segment has just expired.
        if !failure.is_reported.replace(true) {
            tiering.count(|it| it.damaged_objects += u64::from(failure.is_damage));
            tiering.note(key.0.partition, Activity::Read, Some(failure.message.clone()));
        }
        return Err(Unavailable::Failed);
    }
    if cached.is_none() && tiering.cache.begin(key, now, 1) {
        let this = Rc::clone(tiering);
        tiering.world.spawn(TaskClass::Background, async move {
            let bytes = block.map_or(0, |it| it.bytes.into());
            let turn = this.cache.admission.acquire(1).await;
            while !this.cache.make_space(bytes, this.world.now(), true) {
                this.world.sleep(SPACE_POLL_INTERVAL).await;
            }
            this.cache.charge(&key, bytes);
            drop(turn);
            load(this, key, block).await;
        });
    }
    cached.ok_or(Unavailable::Loading)
}

/// Loads `block`, or else the index, into the entry `key`.
async fn load(tiering: Rc<Tiering>, key: CacheKey, block: Option<Block>) {
    let (cache, world) = (&tiering.cache, &tiering.world);
    let object = ObjectKey { part: block.map(|it| it.part), ..key.0 };
    let range = block.map_or(0..INDEX_BYTES_MAX, |it| {
        u64::from(it.position)..u64::from(it.position) + u64::from(it.bytes)
    });
    let failed = |why: &dyn std::fmt::Display, is_damage| {
        let message = format!("cannot use the object {object}: {why}");
        Cached::Failed(Rc::new(LoadFailure { message, is_damage, is_reported: Cell::new(false) }))
    };
    let value = match (tiering.get(&object.to_string(), range).await, block) {
        (Ok(bytes), Some(block)) => match verify(world, bytes, &block).await {
            Some(loaded) => Cached::Block(Rc::new(loaded)),
            None => failed(&format!("the block at byte {} is corrupt", block.position), true),
        },
        (Ok(bytes), None) => {
            cache.charge(&key, bytes.len() as u64);
            let index = SegmentIndex::decode(&object, &bytes);
            index.map_or_else(|error| failed(&error, true), |index| Cached::Index(Rc::new(index)))
        }
        (Err(error @ ObjectError::NotFound), _) => failed(&error, true),
        (Err(error @ ObjectError::Permanent(_)), _) => failed(&error, false),
        (Err(error @ (ObjectError::Timeout | ObjectError::Retriable(_))), _) => {
            tiering.note(object.partition, Activity::Read, Some(error.to_string()));
            Cached::Loading
        }
    };
    if matches!(value, Cached::Index(_) | Cached::Block(_)) {
        if block.is_some() {
            tiering.note(object.partition, Activity::Read, None);
        }
        return cache.finish(&key, world.now(), value);
    }
    cache.charge(&key, 0);
    cache.finish(&key, world.now(), value);
    world.sleep(RETRY_BACKOFF).await;
    cache.remove(&key);
}

/// Checks a block's size, checksum and batch boundaries.
async fn verify(world: &World, bytes: Bytes, block: &Block) -> Option<LoadedBlock> {
    let (mut positions, mut crc) = (Vec::new(), 0);
    let (mut position, mut next) = (0, -1);
    while position < bytes.len() {
        let from = position;
        for batch in batches(&bytes, from).take_while(|it| it.bytes.start < from + STEP_BYTES) {
            if batch.bytes.start == from {
                positions.push((batch.base, from));
            }
            (position, next) = (batch.bytes.end, batch.next);
        }
        if position == from {
            return None;
        }
        crc = crc32c_append(crc, &bytes[from..position]);
        world.yield_if_needed().await;
    }
    let is_intact = crc == block.crc || mutation::on(Bug::RemoteChecksumIgnored);
    (is_intact && bytes.len() == block.bytes as usize && next == block.end)
        .then_some(LoadedBlock { bytes, positions })
}
