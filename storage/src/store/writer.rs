//! The journal writer. Whenever the number of journal groups in flight allows, the writer takes the
//! next pending group and writes it. Large runs of batches are written directly to their segments
//! at the same time.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::io;
use std::ops::Range;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use protocol::batch::{BatchHeader, HEADER_BYTES};
use protocol::mutation::{self, Bug};
use runtime::recorder::{Purpose, StoreWaitKind};
use runtime::sync::{OneshotReceiver, oneshot};
use runtime::{Chunk, File, Nanos, TaskClass};

use crate::bytes::Encode;
use crate::checksum::{COMBINE_MIN_BYTES, remove_suffix};
use crate::config::Tuning;
use crate::device::Cost;
use crate::journal::entry::{
    BYTES_FIXED, BytesKind, EXTENT_FIXED, Run, put_bytes_front, put_header,
};
use crate::journal::group::{GroupHeader, TableRow, group_blocks};
use crate::limits::{
    BLOCK_BYTES, ENTRY_HEADER_BYTES, GROUP_HEADER_BYTES, TABLE_ROW_BYTES, round_down,
};
use crate::log::Log;
use crate::log::state::crc_from_header;
use crate::log::tail::WritePiece;
use crate::segment::walk::batch_bytes;
use crate::store::StoreInner;
use crate::store::budget::{DirectWritePolicy, GroupPacer};
use crate::store::durable::{InFlightGroup, InFlightRun};
use crate::store::gather::{GroupItem, PendingGroup, PendingRun};
use crate::store::ring::GroupLocation;
use crate::store::stats::add;

/// A direct write of whole blocks to a segment, described by an extent in its journal group.
struct DirectWrite {
    log: Log,
    base: i64,
    range: Range<u32>,
    pieces: Vec<WritePiece>,
}

/// An encoded journal group that has no position in the journal yet.
struct EncodedGroup {
    chunk: Chunk,
    payload_bytes: usize,
    /// Total bytes, including those written directly to segments.
    all_bytes: usize,
    foreground_bytes: u64,
    previous_count: u32,
    entry_count: u32,
    rows: Vec<TableRow>,
    runs: Vec<InFlightRun>,
    marks: Vec<(Log, i64, u32, u32)>,
    /// The ranges of `chunk` with runs of whole batches that may contain a large batch.
    large_runs: Vec<Range<usize>>,
    directs: Vec<DirectWrite>,
    /// The cost of `directs`.
    direct_cost: Cost,
    /// Completion of the direct writes, once they are started.
    directs_done: Option<OneshotReceiver<io::Result<()>>>,
}

impl EncodedGroup {
    /// Starts the direct writes immediately, because the flusher may have to wait for them before
    /// it can free journal space for this journal group.
    fn start_direct_writes(&mut self, inner: &Rc<StoreInner>) {
        if self.directs.is_empty() {
            return;
        }
        let (sender, receiver) = oneshot();
        let directs = std::mem::take(&mut self.directs);
        let (inner, world) = (inner.clone(), inner.world.clone());
        world.spawn(TaskClass::Serve, async move {
            let writes = directs.into_iter().map(|direct| write_direct(&inner, direct));
            // The receiver is gone if the store has stopped.
            drop(sender.send(join_all(writes).await));
        });
        self.directs_done = Some(receiver);
    }
}

/// A journal group counts as small if it is under 1/`SMALL_PART` of the maximum size. The default
/// threshold is 256 KiB, which cloud volumes count as one I/O operation.
const SMALL_PART: usize = 8;

/// The writes of the journal groups in flight.
type Writes = RefCell<Vec<Pin<Box<dyn Future<Output = ()>>>>>;

