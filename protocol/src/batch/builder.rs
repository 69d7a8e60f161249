//! Builds record batches for clients, for tests, and for the control records that brokers write.

use thiserror::Error;

use super::compress::{CompressError, Compression, compress};
use super::header::{
    Attributes, BatchHeader, CRC_COVERS_FROM, HEADER_BYTES, LENGTH_COVERS_FROM, MAGIC, NO_PRODUCER,
    NO_TIMESTAMP,
};
use super::records::{Header, Record, Records};
use crate::crc::crc32c;
use crate::epoch::{LeaderEpoch, ProducerEpoch};
use crate::ids::ProducerId;
use crate::offset::Offset;
use crate::varint::{len_i32, len_i64, put_i32, put_i64};
use zerocopy::IntoBytes;

/// Accumulates records and encodes them as one batch.
///
/// ```text
/// let mut batch = BatchBuilder::new(Compression::Lz4);
/// batch.append(Some(b"key"), Some(b"value"), &[], 1_700_000_000_000)?;
/// batch.build(&mut bytes)?;
/// ```
#[derive(Debug, Clone)]
pub struct BatchBuilder {
    compression: Compression,
    level: Option<i32>,
    /// Space for the header, followed by the uncompressed records. Empty without records.
    buffer: Vec<u8>,
    record_count: i32,
    /// The offsets without a record before the next one.
    skipped: i32,
    base_offset: i64,
    leader_epoch: i32,
    base_timestamp: i64,
    max_timestamp: i64,
    producer_id: i64,
    producer_epoch: i16,
    base_sequence: i32,
    flags: i16,
}

/// The transaction result stored in a control record (KIP-98).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ControlMarker {
    /// The transaction was aborted.
    Abort,
    /// The transaction was committed.
    Commit,
}

/// Why a batch could not be built.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BuildError {
    /// The length of a field or of the batch does not fit in an `i32`.
    #[error("the batch would be larger than its format can express")]
    TooLarge,
    /// The builder has no records.
    #[error("a batch needs at least one record")]
    Empty,
    /// Compression failed.
    #[error(transparent)]
    Compress(#[from] CompressError),
}

impl BatchBuilder {
    /// Gives the next record this offset delta, as in a compacted log. Returns false unless it is
    /// above the previous record's.
    pub(super) fn skip_to(&mut self, delta: i32) -> bool {
        let is_valid = (self.record_count + self.skipped..i32::MAX).contains(&delta);
        if is_valid {
            self.skipped = delta - self.record_count;
        }
        is_valid
    }

    pub(super) const fn set_log_append_time(&mut self) {
        self.flags |= Attributes::LOG_APPEND_TIME;
    }

    /// Starts an empty batch: base offset 0, no producer, no leader epoch.
    pub const fn new(compression: Compression) -> Self {
        Self {
            compression,
            level: None,
            buffer: Vec::new(),
            record_count: 0,
            skipped: 0,
            base_offset: 0,
            leader_epoch: LeaderEpoch::NONE,
            base_timestamp: NO_TIMESTAMP,
            max_timestamp: NO_TIMESTAMP,
            producer_id: NO_PRODUCER,
            producer_epoch: ProducerEpoch::NONE,
            base_sequence: -1,
            flags: 0,
        }
    }

    /// Creates a control batch that ends a producer's transaction. Only brokers append these.
    pub fn marker(
        marker: ControlMarker,
        producer: (ProducerId, ProducerEpoch),
        coordinator_epoch: i32,
        timestamp: i64,
    ) -> Self {
        let mut batch = Self::new(Compression::None);
        batch.producer_id = producer.0.get();
        batch.producer_epoch = producer.1.get();
        batch.flags = Attributes::TRANSACTIONAL | Attributes::CONTROL;
        let value = marker_value(coordinator_epoch);
        batch
            .append(Some(&marker.key()), Some(&value), &[], timestamp)
            .expect("a marker is a few bytes");
        batch
    }

    /// Changes the codec that [`Self::build`] uses.
    pub const fn set_compression(&mut self, compression: Compression) -> &mut Self {
        self.compression = compression;
        self
    }

    /// Compresses at `level` instead of the codec's default.
    pub const fn set_level(&mut self, level: i32) -> &mut Self {
        self.level = Some(level);
        self
    }

    /// Sets the fields of an idempotent producer. `base_sequence` is the sequence number of the
    /// first record.
    pub const fn set_producer(
        &mut self,
        id: ProducerId,
        epoch: ProducerEpoch,
        base_sequence: i32,
    ) -> &mut Self {
        self.producer_id = id.get();
        self.producer_epoch = epoch.get();
        self.base_sequence = base_sequence;
        self
    }

