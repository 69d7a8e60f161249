//! Cases S11 to S16: malformed record batches and the error code that each must produce.
//!
//! The case ids (S1, S2, ...) are defined in `docs/user/limits.md`.

use tests::batch::{
    self, ATTRIBUTES, BASE_OFFSET, COUNT, CRC, LAST_OFFSET_DELTA, LENGTH, MAGIC, MAX_TIMESTAMP,
    PRODUCER_EPOCH, PRODUCER_ID, put, record, sized, update_crc, varint, with_header,
};

use crate::fixture::{Fixture, GROWTH_MAX, is_apache_kafka, now_ms};

const CORRUPT: i64 = 2;
const TOO_LARGE: i64 = 10;
const INVALID_TIMESTAMP: i64 = 32;
const UNSUPPORTED_FOR_MESSAGE_FORMAT: i64 = 43;
const OUT_OF_ORDER: i64 = 45;
const TRANSACTIONAL_ID_DENIED: i64 = 53;
const INVALID_RECORD: i64 = 87;

/// The error codes that are acceptable for a malformed batch.
type Codes = &'static [i64];

fn valid_batch() -> Vec<u8> {
    let records = [record(0, b"a", b"one"), record(1, b"b", b"two"), record(2, b"c", b"three")];
    batch::batch(&records, now_ms())
}

/// Returns a valid batch with one field overwritten and the checksum recomputed.
fn with(at: usize, bytes: &[u8]) -> Vec<u8> {
    let mut malformed = valid_batch();
    put(&mut malformed, at, bytes);
    update_crc(&mut malformed);
    malformed
}

/// Wraps `section` in an uncompressed batch that claims `count` records.
fn around(count: i32, section: &[u8]) -> Vec<u8> {
    with_header(0, count, now_ms(), section)
}

