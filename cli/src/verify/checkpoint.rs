//! Parses checkpoints, which record every partition's state as of a given journal write
//! (`docs/internals/format.md`, section 4).

use std::path::{Path, PathBuf};

use super::bytes::{FieldReader, crc_without, u32_at, u64_at};
use super::{Directory, Report, VerifyError};

const HEADER_BYTES: usize = 64;
const CRC_AT: usize = 12;
const BATCHES_MAX: usize = 5;
/// Encoded size of a segment record with no index entries.
const SEGMENT_BYTES_MIN: usize = 68;

/// A partition's state as recorded in a checkpoint or an `Adopt` entry. Fields that the verifier
/// does not need are omitted.
#[derive(Debug, Clone, Default)]
pub(super) struct Partition {
    pub(super) log: u32,
    pub(super) index: i32,
    pub(super) topic: [u8; 16],
    /// The partition's lifecycle state. 1: live, 2: being deleted, 3: being moved to `.stray`.
    pub(super) state: u8,
    /// A journal group sequence number. This partition state includes the entries of all journal
    /// groups with a lower number.
    pub(super) as_of: u64,
    pub(super) log_start: i64,
    pub(super) log_end: i64,
    pub(super) high_watermark: i64,
    pub(super) leader_epoch: i32,
    /// All offsets below this one have been compacted.
    pub(super) cleaned: i64,
    pub(super) epochs: Vec<(i32, i64)>,
    pub(super) quarantined: Vec<(i64, i64)>,
    pub(super) segments: Vec<Segment>,
}

/// The recorded state of one segment.
#[derive(Debug, Clone, Default)]
pub(super) struct Segment {
    pub(super) base: i64,
    /// How many times compaction has rewritten the segment.
    pub(super) generation: u32,
    pub(super) end: i64,
    /// Logical length of the segment in bytes; the file may be longer.
    pub(super) length: u32,
    /// Number of bytes synced to the segment file; the rest is in the journal.
    pub(super) flushed: u32,
    pub(super) index_pages: u32,
    pub(super) entries: Vec<IndexEntry>,
    /// The segment's `length` at the time of the checkpoint, which is where the last index region
    /// ends.
    pub(super) entries_end: u32,
    /// Whether the segment is closed to appends.
    pub(super) is_sealed: bool,
}

/// An index entry, which marks the start of a region of a segment (`docs/internals/format.md`,
/// section 5.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct IndexEntry {
    pub(super) relative_offset: u32,
    pub(super) position: u32,
    pub(super) max_timestamp: i64,
    pub(super) crc: u32,
    pub(super) gap: u32,
}

pub(super) const INDEX_ENTRY_BYTES: usize = 24;

pub(super) fn index_entry(fields: &mut FieldReader<'_>) -> Option<IndexEntry> {
    Some(IndexEntry {
        relative_offset: fields.u32()?,
        position: fields.u32()?,
        max_timestamp: fields.i64()?,
        crc: fields.u32()?,
        gap: fields.u32()?,
    })
}

/// Reads both copies of the checkpoint that the superblock references and reports invalid ones.
///
/// Returns `None` if neither copy is usable.
pub(super) fn read(
    directory: &Directory,
    (shard_dir, number, uuid): (&Path, u64, [u8; 16]),
    report: &mut Report,
) -> Result<Option<Vec<Partition>>, VerifyError> {
    let mut good: Option<Vec<Partition>> = None;
    for copy in ["a", "b"] {
        let path = path_of(shard_dir, number, copy);
        let Some(bytes) = directory.read_if_exists(&path)? else {
            report.add_finding(&path, None, "this copy of the checkpoint is missing");
            continue;
        };
        match parse(&bytes, number, uuid) {
            Ok(partitions) => good = good.or(Some(partitions)),
            Err((position, what)) => report.add_finding(&path, position, what),
        }
    }
    if good.is_none() {
        let path = path_of(shard_dir, number, "a");
        report.add_finding(
            &path,
            None,
            "no copy of the checkpoint is valid: the shard cannot open",
        );
    }
    Ok(good)
}

pub(super) fn path_of(shard_dir: &Path, number: u64, copy: &str) -> PathBuf {
    shard_dir.join(format!("checkpoint-{number}.{copy}"))
}

/// A byte position and a description of the problem at that position.
pub(super) type ParseError = (u64, String);

