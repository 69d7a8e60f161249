//! Parses the entries of a journal group (`docs/internals/format.md`, section 3.3).

use super::bytes::FieldReader;
use super::checkpoint::{Partition, Segment, partition, segment, skip_compaction_bounds};

/// Size of a record batch header. An `Extent` journal entry contains a copy of the header of each
/// batch that it describes.
pub(super) const BATCH_HEADER_BYTES: usize = 61;

/// A journal entry, as named and defined in `docs/internals/format.md`, section 3.3.
#[derive(Debug)]
pub(super) enum Entry<'a> {
    Bytes(Run, &'a [u8]),
    /// An extent (bytes written directly to a segment) and the headers of the batches in those
    /// bytes.
    Extent(Extent, &'a [u8]),
    Create {
        log: u32,
        partition: i32,
        topic: [u8; 16],
        epoch: i32,
        first: i64,
    },
    Delete {
        log: u32,
    },
    EpochStart {
        log: u32,
        epoch: i32,
        start: i64,
    },
    /// Truncates a log. `kept` is the new state of the segment that was shortened, if any.
    Truncate {
        log: u32,
        offset: i64,
        emptied: bool,
        kept: Option<Segment>,
    },
    LogStart {
        log: u32,
        offset: i64,
    },
    Roll {
        log: u32,
        sealed_length: u32,
        sealed_base: i64,
        new_base: i64,
    },
    HighWatermark {
        log: u32,
        offset: i64,
    },
    Opened {
        incarnation: u32,
        durable_position: u64,
    },
    CleanShutdown {
        end_sequence: u64,
    },
    Quarantine {
        log: u32,
        first: i64,
        next: i64,
    },
    Adopt(Box<Partition>),
    Disown {
        log: u32,
    },
    Swap {
        log: u32,
        from: i64,
        to: i64,
        segment: Segment,
    },
    Cleaned {
        log: u32,
        offset: i64,
    },
}

/// The segment position and offset range of the data in a `Bytes` entry.
#[derive(Debug, Clone, Copy)]
pub(super) struct Run {
    pub(super) log: u32,
    pub(super) position: u32,
    pub(super) segment: i64,
    pub(super) first: i64,
    pub(super) next: i64,
    /// Whether the data starts inside a batch whose first part an `Extent` entry of the same
    /// journal group describes.
    pub(super) continues: bool,
    /// Whether the data is a copy of data in an earlier journal group.
    pub(super) is_repeated: bool,
}

/// A byte range that was written directly to its segment, bypassing the journal.
#[derive(Debug, Clone, Copy)]
pub(super) struct Extent {
    pub(super) log: u32,
    pub(super) write_start: u32,
    pub(super) start: u32,
    pub(super) end: u32,
    pub(super) crc: u32,
    pub(super) segment: i64,
    pub(super) first: i64,
    pub(super) next: i64,
}

/// One log's offset range in the previous journal group. Each journal group starts with a table of
/// these rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) log: u32,
    pub(super) first: i64,
    pub(super) next: i64,
}

/// Reads the table at the start of a journal group's payload, which lists the offset ranges in the
/// previous journal group.
pub(super) fn rows(payload: &mut FieldReader<'_>, count: u32) -> Option<Vec<Row>> {
    let count = usize::try_from(count).ok()?;
    if count.checked_mul(24)? > payload.0.len() {
        return None;
    }
    let mut row = || {
        let log = payload.u32()?;
        payload.u32()?;
        Some(Row { log, first: payload.i64()?, next: payload.i64()? })
    };
    (0..count).map(|_| row()).collect()
}

