use protocol::RawBatch;
use protocol::epoch::ProducerEpoch;
use protocol::ids::ProducerId;

use super::*;

fn limits(compression: Compression) -> BatchConfig {
    BatchConfig {
        batch_bytes: 4096,
        record_bytes_max: 1 << 20,
        compression,
        level: None,
        transactional: false,
    }
}

fn built(compression: Compression, count: u32) -> EncodedBatch {
    let limits = limits(compression);
    let mut draft = OpenBatch::new(&limits);
    for n in 0..count {
        let key = n.to_be_bytes();
        let headers = [Header { key: b"n", value: Some(&key) }];
        draft.push(&Record::to("t").key(&key).value("value").headers(&headers), i64::from(n));
    }
    draft.close()
}

fn keys(built: &EncodedBatch) -> Vec<(u32, i64, usize)> {
    let header = BatchHeader::peek(&built.bytes).unwrap();
    let codec = Compression::from_id(header.attributes().0 & 7).unwrap();
    let plain = decompress(codec, &built.bytes[HEADER_BYTES..], 1 << 20).unwrap();
    Records::new(header, &plain)
        .map(|record| record.unwrap())
        .map(|it| {
            (
                u32::from_be_bytes(it.key.unwrap().try_into().unwrap()),
                it.timestamp,
                it.headers.len(),
            )
        })
        .collect()
}

#[test]
fn stamped_batch_is_valid_and_has_producer_fields() {
    let identity = ProducerIdAndEpoch {
        id: ProducerId::new(77).unwrap(),
        epoch: ProducerEpoch::new(3).unwrap(),
    };
    let mut batch = built(Compression::Lz4, 10);
    let sent = batch.bytes();
    batch.stamp(identity, 41);
    let checked = RawBatch(&batch.bytes).check().expect("it was built to pass");
    let header = checked.header();
    assert_eq!(
        (header.producer_id(), header.producer_epoch(), header.base_sequence()),
        (77, 3, 41)
    );
    assert_eq!(
        BatchHeader::peek(&sent).unwrap().producer_id(),
        -1,
        "stamping must not modify in-flight bytes"
    );
}

#[test]
fn split_keeps_records_and_order() {
    for codec in [
        Compression::None,
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ] {
        for count in [2, 3, 10] {
            let whole = built(codec, count);
            let halves = whole.split(&limits(codec));
            assert_eq!(halves[0].count() + halves[1].count(), count);
            assert!(halves.iter().all(|half| half.count() > 0), "{codec:?} {count}");
            let joined: Vec<_> = halves.iter().flat_map(keys).collect();
            assert_eq!(joined, keys(&whole), "{codec:?} {count}");
            for half in &halves {
                RawBatch(&half.bytes).check().expect("a half is a batch");
            }
        }
    }
}
