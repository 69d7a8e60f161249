use protocol::batch::builder::BatchBuilder;
use protocol::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};

use super::*;

fn batch(base: i64, count: i64, codec: Compression) -> Vec<u8> {
    let mut builder = BatchBuilder::new(codec);
    builder.set_offset_and_epoch(Offset::new(base).unwrap(), LeaderEpoch::ZERO);
    for nth in 0..count {
        builder.append(None, Some(&(base + nth).to_be_bytes()), &[], 7).unwrap();
    }
    let mut bytes = Vec::new();
    builder.build(&mut bytes).unwrap();
    bytes
}

fn parse_from(bytes: Vec<u8>, from: i64) -> Result<ParsedRecords, String> {
    parse_without(bytes, from, &[])
}

fn parse_without(
    bytes: Vec<u8>,
    from: i64,
    aborted: &[AbortedTransaction],
) -> Result<ParsedRecords, String> {
    parse((&Rc::from("t"), 0), (&bytes.into(), aborted), from)
}

fn offsets(parsed: &ParsedRecords) -> Vec<i64> {
    parsed.fetched.iter().flat_map(Fetched::records).map(|record| record.offset).collect()
}

#[test]
fn records_below_fetch_offset_are_skipped() {
    for codec in [
        Compression::None,
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ] {
        let bytes = [batch(0, 5, codec), batch(5, 5, codec)].concat();
        let parsed = parse_from(bytes, 3).unwrap();
        assert_eq!((offsets(&parsed), parsed.next), ((3..10).collect(), Some(10)), "{codec:?}");
    }
}

#[test]
fn truncated_batch_is_ignored_and_flagged_if_first() {
    let (first, second) = (batch(0, 5, Compression::None), batch(5, 5, Compression::None));
    for cut in 1..second.len() {
        let bytes = [&first[..], &second[..cut]].concat();
        let parsed = parse_from(bytes, 0).unwrap();
        assert_eq!((parsed.next, parsed.is_truncated), (Some(5), false), "{cut}");
        let parsed = parse_from(second[..cut].to_vec(), 5).unwrap();
        assert_eq!((parsed.next, parsed.is_truncated), (None, true), "{cut}");
    }
    let nothing = parse_from(Vec::new(), 0).unwrap();
    assert_eq!((nothing.next, nothing.is_truncated), (None, false));
}

#[test]
fn flipped_bytes_are_detected_without_panic() {
    let whole = batch(0, 5, Compression::Zstd);
    for at in 0..whole.len() {
        let mut bytes = whole.clone();
        bytes[at] ^= 0x41;
        let outcome = parse_from(bytes, 0);
        // The checksum does not cover the base offset, length and leader epoch.
        let may_pass = at < 16;
        let noticed = outcome.map_or(true, |parsed| offsets(&parsed) != [0, 1, 2, 3, 4]);
        assert!(noticed || may_pass, "byte {at}");
    }
}

/// Builds a transactional batch with two records.
fn transactional_batch(base: i64, producer: i64) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.set_offset_and_epoch(Offset::new(base).unwrap(), LeaderEpoch::ZERO);
    builder.set_producer(ProducerId::new(producer).unwrap(), ProducerEpoch::ZERO, 0);
    builder.set_transactional();
    for _ in 0..2 {
        builder.append(None, Some(b"v"), &[], 7).unwrap();
    }
    let mut bytes = Vec::new();
    builder.build(&mut bytes).unwrap();
    bytes
}

fn marker_batch(base: i64, producer: i64, marker: ControlMarker) -> Vec<u8> {
    let producer = (ProducerId::new(producer).unwrap(), ProducerEpoch::ZERO);
    let mut builder = BatchBuilder::marker(marker, producer, 0, 7);
    builder.set_offset_and_epoch(Offset::new(base).unwrap(), LeaderEpoch::ZERO);
    let mut bytes = Vec::new();
    builder.build(&mut bytes).unwrap();
    bytes
}

#[test]
fn only_records_of_aborted_transactions_are_skipped() {
    // Producer 7 aborts, commits, and aborts again; 8 commits; 9 writes without a transaction.
    let log = [
        transactional_batch(0, 7),
        transactional_batch(2, 8),
        transactional_batch(4, 7),
        marker_batch(6, 7, ControlMarker::Abort),
        transactional_batch(7, 7),
        marker_batch(9, 8, ControlMarker::Commit),
        marker_batch(10, 7, ControlMarker::Commit),
        batch(11, 2, Compression::None),
        transactional_batch(13, 7),
        marker_batch(15, 7, ControlMarker::Abort),
    ];
    // Some brokers do not sort the list of aborted transactions.
    let aborted = [13, 0].map(|first_offset| AbortedTransaction { producer_id: 7, first_offset });
    let shown = [2, 3, 7, 8, 11, 12];
    for (skipped, from) in [(0, 0), (1, 2), (2, 4), (5, 9)] {
        let parsed = parse_without(log[skipped..].concat(), from, &aborted).unwrap();
        let expected: Vec<i64> = shown.into_iter().filter(|offset| *offset >= from).collect();
        assert_eq!((offsets(&parsed), parsed.next), (expected, Some(16)), "from {from}");
    }
    let all = parse_from(log.concat(), 0).unwrap();
    assert_eq!(
        offsets(&all).len(),
        12,
        "without a list of aborted transactions, only markers are skipped"
    );
}

#[test]
fn first_timestamp_decompresses_only_small_batches() {
    for (value_bytes, expected) in [(100, 7), (1 << 20, 8)] {
        let (mut builder, mut bytes) = (BatchBuilder::new(Compression::Zstd), Vec::new());
        for timestamp in [7, 8] {
            builder.append(None, Some(&vec![0; value_bytes]), &[], timestamp).unwrap();
        }
        builder.build(&mut bytes).unwrap();
        assert_eq!(first_timestamp(&bytes, &[], 0), Some(ControlFlow::Break(expected)));
        assert_eq!(first_timestamp(&bytes, &[], 2), Some(ControlFlow::Continue(2)));
    }
}
