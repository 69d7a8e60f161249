//! Decodes batches for features that need individual records: key ordering, delayed delivery and
//! dead-letter copies. Batches are never decoded for groups that use none of them.

use std::borrow::Cow;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use protocol::batch::compress::decompress_within;
use protocol::batch::filter::FilteredBatch;
use protocol::batch::records::{Record, Records};
use protocol::batch::{Attributes, BatchHeader, Compression, HEADER_BYTES, RawBatch};
use protocol::crc::crc32c;

use super::settings::GroupSettings;
use super::window::{AcquiredRecords, Batch, OffsetRange, RecordLocation};
use crate::coordinators::engine::Now;
use crate::partitions::read::walk::{self, BatchPosition};
use crate::partitions::response::RecordSlice;

/// The most records of one batch that one fetch considers. A later fetch continues after them.
const SPLIT_RECORDS_MAX: usize = 20_000;

/// Why a batch was not decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DecodeError {
    Corrupt,
    /// Another thread must decode the batch.
    OverCost,
}

/// A batch from the log, decompressed if necessary so that its records can be read.
pub(super) struct DecodedBatch<'a> {
    batch: Cow<'a, [u8]>,
    /// The decompressed records, or `None` if the batch is not compressed.
    decompressed: Option<Vec<u8>>,
    pub(super) last: i64,
}

impl<'a> DecodedBatch<'a> {
    /// Decodes the first batch in `bytes`, unless that costs more than `cost_max`; see
    /// [`decompress_within`].
    pub(super) fn of(bytes: Cow<'a, [u8]>, cost_max: usize) -> Result<Self, DecodeError> {
        let (raw, _) = RawBatch::split_first(&bytes).or(Err(DecodeError::Corrupt))?;
        if raw.0.len() > cost_max {
            return Err(DecodeError::OverCost);
        }
        let checked = raw.check().or(Err(DecodeError::Corrupt))?;
        let payload = checked.record_bytes();
        let decompressed = match checked.compression() {
            Compression::None => None,
            codec => {
                let mut output = Vec::new();
                let result = decompress_within(codec, payload, cost_max, &mut output);
                result.ok_or(DecodeError::OverCost)?.or(Err(DecodeError::Corrupt))?;
                Some(output)
            }
        };
        let last = checked.base_offset().get() + i64::from(checked.offset_count()) - 1;
        let size = HEADER_BYTES + payload.len();
        let batch = match bytes {
            Cow::Borrowed(bytes) => Cow::Borrowed(&bytes[..size]),
            Cow::Owned(mut bytes) => {
                bytes.truncate(size);
                Cow::Owned(bytes)
            }
        };
        Ok(Self { batch, decompressed, last })
    }

    /// Drops the records outside `ranges`, which are in ascending order.
    pub(super) fn retain(mut self, ranges: &[OffsetRange]) -> Self {
        let (mut ranges, mut kept) = (ranges.iter().peekable(), Vec::new());
        for (record, (from, to)) in self.records_with_ranges() {
            while ranges.next_if(|(_, last)| *last < record.offset).is_some() {}
            let Some((first, _)) = ranges.peek() else { break };
            if *first <= record.offset {
                kept.extend_from_slice(&self.section()[from as usize..to as usize]);
            }
        }
        self.decompressed = Some(kept);
        self
    }

    /// The codec's cost for `bytes`; see [`Compression::cost`].
    fn codec_cost(&self, bytes: usize) -> usize {
        let attributes = BatchHeader::peek(&self.batch).map_or(0, |it| it.attributes().0);
        Compression::from_id(attributes & Attributes::COMPRESSION).unwrap_or_default().cost(bytes)
    }

    fn section(&self) -> &[u8] {
        self.decompressed.as_deref().unwrap_or(&self.batch[HEADER_BYTES..])
    }

