//! One flush round. The unflushed data of many logs is written concurrently and then synced
//! together, because a device takes about as long for a hundred concurrent flushes as for one.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;

use runtime::{Chunk, File};

use crate::limits::{
    INDEX_PAGE_ENTRIES, INDEX_PAGE_ENTRIES_WANTED, INDEX_PAGE_SPAN_WANTED, PAGE_BYTES, round_down,
    round_up,
};
use crate::log::Log;
use crate::log::tail::{SegmentTail, WritePiece};
use crate::segment::index::{IndexPage, SegmentIdentity};
use crate::store::StoreInner;
use crate::store::prepare::SegmentReservation;
use crate::store::scheduler::Work;
use crate::store::stats::add;
use crate::store::writer::join_all;

/// Number of segments written concurrently.
const WRITE_WIDTH: usize = 32;
/// Maximum bytes per segment and flush round, so that other logs are not delayed for long.
pub(crate) const ROUND_BYTES: u32 = 16 << 20;
/// The scheduler counts a new file as this many bytes: its inode, its directory and their entries.
pub(crate) const NEW_FILE_BYTES: usize = 8 << 10;
/// Pieces below this average size are coalesced before they are written.
const PIECE_BYTES_SMALL: usize = 64 << 10;
/// Size of the buffer into which small pieces are coalesced.
const GATHER_BYTES: usize = 512 << 10;

/// How much of a log a flush must write.
#[derive(Debug, Clone, Copy)]
pub(crate) enum FlushDepth {
    /// Only whole blocks that are already in the journal.
    Blocks,
    /// Also the padded last block, if its first byte is in a journal file generation below the
    /// given generation.
    Below(u64),
    /// Everything, including the padded last block.
    Everything,
}

impl SegmentTail {
    /// The position up to which the segment must be written. Freeing journal files requires only
    /// the bytes that are in the journal; the journal writer is already handling the rest.
    fn flush_target(&self, depth: FlushDepth) -> u32 {
        match depth {
            FlushDepth::Below(_) => self.append_at.min(round_up(self.journaled)),
            FlushDepth::Blocks | FlushDepth::Everything => self.append_at,
        }
    }
}

/// A segment write of the current flush round that is not synced yet.
struct SegmentWrite {
    log: Log,
    base: i64,
    /// All bytes below this position are flushed when the flush round ends.
    target: u32,
    range: Option<Range<u32>>,
    /// The page number and entry count of each index page written.
    pages: Vec<(u32, usize)>,
    reservation: Option<SegmentReservation>,
}

/// The accumulated state of a flush round.
#[derive(Default)]
struct Round {
    written: Vec<SegmentWrite>,
    files: Vec<Rc<File>>,
    /// Directories with new entries, which must be synced.
    dirs: BTreeSet<PathBuf>,
    failure: Option<io::Error>,
}

impl StoreInner {
    /// Writes the logs' unflushed data to their segments as `depth` specifies, and syncs it.
    ///
    /// # Errors
    /// Returns the first error. Segments that were written and synced still count as flushed.
    pub(crate) async fn flush_logs(
        self: &Rc<Self>,
        logs: &[Log],
        depth: FlushDepth,
    ) -> io::Result<()> {
        let mut guards = Vec::with_capacity(logs.len());
        let mut segments = Vec::new();
        for log in logs {
            let Some(guard) = log.lock_files_for_flush(self).await? else { continue };
            guards.push(guard);
            segments.extend(log.unflushed_segments().into_iter().rev().map(|base| (log, base)));
        }
        self.make_dirs(logs).await?;
        let mut failure = None;
        for segments in segments.rchunks(self.files.round_segments) {
            failure = failure.or(self.flush_round(segments, depth).await?);
        }
        for log in logs {
            self.update_dirty(log);
            log.drop_finished_tails();
        }
        failure.map_or(Ok(()), Err)
    }

