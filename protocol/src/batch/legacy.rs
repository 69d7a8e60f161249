//! Converts a message set (message formats 0 and 1, before KIP-98) into one record batch.
//!
//! ```text
//! message set   { offset i64 | size i32 | message }
//! message       CRC-32 u32 | magic i8 | attributes i8 | timestamp i64 (magic 1) | key | value
//! key, value    length i32, -1 for null | bytes
//! ```
//! The value of a compressed message is a message set of uncompressed messages. Offsets are
//! ignored, because the log assigns them.

use thiserror::Error;

use super::builder::{BatchBuilder, BuildError};
use super::compress::{Compression, DecompressError, decompress_into, lz4};
use super::header::{Attributes, MAGIC_AT, NO_TIMESTAMP};
use crate::error_code::ErrorCode;
use crate::reader::{DecodeError, Reader};

/// Why a message set cannot be converted.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MessageSetError {
    /// A length is negative or does not match the bytes that follow it.
    #[error("a length in the message set does not match its content")]
    Length,
    /// The CRC-32 of a message does not match its content.
    #[error("a message's CRC-32 is {computed:#010x}, its header says {declared:#010x}")]
    Checksum { declared: u32, computed: u32 },
    /// A message is not in format 0 or 1, or not in the format of the first message.
    #[error("message format {magic} is not allowed in this message set")]
    Magic { magic: u8 },
    /// The codec is unknown, or is zstd, which requires format 2 (KIP-110).
    #[error("compression codec {codec} is not supported in message formats 0 and 1")]
    Codec { codec: i16 },
    /// A compressed message contains a compressed message.
    #[error("a compressed message contains another compressed message")]
    NestedCompression,
    /// The message set, or one inside a compressed message, has no messages.
    #[error("the message set is empty")]
    Empty,
    /// Only brokers set the timestamp type to `LogAppendTime`.
    #[error("clients may not set the timestamp type to append time")]
    AppendTimeFromClient,
    /// The offsets of stored messages are negative or not ascending.
    #[error("the offsets of the messages are invalid")]
    Offsets,
    /// A compressed message is corrupt or exceeds the decompression budget.
    #[error(transparent)]
    Decompress(#[from] DecompressError),
    /// A message, or the converted batch, exceeds the caller's limit.
    #[error("the records have {bytes} bytes, but max.message.bytes is {bytes_max}")]
    TooLarge { bytes: usize, bytes_max: usize },
    /// The batch would exceed 2 GiB.
    #[error(transparent)]
    Build(#[from] BuildError),
}

impl MessageSetError {
    /// The error code for the Produce response. Clients of these formats predate `INVALID_RECORD`.
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::Length
            | Self::Checksum { .. }
            | Self::Magic { .. }
            | Self::NestedCompression
            | Self::Offsets
            | Self::Empty => ErrorCode::CorruptMessage,
            Self::Codec { .. } => ErrorCode::UnsupportedCompressionType,
            Self::AppendTimeFromClient => ErrorCode::InvalidTimestamp,
            Self::Decompress(error) => error.code(),
            Self::TooLarge { .. } | Self::Build(_) => ErrorCode::MessageTooLarge,
        }
    }
}

impl From<DecodeError> for MessageSetError {
    fn from(_truncated: DecodeError) -> Self {
        Self::Length
    }
}

/// Whether the records of a Produce request begin with a message of format 0 or 1.
pub fn is_message_set(records: &[u8]) -> bool {
    matches!(records.get(MAGIC_AT), Some(0 | 1))
}

/// Whether [`convert`] would decompress any message of `message_set`.
pub fn is_compressed(message_set: &[u8]) -> bool {
    const ATTRIBUTES_AT: usize = 5;
    let mut attributes = unparsed_messages(message_set).filter_map(|it| it.get(ATTRIBUTES_AT));
    attributes.any(|it| i16::from(*it) & Attributes::COMPRESSION != 0)
}

