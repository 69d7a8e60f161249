//! Metadata snapshots, stored in a separate log so that the metadata log can be trimmed.
//!
//! A snapshot is a sequence of batches: a begin marker with the image version and record count, the
//! records, and a matching end marker. It is valid only if both markers and all records are
//! present. If a snapshot is truncated or lacks a batch, the previous one is used.

use protocol::Offset;
use protocol::batch::CheckedBatch;
use protocol::batch::builder::{BatchBuilder, BuildError};
use protocol::batch::compress::Compression;

use super::image::Image;
use super::log::ReadError;
use super::record::Record;

/// A batch is closed when its records reach this many bytes.
const BATCH_BYTES: usize = 256 << 10;
const BEGIN: &[u8] = b"begin";
const END: &[u8] = b"end";
/// The size of a marker's value: the version and the record count, big-endian.
const MARK_BYTES: usize = 12;

/// A complete snapshot.
#[derive(Debug, Clone, PartialEq)]
pub struct Snapshot {
    /// The image version. The snapshot covers all metadata records below it.
    pub version: Offset,
    /// The snapshot's first offset in the snapshot log.
    pub start: Offset,
    /// The records that rebuild the image.
    pub records: Vec<Record>,
}

/// Encodes a snapshot of `image` as a sequence of batches.
///
/// # Errors
/// [`BuildError::TooLarge`] if a batch exceeds the format's size limit.
pub fn write(image: &Image, now_ms: i64) -> Result<Vec<Vec<u8>>, BuildError> {
    let records = image.snapshot();
    let mark = mark(image.version(), records.len());
    let mut batches = Vec::new();
    let mut batch = BatchBuilder::new(Compression::None);
    batch.append(Some(BEGIN), Some(&mark), &[], now_ms)?;
    let (mut value, mut bytes) = (Vec::new(), 0);
    for record in &records {
        value.clear();
        record.encode(&mut value);
        batch.append(None, Some(&value), &[], now_ms)?;
        bytes += value.len();
        if bytes >= BATCH_BYTES {
            bytes = 0;
            let full = std::mem::replace(&mut batch, BatchBuilder::new(Compression::None));
            batches.push(built(&full)?);
        }
    }
    batch.append(Some(END), Some(&mark), &[], now_ms)?;
    batches.push(built(&batch)?);
    Ok(batches)
}

fn built(batch: &BatchBuilder) -> Result<Vec<u8>, BuildError> {
    let mut bytes = Vec::new();
    batch.build(&mut bytes)?;
    Ok(bytes)
}

fn mark(version: Offset, records: usize) -> [u8; MARK_BYTES] {
    let mut mark = [0; MARK_BYTES];
    mark[..8].copy_from_slice(&version.get().to_be_bytes());
    mark[8..].copy_from_slice(&(records as u32).to_be_bytes());
    mark
}

/// Finds the latest complete snapshot in a log that is fed to it batch by batch.
#[derive(Debug, Default)]
pub struct SnapshotReader {
    open: Option<PartialSnapshot>,
    newest: Option<Snapshot>,
}

#[derive(Debug)]
struct PartialSnapshot {
    mark: Vec<u8>,
    snapshot: Snapshot,
}

impl SnapshotReader {
    /// Processes the next batch.
    ///
    /// # Errors
    /// Fails if the batch is not a snapshot batch or contains a record that this release cannot
    /// decode.
    pub fn take(&mut self, batch: &CheckedBatch<'_>) -> Result<(), ReadError> {
        if batch.compression() != Compression::None || batch.is_control() {
            return Err(ReadError::Foreign);
        }
        for record in batch.records() {
            let record = record?;
            let value = record.value.ok_or(ReadError::Foreign)?;
            match record.key {
                Some(BEGIN) => {
                    let version = value.first_chunk().map(|it| i64::from_be_bytes(*it));
                    let version = version.filter(|_| value.len() == MARK_BYTES);
                    let version = version.and_then(Offset::new).ok_or(ReadError::Foreign)?;
                    let start = Offset::new(record.offset).ok_or(ReadError::Foreign)?;
                    let snapshot = Snapshot { version, start, records: Vec::new() };
                    self.open = Some(PartialSnapshot { mark: value.to_vec(), snapshot });
                }
                Some(END) => {
                    let Some(PartialSnapshot { mark: begun, snapshot }) = self.open.take() else {
                        continue;
                    };
                    let whole = mark(snapshot.version, snapshot.records.len());
                    if begun == value && value == whole {
                        self.newest = Some(snapshot);
                    }
                }
                Some(_) => return Err(ReadError::Foreign),
                None => {
                    let Some(open) = &mut self.open else { continue };
                    let read = Record::decode(value);
                    let read =
                        read.map_err(|source| ReadError::Record { offset: record.offset, source })?;
                    open.snapshot.records.push(read);
                }
            }
        }
        Ok(())
    }

    /// Reports a gap before the next batch, discarding any partially read snapshot.
    pub fn skip(&mut self) {
        self.open = None;
    }

    /// Returns the latest complete snapshot, if any.
    pub fn newest(self) -> Option<Snapshot> {
        self.newest
    }
}

#[cfg(test)]
mod tests;
