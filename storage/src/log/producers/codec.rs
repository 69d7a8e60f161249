//! Encoding of producer state, used in partition records (`docs/internals/format.md`, section 4.2)
//! and in the snapshot that a leader sends to a replica that starts at a later offset
//! (`docs/internals/native-protocol.md`).

use protocol::crc::crc32c;

use super::{ProducedBatch, Producer, Producers};
use crate::bytes::{DecodeError, Decoder, Encode};
use crate::limits::PRODUCER_BATCHES;

/// Version of the snapshot sent to replicas. A replica ignores a snapshot with an unknown version.
const VERSION: u32 = 1;
const PRODUCER_BYTES: usize = 24;
const BATCH_BYTES: usize = 32;

/// Encoded size of one producer.
pub(super) fn bytes_of(producer: &Producer) -> usize {
    PRODUCER_BYTES + producer.batches().len() * BATCH_BYTES
}

/// Appends the encoded producer list to `out`.
pub(crate) fn encode(out: &mut Vec<u8>, producers: &Producers) {
    out.put_count(producers.len());
    for (id, producer) in producers.iter() {
        out.put_i64(id);
        out.put_i16(producer.epoch);
        out.put_u16(u16::from(producer.accepts_any_sequence));
        out.put_i64(producer.last_append_ms);
        out.put_count(producer.batches().len());
        for batch in producer.batches() {
            out.put_i32(batch.first_sequence);
            out.put_i32(batch.last_sequence);
            out.put_i64(batch.base);
            out.put_i64(batch.last);
            out.put_i64(batch.timestamp);
        }
    }
}

/// Decodes a producer list from the front of `fields`.
pub(crate) fn decode(fields: &mut Decoder<'_>) -> Result<Producers, DecodeError> {
    let mut producers = Producers::default();
    for _ in 0..fields.count(PRODUCER_BYTES)? {
        let (id, epoch) = (fields.i64()?, fields.i16()?);
        let accepts_any_sequence = fields.u16()? == 1;
        let mut producer = Producer { accepts_any_sequence, ..Producer::new(epoch, fields.i64()?) };
        let count = fields.count(BATCH_BYTES)?;
        if count > PRODUCER_BATCHES {
            return Err(DecodeError);
        }
        for _ in 0..count {
            producer.push(ProducedBatch {
                first_sequence: fields.i32()?,
                last_sequence: fields.i32()?,
                base: fields.i64()?,
                last: fields.i64()?,
                timestamp: fields.i64()?,
            });
        }
        producers.insert(id, producer);
    }
    Ok(producers)
}

/// Encodes a snapshot for a replica: checksum, version and producer list. Empty if there are no
/// producers.
pub(crate) fn encode_snapshot(producers: &Producers) -> Vec<u8> {
    if producers.len() == 0 {
        return Vec::new();
    }
    let mut snapshot = vec![0; 4];
    snapshot.put_u32(VERSION);
    encode(&mut snapshot, producers);
    let crc = crc32c(&snapshot[4..]);
    snapshot[..4].copy_from_slice(&crc.to_le_bytes());
    snapshot
}

/// Decodes the output of [`encode_snapshot`]. Returns `None` if it is corrupt or has another
/// version.
pub(crate) fn decode_snapshot(snapshot: &[u8]) -> Option<Producers> {
    if snapshot.is_empty() {
        return Some(Producers::default());
    }
    let mut fields = Decoder(snapshot);
    let crc = fields.u32().ok()?;
    if crc32c(fields.0) != crc || fields.u32() != Ok(VERSION) {
        return None;
    }
    let producers = decode(&mut fields).ok()?;
    // An offset of -1 marks a placeholder batch, of which only the sequence number is known.
    let fits = |it: &ProducedBatch| it.base >= -1 && it.base <= it.last && it.last < i64::MAX;
    let is_valid = producers.iter().all(|(_, producer)| producer.batches().iter().all(fits));
    (fields.is_empty() && is_valid).then_some(producers)
}
