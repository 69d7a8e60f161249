//! Checks the checksum, offsets and leader epoch of every batch in a segment
//! (`docs/internals/format.md`, section 5.1).

use std::path::Path;

use super::checkpoint::{Partition, Segment};
use super::index;
use super::overlay::{Overlay, SegmentBytes};
use super::replay::Replica;
use super::tree::{ExpectedFiles, entries_of};
use super::{Directory, Report, VerifyError};
use crate::support::progress::Progress;

const BLOCK: u64 = 4096;
const HEADER_BYTES: usize = 61;

/// The position, base offset and largest timestamp of a scanned batch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Batch {
    pub(super) position: u64,
    pub(super) end: u64,
    pub(super) base: i64,
    /// The offset after the batch's last one.
    pub(super) next: i64,
    pub(super) max_timestamp: i64,
}

/// The batch header fields that the scan uses. Kafka record batches are big-endian.
pub(super) struct Header {
    pub(super) base: i64,
    pub(super) bytes: u64,
    pub(super) epoch: i32,
    magic: u8,
    crc: u32,
    last_delta: i32,
    pub(super) max_timestamp: i64,
    pub(super) count: i32,
}

impl Header {
    /// The offset after the last record.
    pub(super) fn after(&self) -> i64 {
        self.base.saturating_add(i64::from(self.last_delta)).saturating_add(1)
    }
}

/// Parses a batch header if it is plausible: magic 2, a valid length and a base offset of at least
/// `next`.
pub(super) fn header_at(bytes: &[u8], next: i64) -> Option<Header> {
    let header = header(bytes);
    let is_batch = header.magic == 2 && header.bytes >= HEADER_BYTES as u64 && header.base >= next;
    is_batch.then_some(header)
}

/// Parses the batch header at the start of `bytes` without validating it.
pub(super) fn header(bytes: &[u8]) -> Header {
    let i32_at = |at: usize| i32::from_be_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
    let i64_at = |at: usize| i64::from_be_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
    Header {
        base: i64_at(0),
        bytes: u64::try_from(i32_at(8)).map_or(0, |length| length + 12),
        epoch: i32_at(12),
        magic: bytes[16],
        crc: i32_at(17).cast_unsigned(),
        last_delta: i32_at(23),
        max_timestamp: i64_at(35),
        count: i32_at(57),
    }
}

/// Returns the total size in bytes of a partition's segments.
pub(super) fn file_bytes(replica: &Replica) -> u64 {
    replica.recorded.segments.iter().map(|segment| u64::from(segment.length)).sum()
}

/// Checks one partition's segments and indexes.
pub(super) fn check(
    directory: &Directory,
    replica: &mut Replica,
    (expected_files, progress): (&mut ExpectedFiles, &Progress),
    report: &mut Report,
) -> Result<(), VerifyError> {
    let Partition { topic, index: partition, .. } = replica.recorded;
    let dir = replica.dir();
    if replica.recorded.state != 1 {
        // The partition is being deleted or moved, so its files may already be gone.
        expected_files.directory(&dir);
        return Ok(());
    }
    check_record(&dir, replica, report);
    for (first, next) in &replica.recorded.quarantined {
        if *next > replica.recorded.log_start {
            report.note(format!("{}: offsets {first}..{next} are marked as lost", replica.name()));
        }
    }
    let none = Overlay::default();
    let mut epoch = -1;
    for segment in &replica.recorded.segments {
        let stem = match segment.generation {
            0 => format!("{:020}", segment.base),
            generation => format!("{:020}.{generation}", segment.base),
        };
        let path = dir.join(format!("{stem}.log"));
        let index_path = dir.join(format!("{stem}.index"));
        expected_files.path(&path);
        expected_files.path(&index_path);
        let file = directory.open_if_exists(&path)?;
        if segment.end <= replica.recorded.log_start && segment.is_sealed && file.is_none() {
            continue; // Deleted by retention; the next checkpoint omits it.
        }
        let size = match &file {
            Some(file) => {
                file.metadata().map_err(|error| directory.unreadable(&path, error))?.len()
            }
            None => 0,
        };
        let overlay = replica.overlays.get(&segment.base).unwrap_or(&none);
        let bytes = SegmentBytes::new(file.as_ref(), segment.flushed.into(), overlay);
        let mut walk = SegmentScan {
            path: &path,
            segment,
            partition: &replica.recorded,
            bytes,
            next: segment.base,
            in_hole: false,
            epoch: &mut epoch,
            batches: Vec::new(),
        };
        walk.run(directory, report)?;
        report.counts.segments += 1;
        progress.advance(segment.length.into());
        let (batches, mut bytes) = (walk.batches, walk.bytes);
        if size < u64::from(segment.flushed.min(segment.length))
            && !lacks_only_padding(&batches, size)
        {
            let what =
                format!("the file has {size} bytes of {} that were flushed", segment.flushed);
            report.add_offsets_finding((&path, size), (segment.base, segment.end), what);
        }
        for (group_file, at, extent) in
            replica.extents.iter().filter(|(_, _, extent)| extent.segment == segment.base)
        {
            if !bytes.has_extent(extent).map_err(|error| directory.unreadable(&path, error))? {
                let what = format!(
                    "the data does not match the extent checksum in the journal at {at} of {}",
                    group_file.display()
                );
                // The checksum also covers what the same write has rewritten before the extent.
                let covered = batches.iter().find(|it| it.end > u64::from(extent.write_start));
                let offsets =
                    (covered.map_or(extent.first, |it| it.base.min(extent.first)), extent.next);
                report.add_offsets_finding((&path, extent.write_start.into()), offsets, what);
            }
        }
        let may_have_stale_pages = replica.has_crashed || replica.truncated.contains(&segment.base);
        let subject = index::IndexedSegment {
            path: &index_path,
            segment,
            topic,
            partition,
            may_have_stale_pages,
        };
        index::check(directory, &subject, (&batches, &mut bytes), report)?;
    }
    accept_leftovers(directory, (&dir, replica), expected_files, report)
}