    /// Writes the segments with these base offsets, from the last to the first, and syncs them.
    ///
    /// Returns the first write error as `Ok(Some(_))`, because on a full disk the segments of later
    /// rounds may still fit. Fails if the sync fails or the store has stopped.
    async fn flush_round(
        self: &Rc<Self>,
        segments: &[(&Log, i64)],
        depth: FlushDepth,
    ) -> io::Result<Option<io::Error>> {
        let permit = self.files.flushes.acquire(segments.len() as u64).await;
        if self.is_stopped() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let remaining = RefCell::new(segments.iter());
        let round = RefCell::new(Round::default());
        let writers = (0..WRITE_WIDTH.min(segments.len())).map(|_| async {
            loop {
                let segment = remaining.borrow_mut().next_back();
                let Some(&(log, base)) = segment else { return Ok(()) };
                if let Err(error) = self.write_segment(log, base, depth, &round).await {
                    round.borrow_mut().failure.get_or_insert(error);
                }
            }
        });
        join_all(writers).await?;
        let mut round = round.into_inner();
        let new_files = (Work::Create, round.dirs.len() * NEW_FILE_BYTES);
        let sync = self.sync_all(&round.files, round.dirs.into_iter().collect());
        let synced = match new_files.1 > 0 && self.is_paced(depth) {
            true => self.schedule(new_files, || !self.is_paced(depth), sync).await,
            false => sync.await,
        };
        for written in &mut round.written {
            self.finish_segment_write(written, synced.is_ok());
        }
        // The direct writes that are awaited below may need these descriptors.
        drop((round.files, permit));
        synced?;
        for of_one_log in segments.chunk_by(|a, b| a.0.id() == b.0.id()) {
            self.on_log_flushed(of_one_log[0].0);
        }
        for written in &round.written {
            self.wait_for_older_writes(written).await?;
        }
        Ok(round.failure)
    }

    /// Whether a flush to `depth` may wait for the producers.
    pub(crate) fn is_paced(&self, depth: FlushDepth) -> bool {
        matches!(depth, FlushDepth::Below(_)) && self.can_flush_wait()
    }

    /// Creates all missing partition directories with one blocking call.
    async fn make_dirs(&self, logs: &[Log]) -> io::Result<()> {
        let fresh: Vec<&Log> =
            logs.iter().filter(|log| !log.is_being_deleted() && log.needs_dir()).collect();
        if fresh.is_empty() {
            return Ok(());
        }
        let dirs = fresh.iter().map(|log| self.paths.partition(log.partition())).collect();
        self.disk.create_dirs_all(dirs).await?;
        self.check_mounted().await?;
        for log in fresh {
            log.set_dir_exists();
        }
        Ok(())
    }

    /// Writes a segment's unflushed data and index pages. They are synced at the end of the round.
    async fn write_segment(
        self: &Rc<Self>,
        log: &Log,
        base: i64,
        depth: FlushDepth,
        round: &RefCell<Round>,
    ) -> io::Result<()> {
        if log.is_being_deleted() {
            return Ok(());
        }
        let target = log.with_tail(base, |tail| {
            let last_block = round_down(tail.append_at);
            let old = match depth {
                FlushDepth::Blocks if tail.sealed => return tail.writable(false),
                FlushDepth::Blocks => {
                    return tail.writable(false).min(tail.submitted.saturating_add(ROUND_BYTES));
                }
                FlushDepth::Below(cut) => tail.generation_of(last_block).is_some_and(|it| it < cut),
                FlushDepth::Everything => true,
            };
            if tail.sealed {
                return tail.flush_target(depth);
            }
            if old && last_block < tail.append_at && last_block >= tail.flushed {
                let padding = tail.pad();
                self.memory.unflushed.set(self.memory.unflushed.get() + u64::from(padding));
                return tail.append_at;
            }
            last_block.min(tail.flush_target(depth))
        });
        let Some(target) = target else { return Ok(()) };
        let mut written = SegmentWrite {
            log: log.clone(),
            base,
            target,
            range: None,
            pages: Vec::new(),
            reservation: None,
        };
        let has_unsubmitted = log.with_tail(base, |tail| tail.submitted < target) == Some(true);
        let outcome = match has_unsubmitted {
            true => self.write_bytes(&mut written, depth, round).await,
            false => Ok(()),
        };
        let outcome = match outcome {
            Ok(()) => self.write_pages(&mut written, round).await,
            failed => failed,
        };
        match outcome {
            Ok(()) => round.borrow_mut().written.push(written),
            Err(_) => self.finish_segment_write(&mut written, false),
        }
        outcome
    }

