//! Changes a batch's codec, for topics whose `compression.type` is not `producer`.
//!
//! Offsets, timestamps and producer fields are preserved; attributes, length and checksum are
//! rewritten.

use protocol::ErrorCode;
use protocol::batch::compress::compress;
use protocol::batch::{
    Attributes, CRC_AT, CRC_COVERS_FROM, CheckedBatch, Compression, HEADER_BYTES, LENGTH_AT,
    LENGTH_COVERS_FROM,
};
use protocol::crc::crc32c;

use crate::partitions::decompression::DecompressionBudget;
use crate::partitions::partition::ProduceError;

/// Byte position of the attributes field in a batch.
const ATTRIBUTES_AT: usize = CRC_COVERS_FROM;

/// Returns the batch compressed with `codec`, after validating its records. Also returns the
/// records' largest timestamp, which the header may misstate.
pub(crate) fn recompress(
    batch: &CheckedBatch<'_>,
    codec: Compression,
    level: Option<i32>,
    budget: &mut DecompressionBudget,
) -> Result<(Vec<u8>, i64), ProduceError> {
    let records = budget
        .decompress(batch)
        .map_err(|error| ProduceError::new(error.code(), error.to_string()))?;
    let walk = batch
        .walk_decompressed(&records)
        .map_err(|error| ProduceError::new(ErrorCode::InvalidRecord, error.to_string()))?;

    let mut out = Vec::with_capacity(HEADER_BYTES + records.len());
    out.extend_from_slice(&batch.bytes()[..HEADER_BYTES]);
    compress(codec, &records, level, &mut out)
        .map_err(|error| ProduceError::new(ErrorCode::CorruptMessage, error.to_string()))?;

    let length = i32::try_from(out.len() - LENGTH_COVERS_FROM)
        .map_err(|_too_large| ProduceError::from(ErrorCode::MessageTooLarge))?;
    out[LENGTH_AT..LENGTH_COVERS_FROM].copy_from_slice(&length.to_be_bytes());
    let kept = batch.header().attributes().0 & !Attributes::COMPRESSION;
    let attributes = kept | codec.id();
    out[ATTRIBUTES_AT..ATTRIBUTES_AT + 2].copy_from_slice(&attributes.to_be_bytes());
    let crc = crc32c(&out[CRC_COVERS_FROM..]);
    out[CRC_AT..CRC_COVERS_FROM].copy_from_slice(&crc.to_be_bytes());
    Ok((out, walk.max_timestamp))
}

#[cfg(test)]
mod tests {
    use protocol::batch::RawBatch;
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
                let (changed, _) =
                    recompress(&batch, to, None, &mut DecompressionBudget::default()).unwrap();
                let changed = RawBatch(&changed).check_produced().unwrap();
                assert_eq!(changed.compression(), to, "{from:?}");
                let records = |batch: &CheckedBatch<'_>| {
                    let packed = batch.record_bytes();
                    decompress(batch.compression(), packed, 1 << 20).unwrap()
                };
                assert_eq!(records(&changed), records(&batch), "{from:?} {to:?}");
            }
        }
    }
}
