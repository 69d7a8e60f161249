//! Encoding and decoding of journal entries, which carry batch data and all other changes to a log
//! (`docs/internals/format.md`, section 3.3).

use protocol::batch::HEADER_BYTES;

use crate::bytes::{DecodeError, Decoder, Encode};
use crate::limits::ENTRY_HEADER_BYTES;
use crate::log::CompactionBounds;

/// `Bytes` flag: the data continues an extent (direct segment write) of the same journal group and
/// may start in the middle of a batch.
pub(crate) const FLAG_CONTINUES: u8 = 1;
/// `Bytes` flag: the data repeats bytes of older journal groups whose journal file is about to be
/// reused, and may start in the middle of a batch.
pub(crate) const FLAG_REPEATED: u8 = 2;
/// `Truncate` flag: the log is empty and starts at the truncation offset.
pub(crate) const FLAG_EMPTIED: u8 = 1;
/// `Delete` flag: the log's directory is moved to `.stray` instead of being removed.
pub(crate) const FLAG_STRAY: u8 = 1;

/// A journal entry, borrowed from its journal group's payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Entry<'a> {
    /// Batch data, and its position in a segment.
    Bytes {
        run: Run,
        position: u32,
        kind: BytesKind,
        bytes: &'a [u8],
    },
    /// Describes batches that were written directly to the segment.
    Extent {
        run: Run,
        write_start: u32,
        start: u32,
        end: u32,
        crc: u32,
        headers: &'a [u8],
    },
    Create {
        log: u32,
        topic: [u8; 16],
        partition: i32,
        epoch: i32,
        first: i64,
    },
    Delete {
        log: u32,
        stray: bool,
    },
    EpochStart {
        log: u32,
        epoch: i32,
        start: i64,
    },
    /// Discards all offsets from `to` on. All data below `to` is already in segment files.
    Truncate {
        log: u32,
        to: i64,
        /// The offsets below are discarded too, and the log starts at `to`.
        emptied: bool,
        /// The shortened segment, encoded as in a checkpoint record. The slice is empty if no
        /// segment was shortened.
        kept: &'a [u8],
    },
    LogStart {
        log: u32,
        to: i64,
    },
    Roll {
        log: u32,
        sealed_base: i64,
        sealed_bytes: u32,
        base: i64,
    },
    HighWatermark {
        log: u32,
        to: i64,
    },
    Opened {
        incarnation: u32,
        rules: u32,
        end: u64,
        durable: u64,
    },
    CleanShutdown {
        sequence: u64,
    },
    Quarantine {
        log: u32,
        first: i64,
        next: i64,
    },
    /// Compaction replaced the segments whose base offset is in `from..to` with a new segment.
    Swap {
        log: u32,
        from: i64,
        to: i64,
        /// The new segment, encoded as in a checkpoint record.
        segment: &'a [u8],
    },
    /// Everything below `to` has been compacted.
    Cleaned {
        log: u32,
        to: i64,
        bounds: CompactionBounds,
    },
    Adopt {
        record: &'a [u8],
    },
    Disown {
        log: u32,
        shard: u32,
    },
}

/// The kind of data in a `Bytes` entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BytesKind {
    /// Whole batches that are written to the journal for the first time.
    Whole,
    /// The remainder of an extent (direct segment write) of the same journal group. May start in
    /// the middle of a batch.
    Continues,
    /// A second copy of unflushed data, written because the journal file with the first copy is
    /// about to be reused. The data may start in the middle of a batch.
    Repeated,
}

impl BytesKind {
    const fn flags(self) -> u8 {
        match self {
            Self::Whole => 0,
            Self::Continues => FLAG_CONTINUES,
            Self::Repeated => FLAG_REPEATED,
        }
    }
    const fn from_flags(flags: u8) -> Self {
        if flags & FLAG_REPEATED != 0 {
            Self::Repeated
        } else if flags & FLAG_CONTINUES != 0 {
            Self::Continues
        } else {
            Self::Whole
        }
    }
}

/// A range of consecutive offsets of one log, within one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) log: u32,
    /// Base offset of the segment.
    pub(crate) segment: i64,
    pub(crate) first: i64,
    pub(crate) next: i64,
}

/// Size of the fixed fields of a `Bytes` body, before the batch data.
pub(crate) const BYTES_FIXED: usize = 32;
/// Size of the fixed fields of an `Extent` body, before the batch headers.
pub(crate) const EXTENT_FIXED: usize = 48;

/// Writes the header of an entry whose body has `body_bytes`.
pub(crate) fn put_header(out: &mut impl Encode, kind: u8, flags: u8, body_bytes: usize) {
    out.put(&[kind, flags, 0, 0]);
    out.put_count(body_bytes);
}