    /// Makes the batch part of its producer's transaction.
    pub const fn set_transactional(&mut self) -> &mut Self {
        self.flags |= Attributes::TRANSACTIONAL;
        self
    }

    /// Sets the base offset and leader epoch, as a log does on append.
    pub const fn set_offset_and_epoch(&mut self, base: Offset, epoch: LeaderEpoch) -> &mut Self {
        self.base_offset = base.get();
        self.leader_epoch = epoch.get();
        self
    }

    /// Adds a record and returns its zero-based index in the batch. `timestamp` is in milliseconds
    /// since the Unix epoch, or -1 for none.
    ///
    /// # Errors
    /// [`BuildError::TooLarge`] if a length or the record count exceeds `i32::MAX`.
    pub fn append(
        &mut self,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[Header<'_>],
        timestamp: i64,
    ) -> Result<u32, BuildError> {
        let index = self.record_count;
        let base_timestamp = if index == 0 { timestamp } else { self.base_timestamp };
        let timestamp_delta = timestamp.wrapping_sub(base_timestamp);
        let body = body_bytes(index + self.skipped, timestamp_delta, key, value, headers)?;
        let total = self.uncompressed_bytes().saturating_add(body).saturating_add(5);
        if i32::try_from(total).is_err() || index == i32::MAX {
            return Err(BuildError::TooLarge);
        }
        let out = &mut self.buffer;
        out.reserve(total - out.len());
        if index == 0 {
            out.extend_from_slice(&[0; HEADER_BYTES]);
        }
        put_i32(length_of(body)?, out);
        let body_at = out.len();
        out.push(0);
        put_i64(timestamp_delta, out);
        put_i32(index + self.skipped, out);
        put_field(key, out)?;
        put_field(value, out)?;
        put_i32(length_of(headers.len())?, out);
        for header in headers {
            put_field(Some(header.key), out)?;
            put_field(header.value, out)?;
        }
        debug_assert_eq!(
            out.len() - body_at,
            body,
            "the precomputed record length must match the encoded bytes"
        );
        self.base_timestamp = base_timestamp;
        self.max_timestamp = if index == 0 { timestamp } else { self.max_timestamp.max(timestamp) };
        self.record_count = index + 1;
        Ok(index.cast_unsigned())
    }

    /// Allocates space for `bytes` more bytes of uncompressed records.
    pub fn reserve(&mut self, bytes: usize) {
        self.buffer.reserve(self.uncompressed_bytes() - self.buffer.len() + bytes);
    }

    /// Returns the number of records appended so far.
    pub const fn record_count(&self) -> u32 {
        self.record_count.cast_unsigned()
    }

    /// Whether no record has been appended.
    pub const fn is_empty(&self) -> bool {
        self.record_count == 0
    }

    /// Returns the uncompressed size of the batch in bytes, including the header.
    pub const fn uncompressed_bytes(&self) -> usize {
        if self.is_empty() { HEADER_BYTES } else { self.buffer.len() }
    }

    /// Returns an upper bound on the uncompressed size of a record, in bytes.
    pub fn record_bytes_max(
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[Header<'_>],
    ) -> usize {
        let field = |field: Option<&[u8]>| 5 + field.map_or(0, <[u8]>::len);
        let headers: usize = headers.iter().map(|it| field(Some(it.key)) + field(it.value)).sum();
        // Length, attributes, timestamp delta, offset delta, header count.
        5 + 1 + 10 + 5 + 5 + field(key) + field(value) + headers
    }

    /// Appends the encoded batch to `out` and returns its size in bytes. The builder keeps its
    /// records.
    ///
    /// # Errors
    /// Fails if there are no records ([`BuildError::Empty`]), the codec rejects the compression
    /// level, or the batch exceeds 2 GiB.
    pub fn build(&self, out: &mut Vec<u8>) -> Result<usize, BuildError> {
        if self.record_count == 0 {
            return Err(BuildError::Empty);
        }
        let at = out.len();
        out.resize(at + HEADER_BYTES, 0);
        let built = compress(self.compression, &self.buffer[HEADER_BYTES..], self.level, out)
            .map_err(BuildError::from)
            .and_then(|()| self.write_header(&mut out[at..]));
        if built.is_err() {
            out.truncate(at);
        }
        built.map(|()| out.len() - at)
    }

    /// Returns the encoded batch and removes its records from the builder. Unlike [`Self::build`],
    /// it does not copy uncompressed records. The allocation of `spare` is reused, for this batch
    /// or the next one, and its contents are discarded.
    ///
    /// # Errors
    /// Fails if there are no records, the codec rejects the compression level, or the batch exceeds
    /// 2 GiB. After a failure, the builder still has its records.
    pub fn take(&mut self, mut spare: Vec<u8>) -> Result<Vec<u8>, BuildError> {
        spare.clear();
        if self.compression == Compression::None && self.level.is_none() && !self.is_empty() {
            std::mem::swap(&mut self.buffer, &mut spare);
            self.write_header(&mut spare).expect("`append` has checked the size");
        } else {
            self.build(&mut spare)?;
        }
        self.clear();
        Ok(spare)
    }

    /// Fills in the header at the start of `batch`, which the encoded records follow.
    fn write_header(&self, batch: &mut [u8]) -> Result<(), BuildError> {
        let length = length_of(batch.len() - LENGTH_COVERS_FROM)?;
        let mut header = BatchHeader {
            base_offset: self.base_offset.into(),
            length: length.into(),
            leader_epoch: self.leader_epoch.into(),
            magic: MAGIC,
            crc: 0.into(),
            attributes: (self.flags | self.compression.id()).into(),
            last_offset_delta: (self.record_count - 1 + self.skipped).into(),
            base_timestamp: self.base_timestamp.into(),
            max_timestamp: self.max_timestamp.into(),
            producer_id: self.producer_id.into(),
            producer_epoch: self.producer_epoch.into(),
            base_sequence: self.base_sequence.into(),
            record_count: self.record_count.into(),
        };
        batch[..HEADER_BYTES].copy_from_slice(header.as_bytes());
        header.crc = crc32c(&batch[CRC_COVERS_FROM..]).into();
        batch[..HEADER_BYTES].copy_from_slice(header.as_bytes());
        Ok(())
    }

    /// Removes all records, keeping the other settings and the allocated buffer.
    pub fn clear(&mut self) {
        self.buffer.clear();
        self.record_count = 0;
        self.skipped = 0;
        self.base_timestamp = NO_TIMESTAMP;
        self.max_timestamp = NO_TIMESTAMP;
    }
}

impl ControlMarker {
    /// Parses a control record's key. Returns `None` for types other than abort and commit.
    pub fn of(record: &Record<'_>) -> Option<Self> {
        // Later versions may append fields but never change these (KIP-98).
        match record.key? {
            [version_high, _, kind @ ..] if *version_high < 0x80 => match kind.first_chunk()? {
                [0, 0] => Some(Self::Abort),
                [0, 1] => Some(Self::Commit),
                _ => None,
            },
            _ => None,
        }
    }

    /// Parses a control batch from its header and record section. Returns the marker and the
    /// transaction coordinator's epoch, or `None` for other control record types.
    pub fn read(header: &BatchHeader, record_bytes: &[u8]) -> Option<(Self, i32)> {
        let record = Records::new(header, record_bytes).next()?.ok()?;
        let epoch = record.value?.get(2..)?.first_chunk()?;
        Some((Self::of(&record)?, i32::from_be_bytes(*epoch)))
    }

    /// Encodes the control record key: version 0 and the type, 16 bits each.
    const fn key(self) -> [u8; 4] {
        match self {
            Self::Abort => [0, 0, 0, 0],
            Self::Commit => [0, 0, 0, 1],
        }
    }
}

/// Encodes the control record value: version 0 (16 bits) and the coordinator epoch (32 bits).
fn marker_value(coordinator_epoch: i32) -> [u8; 6] {
    let mut value = [0; 6];
    value[2..].copy_from_slice(&coordinator_epoch.to_be_bytes());
    value
}

fn length_of(bytes: usize) -> Result<i32, BuildError> {
    i32::try_from(bytes).map_err(|_too_large| BuildError::TooLarge)
}

#[inline(always)]
fn body_bytes(
    index: i32,
    timestamp_delta: i64,
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    headers: &[Header<'_>],
) -> Result<usize, BuildError> {
    let field = |field: Option<&[u8]>| -> Result<usize, BuildError> {
        let length = field.map_or(Ok(-1), |bytes| length_of(bytes.len()))?;
        Ok(len_i32(length).saturating_add(field.map_or(0, <[u8]>::len)))
    };
    let mut bytes = 1 + len_i64(timestamp_delta) + len_i32(index);
    bytes = bytes.saturating_add(field(key)?).saturating_add(field(value)?);
    bytes = bytes.saturating_add(len_i32(length_of(headers.len())?));
    for header in headers {
        bytes = bytes.saturating_add(field(Some(header.key))?).saturating_add(field(header.value)?);
    }
    Ok(bytes)
}

#[inline(always)]
fn put_field(field: Option<&[u8]>, out: &mut Vec<u8>) -> Result<(), BuildError> {
    match field {
        None => put_i32(-1, out),
        Some(bytes) => {
            put_i32(length_of(bytes.len())?, out);
            out.extend_from_slice(bytes);
        }
    }
    Ok(())
}