    /// Iterates over the batch's records.
    pub(super) fn records(&self) -> impl Iterator<Item = Record<'_>> {
        self.records_with_ranges().map(|(record, _)| record)
    }

    /// Returns the record at a previously noted byte range, if that range still holds `offset`.
    fn record(&self, offset: i64, (from, to): (u32, u32)) -> Option<Record<'_>> {
        let bytes = self.section().get(from as usize..to as usize)?;
        let record = Records::new(BatchHeader::peek(&self.batch)?, bytes).next()?.ok()?;
        Some(record).filter(|record| record.offset == offset)
    }

    /// Iterates over the records, each with its byte range.
    fn records_with_ranges(&self) -> impl Iterator<Item = (Record<'_>, (u32, u32))> {
        let section = self.section();
        // A batch is always smaller than 4 GiB.
        let position = |records: &Records<'_>| (section.len() - records.remaining().len()) as u32;
        let mut records = BatchHeader::peek(&self.batch).map(|it| Records::new(it, section));
        std::iter::from_fn(move || {
            let records = records.as_mut()?;
            let from = position(records);
            let record = records.next()?.ok()?;
            Some((record, (from, position(records))))
        })
    }
}

/// A batch that was decoded during a fetch.
pub(super) struct InspectedBatch<'a> {
    /// The batch's position within the bytes that were read.
    at: usize,
    decoded: DecodedBatch<'a>,
    /// The records that were available, with their byte ranges.
    free: Vec<RecordLocation>,
}

impl InspectedBatch<'_> {
    /// Builds a copy of the batch that contains only the acquired records, unless compressing
    /// them costs more than `cost_left`, which is reduced.
    fn filter_acquired(
        &self,
        acquired: &[AcquiredRecords],
        cost_left: &mut usize,
    ) -> Option<Bytes> {
        let mut acquired = acquired.iter().peekable();
        let (mut records, mut count) = (Vec::new(), 0);
        for (offset, (from, to)) in &self.free {
            while acquired.next_if(|one| one.last < *offset).is_some() {}
            if acquired.peek().is_some_and(|one| one.first <= *offset) {
                *cost_left =
                    cost_left.checked_sub(self.decoded.codec_cost((to - from) as usize))?;
                records.extend_from_slice(&self.decoded.section()[*from as usize..*to as usize]);
                count += 1;
            }
        }
        let header = BatchHeader::peek(&self.decoded.batch).filter(|_| count > 0)?;
        FilteredBatch::of(header, records, count).encode().ok().map(Bytes::from)
    }
}

/// Returns the pieces as one contiguous slice, copying only if there are several.
pub(super) fn joined(pieces: &[RecordSlice]) -> Cow<'_, [u8]> {
    match pieces {
        [one] => Cow::Borrowed(one.as_slice()),
        several => {
            Cow::Owned(several.iter().map(RecordSlice::as_slice).collect::<Vec<_>>().concat())
        }
    }
}

/// Returns the bytes in `range`, copying only if they span several pieces.
pub(super) fn bytes_of<'a>(pieces: &'a [RecordSlice], range: &Range<usize>) -> Cow<'a, [u8]> {
    let mut piece_at = 0;
    for piece in pieces {
        let bytes = piece.as_slice();
        if range.start >= piece_at && range.end <= piece_at + bytes.len() {
            return Cow::Borrowed(&bytes[range.start - piece_at..range.end - piece_at]);
        }
        piece_at += bytes.len();
    }
    Cow::Owned(joined(&walk::keep(pieces, std::slice::from_ref(range))).into_owned())
}

/// A batch that was read, with the information available without decoding it.
pub(super) struct FetchedBatch {
    pub(super) position: BatchPosition,
    /// See [`Batch::is_deliverable`].
    pub(super) is_deliverable: bool,
    /// The batch's offset ranges that are available for acquisition.
    pub(super) free: Vec<OffsetRange>,
    /// See [`super::window::Window::record_locations`].
    pub(super) seen: Option<Vec<RecordLocation>>,
}

/// Splits batches into single records, with the key and delivery time that the group needs.
pub(super) struct Splitter<'a> {
    pieces: &'a [RecordSlice],
    context: (&'a GroupSettings, Now),
    cost_max: usize,
    cost: usize,
    /// Whether the batches end here. A later fetch gets the rest.
    has_ended: bool,
    pub(super) opened: Vec<InspectedBatch<'a>>,
    /// Whether the first batch was left for [`split_costly`].
    pub(super) is_first_over_cost: bool,
}

