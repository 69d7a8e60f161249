//! Validates every record of a batch in place. This is the only step of the produce path that reads
//! records.
//!
//! The fast path handles the common case: short varints, the expected offset delta and no headers.
//! It either validates a record or defers to the slow path, which handles any record and reports
//! the error.
//!
//! The position of the next record depends only on the current record's length, so the CPU can
//! overlap several records as long as branches are predictable. The fast path therefore avoids
//! byte-wise loops.

use super::Restamp;
use super::error::{RecordError, RecordFault};
use super::header::{Attributes, BatchHeader, NO_TIMESTAMP};
use crate::varint::{take_i32, take_i64};

/// Statistics collected while validating a batch's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordStats {
    /// The largest timestamp in milliseconds since the Unix epoch; -1 if no record has one.
    pub max_timestamp: i64,
    /// The offset delta of the first record that has the largest timestamp.
    pub max_timestamp_delta: u32,
    /// The smallest timestamp in milliseconds since the Unix epoch, ignoring records without one;
    /// -1 if no record has one.
    pub min_timestamp: i64,
    /// The index of the first record with a null key. Compacted topics reject such records.
    pub first_null_key: Option<u32>,
}

impl RecordStats {
    /// Returns the correction to apply if the header's max timestamp is wrong. Segment rolling,
    /// retention and time lookups depend on that field. Kafka also corrects it instead of rejecting
    /// the batch.
    pub fn correction(&self, header: &BatchHeader) -> Option<Restamp> {
        let misstated = header.max_timestamp() != self.max_timestamp;
        misstated.then_some(Restamp::MaxTimestamp(self.max_timestamp))
    }
}

/// The minimum record size: one byte each for attributes, timestamp delta, offset delta, key
/// length, value length and header count.
const RECORD_BYTES_MIN: i32 = 6;

/// Validates `record_bytes`, the uncompressed record section that belongs to `header`.
pub(super) fn walk(header: &BatchHeader, record_bytes: &[u8]) -> Result<RecordStats, RecordError> {
    let count = u32::try_from(header.record_count()).unwrap_or(0);
    let base = header.base_timestamp();
    let mut rest = record_bytes;
    let (mut max, mut max_delta, mut min) = (i64::MIN, 0, i64::MAX);
    let mut first_null_key = u32::MAX;
    let mut expected = ExpectedDelta::of(0);
    for index in 0..count {
        let (body, after) = match fast_path(rest, expected) {
            Some(found) => found,
            None => slow_path(rest, index).map_err(|fault| RecordError { index, fault })?,
        };
        rest = after;
        let timestamp = base.wrapping_add(body.timestamp_delta);
        if timestamp > max {
            (max, max_delta) = (timestamp, index);
        }
        if timestamp < min && timestamp != NO_TIMESTAMP {
            min = timestamp;
        }
        if body.null_key {
            first_null_key = first_null_key.min(index);
        }
        expected = expected.next(index);
    }
    if !rest.is_empty() {
        return Err(RecordError { index: count, fault: RecordFault::Trailing });
    }
    let mut walk = RecordStats {
        max_timestamp: if count == 0 { NO_TIMESTAMP } else { max },
        max_timestamp_delta: max_delta,
        // `min` is still at its initial value if no record had a timestamp, or if the timestamp
        // really is `i64::MAX`, in which case `max` is too.
        min_timestamp: if min == i64::MAX && max != i64::MAX { NO_TIMESTAMP } else { min },
        first_null_key: (first_null_key != u32::MAX).then_some(first_null_key),
    };
    if header.attributes().has(Attributes::LOG_APPEND_TIME) {
        // With `LogAppendTime`, every record has the header's max timestamp.
        walk.max_timestamp = header.max_timestamp();
        walk.min_timestamp = header.max_timestamp();
        walk.max_timestamp_delta = 0;
    }
    Ok(walk)
}

/// The varint encoding of the next expected offset delta, so that it can be compared without
/// decoding.
#[derive(Clone, Copy)]
struct ExpectedDelta {
    value: u32,
    mask: u32,
    bytes: usize,
}

