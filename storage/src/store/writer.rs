//! The journal writer. Whenever the number of groups in flight allows, it takes the next pending
//! group and writes it. Large runs are written directly to their segments at the same time.

use std::future::Future;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use protocol::batch::{BatchHeader, HEADER_BYTES};
use protocol::mutation::{self, Bug};
use runtime::sync::{OneReceiver, oneshot};
use runtime::{Chunk, File, Nanos, TaskClass};

use crate::bytes::Encode;
use crate::checksum::{JOIN_FROM_BYTES, without_end};
use crate::config::Tuning;
use crate::journal::entry::{Carriage, EXTENT_FIXED, Run, put_bytes_front, put_header};
use crate::journal::group::{GroupHeader, TableRow, group_blocks};
use crate::limits::{BLOCK_BYTES, GROUP_HEADER_BYTES, round_down};
use crate::log::Log;
use crate::log::state::crc_from_header;
use crate::log::tail::Piece;
use crate::segment::walk::batch_bytes;
use crate::store::Inner;
use crate::store::durable::{Flying, FlyingRun};
use crate::store::gather::{Gather, Item, PendingRun};
use crate::store::ring::Spot;
use crate::store::stats::add;

/// A direct write of whole blocks to a segment, described by an extent in its journal group.
struct Direct {
    log: Log,
    base: i64,
    range: Range<u32>,
    pieces: Vec<Piece>,
}

/// An encoded journal group that has no position in the ring yet.
struct Built {
    chunk: Chunk,
    payload_bytes: usize,
    /// Total bytes, including those written directly to segments.
    all_bytes: usize,
    previous_count: u32,
    entry_count: u32,
    rows: Vec<TableRow>,
    runs: Vec<FlyingRun>,
    marks: Vec<(Log, i64, u32, u32)>,
    directs: Vec<Direct>,
    /// Completion of the direct writes, once they are started.
    landing: Option<OneReceiver<io::Result<()>>>,
}

impl Built {
    /// Starts the direct writes immediately, because the flusher may have to wait for them before
    /// it can free ring space for this group.
    fn start_directs(&mut self, inner: &Rc<Inner>) {
        if self.directs.is_empty() {
            return;
        }
        let (sender, receiver) = oneshot();
        let directs = std::mem::take(&mut self.directs);
        let (inner, world) = (inner.clone(), inner.world.clone());
        world.spawn(TaskClass::Serve, async move {
            let writes = directs.into_iter().map(|direct| write_direct(&inner, direct));
            // The receiver is gone if the store has stopped.
            drop(sender.send(all(writes).await));
        });
        self.landing = Some(receiver);
    }
}

/// A group is small below 1/`SMALL_PART` of the maximum size. By default that is 256 KiB, which
/// cloud volumes count as one operation.
const SMALL_PART: usize = 8;

/// The writer task. Runs until the store stops.
pub(crate) async fn run(inner: Rc<Inner>) {
    let Tuning { group_interval, group_bytes, .. } = inner.config.tuning;
    let mut due = Nanos::ZERO;
    loop {
        let woken = inner.journal.wake_writer.notified();
        if inner.ends() {
            return;
        }
        let busy = inner.journal.flight.borrow().len() >= inner.config.tuning.groups_in_flight;
        if busy || inner.journal.gathers.borrow().front().is_none() {
            woken.await;
            continue;
        }
        if !group_interval.is_zero() {
            let now = inner.world.now();
            let may_grow = |it: &Gather| !it.closed && it.bytes < group_bytes / SMALL_PART;
            if now < due && inner.journal.gathers.borrow().front().is_some_and(may_grow) {
                let _either_way = inner.world.timeout(due.since(now), woken).await;
                continue;
            }
            due = now + group_interval;
        }
        prepare_large(&inner).await;
        let Some(gather) = inner.journal.gathers.borrow_mut().take() else { continue };
        let sequence = gather.sequence;
        let mut built = build(&inner, gather);
        built.start_directs(&inner);
        let blocks = group_blocks(built.payload_bytes);
        let Some((spot, file)) = place(&inner, blocks, sequence).await else { return };
        submit(&inner, built, spot, file, sequence);
    }
}

