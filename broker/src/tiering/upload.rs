//! Uploads a partition's sealed segments in offset order, and commits each in the metadata.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use metadata::remote::objects::{Aborted, Block, ObjectKey, SegmentIndex};
use metadata::remote::{RemoteSegment, SegmentName};
use protocol::Offset;
use protocol::crc::crc32c_append;
use protocol::mutation::{self, Bug};
use runtime::sync::{OneshotReceiver, Semaphore, oneshot};
use runtime::{ObjectError, TaskClass};
use storage::ReadLimit;

use super::error::TieringError;
use super::plan::Tiers;
use super::{apply_retention, check_not_replaced, progress};
use crate::partitions::partition::Partition;
use crate::partitions::tiered::{self, load::batches};
use crate::shard::Shard;
use crate::shard::tiering::Activity;

/// A block ends with the read that takes it to this size.
const BLOCK_BYTES: usize = 4 << 20;
/// A data object ends with the block that takes it to this size.
pub(super) const PART_BYTES: u64 = 16 << 20;
/// How much is read from the log, and copied, without yielding.
const READ_BYTES: usize = 128 << 10;
/// The most aborted transactions in one remote segment, which bounds the size of its index.
const ABORTED_MAX: usize = 100_000;
const RETRY_BACKOFF: Range<Duration> = Duration::from_millis(250)..Duration::from_secs(10);

/// What the uploads of one shard share.
pub(super) struct UploadLimits {
    pub(super) segments: Semaphore,
    /// In bytes.
    pub(super) memory: Semaphore,
}

/// Uploads until no segment is due or this broker stops leading.
pub(super) async fn run(shard: Rc<Shard>, partition: Rc<Partition>, limits: Rc<UploadLimits>) {
    let progress = progress(&shard, &partition);
    let mut backoff = RETRY_BACKOFF.start;
    loop {
        let turn = limits.segments.acquire(1).await;
        let outcome = upload_next(&shard, &partition, &limits).await;
        drop(turn);
        if partition.has_resigned() || shard.is_stopping() {
            break;
        }
        shard.tiering.note(
            partition.id,
            Activity::Upload,
            outcome.as_ref().err().map(ToString::to_string),
        );
        match outcome {
            Ok(false) => break,
            Ok(true) => {
                backoff = RETRY_BACKOFF.start;
                progress.lagging_since.set(Some(shard.world.now()));
                // This commit may have turned an earlier, incomplete upload into garbage.
                if !progress.is_upload_clean.replace(true) {
                    progress.checked_at.set(None);
                }
                apply_retention(&shard, &partition).await;
            }
            Err(_) => {
                progress.is_upload_clean.set(false);
                shard.world.sleep(backoff).await;
                backoff = (backoff * 2).min(RETRY_BACKOFF.end);
            }
        }
    }
    progress.is_uploading.set(false);
}

/// Uploads and commits one remote segment. Returns false if none is due.
async fn upload_next(
    shard: &Rc<Shard>,
    partition: &Partition,
    limits: &UploadLimits,
) -> Result<bool, TieringError> {
    if partition.config().tiering.is_none() {
        return Ok(false);
    }
    if tiered::remote_log(shard, partition.id).is_none() {
        // The remote log comes before any object, so that deleting the topic deletes the objects.
        tiered::commit(shard, partition, 0, None).await?;
    }
    let progress = progress(shard, partition);
    if !progress.is_gap_searched.get() {
        super::adopt::close_gap(shard, partition).await?;
        progress.is_gap_searched.set(true);
    }
    if Tiers::of(shard, partition).and_then(|it| it.next_upload()).is_none() {
        return Ok(false);
    }
    // This small request also finds out whether the store is up, without reading from the disk.
    check_not_replaced(shard).await?;
    let Some(tiers) = Tiers::of(shard, partition) else { return Ok(false) };
    let Some((mut offsets, bytes)) = tiers.next_upload() else { return Ok(false) };
    let mut aborted = partition.log.aborted_spans(offsets.clone());
    if let Some(excess) = aborted.get(ABORTED_MAX).filter(|it| it.first > offsets.start) {
        offsets.end = excess.first;
        aborted.truncate(ABORTED_MAX);
    }
    let name = SegmentName {
        generation: tiers.remote.generation(),
        base: offsets.start,
        end: offsets.end,
        leader_epoch: partition.epoch(),
        nonce: shard.world.random(),
    };
    let segment = RemoteSegment {
        name,
        last_epoch: -1,
        max_timestamp: -1,
        uploaded_ms: 0,
        bytes: 0,
        parts: 0,
    };
    let aborted = aborted.iter().map(|it| Aborted {
        producer: it.producer,
        first: it.first,
        marker: it.marker,
    });
    let (blocks, aborted) = (Vec::new(), aborted.collect());
    let index = SegmentIndex { partition: partition.id, segment, blocks, aborted };
    let mut upload = Upload { shard, partition, index, next: name.base };
    upload.put_data(limits, bytes).await?;

    upload.index.segment.uploaded_ms = shard.world.wall_ms();
    let (key, index) = (upload.key(None), vec![upload.index.encode().into()]);
    shard.tiering.put(&key, index).await?;
    tiered::commit(shard, partition, 0, Some(upload.index.segment)).await?;
    tracing::debug!(partition = %partition.id, name.base, name.end, "uploaded a segment");
    Ok(true)
}

