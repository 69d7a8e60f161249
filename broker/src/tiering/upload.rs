//! Uploads a partition's sealed segments in offset order, and commits each in the metadata.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use metadata::remote::objects::{Aborted, Block, Namespace, ObjectKey, SegmentIndex};
use metadata::remote::{RemoteSegment, SegmentName};
use protocol::crc::crc32c_append;
use protocol::mutation::{self, Bug};
use protocol::{ErrorCode, Offset};
use runtime::sync::{OneshotReceiver, oneshot};
use runtime::{ObjectError, TaskClass};
use storage::ReadLimit;

use super::error::TieringError;
use super::plan::Tiers;
use super::{Limits, apply_retention, checkpoint, note, ownership, progress, sweep};
use crate::partitions::partition::Partition;
use crate::partitions::tiered::{self, load::batches};
use crate::shard::Shard;
use crate::shard::tiering::Activity;

/// A block ends with the read that takes it to this size.
const BLOCK_BYTES: usize = 256 << 10;
/// A data object ends with the block that takes it to this size.
pub(super) const PART_BYTES: u64 = 16 << 20;
/// How much is read from the log, and copied, without yielding.
const READ_BYTES: usize = 128 << 10;
/// The most aborted transactions in one remote segment, which bounds the size of its index.
const ABORTED_MAX: usize = 100_000;
const COMMIT_BACKOFF: Duration = Duration::from_secs(1);
const RETRY_BACKOFF: Range<Duration> = Duration::from_millis(250)..Duration::from_secs(10);

/// Uploads until no segment is due or this broker stops leading.
pub(super) async fn run(shard: Rc<Shard>, partition: Rc<Partition>, limits: Rc<Limits>) {
    let progress = progress(&shard, &partition);
    let mut backoff = RETRY_BACKOFF.start;
    loop {
        let turn = limits.uploads.acquire(1).await;
        let outcome = upload_next(&shard, &partition, &limits).await;
        drop(turn);
        if partition.has_resigned() || shard.is_stopping() {
            break;
        }
        note(&shard, partition.id, Activity::Upload, &outcome);
        match outcome {
            Ok(false) => break,
            // The check before the index can fail after the data was written.
            Err(TieringError::Access(_)) => {
                progress.is_upload_clean.set(false);
                break;
            }
            Ok(true) => {
                backoff = RETRY_BACKOFF.start;
                progress.lagging_since.set(Some(shard.world.now()));
                // This commit may have turned an earlier, incomplete upload into garbage.
                if !progress.is_upload_clean.replace(true) {
                    progress.are_recent_checked.set(false);
                }
                apply_retention(&shard, &partition).await;
            }
            Err(error) => {
                progress.is_upload_clean.set(false);
                sweep::note_failure(&shard, &progress);
                // The next attempt first tests the store, which needs no read from the disk.
                shard.tiering.access.checked.borrow_mut().take_if(|(_, problem)| problem.is_none());
                shard.world.sleep(backoff).await;
                backoff = (backoff * 2).min(RETRY_BACKOFF.end);
                if let TieringError::LocalRead { offset, .. } = error {
                    until_readable(&shard, &partition, offset).await;
                }
            }
        }
    }
    progress.is_uploading.set(false);
}

/// Waits until a damaged offset has been repaired or deleted, because each attempt would upload the
/// records before it again.
async fn until_readable(shard: &Shard, partition: &Partition, offset: i64) {
    let limit = ReadLimit { max_bytes: READ_BYTES, end: Offset::MAX, at_least_one: true };
    let is_due = || {
        Tiers::of(shard, partition)
            .and_then(|it| it.next_upload())
            .is_some_and(|it| it.0.contains(&offset))
    };
    while !partition.has_resigned()
        && !shard.is_stopping()
        && is_due()
        && partition.log.read(Offset::new(offset).unwrap_or_default(), limit).await.is_err()
    {
        shard.world.sleep(RETRY_BACKOFF.end).await;
    }
}