/// Writes the header and fixed fields of a `Bytes` entry. The caller appends the `count` data
/// bytes.
pub(crate) fn put_bytes_front(
    out: &mut impl Encode,
    run: &Run,
    position: u32,
    kind: BytesKind,
    count: usize,
) {
    put_header(out, 1, kind.flags(), BYTES_FIXED + count);
    out.put_u32(run.log);
    out.put_u32(position);
    out.put_i64(run.segment);
    out.put_i64(run.first);
    out.put_i64(run.next);
}

impl Entry<'_> {
    /// The id of the log whose previous state the entry builds on.
    pub(crate) const fn changed_log(&self) -> Option<u32> {
        match *self {
            Self::Bytes { run, .. } | Self::Extent { run, .. } => Some(run.log),
            Self::EpochStart { log, .. }
            | Self::Truncate { log, .. }
            | Self::LogStart { log, .. }
            | Self::Roll { log, .. }
            | Self::HighWatermark { log, .. }
            | Self::Quarantine { log, .. }
            | Self::Swap { log, .. }
            | Self::Cleaned { log, .. } => Some(log),
            Self::Create { .. }
            | Self::Adopt { .. }
            | Self::Delete { .. }
            | Self::Disown { .. }
            | Self::Opened { .. }
            | Self::CleanShutdown { .. } => None,
        }
    }

    /// Appends the entry.
    pub(crate) fn encode(&self, out: &mut impl Encode) {
        match *self {
            Entry::Bytes { run, position, kind, bytes } => {
                put_bytes_front(out, &run, position, kind, bytes.len());
                out.put(bytes);
            }
            Entry::Extent { run, write_start, start, end, crc, headers } => {
                put_header(out, 2, 0, EXTENT_FIXED + headers.len());
                for field in [run.log, write_start, start, end, crc] {
                    out.put_u32(field);
                }
                out.put_count(headers.len() / HEADER_BYTES);
                out.put_i64(run.segment);
                out.put_i64(run.first);
                out.put_i64(run.next);
                out.put(headers);
            }
            Entry::Create { log, topic, partition, epoch, first } => {
                put_header(out, 3, 0, 40);
                out.put_u32(log);
                out.put_i32(partition);
                out.put(&topic);
                out.put_i32(epoch);
                out.put_u32(0);
                out.put_i64(first);
            }
            Entry::Delete { log, stray } => {
                put_header(out, 4, if stray { FLAG_STRAY } else { 0 }, 8);
                out.put_u32(log);
                out.put_u32(0);
            }
            Entry::EpochStart { log, epoch, start } => {
                put_header(out, 5, 0, 16);
                out.put_u32(log);
                out.put_i32(epoch);
                out.put_i64(start);
            }
            Entry::Truncate { log, to, emptied, kept } => {
                let flags = if emptied { FLAG_EMPTIED } else { 0 };
                put_header(out, 6, flags, 16 + kept.len());
                out.put_u32(log);
                out.put_u32(0);
                out.put_i64(to);
                out.put(kept);
            }
            Entry::LogStart { log, to } => put_offset(out, 7, log, to),
            Entry::Roll { log, sealed_base, sealed_bytes, base } => {
                put_header(out, 8, 0, 24);
                out.put_u32(log);
                out.put_u32(sealed_bytes);
                out.put_i64(sealed_base);
                out.put_i64(base);
            }
            Entry::HighWatermark { log, to } => put_offset(out, 9, log, to),
            Entry::Opened { incarnation, rules, end, durable } => {
                put_header(out, 10, 0, 24);
                out.put_u32(incarnation);
                out.put_u32(rules);
                out.put_u64(end);
                out.put_u64(durable);
            }
            Entry::CleanShutdown { sequence } => {
                put_header(out, 11, 0, 8);
                out.put_u64(sequence);
            }
            Entry::Quarantine { log, first, next } => {
                put_header(out, 12, 0, 24);
                out.put_u32(log);
                out.put_u32(0);
                out.put_i64(first);
                out.put_i64(next);
            }
            Entry::Adopt { record } => {
                put_header(out, 13, 0, record.len());
                out.put(record);
            }
            Entry::Disown { log, shard } => {
                put_header(out, 14, 0, 8);
                out.put_u32(log);
                out.put_u32(shard);
            }
            Entry::Swap { log, from, to, segment } => {
                put_header(out, 15, 0, 24 + segment.len());
                out.put_u32(log);
                out.put_u32(0);
                out.put_i64(from);
                out.put_i64(to);
                out.put(segment);
            }
            Entry::Cleaned { log, to, bounds } if bounds == CompactionBounds::implied_by(to) => {
                put_offset(out, 16, log, to);
            }
            Entry::Cleaned { log, to, bounds } => {
                put_header(out, 16, 0, 32);
                out.put_u32(log);
                out.put_u32(0);
                out.put_i64(to);
                bounds.encode(out);
            }
        }
    }
}

