//! Reads from segment files. Regions are located through the index, read whole, and verified
//! against their checksums before any data is returned.

mod cache;

use std::io;
use std::ops::Range;
use std::rc::Rc;

use protocol::crc::crc32c;
use protocol::offset::Offset;
use runtime::{OpenOptions, ReadBlock, TaskClass};

pub(crate) use cache::{ReadCache, Regions};

use crate::error::ReadError;
use crate::journal::entry::Entry;
use crate::limits::PAGE_BYTES;
use crate::log::read::{ClippedRead, ReadLimit, ReadOutcome, select};
use crate::log::{Log, offset};
use crate::segment::SegmentName;
use crate::segment::index::{IndexEntry, IndexPage, IndexPageError, SegmentIdentity};
use crate::store::files::FileKey;
use crate::store::{RecoveryRule, StoreInner, count};

/// Maximum read-ahead in bytes, unless a single index region is larger.
const READ_AHEAD_BYTES_MAX: usize = 1 << 20;

/// Consecutive index entries, from an index page or not yet written to one, and where their last
/// region ends.
struct IndexSlice {
    entries: Vec<IndexEntry>,
    end_position: u32,
    end_offset: i64,
}

impl IndexSlice {
    fn region_end(&self, at: usize) -> u32 {
        self.entries.get(at + 1).map_or(self.end_position, |next| next.position - next.gap)
    }
    fn region_end_offset(&self, at: usize, base: i64) -> i64 {
        self.entries.get(at + 1).map_or(self.end_offset, |next| base + i64::from(next.relative))
    }
}

impl From<&IndexPage> for IndexSlice {
    fn from(page: &IndexPage) -> Self {
        Self {
            entries: page.entries.clone(),
            end_position: page.end_position,
            end_offset: page.end_offset,
        }
    }
}

impl Log {
    /// Reads data that is not in memory from disk.
    pub(crate) async fn read_disk(
        &self,
        from: Offset,
        limit: ReadLimit,
    ) -> Result<ReadOutcome, ReadError> {
        self.check_files().await?;
        let store = self.0.store.upgrade().ok_or(ReadError::Deleted)?;
        let mut from = from;
        loop {
            let Some((wanted, at)) = self.clip(from, &limit)? else {
                return Ok(ReadOutcome { next: from, ..ReadOutcome::default() });
            };
            let base = self.with_state(|state| state.segments.get(at).map(|it| it.base));
            let Some(base) = base else { continue };
            if store.memory.reads.wait_for_prefetch(self.0.id, wanted.from).await {
                // The log may have changed while waiting, so start over.
                continue;
            }
            let Some(regions) = self.regions(base, wanted.from, wanted.max_bytes).await? else {
                continue;
            };
            match read_from_regions(&regions, &wanted) {
                Some(outcome) => {
                    self.read_ahead(&store, &regions, &wanted, outcome.next.get());
                    return Ok(outcome);
                }
                // Compaction removed these offsets.
                None => from = offset(regions.end_offset),
            }
        }
    }

    /// Prefetches from `next` after a read served from `regions`. Only does so if the reader is
    /// sequential, the data is not cached and the disk is not overloaded.
    fn read_ahead(
        &self,
        store: &Rc<StoreInner>,
        regions: &Regions,
        wanted: &ClippedRead,
        next: i64,
    ) {
        let (id, base) = (self.0.id, regions.base);
        let is_sequential = store.memory.reads.record_read(id, wanted.from, next);
        let more = self.with_state(|state| state.segment(base).is_some_and(|it| next < it.end));
        // Reads that saturate the device can delay writes by seconds.
        let busy = store.disk_is_slow();
        if !is_sequential
            || !more
            || busy
            || next < regions.end_offset
            || !store.memory.reads.start_prefetch(id, next)
        {
            return;
        }
        let (log, store) = (self.clone(), Rc::clone(store));
        // Read-ahead is not charged to fetch memory, so cap it.
        let bytes_wanted = wanted.max_bytes.min(READ_AHEAD_BYTES_MAX);
        store.world.clone().spawn(TaskClass::Serve, async move {
            // Ignore errors: the real read of this range will report them.
            let _best_effort = log.read_regions(&store, base, next, bytes_wanted).await;
            store.memory.reads.finish_prefetch(id);
        });
    }