/// A group that is too large for a ring file needs direct writes, so wait until its segments are
/// preallocated.
async fn prepare_large(inner: &Rc<Inner>) {
    loop {
        let large: Vec<_> = {
            let gathers = inner.journal.gathers.borrow();
            let Some(gather) = gathers.front() else { return };
            if (gather.bytes as u64) <= inner.journal.ring.borrow().file_bytes / 2 {
                return;
            }
            let runs = gather.items.iter().filter_map(|item| match item {
                Item::Run(pending) => Some(pending),
                Item::Entry(_) | Item::Repeated(..) => None,
            });
            runs.filter(|it| it.bytes() >= inner.config.tuning.direct_bytes && !it.is_ready())
                .map(|it| (it.log.clone(), it.run.segment, it.to))
                .collect()
        };
        if large.is_empty() {
            return;
        }
        for (log, segment, to) in large {
            if let Err(error) = inner.prepare_segment(&log, segment, to).await {
                if error.kind() != io::ErrorKind::StorageFull {
                    inner.fence("prepare a segment", error);
                } else {
                    inner.world.sleep(Duration::from_millis(50)).await;
                }
            }
        }
        if inner.ends() {
            return;
        }
    }
}

impl PendingRun {
    /// Whether the segment file exists and has enough space allocated for the run.
    fn is_ready(&self) -> bool {
        self.log.with_part(self.run.segment, |part| part.allocated >= u64::from(self.to))
            == Some(true)
    }
}

/// Encodes a pending group into one chunk and prepares its direct writes.
fn build(inner: &Rc<Inner>, gather: Gather) -> Built {
    let rows_before = std::mem::take(&mut inner.journal.ring.borrow_mut().rows);
    let mut front = Vec::with_capacity(rows_before.len() * 24);
    for row in &rows_before {
        row.encode(&mut front);
    }
    let items = gather.items.len();
    let mut built = Built {
        chunk: inner.world.chunk(GROUP_HEADER_BYTES + front.len() + gather.bytes + 512),
        payload_bytes: 0,
        all_bytes: gather.bytes,
        previous_count: rows_before.len() as u32,
        entry_count: 0,
        rows: Vec::with_capacity(items),
        runs: Vec::with_capacity(items),
        marks: Vec::with_capacity(items),
        directs: Vec::new(),
        landing: None,
    };
    built.chunk.push_with(GROUP_HEADER_BYTES, |bytes| bytes.fill(0)).expect("a fresh chunk");
    push(&built.chunk, &front);
    for item in gather.items {
        match item {
            Item::Entry(bytes) => {
                push(&built.chunk, &bytes);
                built.entry_count += 1;
            }
            Item::Run(pending) => add_run(inner, &mut built, pending),
            Item::Repeated(PendingRun { log, run, from, to }, bytes) => {
                push(&built.chunk, &bytes);
                built.entry_count += 1;
                built.rows.push(TableRow { log: run.log, first: run.first, next: run.next });
                built.marks.push((log, run.segment, from, to));
            }
        }
    }
    built.payload_bytes = built.chunk.len() - GROUP_HEADER_BYTES;
    built.chunk.pad_to_block();
    built
}

fn push(chunk: &Chunk, bytes: &[u8]) {
    chunk.push(bytes).expect("the chunk was sized for the pending group");
}

fn add_run(inner: &Rc<Inner>, built: &mut Built, pending: PendingRun) {
    let PendingRun { log, run, from, to } = pending;
    let direct_bytes = inner.config.tuning.direct_bytes;
    let mut fragment = (from, false);
    if to - from >= direct_bytes {
        if let Some((direct, entry)) = start_direct(&log, &run, from, to) {
            push(&built.chunk, &entry);
            built.entry_count += 1;
            fragment = (direct.range.end, true);
            built.directs.push(direct);
        }
        // Preallocate enough for two more runs of this size.
        let room = to.saturating_add(2 * (to - from));
        if log.with_part(run.segment, |part| part.allocated < room.into()) == Some(true) {
            inner.prepare_soon(&log, run.segment, room);
        }
    }
    let (start, continues) = fragment;
    if start < to || !continues {
        let mut front = Vec::with_capacity(64);
        let kind = if continues { Carriage::Continues } else { Carriage::Whole };
        put_bytes_front(&mut front, &run, start, kind, (to - start) as usize);
        push(&built.chunk, &front);
        log.with_part(run.segment, |part| {
            for bytes in part.bytes(start..to) {
                push(&built.chunk, bytes);
            }
        });
        built.entry_count += 1;
    }
    built.rows.push(TableRow { log: run.log, first: run.first, next: run.next });
    built.marks.push((log.clone(), run.segment, start, to));
    built.runs.push(FlyingRun { log, segment: run.segment, to, next: run.next });
}

