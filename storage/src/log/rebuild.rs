//! Repairs mismatches between segment files and the log state: rebuilds an index from its batches,
//! and detects missing or short files.

use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use protocol::batch::{HEADER_BYTES, RawBatch};
use runtime::{ReadBlock, TaskClass};

use crate::error::ReadError;
use crate::limits::{BLOCK_BYTES, INDEX_PAGE_ENTRIES_WANTED, PAGE_BYTES, round_up};
use crate::log::Log;
use crate::log::disk::io_error;
use crate::log::state::{BatchPlacement, SegmentState};
use crate::segment::SegmentName;
use crate::segment::index::{IndexEntry, IndexPage, SegmentIdentity};
use crate::segment::walk::{batch_bytes, header_at, next_offset};
use crate::store::{RecoveryRule, StoreInner};

/// How long to wait for the flusher to unlock a log's files before the caller retries.
const FLUSH_WAIT_TIMEOUT: Duration = Duration::from_millis(20);
/// The size of one read from a segment whose index is rebuilt.
const WINDOW_BYTES: u32 = 1 << 20;

struct SegmentScan {
    entries: Vec<IndexEntry>,
    end: u32,
    end_offset: i64,
}

/// Reads the bytes of a segment file below `until`, in ascending order.
struct SegmentReader {
    file: Rc<runtime::File>,
    until: u32,
    /// The bytes that were read last, and their position.
    window: Option<(u32, ReadBlock)>,
}

impl SegmentReader {
    /// Returns fewer bytes at `until` or at the end of the file.
    async fn read(&mut self, range: Range<u32>) -> Result<ReadBlock, ReadError> {
        let (start, end) = (range.start, range.end.min(self.until));
        let covers =
            |(at, bytes): &(u32, ReadBlock)| *at <= start && (end - at) as usize <= bytes.len();
        let (at, bytes) = match self.window.take().filter(covers) {
            Some(window) => window,
            None => {
                let count = (end - start).max(WINDOW_BYTES).min(self.until - start);
                let read = self.file.read_at(u64::from(start), count as usize).await;
                (start, read.map_err(io_error)?)
            }
        };
        let wanted = bytes.slice((start - at) as usize..bytes.len().min((end - at) as usize));
        self.window = Some((at, bytes));
        Ok(wanted)
    }

    /// The valid batch at `position`, if there is one and its base offset is in `offsets`.
    async fn batch_at(
        &mut self,
        position: u32,
        offsets: Range<i64>,
    ) -> Result<Option<ReadBlock>, ReadError> {
        let head = self.read(position..position + HEADER_BYTES as u32).await?;
        let Some((header, size)) = header_at(&head, position, offsets.start) else {
            return Ok(None);
        };
        if header.base_offset() >= offsets.end || size > (self.until - position) as usize {
            return Ok(None);
        }
        let batch = self.read(position..position + size as u32).await?;
        Ok((batch.len() == size && RawBatch(&batch).check().is_ok()).then_some(batch))
    }
}

/// Waits briefly for the task that holds a log's file lock.
pub(super) async fn wait_for_files(store: &StoreInner) {
    let progress = store.memory.io_progress.notified();
    let _either = store.world.timeout(FLUSH_WAIT_TIMEOUT, progress).await;
}

/// The size and the offsets that a segment's file should have. They are captured before the file is
/// checked, because appends and truncations can run meanwhile.
struct ExpectedFile {
    name: SegmentName,
    /// The minimum size of the file, in bytes.
    length: u32,
    offsets: Range<i64>,
    /// How often the log had been truncated. If that changes, the other fields are out of date.
    truncations: u32,
}

impl ExpectedFile {
    fn of(segment: &SegmentState, truncations: u32) -> Self {
        // Batches after the flushed position are only in the journal (the write-ahead log).
        let later = segment.pending.iter().find(|entry| entry.position >= segment.flushed);
        let end = later.map_or(segment.end, |entry| segment.base + i64::from(entry.relative));
        // Only zeros follow the last flushed batch, up to the end of its block. A file that was
        // truncated within those zeros has lost no records.
        let length = later.map_or(segment.length, |entry| entry.position - entry.gap);
        let (name, offsets) = (segment.name(), segment.base..end);
        Self { name, length: segment.flushed.min(length), offsets, truncations }
    }
}