impl ExpectedDelta {
    /// Matches no input. Used for deltas longer than three bytes, which are left to the slow path.
    const NOTHING: Self = Self { value: 1, mask: 0, bytes: 0 };

    fn of(index: u32) -> Self {
        let low = index << 1 & 0x7f;
        let middle = index << 2 & 0x7f00;
        if index < 1 << 6 {
            Self { value: low, mask: 0xff, bytes: 1 }
        } else if index < 1 << 13 {
            Self { value: low | middle | 0x80, mask: 0xffff, bytes: 2 }
        } else if index < 1 << 20 {
            let high = index << 3 & 0x7f_0000;
            Self { value: low | middle | high | 0x8080, mask: 0xff_ffff, bytes: 3 }
        } else {
            Self::NOTHING
        }
    }

    /// Returns the encoding of `index + 1`. Adding one adds two in zigzag encoding.
    #[inline(always)]
    fn next(self, index: u32) -> Self {
        let value = self.value.wrapping_add(2);
        if value & 0x7f <= 1 { Self::of(index + 1) } else { Self { value, ..self } }
    }
}

/// The lookahead of the fast path, in bytes. Covers at least the fields before the key.
const HEAD_BYTES: usize = 32;
type Head = [u8; HEAD_BYTES];

/// Fast path: validates a typical record. Returns `None` for any other record, valid or not.
///
/// `head` may extend past the record but never past the batch. Values read from it are trusted only
/// because the field sizes must add up to the record length. Each step has the sizes of the
/// preceding fields as constants, so positions need no computation.
#[inline(always)]
fn fast_path(bytes: &[u8], expected: ExpectedDelta) -> Option<(Body, &[u8])> {
    let head: &Head = bytes.first_chunk()?;
    let length = low::<0>(head.first_chunk()?);
    if length & 0x81 == 0 {
        fast_path_timestamp::<1>(bytes, head, (length >> 1 & 0x3f) as usize, expected)
    } else if length & 0x8001 == 0 {
        let length = length >> 1 & 0x3f | length >> 2 & 0x1fc0;
        fast_path_timestamp::<2>(bytes, head, length as usize, expected)
    } else if length & 0x80_0001 == 0 {
        let length = length >> 1 & 0x3f | length >> 2 & 0x1fc0 | length >> 3 & 0xf_e000;
        fast_path_timestamp::<3>(bytes, head, length as usize, expected)
    } else {
        None
    }
}

/// Continues after a length field of `L` bytes: parses the attributes and the timestamp delta.
#[inline(always)]
fn fast_path_timestamp<'a, const L: usize>(
    bytes: &'a [u8],
    head: &Head,
    length: usize,
    expected: ExpectedDelta,
) -> Option<(Body, &'a [u8])> {
    let delta = low::<1>(head.get(L..)?.first_chunk()?);
    let (zigzag, at) = if delta & 0x80 == 0 {
        (delta & 0x7f, L + 2)
    } else if delta & 0x8000 == 0 {
        (delta & 0x7f | delta >> 1 & 0x3f80, L + 3)
    } else if delta & 0x80_0000 == 0 {
        (delta & 0x7f | delta >> 1 & 0x3f80 | delta >> 2 & 0x1f_c000, L + 4)
    } else {
        return None;
    };
    let after = bytes.get(L + length..)?;
    let null_key = fast_path_rest(bytes, head, at, L + length, expected)?;
    let timestamp_delta = i64::from(zigzag >> 1) ^ -i64::from(zigzag & 1);
    Some((Body { timestamp_delta, null_key }, after))
}

