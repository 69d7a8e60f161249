//! Loads manifests, indexes and blocks from the object store into the cache, and verifies them.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::tiering::ObjectReader;
use futures_lite::future::or;
use metadata::remote::objects::{Block, INDEX_BYTES_MAX, Namespace, ObjectKey, Part, SegmentIndex};
use metadata::remote::{Entry, RemoteLog, RemoteSegment, manifest, segments_from};
use protocol::batch::{BatchHeader, HEADER_BYTES, LENGTH_COVERS_FROM};
use protocol::crc::crc32c_append;
use protocol::mutation::{self, Bug};
use protocol::{ErrorCode, TopicPartition};
use runtime::{ObjectError, TaskClass, World};

use crate::shard::tiering::Tiering;
use crate::shard::tiering::cache::{CacheKey, Cached, Demand, LoadFailure, LoadedBlocks};

/// One request reads consecutive blocks up to this size.
pub(crate) const REQUEST_BYTES_MAX: u64 = 8 << 20;
/// How much of a block is verified without yielding, and the distance between its known positions.
const STEP_BYTES: usize = 64 << 10;
const RETRY_BACKOFF: Duration = Duration::from_millis(500);
/// Space also becomes free without any event on this shard.
const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(100);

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

/// Gets the objects of one partition from the cache, and starts loading those that are not there.
#[derive(Clone, Copy)]
pub(super) struct Loader<'a> {
    pub(super) tiering: &'a Rc<Tiering>,
    pub(super) partition: TopicPartition,
    pub(super) demand: Demand,
}

/// Cached blocks of a segment.
pub(super) struct CachedBlocks {
    pub(super) key: CacheKey,
    /// The number of the block after the last one.
    pub(super) end: usize,
    pub(super) loaded: Rc<LoadedBlocks>,
}

