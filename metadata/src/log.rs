//! Converts between metadata records and record batches. Each record value in a batch is one
//! metadata record.

use protocol::batch::builder::{BatchBuilder, BuildError};
use protocol::batch::compress::Compression;
use protocol::batch::{CheckedBatch, RecordError};

use super::record::{DecodeError, Record};

/// Why a batch of the metadata log could not be read.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum ReadError {
    /// The batch is compressed, transactional or a control batch, or has a null value.
    #[error("the metadata log contains a batch that is not in the controller's format")]
    Foreign,
    /// The batch's records are malformed.
    #[error(transparent)]
    Batch(#[from] RecordError),
    /// A metadata record could not be decoded.
    #[error("metadata record {offset}: {source}")]
    Record {
        /// The record's offset in the log.
        offset: i64,
        /// The decoding error.
        source: DecodeError,
    },
}

/// Appends the records as one batch, so that they commit atomically.
///
/// # Errors
/// [`BuildError::Empty`] if there are no records; [`BuildError::TooLarge`] above 2 GiB.
pub fn write_batch(records: &[Record], now_ms: i64, out: &mut Vec<u8>) -> Result<(), BuildError> {
    let mut batch = BatchBuilder::new(Compression::None);
    let mut value = Vec::new();
    for record in records {
        value.clear();
        record.encode(&mut value);
        batch.append(None, Some(&value), &[], now_ms)?;
    }
    batch.build(out).map(drop)
}

/// Decodes the metadata records of one batch, in order.
///
/// # Errors
/// Fails if the batch is not a plain uncompressed data batch, or a record is malformed or from a
/// newer release.
pub fn read_batch(batch: &CheckedBatch<'_>) -> Result<Vec<Record>, ReadError> {
    if batch.compression() != Compression::None || batch.is_control() || batch.is_transactional() {
        return Err(ReadError::Foreign);
    }
    let mut records = Vec::new();
    for record in batch.records() {
        let record = record?;
        let value = record.value.ok_or(ReadError::Foreign)?;
        let read = Record::decode(value);
        records.push(read.map_err(|source| ReadError::Record { offset: record.offset, source })?);
    }
    Ok(records)
}

#[cfg(test)]
mod tests;
