//! Message sets built by hand: every codec in both formats, and every kind of malformed input.

use proptest::collection::vec;
use proptest::prelude::*;
use twox_hash::XxHash32;

use super::*;
use crate::batch::RawBatch;
use crate::batch::compress::{compress, decompress};
use crate::batch::records::Records;

const BUDGET: usize = 1 << 20;
const CODECS: [Compression; 3] = [Compression::Gzip, Compression::Snappy, Compression::Lz4];

/// Timestamp, key and value.
type Content = (i64, Option<Vec<u8>>, Option<Vec<u8>>);

/// A message with a valid size and checksum around `body`, which begins with the magic byte.
fn framed(body: &[u8]) -> Vec<u8> {
    let size = i32::try_from(body.len() + 4).unwrap();
    [&[9; 8][..], &size.to_be_bytes(), &crc32(body).to_be_bytes(), body].concat()
}

fn message(magic: u8, attributes: u8, (timestamp, key, value): &Content) -> Vec<u8> {
    let mut body = vec![magic, attributes];
    if magic == 1 {
        body.extend(timestamp.to_be_bytes());
    }
    for field in [key, value] {
        body.extend(field.as_ref().map_or(-1, |it| i32::try_from(it.len()).unwrap()).to_be_bytes());
        body.extend(field.iter().flatten());
    }
    framed(&body)
}

fn plain(magic: u8) -> Vec<u8> {
    message(magic, 0, &(5, None, Some(b"value".to_vec())))
}

fn compressed(codec: Compression, bytes: &[u8]) -> Vec<u8> {
    let mut output = Vec::new();
    compress(codec, bytes, None, &mut output).unwrap();
    output
}

fn wrapper(magic: u8, codec: Compression, value: Vec<u8>) -> Vec<u8> {
    message(magic, codec.id().try_into().unwrap(), &(0, None, Some(value)))
}

/// Converts, validates the batch as a broker does, and returns its codec and records.
fn converted(message_set: &[u8]) -> Result<(Compression, Vec<Content>), MessageSetError> {
    let bytes = convert(message_set, &mut { BUDGET })?;
    let batch = RawBatch(&bytes).check_produced().unwrap();
    let section = decompress(batch.compression(), batch.record_bytes(), 2 * BUDGET).unwrap();
    assert_eq!(batch.walk_decompressed(&section).unwrap().max_timestamp, batch.max_timestamp());
    let records = Records::new(batch.header(), &section).map(Result::unwrap);
    let owned = |field: Option<&[u8]>| field.map(<[u8]>::to_vec);
    let contents = records.map(|it| (it.timestamp, owned(it.key), owned(it.value)));
    Ok((batch.compression(), contents.collect()))
}

#[test]
fn the_checksum_is_the_ieee_one() {
    assert_eq!(crc32(b"123456789"), 0xCBF4_3926);
}

#[test]
fn snappy_is_read_with_and_without_xerial_framing() {
    let framed = compressed(Compression::Snappy, &plain(0));
    assert!(framed.starts_with(b"\x82SNAPPY\0"));
    for value in [framed, snap::raw::Encoder::new().compress_vec(&plain(0)).unwrap()] {
        let expected = (Compression::Snappy, vec![(-1, None, Some(b"value".to_vec()))]);
        assert_eq!(converted(&wrapper(0, Compression::Snappy, value)), Ok(expected));
    }
}

#[test]
fn the_old_lz4_header_checksum_is_accepted_in_format_0_only() {
    let with_old_checksum = |magic| {
        let mut frame = compressed(Compression::Lz4, &plain(magic));
        frame[6] = XxHash32::oneshot(0, &frame[..6]).to_le_bytes()[1];
        converted(&wrapper(magic, Compression::Lz4, frame)).map(|(_, records)| records.len())
    };
    assert_eq!(with_old_checksum(0), Ok(1));
    assert_eq!(with_old_checksum(1), Err(DecompressError::Corrupt("lz4 header checksum").into()));
}

#[test]
fn malformed_message_sets_are_rejected_as_a_whole() {
    use MessageSetError as E;
    let gzip = |magic, inner: &[u8]| {
        wrapper(magic, Compression::Gzip, compressed(Compression::Gzip, inner))
    };
    let null = (0, None, None);
    for (name, second, error) in [
        ("truncated", plain(1)[..30].to_vec(), E::Length),
        ("bytes after the value", framed(&[&plain(1)[16..], &[0]].concat()), E::Length),
        ("negative size", [[0; 8], [0xfe; 8]].concat(), E::Length),
        ("another format", plain(0), E::Magic { magic: 0 }),
        ("another format inside", gzip(1, &plain(0)), E::Magic { magic: 0 }),
        ("nested", gzip(1, &gzip(1, &plain(1))), E::NestedCompression),
        ("empty wrapper", gzip(1, &[]), E::Empty),
        ("null wrapper", message(1, 1, &null), E::Empty),
        ("zstd", message(1, 4, &null), E::Codec { codec: 4 }),
        ("append time", message(1, 8, &null), E::AppendTimeFromClient),
    ] {
        assert_eq!(converted(&[plain(1), second].concat()), Err(error), "{name}");
    }
    let mut flipped = plain(0);
    *flipped.last_mut().unwrap() ^= 1;
    assert!(matches!(converted(&flipped), Err(E::Checksum { .. })));
    assert!(matches!(converted(&gzip(0, &flipped)), Err(E::Checksum { .. })));
}

