//! Encoding and decoding of checkpoints, which are snapshots of the state of every log
//! (`docs/internals/format.md`, section 4).

use protocol::crc::crc32c;
use protocol::ids::{PartitionIndex, TopicId, TopicPartition};

use crate::bytes::{DecodeError, Decoder, Encode};
use crate::journal::group::JournalId;
use crate::limits::BLOCK_BYTES;
use crate::log::CompactionBounds;
use crate::log::epochs::LeaderEpochCache;
use crate::log::producers::codec;
use crate::log::state::{Lifecycle, LogState, SegmentState};
use crate::log::transactions::codec as transactions;
use crate::segment::index::{ENTRY_BYTES, IndexEntry};

const MAGIC: [u8; 8] = *b"CORELOGC";
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 64;

/// One log's record in a checkpoint (`docs/internals/format.md`, section 4.2).
#[derive(Debug, Clone)]
pub(crate) struct PartitionRecord {
    pub(crate) state: LogState,
    /// A journal group sequence number. The record already reflects this log's entries in all
    /// journal groups with a lower number.
    pub(crate) as_of: u64,
}

/// A decoded checkpoint.
#[derive(Debug, Clone)]
pub(crate) struct Checkpoint {
    pub(crate) next_log: u32,
    pub(crate) logs: Vec<PartitionRecord>,
}

/// Builds a checkpoint. Logs are added one at a time, so that the caller can yield in between.
#[derive(Debug, Default)]
pub(crate) struct CheckpointWriter {
    body: Vec<u8>,
    count: u32,
}

impl CheckpointWriter {
    pub(crate) fn add(&mut self, state: &LogState, as_of: u64) {
        let in_order =
            |it: &SegmentState, next: &SegmentState| it.base <= it.end && it.end <= next.base;
        let segments = || state.segments.iter().zip(state.segments.iter().skip(1));
        debug_assert!(
            segments().all(|(it, next)| in_order(it, next)),
            "segments overlap: {state:?}"
        );
        encode_record(&mut self.body, state, as_of);
        self.count += 1;
    }

    /// Returns the file's contents, padded to whole blocks.
    pub(crate) fn finish(self, journal: &JournalId, number: u64, next_log: u32) -> Vec<u8> {
        let mut file = Vec::with_capacity(HEADER_BYTES + self.body.len() + BLOCK_BYTES as usize);
        file.put(&MAGIC);
        file.put_u32(VERSION);
        file.put_u32(0);
        file.put(journal);
        file.put_u64(number);
        file.put_u64(self.body.len() as u64);
        file.put_u32(crc32c(&self.body));
        file.put_u32(self.count);
        file.put_u32(next_log);
        file.put_u32(0);
        let crc = crc32c(&file);
        file[12..16].copy_from_slice(&crc.to_le_bytes());
        file.put(&self.body);
        file.resize(file.len().next_multiple_of(BLOCK_BYTES as usize), 0);
        file
    }
}

/// Decodes a checkpoint file. Returns `None` if the file is corrupt or has another journal id or
/// number.
pub(crate) fn decode(file: &[u8], journal: &JournalId, number: u64) -> Option<Checkpoint> {
    let mut header = *file.first_chunk::<HEADER_BYTES>()?;
    let mut fields = Decoder(&file[8..HEADER_BYTES]);
    let (version, crc) = (fields.u32().ok()?, fields.u32().ok()?);
    header[12..16].fill(0);
    if header[..8] != MAGIC || version != VERSION || crc32c(&header) != crc {
        return None;
    }
    let found_journal: JournalId = fields.array().ok()?;
    let (found_number, body_bytes) = (fields.u64().ok()?, fields.u64().ok()?);
    let (body_crc, count, next_log) = (fields.u32().ok()?, fields.u32().ok()?, fields.u32().ok()?);
    let body = file.get(HEADER_BYTES..)?.get(..usize::try_from(body_bytes).ok()?)?;
    if found_journal != *journal || found_number != number || crc32c(body) != body_crc {
        return None;
    }
    let mut records = Decoder(body);
    let mut logs = Vec::new();
    for _ in 0..count {
        logs.push(decode_record(&mut records).ok()?);
    }
    Some(Checkpoint { next_log, logs })
}