impl Log {
    /// Rebuilds a segment's index pages from its batches, up to the first pending index entry.
    pub(crate) async fn rebuild_index(
        &self,
        store: &Rc<StoreInner>,
        base: i64,
    ) -> Result<(), ReadError> {
        if self.is_being_deleted() {
            return Err(ReadError::Deleted);
        }
        let Some(busy) = self.begin_flush() else {
            // The flusher is working on this log. Wait briefly and let the caller retry.
            wait_for_files(store).await;
            return Ok(());
        };
        let segment = self.with_state(|state| state.segment(base).cloned());
        let Some(segment) = segment else { return Ok(()) };
        let paged_end = segment.pending.first().map_or(segment.length, |it| it.position - it.gap);
        let scanned = self.scan_segment(store, &segment, paged_end).await?;
        // The new index omits corrupt batches. Unless their loss is durable first, it would look
        // like a compaction gap after a restart. Wait without the file lock, which a full journal
        // needs to free space.
        let loss = self.0.last_loss_sequence.get();
        if store.durability.durable_sequence.get() < loss {
            drop(busy);
            let stopped = ReadError::Io(io::ErrorKind::Interrupted);
            return if loss == u64::MAX {
                Err(stopped)
            } else {
                store.durable(loss).await.or(Err(stopped))
            };
        }
        let _rewrite = self.begin_index_rewrite();
        store.memory.reads.forget(self.0.id);
        let mut entries = scanned.entries;
        let partition = self.partition();
        let identity = SegmentIdentity {
            topic: partition.topic.get(),
            partition: partition.index.get(),
            base,
        };
        let mut number = 0;
        let mut largest = -1;
        let file = store.make_index(self, segment.name()).await.map_err(io_error)?;
        while !entries.is_empty() {
            let page_entries: Vec<_> =
                entries.drain(..entries.len().min(INDEX_PAGE_ENTRIES_WANTED)).collect();
            largest =
                page_entries.iter().map(|it| it.max_timestamp).max().unwrap_or(-1).max(largest);
            let next = entries.first();
            let page = IndexPage {
                identity,
                number,
                end_position: next.map_or(scanned.end, |it| it.position - it.gap),
                end_offset: next.map_or(scanned.end_offset, |it| base + i64::from(it.relative)),
                max_timestamp: largest,
                entries: page_entries,
            };
            let chunk = store.world.chunk(PAGE_BYTES);
            chunk.push(&page.encode()).expect("a page fits");
            let position = u64::from(number) * PAGE_BYTES as u64;
            let written = file.write_chunk(&chunk, 0..PAGE_BYTES, position).await;
            if let Err(error) = written {
                return Err(io_error(error));
            }
            number += 1;
        }
        let dir = store.paths.partition(partition);
        store.sync_all(&[file], vec![dir]).await.map_err(|error| {
            let kind = error.kind();
            store.fence("write an index", error);
            ReadError::Io(kind)
        })?;
        self.with_state_mut(|state| {
            if let Some(segment) = state.segment_mut(base) {
                segment.pages = number;
                segment.paged_timestamp = largest;
            }
        });
        Ok(())
    }

    /// Scans a segment's batches up to position `until`, and marks the offsets of invalid batches
    /// as lost.
    async fn scan_segment(
        &self,
        store: &Rc<StoreInner>,
        segment: &SegmentState,
        until: u32,
    ) -> Result<SegmentScan, ReadError> {
        let mut state = self.with_state(|state| {
            let mut fresh = crate::log::state::LogState::new(0, state.partition, -1, segment.base);
            fresh.roll(segment.base, 0);
            fresh
        });
        let index_interval = self.0.config.borrow().index_interval_bytes;
        let file = store.read_file(self, segment.base).await.map_err(io_error)?;
        let mut reader = SegmentReader { file, until, window: None };
        let (mut position, mut missing, mut is_corrupt) = (0, false, false);
        while position < until {
            let next = state.end;
            let Some(batch) = reader.batch_at(position, next..segment.end).await? else {
                // Padding, a lost journal group or corruption.
                let block_end = round_up(position + 1).min(until);
                let rest = reader.read(position..block_end).await?;
                let zeros = rest.iter().take_while(|byte| **byte == 0).count() as u32;
                // Recovery puts zeros in place of a lost journal group. The base offset of the next
                // batch has up to 7 leading zero bytes, so try each of those positions. Corrupt
                // bytes are not searched, because the value of a record may itself look like a
                // batch.
                let mut resumed = None;
                let starts = position + zeros.saturating_sub(7).max(1)
                    ..(position + zeros + 1).min(block_end);
                for start in starts.filter(|_| !is_corrupt) {
                    if reader.batch_at(start, next..segment.end).await?.is_some() {
                        resumed = Some(start);
                        break;
                    }
                }
                let is_zero = position + zeros == block_end;
                is_corrupt |= !is_zero && resumed.is_none();
                missing |= !is_zero || resumed.is_some() || position.is_multiple_of(BLOCK_BYTES);
                position = resumed.unwrap_or(block_end);
                continue;
            };
            let batch = &batch[..];
            let header =
                protocol::batch::BatchHeader::peek(batch).expect("a checked batch has one");
            let base_offset = header.base_offset();
            if base_offset > next {
                // A compacted log, or its replica, has offset gaps. A gap means lost records only
                // after corrupt bytes.
                if missing {
                    self.mark_lost(store, next..base_offset, RecoveryRule::R4);
                }
                state.end = base_offset;
            }
            (missing, is_corrupt) = (false, false);
            let placement = BatchPlacement {
                header,
                position,
                bytes: batch.len() as u32,
                now_ms: 0,
                index_interval,
                marker: None,
                settled: 0,
            };
            state.apply_batch(&placement, |crc| protocol::crc::crc32c_append(crc, batch));
            position += batch_bytes(header).unwrap_or(batch.len()) as u32;
            debug_assert_eq!(state.end, next_offset(header));
            store.world.yield_if_needed().await;
        }
        let first_pending = segment.pending.first();
        let end_offset =
            first_pending.map_or(segment.end, |it| segment.base + i64::from(it.relative));
        if state.end < end_offset && missing {
            self.mark_lost(store, state.end..end_offset, RecoveryRule::R4);
        }
        let scanned = state.segments.pop_back();
        let entries = scanned.as_ref().map_or(Vec::new(), |it| it.pending.clone());
        Ok(SegmentScan { entries, end: scanned.map_or(0, |it| it.length), end_offset })
    }

