//! Creates a new journal from existing logs. Their state goes into its first checkpoint, and their
//! unflushed data into its first journal groups.

use std::cell::RefCell;
use std::io;
use std::ops::Range;

use runtime::{Chunk, World};

use crate::checkpoint;
use crate::config::StoreConfig;
use crate::journal::entry::{BYTES_FIXED, BytesKind, Entry, Run, put_bytes_front};
use crate::journal::group::{GroupHeader, JournalId, TableRow, group_blocks};
use crate::journal::superblock::ChainLink;
use crate::limits::{BLOCK_BYTES, ENTRY_HEADER_BYTES, GROUP_HEADER_BYTES};
use crate::log::Log;
use crate::manifest::Manifest;
use crate::store::files::Paths;
use crate::store::init::{self, SLOTS_AT_START};
use crate::store::writer::join_all;

/// The incarnation number of the initial journal groups.
const INCARNATION: u32 = 1;
/// Number of journal files written concurrently, so that the next is assembled while others are
/// written and synced.
const FILES_AT_ONCE: usize = 3;

/// A contiguous range of a segment's unflushed bytes, all in memory.
struct UnflushedRange<'a> {
    log: &'a Log,
    run: Run,
    range: Range<u32>,
}

impl UnflushedRange<'_> {
    fn entry_bytes(&self) -> usize {
        ENTRY_HEADER_BYTES + BYTES_FIXED + self.range.len()
    }
}

/// The unflushed range of each of a log's segments. `None` if any range is not contiguous in
/// memory.
fn unflushed_ranges(log: &Log) -> Option<Vec<(i64, Range<u32>)>> {
    if log.is_being_deleted() {
        return Some(Vec::new());
    }
    let ranges: Vec<(i64, Range<u32>)> = log.with_state(|state| {
        let unflushed = state.segments.iter().filter(|it| it.flushed < it.length);
        unflushed.map(|it| (it.base, it.flushed..it.length)).collect()
    });
    let is_in_memory = |(base, range): &(i64, Range<u32>)| {
        let until = log.with_tail(*base, |tail| tail.cached_until(range.start)).flatten();
        until.is_some_and(|until| until >= range.end)
    };
    ranges.iter().all(is_in_memory).then_some(ranges)
}

/// The total size of `unflushed_ranges`.
pub(super) fn unflushed_bytes(log: &Log) -> Option<u64> {
    Some(unflushed_ranges(log)?.iter().map(|(_, range)| range.len() as u64).sum())
}

/// Creates a shard's journal containing `logs`. On return the journal is durable, except for the
/// entries of its parent directories. The journal takes effect when the manifest refers to its
/// journal set.
pub(super) async fn create_journal(
    world: &World,
    config: StoreConfig,
    manifest: &Manifest,
    logs: Vec<Log>,
    rules: u32,
) -> io::Result<()> {
    let paths = Paths::new(&config.dir, manifest.journal_set, u32::from(config.shard.0));
    let disk = world.disk();
    disk.create_dir_all(&paths.shard).await?;
    let mut superblock = init::first_superblock(world, &config, manifest.directory);
    let numbered = || logs.iter().zip(1u32..);
    let ranges: Vec<UnflushedRange<'_>> = numbered()
        .flat_map(|(log, id)| {
            let end = log.log_end_offset().get();
            // Bytes that are still not in memory after the flush are lost, and are already marked
            // as lost.
            let ranges = unflushed_ranges(log).unwrap_or_default().into_iter();
            ranges.map(move |(segment, range)| {
                let run = Run { log: id, segment, first: end, next: end };
                UnflushedRange { log, run, range }
            })
        })
        .collect();
    let ring = RefCell::new(RingBuilder {
        world,
        journal: superblock.journal,
        file_bytes: superblock.file_bytes,
        group_bytes: config.tuning.group_bytes,
        opening: Some(Entry::Opened { incarnation: INCARNATION, rules, end: 0, durable: 0 }),
        rest: Some(&ranges),
        files: 0,
        // Together with the last written file, this makes the usual initial number of journal
        // files.
        unused: SLOTS_AT_START - 1,
        next: superblock.replay,
        rows: Vec::new(),
    });
    let next_file = || ring.borrow_mut().next_file();
    let writers = (0..FILES_AT_ONCE).map(|_| async {
        while let Some((slot, groups)) = next_file()? {
            write_file(world, &paths, (slot, superblock.file_bytes), groups).await?;
        }
        Ok(())
    });
    join_all(writers).await?;
    let RingBuilder { next: end, files: ring_files, .. } = ring.into_inner();
    let mut records = checkpoint::CheckpointWriter::default();
    for (log, id) in numbered() {
        let mut state = log.with_state(Clone::clone);
        state.id = id;
        records.add(&state, end.sequence);
    }
    let number = 1;
    let file = records.finish(&superblock.journal, number, logs.len() as u32 + 1);
    disk.replace(paths.checkpoint(number, 'a'), file.clone()).await?;
    disk.replace(paths.checkpoint(number, 'b'), file).await?;
    superblock.checkpoint = number;
    superblock.durable = end.position;
    superblock.incarnation = INCARNATION;
    superblock.ring_files = ring_files;
    init::write_first_superblock(&disk, &paths, &mut superblock).await?;
    disk.sync_dir(&paths.shard).await
}