/// Sends every malformed batch, then checks that a following valid batch gets offset 0.
fn assert_rejected(name: &str, rows: &[(&str, Vec<u8>, Codes)]) {
    let mut fixture = Fixture::start(name);
    let mut wire = fixture.topic("lies", &[]);
    let before = fixture.resident();
    let mut wrong = Vec::new();
    for (malformed, bytes, codes) in rows {
        match wire.produce("lies", 0, bytes) {
            Ok((code, _)) if codes.contains(&code) => {}
            Ok((code, _)) => wrong.push(format!("{malformed}: error {code}, expected {codes:?}")),
            Err(error) => {
                wrong.push(format!("{malformed}: {error}, expected {codes:?}"));
                wire = fixture.connect();
            }
        }
    }
    if is_apache_kafka() {
        // Kafka accepts some batches that Corelog rejects; print its responses for comparison.
        println!("{name}:\n{}", wrong.join("\n"));
        return fixture.finish();
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let (code, offset) = wire.produce("lies", 0, &valid_batch()).unwrap();
    assert_eq!((code, offset), (0, 0), "a malformed batch was appended");
    assert!(fixture.resident().saturating_sub(before) < GROWTH_MAX);
    fixture.finish();
}

#[test]
fn s11_checksum_mismatch_is_rejected() {
    let flipped = |at: usize| {
        let mut malformed = valid_batch();
        malformed[at] ^= 1;
        malformed
    };
    let last = valid_batch().len() - 1;
    assert_rejected(
        "s11",
        &[
            ("the checksum itself", flipped(CRC), &[CORRUPT]),
            ("the last byte of the records", flipped(last), &[CORRUPT]),
            ("the attributes", flipped(ATTRIBUTES + 1), &[CORRUPT]),
            ("the time", flipped(MAX_TIMESTAMP), &[CORRUPT]),
            ("the count", flipped(COUNT + 3), &[CORRUPT]),
        ],
    );
}

#[test]
fn s12_invalid_batch_headers_are_rejected() {
    let two = [valid_batch(), valid_batch()].concat();
    let mut gap = valid_batch();
    put(&mut gap, LENGTH, &(1_000_000_i32).to_be_bytes());
    let mut short = valid_batch();
    put(&mut short, LENGTH, &(10_i32).to_be_bytes());
    let mut negative = valid_batch();
    put(&mut negative, LENGTH, &(-1_i32).to_be_bytes());
    let mut producer = valid_batch();
    put(&mut producer, PRODUCER_ID, &(77_i64).to_be_bytes());
    put(&mut producer, PRODUCER_EPOCH, &(0_i16).to_be_bytes());
    update_crc(&mut producer);
    let mut truncated = valid_batch();
    truncated.truncate(40);
    let rows: Vec<(&str, Vec<u8>, Codes)> = vec![
        ("a base offset", with(BASE_OFFSET, &(5_i64).to_be_bytes()), &[INVALID_RECORD]),
        ("last delta too high", with(LAST_OFFSET_DELTA, &(9_i32).to_be_bytes()), &[INVALID_RECORD]),
        ("last delta too low", with(LAST_OFFSET_DELTA, &(1_i32).to_be_bytes()), &[INVALID_RECORD]),
        (
            "last delta negative",
            with(LAST_OFFSET_DELTA, &(-1_i32).to_be_bytes()),
            &[INVALID_RECORD],
        ),
        ("count too high", with(COUNT, &(4_i32).to_be_bytes()), &[INVALID_RECORD]),
        ("count zero", with(COUNT, &(0_i32).to_be_bytes()), &[INVALID_RECORD]),
        ("count negative", with(COUNT, &(-3_i32).to_be_bytes()), &[INVALID_RECORD]),
        ("count huge", with(COUNT, &i32::MAX.to_be_bytes()), &[INVALID_RECORD]),
        ("a control batch", with(ATTRIBUTES, &(0x20_i16).to_be_bytes()), &[INVALID_RECORD]),
        (
            "transactional without a producer",
            with(ATTRIBUTES, &(0x10_i16).to_be_bytes()),
            &[INVALID_RECORD, TRANSACTIONAL_ID_DENIED],
        ),
        (
            "an unknown codec",
            with(ATTRIBUTES, &(7_i16).to_be_bytes()),
            &[INVALID_RECORD, CORRUPT, 76],
        ),
        ("magic 1", with(MAGIC, &[1]), &[INVALID_RECORD, CORRUPT, UNSUPPORTED_FOR_MESSAGE_FORMAT]),
        ("magic 0", with(MAGIC, &[0]), &[INVALID_RECORD, CORRUPT, UNSUPPORTED_FOR_MESSAGE_FORMAT]),
        ("magic 3", with(MAGIC, &[3]), &[INVALID_RECORD, CORRUPT, UNSUPPORTED_FOR_MESSAGE_FORMAT]),
        (
            "magic 255",
            with(MAGIC, &[0xFF]),
            &[INVALID_RECORD, CORRUPT, UNSUPPORTED_FOR_MESSAGE_FORMAT],
        ),
        ("a producer without a sequence", producer, &[INVALID_RECORD, OUT_OF_ORDER]),
        ("two batches", two, &[INVALID_RECORD]),
        ("longer than it is", gap, &[INVALID_RECORD, CORRUPT]),
        ("shorter than a header", short, &[INVALID_RECORD, CORRUPT]),
        ("a negative length", negative, &[INVALID_RECORD, CORRUPT]),
        ("cut short", truncated, &[INVALID_RECORD, CORRUPT]),
        ("one byte", vec![0], &[INVALID_RECORD, CORRUPT]),
    ];
    assert_rejected("s12", &rows);
}

#[test]
fn s13_malformed_records_are_rejected() {
    let mut headers = vec![0];
    for number in [0, 0, -1, -1, 1_000_000] {
        varint(number, &mut headers);
    }
    let mut key_beyond = vec![0];
    for number in [0, 0, 1_000_000] {
        varint(number, &mut key_beyond);
    }
    let mut value_beyond = vec![0];
    for number in [0, 0, -1, 50_000_000] {
        varint(number, &mut value_beyond);
    }
    let mut key_below = vec![0];
    for number in [0, 0, -9, -1, 0] {
        varint(number, &mut key_below);
    }
    let mut name_missing = vec![0];
    for number in [0, 0, -1, -1, 1, -1, -1] {
        varint(number, &mut name_missing);
    }
    let mut long = Vec::new();
    varint(1_000, &mut long);
    long.extend([0; 10]);
    let mut backwards = Vec::new();
    varint(-5, &mut backwards);
    let trailing = [record(0, b"k", b"v"), vec![0; 7]].concat();
    let twice = [record(0, b"k", b"v"), record(0, b"k", b"v")].concat();
    let skipping = [record(0, b"k", b"v"), record(2, b"k", b"v")].concat();
    assert_rejected(
        "s13",
        &[
            ("more headers than bytes", around(1, &sized(&headers)), &[INVALID_RECORD]),
            ("a key beyond the record", around(1, &sized(&key_beyond)), &[INVALID_RECORD]),
            ("a value beyond the batch", around(1, &sized(&value_beyond)), &[INVALID_RECORD]),
            ("a key of length -9", around(1, &sized(&key_below)), &[INVALID_RECORD]),
            ("a header without a name", around(1, &sized(&name_missing)), &[INVALID_RECORD]),
            ("a record longer than the batch", around(1, &long), &[INVALID_RECORD]),
            ("a record of negative length", around(1, &backwards), &[INVALID_RECORD]),
            ("a length that never ends", around(1, &[0xFF; 12]), &[INVALID_RECORD]),
            ("bytes after the last record", around(1, &trailing), &[INVALID_RECORD]),
            ("no bytes at all", around(1, &[]), &[INVALID_RECORD]),
            ("an offset twice", around(2, &twice), &[INVALID_RECORD]),
            ("an offset left out", around(2, &skipping), &[INVALID_RECORD]),
        ],
    );
}

#[test]
fn compressed_records_must_agree_with_the_header() {
    let zstd = |count, records: &[Vec<u8>]| {
        with_header(4, count, now_ms(), &zstd::encode_all(&records.concat()[..], 1).unwrap())
    };
    let two = [record(0, b"a", b"one"), record(1, b"b", b"two")];
    let codes: Codes = &[CORRUPT, INVALID_RECORD];
    let rows =
        [("one record too many", zstd(1, &two), codes), ("one too few", zstd(3, &two), codes)];
    assert_rejected("compressed-records", &rows);
    if !is_apache_kafka() {
        let fixture = Fixture::start_with("unchecked", "[limits]\nvalidate-compressed = false\n");
        assert_eq!(fixture.topic("t", &[]).produce("t", 0, &zstd(3, &two)).unwrap(), (0, 0));
        fixture.finish();
    }
}

#[test]
fn s14_decompression_bombs_and_corrupt_compressed_data_are_rejected() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::start("s14");
    let mut wire = fixture.topic("t", &[]);
    assert_eq!(wire.produce("t", 0, &valid_batch()).unwrap(), (0, 0));
    let zstd = zstd::encode_all(std::io::repeat(0).take_some(1 << 30), 3).unwrap();
    let gzip = gzip_of(500 << 20);
    let snappy_claim = [0xFF, 0xFF, 0xFF, 0xFF, 0x0F, 0, 0, 0];
    let lz4_claim: Vec<u8> = [
        &[0x04, 0x22, 0x4D, 0x18, 0x68, 0x40][..],
        &u64::MAX.to_le_bytes()[..],
        &[0x00, 0xFF, 0xFF, 0xFF, 0x7F, 1, 2, 3],
    ]
    .concat();
    let rows: Vec<(&str, i16, Vec<u8>)> = vec![
        ("zstd, 1 GiB of zeros", 4, zstd),
        ("gzip, 500 MiB of zeros", 1, gzip),
        ("snappy that claims 4 GiB", 2, snappy_claim.to_vec()),
        ("lz4 that claims more than there is", 3, lz4_claim),
        ("gzip cut short", 1, vec![0x1F, 0x8B, 8, 0, 0, 0]),
        ("invalid zstd", 4, b"this is no frame".to_vec()),
        ("invalid snappy", 2, vec![0xFF; 40]),
        ("invalid lz4", 3, vec![0; 40]),
        ("nothing at all", 4, Vec::new()),
    ];
    for (name, codec, section) in rows {
        let malformed = with_header(codec, 1, now_ms(), &section);
        let before = fixture.resident();
        let (code, _) = wire.produce("t", 0, &malformed).unwrap();
        assert!([CORRUPT, TOO_LARGE, INVALID_RECORD].contains(&code), "{name}: error {code}");
        let grown = fixture.resident().saturating_sub(before);
        // The output doubles up to 64 MiB, and the allocator may keep the smaller buffers.
        assert!(grown < GROWTH_MAX + (128 << 20), "{name}: grew by {grown} bytes");
    }
    assert_eq!(wire.produce("t", 0, &valid_batch()).unwrap(), (0, 3), "a bomb was appended");
    fixture.finish();
}