    async fn write_bytes(
        self: &Rc<Self>,
        written: &mut SegmentWrite,
        depth: FlushDepth,
        round: &RefCell<Round>,
    ) -> io::Result<()> {
        let SegmentWrite { log, base, target, .. } = &*written;
        let (log, base, target) = (log.clone(), *base, *target);
        let reservation = self.reserve_segment(&log, base, target).await?;
        let file = match &reservation {
            Some(reservation) => reservation.file.clone(),
            None => self.segment_file(&log, base).await?,
        };
        if let Some(reservation) = &reservation {
            round.borrow_mut().dirs.extend(reservation.dirs_to_sync.iter().cloned());
        }
        written.reservation = reservation;
        let submitted =
            log.with_tail(base, |tail| (tail.submitted < target).then(|| tail.submit(target)));
        let Some(Some((range, pieces))) = submitted else { return Ok(()) };
        written.range = Some(range);
        round.borrow_mut().files.push(file.clone());
        self.write_pieces(&file, &pieces, depth).await
    }

    /// Writes index pages for regions whose bytes are, or will be after this round, in the segment.
    async fn write_pages(
        &self,
        written: &mut SegmentWrite,
        round: &RefCell<Round>,
    ) -> io::Result<()> {
        let SegmentWrite { log, base, target, .. } = &*written;
        let mut pages = Vec::new();
        let (mut first, mut skip) = (0, 0);
        while let Some((page, count)) = next_page(log, *base, *target, pages.len(), skip) {
            if pages.is_empty() {
                first = page.number;
            }
            skip += count;
            pages.push((page, count));
        }
        if pages.is_empty() {
            return Ok(());
        }
        let bytes = pages.len() * PAGE_BYTES;
        let chunk = self.world.chunk(bytes);
        for (page, _) in &pages {
            chunk
                .push(&page.encode())
                .map_err(|_full| io::Error::other("index pages exceed their buffer"))?;
        }
        let (file, created) = self.index_file(log, *base, first == 0).await?;
        if created {
            round.borrow_mut().dirs.insert(self.paths.partition(log.partition()));
        }
        let position = u64::from(first) * PAGE_BYTES as u64;
        self.write_for_flush(&file, &chunk, 0..bytes, position).await?;
        add(&self.counters.index_bytes, bytes as u64);
        round.borrow_mut().files.push(file);
        written.pages = pages.iter().map(|(page, count)| (page.number, *count)).collect();
        Ok(())
    }

    /// Completes a segment's write. If the write is not durable, its bytes become unsubmitted
    /// again: a full disk is retried, and any other error fences the store.
    fn finish_segment_write(&self, written: &mut SegmentWrite, durable: bool) {
        let SegmentWrite { log, base, range, reservation, .. } = written;
        if let Some(reservation) = reservation.take() {
            self.finish_reservation(log, *base, durable.then_some(&reservation));
        }
        match range {
            Some(range) if durable => self.sub_unflushed(log.mark_flushed(*base, range)),
            Some(range) => {
                log.with_tail(*base, |tail| tail.withdraw(range));
            }
            None => {}
        }
    }

    /// Waits for direct writes of earlier bytes that may still be in flight, and then marks the
    /// index pages that cover them as written.
    async fn wait_for_older_writes(&self, written: &SegmentWrite) -> io::Result<()> {
        let SegmentWrite { log, base, target, pages, .. } = written;
        loop {
            let progress = self.memory.io_progress.notified();
            let flushed = log.with_tail(*base, |tail| tail.flushed >= *target);
            if flushed != Some(false) || log.is_being_deleted() {
                break;
            }
            if self.is_stopped() {
                return Err(io::ErrorKind::Interrupted.into());
            }
            progress.await;
        }
        for (number, count) in pages {
            log.page_written(*base, *number, *count);
        }
        Ok(())
    }