/// Creates a journal file that starts with `groups`, if any. Its contents are durable on return,
/// but its directory entry is not.
async fn write_file(
    world: &World,
    paths: &Paths,
    (slot, file_bytes): (u32, u64),
    groups: Vec<Chunk>,
) -> io::Result<()> {
    if groups.is_empty() {
        return init::make_ring_file(world, paths, slot, file_bytes).await;
    }
    let file = init::begin_ring_file(&world.disk(), paths, slot, file_bytes).await?;
    let mut at = 0;
    for group in groups {
        file.write_chunk(&group, 0..group.len(), at).await?;
        at += group.len() as u64;
    }
    init::finish_ring_file(file, at..file_bytes).await
}

/// Builds the contents of a new journal, one file at a time.
struct RingBuilder<'a> {
    world: &'a World,
    journal: JournalId,
    file_bytes: u64,
    group_bytes: usize,
    /// The `Opened` entry, until the first journal group is built.
    opening: Option<Entry<'static>>,
    /// The unflushed ranges that are in no journal group yet. `None` once the last group is built.
    rest: Option<&'a [UnflushedRange<'a>]>,
    /// Number of journal files built so far, and of unused files still to add.
    files: u32,
    unused: u32,
    next: ChainLink,
    rows: Vec<TableRow>,
}

impl RingBuilder<'_> {
    /// The slot number of the next journal file, and its journal groups.
    fn next_file(&mut self) -> io::Result<Option<(u32, Vec<Chunk>)>> {
        if self.rest.is_none() {
            let Some(unused) = self.unused.checked_sub(1) else { return Ok(None) };
            self.unused = unused;
        }
        let (mut groups, mut at) = (Vec::new(), 0);
        while let Some(group) = self.next_group(at)? {
            at += group.len() as u64;
            groups.push(group);
        }
        self.files += 1;
        Ok(Some((self.files - 1, groups)))
    }

    /// Builds the next journal group. `None` if there is none, or if it does not fit at position
    /// `at` of the current file.
    fn next_group(&mut self, at: u64) -> io::Result<Option<Chunk>> {
        let Some(rest) = self.rest else { return Ok(None) };
        let mut bytes = 0;
        let fits = |range: &&UnflushedRange<'_>| {
            bytes += range.entry_bytes();
            bytes <= self.group_bytes
        };
        // A single unflushed range may slightly exceed the journal group size.
        let count = rest.iter().take_while(fits).count().max(1).min(rest.len());
        let (ranges, later) = rest.split_at(count);
        let closing =
            later.is_empty().then_some(Entry::CleanShutdown { sequence: self.next.sequence });
        let marks: Vec<&Entry<'_>> = self.opening.iter().chain(&closing).collect();
        let mut front = vec![0; GROUP_HEADER_BYTES];
        self.rows.iter().for_each(|row| row.encode(&mut front));
        marks.iter().for_each(|mark| mark.encode(&mut front));
        let entries: usize = ranges.iter().map(UnflushedRange::entry_bytes).sum();
        let payload_bytes = front.len() - GROUP_HEADER_BYTES + entries;
        let group_bytes = u64::from(group_blocks(payload_bytes)) * u64::from(BLOCK_BYTES);
        if at > 0 && at + group_bytes > self.file_bytes {
            return Ok(None);
        }
        let mut group = self.world.chunk(GROUP_HEADER_BYTES + payload_bytes);
        let push = |bytes: &[u8]| group.push(bytes).map(drop).map_err(io::Error::other);
        push(&front)?;
        for UnflushedRange { log, run, range } in ranges {
            let mut front = Vec::with_capacity(ENTRY_HEADER_BYTES + BYTES_FIXED);
            put_bytes_front(&mut front, run, range.start, BytesKind::Repeated, range.len());
            push(&front)?;
            let pushed =
                log.with_tail(run.segment, |tail| tail.bytes(range.clone()).try_for_each(push));
            pushed.unwrap_or(Ok(()))?;
        }
        group.pad_to_block();
        let mut header = GroupHeader {
            position: u64::from(self.files) * self.file_bytes + at,
            sequence: self.next.sequence,
            incarnation: INCARNATION,
            slot: self.files,
            payload_bytes: payload_bytes as u32,
            prev_hash: self.next.prev_hash,
            durable_upto: 0,
            previous_count: self.rows.len() as u32,
            entry_count: (marks.len() + ranges.len()) as u32,
            wall_ms: self.world.wall_ms(),
            hash: 0,
        };
        let bytes = group.unique().expect("the group's chunk is not shared yet");
        let prev_hash = header.seal(&self.journal, bytes);
        self.next =
            ChainLink { position: header.end(), sequence: self.next.sequence + 1, prev_hash };
        let rows = ranges.iter().map(|UnflushedRange { run, .. }| run);
        self.rows =
            rows.map(|run| TableRow { log: run.log, first: run.first, next: run.next }).collect();
        (self.opening, self.rest) = (None, closing.is_none().then_some(later));
        Ok(Some(group))
    }
}