    /// Checks the segment files against the log state, once per log (recovery rules R13 and R14 in
    /// `docs/internals/format.md`).
    pub(crate) async fn check_files(&self) -> Result<(), ReadError> {
        if self.0.checks_left.get() == 0 {
            return Ok(());
        }
        let store = self.0.store.upgrade().ok_or(ReadError::Deleted)?;
        let _directory = self.use_directory().ok_or(ReadError::Deleted)?;
        // An attempt counts only when it ends, because a read that times out drops this future.
        let count_failure = |_: &ReadError| self.0.checks_left.update(|it| it.saturating_sub(1));
        self.check_file_lengths().await.inspect_err(count_failure)?;
        if self.0.checks_left.replace(0) == 0 {
            return Ok(());
        }
        let _held = self.lock_files(&store).await.map_err(io_error)?;
        if store.is_stopped() {
            // The state may contain a truncation that never became durable.
            return Ok(());
        }
        store.sweep_partition(self).await.map_err(io_error)
    }

    /// Marks the offsets of missing or short segment files as lost (recovery rule R13). It changes
    /// no segment, so it is safe even if another shard turns out to own the partition.
    ///
    /// # Errors
    /// Fails if the log was deleted or the disk fails.
    pub async fn check_file_lengths(&self) -> Result<(), ReadError> {
        let store = self.0.store.upgrade().ok_or(ReadError::Deleted)?;
        let _directory = self.use_directory().ok_or(ReadError::Deleted)?;
        let files: Vec<_> = self.with_state(|state| {
            let flushed = state.segments.iter().filter(|it| it.flushed > 0);
            flushed.map(|it| ExpectedFile::of(it, self.truncations())).collect()
        });
        for expected in files {
            let length = match store.read_file(self, expected.name.base).await {
                Ok(file) => file.len().await.map_err(io_error)?,
                Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
                Err(error) => return Err(io_error(error)),
            };
            self.check_file_length(&store, expected, length).await?;
        }
        Ok(())
    }

    /// Applies rule R13 to a segment file of `length` bytes that is about to be extended. After
    /// that, the zeros in place of the missing batches could pass for padding.
    pub(crate) fn check_before_extending(&self, base: i64, length: u64) {
        let expected = self.with_state(|state| {
            state.segment(base).map(|it| ExpectedFile::of(it, self.truncations()))
        });
        let short = expected.filter(|it| length < u64::from(it.length));
        let Some((expected, store)) = short.zip(self.0.store.upgrade()) else { return };
        // The check may rebuild the index, which must not delay the write.
        let log = self.clone();
        store.world.clone().spawn(TaskClass::Serve, async move {
            let Some(_directory) = log.use_directory() else { return };
            if let Err(error) = log.check_file_length(&store, expected, length).await {
                tracing::warn!(partition = %log.partition(), base, %error, "failed to find the offsets that a short segment file lacks");
            }
        });
    }

    async fn check_file_length(
        &self,
        store: &Rc<StoreInner>,
        expected: ExpectedFile,
        length: u64,
    ) -> Result<(), ReadError> {
        let ExpectedFile { name, offsets, truncations, .. } = expected;
        let is_current =
            || self.truncations() == truncations && self.segment_name(name.base) == Some(name);
        if length < u64::from(expected.length) && is_current() {
            let lost = self.offsets_beyond(store, name.base, length, offsets).await?;
            if is_current() {
                self.mark_lost(store, lost, RecoveryRule::R13);
            }
        }
        Ok(())
    }

    /// The offsets of a segment that lie beyond a file length of `length`.
    async fn offsets_beyond(
        &self,
        store: &Rc<StoreInner>,
        base: i64,
        length: u64,
        all: Range<i64>,
    ) -> Result<Range<i64>, ReadError> {
        let (mut first, mut number) = (all.start, 0);
        while number < self.with_state(|state| state.segment(base).map_or(0, |it| it.pages)) {
            let page = match self.page(store, base, number).await {
                Err(ReadError::Io(io::ErrorKind::NotFound)) => break,
                page => page?,
            };
            let Some(page) = page else {
                // The index was rebuilt.
                (first, number) = (all.start, 0);
                continue;
            };
            number += 1;
            let whole = u64::from(page.end_position) <= length;
            if whole {
                first = page.end_offset;
                continue;
            }
            let entry = page.entries.iter().take_while(|it| u64::from(it.position) < length).last();
            first = entry.map_or(first, |it| base + i64::from(it.relative));
            break;
        }
        Ok(first..all.end)
    }
}
