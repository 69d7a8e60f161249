//! Builds batches from a few templates, with minimal work per batch.
//!
//! Records of one size differ only in the patched fields, and a smaller batch is a prefix of a
//! larger one. Each template is therefore encoded once, and a batch is a patched copy of a
//! slice of it. Without timestamps or keys, a full batch is sent again with only a new header.

use std::collections::VecDeque;
use std::iter;
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use protocol::batch::builder::{BatchBuilder, BuildError};
use protocol::batch::compress::compress;
use protocol::batch::{Compression, HEADER_BYTES};
use protocol::crc::{crc32c, crc32c_append};
use protocol::varint::len_i32;
use runtime::Nanos;

use crate::payload::{KEY_BYTES, Values, key};
use crate::{BenchError, ProducePlan};

/// Approximate total size of the templates. There are several so that consecutive batches differ.
const TEMPLATES_BYTES: usize = 4 << 20;
const TEMPLATES_MAX: usize = 4;
/// Offset of the CRC in the batch header.
const CRC_AT: usize = 17;
const CRC_COVERS_FROM: usize = 21;
/// Number of leading batch bytes that the length field does not count.
const LENGTH_COVERS_FROM: usize = 12;

/// A run of records with the same due time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DueRecords {
    pub(crate) due: Nanos,
    pub(crate) records: u32,
}

/// The contents of a batch that has not been encoded yet.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Draft {
    pub(crate) records: u32,
    /// Due times, in record order.
    pub(crate) due_times: Vec<DueRecords>,
    /// One key per record, or empty if records have no keys.
    pub(crate) keys: Vec<u32>,
}

/// An encoded batch.
pub(crate) struct Batch {
    pub(crate) partition: u32,
    pub(crate) bytes: Bytes,
    pub(crate) records: u32,
    pub(crate) due_times: Vec<DueRecords>,
}

/// The header fields that vary between batches with identical records.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HeaderFields {
    pub(crate) now_ms: i64,
    /// Producer ID, epoch and base sequence; all -1 without idempotence.
    pub(crate) producer: (i64, i16, i32),
}

/// Builds batches from templates. Clones share the templates.
#[derive(Clone)]
pub(crate) struct BatchFactory {
    templates: Rc<[Template]>,
    next: usize,
    /// For each template, the full batches that were sent, oldest first.
    sent: [VecDeque<Bytes>; TEMPLATES_MAX],
    codec: Compression,
    value_bytes: usize,
    /// The ID that marks this run's records, if they carry their due time.
    run: Option<u64>,
}

struct Template {
    /// The records of a full batch.
    records: Bytes,
    /// The end offset of each record.
    ends: Vec<usize>,
    full: Sealed,
}

/// The encoded, possibly compressed records of a full batch, with their precomputed CRC.
struct Sealed {
    body: Bytes,
    crc: Tail,
}

/// Precomputed CRC of a fixed suffix after any prefix. CRC is affine, so 33 values describe the
/// suffix's effect on every state.
struct Tail {
    zero: u32,
    columns: [u32; 32],
}

impl Tail {
    fn new(tail: &[u8]) -> Self {
        let zero = crc32c_append(0, tail);
        let column = |bit: usize| crc32c_append(1 << bit, tail) ^ zero;
        Self { zero, columns: std::array::from_fn(column) }
    }

    /// The CRC of a prefix whose CRC is `head`, followed by the suffix.
    fn after(&self, mut head: u32) -> u32 {
        let mut crc = self.zero;
        while head != 0 {
            crc ^= self.columns[head.trailing_zeros() as usize];
            head &= head - 1;
        }
        crc
    }
}

impl BatchFactory {
    /// Builds the templates. If `run` is given, records carry it together with their due time.
    pub(crate) fn new(plan: &ProducePlan, seed: u64, run: Option<u64>) -> Result<Self, BenchError> {
        let mut values = Values::new(plan.payload, seed);
        let count = (TEMPLATES_BYTES / plan.batch_bytes.max(1) as usize).clamp(1, TEMPLATES_MAX);
        let templates: Rc<[Template]> =
            (0..count).map(|_| Template::new(plan, &mut values)).collect::<Result<_, _>>()?;
        let value_bytes = plan.record_bytes as usize;
        let sent = Default::default();
        Ok(Self { templates, next: 0, sent, codec: plan.compression, value_bytes, run })
    }

    /// Number of records in a full batch.
    pub(crate) fn batch_records(&self) -> u32 {
        u32::try_from(self.templates[0].ends.len()).unwrap_or(u32::MAX)
    }

