//! Tests native frames: round trips, compatibility with earlier releases, and malformed input.

use flatbuffers::FlatBufferBuilder;
use proptest::prelude::*;

use super::error_response::ErrorResponse;
use super::generated::corelog::native as generated;
use super::metadata::TopicRef;
use super::visit::visit;
use super::*;
use crate::epoch::LeaderEpoch;
use crate::error_code::ErrorCode;
use crate::ids::{PartitionIndex, TopicId, TopicPartition};
use crate::offset::Offset;

mod samples;

use samples::{ENTRIES, SAMPLES};

/// Recomputes the checksum after the prefix or header was modified.
fn seal(bytes: &mut [u8]) {
    let header_bytes = u32::from_le_bytes(*bytes[16..].first_chunk().unwrap()) as usize;
    let end = (PREFIX_BYTES + header_bytes).min(bytes.len());
    let crc = crate::crc::crc32c_append(crate::crc::crc32c(&bytes[..20]), &bytes[24..end]);
    bytes[20..24].copy_from_slice(&crc.to_le_bytes());
}

#[test]
fn every_message_round_trips() {
    let mut encoder = Encoder::new();
    for (name, write, check) in SAMPLES {
        let bytes = write(&mut encoder);
        assert_eq!(frame_size(&bytes, FRAME_BYTES_MAX), Ok(Some(bytes.len())), "{name}");
        let frame = Frame::parse(&bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
        check(&frame);
        visit(&bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
    }
}

#[test]
fn every_kind_has_a_sample_in_each_direction() {
    let mut encoder = Encoder::new();
    let seen: Vec<_> = SAMPLES
        .iter()
        .map(|(_, write, _)| write(&mut encoder))
        .map(|bytes| Frame::parse(&bytes).map(|it| (it.kind(), it.is_response())).unwrap())
        .collect();
    for kind in Kind::ALL {
        assert!(*kind == Kind::Raft || seen.contains(&(*kind, true)), "{kind:?} response");
        assert!(*kind == Kind::Error || seen.contains(&(*kind, false)), "{kind:?} request");
        assert_eq!(Kind::new(kind.number()), Some(*kind));
    }
}

/// Frames written by protocol version 1, one per line: the sample name and the bytes in hex. Lines
/// may be added but never changed, because these frames must always remain readable.
const GOLDEN: &str = include_str!("tests/golden.txt");

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    assert!(text.len().is_multiple_of(2));
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
        .collect()
}

#[test]
fn frames_from_earlier_releases_still_decode() {
    let golden: Vec<_> =
        GOLDEN.lines().map(|line| line.split_once(' ').expect("a name and bytes")).collect();
    let mut encoder = Encoder::new();
    let mut missing = String::new();
    for (name, write, check) in SAMPLES {
        let lines: Vec<_> = golden.iter().filter(|(it, _)| it == name).collect();
        if lines.is_empty() {
            missing += &format!("{name} {}\n", hex(&write(&mut encoder)));
        }
        for (_, bytes) in lines {
            let bytes = unhex(bytes);
            check(&Frame::parse(&bytes).unwrap_or_else(|error| panic!("{name}: {error}")));
        }
    }
    assert!(missing.is_empty(), "golden.txt lacks:\n{missing}");
    assert!(golden.iter().all(|(name, _)| SAMPLES.iter().any(|(it, ..)| it == name)));
}

#[test]
fn unknown_fields_from_later_releases_are_ignored() {
    // An InitProducer response with two known and two unknown fields.
    let mut builder = FlatBufferBuilder::new();
    let text = builder.create_string("from the future");
    let start = builder.start_table();
    builder.push_slot::<i64>(4, 77, -1);
    builder.push_slot::<i16>(6, 3, -1);
    builder.push_slot::<i64>(8, 99, 0);
    builder.push_slot_always(10, text);
    let end = builder.end_table(start);
    builder.finish(end, None);
    let header = builder.finished_data();
    let bytes = raw_frame(Kind::InitProducer.number(), 1, header, &[]);
    let frame = Frame::parse(&bytes).unwrap();
    let response = producer::InitProducerResponse::read(&frame).unwrap();
    assert_eq!(response, producer::InitProducerResponse { producer_id: 77, producer_epoch: 3 });
}

#[test]
fn fields_that_an_earlier_release_lacks_have_their_defaults() {
    let mut builder = FlatBufferBuilder::new();
    let start = builder.start_table();
    let end = builder.end_table(start);
    builder.finish(end, None);
    let header = builder.finished_data().to_vec();
    let read = |kind: Kind, flags: u16| raw_frame(kind.number(), flags, &header, &[]);

    let bytes = read(Kind::Produce, 0);
    let request = produce::ProduceRequestView::read(&Frame::parse(&bytes).unwrap()).unwrap();
    assert_eq!((request.acks(), request.timeout_ms(), request.len()), (-1, 30_000, 0));
    let bytes = read(Kind::Hello, 1);
    let response = handshake::HandshakeResponse::read(&Frame::parse(&bytes).unwrap()).unwrap();
    assert_eq!((response.broker_id, response.lanes, response.frame_bytes_max), (-1, 1, 16 << 20));
    let bytes = read(Kind::Metadata, 0);
    let request = metadata::MetadataRequestView::read(&Frame::parse(&bytes).unwrap()).unwrap();
    assert!(request.partitions() && !request.all() && !request.create());
}

/// Builds a frame around an arbitrary header.
fn raw_frame(kind: u16, flags: u16, header: &[u8], payload: &[u8]) -> Vec<u8> {
    let mut header = header.to_vec();
    header.resize(header.len().next_multiple_of(8), 0);
    let mut bytes = Vec::new();
    let size = u32::try_from(PREFIX_BYTES + header.len() + payload.len()).unwrap();
    bytes.extend_from_slice(&size.to_le_bytes());
    bytes.extend_from_slice(&kind.to_le_bytes());
    bytes.extend_from_slice(&flags.to_le_bytes());
    bytes.extend_from_slice(&5_u64.to_le_bytes());
    bytes.extend_from_slice(&u32::try_from(header.len()).unwrap().to_le_bytes());
    bytes.extend_from_slice(&[0; 4]);
    bytes.extend_from_slice(&header);
    bytes.extend_from_slice(payload);
    seal(&mut bytes);
    bytes
}

#[test]
fn invalid_sizes_are_rejected_from_the_prefix_alone() {
    let prefix = |frame_bytes: u32, header_bytes: u32| {
        let mut bytes = [0_u8; PREFIX_BYTES];
        bytes[..4].copy_from_slice(&frame_bytes.to_le_bytes());
        bytes[16..20].copy_from_slice(&header_bytes.to_le_bytes());
        frame_size(&bytes, FRAME_BYTES_MAX)
    };
    assert_eq!(prefix(32, 8), Ok(Some(32)));
    assert_eq!(prefix(16 << 20, 4 << 20), Ok(Some(16 << 20)));
    let invalid_sizes = [
        (0, 0),
        (24, 0),
        (31, 8),
        (32, 16),
        (32, 7),
        (40, 12),
        ((16 << 20) + 1, 8),
        (u32::MAX, 8),
        (16 << 20, (4 << 20) + 8),
        (32, u32::MAX),
        // Other protocols: "GET / HT", a TLS hello, a Kafka request.
        (u32::from_le_bytes(*b"GET "), u32::from_le_bytes(*b"Host")),
        (0x0100_0316, 8),
    ];
    for (frame_bytes, header_bytes) in invalid_sizes {
        let size = FrameError::Size { frame_bytes, header_bytes };
        assert_eq!(prefix(frame_bytes, header_bytes), Err(size));
        assert!(size.is_fatal());
    }
    assert_eq!(frame_size(&[1; PREFIX_BYTES - 1], FRAME_BYTES_MAX), Ok(None));
    // A smaller limit, as used before a peer has identified itself.
    let bytes = raw_frame(1, 0, &[0; 8], &[0; 100]);
    assert!(frame_size(&bytes, 131).is_err());
    assert_eq!(frame_size(&bytes, 132), Ok(Some(132)));
}

#[test]
fn malformed_frames_are_rejected() {
    let (_, write, _) = SAMPLES.iter().find(|(name, ..)| *name == "produce_request").unwrap();
    let good = write(&mut Encoder::new());
    let changed = |at: usize, to: u8, sealed: bool| {
        let mut bytes = good.clone();
        bytes[at] = to;
        if sealed {
            seal(&mut bytes);
        }
        visit(&bytes).expect_err("the frame is malformed")
    };
    assert_eq!(changed(4, 250, true), FrameError::UnknownKind { number: 250, correlation: 7 });
    assert_eq!(changed(6, 2, true), FrameError::Flags { flags: 2 });
    assert_eq!(changed(7, 1, true), FrameError::Flags { flags: 0x100 });
    assert!(matches!(changed(9, 1, false), FrameError::Checksum { .. }));
    assert!(matches!(changed(40, 0xff, false), FrameError::Checksum { .. }));
    assert_eq!(changed(24, 0xff, true), FrameError::Header { kind: Kind::Produce });

    let long = [&good[..], &[0]].concat();
    let incomplete = FrameError::Incomplete { frame_bytes: good.len(), actual_bytes: long.len() };
    assert_eq!(Frame::parse(&long).err(), Some(incomplete));
    for cut in 0..good.len() {
        assert!(matches!(Frame::parse(&good[..cut]), Err(FrameError::Incomplete { .. })), "{cut}");
    }

    // A Produce request whose payload is one byte shorter than its entries declare.
    let mut short = good.clone();
    short.pop();
    let size = u32::try_from(short.len()).unwrap();
    short[..4].copy_from_slice(&size.to_le_bytes());
    seal(&mut short);
    let error = visit(&short).unwrap_err();
    assert!(matches!(error, FrameError::Field { kind: Kind::Produce, .. }), "{error}");
    assert_eq!(error.code(), ErrorCode::InvalidRequest);
    assert!(!error.is_fatal());
}

#[test]
fn decoding_as_the_wrong_kind_or_direction_fails() {
    let (_, write, _) = SAMPLES.iter().find(|(name, ..)| *name == "fetch_request").unwrap();
    let bytes = write(&mut Encoder::new());
    let frame = Frame::parse(&bytes).unwrap();
    let wrong = |expected| FrameError::WrongKind { expected, actual: Kind::Fetch };
    assert_eq!(fetch::FetchResponseView::read(&frame).err(), Some(wrong(Kind::Fetch)));
    assert_eq!(produce::ProduceRequestView::read(&frame).err(), Some(wrong(Kind::Produce)));
    assert_eq!(ErrorResponse::read(&frame), Ok(None));
}

#[test]
fn oversized_payload_fails_to_encode() {
    let entry = produce::ProduceEntry { batch_bytes: 8 << 20, ..ENTRIES[0] };
    let entries = [entry, entry];
    let request = produce::ProduceRequest {
        acks: 1,
        timeout_ms: 1,
        transactional_id: None,
        entries: &entries,
    };
    let mut encoder = Encoder::new();
    assert!(matches!(request.encode(1, &mut encoder), Err(FrameError::TooLarge { .. })));
    // A payload of `PAYLOAD_BYTES_MAX` always fits.
    let entry = produce::ProduceEntry {
        batch_bytes: u32::try_from(PAYLOAD_BYTES_MAX).unwrap(),
        ..ENTRIES[0]
    };
    let request = produce::ProduceRequest {
        acks: 1,
        timeout_ms: 1,
        transactional_id: None,
        entries: &[entry],
    };
    assert!(request.encode(1, &mut encoder).is_ok());
}

#[test]
fn too_many_entries_are_rejected() {
    let entries = vec![produce::ProduceEntry { batch_bytes: 0, ..ENTRIES[0] }; ENTRIES_MAX + 1];
    let request = produce::ProduceRequest {
        acks: 1,
        timeout_ms: 1,
        transactional_id: None,
        entries: &entries,
    };
    let mut encoder = Encoder::new();
    let bytes = request.encode(1, &mut encoder).unwrap();
    let error = produce::ProduceRequestView::read(&Frame::parse(bytes).unwrap()).unwrap_err();
    assert_eq!(error, FrameError::Field { kind: Kind::Produce, what: "too many entries" });
}

#[test]
fn shared_table_amplification_is_rejected() {
    // 5,000 list entries that all point to one table: a small frame with a large apparent size.
    let mut builder = FlatBufferBuilder::new();
    let name = Some(builder.create_string("t"));
    let topic =
        generated::TopicRef::create(&mut builder, &generated::TopicRefArgs { name, id: None });
    let topics = Some(builder.create_vector(&vec![topic; 5_000]));
    let fields = generated::MetadataRequestArgs { topics, ..Default::default() };
    let root = generated::MetadataRequest::create(&mut builder, &fields);
    builder.finish(root, None);
    let bytes = raw_frame(Kind::Metadata.number(), 0, builder.finished_data(), &[]);
    assert_eq!(visit(&bytes), Err(FrameError::Header { kind: Kind::Metadata }));
}

#[test]
fn negative_partition_is_rejected_in_every_message() {
    // Partition 7 of topic 2, which the samples name, becomes partition -1.
    let mut seventh = vec![0xa0; 15];
    seventh.extend_from_slice(&[2, 7, 0, 0, 0]);
    let mut encoder = Encoder::new();
    let mut rejected = Vec::new();
    for (name, write, _) in SAMPLES {
        let mut bytes = write(&mut encoder);
        let Some(at) = bytes.windows(20).position(|it| it == seventh) else { continue };
        bytes[at + 16..at + 20].copy_from_slice(&[255; 4]);
        seal(&mut bytes);
        let error = visit(&bytes).expect_err("no partition is negative");
        assert!(matches!(error, FrameError::Field { .. }), "{name}: {error}");
        rejected.push(*name);
    }
    let expected = [
        "produce_request",
        "produce_response",
        "fetch_request",
        "replica_fetch_request",
        "replica_fetch_note",
        "replica_fetch_response",
        "fetch_response",
        "list_offsets_request",
    ];
    assert_eq!(rejected, expected);
}

#[test]
fn too_many_tables_are_rejected() {
    let mut encoder = Encoder::new();
    let topics = vec![TopicRef::Name("t"); TABLES_MAX];
    // The request itself is a table too.
    for (count, expected) in [
        (TABLES_MAX - 1, Ok(TABLES_MAX - 1)),
        (TABLES_MAX, Err(FrameError::Header { kind: Kind::Metadata })),
    ] {
        let request = metadata::MetadataRequest::describe(&topics[..count]);
        assert_eq!(visit(request.encode(1, &mut encoder).unwrap()), expected, "{count}");
    }
}

#[test]
fn handshake_carries_format_levels() {
    let mut encoder = Encoder::new();
    let request =
        handshake::HandshakeRequest { formats_known: 3, ..handshake::HandshakeRequest::default() };
    let bytes = request.encode(1, &mut encoder).unwrap().to_vec();
    assert_eq!(
        handshake::HandshakeRequest::read(&Frame::parse(&bytes).unwrap()).unwrap().formats_known,
        3
    );
    let response = handshake::HandshakeResponse {
        formats_known: 4,
        formats: 2,
        ..handshake::HandshakeResponse::default()
    };
    let bytes = response.encode(1, &mut encoder).unwrap().to_vec();
    let read = handshake::HandshakeResponse::read(&Frame::parse(&bytes).unwrap()).unwrap();
    assert_eq!((read.formats_known, read.formats), (4, 2));
}

#[test]
fn negotiation_picks_the_highest_common_version() {
    let request = handshake::HandshakeRequest {
        version_min: 2,
        version_max: 4,
        ..handshake::HandshakeRequest::default()
    };
    let cases = [(1, 1, None), (1, 2, Some(2)), (3, 9, Some(4)), (4, 4, Some(4)), (5, 9, None)];
    for (min, max, expected) in cases {
        assert_eq!(request.common_version(min, max), expected, "{min} {max}");
    }
}

proptest! {
    #[test]
    fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let _error = visit(&bytes);
    }

    #[test]
    fn garbage_headers_never_panic(
        kind in proptest::sample::select(Kind::ALL), response: bool,
        header in proptest::collection::vec(any::<u8>(), 1..300),
        payload in proptest::collection::vec(any::<u8>(), 0..20),
    ) {
        let bytes = raw_frame(kind.number(), u16::from(response), &header, &payload);
        let _error = visit(&bytes);
    }

    #[test]
    fn changed_frames_never_panic(
        sample in 0..SAMPLES.len(), changes in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..5),
    ) {
        let mut bytes = (SAMPLES[sample].1)(&mut Encoder::new());
        for (at, to) in changes {
            // Mutate kind, correlation id, header and payload. Keep the lengths valid so that
            // decoding proceeds.
            let at = 4 + at.index(bytes.len() - 4);
            if !(16..24).contains(&at) {
                bytes[at] = to;
            }
        }
        seal(&mut bytes);
        let _read = visit(&bytes);
    }
}

#[test]
fn any_bit_flip_in_prefix_or_header_is_detected() {
    let mut encoder = Encoder::new();
    for (name, write, _) in SAMPLES {
        let good = write(&mut encoder);
        let header_bytes = u32::from_le_bytes(*good[16..].first_chunk().unwrap()) as usize;
        for at in 0..PREFIX_BYTES + header_bytes {
            for bit in 0..8 {
                let mut bytes = good.clone();
                bytes[at] ^= 1 << bit;
                assert!(Frame::parse(&bytes).is_err(), "{name} {at} {bit}");
            }
        }
    }
}