/// Prepares a direct write for a run and encodes its extent entry. `None` if the segment has too
/// little space allocated.
fn start_direct(log: &Log, run: &Run, from: u32, to: u32) -> Option<(Direct, Vec<u8>)> {
    log.with_part(run.segment, |part| {
        let end = round_down(to);
        if part.allocated < u64::from(to) {
            return None;
        }
        let start = part.submitted.min(round_down(from));
        let mut headers = Vec::new();
        let mut crc = part.crc(0, start..from);
        let mut at = from;
        while at < to {
            let mut header = [0; HEADER_BYTES];
            part.copy(at, &mut header)?;
            headers.extend_from_slice(&header);
            let batch = BatchHeader::peek(&header)?;
            let next = at + batch_bytes(batch)? as u32;
            crc = if ((next - at) as usize) < JOIN_FROM_BYTES || at >= end {
                part.crc(crc, at.min(end)..next.min(end))
            } else {
                let whole = crc_from_header(crc, &header, next - at, batch.crc());
                let beyond = end.min(next)..next;
                let bytes = beyond.end - beyond.start;
                without_end(whole, part.crc(0, beyond), bytes)
            };
            at = next;
        }
        // Include older unwritten bytes. Bytes that the flusher already wrote are written again,
        // because they may not be synced.
        let (range, pieces) = part.submit_from(start, end);
        debug_assert_eq!(crc, part.crc(0, range.clone()));
        let mut entry = Vec::with_capacity(EXTENT_FIXED + 8 + headers.len());
        put_header(&mut entry, 2, 0, EXTENT_FIXED + headers.len());
        for field in [run.log, range.start, from, end, crc] {
            entry.put_u32(field);
        }
        entry.put_count(headers.len() / HEADER_BYTES);
        entry.put_i64(run.segment);
        entry.put_i64(run.first);
        entry.put_i64(run.next);
        entry.put(&headers);
        Some((Direct { log: log.clone(), base: run.segment, range, pieces }, entry))
    })?
}

/// Waits for space in the ring. Returns `None` if the store stops.
async fn place(inner: &Rc<Inner>, blocks: u32, sequence: u64) -> Option<(Spot, Rc<File>)> {
    let mut stalled = false;
    loop {
        let released = inner.memory.released.notified();
        if inner.ends() {
            return None;
        }
        let reserve = sequence < inner.journal.reserved_below.get();
        let spot = inner.journal.ring.borrow_mut().place(blocks, reserve);
        if let Some(spot) = spot {
            let (file, release, grow) = {
                let ring = inner.journal.ring.borrow();
                let grow = ring.wants_growth(inner.busy_logs());
                (ring.files[spot.slot as usize].clone(), ring.wants_release(), grow)
            };
            if release {
                inner.memory.wake_flusher.notify_one();
            }
            if grow {
                inner.grow_soon();
            }
            return Some((spot, file.expect("only slots with files are free")));
        }
        if !stalled {
            stalled = true;
            add(&inner.counters.ring_stalls, 1);
        }
        inner.memory.wake_flusher.notify_one();
        if reserve {
            // The checkpoint that would free a file is waiting for this group, so grow the ring.
            if let Err(error) = inner.grow().await {
                tracing::warn!(%error, "cannot add a ring file to the journal");
                inner.world.sleep(Duration::from_millis(50)).await;
            }
            continue;
        }
        released.await;
    }
}

