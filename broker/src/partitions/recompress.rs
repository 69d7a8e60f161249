//! Changes a batch's codec, for topics whose `compression.type` is not `producer`.
//!
//! Offsets, timestamps and producer fields are preserved; attributes, length and checksum are
//! rewritten.

use bytes::Bytes;
use protocol::ErrorCode;
use protocol::batch::compress::compress;
use protocol::batch::{
    Attributes, CRC_AT, CRC_COVERS_FROM, CheckedBatch, Compression, HEADER_BYTES, LENGTH_AT,
    LENGTH_COVERS_FROM, OwnedBatch, RawBatch,
};
use protocol::crc::crc32c;

use crate::partitions::partition::ProduceError;
use crate::partitions::validation::batch_error;

/// Byte position of the attributes field in a batch.
const ATTRIBUTES_AT: usize = CRC_COVERS_FROM;

/// Returns `batch`, whose uncompressed record section is `records`, compressed with `codec`.
pub(crate) fn recompress(
    batch: &CheckedBatch<'_>,
    records: &[u8],
    codec: Compression,
    level: Option<i32>,
) -> Result<OwnedBatch, ProduceError> {
    let mut out = Vec::with_capacity(HEADER_BYTES + records.len());
    out.extend_from_slice(&batch.bytes()[..HEADER_BYTES]);
    compress(codec, records, level, &mut out)
        .map_err(|error| ProduceError::new(ErrorCode::CorruptMessage, error.to_string()))?;

    let length = i32::try_from(out.len() - LENGTH_COVERS_FROM)
        .map_err(|_too_large| ProduceError::from(ErrorCode::MessageTooLarge))?;
    out[LENGTH_AT..LENGTH_COVERS_FROM].copy_from_slice(&length.to_be_bytes());
    let kept = batch.header().attributes().0 & !Attributes::COMPRESSION;
    let attributes = kept | codec.id();
    out[ATTRIBUTES_AT..ATTRIBUTES_AT + 2].copy_from_slice(&attributes.to_be_bytes());
    let crc = crc32c(&out[CRC_COVERS_FROM..]);
    out[CRC_AT..CRC_COVERS_FROM].copy_from_slice(&crc.to_be_bytes());
    let out = Bytes::from(out);
    let checked = RawBatch(&out).check_produced().map_err(|error| batch_error(&error))?;
    Ok(OwnedBatch::new(&checked, &out))
}

#[cfg(test)]
mod tests {
    use protocol::batch::builder::BatchBuilder;
    use protocol::batch::compress::decompress;

    use super::*;

    #[test]
    fn records_survive_every_change_of_codec() {
        let codecs = [
            Compression::None,
            Compression::Gzip,
            Compression::Snappy,
            Compression::Lz4,
            Compression::Zstd,
        ];
        for from in codecs {
            let mut builder = BatchBuilder::new(from);
            for value in [&b"one"[..], b"two", &[7; 5000]] {
                builder.append(Some(b"k"), Some(value), &[], 1_700_000_000_000).unwrap();
            }
            let mut bytes = Vec::new();
            builder.build(&mut bytes).unwrap();
            let batch = RawBatch(&bytes).check_produced().unwrap();
            for to in codecs {
                let records = |batch: &CheckedBatch<'_>| {
                    let packed = batch.record_bytes();
                    decompress(batch.compression(), packed, 1 << 20).unwrap()
                };
                let changed = recompress(&batch, &records(&batch), to, None).unwrap();
                let changed = changed.get();
                assert_eq!(changed.compression(), to, "{from:?}");
                assert_eq!(records(&changed), records(&batch), "{from:?} {to:?}");
            }
        }
    }
}
