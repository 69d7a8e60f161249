//! Cross-checks batch encoding and decoding against the `kafka-protocol` crate (the oracle) for
//! every codec.

use bytes::{Bytes, BytesMut};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records as oracle;

use super::*;

fn oracle_codec(codec: Compression) -> oracle::Compression {
    match codec {
        Compression::None => oracle::Compression::None,
        Compression::Gzip => oracle::Compression::Gzip,
        Compression::Snappy => oracle::Compression::Snappy,
        Compression::Lz4 => oracle::Compression::Lz4,
        Compression::Zstd => oracle::Compression::Zstd,
    }
}

fn copied(field: Option<&Vec<u8>>) -> Option<Bytes> {
    field.map(|bytes| Bytes::copy_from_slice(bytes))
}

fn oracle_record(made: &TestRecord, index: usize, stamp: ProducerStamp) -> oracle::Record {
    let at = i32::try_from(index).unwrap();
    let mut record = oracle::Record {
        transactional: true,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: 4,
        producer_id: stamp.id.get(),
        producer_epoch: stamp.epoch.get(),
        timestamp_type: oracle::TimestampType::Creation,
        offset: i64::from(at),
        sequence: stamp.base_sequence.unwrap() + at,
        timestamp: made.timestamp,
        key: copied(made.key.as_ref()),
        value: copied(made.value.as_ref()),
        headers: Default::default(),
    };
    for (key, value) in &made.headers {
        record.headers.insert(StrBytes::from_string(key.clone()), copied(value.as_ref()));
    }
    record
}

/// Removes duplicate header keys, because the oracle stores headers in a map.
fn with_unique_headers(mut made: Vec<TestRecord>) -> Vec<TestRecord> {
    for record in &mut made {
        record.headers.sort();
        record.headers.dedup_by(|a, b| a.0 == b.0);
    }
    made
}

fn stamp() -> ProducerStamp {
    let (id, epoch) = producer(77, 5);
    ProducerStamp { id, epoch, base_sequence: Some(1_000), last_sequence: None }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn oracle_decodes_our_batches(
        codec in codec(), made in proptest::collection::vec(arbitrary_record(), 1..20),
    ) {
        let made = with_unique_headers(made);
        let mut builder = build_batch(codec, &made);
        let stamp = stamp();
        builder.set_producer(stamp.id, stamp.epoch, 1_000).set_transactional();
        builder.set_offset_and_epoch(Offset::ZERO, epoch(4));
        let mut bytes = Bytes::from(bytes_of(&builder));
        let read = oracle::RecordBatchDecoder::decode(&mut bytes).unwrap();
        prop_assert!(bytes.is_empty());
        let expected: Vec<_> =
            made.iter().enumerate().map(|(at, made)| oracle_record(made, at, stamp)).collect();
        prop_assert_eq!(read.records, expected);
        prop_assert_eq!(read.compression, oracle_codec(codec));
    }

    #[test]
    fn oracle_batches_are_decoded(
        codec in codec(), made in proptest::collection::vec(arbitrary_record(), 1..20),
    ) {
        let made = with_unique_headers(made);
        let records: Vec<_> =
            made.iter().enumerate().map(|(at, made)| oracle_record(made, at, stamp())).collect();
        let mut bytes = BytesMut::new();
        let options =
            oracle::RecordEncodeOptions { version: 2, compression: oracle_codec(codec) };
        oracle::RecordBatchEncoder::encode(&mut bytes, &records, &options).unwrap();

        let batch = RawBatch(&bytes).check_produced().unwrap();
        prop_assert_eq!(batch.compression(), codec);
        prop_assert_eq!(batch.header().leader_epoch(), 4);
        let decoded_stamp = batch.producer().unwrap();
        prop_assert_eq!((decoded_stamp.id, decoded_stamp.epoch), (stamp().id, stamp().epoch));
        prop_assert_eq!(decoded_stamp.base_sequence, Some(1_000));
        let limit = compress::output_limit(batch.record_bytes().len());
        let section = compress::decompress(codec, batch.record_bytes(), limit).unwrap();
        let walk = batch.walk_decompressed(&section).unwrap();
        prop_assert_eq!(walk.max_timestamp, made.iter().map(|it| it.timestamp).max().unwrap());

        // Re-encoding with `BatchBuilder` must produce the same record bytes.
        let mut reencoded = build_batch(Compression::None, &made);
        reencoded.set_producer(stamp().id, stamp().epoch, 1_000).set_transactional();
        let reencoded = bytes_of(&reencoded);
        let base = RawBatch(&reencoded).check().unwrap().header().base_timestamp();
        if base == batch.header().base_timestamp() {
            prop_assert_eq!(&reencoded[HEADER_BYTES..], &section[..]);
        }
        for (record, made) in Records::new(batch.header(), &section).zip(&made) {
            let record = record.unwrap();
            prop_assert_eq!(record.key, made.key.as_deref());
            prop_assert_eq!(record.value, made.value.as_deref());
            prop_assert_eq!(record.timestamp, made.timestamp);
            prop_assert_eq!(record.headers.len(), made.headers.len());
            for (header, (key, value)) in record.headers.iter().zip(&made.headers) {
                prop_assert_eq!((header.key, header.value), (key.as_bytes(), value.as_deref()));
            }
        }
    }
}