/// Uploads and commits one remote segment. Returns false if none is due.
async fn upload_next(
    shard: &Rc<Shard>,
    partition: &Partition,
    limits: &Limits,
) -> Result<bool, TieringError> {
    if Tiers::of(shard, partition).and_then(|it| it.next_upload()).is_none() {
        return Ok(false);
    }
    ownership::check(shard).await?;
    if tiered::remote_log(shard, partition.id).is_none() {
        // The remote log comes before any object, so that deleting the topic deletes the objects.
        tiered::commit(shard, partition, 0, None).await?;
    }
    // So does the checkpoint, so that a recovery finds the partition and its topic's settings.
    checkpoint::publish_remote_log(shard, partition).await?;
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
    let aborted = aborted.iter().map(|it| Aborted {
        producer: it.producer,
        first: it.first,
        marker: it.marker,
    });
    let mut upload = Upload::new(shard, partition, Namespace::Tiered, name);
    upload.index.aborted = aborted.collect();
    upload.put_data(limits, bytes).await?;
    let segment = upload.put_index(shard.world.wall_ms()).await?;
    // Without a controller, only the commit is repeated.
    while let Err(error) = tiered::commit(shard, partition, 0, Some(segment)).await {
        if error.code != ErrorCode::RequestTimedOut
            || partition.has_resigned()
            || shard.is_stopping()
        {
            return Err(error.into());
        }
        shard.tiering.note(
            partition.id,
            Activity::Upload,
            TieringError::from(error).of_partition(),
        );
        shard.world.sleep(COMMIT_BACKOFF).await;
    }
    tracing::debug!(partition = %partition.id, name.base, name.end, "uploaded a segment");
    Ok(true)
}

/// One attempt to upload a remote segment.
pub(super) struct Upload<'a> {
    shard: &'a Rc<Shard>,
    partition: &'a Partition,
    /// The key of the index object.
    key: ObjectKey,
    /// Describes what has been read so far.
    index: SegmentIndex,
    /// The next offset to read.
    next: i64,
}

impl<'a> Upload<'a> {
    pub(super) fn new(
        shard: &'a Rc<Shard>,
        partition: &'a Partition,
        namespace: Namespace,
        name: SegmentName,
    ) -> Self {
        let segment = RemoteSegment {
            name,
            last_epoch: -1,
            max_timestamp: -1,
            uploaded_ms: 0,
            bytes: 0,
            parts: 0,
        };
        let index = SegmentIndex {
            partition: partition.id,
            segment,
            blocks: Vec::new(),
            aborted: Vec::new(),
        };
        Self {
            shard,
            partition,
            key: ObjectKey::index(namespace, partition.id, name),
            index,
            next: name.base,
        }
    }

    /// Writes the index object, which completes the segment.
    pub(super) async fn put_index(
        mut self,
        uploaded_ms: i64,
    ) -> Result<RemoteSegment, TieringError> {
        self.index.segment.uploaded_ms = uploaded_ms;
        // The data objects may have taken long.
        ownership::check(self.shard).await?;
        self.shard.tiering.put(&self.key.to_string(), vec![self.index.encode().into()]).await?;
        Ok(self.index.segment)
    }

    /// Writes the data objects, whose total size is at most `bytes_max`.
    pub(super) async fn put_data(
        &mut self,
        limits: &Limits,
        bytes_max: u64,
    ) -> Result<(), TieringError> {
        let mut pending = VecDeque::new();
        let outcome = self.put_parts(limits, bytes_max, &mut pending).await;
        if outcome.is_err() && !self.shard.is_stopping() {
            // No sweep deletes them until an attempt succeeds. Without an index they are of no use.
            while finish_parts(&mut pending, 0).await.is_err() {}
            let keys = (0..self.index.segment.parts).map(|it| self.key.data(it).to_string());
            let _left_to_a_sweep = self.shard.tiering.delete(keys.collect()).await;
        }
        outcome
    }

    async fn put_parts(
        &mut self,
        limits: &Limits,
        bytes_max: u64,
        pending: &mut VecDeque<OneshotReceiver<Result<(), ObjectError>>>,
    ) -> Result<(), TieringError> {
        let end = self.index.segment.name.end;
        while self.next < end {
            let left = |this: &Self| bytes_max.saturating_sub(this.index.segment.bytes);
            let memory = limits.upload_memory.acquire(left(self).min(PART_BYTES)).await;
            let (mut pieces, mut position) = (Vec::new(), 0);
            while self.next < end && u64::from(position) < PART_BYTES {
                let block = self.read_block(position, left(self)).await?;
                position += block.len() as u32;
                pieces.push(block);
            }
            if position == 0 {
                break;
            }
            let key = self.key.data(self.index.segment.parts).to_string();
            self.index.segment.parts += 1;
            let (tiering, (done, outcome)) = (Rc::clone(&self.shard.tiering), oneshot());
            self.shard.world.spawn(TaskClass::Background, async move {
                // The receiver is gone if the broker is stopping.
                let _unused = done.send(tiering.put(&key, pieces).await);
                drop(memory);
            });
            pending.push_back(outcome);
            finish_parts(pending, (limits.upload_memory.total() / PART_BYTES) as usize).await?;
        }
        finish_parts(pending, 0).await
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
                if log.cleaned_offset() < end && self.key.namespace == Namespace::Tiered {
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
