//! Validation and offset assignment for record batches (magic 2). A batch is copied at most once
//! between the socket and the segment.
//!
//! ```text
//! RawBatch ── check ──▶ CheckedBatch ── copy_assigned ──▶ bytes in the log
//! untrusted bytes       header is validated               offset and epoch are assigned
//! ```
//!
//! `check` validates the invariants of any stored batch, including a compacted one.
//! `check_produced` adds the rules for batches from clients. Neither inspects the records:
//! [`CheckedBatch::walk`] validates those in place for uncompressed batches.

use bytes::Bytes;
use zerocopy::FromBytes;

use crate::crc::crc32c;
use crate::epoch::{LeaderEpoch, ProducerEpoch};
use crate::ids::ProducerId;
use crate::offset::Offset;

pub mod builder;
pub mod compress;
mod error;
pub mod filter;
mod header;
pub mod legacy;
pub mod records;
mod walk;

pub use compress::Compression;
pub use error::{BatchError, RecordError, RecordFault};
pub use header::{
    Attributes, BASE_OFFSET_AT, BatchHeader, CRC_AT, CRC_COVERS_FROM, HEADER_BYTES,
    LEADER_EPOCH_AT, LENGTH_AT, LENGTH_COVERS_FROM, MAGIC, MAGIC_AT, NO_PRODUCER, NO_TIMESTAMP,
};
pub use walk::RecordStats;

use records::Records;

/// The unvalidated bytes of one record batch.
#[derive(Debug, Clone, Copy)]
pub struct RawBatch<'a>(pub &'a [u8]);

/// A batch with a validated header: length, checksum and counts are consistent, and all attribute
/// bits are known.
#[derive(Debug, Clone, Copy)]
pub struct CheckedBatch<'a> {
    bytes: &'a [u8],
    header: &'a BatchHeader,
    compression: Compression,
}

/// A [`CheckedBatch`] that owns its bytes, so that it can be checked on one thread and appended on
/// another.
#[derive(Debug, Clone)]
pub struct OwnedBatch {
    bytes: Bytes,
    compression: Compression,
}

impl OwnedBatch {
    /// Takes a reference to the bytes of `batch` in `buffer`, without copying them.
    ///
    /// # Panics
    /// If `buffer` does not contain `batch`.
    pub fn new(batch: &CheckedBatch<'_>, buffer: &Bytes) -> Self {
        Self { bytes: buffer.slice_ref(batch.bytes), compression: batch.compression }
    }

    /// Returns the batch, without checking it again.
    pub fn get(&self) -> CheckedBatch<'_> {
        let header = BatchHeader::peek(&self.bytes).expect("a checked batch has a header");
        CheckedBatch { bytes: &self.bytes, header, compression: self.compression }
    }
}

/// The producer id, epoch and sequence range of a batch (KIP-98).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerStamp {
    /// The producer id.
    pub id: ProducerId,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
    /// The sequence number of the first record; `None` in batches that a broker writes on the
    /// producer's behalf.
    pub base_sequence: Option<i32>,
    /// The sequence number of the last record. The producer's next batch must start right after it.
    pub last_sequence: Option<i32>,
}

/// A timestamp correction that the log applies to a batch on append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restamp {
    /// The topic uses `LogAppendTime`: all records get this timestamp, in milliseconds since the
    /// Unix epoch.
    LogAppendTime(i64),
    /// The topic uses `CreateTime` and the header's max timestamp was wrong. Holds the correct
    /// value, in milliseconds since the Unix epoch.
    MaxTimestamp(i64),
}