/// Limits an infinite reader to a fixed length.
trait TakeSome: std::io::Read + Sized {
    fn take_some(self, bytes: u64) -> std::io::Take<Self> {
        self.take(bytes)
    }
}

impl TakeSome for std::io::Repeat {}

fn gzip_of(zeros: usize) -> Vec<u8> {
    use std::io::Write;
    let mut out = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
    let block = vec![0; 1 << 20];
    for _ in 0..zeros >> 20 {
        out.write_all(&block).unwrap();
    }
    out.finish().unwrap()
}

#[test]
fn s15_oversized_batches_are_rejected() {
    let fixture = Fixture::start("s15");
    let mut wire = fixture.topic("default", &[]);
    assert_eq!(wire.create_topic("small", 1, &[("max.message.bytes", "1000")]).unwrap(), 0);
    let of = |bytes: usize| batch::batch(&[record(0, b"k", &vec![7; bytes])], now_ms());
    let overhead = of(500_000).len() - 500_000;
    let largest = 1_048_588 - overhead;
    let rows = [
        ("default", largest, 0),
        ("default", largest + 1, TOO_LARGE),
        ("default", 8 << 20, TOO_LARGE),
        ("small", 900, 0),
        ("small", 1_000, TOO_LARGE),
    ];
    for (topic, bytes, code) in rows {
        let response = wire.produce(topic, 0, &of(bytes)).unwrap();
        assert_eq!(response.0, code, "{bytes} bytes to {topic}");
    }
    fixture.finish();
}