/// Appends one partition record to `out`.
pub(crate) fn encode_record(out: &mut Vec<u8>, state: &LogState, as_of: u64) {
    let start = out.len();
    out.put_u32(0);
    out.put_u32(state.id);
    out.put_i32(state.partition.index.get());
    out.put(&state.partition.topic.get());
    let lifecycle = match state.lifecycle {
        Lifecycle::Live => 1,
        Lifecycle::Deleting => 2,
        Lifecycle::MovingToStray => 3,
    };
    out.put(&[lifecycle, u8::from(state.is_incomplete), 0, 0]);
    out.put_u64(as_of);
    out.put_i64(state.log_start);
    out.put_i64(state.end);
    out.put_i64(state.high_watermark);
    out.put_i32(state.epoch);
    out.put_i64(state.cleaned);
    out.put_count(state.epochs.pairs().len());
    for (epoch, start) in state.epochs.pairs() {
        out.put_i32(*epoch);
        out.put_i64(*start);
    }
    out.put_count(state.quarantined.len());
    for lost in &state.quarantined {
        out.put_i64(lost.start);
        out.put_i64(lost.end);
    }
    out.put_count(state.segments.len());
    for segment in &state.segments {
        encode_segment(out, segment);
    }
    codec::encode(out, &state.producers);
    // Optional fields are omitted from the end, so that other logs keep the original format.
    let has_bounds = state.bounds != CompactionBounds::implied_by(state.cleaned);
    if has_bounds || !state.transactions.is_empty() {
        transactions::encode(out, &state.transactions);
    }
    if has_bounds {
        state.bounds.encode(out);
    }
    let size = u32::try_from(out.len() - start - 4).expect("a record is far below 4 GiB");
    out[start..start + 4].copy_from_slice(&size.to_le_bytes());
}

/// Appends a segment in the layout of a partition record.
pub(crate) fn encode_segment(out: &mut impl Encode, segment: &SegmentState) {
    out.put_i64(segment.base);
    out.put_u32(segment.generation);
    out.put_i64(segment.end);
    out.put_u32(segment.length);
    out.put_u32(segment.flushed);
    out.put_i64(segment.max_timestamp);
    out.put_i64(segment.max_timestamp_offset);
    out.put_i64(segment.created_ms);
    out.put_u32(segment.pages);
    out.put_i64(segment.paged_timestamp);
    out.put_count(segment.pending.len());
    for entry in &segment.pending {
        entry.encode(out);
    }
}

/// Decodes one partition record from the front of `from`.
pub(crate) fn decode_record(from: &mut Decoder<'_>) -> Result<PartitionRecord, DecodeError> {
    let size = from.u32()? as usize;
    let mut fields = Decoder(from.take(size)?);
    let fields = &mut fields;
    let id = fields.u32()?;
    let index = PartitionIndex::new(fields.i32()?).ok_or(DecodeError)?;
    let partition = TopicPartition { topic: TopicId::new(fields.array()?), index };
    let lifecycle = match fields.u8()? {
        1 => Lifecycle::Live,
        2 => Lifecycle::Deleting,
        3 => Lifecycle::MovingToStray,
        _ => return Err(DecodeError),
    };
    let is_incomplete = fields.u8()? != 0;
    fields.take(2)?;
    let as_of = fields.u64()?;
    let mut state = LogState::new(id, partition, -1, 0);
    state.lifecycle = lifecycle;
    state.is_incomplete = is_incomplete;
    state.log_start = fields.i64()?;
    state.end = fields.i64()?;
    state.high_watermark = fields.i64()?;
    state.epoch = fields.i32()?;
    state.cleaned = fields.i64()?;
    let mut epochs = Vec::new();
    for _ in 0..fields.count(12)? {
        epochs.push((fields.i32()?, fields.i64()?));
    }
    state.epochs = LeaderEpochCache::from_pairs(epochs);
    for _ in 0..fields.count(16)? {
        state.quarantined.push(fields.i64()?..fields.i64()?);
    }
    for _ in 0..fields.count(68)? {
        state.segments.push_back(decode_segment(fields)?);
    }
    state.producers = codec::decode(fields)?;
    state.transactions = transactions::decode(fields)?;
    state.bounds = CompactionBounds::decode(fields, state.cleaned)?;
    Ok(PartitionRecord { state, as_of })
}

/// Decodes one segment from the front of `fields`.
pub(crate) fn decode_segment(fields: &mut Decoder<'_>) -> Result<SegmentState, DecodeError> {
    let mut segment = SegmentState::new(fields.i64()?, 0);
    segment.generation = fields.u32()?;
    segment.end = fields.i64()?;
    segment.length = fields.u32()?;
    segment.flushed = fields.u32()?;
    segment.max_timestamp = fields.i64()?;
    segment.max_timestamp_offset = fields.i64()?;
    segment.created_ms = fields.i64()?;
    segment.pages = fields.u32()?;
    segment.paged_timestamp = fields.i64()?;
    for _ in 0..fields.count(ENTRY_BYTES)? {
        segment.pending.push(IndexEntry::decode(fields)?);
    }
    Ok(segment)
}

#[cfg(test)]
mod tests;
