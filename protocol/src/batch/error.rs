//! Validation errors for batches and records, and their Kafka error codes.

use thiserror::Error;

use super::header::{HEADER_BYTES, LENGTH_COVERS_FROM};
use crate::error_code::ErrorCode;

/// The value of the length field in a batch without records.
const LENGTH_MIN: i32 = (HEADER_BYTES - LENGTH_COVERS_FROM) as i32;

/// Why a batch failed validation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum BatchError {
    /// The input is shorter than a batch header.
    #[error("the batch has {actual_bytes} bytes, which is shorter than a batch header")]
    Short { actual_bytes: usize },
    /// The length field is too small for a header, or exceeds the available bytes.
    #[error(
        "the batch declares {declared_bytes} bytes after its length field, but its total size is {actual_bytes} bytes"
    )]
    Length { declared_bytes: i32, actual_bytes: usize },
    /// Extra bytes follow the batch.
    #[error("{trailing_bytes} bytes follow the batch")]
    Trailing { trailing_bytes: usize },
    /// A message format that Kafka 4.0 removed (KIP-724).
    #[error("message format {magic} is no longer supported")]
    OldMagic { magic: i8 },
    /// The magic byte is not a known message format.
    #[error("message format {magic} is unknown")]
    UnknownMagic { magic: i8 },
    /// The CRC-32C does not match the batch's contents.
    #[error("the batch's CRC-32C is {computed:#010x}, but its header declares {declared:#010x}")]
    Checksum { declared: u32, computed: u32 },
    /// The record count is inconsistent with the last offset delta.
    #[error("{record_count} records do not fit a last offset delta of {last_offset_delta}")]
    Count { last_offset_delta: i32, record_count: i32 },
    /// The base offset is out of range, or is not 0 in a batch from a client.
    #[error("base offset {base_offset} is invalid")]
    BaseOffset { base_offset: i64 },
    /// An unknown attribute bit is set, or a bit that only brokers may set.
    #[error("attributes {attributes:#06x} are invalid")]
    Attributes { attributes: i16 },
    /// The compression codec id is unknown.
    #[error("compression codec {codec} is unknown")]
    Codec { codec: i16 },
    /// The producer id is below -1.
    #[error("producer id {producer_id} is invalid")]
    ProducerId { producer_id: i64 },
    /// The batch has a producer id but a negative epoch.
    #[error("producer epoch {epoch} is invalid")]
    ProducerEpoch { epoch: i16 },
    /// The batch has a producer id but no valid sequence number.
    #[error("sequence {base_sequence} of producer {producer_id} is invalid")]
    Sequence { producer_id: i64, base_sequence: i32 },
    /// The batch is transactional but has no producer id.
    #[error("a transactional batch has no producer id")]
    TransactionWithoutProducer,
    /// A client sent a control batch; only brokers write these.
    #[error("clients may not write control records")]
    ControlFromClient,
    /// A client set the `LogAppendTime` flag; only brokers may set it.
    #[error("clients may not set the timestamp type to append time")]
    AppendTimeFromClient,
}

impl BatchError {
    /// Returns the error code for the Produce response, matching Kafka 4.
    ///
    /// There are two differences. For an unknown codec Kafka leaks an internal exception
    /// (`UNKNOWN_SERVER_ERROR`), which clients retry forever. For malformed batches that Kafka does
    /// not detect, Corelog returns `INVALID_RECORD`.
    pub const fn code(self) -> ErrorCode {
        match self {
            // Kafka's request validation fails this way if it finds no batch, several batches, or a
            // removed format (Produce v3+ requires exactly one batch of magic 2).
            Self::Short { .. }
            | Self::Trailing { .. }
            | Self::OldMagic { .. }
            | Self::Count { .. }
            | Self::BaseOffset { .. }
            | Self::Attributes { .. }
            | Self::ProducerId { .. }
            | Self::Sequence { .. }
            | Self::TransactionWithoutProducer
            | Self::ControlFromClient => ErrorCode::InvalidRecord,
            // Kafka treats a length past the end of the input as a missing batch, and a length
            // smaller than a header as corruption.
            Self::Length { declared_bytes, .. } if declared_bytes >= LENGTH_MIN => {
                ErrorCode::InvalidRecord
            }
            Self::Length { .. } | Self::UnknownMagic { .. } | Self::Checksum { .. } => {
                ErrorCode::CorruptMessage
            }
            Self::Codec { .. } => ErrorCode::UnsupportedCompressionType,
            Self::ProducerEpoch { .. } => ErrorCode::InvalidProducerEpoch,
            Self::AppendTimeFromClient => ErrorCode::InvalidTimestamp,
        }
    }
}

/// Identifies an invalid record in a batch and the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("record {index} of the batch: {fault}")]
pub struct RecordError {
    /// The zero-based index of the record in its batch, reported by Produce v8+ (KIP-467).
    pub index: u32,
    /// Why the record is invalid.
    pub fault: RecordFault,
}

/// Why a record is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum RecordFault {
    /// The batch ends before the record is complete.
    #[error("the batch ends before the record is complete")]
    Truncated,
    /// A varint overflows its type or extends past the record.
    #[error("a varint is malformed")]
    Varint,
    /// The record length is negative or below the minimum record size.
    #[error("the record length is invalid")]
    Length,
    /// The offset delta does not equal the record's index in the batch.
    #[error("the record's offset delta is out of order")]
    OffsetDelta,
    /// The key extends past the end of the record.
    #[error("the key is longer than the record")]
    Key,
    /// The value extends past the end of the record.
    #[error("the value is longer than the record")]
    Value,
    /// The header count is negative or too large for the record.
    #[error("the record's header count is invalid")]
    HeaderCount,
    /// A header has a null key or extends past the end of the record.
    #[error("a record header is invalid")]
    Header,
    /// The record has unused bytes after its last field.
    #[error("the record is longer than its fields")]
    Leftover,
    /// Extra bytes follow the declared number of records.
    #[error("bytes follow the last record")]
    Trailing,
    /// The record has no key, but the topic is compacted. The message is Kafka's.
    #[error("Compacted topic cannot accept message without key.")]
    NoKey,
    /// The record section is compressed.
    #[error("the records are compressed and must be decompressed first")]
    Compressed,
}

impl RecordError {
    /// Returns the error code that Kafka sends in the Produce response for an invalid record.
    pub const fn code(self) -> ErrorCode {
        ErrorCode::InvalidRecord
    }
}