/// One attempt to upload a remote segment.
struct Upload<'a> {
    shard: &'a Rc<Shard>,
    partition: &'a Partition,
    /// Describes what has been read so far.
    index: SegmentIndex,
    /// The next offset to read.
    next: i64,
}

impl Upload<'_> {
    fn key(&self, part: Option<u32>) -> String {
        let segment = self.index.segment.name;
        ObjectKey { partition: self.partition.id, segment, part }.to_string()
    }

    /// Writes the data objects, whose total size is at most `bytes_max`.
    async fn put_data(
        &mut self,
        limits: &UploadLimits,
        bytes_max: u64,
    ) -> Result<(), TieringError> {
        let end = self.index.segment.name.end;
        let mut pending = VecDeque::new();
        while self.next < end {
            let left = |this: &Self| bytes_max.saturating_sub(this.index.segment.bytes);
            let memory = limits.memory.acquire(left(self).min(PART_BYTES)).await;
            let (mut pieces, mut position) = (Vec::new(), 0);
            while self.next < end && u64::from(position) < PART_BYTES {
                let block = self.read_block(position, left(self)).await?;
                position += block.len() as u32;
                pieces.push(block);
            }
            if position == 0 {
                break;
            }
            let key = self.key(Some(self.index.segment.parts));
            self.index.segment.parts += 1;
            let (tiering, (done, outcome)) = (Rc::clone(&self.shard.tiering), oneshot());
            self.shard.world.spawn(TaskClass::Background, async move {
                // The receiver is gone if another part has failed.
                let _unused = done.send(tiering.put(&key, pieces).await);
                drop(memory);
            });
            pending.push_back(outcome);
            finish_parts(&mut pending, (limits.memory.total() / PART_BYTES) as usize).await?;
        }
        finish_parts(&mut pending, 0).await
    }

    /// Reads the next block, which is at `position` in the current data object. It is empty only if
    /// compaction has removed the remaining records.
    async fn read_block(&mut self, position: u32, bytes_max: u64) -> Result<Bytes, TieringError> {
        let (log, segment) = (&self.partition.log, &mut self.index.segment);
        let offset = |value| Offset::new(value).unwrap_or_default();
        let end = offset(segment.name.end);
        let limit = ReadLimit { max_bytes: READ_BYTES, end, at_least_one: true };
        let mut bytes = Vec::with_capacity((BLOCK_BYTES + READ_BYTES).min(bytes_max as usize));
        let part = segment.parts;
        let mut block = Block { end: 0, max_timestamp: -1, part, position, bytes: 0, crc: 0 };
        while self.next < end.get() && bytes.len() < BLOCK_BYTES {
            let (at, from) = (self.next, bytes.len());
            let read = log.read(offset(at), limit).await;
            // A former leader's log may have been truncated during the read.
            if self.partition.has_resigned() || self.shard.is_stopping() {
                return Err(TieringError::NotLeader);
            }
            let read = read.map_err(|error| TieringError::LocalRead { offset: at, error })?;
            if read.bytes == 0 {
                if log.cleaned_offset() < end {
                    return Err(TieringError::LocalGap { offset: at });
                }
                self.next = end.get();
                break;
            }
            bytes.reserve_exact(read.bytes);
            read.slices.iter().for_each(|slice| bytes.extend_from_slice(slice));
            block.crc = crc32c_append(block.crc, &bytes[from..]);
            for batch in batches(&bytes, from) {
                block.max_timestamp = block.max_timestamp.max(batch.max_timestamp);
                (block.end, segment.last_epoch) = (batch.next, batch.leader_epoch);
            }
            self.next = read.next.get();
            self.shard.world.yield_if_needed().await;
        }
        if !bytes.is_empty() {
            block.bytes = bytes.len() as u32;
            segment.bytes += u64::from(block.bytes);
            segment.max_timestamp = segment.max_timestamp.max(block.max_timestamp);
            self.index.blocks.push(block);
        }
        Ok(bytes.into())
    }
}

/// Waits for the oldest writes until at most `left` are pending.
async fn finish_parts(
    pending: &mut VecDeque<OneshotReceiver<Result<(), ObjectError>>>,
    left: usize,
) -> Result<(), TieringError> {
    while pending.len() > left
        && let Some(outcome) = pending.pop_front()
    {
        let outcome = outcome.await.unwrap_or(Err(ObjectError::Timeout));
        if !mutation::on(Bug::FailedUploadCommitted) {
            outcome?;
        }
    }
    Ok(())
}