/// Continues after the timestamp delta, which ends at `at`: checks the offset delta, key, value and
/// a zero header count.
#[inline(always)]
fn fast_path_rest(
    bytes: &[u8],
    head: &Head,
    at: usize,
    end: usize,
    expected: ExpectedDelta,
) -> Option<bool> {
    let offset = u32::from_le_bytes(*head.get(at..)?.first_chunk()?);
    if offset & expected.mask != expected.value {
        return None;
    }
    let at = at + expected.bytes;
    let key = *head.get(at)?;
    let null_key = key == 1;
    let at = if null_key { at + 1 } else { at + 1 + (key >> 1) as usize };
    if key & 0x81 != 0 && !null_key {
        return None;
    }
    let value = u16::from_le_bytes(*bytes.get(at..)?.first_chunk()?);
    let at = if value & 0x81 == 0 {
        at + 1 + (value >> 1 & 0x3f) as usize
    } else if value & 0x8001 == 0 {
        at + 2 + (value >> 1 & 0x3f | value >> 2 & 0x1fc0) as usize
    } else {
        return None;
    };
    // Exactly one byte must remain: a header count of zero.
    (at + 1 == end && bytes.get(at) == Some(&0)).then_some(null_key)
}

/// Reads a little-endian `u32` at position `AT`.
#[inline(always)]
fn low<const AT: usize>(bytes: &[u8; 8]) -> u32 {
    bytes[AT..].first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes))
}

/// Slow path: validates any record and reports why it is invalid.
#[inline(never)]
fn slow_path(bytes: &[u8], index: u32) -> Result<(Body, &[u8]), RecordFault> {
    let (length, after) = take_i32(bytes).ok_or_else(|| length_fault(bytes))?;
    if length < RECORD_BYTES_MIN {
        return Err(RecordFault::Length);
    }
    let (body, after) = after.split_at_checked(length as usize).ok_or(RecordFault::Truncated)?;
    Ok((body_of(body, index)?, after))
}

struct Body {
    timestamp_delta: i64,
    null_key: bool,
}

fn body_of(body: &[u8], index: u32) -> Result<Body, RecordFault> {
    // Record attributes are unused; Kafka ignores them too.
    let [_attributes, body @ ..] = body else { return Err(RecordFault::Length) };
    let (timestamp_delta, body) = take_i64(body).ok_or(RecordFault::Varint)?;
    let (offset_delta, body) = take_i32(body).ok_or(RecordFault::Varint)?;
    if offset_delta.cast_unsigned() != index {
        return Err(RecordFault::OffsetDelta);
    }
    let (key_bytes, body) = take_i32(body).ok_or(RecordFault::Varint)?;
    let body = skip(body, key_bytes).ok_or(RecordFault::Key)?;
    let (value_bytes, body) = take_i32(body).ok_or(RecordFault::Varint)?;
    let body = skip(body, value_bytes).ok_or(RecordFault::Value)?;
    match body {
        // The common case: no headers and no trailing bytes.
        [0] => {}
        _ => headers(body)?,
    }
    Ok(Body { timestamp_delta, null_key: key_bytes < 0 })
}

/// Skips a nullable field; -1 is null and takes no bytes.
#[inline]
fn skip(bytes: &[u8], length: i32) -> Option<&[u8]> {
    if length < -1 {
        return None;
    }
    bytes.get(length.max(0) as usize..)
}

fn headers(body: &[u8]) -> Result<(), RecordFault> {
    let (count, mut body) = take_i32(body).ok_or(RecordFault::Varint)?;
    // A header takes at least two bytes.
    if count < 0 || count as usize > body.len() / 2 {
        return Err(RecordFault::HeaderCount);
    }
    for _ in 0..count {
        let (key_bytes, after) = take_i32(body).ok_or(RecordFault::Varint)?;
        if key_bytes < 0 {
            return Err(RecordFault::Header);
        }
        let after = skip(after, key_bytes).ok_or(RecordFault::Header)?;
        let (value_bytes, after) = take_i32(after).ok_or(RecordFault::Varint)?;
        body = skip(after, value_bytes).ok_or(RecordFault::Header)?;
    }
    if body.is_empty() { Ok(()) } else { Err(RecordFault::Leftover) }
}

/// Classifies an unreadable record length as truncated input or a malformed varint.
#[cold]
pub(super) fn length_fault(bytes: &[u8]) -> RecordFault {
    if bytes.len() < crate::varint::VARINT_BYTES_MAX && bytes.iter().all(|byte| *byte >= 0x80) {
        RecordFault::Truncated
    } else {
        RecordFault::Varint
    }
}