    /// Encodes the batch described by `draft`.
    pub(crate) fn batch(
        &mut self,
        partition: u32,
        draft: Draft,
        label: HeaderFields,
    ) -> Result<Batch, BenchError> {
        self.next = (self.next + 1) % self.templates.len();
        let template = &self.templates[self.next];
        let is_patched = self.run.is_some() || !draft.keys.is_empty();
        let records = draft.records as usize;
        let mut head = head(draft.records, self.codec, label);
        let bytes = if !is_patched && records == template.ends.len() {
            finish_head(&mut head, template.full.body.len(), |crc| template.full.crc.after(crc));
            let sent = &mut self.sent[self.next];
            let unused = sent.iter().position(Bytes::is_unique).and_then(|at| sent.remove(at));
            let new = || [&head[..], &template.full.body].concat().into();
            let mut batch = BytesMut::from(unused.unwrap_or_else(new));
            batch[..HEADER_BYTES].copy_from_slice(&head);
            let batch = batch.freeze();
            sent.push_back(batch.clone());
            batch
        } else {
            let mut batch = [&head[..], &template.records[..template.ends[records - 1]]].concat();
            if is_patched {
                self.patch(&mut batch[HEADER_BYTES..], &template.ends, &draft);
            }
            if self.codec != Compression::None {
                let body = pack(self.codec, Bytes::from(batch).slice(HEADER_BYTES..))?;
                batch = [&head[..], &body].concat();
            }
            let body = &batch[HEADER_BYTES..];
            finish_head(&mut head, body.len(), |crc| crc32c_append(crc, body));
            batch[..HEADER_BYTES].copy_from_slice(&head);
            batch.into()
        };
        Ok(Batch { partition, bytes, records: draft.records, due_times: draft.due_times })
    }

    /// Writes due times and keys into the records.
    fn patch(&self, records: &mut [u8], ends: &[usize], draft: &Draft) {
        let dues =
            draft.due_times.iter().flat_map(|wait| iter::repeat_n(wait.due, wait.records as usize));
        let length_bytes = len_i32(i32::try_from(self.value_bytes).unwrap_or(i32::MAX));
        for (index, due) in dues.enumerate() {
            // A record ends with its value and a one-byte header count.
            let value_at = ends[index] - 1 - self.value_bytes;
            if let Some(run) = self.run {
                records[value_at..value_at + 8].copy_from_slice(&due.get().to_le_bytes());
                records[value_at + 8..value_at + 16].copy_from_slice(&run.to_le_bytes());
            }
            if let Some(number) = draft.keys.get(index) {
                let key_at = value_at - length_bytes - KEY_BYTES;
                records[key_at..key_at + KEY_BYTES].copy_from_slice(&key(*number));
            }
        }
    }
}

/// Reads the due time from a record value, if the record belongs to `run`.
pub(crate) fn due_of(value: &[u8], run: u64) -> Option<Nanos> {
    let (due, rest) = value.split_first_chunk::<8>()?;
    let mark = rest.first_chunk::<8>()?;
    (u64::from_le_bytes(*mark) == run).then(|| Nanos::new(u64::from_le_bytes(*due)))
}

impl Template {
    fn new(plan: &ProducePlan, values: &mut Values) -> Result<Self, BenchError> {
        let wrong = |error: BuildError| BenchError::Plan(error.to_string());
        let mut builder = BatchBuilder::new(Compression::None);
        let mut value = vec![0; plan.record_bytes as usize];
        let key = key(0);
        let key = (plan.keys > 0).then_some(&key[..]);
        let mut ends = Vec::new();
        loop {
            let most = builder.uncompressed_bytes()
                + BatchBuilder::record_bytes_max(key, Some(&value), &[]);
            if most > plan.batch_bytes as usize && !ends.is_empty() {
                break;
            }
            values.fill(&mut value);
            builder.append(key, Some(&value), &[], 0).map_err(wrong)?;
            ends.push(builder.uncompressed_bytes() - HEADER_BYTES);
        }
        let mut bytes = Vec::new();
        builder.build(&mut bytes).map_err(wrong)?;
        let records = Bytes::from(bytes).slice(HEADER_BYTES..);
        let body = pack(plan.compression, records.clone())?;
        let full = Sealed { crc: Tail::new(&body), body };
        Ok(Self { records, ends, full })
    }
}

fn pack(codec: Compression, records: Bytes) -> Result<Bytes, BenchError> {
    if codec == Compression::None {
        return Ok(records);
    }
    let mut packed = Vec::new();
    compress(codec, &records, None, &mut packed)
        .map_err(|error| BenchError::Plan(error.to_string()))?;
    Ok(packed.into())
}