#[test]
fn s16_out_of_range_timestamps_are_rejected() {
    let fixture = Fixture::start("s16");
    let mut wire = fixture.topic("timed", &[]);
    let settings =
        [("message.timestamp.before.max.ms", "60000"), ("message.timestamp.after.max.ms", "60000")];
    assert_eq!(wire.create_topic("strict", 1, &settings).unwrap(), 0);
    assert_eq!(
        wire.create_topic("stamped", 1, &[("message.timestamp.type", "LogAppendTime")]).unwrap(),
        0
    );
    let hour = 3_600_000;
    let rows = [
        ("timed", 0, 0),
        ("timed", hour / 2, 0),
        ("timed", 2 * hour, INVALID_TIMESTAMP),
        ("timed", 1 << 50, INVALID_TIMESTAMP),
        ("timed", -1_000 * hour, 0),
        ("strict", 30_000, 0),
        ("strict", 120_000, INVALID_TIMESTAMP),
        ("strict", -120_000, INVALID_TIMESTAMP),
        ("strict", -2 * now_ms(), INVALID_TIMESTAMP),
        ("stamped", 1 << 50, 0),
    ];
    for (topic, ahead, code) in rows {
        let batch = batch::batch(&[record(0, b"k", b"v")], now_ms() + ahead);
        let response = wire.produce(topic, 0, &batch).unwrap();
        assert_eq!(response.0, code, "{ahead} ms ahead to {topic}");
    }
    // The batch header has only the first and the largest timestamp.
    let mut older = vec![0];
    // The record's fields: timestamp delta, offset delta, key length, value length, header count.
    for field in [-hour, 1, -1, -1, 0] {
        varint(field, &mut older);
    }
    let batch = batch::batch(&[record(0, b"k", b"v"), sized(&older)], now_ms());
    assert_eq!(wire.produce("timed", 0, &batch).unwrap().0, 0);
    assert_eq!(wire.produce("strict", 0, &batch).unwrap().0, INVALID_TIMESTAMP);
    fixture.finish();
}