/// Like [`convert`], with a limit of `bytes_max` on each message as it was sent and on the batch.
///
/// # Errors
/// As [`convert`], or the limit is exceeded. Nothing is decompressed if a message exceeds it.
pub fn convert_within(
    message_set: &[u8],
    bytes_max: usize,
    budget_bytes: &mut usize,
) -> Result<Vec<u8>, MessageSetError> {
    let check = |bytes: usize| match bytes > bytes_max {
        true => Err(MessageSetError::TooLarge { bytes, bytes_max }),
        false => Ok(()),
    };
    unparsed_messages(message_set).try_for_each(|it| check(it.len()))?;
    let batch = convert(message_set, budget_bytes)?;
    check(batch.len()).map(|()| batch)
}

/// The messages up to the first one with an invalid length.
fn unparsed_messages(message_set: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut from = Reader::request(message_set);
    std::iter::from_fn(move || {
        let _offset: [u8; 8] = from.array().ok()?;
        nullable_bytes(&mut from).ok()?
    })
}

/// Converts a whole message set into one record batch, compressed with the codec of its last
/// compressed message. Records from format 0 get the timestamp -1.
///
/// `budget_bytes` bounds the output of decompression and is reduced by it, so that one budget can
/// cover all partitions of a request.
///
/// # Errors
/// Any message is malformed or truncated, or the budget is exceeded. No part is converted then.
pub fn convert(message_set: &[u8], budget_bytes: &mut usize) -> Result<Vec<u8>, MessageSetError> {
    let magic = *message_set.get(MAGIC_AT).ok_or(MessageSetError::Length)?;
    let mut batch = BatchBuilder::new(Compression::None);
    for_each_message(message_set, magic, |outer| {
        outer.check_produced()?;
        if outer.codec == Compression::None {
            return outer.append_to(&mut batch);
        }
        batch.set_compression(outer.codec);
        for_each_message(&outer.decompress(magic, budget_bytes)?, magic, |inner| {
            inner.check_produced()?;
            if inner.codec != Compression::None {
                return Err(MessageSetError::NestedCompression);
            }
            inner.append_to(&mut batch)
        })
    })?;
    let mut bytes = Vec::new();
    batch.build(&mut bytes)?;
    Ok(bytes)
}

/// Converts each top-level message of a stored message set to one batch with the same offsets,
/// timestamps and codec, and appends the batches to `out`. Decompressed bytes are subtracted from
/// `budget_bytes`.
///
/// # Errors
/// Fails if a message is malformed, or if the budget does not cover it.
pub fn convert_stored(
    message_set: &[u8],
    epoch: crate::LeaderEpoch,
    budget_bytes: &mut usize,
    out: &mut Vec<u8>,
) -> Result<(), MessageSetError> {
    let magic = *message_set.get(MAGIC_AT).ok_or(MessageSetError::Length)?;
    for_each_message(message_set, magic, |outer| {
        let (mut batch, mut first, mut last_delta) = (BatchBuilder::new(outer.codec), None, 0);
        let mut add = |it: &Message<'_>| {
            if it.codec != Compression::None {
                return Err(MessageSetError::NestedCompression);
            }
            let delta = i32::try_from(it.offset.saturating_sub(*first.get_or_insert(it.offset)));
            last_delta =
                delta.ok().filter(|it| batch.skip_to(*it)).ok_or(MessageSetError::Offsets)?;
            let timestamp = if outer.is_append_time { outer.timestamp } else { it.timestamp };
            Ok(batch.append(it.key, it.value, &[], timestamp).map(drop)?)
        };
        match outer.codec {
            Compression::None => add(&outer)?,
            _ => for_each_message(&outer.decompress(magic, budget_bytes)?, magic, |it| add(&it))?,
        }
        if outer.is_append_time {
            batch.set_log_append_time();
        }
        // A wrapper has the offset of its last message. In format 1 the others are relative
        // (KIP-31).
        let base = crate::Offset::new(outer.offset.saturating_sub(last_delta.into()));
        batch.set_offset_and_epoch(base.ok_or(MessageSetError::Offsets)?, epoch).build(out)?;
        Ok(())
    })
}