impl Loader<'_> {
    fn index_key(&self, segment: &RemoteSegment) -> ObjectKey {
        ObjectKey::index(Namespace::Tiered, self.partition, segment.name)
    }

    /// Returns the first segment that ends after `offset` and that `is_wanted` accepts. `is_wanted`
    /// must accept a manifest if it accepts one of its segments.
    pub(super) fn find_segment(
        &self,
        remote: &RemoteLog,
        offset: i64,
        is_wanted: impl Fn(Entry<'_>) -> bool,
    ) -> Result<Option<RemoteSegment>, Unavailable> {
        for entry in remote.entries_from(offset).filter(|it| is_wanted(*it)) {
            let manifest = match entry {
                Entry::Segment(segment) => return Ok(Some(*segment)),
                Entry::Manifest(manifest) => manifest,
            };
            let bytes = u64::from(manifest.count) * size_of::<RemoteSegment>() as u64;
            let Cached::Manifest(all) = self.get((manifest.key(self.partition), 0), bytes, &[])?
            else {
                return Err(Unavailable::Loading);
            };
            if let Some(found) =
                segments_from(&all, offset).iter().find(|it| is_wanted(Entry::Segment(it)))
            {
                return Ok(Some(*found));
            }
        }
        Ok(None)
    }

    /// Returns a segment's index.
    pub(super) fn index(&self, segment: &RemoteSegment) -> Result<Rc<SegmentIndex>, Unavailable> {
        // The estimate is for blocks of 256 KiB.
        match self.get((self.index_key(segment), 0), segment.bytes >> 13, &[])? {
            Cached::Index(index) => Ok(index),
            _ => Err(Unavailable::Loading),
        }
    }

    /// Lets the cache evict a segment's index, and the manifest that lists the segment if
    /// `is_lookup` is set or the segment is its last.
    pub(super) fn release(&self, remote: &RemoteLog, segment: &RemoteSegment, is_lookup: bool) {
        self.tiering.cache.set_drained(&(self.index_key(segment), 0), true);
        if let Some(Entry::Manifest(manifest)) = remote.entry_at(segment.name.end - 1)
            && (is_lookup || manifest.name.end == segment.name.end)
        {
            self.tiering.cache.set_drained(&(manifest.key(self.partition), 0), true);
        }
    }

    /// The blocks of the entry that holds the block `number`, or else those that one request for
    /// about `bytes` would load, and whether they are in the cache.
    fn plan(
        &self,
        index: &SegmentIndex,
        number: usize,
        bytes: u64,
    ) -> (CacheKey, Range<usize>, bool) {
        let object = self.index_key(&index.segment).data(index.blocks[number].part);
        match self.tiering.cache.blocks_from(object, number) {
            Some(cached) if cached.start <= number => ((object, cached.start), cached, true),
            next => {
                let until = next.map_or(index.blocks.len(), |it| it.start);
                (
                    (object, number),
                    number..number + adjacent(&index.blocks[number..until], bytes),
                    false,
                )
            }
        }
    }

    /// Returns blocks that include the block `number`. A new load reads about `bytes`.
    pub(super) fn blocks(
        &self,
        index: &SegmentIndex,
        number: usize,
        bytes: u64,
    ) -> Result<CachedBlocks, Unavailable> {
        let (key, numbers, _) = self.plan(index, number, bytes);
        let blocks = &index.blocks[numbers.clone()];
        match self.get(key, size(blocks), blocks)? {
            Cached::Blocks(loaded) => Ok(CachedBlocks { key, end: numbers.end, loaded }),
            _ => Err(Unavailable::Loading),
        }
    }

    /// Starts loading up to `window` bytes from the block `number` on, as far as the cache has
    /// space. Stops at the offset `until`.
    pub(super) fn read_ahead(
        &self,
        remote: &RemoteLog,
        (mut index, mut number): (Rc<SegmentIndex>, usize),
        window: u64,
        until: i64,
    ) -> Option<()> {
        let following = |segment: &RemoteSegment| {
            self.find_segment(remote, segment.name.end, |_| true)
                .ok()?
                .filter(|it| it.name.base < until)
        };
        let mut ahead = 0;
        while ahead < window {
            if number >= index.blocks.len() {
                let next = following(&index.segment)?;
                let loaded = self.index(&next);
                // An index must arrive before the blocks that it lists can be requested.
                let _loading = following(&next)
                    .filter(|_| ahead + next.bytes < window)
                    .map(|it| self.index(&it));
                (index, number) = (loaded.ok()?, 0);
                ahead += 1;
                continue;
            }
            // Few large requests cost less than many small ones.
            let bytes = window - ahead;
            let (key, numbers, is_cached) = self.plan(&index, number, bytes);
            let blocks = &index.blocks[numbers.clone()];
            if !is_cached && bytes < (window / 2).min(REQUEST_BYTES_MAX) && size(blocks) >= bytes {
                return None;
            }
            self.tiering.cache.set_drained(&key, false);
            let _loading = self.get(key, size(blocks), blocks);
            self.tiering.cache.with(&key, |_| ())?;
            ahead += size(&index.blocks[number..numbers.end]);
            number = numbers.end;
        }
        Some(())
    }

    /// `bytes` is the expected size, and `blocks` are the blocks to read from a data object.
    fn get(&self, key: CacheKey, bytes: u64, blocks: &[Block]) -> Result<Cached, Unavailable> {
        let (tiering, now) = (self.tiering, self.tiering.world.now());
        let cached = tiering.cache.with(&key, |entry| {
            entry.used_at = now;
            entry.value.clone()
        });
        if let Some(Cached::Failed(failure)) = &cached {
            // Reported here and not by the load, which also fails if the segment has just expired.
            if self.demand != Demand::ReadAhead && !failure.is_reported.replace(true) {
                tiering.count(|it| it.damaged_objects += u64::from(failure.is_damage));
                let damaged = failure.is_damage.then_some(key.0);
                tiering.note_failed_read(self.partition, damaged, failure.message.clone());
            }
            return Err(Unavailable::Failed);
        }
        if cached.is_none()
            && tiering.cache.begin(key, key.1 + blocks.len(), bytes, self.demand, now)
        {
            tiering
                .world
                .spawn(TaskClass::Background, load(Rc::clone(tiering), key, blocks.to_vec()));
        }
        cached.ok_or(Unavailable::Loading)
    }

    /// Repeats `attempt` until the data is loaded.
    pub(super) async fn wait<T>(
        &self,
        attempt: impl Fn() -> Result<T, Unavailable>,
    ) -> Result<T, ErrorCode> {
        loop {
            match attempt() {
                Ok(loaded) => return Ok(loaded),
                Err(Unavailable::Failed) => return Err(ErrorCode::KafkaStorageError),
                Err(Unavailable::Loading) => {}
            }
            or(
                self.tiering.cache.changed.notified(),
                self.tiering.world.sleep(SPACE_POLL_INTERVAL),
            )
            .await;
        }
    }
}