/// Reads the next entry from `payload`.
///
/// # Errors
/// Fails if the entry is truncated, malformed or of an unknown kind.
pub(super) fn next<'a>(payload: &mut FieldReader<'a>) -> Result<Entry<'a>, String> {
    let truncated = || "an entry is truncated".to_owned();
    let kind = payload.u8().ok_or_else(truncated)?;
    let flags = payload.u8().ok_or_else(truncated)?;
    payload.u16().ok_or_else(truncated)?;
    let size = payload.u32().ok_or_else(truncated)?;
    let body =
        usize::try_from(size).ok().and_then(|size| payload.take(size)).ok_or_else(truncated)?;
    let mut body = FieldReader(body);
    let entry = parse(kind, flags, &mut body).ok_or_else(|| {
        format!("an entry of kind {kind} with {size} bytes is malformed or unknown")
    })?;
    if body.is_empty() { Ok(entry) } else { Err(format!("an entry of kind {kind} is too long")) }
}

fn parse<'a>(kind: u8, flags: u8, body: &mut FieldReader<'a>) -> Option<Entry<'a>> {
    Some(match kind {
        1 => {
            let (log, position) = (body.u32()?, body.u32()?);
            let (segment, first, next) = (body.i64()?, body.i64()?, body.i64()?);
            let (continues, is_repeated) = (flags & 1 != 0, flags & 2 != 0);
            let run = Run { log, position, segment, first, next, continues, is_repeated };
            Entry::Bytes(run, body.take(body.0.len())?)
        }
        2 => {
            let (log, write_start, start) = (body.u32()?, body.u32()?, body.u32()?);
            let (end, crc, header_count) = (body.u32()?, body.u32()?, body.u32()?);
            let (segment, first, next) = (body.i64()?, body.i64()?, body.i64()?);
            let headers = usize::try_from(header_count).ok()?.checked_mul(BATCH_HEADER_BYTES)?;
            let headers = body.take(headers)?;
            let extent = Extent { log, write_start, start, end, crc, segment, first, next };
            Entry::Extent(extent, headers)
        }
        3 => {
            let (log, partition, topic) = (body.u32()?, body.i32()?, body.array()?);
            let epoch = body.i32()?;
            body.u32()?;
            Entry::Create { log, partition, topic, epoch, first: body.i64()? }
        }
        4 => {
            let log = body.u32()?;
            body.u32()?;
            Entry::Delete { log }
        }
        5 => Entry::EpochStart { log: body.u32()?, epoch: body.i32()?, start: body.i64()? },
        6 => {
            let (log, offset) = (padded_log_id(body)?, body.i64()?);
            let kept = if body.is_empty() { None } else { Some(segment(body)?) };
            Entry::Truncate { log, offset, emptied: flags & 1 != 0, kept }
        }
        7 => Entry::LogStart { log: padded_log_id(body)?, offset: body.i64()? },
        8 => {
            let (log, sealed_length) = (body.u32()?, body.u32()?);
            Entry::Roll { log, sealed_length, sealed_base: body.i64()?, new_base: body.i64()? }
        }
        9 => Entry::HighWatermark { log: padded_log_id(body)?, offset: body.i64()? },
        10 => {
            let incarnation = body.u32()?;
            let (_rules, _end) = (body.u32()?, body.u64()?);
            Entry::Opened { incarnation, durable_position: body.u64()? }
        }
        11 => Entry::CleanShutdown { end_sequence: body.u64()? },
        12 => {
            Entry::Quarantine { log: padded_log_id(body)?, first: body.i64()?, next: body.i64()? }
        }
        13 => Entry::Adopt(Box::new(partition(body)?)),
        14 => {
            let log = body.u32()?;
            body.u32()?;
            Entry::Disown { log }
        }
        15 => {
            let (log, from, to) = (padded_log_id(body)?, body.i64()?, body.i64()?);
            Entry::Swap { log, from, to, segment: segment(body)? }
        }
        16 => {
            let entry = Entry::Cleaned { log: padded_log_id(body)?, offset: body.i64()? };
            skip_compaction_bounds(body)?;
            entry
        }
        _ => return None,
    })
}

/// Reads a log id followed by four bytes of padding.
fn padded_log_id(body: &mut FieldReader<'_>) -> Option<u32> {
    let log = body.u32()?;
    body.u32()?;
    Some(log)
}