fn for_each_message<'a>(
    message_set: &'a [u8],
    magic: u8,
    mut visit: impl FnMut(Message<'a>) -> Result<(), MessageSetError>,
) -> Result<(), MessageSetError> {
    if message_set.is_empty() {
        return Err(MessageSetError::Empty);
    }
    let mut from = Reader::request(message_set);
    while from.left_bytes() > 0 {
        let offset = i64::from_be_bytes(from.array()?);
        let message = nullable_bytes(&mut from)?.ok_or(MessageSetError::Length)?;
        visit(Message::parse(offset, message, magic)?)?;
    }
    Ok(())
}

fn nullable_bytes<'a>(from: &mut Reader<'a>) -> Result<Option<&'a [u8]>, MessageSetError> {
    match i32::from_be_bytes(from.array()?) {
        -1 => Ok(None),
        length @ 0.. => Ok(Some(from.take(length.unsigned_abs() as usize)?)),
        _ => Err(MessageSetError::Length),
    }
}

struct Message<'a> {
    offset: i64,
    is_append_time: bool,
    codec: Compression,
    timestamp: i64,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
}

impl<'a> Message<'a> {
    fn parse(offset: i64, bytes: &'a [u8], expected_magic: u8) -> Result<Self, MessageSetError> {
        let mut from = Reader::request(bytes);
        let declared = u32::from_be_bytes(from.array()?);
        let computed = crc32(from.rest());
        let [magic, attributes] = from.array()?;
        if magic > 1 || magic != expected_magic {
            return Err(MessageSetError::Magic { magic });
        }
        if declared != computed {
            return Err(MessageSetError::Checksum { declared, computed });
        }
        // The codec and the timestamp type have the same bits as in a record batch.
        let attributes = Attributes(attributes.into());

        let id = attributes.0 & Attributes::COMPRESSION;
        let codec = Compression::from_id(id).filter(|codec| *codec != Compression::Zstd);
        let message = Self {
            offset,
            is_append_time: magic == 1 && attributes.has(Attributes::LOG_APPEND_TIME),
            codec: codec.ok_or(MessageSetError::Codec { codec: id })?,
            timestamp: if magic == 1 { i64::from_be_bytes(from.array()?) } else { NO_TIMESTAMP },
            key: nullable_bytes(&mut from)?,
            value: nullable_bytes(&mut from)?,
        };
        from.finish()?;
        Ok(message)
    }

    fn decompress(&self, magic: u8, budget_bytes: &mut usize) -> Result<Vec<u8>, MessageSetError> {
        let mut compressed = self.value.ok_or(MessageSetError::Empty)?;
        let mut repaired;
        if magic == 0 && self.codec == Compression::Lz4 {
            repaired = compressed.to_vec();
            lz4::repair_header_checksum(&mut repaired);
            compressed = &repaired;
        }
        let mut output = Vec::new();
        let result = decompress_into(self.codec, compressed, *budget_bytes, &mut output);
        // A failure has done work too, which must not be repeated for every partition.
        *budget_bytes = budget_bytes.saturating_sub(output.len());
        result?;
        Ok(output)
    }

    fn check_produced(&self) -> Result<(), MessageSetError> {
        if self.is_append_time { Err(MessageSetError::AppendTimeFromClient) } else { Ok(()) }
    }

    fn append_to(&self, batch: &mut BatchBuilder) -> Result<(), MessageSetError> {
        batch.append(self.key, self.value, &[], self.timestamp)?;
        Ok(())
    }
}

/// The IEEE CRC-32. Record batches use CRC-32C instead.
fn crc32(bytes: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(bytes);
    crc.sum()
}

#[cfg(test)]
mod tests;