    /// Returns about `bytes_wanted` of index regions, at least one, starting with the one that
    /// contains `from`. Uses the cache if possible. `None` if the segment changed in the meantime.
    async fn regions(
        &self,
        base: i64,
        from: i64,
        bytes_wanted: usize,
    ) -> Result<Option<Rc<Regions>>, ReadError> {
        let store = self.0.store.upgrade().ok_or(ReadError::Deleted)?;
        let cached = store.memory.reads.regions(self.0.id, base, from);
        if let Some(regions) = &cached {
            // The segment may have grown since its last index regions were cached.
            let whole = self.with_state(|state| {
                state.segment(base).is_some_and(|it| it.end == regions.end_offset)
            });
            if whole || regions.end_offset > from {
                return Ok(cached);
            }
        }
        self.read_regions(&store, base, from, bytes_wanted).await
    }

    /// Like `regions`, but always reads from disk, and caches the result.
    async fn read_regions(
        &self,
        store: &Rc<StoreInner>,
        base: i64,
        from: i64,
        bytes_wanted: usize,
    ) -> Result<Option<Rc<Regions>>, ReadError> {
        let bytes_wanted = bytes_wanted.max(store.config.tuning.read_ahead_bytes);
        let Some(name) = self.segment_name(base) else { return Ok(None) };
        let found = self.verified_regions(name, from, bytes_wanted).await?;
        if let Some(regions) = &found {
            store.memory.reads.insert_regions(regions);
        }
        Ok(found)
    }

    /// Reads and verifies index regions from disk without caching them. `None` if the segment was
    /// replaced or truncated.
    pub(crate) async fn verified_regions(
        &self,
        name: SegmentName,
        from: i64,
        bytes_wanted: usize,
    ) -> Result<Option<Rc<Regions>>, ReadError> {
        let store = self.0.store.upgrade().ok_or(ReadError::Deleted)?;
        let (base, truncations) = (name.base, self.truncations());
        let changed = || self.segment_name(base) != Some(name) || self.truncations() != truncations;
        let Some(index_slice) = self.index_slice_at(&store, base, from).await? else {
            return Ok(None);
        };
        // Compaction may have removed the offsets before the first entry.
        let first = index_slice.entries.partition_point(|it| base + i64::from(it.relative) <= from);
        let first = first.saturating_sub(1);
        if index_slice.entries.is_empty() || changed() {
            return Ok(None);
        }
        let start = index_slice.entries[first].position;
        let mut last = first;
        while last + 1 < index_slice.entries.len()
            && (index_slice.region_end(last + 1) - start) as usize <= bytes_wanted
        {
            last += 1;
        }
        let end = index_slice.region_end(last);
        let block = self.load(&store, base, start..end).await;
        if changed() {
            return Ok(None);
        }
        let block = block.inspect_err(|error| self.note_read_error(error))?;
        let mut regions = Regions {
            log: self.0.id,
            base,
            start,
            end,
            end_offset: index_slice.region_end_offset(last, base),
            entries: index_slice.entries[first..=last].to_vec(),
            block,
        };
        if let Some(damaged) = first_damaged(&regions, &index_slice, first) {
            // A concurrent read has already marked this range as lost.
            if let Some(lost) = self.with_state(|state| state.quarantined_at(from)) {
                return Err(ReadError::Lost(from..lost.end));
            }
            let entry = index_slice.entries[damaged];
            // If part of this index region is already marked as lost, the data before that part may
            // still be in memory.
            let known = self.with_state(|state| state.lost_before(from)).unwrap_or(base);
            let lost = (base + i64::from(entry.relative)).max(known)
                ..index_slice.region_end_offset(damaged, base);
            if !self.unchanged(base, &entry) {
                return Ok(None);
            }
            if self.with_state(|state| state.quarantined_at(lost.start)).is_none() {
                self.mark_lost(&store, lost.clone(), RecoveryRule::R4);
            }
            if damaged == first {
                return Err(ReadError::Lost(lost));
            }
            // Return the intact index regions before the corrupt one.
            regions.end = index_slice.region_end(damaged - 1);
            regions.end_offset = lost.start;
            regions.entries.truncate(damaged - first);
            regions.block = regions.block.slice(0..(regions.end - start) as usize);
        }
        Ok(Some(Rc::new(regions)))
    }

    /// Counts the log as damaged, unless the cause of `error` is not the disk.
    pub(super) fn note_read_error(&self, error: &ReadError) {
        if !matches!(error, ReadError::Io(io::ErrorKind::OutOfMemory | io::ErrorKind::Interrupted))
        {
            self.0.unreadable.set(true);
        }
    }

    /// Whether `entry` still matches the log state. The open index region may have grown during the
    /// read.
    fn unchanged(&self, base: i64, entry: &IndexEntry) -> bool {
        self.with_state(|state| {
            state.segment(base).is_some_and(|segment| {
                let pending = segment.pending.iter().find(|it| it.position == entry.position);
                pending.is_none_or(|it| it == entry)
            })
        })
    }