fn put_offset(out: &mut impl Encode, kind: u8, log: u32, to: i64) {
    put_header(out, kind, 0, 16);
    out.put_u32(log);
    out.put_u32(0);
    out.put_i64(to);
}

/// Why the entries of a journal group with valid checksums cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryError {
    Truncated,
    UnknownKind(u8),
}

impl From<DecodeError> for EntryError {
    fn from(_: DecodeError) -> Self {
        Self::Truncated
    }
}

/// An iterator over the entries of a journal group.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Entries<'a>(Decoder<'a>);

impl<'a> Entries<'a> {
    /// Creates an iterator over `payload`, which must start at the first entry, after the table of
    /// the previous journal group's offset ranges.
    pub(crate) const fn new(payload: &'a [u8]) -> Self {
        Self(Decoder(payload))
    }

    fn read(&mut self) -> Result<Entry<'a>, EntryError> {
        let [kind, flags, _, _] = self.0.array::<ENTRY_HEADER_BYTES_HALF>()?;
        let body_bytes = self.0.u32()? as usize;
        let mut body = Decoder(self.0.take(body_bytes)?);
        let body = &mut body;
        Ok(match kind {
            1 => {
                let (log, position) = (body.u32()?, body.u32()?);
                let run = Run { log, segment: body.i64()?, first: body.i64()?, next: body.i64()? };
                Entry::Bytes { run, position, kind: BytesKind::from_flags(flags), bytes: body.0 }
            }
            2 => {
                let (log, write_start, start) = (body.u32()?, body.u32()?, body.u32()?);
                let (end, crc, count) = (body.u32()?, body.u32()?, body.u32()? as usize);
                let run = Run { log, segment: body.i64()?, first: body.i64()?, next: body.i64()? };
                let headers = body.take(count.checked_mul(HEADER_BYTES).ok_or(DecodeError)?)?;
                Entry::Extent { run, write_start, start, end, crc, headers }
            }
            3 => {
                let (log, partition, topic) = (body.u32()?, body.i32()?, body.array()?);
                let epoch = body.i32()?;
                body.u32()?;
                Entry::Create { log, topic, partition, epoch, first: body.i64()? }
            }
            4 => Entry::Delete { log: body.u32()?, stray: flags & FLAG_STRAY != 0 },
            5 => Entry::EpochStart { log: body.u32()?, epoch: body.i32()?, start: body.i64()? },
            6 => {
                let (log, to) = offset(body)?;
                Entry::Truncate { log, to, emptied: flags & FLAG_EMPTIED != 0, kept: body.0 }
            }
            7 => offset(body).map(|(log, to)| Entry::LogStart { log, to })?,
            8 => {
                let (log, sealed_bytes) = (body.u32()?, body.u32()?);
                let (sealed_base, base) = (body.i64()?, body.i64()?);
                Entry::Roll { log, sealed_base, sealed_bytes, base }
            }
            9 => offset(body).map(|(log, to)| Entry::HighWatermark { log, to })?,
            10 => {
                let (incarnation, rules) = (body.u32()?, body.u32()?);
                Entry::Opened { incarnation, rules, end: body.u64()?, durable: body.u64()? }
            }
            11 => Entry::CleanShutdown { sequence: body.u64()? },
            12 => {
                let log = body.u32()?;
                body.u32()?;
                Entry::Quarantine { log, first: body.i64()?, next: body.i64()? }
            }
            13 => Entry::Adopt { record: body.0 },
            14 => Entry::Disown { log: body.u32()?, shard: body.u32()? },
            15 => {
                let log = body.u32()?;
                body.u32()?;
                Entry::Swap { log, from: body.i64()?, to: body.i64()?, segment: body.0 }
            }
            16 => {
                let (log, to) = offset(body)?;
                Entry::Cleaned { log, to, bounds: CompactionBounds::decode(body, to)? }
            }
            unknown => return Err(EntryError::UnknownKind(unknown)),
        })
    }
}

const ENTRY_HEADER_BYTES_HALF: usize = ENTRY_HEADER_BYTES / 2;

fn offset(body: &mut Decoder<'_>) -> Result<(u32, i64), DecodeError> {
    let log = body.u32()?;
    body.u32()?;
    Ok((log, body.i64()?))
}

impl<'a> Iterator for Entries<'a> {
    type Item = Result<Entry<'a>, EntryError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let entry = self.read();
        if entry.is_err() {
            self.0 = Decoder(&[]);
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests;
