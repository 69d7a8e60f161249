//! Removes records from a batch during compaction. Offsets, sequence numbers and epochs are
//! preserved.
//!
//! ```text
//! CheckedBatch ── filter ──▶ Untouched │ Nothing │ FilteredBatch ── encode ──▶ new batch bytes
//! ```
//!
//! Retained records are copied unchanged, unless the batch gets a delete horizon (KIP-534). The
//! horizon replaces the base timestamp, so the records' timestamp deltas must be rewritten.

use zerocopy::{FromBytes, IntoBytes};

use super::CheckedBatch;
use super::compress::{CompressError, Compression, compress};
use super::error::{RecordError, RecordFault};
use super::header::{
    Attributes, BatchHeader, CRC_COVERS_FROM, HEADER_BYTES, LENGTH_COVERS_FROM, NO_TIMESTAMP,
};
use super::records::{Record, Records};
use crate::crc::crc32c;
use crate::varint::{len_i64, put_i32, put_i64, take_i32, take_i64};

/// The result of filtering a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FilterResult {
    /// The batch is unchanged.
    Untouched,
    /// Some records were removed, or a delete horizon was set.
    Some(FilteredBatch),
    /// All records were removed.
    Nothing,
}

/// The delete horizon (KIP-534) for a batch that retains a tombstone or a transaction marker, in
/// milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeleteHorizon {
    /// For a batch that has none yet.
    IfUnset(i64),
    /// For a batch that has none, or an earlier one.
    AtLeast(i64),
}

/// A batch with only its retained records, not yet recompressed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilteredBatch {
    header: [u8; HEADER_BYTES],
    compression: Compression,
    records: Vec<u8>,
}

impl CheckedBatch<'_> {
    /// Returns the time after which the batch's tombstones may be removed, in milliseconds since
    /// the Unix epoch, if an earlier compaction set one (KIP-534).
    pub fn delete_horizon(&self) -> Option<i64> {
        let set = self.header.attributes().has(Attributes::DELETE_HORIZON);
        set.then(|| self.header.base_timestamp())
    }

    /// Retains the records for which `keep` returns true. If a tombstone or a transaction marker is
    /// retained, applies `horizon`.
    ///
    /// `section` is the uncompressed record section.
    ///
    /// # Errors
    /// Fails at the first malformed record.
    pub fn filter(
        &self,
        section: &[u8],
        horizon: DeleteHorizon,
        mut keep: impl FnMut(&Record<'_>) -> bool,
    ) -> Result<FilterResult, RecordError> {
        let mut kept = Vec::new();
        let (mut count, mut tombstones) = (0, false);
        let mut max_timestamp = NO_TIMESTAMP;
        // Copy each run of consecutive retained records at once.
        let mut run = 0..0;
        let mut records = Records::new(self.header, section);
        let position = |records: &Records<'_>| section.len() - records.remaining().len();
        loop {
            let start = position(&records);
            let Some(record) = records.next() else { break };
            let record = record?;
            if !keep(&record) {
                continue;
            }
            count += 1;
            tombstones |= record.value.is_none() || self.is_control();
            max_timestamp = max_timestamp.max(record.timestamp);
            if run.end != start {
                kept.extend_from_slice(&section[run]);
                run = start..start;
            }
            run.end = position(&records);
        }
        let (horizon, applies) = match horizon {
            DeleteHorizon::IfUnset(horizon) => (horizon, self.delete_horizon().is_none()),
            DeleteHorizon::AtLeast(horizon) => (horizon, self.delete_horizon() < Some(horizon)),
        };
        let sets_horizon = tombstones && applies;
        if count == self.header.record_count() && !sets_horizon {
            return Ok(FilterResult::Untouched);
        }
        if count == 0 {
            return Ok(FilterResult::Nothing);
        }
        kept.extend_from_slice(&section[run]);
        let mut header = *self.header;
        header.record_count.set(count);
        if !self.is_log_append_time() {
            header.max_timestamp.set(max_timestamp);
        }
        if sets_horizon {
            kept = rebase_timestamps(&kept, self.header.base_timestamp(), horizon)?;
            header.base_timestamp.set(horizon);
            header.attributes.set(header.attributes.get() | Attributes::DELETE_HORIZON);
        }
        let mut bytes = [0; HEADER_BYTES];
        bytes.copy_from_slice(header.as_bytes());
        Ok(FilterResult::Some(FilteredBatch {
            header: bytes,
            compression: self.compression,
            records: kept,
        }))
    }

    /// Returns the batch without any records. The empty batch preserves the offset range and the
    /// producer state.
    pub fn emptied(&self) -> [u8; HEADER_BYTES] {
        let mut header = *self.header;
        let cleared = Attributes::COMPRESSION | Attributes::DELETE_HORIZON;
        header.attributes.set(header.attributes.get() & !cleared);
        header.base_timestamp.set(NO_TIMESTAMP);
        header.record_count.set(0);
        header.length.set((HEADER_BYTES - LENGTH_COVERS_FROM) as i32);
        let mut bytes = [0; HEADER_BYTES];
        bytes.copy_from_slice(header.as_bytes());
        seal(&mut bytes);
        bytes
    }
}

