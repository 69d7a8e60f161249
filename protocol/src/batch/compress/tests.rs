//! Codec tests: round trips, other clients' framings, truncation, false lengths and decompression
//! bombs.

use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use proptest::prelude::*;

use super::*;

const CODECS: [Compression; 4] =
    [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

/// Generates compressible text with pseudo-random content, so that blocks differ.
fn text(bytes: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(bytes + 64);
    let mut state = 7_u64;
    while out.len() < bytes {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        out.extend_from_slice(format!("{{\"user\":{},\"ok\":true}}\n", state >> 50).as_bytes());
    }
    out.truncate(bytes);
    out
}

fn packed(codec: Compression, input: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    compress(codec, input, None, &mut out).unwrap();
    out
}

#[test]
fn every_input_size_round_trips() {
    for codec in Compression::ALL {
        for size in [0, 1, 2, 100, 32 * 1024, 32 * 1024 + 1, 65_536, 65_537, 1_000_000] {
            let input = text(size);
            let packed = packed(codec, &input);
            let limit = output_limit(packed.len());
            assert_eq!(decompress(codec, &packed, limit).unwrap(), input, "{codec:?} {size}");
            // The limit is exact.
            assert_eq!(decompress(codec, &packed, size).unwrap(), input, "{codec:?} {size}");
            if size > 0 {
                let rejected = Err(DecompressError::TooLarge { limit_bytes: size - 1 });
                assert_eq!(decompress(codec, &packed, size - 1), rejected, "{codec:?} {size}");
            }
        }
    }
}

#[test]
fn only_kafka_compression_levels_are_accepted() {
    let input = text(5_000);
    let valid = [
        (Compression::Gzip, vec![-1, 1, 6, 9]),
        (Compression::Lz4, vec![1, 9, 17]),
        (Compression::Zstd, vec![-131_072, -5, 0, 3, 19, 22]),
    ];
    for (codec, levels) in valid {
        for level in levels {
            let mut out = Vec::new();
            compress(codec, &input, Some(level), &mut out).unwrap();
            assert_eq!(decompress(codec, &out, 5_000).unwrap(), input, "{codec:?} {level}");
        }
    }
    let invalid = [
        (Compression::None, 0),
        (Compression::Snappy, 1),
        (Compression::Gzip, 0),
        (Compression::Gzip, 10),
        (Compression::Lz4, 0),
        (Compression::Lz4, 18),
        (Compression::Zstd, 23),
        (Compression::Zstd, -131_073),
    ];
    for (codec, level) in invalid {
        let rejected = Err(CompressError::Level { codec: codec.name(), level });
        assert_eq!(compress(codec, &input, Some(level), &mut Vec::new()), rejected);
    }
}

#[test]
fn codec_names_and_ids_round_trip() {
    for codec in Compression::ALL {
        assert_eq!(Compression::from_id(codec.id()), Some(codec));
        assert_eq!(Compression::from_name(codec.name()), Some(codec));
    }
    assert_eq!(Compression::from_name("uncompressed"), Some(Compression::None));
    for unknown in ["", "GZIP", "producer", "br"] {
        assert_eq!(Compression::from_name(unknown), None);
    }
    for unknown in [-1, 5, 6, 7, 8] {
        assert_eq!(Compression::from_id(unknown), None);
    }
}

#[test]
fn truncated_streams_are_rejected() {
    let input = text(3_000);
    for codec in [Compression::Gzip, Compression::Lz4, Compression::Zstd] {
        let whole = packed(codec, &input);
        for cut in 0..whole.len() {
            let error =
                decompress(codec, &whole[..cut], 10_000).expect_err("truncated input must fail");
            assert!(
                matches!(error, DecompressError::Truncated | DecompressError::Corrupt(_)),
                "{codec:?} {cut} {error}"
            );
        }
    }
    // Framed snappy has no end mark, so truncation between blocks yields a valid shorter stream;
    // the batch's record count then exposes it. Raw snappy declares its length.
    let raw = snap::raw::Encoder::new().compress_vec(&input).unwrap();
    for cut in 0..raw.len() {
        assert!(decompress(Compression::Snappy, &raw[..cut], 10_000).is_err(), "{cut}");
    }
    let framed = packed(Compression::Snappy, &input);
    for cut in 17..framed.len() {
        let truncated = decompress(Compression::Snappy, &framed[..cut], 10_000);
        assert_eq!(truncated, Err(DecompressError::Truncated), "{cut}");
    }
}

#[test]
fn snappy_is_read_in_every_framing() {
    let input = text(100_000);
    let raw = snap::raw::Encoder::new().compress_vec(&input).unwrap();
    assert_eq!(decompress(Compression::Snappy, &raw, 100_000).unwrap(), input);

    // Two concatenated framed streams, each with its own header.
    let framed = packed(Compression::Snappy, &input);
    let joined = [framed.clone(), framed].concat();
    let twice = decompress(Compression::Snappy, &joined, 200_000).unwrap();
    assert_eq!(twice, [input.clone(), input.clone()].concat());
    let rejected = Err(DecompressError::TooLarge { limit_bytes: 199_999 });
    assert_eq!(decompress(Compression::Snappy, &joined, 199_999), rejected);

    // A frame that the Java library wrote: version 1, compatible with 1, one block.
    let java = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01\0\0\0\x0f\x0d\x30\x18\0\0\0\x01\x0csdfdsf\0";
    let record = [0x18, 0, 0, 0, 1, 0x0c, b's', b'd', b'f', b'd', b's', b'f', 0];
    assert_eq!(decompress(Compression::Snappy, java, 100).unwrap(), record);
}

#[test]
fn snappy_rejects_false_declared_lengths() {
    // Declared lengths of 64 MiB, 1 GiB and 4 GiB - 1, followed by almost no data.
    let cases: [(&[u8], DecompressError); 4] = [
        (
            &[0x80, 0x80, 0x80, 0x20, 0],
            DecompressError::Corrupt("snappy block with an invalid length"),
        ),
        (&[0x80, 0x80, 0x80, 0x80, 0x04, 0], DecompressError::TooLarge { limit_bytes: 64 << 20 }),
        (&[0xff, 0xff, 0xff, 0xff, 0x0f, 0], DecompressError::TooLarge { limit_bytes: 64 << 20 }),
        (&[0xff, 0xff, 0xff, 0xff, 0xff], DecompressError::Corrupt("snappy block")),
    ];
    for (claim, expected) in cases {
        let rejected = Err(expected);
        assert_eq!(decompress(Compression::Snappy, claim, 64 << 20), rejected);
        let length = u32::try_from(claim.len()).unwrap().to_be_bytes();
        let framed = [b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01", &length[..], claim].concat();
        assert_eq!(decompress(Compression::Snappy, &framed, 64 << 20), rejected);
    }
    let long_block = [b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01", &[255; 4][..], b"x"].concat();
    let cut = Err(DecompressError::Truncated);
    assert_eq!(decompress(Compression::Snappy, &long_block, 64 << 20), cut);
}

fn lz4_with(info: FrameInfo, input: &[u8]) -> Vec<u8> {
    let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
    encoder.write_all(input).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn lz4_writes_standard_frames_and_reads_all_frame_options() {
    let input = text(300_000);
    for length in [0, 100, input.len()] {
        let ours = packed(Compression::Lz4, &input[..length]);
        assert_eq!(ours[..6], [0x04, 0x22, 0x4d, 0x18, 0x60, 0x40], "{length} bytes");
    }

    let shapes = [
        FrameInfo::new().block_checksums(true),
        FrameInfo::new().content_checksum(true),
        FrameInfo::new().content_size(Some(300_000)),
        FrameInfo::new().block_size(BlockSize::Max4MB).content_checksum(true),
        FrameInfo::new().block_mode(BlockMode::Linked),
    ];
    for info in shapes {
        let linked = info.block_mode == BlockMode::Linked;
        let frame = lz4_with(info, &input);
        assert_eq!(decompress(Compression::Lz4, &frame, 300_000).unwrap(), input);
        let framing = check_framing(Compression::Lz4, &frame);
        assert_eq!(framing.is_err(), linked, "{framing:?}");
    }
}

#[test]
fn lz4_needs_memory_for_the_contents_of_a_block_and_not_for_its_largest_size() {
    let large_blocks = || FrameInfo::new().block_size(BlockSize::Max4MB);
    let (input, mut output) = (text(30_000), Vec::new());
    decompress_into(Compression::Lz4, &lz4_with(large_blocks(), &input), 8 << 20, &mut output)
        .unwrap();
    assert_eq!(output, input);
    assert!(output.capacity() <= 16 * input.len(), "{}", output.capacity());

    let zeros = vec![0; 3 << 20];
    let frame = lz4_with(large_blocks(), &zeros);
    assert_eq!(decompress(Compression::Lz4, &frame, zeros.len()).unwrap(), zeros);
    let limit_bytes = zeros.len() - 1;
    assert_eq!(
        decompress(Compression::Lz4, &frame, limit_bytes),
        Err(DecompressError::TooLarge { limit_bytes })
    );
}

#[test]
fn lz4_rejects_trailing_bytes_and_invalid_headers() {
    use DecompressError as E;
    let frame = packed(Compression::Lz4, &text(1_000));
    let twice = [frame.clone(), frame.clone()].concat();
    let changed = |at: usize, to: u8| {
        let mut bytes = frame.clone();
        bytes[at] = to;
        bytes
    };
    let cases = [
        ("second frame", twice, E::Trailing { trailing_bytes: frame.len() }),
        ("trailing byte", [&frame[..], &[0]].concat(), E::Trailing { trailing_bytes: 1 }),
        ("wrong magic", changed(0, 5), E::Corrupt("lz4 magic")),
        ("skippable frame", [0x50, 0x2a, 0x4d, 0x18, 0, 0, 0, 0].to_vec(), E::Corrupt("lz4 magic")),
        ("version 2", changed(4, 0xa0), E::Corrupt("lz4 frame version")),
        ("dictionary", changed(4, 0x61), E::Unsupported("lz4 dictionary")),
        ("block size 3", changed(5, 0x30), E::Corrupt("lz4 block size")),
        ("header checksum", changed(6, frame[6] ^ 1), E::Corrupt("lz4 header checksum")),
        ("block of 2 GiB", changed(10, 0x7f), E::Corrupt("lz4 block larger than its frame allows")),
    ];
    for (name, bytes, expected) in cases {
        assert_eq!(decompress(Compression::Lz4, &bytes, 1 << 20), Err(expected), "{name}");
    }
}

/// Recomputes the frame header checksum.
fn seal_lz4(frame: &mut [u8]) {
    let end = if frame[4] & 0x08 != 0 { 14 } else { 6 };
    frame[end] = (twox_hash::XxHash32::oneshot(0, &frame[4..end]) >> 8) as u8;
}

#[test]
fn lz4_verifies_checksums_and_content_size() {
    use DecompressError as E;
    let input = text(1_000);
    let info = FrameInfo::new().content_size(Some(1_000)).content_checksum(true);
    let good = lz4_with(info.block_checksums(true), &input);
    assert_eq!(decompress(Compression::Lz4, &good, 1_000).unwrap(), input);
    let end = good.len();
    // (position of the byte to corrupt, expected error)
    let cases = [
        (14, E::Corrupt("lz4 header checksum")),
        (end - 9, E::Corrupt("lz4 block checksum")),
        (end - 1, E::Corrupt("lz4 content checksum")),
    ];
    for (at, expected) in cases {
        let mut bytes = good.clone();
        bytes[at] ^= 1;
        assert_eq!(decompress(Compression::Lz4, &bytes, 1_000), Err(expected), "{at}");
    }
    let claims = [
        (999, E::Corrupt("lz4 content size")),
        (0, E::Corrupt("lz4 content size")),
        (1_001, E::Corrupt("lz4 content size")),
        (64 << 20, E::Corrupt("lz4 content size")),
        ((64 << 20) + 1, E::TooLarge { limit_bytes: 64 << 20 }),
        (u64::MAX, E::TooLarge { limit_bytes: 64 << 20 }),
    ];
    for (claim, expected) in claims {
        let mut bytes = good.clone();
        bytes[6..14].copy_from_slice(&claim.to_le_bytes());
        seal_lz4(&mut bytes);
        assert_eq!(decompress(Compression::Lz4, &bytes, 64 << 20), Err(expected), "{claim}");
    }
}

#[test]
fn lz4_rejects_out_of_bounds_matches_and_literals() {
    // No literals, then a 19-byte match at distance 1, before any output exists.
    let before_the_start = [0x0f, 1, 0, 0];
    // One literal, then a match at distance 2.
    let before_the_literal = [0x10, b'a', 2, 0, 0];
    // A match at the invalid distance 0; a literal run that extends past the block.
    let no_distance = [0x10, b'a', 0, 0, 0];
    let past_the_end = [0xf0, 255, 255, 1, b'a'];
    let blocks: [&[u8]; 4] = [&before_the_start, &before_the_literal, &no_distance, &past_the_end];
    for block in blocks {
        for flags in [0x60, 0x40] {
            let mut frame = vec![0x04, 0x22, 0x4d, 0x18, flags, 0x70, 0];
            seal_lz4(&mut frame);
            frame.extend_from_slice(&u32::try_from(block.len()).unwrap().to_le_bytes());
            frame.extend_from_slice(block);
            frame.extend_from_slice(&[0; 4]);
            let corrupt = Err(DecompressError::Corrupt("lz4 block"));
            assert_eq!(decompress(Compression::Lz4, &frame, 1 << 20), corrupt, "{block:?}");
        }
    }
}

#[test]
fn lz4_decoding_matches_the_library() {
    use std::io::Read as _;
    for size in [0, 1, 70_000, 300_000] {
        let input = text(size);
        for mode in [BlockMode::Independent, BlockMode::Linked] {
            let frame = lz4_with(FrameInfo::new().block_mode(mode), &input);
            let mut theirs = Vec::new();
            lz4_flex::frame::FrameDecoder::new(&frame[..]).read_to_end(&mut theirs).unwrap();
            assert_eq!(decompress(Compression::Lz4, &frame, size).unwrap(), theirs);
        }
    }
}

#[test]
fn zstd_rejects_windows_above_the_limit() {
    // Window log 27 is 128 MiB. The frame has a single one-byte raw block.
    let frame =
        |window_log: u8| [0x28, 0xb5, 0x2f, 0xfd, 0x00, (window_log - 10) << 3, 0x09, 0, 0, b'x'];
    assert_eq!(decompress(Compression::Zstd, &frame(27), 100).unwrap(), b"x");
    for window_log in [28, 31] {
        let rejected = Err(DecompressError::Unsupported("a zstd window above 128 MiB"));
        assert_eq!(decompress(Compression::Zstd, &frame(window_log), 100), rejected);
    }
}

#[test]
fn concatenated_gzip_and_zstd_streams_decode_as_one() {
    for codec in [Compression::Gzip, Compression::Zstd] {
        let both = [packed(codec, b"first "), packed(codec, b"second")].concat();
        assert_eq!(decompress(codec, &both, 100).unwrap(), b"first second", "{codec:?}");
        let trailing = [packed(codec, b"first"), vec![1, 2, 3]].concat();
        assert!(decompress(codec, &trailing, 100).is_err(), "{codec:?}");
    }
}

#[test]
fn empty_input_is_rejected_by_every_codec() {
    for codec in CODECS {
        assert!(decompress(codec, &[], 100).is_err(), "{codec:?}");
    }
    assert!(decompress(Compression::None, &[], 100).unwrap().is_empty());
}

#[test]
fn output_limit_grows_with_input_up_to_the_cap() {
    let cases = [
        (0, 1 << 20),
        (1, (1 << 20) + 100),
        (32 << 10, (1 << 20) + (3200 << 10)),
        (usize::MAX, 64 << 20),
    ];
    for (input, expected) in cases {
        assert_eq!(output_limit(input), expected, "{input}");
    }
}

#[test]
fn errors_map_to_kafka_error_codes() {
    let too_large = DecompressError::TooLarge { limit_bytes: 1 };
    assert_eq!(too_large.code(), ErrorCode::MessageTooLarge);
    for error in [
        DecompressError::Truncated,
        DecompressError::Corrupt("x"),
        DecompressError::Trailing { trailing_bytes: 1 },
        DecompressError::Unsupported("x"),
    ] {
        assert_eq!(error.code(), ErrorCode::CorruptMessage);
    }
}

proptest! {
    #[test]
    fn random_input_never_exceeds_the_output_limit(
        bytes in proptest::collection::vec(any::<u8>(), 0..600), limit in 0_usize..2_000,
    ) {
        for codec in CODECS {
            let mut out = Vec::new();
            let done = decompress_into(codec, &bytes, limit, &mut out);
            prop_assert!(done.is_err() || out.len() <= limit);
            prop_assert!(out.len() <= limit);
            let _framing = check_framing(codec, &bytes);
        }
    }

    #[test]
    fn mutated_streams_never_panic_or_exceed_the_limit(
        size in 0_usize..3_000, at: prop::sample::Index, to: u8, codec in 0_usize..4,
    ) {
        let codec = CODECS[codec];
        let mut bytes = packed(codec, &text(size));
        let at = at.index(bytes.len());
        bytes[at] = to;
        let mut out = Vec::new();
        let _done = decompress_into(codec, &bytes, 2_000, &mut out);
        prop_assert!(out.len() <= 2_000);
    }
}