    /// Writes pieces to a segment concurrently, coalescing them if they are small.
    async fn write_pieces(
        &self,
        file: &File,
        pieces: &[WritePiece],
        depth: FlushDepth,
    ) -> io::Result<()> {
        let bytes: usize = pieces.iter().map(|piece| piece.range.len()).sum();
        add(&self.counters.segment_bytes, bytes as u64);
        if pieces.len() > 1 && bytes / pieces.len() < PIECE_BYTES_SMALL {
            return self.write_coalesced(file, pieces, depth).await;
        }
        let writes = pieces.iter().map(|piece| async move {
            let position = u64::from(piece.position);
            self.write_range(file, &piece.chunk, piece.range.clone(), position, depth).await
        });
        join_all(writes).await
    }

    /// Writes one range. A flush that frees journal files is paced; all other flushes have waiters
    /// and run as fast as the device's budgets allow.
    async fn write_range(
        &self,
        file: &File,
        chunk: &Chunk,
        range: Range<usize>,
        position: u64,
        depth: FlushDepth,
    ) -> io::Result<()> {
        if matches!(depth, FlushDepth::Below(_)) {
            return self.write_paced(file, chunk, range, position).await;
        }
        self.write_for_flush(file, chunk, range, position).await
    }

    async fn write_coalesced(
        &self,
        file: &File,
        pieces: &[WritePiece],
        depth: FlushDepth,
    ) -> io::Result<()> {
        let mut writes: Vec<(Chunk, u64)> = Vec::new();
        let mut left: usize = pieces.iter().map(|piece| piece.range.len()).sum();
        for piece in pieces {
            let bytes = &piece.chunk.as_bytes()[piece.range.clone()];
            let contiguous = writes.last().filter(|(chunk, start)| {
                chunk.remaining() >= bytes.len()
                    && start + chunk.len() as u64 == piece.position.into()
            });
            if contiguous.is_none() {
                let capacity = left.min(GATHER_BYTES).max(bytes.len());
                writes.push((self.world.chunk(capacity), piece.position.into()));
            }
            let last = writes.last().map(|(chunk, _)| chunk.push(bytes));
            last.and_then(Result::ok)
                .ok_or_else(|| io::Error::other("a piece exceeds its write buffer"))?;
            left -= bytes.len();
        }
        let writes = writes.iter().map(|(chunk, position)| async move {
            self.write_range(file, chunk, 0..chunk.len(), *position, depth).await
        });
        join_all(writes).await
    }
}

/// Builds the next index page from the pending regions that end at or below `target`. The first
/// `skip` regions are already in `pages_before` earlier pages. Returns `None` if there are too few
/// for a page.
fn next_page(
    log: &Log,
    base: i64,
    target: u32,
    pages_before: usize,
    skip: usize,
) -> Option<(IndexPage, usize)> {
    let sealed = log.with_tail(base, |tail| tail.sealed)?;
    log.with_state(|state| {
        let partition = state.partition;
        let segment = state.segment(base)?;
        let pending = segment.pending.get(skip..)?;
        // The last index region of the active segment may still grow.
        let closed = pending.len() - usize::from(!sealed && !pending.is_empty());
        let ready = (0..closed).take_while(|at| segment.pending_end(skip + at) <= target).count();
        let count = ready.min(INDEX_PAGE_ENTRIES);
        let end_position = segment.pending_end(skip + count.checked_sub(1)?);
        let span = end_position - pending.first()?.position;
        let wanted = count >= INDEX_PAGE_ENTRIES_WANTED || span >= INDEX_PAGE_SPAN_WANTED;
        if !wanted && !sealed {
            return None;
        }
        let end_offset =
            pending.get(count).map_or(segment.end, |next| segment.base + i64::from(next.relative));
        let identity = SegmentIdentity {
            topic: partition.topic.get(),
            partition: partition.index.get(),
            base,
        };
        let entries = pending[..count].to_vec();
        let number = segment.pages + pages_before as u32;
        let largest = segment.pending[..skip + count].iter().map(|it| it.max_timestamp).max();
        let max_timestamp = segment.paged_timestamp.max(largest.unwrap_or(-1));
        let page = IndexPage { identity, number, entries, end_position, end_offset, max_timestamp };
        Some((page, count))
    })
}