/// Builds a batch header without length and CRC. See `protocol/src/batch/header.rs` for the layout.
fn head(records: u32, codec: Compression, label: HeaderFields) -> [u8; HEADER_BYTES] {
    let mut head = [0; HEADER_BYTES];
    let mut put = |at: usize, bytes: &[u8]| head[at..at + bytes.len()].copy_from_slice(bytes);
    let (id, epoch, sequence) = label.producer;
    put(12, &(-1i32).to_be_bytes());
    put(16, &[2]);
    put(21, &codec.id().to_be_bytes());
    put(23, &(records - 1).to_be_bytes());
    put(27, &label.now_ms.to_be_bytes());
    put(35, &label.now_ms.to_be_bytes());
    put(43, &id.to_be_bytes());
    put(51, &epoch.to_be_bytes());
    put(53, &sequence.to_be_bytes());
    put(57, &records.to_be_bytes());
    head
}

fn finish_head(head: &mut [u8; HEADER_BYTES], body_bytes: usize, crc: impl FnOnce(u32) -> u32) {
    let length = u32::try_from(HEADER_BYTES - LENGTH_COVERS_FROM + body_bytes).unwrap_or(u32::MAX);
    head[8..12].copy_from_slice(&length.to_be_bytes());
    let crc = crc(crc32c(&head[CRC_COVERS_FROM..]));
    head[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use protocol::batch::RawBatch;
    use protocol::batch::compress::decompress;
    use protocol::batch::records::Records;

    use super::*;

    const LABEL: HeaderFields = HeaderFields { now_ms: 1_700_000_000_000, producer: (7, 3, 40) };

    /// Validates the batch as a broker would and returns its keys and values.
    fn check(batch: &Batch) -> Vec<(Option<Vec<u8>>, Vec<u8>)> {
        let checked = RawBatch(&batch.bytes).check_produced().unwrap();
        let producer = checked.producer().unwrap();
        assert_eq!(
            (producer.id.get(), producer.epoch.get(), producer.base_sequence),
            (7, 3, Some(40))
        );
        assert_eq!(checked.max_timestamp(), LABEL.now_ms);
        assert_eq!(checked.record_count(), batch.records);
        let unpacked = match checked.compression() {
            Compression::None => batch.bytes[HEADER_BYTES..].to_vec(),
            codec => decompress(codec, &batch.bytes[HEADER_BYTES..], 64 << 20).unwrap(),
        };
        let own = |bytes: &[u8]| bytes.to_vec();
        Records::new(checked.header(), &unpacked)
            .map(|record| record.unwrap())
            .map(|record| (record.key.map(own), record.value.map(own).unwrap()))
            .collect()
    }

    fn draft(records: u32, keys: &[u32]) -> Draft {
        let waits =
            (0..records).map(|n| DueRecords { due: Nanos::new(1_000 + u64::from(n)), records: 1 });
        Draft { records, due_times: waits.collect(), keys: keys.to_vec() }
    }

    #[test]
    fn full_and_partial_batches_are_valid_with_every_codec() {
        for codec in Compression::ALL {
            let plan =
                ProducePlan { record_bytes: 100, compression: codec, ..ProducePlan::default() };
            let mut factory = BatchFactory::new(&plan, 1, None).unwrap();
            let full = factory.batch_records();
            assert!((130..160).contains(&full), "{full}");
            for records in [1, 2, 63, 64, 65, 100, full] {
                let batch = factory.batch(5, draft(records, &[]), LABEL).unwrap();
                let found = check(&batch);
                assert_eq!(found.len(), records as usize);
                assert!(found.iter().all(|(key, value)| key.is_none() && value.len() == 100));
                assert_ne!(found[0].1, [0; 100]);
            }
        }
    }

    #[test]
    fn a_full_batch_fits_and_one_record_more_would_not() {
        for record_bytes in [16, 100, 1024, 10_000] {
            let plan = ProducePlan { record_bytes, ..ProducePlan::default() };
            let mut factory = BatchFactory::new(&plan, 1, None).unwrap();
            let batch = factory.batch(0, draft(factory.batch_records(), &[]), LABEL).unwrap();
            let bytes = batch.bytes.len();
            assert!(bytes <= 16_384 && bytes + record_bytes as usize + 40 > 16_384, "{bytes}");
        }
    }

    #[test]
    fn records_carry_their_due_times_and_keys() {
        let plan = ProducePlan { record_bytes: 16, keys: 1_000, ..ProducePlan::default() };
        let mut factory = BatchFactory::new(&plan, 1, Some(99)).unwrap();
        let keys: Vec<u32> = (0..factory.batch_records()).map(|n| n % 1_000).collect();
        let batch = factory.batch(0, draft(factory.batch_records(), &keys), LABEL).unwrap();
        for (index, (found, value)) in check(&batch).iter().enumerate() {
            assert_eq!(found.as_deref(), Some(&key(keys[index])[..]));
            assert_eq!(due_of(value, 99), Some(Nanos::new(1_000 + index as u64)));
            assert_eq!(due_of(value, 98), None);
        }
    }
}