impl<'a> RawBatch<'a> {
    /// Splits the first batch off `bytes` using only its length field, and returns it with the
    /// remaining bytes.
    ///
    /// # Errors
    /// [`BatchError::OldMagic`] or [`BatchError::UnknownMagic`] if the magic is not 2; `Short` or
    /// `Length` if `bytes` does not hold a complete batch.
    pub fn split_first(bytes: &'a [u8]) -> Result<(Self, &'a [u8]), BatchError> {
        let Some(magic) = bytes.get(MAGIC_AT) else {
            return Err(BatchError::Short { actual_bytes: bytes.len() });
        };
        check_magic(i8::from_be_bytes([*magic]))?;
        let Some(header) = BatchHeader::peek(bytes) else {
            return Err(BatchError::Short { actual_bytes: bytes.len() });
        };
        let length =
            BatchError::Length { declared_bytes: header.length(), actual_bytes: bytes.len() };
        let size =
            usize::try_from(header.length()).ok().and_then(|it| it.checked_add(LENGTH_COVERS_FROM));
        match size {
            Some(size) if size >= HEADER_BYTES => match bytes.split_at_checked(size) {
                Some((batch, rest)) => Ok((Self(batch), rest)),
                None => Err(length),
            },
            _ => Err(length),
        }
    }

    /// Validates the invariants that hold for any batch in a log.
    ///
    /// A batch may contain fewer records than offsets, even none, because compaction removes
    /// records but preserves offsets. Control batches and `LogAppendTime` are accepted.
    ///
    /// # Errors
    /// Returns the first violation, checking in this order: magic, length, checksum, counts,
    /// attributes, producer fields.
    pub fn check(self) -> Result<CheckedBatch<'a>, BatchError> {
        let (_, rest) = Self::split_first(self.0)?;
        if !rest.is_empty() {
            return Err(BatchError::Trailing { trailing_bytes: rest.len() });
        }
        let (header, _) = BatchHeader::ref_from_prefix(self.0)
            .map_err(|_short| BatchError::Short { actual_bytes: self.0.len() })?;
        let computed = crc32c(&self.0[CRC_COVERS_FROM..]);
        if header.crc() != computed {
            return Err(BatchError::Checksum { declared: header.crc(), computed });
        }
        let (delta, count) = (header.last_offset_delta(), header.record_count());
        // All operands are `i32`, so the sums cannot overflow an `i64`.
        if delta < 0 || count < 0 || i64::from(count) > i64::from(delta) + 1 {
            return Err(BatchError::Count { last_offset_delta: delta, record_count: count });
        }
        if header.base_offset() < 0
            || header.base_offset().checked_add(i64::from(delta) + 1).is_none()
        {
            return Err(BatchError::BaseOffset { base_offset: header.base_offset() });
        }
        let attributes = header.attributes();
        if attributes.0 & !Attributes::KNOWN != 0 {
            return Err(BatchError::Attributes { attributes: attributes.0 });
        }
        let codec = attributes.0 & Attributes::COMPRESSION;
        let Some(compression) = Compression::from_id(codec) else {
            return Err(BatchError::Codec { codec });
        };
        let checked = CheckedBatch { bytes: self.0, header, compression };
        checked.check_producer()?;
        Ok(checked)
    }

    /// Validates a batch from a producer: runs [`Self::check`], then the rules below.
    ///
    /// # Errors
    /// Fails if `check` fails, the base offset is not 0, the batch is empty, the record count
    /// differs from the offset count, or the control, `LogAppendTime` or delete horizon flag is
    /// set.
    pub fn check_produced(self) -> Result<CheckedBatch<'a>, BatchError> {
        let batch = self.check()?;
        let (header, attributes) = (batch.header, batch.header.attributes());
        if header.base_offset() != 0 {
            return Err(BatchError::BaseOffset { base_offset: header.base_offset() });
        }
        let (delta, count) = (header.last_offset_delta(), header.record_count());
        // `check` has already rejected a negative delta.
        if count < 1 || delta != count - 1 {
            return Err(BatchError::Count { last_offset_delta: delta, record_count: count });
        }
        if attributes.has(Attributes::CONTROL) {
            return Err(BatchError::ControlFromClient);
        }
        if attributes.has(Attributes::LOG_APPEND_TIME) {
            return Err(BatchError::AppendTimeFromClient);
        }
        if attributes.has(Attributes::DELETE_HORIZON) {
            return Err(BatchError::Attributes { attributes: attributes.0 });
        }
        Ok(batch)
    }
}