/// The total size of `blocks`, in bytes.
pub(crate) fn size(blocks: &[Block]) -> u64 {
    blocks.iter().map(|it| u64::from(it.bytes)).sum()
}

/// How many of the first `blocks` one request reads to get about `bytes`; at least one.
pub(crate) fn adjacent(blocks: &[Block], bytes: u64) -> usize {
    let mut total = 0;
    let follows = |pair: &&[Block]| {
        total += u64::from(pair[0].bytes);
        pair[0].part == pair[1].part
            && pair[0].position.checked_add(pair[0].bytes) == Some(pair[1].position)
            && total < bytes.min(REQUEST_BYTES_MAX)
    };
    1 + blocks.windows(2).take_while(follows).count()
}

/// Loads `blocks` of a data object, or else a whole index or manifest, into the entry `key`.
async fn load(tiering: Rc<Tiering>, key: CacheKey, blocks: Vec<Block>) {
    let (cache, world, object) = (&tiering.cache, &tiering.world, key.0);
    let position = blocks.first().map(|it| u64::from(it.position));
    let range = position.map_or(0..INDEX_BYTES_MAX, |first| first..first + size(&blocks));
    let failed = |why: &dyn std::fmt::Display, is_damage| {
        let message = format!("cannot use the object {object}: {why}");
        Cached::Failed(Rc::new(LoadFailure { message, is_damage, is_reported: Cell::new(false) }))
    };
    let value = match (tiering.get(&object.to_string(), range.clone()).await, object.part) {
        (Ok(bytes), Part::Data(_)) => {
            // The blocks after a corrupt one are loaded again if a consumer asks for them.
            let (loaded, intact) = verify(world, bytes, &blocks).await;
            cache.with(&key, |entry| entry.blocks_end = key.1 + intact.max(1));
            if intact == 0 {
                failed(&format!("the block at byte {} is corrupt", range.start), true)
            } else {
                tiering.note_read(&object);
                Cached::Blocks(Rc::new(loaded))
            }
        }
        (Ok(bytes), part) => {
            cache.charge(&key, bytes.len() as u64);
            let decoded = match part {
                Part::Manifest => {
                    manifest::decode(&object, &bytes).map(|it| Cached::Manifest(it.into()))
                }
                _ => SegmentIndex::decode(&object, &bytes).map(|it| Cached::Index(Rc::new(it))),
            };
            decoded.unwrap_or_else(|error| failed(&error, true))
        }
        (Err(error @ ObjectError::NotFound), _) => failed(&error, true),
        (Err(error @ ObjectError::Permanent(_)), _) => failed(&error, false),
        (Err(error @ (ObjectError::Timeout | ObjectError::Retriable(_))), _) => {
            tiering.note_failed_read(object.partition, None, error.to_string());
            Cached::Loading
        }
    };
    let is_loaded = !matches!(value, Cached::Loading | Cached::Failed(_));
    cache.finish(&key, world.now(), value);
    if !is_loaded {
        cache.charge(&key, 0);
        world.sleep(RETRY_BACKOFF).await;
        cache.remove(&key);
    }
}

/// Checks the sizes, checksums and batch boundaries of consecutive `blocks`. Returns those before
/// the first corrupt one, and their number.
pub(crate) async fn verify(world: &World, bytes: Bytes, blocks: &[Block]) -> (LoadedBlocks, usize) {
    let (mut positions, mut end, mut intact) = (Vec::new(), 0, 0);
    for block in blocks {
        let Some(until_end) = bytes.get(..end + block.bytes as usize) else { break };
        let Some(found) = verify_block(world, until_end, end, block).await else { break };
        positions.extend(found);
        (end, intact) = (until_end.len(), intact + 1);
    }
    (LoadedBlocks { bytes: bytes.slice(..end), positions }, intact)
}

/// Checks the block from `position` to the end of `bytes`, and returns some batches' positions.
async fn verify_block(
    world: &World,
    bytes: &[u8],
    mut position: usize,
    block: &Block,
) -> Option<Vec<(i64, usize)>> {
    let (mut positions, mut crc, mut next) = (Vec::new(), 0, -1);
    while position < bytes.len() {
        let from = position;
        for batch in batches(bytes, from).take_while(|it| it.bytes.start < from + STEP_BYTES) {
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
    (is_intact && next == block.end).then_some(positions)
}