/// The writer task. Runs until the store has stopped and its writes have ended.
///
/// This task also polls the writes, of which there are only a few, because a task for each would
/// cost one more poll per journal group.
pub(crate) async fn run(inner: Rc<StoreInner>) {
    let writes = Writes::default();
    let mut submitting = pin!(submit_groups(inner, &writes));
    let mut has_stopped = false;
    poll_fn(|context| {
        has_stopped = has_stopped || submitting.as_mut().poll(context).is_ready();
        let mut writes = writes.borrow_mut();
        writes.retain_mut(|write| write.as_mut().poll(context).is_pending());
        if has_stopped && writes.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

/// Adds the write of each journal group to `writes`, until the store stops.
async fn submit_groups(inner: Rc<StoreInner>, writes: &Writes) {
    let Tuning { group_interval, group_bytes, .. } = inner.config.tuning;
    let mut due = Nanos::ZERO;
    let mut pacer = GroupPacer::default();
    inner.world.recorder().set_purpose(Purpose::Journal);
    loop {
        let woken = inner.journal.wake_writer.notified();
        if inner.is_stopped() {
            return;
        }
        let busy = inner.journal.in_flight.borrow().len() >= inner.config.tuning.groups_in_flight;
        let has_work = inner.journal.pending_groups.borrow().front().is_some();
        if busy || !has_work {
            if has_work {
                record_wait(&inner, StoreWaitKind::Device);
            }
            woken.await;
            continue;
        }
        if !group_interval.is_zero() {
            let now = inner.world.now();
            let may_grow = |it: &PendingGroup| !it.closed && it.bytes < group_bytes / SMALL_PART;
            if now < due && inner.journal.pending_groups.borrow().front().is_some_and(may_grow) {
                record_wait(&inner, StoreWaitKind::Interval);
                let _either_way = inner.world.timeout(due.since(now), woken).await;
                continue;
            }
        }
        if let Some(delay) = pacer.delay(&inner) {
            record_wait(&inner, StoreWaitKind::Device);
            let _either_way = inner.world.timeout(delay, woken).await;
            continue;
        }
        if !group_interval.is_zero() {
            due = inner.world.now() + group_interval;
        }
        prepare_large(&inner).await;
        let Some(pending_group) = inner.journal.pending_groups.borrow_mut().take() else {
            continue;
        };
        let sequence = pending_group.sequence;
        let mut encoded = build(&inner, pending_group);
        encoded.start_direct_writes(&inner);
        let blocks = group_blocks(encoded.payload_bytes);
        let Some((location, file)) = allocate_location(&inner, blocks, sequence).await else {
            return;
        };
        let write = submit(&inner, encoded, location, file, sequence);
        writes.borrow_mut().push(write);
    }
}

/// Reports to the flight recorder why the next journal group cannot be written yet.
fn record_wait(inner: &StoreInner, kind: StoreWaitKind) {
    inner.world.recorder().writer_waits(kind, || inner.world.now());
}

/// A journal group that is too large for a journal file needs direct writes, so wait until its
/// segments are preallocated.
async fn prepare_large(inner: &Rc<StoreInner>) {
    loop {
        let large: Vec<_> = {
            let pending_groups = inner.journal.pending_groups.borrow();
            let Some(pending_group) = pending_groups.front() else { return };
            if (pending_group.bytes as u64) <= inner.journal.ring.borrow().file_bytes / 2 {
                return;
            }
            let runs = pending_group.items.iter().filter_map(|item| match item {
                GroupItem::Run(pending) => Some(pending),
                GroupItem::Entry(_) | GroupItem::Repeated(..) => None,
            });
            runs.filter(|it| it.bytes() >= inner.config.tuning.direct_bytes && !it.is_ready())
                .map(|it| (it.log.clone(), it.run.segment, it.to))
                .collect()
        };
        if large.is_empty() {
            return;
        }
        record_wait(inner, StoreWaitKind::Device);
        for (log, segment, to) in large {
            if let Err(error) = inner.prepare_segment(&log, segment, to).await {
                if error.kind() != io::ErrorKind::StorageFull {
                    inner.fence("prepare a segment", error);
                } else {
                    inner.health.disk_full.set(true);
                    inner.memory.wake_flusher.notify_one();
                    inner.world.sleep(Duration::from_millis(50)).await;
                }
            }
        }
        if inner.is_stopped() {
            return;
        }
    }
}

impl PendingRun {
    /// Whether the segment file exists and has enough space allocated for the run of batches.
    fn is_ready(&self) -> bool {
        self.log.with_tail(self.run.segment, |tail| tail.allocated >= u64::from(self.to))
            == Some(true)
    }
}

/// Encodes a pending journal group into one memory chunk and prepares its direct writes.
fn build(inner: &Rc<StoreInner>, pending_group: PendingGroup) -> EncodedGroup {
    let rows_before = std::mem::take(&mut inner.journal.ring.borrow_mut().rows);
    let table_bytes = rows_before.len() * TABLE_ROW_BYTES;
    let items = pending_group.items.len();
    // An extent of tiny batches is longer than its run: it has their headers and a partial block.
    let extent_bytes = pending_group.items.iter().map(|item| match item {
        GroupItem::Run(it) if it.to - it.from >= BLOCK_BYTES => BLOCK_BYTES as usize + 128,
        _ => 0,
    });
    let bytes_max =
        GROUP_HEADER_BYTES + table_bytes + pending_group.bytes + extent_bytes.sum::<usize>();
    let mut encoded = EncodedGroup {
        chunk: inner.world.chunk(bytes_max + 512),
        payload_bytes: 0,
        all_bytes: pending_group.bytes,
        foreground_bytes: 0,
        previous_count: rows_before.len() as u32,
        entry_count: 0,
        rows: rows_before,
        runs: Vec::with_capacity(items),
        marks: Vec::with_capacity(items),
        large_runs: Vec::with_capacity(items.min(pending_group.bytes / COMBINE_MIN_BYTES)),
        directs: Vec::new(),
        direct_cost: Cost::default(),
        directs_done: None,
    };
    push(&encoded.chunk, &[0; GROUP_HEADER_BYTES]);
    for row in encoded.rows.drain(..) {
        push_encoded::<TABLE_ROW_BYTES>(&encoded.chunk, |out| row.encode(out));
    }
    let mut policy = DirectWritePolicy::new(inner, &pending_group);
    for item in pending_group.items {
        match item {
            GroupItem::Entry(bytes) => {
                push(&encoded.chunk, &bytes);
                encoded.entry_count += 1;
            }
            GroupItem::Run(pending) => add_run(inner, &mut encoded, pending, &mut policy),
            GroupItem::Repeated(PendingRun { log, run, from, to }, bytes) => {
                push(&encoded.chunk, &bytes);
                encoded.entry_count += 1;
                encoded.rows.push(TableRow { log: run.log, first: run.first, next: run.next });
                encoded.marks.push((log, run.segment, from, to));
            }
        }
    }
    encoded.payload_bytes = encoded.chunk.len() - GROUP_HEADER_BYTES;
    encoded.chunk.pad_to_block();
    encoded
}

fn push(chunk: &Chunk, bytes: &[u8]) {
    chunk.push(bytes).expect("the chunk was sized for the pending group");
}

/// Appends the `N` bytes that `encode` writes.
#[inline]
fn push_encoded<const N: usize>(chunk: &Chunk, encode: impl FnOnce(&mut &mut [u8])) {
    let mut bytes = [0; N];
    let mut rest = &mut bytes[..];
    encode(&mut rest);
    debug_assert!(rest.is_empty(), "fewer than {N} bytes were encoded");
    push(chunk, &bytes);
}

fn add_run(
    inner: &Rc<StoreInner>,
    encoded: &mut EncodedGroup,
    pending: PendingRun,
    policy: &mut DirectWritePolicy,
) {
    let PendingRun { log, run, from, to } = pending;
    let mut fragment = (from, false);
    if policy.is_direct(to - from) {
        if let Some((direct, entry)) = start_direct(&log, &run, from, to) {
            push(&encoded.chunk, &entry);
            encoded.entry_count += 1;
            fragment = (direct.range.end, true);
            encoded.direct_cost.operations += 1;
            encoded.direct_cost.bytes += direct.range.len() as u64;
            encoded.directs.push(direct);
        }
        // Preallocate enough for two more runs of batches of this size.
        let reserve_upto = to.saturating_add(2 * (to - from));
        if log.with_tail(run.segment, |tail| tail.allocated < reserve_upto.into()) == Some(true) {
            inner.prepare_in_background(&log, run.segment, reserve_upto);
        }
    }
    let (start, continues) = fragment;
    if start < to || !continues {
        let kind = if continues { BytesKind::Continues } else { BytesKind::Whole };
        push_encoded::<{ ENTRY_HEADER_BYTES + BYTES_FIXED }>(&encoded.chunk, |out| {
            put_bytes_front(out, &run, start, kind, (to - start) as usize);
        });
        let data_at = encoded.chunk.len();
        log.with_tail(run.segment, |tail| {
            for bytes in tail.bytes(start..to) {
                push(&encoded.chunk, bytes);
            }
        });
        let data = data_at..encoded.chunk.len();
        if !continues && data.len() >= COMBINE_MIN_BYTES {
            encoded.large_runs.push(data);
        }
        encoded.entry_count += 1;
    }
    if !log.is_catching_up() {
        encoded.foreground_bytes += u64::from(to - from);
    }
    encoded.rows.push(TableRow { log: run.log, first: run.first, next: run.next });
    // Keep this journal file until the whole run is flushed, including its direct write: until
    // then, only this journal group says that those bytes exist.
    encoded.marks.push((log.clone(), run.segment, from, to));
    encoded.runs.push(InFlightRun { log, segment: run.segment, to, next: run.next });
}

/// Prepares a direct write for a run of batches and encodes its `Extent` journal entry. `None` if
/// the segment has too little space allocated.
fn start_direct(log: &Log, run: &Run, from: u32, to: u32) -> Option<(DirectWrite, Vec<u8>)> {
    log.with_tail(run.segment, |tail| {
        let end = round_down(to);
        if tail.allocated < u64::from(to) {
            return None;
        }
        // Replay does not load extents, so older bytes can be partly missing from memory. They are
        // then left out of the checksum; the journal still has the rest of them.
        let oldest = tail.submitted.min(round_down(from));
        let in_memory: usize = tail.bytes(oldest..from).map(<[u8]>::len).sum();
        let start = if in_memory == (from - oldest) as usize { oldest } else { round_down(from) };
        let mut headers = Vec::new();
        let mut crc = tail.crc(0, start..from);
        let mut at = from;
        while at < to {
            let mut header = [0; HEADER_BYTES];
            tail.copy(at, &mut header)?;
            headers.extend_from_slice(&header);
            let batch = BatchHeader::peek(&header)?;
            let next = at + batch_bytes(batch)? as u32;
            crc = if ((next - at) as usize) < COMBINE_MIN_BYTES || at >= end {
                tail.crc(crc, at.min(end)..next.min(end))
            } else {
                let whole = crc_from_header(crc, &header, next - at, batch.crc());
                let beyond = end.min(next)..next;
                let bytes = beyond.end - beyond.start;
                remove_suffix(whole, tail.crc(0, beyond), bytes)
            };
            at = next;
        }
        // Include older unwritten bytes. Bytes that the flusher already wrote are written again,
        // because they may not be synced.
        let (range, pieces) = tail.submit_from(start, end);
        debug_assert_eq!(crc, tail.crc(0, start..end));
        let mut entry = Vec::with_capacity(EXTENT_FIXED + 8 + headers.len());
        put_header(&mut entry, 2, 0, EXTENT_FIXED + headers.len());
        for field in [run.log, start, from, end, crc] {
            entry.put_u32(field);
        }
        entry.put_count(headers.len() / HEADER_BYTES);
        entry.put_i64(run.segment);
        entry.put_i64(run.first);
        entry.put_i64(run.next);
        entry.put(&headers);
        Some((DirectWrite { log: log.clone(), base: run.segment, range, pieces }, entry))
    })?
}

/// Waits for space in the journal. Returns `None` if the store stops.
async fn allocate_location(
    inner: &Rc<StoreInner>,
    blocks: u32,
    sequence: u64,
) -> Option<(GroupLocation, Rc<File>)> {
    let mut stalled = false;
    loop {
        let released = inner.memory.released.notified();
        if inner.is_stopped() {
            return None;
        }
        let reserve = sequence < inner.journal.reserved_below.get();
        let location = inner.journal.ring.borrow_mut().place(blocks, reserve);
        inner.journal.is_ring_full.set(location.is_none());
        if let Some(location) = location {
            let (file, release, grow) = {
                let ring = inner.journal.ring.borrow();
                let grow = ring.wants_growth(inner.busy_logs());
                (ring.files[location.slot as usize].clone(), ring.wants_release(), grow)
            };
            if release {
                inner.memory.wake_flusher.notify_one();
            }
            if grow {
                inner.grow_in_background();
            }
            return Some((location, file.expect("only slots with files are free")));
        }
        if !stalled {
            stalled = true;
            record_wait(inner, StoreWaitKind::JournalFull);
            add(&inner.counters.ring_stalls, 1);
        }
        inner.memory.wake_flusher.notify_one();
        if reserve {
            // The checkpoint that would free a journal file is waiting for this journal group, so
            // add a journal file.
            if let Err(error) = inner.grow(true).await {
                tracing::warn!(%error, "cannot add a journal file; the journal keeps its current size");
                inner.world.sleep(Duration::from_millis(50)).await;
            }
            continue;
        }
        released.await;
    }
}

/// Writes the journal group's header for its location. Returns the write, which must be polled.
fn submit(
    inner: &Rc<StoreInner>,
    mut encoded: EncodedGroup,
    location: GroupLocation,
    file: Rc<File>,
    sequence: u64,
) -> Pin<Box<dyn Future<Output = ()>>> {
    let mut header = {
        let ring = inner.journal.ring.borrow();
        debug_assert_eq!(ring.next.sequence, sequence);
        GroupHeader {
            position: location.position,
            sequence,
            incarnation: inner.journal.incarnation.get(),
            slot: location.slot,
            payload_bytes: encoded.payload_bytes as u32,
            prev_hash: ring.next.prev_hash,
            durable_upto: inner.durability.durable_position.get(),
            previous_count: encoded.previous_count,
            entry_count: encoded.entry_count,
            wall_ms: inner.world.recent_wall_ms(),
            hash: 0,
        }
    };
    let group = encoded.chunk.unique().expect("the group's chunk is not shared yet");
    let journal = inner.journal.superblock.borrow().journal;
    let hash = header.seal_with_batches(&journal, group, &encoded.large_runs);
    inner.journal.ring.borrow_mut().advance(header.end(), hash, encoded.rows);
    for (log, segment, from, to) in &encoded.marks {
        inner.mark_journaled(log, *segment, location.generation, *from, *to);
    }
    inner.flush_if_full();
    inner.journal.last_group_had_entries.set(encoded.entry_count > 0);
    let since = inner.world.now();
    inner.world.recorder().group_submitted(sequence, encoded.all_bytes, since);
    let Cost { operations, bytes } = encoded.direct_cost;
    let cost = Cost { operations: operations + 1, bytes: bytes + encoded.chunk.len() as u64 };
    inner.config.device.charge(since, cost);
    if encoded.foreground_bytes > 0 {
        inner.config.device.window().begin_write();
    }
    inner.journal.in_flight.borrow_mut().push_back(InFlightGroup {
        sequence,
        since,
        end: header.end(),
        bytes: encoded.all_bytes,
        foreground_bytes: encoded.foreground_bytes,
        cost,
        done: false,
        runs: encoded.runs,
    });
    let group_bytes = encoded.chunk.len() as u64;
    assert!(group_bytes <= inner.journal.ring.borrow().file_bytes, "a group fits a journal file");
    add(&inner.counters.groups, 1);
    add(&inner.counters.journal_bytes, group_bytes);
    let at = location.position % inner.journal.ring.borrow().file_bytes;
    if mutation::on(Bug::AckBeforeWrite) {
        inner.group_done(sequence);
    }
    let inner = inner.clone();
    Box::pin(async move {
        let written = write(&file, &encoded.chunk, at, encoded.directs_done).await;
        match written {
            Ok(()) => inner.group_done(sequence),
            Err(error) => inner.fence("write the journal", error),
        }
    })
}

/// Writes a journal group and waits for its direct writes. Everything is durable on success.
async fn write(
    file: &File,
    chunk: &Chunk,
    at: u64,
    directs_done: Option<OneshotReceiver<io::Result<()>>>,
) -> io::Result<()> {
    let group = file.write_chunk(chunk, 0..chunk.len(), at).await;
    let directs = match directs_done {
        Some(directs_done) => directs_done.await.unwrap_or(Err(io::ErrorKind::Interrupted.into())),
        None => Ok(()),
    };
    check_write_outcome(group)?;
    directs
}

/// Returns `outcome` unchanged, except that seeded bug 16 treats a short write as a success.
pub(crate) fn check_write_outcome(outcome: io::Result<()>) -> io::Result<()> {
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
async fn write_direct(inner: &Rc<StoreInner>, direct: DirectWrite) -> io::Result<()> {
    let DirectWrite { log, base, range, pieces } = direct;
    let file = inner.segment_file(&log, base).await?;
    add(&inner.counters.segment_bytes, u64::from(range.end - range.start));
    let is_contiguous =
        |a: &WritePiece, b: &WritePiece| a.position + a.range.len() as u32 == b.position;
    let writes = pieces.chunk_by(is_contiguous).map(|pieces| {
        let parts = pieces.iter().map(|piece| (piece.chunk.clone(), piece.range.clone()));
        let write = file.write_durable(parts.collect(), pieces[0].position.into());
        async { check_write_outcome(write.await) }
    });
    join_all(writes).await?;
    add(&inner.counters.direct_bytes, u64::from(range.end - range.start));
    inner.on_segment_write_synced(&log, base, &range);
    Ok(())
}

/// Runs futures concurrently until all complete, and returns the first error.
pub(crate) async fn join_all<F>(futures: impl IntoIterator<Item = F>) -> io::Result<()>
where
    F: Future<Output = io::Result<()>>,
{
    // Each future has its own waker, so one completion does not poll a whole flush round.
    let mut running: FuturesUnordered<F> = futures.into_iter().collect();
    let mut outcome = Ok(());
    while let Some(result) = running.next().await {
        outcome = outcome.and(result);
    }
    outcome
}

const _: () = assert!(GROUP_HEADER_BYTES < BLOCK_BYTES as usize);