    /// For a timestamp lookup: the first index regions at or after `from` that may contain
    /// `timestamp`.
    pub(crate) async fn regions_for_time(
        &self,
        base: i64,
        from: i64,
        timestamp: i64,
    ) -> Result<Option<Rc<Regions>>, ReadError> {
        self.check_files().await?;
        let store = self.0.store.upgrade().ok_or(ReadError::Deleted)?;
        let mut from = from;
        // If the index changes, search again: `None` would make the caller skip the segment.
        'search: loop {
            let segment = self.with_state(|state| {
                state.segment(base).map(|it| (it.end, it.pages, it.paged_timestamp))
            });
            let Some((end, pages, paged_timestamp)) = segment else { return Ok(None) };
            if from >= end {
                return Ok(None);
            }
            if pages > 0 && paged_timestamp >= timestamp {
                // Binary search for the first page whose max timestamp is at least `timestamp`.
                let (mut low, mut high) = (0, pages - 1);
                while low < high {
                    let middle = low + (high - low) / 2;
                    let page = self.page(&store, base, middle).await?;
                    let Some(page) = page else { continue 'search };
                    if page.max_timestamp >= timestamp { high = middle } else { low = middle + 1 }
                }
                let Some(page) = self.page(&store, base, low).await? else { continue };
                let first = page.entries.first().map_or(0, |it| i64::from(it.relative));
                from = from.max(base + first);
            }
            let Some(index_slice) = self.index_slice_at(&store, base, from).await? else {
                continue;
            };
            let at = |entry: &IndexEntry| base + i64::from(entry.relative);
            let first = index_slice.entries.partition_point(|it| at(it) <= from).saturating_sub(1);
            let hit = index_slice.entries[first..].iter().find(|it| it.max_timestamp >= timestamp);
            let Some(hit) = hit else {
                from = index_slice.end_offset;
                continue;
            };
            if let Some(regions) = self.regions(base, at(hit).max(from), 1).await? {
                return Ok(Some(regions));
            }
        }
    }

    /// The index entries around offset `from`. `None` if the segment no longer exists.
    async fn index_slice_at(
        &self,
        store: &Rc<StoreInner>,
        base: i64,
        from: i64,
    ) -> Result<Option<IndexSlice>, ReadError> {
        let pending = self.with_state(|state| {
            let segment = state.segment(base)?;
            let first = segment.pending.first();
            let here = first.is_some_and(|it| base + i64::from(it.relative) <= from);
            Some((here || segment.pages == 0).then(|| IndexSlice {
                entries: segment.pending.clone(),
                end_position: segment.length,
                end_offset: segment.end,
            }))
        });
        let Some(pending) = pending else { return Ok(None) };
        if pending.is_some() {
            return Ok(pending);
        }
        Ok(self.find_page(store, base, from).await?.map(|page| IndexSlice::from(&*page)))
    }

    /// The last index page that starts at or before `from`, or else the first page.
    pub(crate) async fn find_page(
        &self,
        store: &Rc<StoreInner>,
        base: i64,
        from: i64,
    ) -> Result<Option<Rc<IndexPage>>, ReadError> {
        let pages = self.with_state(|state| state.segment(base).map_or(0, |it| it.pages));
        let (mut low, mut high) = (0, pages);
        let mut found = None;
        while low < high {
            let middle = low + (high - low) / 2;
            let Some(page) = self.page(store, base, middle).await? else { return Ok(None) };
            let first = page.entries.first().map_or(0, |it| base + i64::from(it.relative));
            if first <= from {
                low = middle + 1;
                if from < page.end_offset {
                    return Ok(Some(page));
                }
                found = Some(page);
            } else {
                high = middle;
                if middle == 0 {
                    // Compaction removed the offsets before the first page.
                    found = Some(page);
                }
            }
        }
        Ok(found)
    }

