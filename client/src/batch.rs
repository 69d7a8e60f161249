//! The producer's record batches: open ones that accept records, and closed ones that are ready to
//! send.

use bytes::{Bytes, BytesMut};
use protocol::batch::builder::BatchBuilder;
use protocol::batch::compress::{Compression, decompress};
use protocol::batch::records::{Header, Records};
use protocol::batch::{BatchHeader, CRC_AT, CRC_COVERS_FROM, HEADER_BYTES};
use protocol::crc::crc32c;

use crate::accumulator::ProducerIdAndEpoch;
use crate::record::Record;

#[cfg(test)]
mod tests;

const PRODUCER_ID_AT: usize = 43;
const PRODUCER_EPOCH_AT: usize = 51;
const BASE_SEQUENCE_AT: usize = 53;
const _: () = assert!(BASE_SEQUENCE_AT + size_of::<i32>() + size_of::<i32>() == HEADER_BYTES);

/// Size limits and compression settings for batches.
#[derive(Debug, Clone)]
pub(crate) struct BatchConfig {
    /// Maximum batch size before compression. An empty batch accepts one larger record.
    pub(crate) batch_bytes: usize,
    /// Maximum size of one record, including the batch header.
    pub(crate) record_bytes_max: usize,
    pub(crate) compression: Compression,
    pub(crate) level: Option<i32>,
    /// Whether batches are transactional.
    pub(crate) transactional: bool,
}

/// A batch that records are being appended to.
#[derive(Debug)]
pub(crate) struct OpenBatch {
    builder: BatchBuilder,
}

impl OpenBatch {
    pub(crate) fn new(limits: &BatchConfig) -> Self {
        let mut builder = BatchBuilder::new(limits.compression);
        if let Some(level) = limits.level {
            builder.set_level(level);
        }
        if limits.transactional {
            builder.set_transactional();
        }
        Self { builder }
    }

    /// Returns an upper bound on a record's encoded size, including a batch header.
    pub(crate) fn record_bytes_max(record: &Record<'_>) -> usize {
        HEADER_BYTES + BatchBuilder::record_bytes_max(record.key, record.value, record.headers)
    }

    pub(crate) fn has_capacity(&self, record_bytes: usize, limits: &BatchConfig) -> bool {
        self.builder.uncompressed_bytes() + record_bytes <= limits.batch_bytes
    }

    pub(crate) fn count(&self) -> u32 {
        self.builder.record_count()
    }

    pub(crate) fn push(&mut self, record: &Record<'_>, timestamp_ms: i64) {
        let appended = self.builder.append(record.key, record.value, record.headers, timestamp_ms);
        appended.expect("size limits are far below the batch format's maximum");
    }

    pub(crate) fn close(self) -> EncodedBatch {
        let mut bytes = Vec::with_capacity(self.builder.uncompressed_bytes());
        let built = self.builder.build(&mut bytes);
        built.expect(
            "the level was checked with the settings, and encoders into memory do not fail",
        );
        bytes.shrink_to_fit();
        EncodedBatch { bytes: bytes.into(), count: self.count() }
    }
}

/// A closed batch, encoded as it is sent on the wire.
#[derive(Debug)]
pub(crate) struct EncodedBatch {
    bytes: Bytes,
    count: u32,
}

impl EncodedBatch {
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    /// Returns the encoded batch without copying it.
    pub(crate) fn bytes(&self) -> Bytes {
        self.bytes.clone()
    }

    /// Writes the producer id, epoch and base sequence into the header and updates the checksum.
    pub(crate) fn stamp(&mut self, identity: ProducerIdAndEpoch, base_sequence: i32) {
        let shared = std::mem::take(&mut self.bytes);
        // The bytes are copied only if an earlier send still references them.
        let mut bytes =
            shared.try_into_mut().unwrap_or_else(|shared| BytesMut::from(shared.as_ref()));
        bytes[PRODUCER_ID_AT..PRODUCER_EPOCH_AT].copy_from_slice(&identity.id.get().to_be_bytes());
        bytes[PRODUCER_EPOCH_AT..BASE_SEQUENCE_AT]
            .copy_from_slice(&identity.epoch.get().to_be_bytes());
        bytes[BASE_SEQUENCE_AT..BASE_SEQUENCE_AT + 4].copy_from_slice(&base_sequence.to_be_bytes());
        let crc = crc32c(&bytes[CRC_COVERS_FROM..]);
        bytes[CRC_AT..CRC_COVERS_FROM].copy_from_slice(&crc.to_be_bytes());
        self.bytes = bytes.freeze();
    }

    /// Splits the batch into two halves that keep the record order and have no sequence numbers.
    ///
    /// Used when a topic's `max.message.bytes` is smaller than the producer's batches.
    pub(crate) fn split(&self, limits: &BatchConfig) -> [Self; 2] {
        let header = BatchHeader::peek(&self.bytes).expect("a built batch has its header");
        let codec = Compression::from_id(header.attributes().0 & 0x07)
            .expect("the producer wrote a valid codec id");
        let plain = decompress(codec, &self.bytes[HEADER_BYTES..], usize::MAX)
            .expect("the producer compressed this batch itself");
        let mut halves = [OpenBatch::new(limits), OpenBatch::new(limits)];
        let mut headers: Vec<Header<'_>> = Vec::new();
        for (index, record) in Records::new(header, &plain).enumerate() {
            let record = record.expect("the producer encoded this batch itself");
            headers.clear();
            headers.extend(record.headers);
            let copied = Record {
                topic: "",
                partition: None,
                key: record.key,
                value: record.value,
                headers: &headers,
                timestamp_ms: None,
            };
            let half = usize::from(index as u64 >= u64::from(self.count / 2));
            halves[half].push(&copied, record.timestamp);
        }
        halves.map(OpenBatch::close)
    }
}