impl<'a> Splitter<'a> {
    pub(super) fn new(
        pieces: &'a [RecordSlice],
        context: (&'a GroupSettings, Now),
        cost_max: usize,
    ) -> Self {
        let (cost, has_ended, opened, is_first_over_cost) = (0, false, Vec::new(), false);
        Self { pieces, context, cost_max, cost, has_ended, opened, is_first_over_cost }
    }

    /// Splits the next batch, and decodes it only if it has available records. Returns `None` if
    /// this fetch has done enough work.
    pub(super) fn split(&mut self, batch: FetchedBatch) -> Option<Vec<Batch>> {
        let FetchedBatch { position, is_deliverable, free, seen } = batch;
        if self.has_ended || self.cost > self.cost_max {
            return None;
        }
        if free.is_empty() {
            return Some(vec![Batch::skipped(position.first, position.last)]);
        }
        let whole = Batch::whole(position.first, position.last, is_deliverable);
        if !is_deliverable {
            return Some(vec![whole]);
        }
        let decoded = match position.bytes.len() > self.cost_max {
            true => Err(DecodeError::OverCost),
            false => DecodedBatch::of(bytes_of(self.pieces, &position.bytes), self.cost_max),
        };
        let decoded = match decoded {
            Ok(decoded) => decoded,
            Err(error) => {
                self.has_ended = true;
                self.is_first_over_cost =
                    error == DecodeError::OverCost && position.bytes.start == 0;
                return (error == DecodeError::Corrupt).then(|| vec![whole]);
            }
        };
        let known = seen
            .and_then(|seen| Some((split_known(&decoded, &position, &seen, self.context)?, seen)));
        let (records, free) =
            known.unwrap_or_else(|| split_batch(&decoded, &position, &free, self.context));
        self.has_ended = records.last().is_none_or(|it| it.last < position.last);
        self.cost += decoded.codec_cost(position.bytes.len()) + decoded.section().len();
        self.opened.push(InspectedBatch { at: position.bytes.start, decoded, free });
        Some(records)
    }
}

/// Splits the records of `batch` from offset `from` on, whether or not they are available. This can
/// take a second, and must not run on a shard.
pub(super) fn split_costly(
    batch: Vec<u8>,
    position: &BatchPosition,
    from: i64,
    context: (&GroupSettings, Now),
) -> (Vec<Batch>, Option<InspectedBatch<'static>>) {
    let Ok(decoded) = DecodedBatch::of(Cow::Owned(batch), usize::MAX) else {
        return (vec![Batch::whole(position.first, position.last, true)], None);
    };
    let (records, free) = split_batch(&decoded, position, &[(from, position.last)], context);
    (records, Some(InspectedBatch { at: position.bytes.start, decoded, free }))
}

/// Selects the bytes to send: the batches that contain acquired records. A decoded batch of which
/// at most half was acquired is reduced to those records.
pub(super) fn select_acquired(
    pieces: &[RecordSlice],
    batches: &[BatchPosition],
    acquired: &[AcquiredRecords],
    opened: &[InspectedBatch<'_>],
    mut cost_left: usize,
) -> Vec<RecordSlice> {
    let mut sent = Vec::new();
    let mut whole = 0..0;
    let (mut rest, mut opened) = (acquired, opened.iter().peekable());
    for batch in batches {
        let passed = rest.iter().take_while(|one| one.last < batch.first).count();
        rest = &rest[passed..];
        let in_batch = &rest[..rest.iter().take_while(|one| one.first <= batch.last).count()];
        if in_batch.is_empty() {
            continue;
        }
        let offsets =
            |one: &AcquiredRecords| one.last.min(batch.last) - one.first.max(batch.first) + 1;
        let is_sparse =
            in_batch.iter().map(offsets).sum::<i64>() <= (batch.last - batch.first + 1) / 2;
        while opened.next_if(|it| it.at < batch.bytes.start).is_some() {}
        let inspected = opened.peek().filter(|it| is_sparse && it.at == batch.bytes.start);
        // The reduced batch may be larger than the compressed original.
        let fits = |only: &Bytes| only.len() <= batch.bytes.len();
        let only =
            inspected.and_then(|it| it.filter_acquired(in_batch, &mut cost_left)).filter(fits);
        if only.is_none() && whole.end == batch.bytes.start {
            whole.end = batch.bytes.end;
            continue;
        }
        sent.extend(walk::keep(pieces, &[whole]));
        whole = if only.is_some() { 0..0 } else { batch.bytes.clone() };
        sent.extend(only.map(RecordSlice::Bytes));
    }
    sent.extend(walk::keep(pieces, &[whole]));
    sent
}

/// Extracts the key hash and delivery time of a record, if the group uses them.
fn describe_record(
    record: &Record<'_>,
    bytes: (u32, u32),
    (settings, now): (&GroupSettings, Now),
) -> Batch {
    let key = record.key.filter(|_| settings.in_key_order);
    Batch {
        key: key.map(|key| u64::from(crc32c(key))),
        bytes,
        not_before: not_before(record, settings, now),
        ..Batch::whole(record.offset, record.offset, true)
    }
}

/// Decodes only the records at previously noted byte ranges. Returns `None` if the batch has been
/// rewritten since.
fn split_known(
    decoded: &DecodedBatch<'_>,
    position: &BatchPosition,
    seen: &[RecordLocation],
    context: (&GroupSettings, Now),
) -> Option<Vec<Batch>> {
    let mut all = Vec::with_capacity(2 * seen.len() + 1);
    let mut next = position.first;
    for (offset, bytes) in seen {
        let record = decoded.record(*offset, *bytes)?;
        if next < *offset {
            all.push(Batch::skipped(next, offset - 1));
        }
        all.push(describe_record(&record, *bytes, context));
        next = offset + 1;
    }
    if next <= position.last {
        all.push(Batch::skipped(next, position.last));
    }
    Some(all)
}

/// Splits a batch into records, and also returns the byte ranges of its available records. The
/// result ends early after [`SPLIT_RECORDS_MAX`] available records.
fn split_batch(
    decoded: &DecodedBatch<'_>,
    position: &BatchPosition,
    free: &[OffsetRange],
    context: (&GroupSettings, Now),
) -> (Vec<Batch>, Vec<RecordLocation>) {
    let mut all = Vec::with_capacity((position.last - position.first + 1).clamp(1, 1_000) as usize);
    let mut locations = Vec::new();
    let mut next = position.first;
    let mut free = free.iter().peekable();
    for (record, bytes) in decoded.records_with_ranges() {
        while free.next_if(|(_, last)| *last < record.offset).is_some() {}
        let Some((first, _)) = free.peek() else {
            all.push(Batch::skipped(record.offset, position.last));
            return (all, locations);
        };
        next = record.offset + 1;
        if record.offset >= *first {
            locations.push((record.offset, bytes));
            all.push(describe_record(&record, bytes, context));
            if locations.len() == SPLIT_RECORDS_MAX {
                return (all, locations);
            }
            continue;
        }
        match all.last_mut().filter(|it| it.is_skipped && it.last + 1 == record.offset) {
            Some(before) => before.last = record.offset,
            None => all.push(Batch::skipped(record.offset, record.offset)),
        }
    }
    if next <= position.last {
        // Compaction has removed the remaining records.
        all.push(Batch::whole(next, position.last, false));
    }
    (all, locations)
}

/// Returns the delivery time from the record's header, if the group uses such a header and the time
/// is in the future.
fn not_before(record: &Record<'_>, settings: &GroupSettings, now: Now) -> Option<runtime::Nanos> {
    let name = settings.not_before_header.as_deref()?.as_bytes();
    let header = record.headers.iter().find(|header| header.key == name)?;
    let due_ms: i64 = std::str::from_utf8(header.value?).ok()?.trim().parse().ok()?;
    let left_ms =
        u64::try_from(due_ms.saturating_sub(now.wall_ms)).ok().filter(|left| *left > 0)?;
    Some(now.at + Duration::from_millis(left_ms.min(DELAY_MS_MAX)))
}

/// Maximum delay applied at once. After it, the record's header is evaluated again.
const DELAY_MS_MAX: u64 = 86_400_000;

#[cfg(test)]
mod tests;