    /// Reads an index page, and rebuilds the segment's index if the page is corrupt. `None` if the
    /// segment or its index changed in the meantime.
    pub(crate) async fn page(
        &self,
        store: &Rc<StoreInner>,
        base: i64,
        number: u32,
    ) -> Result<Option<Rc<IndexPage>>, ReadError> {
        if self.is_rewriting_index() {
            super::rebuild::wait_for_files(store).await;
            return Ok(None);
        }
        if let Some(page) = store.memory.reads.page(self.0.id, base, number) {
            return Ok(Some(page));
        }
        let partition = self.partition();
        let identity = SegmentIdentity {
            topic: partition.topic.get(),
            partition: partition.index.get(),
            base,
        };
        let start_of =
            |it: &IndexEntry| (it.position.saturating_sub(it.gap), base + i64::from(it.relative));
        let segment = self.with_state(|state| {
            let it = state.segment(base)?;
            Some((it.name(), it.pages, it.pending.first().map_or((it.length, it.end), start_of)))
        });
        let Some((name, pages, paged_end)) = segment else { return Ok(None) };
        let (is_last, rewrites) = (number + 1 >= pages, self.rewrites());
        let wanted = if is_last { PAGE_BYTES } else { 2 * PAGE_BYTES };
        let bytes = match store.file_of(self, name, true).await {
            Ok(file) => file.read_at(u64::from(number) * PAGE_BYTES as u64, wanted).await,
            Err(error) => Err(error),
        };
        if self.segment_name(base) != Some(name) || self.rewrites() != rewrites {
            return Ok(None);
        }
        let length = self.with_state(|state| state.segment(base).map(|it| it.length));
        let Some(length) = length else { return Ok(None) };
        let page = bytes.map_err(|_unreadable| IndexPageError::Damaged).and_then(|bytes| {
            let (bytes, next) = bytes.split_at(PAGE_BYTES.min(bytes.len()));
            let page = IndexPage::decode(bytes, &identity, number)?;
            // A rebuild moves the boundaries between pages, and only the next checkpoint records
            // their new number. An interrupted rebuild or a restart can therefore leave valid pages
            // with batches between them that no page lists. Lost or compacted records at a page's
            // end may shift either the position or the offset, but not both.
            let next = match is_last {
                true => Some(paged_end),
                false => IndexPage::decode(next, &identity, number + 1)
                    .ok()
                    .and_then(|it| it.entries.first().map(start_of)),
            };
            let is_adjacent = next.is_none_or(|(position, offset)| {
                position == page.end_position || offset == page.end_offset
            });
            if is_adjacent && page.end_position <= length {
                Ok(page)
            } else {
                Err(IndexPageError::Inconsistent)
            }
        });
        match page {
            Ok(page) => {
                let page = Rc::new(page);
                store.memory.reads.insert_page(self.0.id, &page);
                Ok(Some(page))
            }
            Err(bad) => {
                let rule = match bad {
                    IndexPageError::Damaged => RecoveryRule::R7,
                    IndexPageError::Inconsistent => RecoveryRule::R8,
                    IndexPageError::Foreign => RecoveryRule::R16,
                };
                tracing::warn!(%partition, base, number, ?bad, "invalid index page; rebuilding the index");
                store.count_rule(rule);
                self.rebuild_index(store, base).await?;
                Ok(None)
            }
        }
    }

    /// Reads a byte range of a segment from disk, taking unflushed bytes from memory.
    pub(crate) async fn load(
        &self,
        store: &Rc<StoreInner>,
        base: i64,
        range: Range<u32>,
    ) -> Result<ReadBlock, ReadError> {
        let flushed = self.with_tail(base, |tail| tail.flushed).unwrap_or(u32::MAX);
        if range.end <= flushed {
            return self.load_from_disk(store, base, range).await;
        }
        let short = |_full| ReadError::Io(io::ErrorKind::UnexpectedEof);
        let chunk = store.world.chunk((range.end - range.start) as usize);
        let mut at = range.start;
        while at < range.end {
            let from_memory = self.with_tail(base, |tail| {
                let until = tail.cached_until(at)?.min(range.end);
                tail.bytes(at..until).try_for_each(|bytes| chunk.push(bytes).map(|_| ())).ok()?;
                Some(until)
            });
            if let Some(until) = from_memory.flatten() {
                at = until;
                continue;
            }
            let held = self.with_tail(base, |tail| tail.first_cached_from(at)).flatten();
            let until = held.unwrap_or(range.end).min(range.end);
            let block = self.load_from_disk(store, base, at..until).await?;
            chunk.push(&block).map_err(short)?;
            // A truncated file returns fewer bytes than requested. Fill up with zeros, so that the
            // unflushed bytes that follow stay at their positions. Checksums reveal any real loss.
            let missing = ((until - at) as usize).saturating_sub(block.len());
            chunk.push_with(missing, |bytes| bytes.fill(0)).map_err(short)?;
            at = until;
        }
        Ok(chunk.slice(0..chunk.len()).into())
    }