/// Parses and validates one copy of a checkpoint.
pub(super) fn parse(
    bytes: &[u8],
    number: u64,
    uuid: [u8; 16],
) -> Result<Vec<Partition>, ParseError> {
    let invalid = |position: u64, what: &str| (position, what.to_owned());
    let Some(header) = bytes.get(..HEADER_BYTES) else {
        return Err(invalid(0, "shorter than a checkpoint's header"));
    };
    if !header.starts_with(b"CORELOGC") || u32_at(header, 8) != 1 {
        return Err(invalid(0, "the file is not a checkpoint of a known version"));
    }
    if u32_at(header, CRC_AT) != crc_without(header, CRC_AT) {
        return Err(invalid(0, "the header's checksum does not match"));
    }
    if header[16..32] != uuid || u64_at(header, 32) != number {
        return Err(invalid(
            16,
            "the journal id or checkpoint number does not match the superblock",
        ));
    }
    let size = usize::try_from(u64_at(header, 40)).unwrap_or(usize::MAX);
    let (body, padding) = bytes[HEADER_BYTES..]
        .split_at_checked(size)
        .ok_or_else(|| invalid(40, "the body is truncated"))?;
    if u32_at(header, 48) != crc32c::crc32c(body) {
        return Err(invalid(HEADER_BYTES as u64, "the body's checksum does not match"));
    }
    if padding.iter().any(|&byte| byte != 0) {
        return Err(invalid((HEADER_BYTES + size) as u64, "the padding is not zero"));
    }
    let mut fields = FieldReader(body);
    let mut partitions = Vec::new();
    while !fields.is_empty() {
        let position = (HEADER_BYTES + size - fields.0.len()) as u64;
        let parsed = partition(&mut fields);
        partitions
            .push(parsed.ok_or_else(|| invalid(position, "a partition record is malformed"))?);
    }
    if partitions.len() as u64 != u64::from(u32_at(header, 52)) {
        return Err(invalid(52, "the number of partitions does not match"));
    }
    let next_log = u32_at(header, 56);
    if partitions.iter().any(|partition| partition.log >= next_log) {
        return Err(invalid(56, "a partition has a log id that was not allocated yet"));
    }
    Ok(partitions)
}

/// Reads one partition record.
pub(super) fn partition(fields: &mut FieldReader<'_>) -> Option<Partition> {
    let size = usize::try_from(fields.u32()?).ok()?;
    let mut record = FieldReader(fields.take(size)?);
    let record = &mut record;
    let mut partition = Partition {
        log: record.u32()?,
        index: record.i32()?,
        topic: record.array()?,
        state: record.u8()?,
        ..Partition::default()
    };
    record.take(3)?;
    partition.as_of = record.u64()?;
    partition.log_start = record.i64()?;
    partition.log_end = record.i64()?;
    partition.high_watermark = record.i64()?;
    partition.leader_epoch = record.i32()?;
    partition.cleaned = record.i64()?;
    partition.epochs = record.list(12, |it| Some((it.i32()?, it.i64()?)))?;
    partition.quarantined = record.list(16, |it| Some((it.i64()?, it.i64()?)))?;
    partition.segments = record.list(SEGMENT_BYTES_MIN, segment)?;
    record.list(24, producer)?;
    if !record.is_empty() {
        // Skip the lists of open transactions, transactions with a pending marker, aborted
        // transactions and coordinator epochs.
        for size in [20, 28, 32, 12] {
            record.list(size, |it| it.take(size))?;
        }
        skip_compaction_bounds(record)?;
    }
    let count = partition.segments.len();
    for (nth, segment) in partition.segments.iter_mut().enumerate() {
        segment.is_sealed = nth + 1 < count;
    }
    record.is_empty().then_some(partition)
}

/// Skips the optional removal offset and superseding offset.
pub(super) fn skip_compaction_bounds(fields: &mut FieldReader<'_>) -> Option<()> {
    (fields.is_empty() || fields.i64()? >= 0 && fields.i64()? >= 0).then_some(())
}

pub(super) fn segment(record: &mut FieldReader<'_>) -> Option<Segment> {
    let (base, generation, end) = (record.i64()?, record.u32()?, record.i64()?);
    let (length, flushed) = (record.u32()?, record.u32()?);
    let (_timestamp, _offset_of_it, _created) = (record.i64()?, record.i64()?, record.i64()?);
    let index_pages = record.u32()?;
    let _largest_in_pages = record.i64()?;
    let entries = record.list(INDEX_ENTRY_BYTES, index_entry)?;
    let (entries_end, is_sealed) = (length, false);
    Some(Segment {
        base,
        generation,
        end,
        length,
        flushed,
        index_pages,
        entries,
        entries_end,
        is_sealed,
    })
}

/// Skips a producer state record. Producer state is derived from the batches, so only the record's
/// structure is checked.
fn producer(record: &mut FieldReader<'_>) -> Option<()> {
    let (_id, _epoch, _zero, _last) = (record.i64()?, record.i16()?, record.u16()?, record.i64()?);
    let batches = record.list(32, |it| it.take(32))?;
    (batches.len() <= BATCHES_MAX).then_some(())
}