impl FilteredBatch {
    /// Builds an uncompressed batch from `count` already encoded records of the batch with
    /// `header`, to send only a subset. The max timestamp is not updated and may belong to an
    /// omitted record.
    pub fn of(header: &BatchHeader, records: Vec<u8>, count: i32) -> Self {
        let mut header = *header;
        header.record_count.set(count);
        header.attributes.set(header.attributes.get() & !Attributes::COMPRESSION);
        let mut bytes = [0; HEADER_BYTES];
        bytes.copy_from_slice(header.as_bytes());
        Self { header: bytes, compression: Compression::None, records }
    }

    /// Returns the uncompressed size of the records, in bytes.
    pub fn uncompressed_bytes(&self) -> usize {
        self.records.len()
    }

    /// Encodes the batch, compressed with its original codec at the default level.
    ///
    /// # Errors
    /// Fails if the encoder fails, which is not expected.
    pub fn encode(&self) -> Result<Vec<u8>, CompressError> {
        let mut out = Vec::with_capacity(HEADER_BYTES + self.records.len());
        out.extend_from_slice(&self.header);
        compress(self.compression, &self.records, None, &mut out)?;
        let length = i32::try_from(out.len() - LENGTH_COVERS_FROM)
            .map_err(|_too_large| CompressError::Encoder { codec: self.compression.name() })?;
        if let Ok((header, _)) = BatchHeader::mut_from_prefix(&mut out) {
            header.length.set(length);
        }
        seal(&mut out);
        Ok(out)
    }
}

/// Recomputes the checksum of a batch.
fn seal(batch: &mut [u8]) {
    let crc = crc32c(&batch[CRC_COVERS_FROM..]);
    if let Ok((header, _)) = BatchHeader::mut_from_prefix(batch) {
        header.crc.set(crc);
    }
}

/// Re-encodes the records with timestamp deltas relative to `to` instead of `from`.
fn rebase_timestamps(section: &[u8], from: i64, to: i64) -> Result<Vec<u8>, RecordError> {
    let mut out = Vec::with_capacity(section.len() + section.len() / 8);
    let mut rest = section;
    let mut index = 0;
    while !rest.is_empty() {
        let fault = |fault| RecordError { index, fault };
        let (length, after) = take_i32(rest).ok_or(fault(RecordFault::Varint))?;
        let length = usize::try_from(length).map_err(|_negative| fault(RecordFault::Length))?;
        let (body, after) = after.split_at_checked(length).ok_or(fault(RecordFault::Truncated))?;
        let (attributes, body) = body.split_first().ok_or(fault(RecordFault::Length))?;
        let (delta, body) = take_i64(body).ok_or(fault(RecordFault::Varint))?;
        let delta = from.wrapping_add(delta).wrapping_sub(to);
        let length = i32::try_from(1 + len_i64(delta) + body.len())
            .map_err(|_too_large| fault(RecordFault::Length))?;
        put_i32(length, &mut out);
        out.push(*attributes);
        put_i64(delta, &mut out);
        out.extend_from_slice(body);
        rest = after;
        index += 1;
    }
    Ok(out)
}

#[cfg(test)]
mod tests;