    async fn load_from_disk(
        &self,
        store: &Rc<StoreInner>,
        base: i64,
        range: Range<u32>,
    ) -> Result<ReadBlock, ReadError> {
        let file = store.read_file(self, base).await.map_err(io_error)?;
        let block = store.read_in_background(file, range).await.map_err(io_error)?;
        count(&store.counters.read_bytes, block.len() as u64);
        Ok(block)
    }

    /// Marks offsets as lost in the log state and records that in the journal, unless they are all
    /// below the log start offset.
    pub(crate) fn mark_lost(&self, store: &StoreInner, lost: Range<i64>, rule: RecoveryRule) {
        if lost.end <= self.log_start_offset().get() || !self.has_directory_access() {
            return;
        }
        tracing::error!(partition = %self.partition(), first = lost.start, next = lost.end, "offsets are lost or corrupt; marking them as lost on this replica");
        store.count_rule(rule);
        let known = self.with_state(|state| state.quarantined_at(lost.start));
        if lost.is_empty() || known.is_some_and(|it| it.end >= lost.end) {
            return;
        }
        self.with_state_mut(|state| state.quarantine(lost.clone()));
        let entry = Entry::Quarantine { log: self.0.id, first: lost.start, next: lost.end };
        let sequence =
            if store.rejects_writes() { u64::MAX } else { store.queue_entry(self, &entry).0 };
        self.0.last_loss_sequence.set(sequence);
    }
}

#[expect(clippy::needless_pass_by_value, reason = "map_err passes it by value")]
pub(crate) fn io_error(error: io::Error) -> ReadError {
    ReadError::Io(error.kind())
}

/// The index in `index_slice` of the first region whose checksum does not match.
fn first_damaged(regions: &Regions, index_slice: &IndexSlice, first: usize) -> Option<usize> {
    (0..regions.entries.len()).map(|at| first + at).find(|&at| {
        let entry = &index_slice.entries[at];
        let range = (entry.position - regions.start) as usize
            ..(index_slice.region_end(at) - regions.start) as usize;
        regions.block.get(range).is_none_or(|bytes| crc32c(bytes) != entry.crc)
    })
}

/// Selects the requested batches from `regions`. `None` if they all end before the requested
/// offset.
fn read_from_regions(regions: &Regions, wanted: &ClippedRead) -> Option<ReadOutcome> {
    let found = select(regions, regions.base, wanted, regions.end)?;
    let within = |range: Range<u32>| {
        (range.start - regions.start) as usize..(range.end - regions.start) as usize
    };
    let slices = found.ranges.into_iter().map(|range| regions.block.slice(within(range))).collect();
    Some(ReadOutcome { slices, bytes: found.bytes, next: offset(found.next) })
}

impl StoreInner {
    /// Opens a segment's log file for reading.
    pub(crate) async fn read_file(&self, log: &Log, base: i64) -> io::Result<Rc<runtime::File>> {
        let name = log.segment_name(base).ok_or(io::ErrorKind::NotFound)?;
        self.file_of(log, name, false).await
    }

    /// Opens a segment's log file, or its index file if `index` is set, through the file cache.
    pub(crate) async fn file_of(
        &self,
        log: &Log,
        name: SegmentName,
        index: bool,
    ) -> io::Result<Rc<runtime::File>> {
        let key = FileKey { log: log.id(), base: name.base, index };
        if let Some(file) = self.files.get(key) {
            return Ok(file);
        }
        let partition = log.partition();
        let path = if index {
            self.paths.index_of(partition, name)
        } else {
            self.paths.log_of(partition, name)
        };
        let options = OpenOptions { create: false, write: true, synchronous: false };
        let truncations = log.truncations();
        let file = self.disk.open(path, options).await;
        if file.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            self.check_mounted().await?;
        }
        let file = file?;
        if log.segment_name(name.base) != Some(name) || log.truncations() != truncations {
            // Do not cache the handle: a later read would mistake this file for the file of the
            // segment that replaces it.
            return Ok(Rc::new(file));
        }
        Ok(self.files.put(key, file))
    }

    /// Opens the index file of an existing segment, creating it if it is missing.
    pub(crate) async fn make_index(
        &self,
        log: &Log,
        name: SegmentName,
    ) -> io::Result<Rc<runtime::File>> {
        if name.generation == 0 {
            return Ok(self.index_file(log, name.base, true).await?.0);
        }
        let path = self.paths.index_of(log.partition(), name);
        let options = OpenOptions { create: true, write: true, synchronous: false };
        drop(self.disk.open(path, options).await?);
        self.disk.sync_dir(self.paths.partition(log.partition())).await?;
        self.file_of(log, name, true).await
    }
}