/// Whether a file of `size` bytes ends between two batches with consecutive offsets. The second one
/// is then in the journal.
fn lacks_only_padding(batches: &[Batch], size: u64) -> bool {
    let mut pairs = batches.windows(2);
    pairs.any(|it| (it[0].end..=it[1].position).contains(&size) && it[0].next == it[1].base)
}

/// Accepts files left by an interrupted compaction, truncation, roll or deletion: a segment that
/// the journal never recorded, or segments that were replaced or removed. If the partition has lost
/// offsets, no file is accepted as a leftover.
fn accept_leftovers(
    directory: &Directory,
    (dir, replica): (&Path, &Replica),
    expected_files: &mut ExpectedFiles,
    report: &mut Report,
) -> Result<(), VerifyError> {
    let partition = &replica.recorded;
    if !partition.quarantined.is_empty() {
        return Ok(());
    }
    let names = entries_of(directory, dir)?;
    for name in &names {
        let stem = name.strip_suffix(".log").or_else(|| name.strip_suffix(".index"));
        let Some((base, generation)) = stem.and_then(parse_stem) else { continue };
        let path = dir.join(name);
        let replaced = partition
            .segments
            .iter()
            .any(|it| it.generation > 0 && (it.base..it.end).contains(&base));
        let cause = if expected_files.contains(&path) {
            continue;
        } else if generation > 0 || replaced {
            "compaction"
        } else if replica.discarded.contains(&base) {
            "truncation"
        } else if replica.has_crashed && base >= partition.log_end {
            "roll"
        } else if name
            .strip_suffix(".index")
            .is_some_and(|it| !names.contains(&format!("{it}.log")))
        {
            // A segment's log file is removed before its index.
            "deletion"
        } else {
            continue;
        };
        report.note(format!("{}: left over from a {cause}", path.display()));
        expected_files.path(&path);
    }
    Ok(())
}

/// Parses a segment file stem into its base offset and compaction generation.
fn parse_stem(stem: &str) -> Option<(i64, u32)> {
    let (base, generation) = match stem.split_once('.') {
        None => (stem, 0),
        Some((base, generation)) => (base, generation.parse().ok()?),
    };
    let is_base = base.len() == 20 && base.bytes().all(|byte| byte.is_ascii_digit());
    Some((base.parse().ok().filter(|_| is_base)?, generation))
}

/// Checks that the partition's recorded offsets, segments and epochs are consistent.
fn check_record(dir: &Path, replica: &Replica, report: &mut Report) {
    let Partition { log_start, log_end, high_watermark, segments, epochs, .. } = &replica.recorded;
    if log_start > log_end {
        report.add_offsets_finding(
            (dir, 0),
            (*log_end, *log_start),
            "the log ends before it starts",
        );
    }
    if replica.recorded.cleaned > *log_end {
        let what = format!("compacted up to {}, beyond the log end", replica.recorded.cleaned);
        report.add_finding(dir, None, what);
    }
    if high_watermark > log_end {
        let what = format!("the high watermark {high_watermark} is beyond the log end {log_end}");
        report.add_finding(dir, None, what);
    }
    for pair in segments.windows(2) {
        if pair[1].base < pair[0].end {
            let what = format!("segments {} and {} overlap", pair[0].base, pair[1].base);
            report.add_offsets_finding((dir, 0), (pair[1].base, pair[0].end), what);
        }
    }
    for pair in epochs.windows(2) {
        if pair[1].0 <= pair[0].0 || pair[1].1 < pair[0].1 {
            report.add_finding(
                dir,
                None,
                format!("epochs {} and {} are out of order", pair[0].0, pair[1].0),
            );
        }
    }
}