impl<'a> CheckedBatch<'a> {
    /// Returns the bytes of the whole batch, including the header.
    pub const fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the batch header.
    pub const fn header(&self) -> &'a BatchHeader {
        self.header
    }

    /// Returns the record section after the header, compressed with [`Self::compression`].
    pub fn record_bytes(&self) -> &'a [u8] {
        &self.bytes[HEADER_BYTES..]
    }

    /// Returns the number of records. After compaction this may be less than
    /// [`Self::offset_count`], or zero.
    pub fn record_count(&self) -> u32 {
        u32::try_from(self.header.record_count()).expect("check rejects a negative count")
    }

    /// Returns the number of offsets the batch spans. The next batch starts at the base offset plus
    /// this count.
    pub fn offset_count(&self) -> u32 {
        u32::try_from(self.header.last_offset_delta()).expect("check rejects a negative delta") + 1
    }

    /// Returns the base offset from the header.
    pub fn base_offset(&self) -> Offset {
        Offset::new(self.header.base_offset()).expect("check rejects a negative base offset")
    }

    /// Returns the header's max timestamp in milliseconds since the Unix epoch, or -1 if there is
    /// none.
    ///
    /// The client sets this field; [`Self::walk`] computes the actual value.
    pub const fn max_timestamp(&self) -> i64 {
        self.header.max_timestamp()
    }

    /// Returns the producer id, epoch and sequences, or `None` if the producer is not idempotent.
    pub fn producer(&self) -> Option<ProducerStamp> {
        let header = self.header;
        if header.producer_id() == NO_PRODUCER {
            return None;
        }
        let base_sequence = Some(header.base_sequence()).filter(|sequence| *sequence >= 0);
        Some(ProducerStamp {
            id: ProducerId::new(header.producer_id()).expect("check rejects other negative ids"),
            epoch: ProducerEpoch::new(header.producer_epoch())
                .expect("check rejects a producer id with a negative epoch"),
            base_sequence,
            last_sequence: base_sequence
                .map(|base| sequence_plus(base, header.last_offset_delta())),
        })
    }

    /// Returns the compression codec of the records.
    pub const fn compression(&self) -> Compression {
        self.compression
    }

    /// Whether the batch belongs to a transaction.
    pub const fn is_transactional(&self) -> bool {
        self.header.attributes().has(Attributes::TRANSACTIONAL)
    }

    /// Whether the batch holds a transaction marker instead of records.
    pub const fn is_control(&self) -> bool {
        self.header.attributes().has(Attributes::CONTROL)
    }

    /// Whether the timestamp type is `LogAppendTime`.
    pub const fn is_log_append_time(&self) -> bool {
        self.header.attributes().has(Attributes::LOG_APPEND_TIME)
    }

    /// Validates every record of an uncompressed batch in place, without allocating: lengths,
    /// varints, header counts, offset deltas, and that no bytes trail the last record.
    ///
    /// # Errors
    /// Fails at the first malformed record, or with [`RecordFault::Compressed`] if the batch is
    /// compressed.
    pub fn walk(&self) -> Result<RecordStats, RecordError> {
        if self.compression != Compression::None {
            return Err(RecordError { index: 0, fault: RecordFault::Compressed });
        }
        walk::walk(self.header, self.record_bytes())
    }

    /// Like [`Self::walk`] for a compressed batch, given its decompressed record section.
    ///
    /// # Errors
    /// Fails at the first malformed record.
    pub fn walk_decompressed(&self, record_bytes: &[u8]) -> Result<RecordStats, RecordError> {
        walk::walk(self.header, record_bytes)
    }

    /// Iterates over the records of an uncompressed batch. For a compressed batch the first item is
    /// [`RecordFault::Compressed`].
    pub fn records(&self) -> Records<'a> {
        match self.compression {
            Compression::None => Records::new(self.header, self.record_bytes()),
            Compression::Gzip | Compression::Snappy | Compression::Lz4 | Compression::Zstd => {
                Records::compressed(self.header)
            }
        }
    }

    /// Copies the batch to `out` and sets its base offset and leader epoch. The checksum covers
    /// neither field.
    ///
    /// # Panics
    /// If the length of `out` differs from that of the batch.
    pub fn copy_assigned(&self, base: Offset, epoch: LeaderEpoch, out: &mut [u8]) {
        out.copy_from_slice(self.bytes);
        stamp(base, epoch, out);
    }

    /// Like [`Self::copy_assigned`], but also applies `restamp` and recomputes the checksum, which
    /// covers the timestamps.
    ///
    /// # Panics
    /// If the length of `out` differs from that of the batch.
    pub fn copy_restamped(
        &self,
        base: Offset,
        epoch: LeaderEpoch,
        restamp: Restamp,
        out: &mut [u8],
    ) {
        self.copy_assigned(base, epoch, out);
        let (header, _) =
            BatchHeader::mut_from_prefix(out).expect("a checked batch is longer than a header");
        let max_timestamp = match restamp {
            Restamp::LogAppendTime(at) => {
                header.attributes.set(header.attributes.get() | Attributes::LOG_APPEND_TIME);
                at
            }
            Restamp::MaxTimestamp(at) => at,
        };
        header.max_timestamp.set(max_timestamp);
        let crc = crc32c(&out[CRC_COVERS_FROM..]);
        out[CRC_AT..CRC_COVERS_FROM].copy_from_slice(&crc.to_be_bytes());
    }

    fn check_producer(&self) -> Result<(), BatchError> {
        let header = self.header;
        let (id, sequence) = (header.producer_id(), header.base_sequence());
        if id < NO_PRODUCER {
            return Err(BatchError::ProducerId { producer_id: id });
        }
        if id == NO_PRODUCER {
            // Without a producer id, epoch and sequence are meaningless; clients send 0 or -1.
            if self.is_transactional() {
                return Err(BatchError::TransactionWithoutProducer);
            }
            return Ok(());
        }
        if header.producer_epoch() < 0 {
            return Err(BatchError::ProducerEpoch { epoch: header.producer_epoch() });
        }
        // Only transaction markers and transactional offset commits may lack a sequence number.
        let sequence_optional = self.is_control() || self.is_transactional();
        if sequence < 0 && !(sequence_optional && sequence == -1) {
            return Err(BatchError::Sequence { producer_id: id, base_sequence: sequence });
        }
        Ok(())
    }
}

/// Overwrites the base offset and leader epoch of the batch at the start of `out`.
///
/// # Panics
/// If `out` is shorter than a header.
pub fn stamp(base: Offset, epoch: LeaderEpoch, out: &mut [u8]) {
    out[BASE_OFFSET_AT..LENGTH_AT].copy_from_slice(&base.get().to_be_bytes());
    out[LEADER_EPOCH_AT..MAGIC_AT].copy_from_slice(&epoch.get().to_be_bytes());
}

/// Adds `count` to a sequence number, wrapping from `i32::MAX` to 0.
pub const fn sequence_plus(sequence: i32, count: i32) -> i32 {
    // In two's complement, clearing the sign after a wrapping sum is the sum modulo 2^31.
    sequence.wrapping_add(count) & i32::MAX
}

fn check_magic(magic: i8) -> Result<(), BatchError> {
    match magic {
        MAGIC => Ok(()),
        0 | 1 => Err(BatchError::OldMagic { magic }),
        _ => Err(BatchError::UnknownMagic { magic }),
    }
}

#[cfg(test)]
mod tests;