/// Writes the group's header for its location and submits the write.
fn submit(inner: &Rc<Inner>, mut built: Built, spot: Spot, file: Rc<File>, sequence: u64) {
    let mut header = {
        let ring = inner.journal.ring.borrow();
        debug_assert_eq!(ring.next.sequence, sequence);
        GroupHeader {
            position: spot.position,
            sequence,
            incarnation: inner.journal.incarnation.get(),
            slot: spot.slot,
            payload_bytes: built.payload_bytes as u32,
            prev_hash: ring.next.prev_hash,
            durable_upto: inner.durability.durable_position.get(),
            previous_count: built.previous_count,
            entry_count: built.entry_count,
            wall_ms: inner.world.wall_ms(),
            hash: 0,
        }
    };
    let group = built.chunk.unique().expect("the group's chunk is not shared yet");
    let hash = header.seal(&inner.journal.superblock.borrow().journal, group);
    inner.journal.ring.borrow_mut().advance(header.end(), hash, built.rows);
    for (log, segment, from, to) in &built.marks {
        inner.mark(log, *segment, spot.generation, *from, *to);
    }
    inner.flush_if_full();
    inner.journal.last_group_said_something.set(built.entry_count > 0);
    inner.journal.flight.borrow_mut().push_back(Flying {
        sequence,
        since: inner.world.now(),
        end: header.end(),
        bytes: built.all_bytes,
        done: false,
        runs: built.runs,
    });
    let group_bytes = built.chunk.len() as u64;
    assert!(group_bytes <= inner.journal.ring.borrow().file_bytes, "a group fits a ring file");
    add(&inner.counters.groups, 1);
    add(&inner.counters.journal_bytes, group_bytes);
    let at = spot.position % inner.journal.ring.borrow().file_bytes;
    if mutation::on(Bug::AckBeforeWrite) {
        inner.group_done(sequence);
    }
    let inner = inner.clone();
    let world = inner.world.clone();
    world.spawn(TaskClass::Serve, async move {
        let written = write(&file, &built.chunk, at, built.landing).await;
        match written {
            Ok(()) => inner.group_done(sequence),
            Err(error) => inner.fence("write the journal", error),
        }
    });
}

/// Writes a group and waits for its direct writes. Everything is durable on success.
async fn write(
    file: &File,
    chunk: &Chunk,
    at: u64,
    landing: Option<OneReceiver<io::Result<()>>>,
) -> io::Result<()> {
    let group = file.write_chunk(chunk, 0..chunk.len(), at).await;
    let directs = match landing {
        Some(landing) => landing.await.unwrap_or(Err(io::ErrorKind::Interrupted.into())),
        None => Ok(()),
    };
    unless_short(group)?;
    directs
}

/// Returns `outcome` unchanged, except that seeded bug 16 treats a short write as a success.
pub(crate) fn unless_short(outcome: io::Result<()>) -> io::Result<()> {
    match outcome {
        Err(error)
            if mutation::on(Bug::ShortWriteAccepted)
                && error.kind() == io::ErrorKind::StorageFull =>
        {
            Ok(())
        }
        outcome => outcome,
    }
}

/// Performs a direct segment write and makes it durable, usually with one operation.
async fn write_direct(inner: &Rc<Inner>, direct: Direct) -> io::Result<()> {
    let Direct { log, base, range, pieces } = direct;
    let file = inner.segment_file(&log, base).await?;
    add(&inner.counters.segment_bytes, u64::from(range.end - range.start));
    let goes_on = |a: &Piece, b: &Piece| a.position + a.range.len() as u32 == b.position;
    let writes = pieces.chunk_by(goes_on).map(|pieces| {
        let parts = pieces.iter().map(|piece| (piece.chunk.clone(), piece.range.clone()));
        let write = file.write_durable(parts.collect(), pieces[0].position.into());
        async { unless_short(write.await) }
    });
    all(writes).await?;
    add(&inner.counters.direct_bytes, u64::from(range.end - range.start));
    inner.piece_landed(&log, base, &range);
    Ok(())
}

/// Runs futures concurrently until all complete, and returns the first error.
pub(crate) async fn all<F>(futures: impl IntoIterator<Item = F>) -> io::Result<()>
where
    F: Future<Output = io::Result<()>>,
{
    let mut running: Vec<_> = futures.into_iter().map(Box::pin).collect();
    let mut outcome = Ok(());
    std::future::poll_fn(|context| {
        running.retain_mut(|future| match future.as_mut().poll(context) {
            std::task::Poll::Ready(result) => {
                if outcome.is_ok() {
                    outcome = result;
                }
                false
            }
            std::task::Poll::Pending => true,
        });
        if running.is_empty() { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
    })
    .await;
    outcome
}

const _: () = assert!(GROUP_HEADER_BYTES < BLOCK_BYTES as usize);