struct SegmentScan<'a> {
    path: &'a Path,
    segment: &'a Segment,
    partition: &'a Partition,
    bytes: SegmentBytes<'a>,
    /// The offset expected next.
    next: i64,
    /// Whether the scan is in a byte range that should contain a batch but does not.
    in_hole: bool,
    /// The largest leader epoch so far in the partition.
    epoch: &'a mut i32,
    batches: Vec<Batch>,
}

impl SegmentScan<'_> {
    fn run(&mut self, directory: &Directory, report: &mut Report) -> Result<(), VerifyError> {
        let length = u64::from(self.segment.length);
        let mut position = 0;
        let mut hole_from = None;
        while position < length {
            let step = self
                .step(position, length, report)
                .map_err(|error| directory.unreadable(self.path, error))?;
            match step {
                Step::Batch { end } => {
                    if let Some(from) = hole_from.take() {
                        self.report_hole(from, position, report);
                    }
                    position = end;
                }
                Step::None => {
                    let aligned = (position + 1).next_multiple_of(BLOCK);
                    let resumed = self
                        .batch_after_zeros(position, aligned, length)
                        .map_err(|error| directory.unreadable(self.path, error))?;
                    if let Some(start) = resumed {
                        hole_from.get_or_insert(position);
                        (self.in_hole, position) = (true, start);
                        continue;
                    }
                    self.check_padding(position, aligned.min(length), hole_from.is_some(), report)
                        .map_err(|error| directory.unreadable(self.path, error))?;
                    if position.is_multiple_of(BLOCK) {
                        hole_from.get_or_insert(position);
                        self.in_hole = true;
                    }
                    position = aligned;
                }
            }
        }
        if let Some(from) = hole_from {
            self.report_hole(from, length, report);
        }
        if self.next < self.segment.end {
            self.report_missing(self.segment.end, length, report);
        }
        // A sealed segment's last flushed block ends in padding, or in data left by a truncation.
        let has_truncated_batch = self.ends_in_truncated_batch(length);
        let has_truncated_batch =
            has_truncated_batch.map_err(|error| directory.unreadable(self.path, error))?;
        self.check_padding(length, self.segment.flushed.into(), has_truncated_batch, report)
            .map_err(|error| directory.unreadable(self.path, error))
    }

    /// Finds an intact batch that starts in `position + 1..aligned` with only zeros before it, as
    /// after a damaged journal group whose bytes were never flushed.
    fn batch_after_zeros(
        &mut self,
        position: u64,
        aligned: u64,
        length: u64,
    ) -> std::io::Result<Option<u64>> {
        const BASE_OFFSET_BYTES: u64 = 8;
        let count = (aligned + BASE_OFFSET_BYTES).min(length) - position;
        let bytes = self.bytes.get(position, count as usize)?.unwrap_or_default();
        let Some(zeros) = bytes.iter().position(|it| *it != 0) else { return Ok(None) };
        let after = position + zeros as u64 + 1;
        for start in after.saturating_sub(BASE_OFFSET_BYTES).max(position + 1)..after.min(aligned) {
            let header =
                self.bytes.get(start, HEADER_BYTES)?.and_then(|it| header_at(it, self.next));
            if let Some(header) = header.filter(|it| start + it.bytes <= length)
                && let Some(bytes) = self.bytes.get(start, header.bytes as usize)?
                && crc32c::crc32c(&bytes[21..]) == header.crc
            {
                return Ok(Some(start));
            }
        }
        Ok(None)
    }

    /// Parses and checks the batch at `position`, if there is one.
    fn step(&mut self, position: u64, length: u64, report: &mut Report) -> std::io::Result<Step> {
        if position + HEADER_BYTES as u64 > length {
            return Ok(Step::None);
        }
        let Some(bytes) = self.bytes.get(position, HEADER_BYTES)? else { return Ok(Step::None) };
        let Some(header) = header_at(bytes, self.next) else { return Ok(Step::None) };
        let end = position + header.bytes;
        if end > length || (position > 0 && header.base == 0) {
            return Ok(Step::None);
        }
        let after = header.after();
        let Some(bytes) = self.bytes.get(position, header.bytes as usize)? else {
            return Ok(Step::None);
        };
        let here = (self.path, position);
        let crc = crc32c::crc32c(&bytes[21..]);
        // With a corrupt offset as the next expected one, all later batches would seem missing.
        if header.base >= self.segment.end || !(header.base..=self.segment.end).contains(&after) {
            report.add_finding(self.path, position, "the batch's offsets are outside its segment");
            self.in_hole = true;
            return Ok(Step::Batch { end });
        }
        report.counts.batches += 1;
        report.counts.bytes += header.bytes;
        report.counts.records += u64::try_from(header.count).unwrap_or(0);
        if crc != header.crc {
            let what = "the batch's checksum does not match";
            report.add_offsets_finding(here, (header.base, after), what);
        }
        if header.last_delta < 0
            || header.count < 0
            || header.count > header.last_delta.saturating_add(1)
        {
            let what = "the batch's offsets and number of records contradict each other";
            report.add_offsets_finding(here, (header.base, after), what);
        }
        self.check_epoch(here.1, &header, report);
        // Offset gaps are normal in a compacted log or its replica, so report a gap only where
        // bytes are missing too.
        if header.base > self.next && self.in_hole {
            self.report_missing(header.base, position, report);
        }
        self.in_hole = false;
        self.next = after.max(self.next);
        let max_timestamp = header.max_timestamp;
        self.batches.push(Batch { position, end, base: header.base, next: after, max_timestamp });
        Ok(Step::Batch { end })
    }

    fn check_epoch(&mut self, position: u64, header: &Header, report: &mut Report) {
        let offsets = (header.base, header.base.saturating_add(1));
        if header.epoch < *self.epoch {
            let what = format!("leader epoch {} after {}", header.epoch, *self.epoch);
            report.add_offsets_finding((self.path, position), offsets, what);
        }
        *self.epoch = header.epoch.max(*self.epoch);
        let in_force = self.partition.epochs.iter().rev().find(|(_, start)| *start <= header.base);
        if let Some((epoch, _)) = in_force
            && *epoch != header.epoch
        {
            let what = format!("leader epoch {} where the journal records {epoch}", header.epoch);
            report.add_offsets_finding((self.path, position), offsets, what);
        }
    }

    /// Checks that padding is zero. Any content is allowed in a byte range whose batches are
    /// missing.
    fn check_padding(
        &mut self,
        position: u64,
        end: u64,
        in_hole: bool,
        report: &mut Report,
    ) -> std::io::Result<()> {
        if in_hole || position.is_multiple_of(BLOCK) || end <= position {
            return Ok(());
        }
        let count = (end - position) as usize;
        let padding = self.bytes.get(position, count)?;
        if padding.is_some_and(|bytes| bytes.iter().any(|&byte| byte != 0)) {
            let what = "neither a batch nor padding";
            report.add_offsets_finding((self.path, position), (self.next, self.next), what);
            self.in_hole = true;
        }
        Ok(())
    }

    /// Returns whether the bytes after a sealed segment's last batch are the start of a truncated
    /// batch.
    fn ends_in_truncated_batch(&mut self, length: u64) -> std::io::Result<bool> {
        let count = u64::from(self.segment.flushed).saturating_sub(length).min(HEADER_BYTES as u64);
        let end = self.segment.end;
        Ok(match self.bytes.get(length, count as usize)? {
            Some(bytes) if bytes.len() == HEADER_BYTES => {
                header_at(bytes, end).is_some_and(|header| header.base - end < i64::from(i32::MAX))
            }
            // Less than a header remains, so compare only the high bytes of the base offset.
            Some(bytes) => bytes.iter().zip(end.to_be_bytes()).take(4).all(|(a, b)| *a == b),
            None => false,
        })
    }

    /// Reports offsets that no batch contains, unless they are marked as lost or below the log
    /// start offset.
    fn report_missing(&self, until: i64, position: u64, report: &mut Report) {
        let mut from = self.next;
        let mut known: Vec<(i64, i64)> = self.partition.quarantined.clone();
        known.push((i64::MIN, self.partition.log_start));
        known.sort_unstable();
        for (first, next) in known {
            if first <= from && next > from {
                from = next;
            }
        }
        if from < until {
            report.add_offsets_finding(
                (self.path, position),
                (from, until),
                "no batch holds these offsets",
            );
        }
    }

    /// Reports a byte range without batches. The missing offsets are reported separately.
    fn report_hole(&self, from: u64, until: u64, report: &mut Report) {
        let is_known = self
            .partition
            .quarantined
            .iter()
            .any(|(first, next)| *first <= self.next && self.next < *next);
        if !is_known {
            let what = format!("no batch up to {until}");
            report.add_offsets_finding((self.path, from), (self.next, self.next), what);
        }
    }
}

enum Step {
    Batch { end: u64 },
    None,
}