#[test]
fn the_budget_covers_all_wrappers_and_calls() {
    let inner = message(1, 0, &(0, None, Some(vec![0; 100_000])));
    for codec in CODECS {
        let one = wrapper(1, codec, compressed(codec, &inner));
        let mut budget = 3 * inner.len();
        convert(&one.repeat(2), &mut budget).unwrap();
        assert_eq!(budget, inner.len());
        let error = convert(&one.repeat(2), &mut budget).unwrap_err();
        assert_eq!(error.code(), ErrorCode::MessageTooLarge, "{codec:?}");
    }
}

/// Runs of records, each with the codec that wraps it.
fn runs() -> impl Strategy<Value = Vec<(Compression, Vec<Content>)>> {
    let field = || proptest::option::of(vec(any::<u8>(), 0..40));
    let contents = vec((-1..1_i64 << 50, field(), field()), 1..5);
    vec((proptest::sample::select(&Compression::ALL[..4]), contents), 1..4)
}

fn encode(magic: u8, runs: &[(Compression, Vec<Content>)]) -> Vec<u8> {
    let run = |(codec, contents): &(Compression, Vec<Content>)| {
        let inner: Vec<u8> = contents.iter().flat_map(|it| message(magic, 0, it)).collect();
        match codec {
            Compression::None => inner,
            _ => wrapper(magic, *codec, compressed(*codec, &inner)),
        }
    };
    runs.iter().flat_map(run).collect()
}

proptest! {
    #[test]
    fn conversion_keeps_every_record_in_order(magic in 0..2_u8, runs in runs()) {
        let codec = runs.iter().map(|run| run.0).rfind(|codec| *codec != Compression::None);
        let contents = runs.iter().flat_map(|run| run.1.clone());
        let expected = contents.map(|it| (if magic == 0 { -1 } else { it.0 }, it.1, it.2));
        let expected = (codec.unwrap_or_default(), expected.collect());
        prop_assert_eq!(converted(&encode(magic, &runs)), Ok(expected));
    }

    #[test]
    fn a_changed_byte_is_rejected_or_changes_no_record(
        magic in 0..2_u8,
        runs in runs(),
        at: proptest::sample::Index,
        byte: u8,
    ) {
        let mut bytes = encode(magic, &runs);
        let original = converted(&bytes);
        *at.get_mut(&mut bytes) = byte;
        let changed = converted(&bytes);
        prop_assert!(changed.is_err() || changed == original);
    }

    #[test]
    fn arbitrary_content_behind_a_valid_checksum_does_not_panic(
        magic in 0..2_u8,
        attributes in 0..5_u8,
        bytes in vec(prop_oneof![Just(0), Just(0xff), any::<u8>()], 0..60),
    ) {
        let _result = converted(&framed(&[&[magic, attributes], &bytes[..]].concat()));
        let _result = converted(&message(magic, attributes, &(0, None, Some(bytes))));
    }
}

#[test]
fn an_oversized_message_is_rejected_before_anything_is_decompressed() {
    let gzip = wrapper(1, Compression::Gzip, compressed(Compression::Gzip, &plain(1)));
    let large = message(1, 0, &(5, None, Some(vec![0; 200])));
    assert!(!is_compressed(&large) && is_compressed(&[&large[..], &gzip].concat()));
    let mut budget = BUDGET;
    for message_set in [[&gzip[..], &large].concat(), plain(1).repeat(20)] {
        let error = convert_within(&message_set, 200, &mut budget).unwrap_err();
        assert_eq!((error.code(), budget), (ErrorCode::MessageTooLarge, BUDGET));
    }
    assert!(convert_within(&gzip, 200, &mut budget).is_ok() && budget < BUDGET);
}

#[test]
fn a_stored_message_set_keeps_the_offsets_that_compaction_has_left() {
    let at = |offset: i64, message: Vec<u8>| [&offset.to_be_bytes(), &message[8..]].concat();
    let convert = |magic, inner: [i64; 2]| {
        let inner = inner.map(|it| at(it, plain(magic))).concat();
        let outer =
            at(107, wrapper(magic, Compression::Gzip, compressed(Compression::Gzip, &inner)));
        let mut bytes = Vec::new();
        convert_stored(&outer, crate::LeaderEpoch::ZERO, &mut { BUDGET }, &mut bytes)?;
        let header = *RawBatch(&bytes).check().unwrap().header();
        Ok((header.base_offset(), header.last_offset_delta(), header.record_count()))
    };
    assert_eq!(convert(0, [102, 107]), Ok((102, 5, 2)));
    assert_eq!(convert(1, [2, 7]), Ok((102, 5, 2)));
    assert_eq!(convert(1, [7, 2]), Err(MessageSetError::Offsets));
    assert_eq!(convert(1, [0, 200]), Err(MessageSetError::Offsets));
}
