//! Tests of splitting batches and sending only their acquired records.

use protocol::batch::builder::BatchBuilder;
use protocol::{LeaderEpoch, Offset};

use runtime::Nanos;

use super::*;
use crate::coordinators::shares::settings::OffsetReset;
use crate::coordinators::shares::window::WindowConfig;
use crate::partitions::read::walk::BatchIter;

/// Builds `batches` batches of ten records each, split into pieces of `size` bytes.
fn pieces(batches: i64, compression: Compression, size: usize) -> Vec<RecordSlice> {
    let mut all = Vec::new();
    for number in 0..batches {
        let mut builder = BatchBuilder::new(compression);
        for at in 0..10_u8 {
            // The first record is a tombstone.
            let value = [at; 20];
            let value = (at > 0).then_some(&value[..]);
            builder.append(Some(&[at]), value, &[], 7 + i64::from(at)).expect("a small record");
        }
        let mut batch = Vec::new();
        builder.build(&mut batch).expect("a small batch");
        let base = Offset::new(number * 10).expect("an offset");
        protocol::batch::stamp(base, LeaderEpoch::ZERO, &mut batch);
        all.extend(batch);
    }
    all.chunks(size).map(|part| RecordSlice::Bytes(Bytes::copy_from_slice(part))).collect()
}

/// The offset, timestamp, key and value of each record.
type RecordList = Vec<(i64, i64, Vec<u8>, Option<Vec<u8>>)>;

fn decode<'a>(pieces: &'a [RecordSlice], position: &BatchPosition) -> DecodedBatch<'a> {
    DecodedBatch::of(bytes_of(pieces, &position.bytes), usize::MAX).expect("a whole batch")
}

fn decode_all(pieces: &[RecordSlice]) -> Vec<RecordList> {
    let batches = BatchIter::new(pieces).map(|position| {
        let decoded = decode(pieces, &position);
        let records = decoded.records().map(|it| {
            let key = it.key.map(<[u8]>::to_vec).unwrap_or_default();
            (it.offset, it.timestamp, key, it.value.map(<[u8]>::to_vec))
        });
        records.collect()
    });
    batches.collect()
}

#[test]
fn sparsely_acquired_batch_is_reduced_to_acquired_records() {
    for (compression, size) in
        [(Compression::None, 10_000), (Compression::None, 50), (Compression::Lz4, 100)]
    {
        let pieces = pieces(5, compression, size);
        let positions: Vec<BatchPosition> = BatchIter::new(&pieces).collect();
        let open = |it: &BatchPosition| {
            let decoded = decode(&pieces, it);
            let free = decoded
                .records_with_ranges()
                .map(|(record, bytes)| (record.offset, bytes))
                .collect();
            InspectedBatch { at: it.bytes.start, decoded, free }
        };
        let opened: Vec<InspectedBatch<'_>> =
            positions.iter().filter(|it| it.first != 40).map(open).collect();
        let acquired = [(0, 0), (3, 4), (10, 16), (18, 18), (38, 41)];
        let acquired = acquired.map(|(first, last)| AcquiredRecords { first, last, count: 1 });
        let sent =
            decode_all(&select_acquired(&pieces, &positions, &acquired, &opened, usize::MAX));
        let offsets: Vec<Vec<i64>> =
            sent.iter().map(|batch| batch.iter().map(|it| it.0).collect()).collect();
        // The second batch is mostly acquired and the last was not decoded, so both are sent whole.
        let expected =
            [vec![0, 3, 4], (10..20).collect(), vec![38, 39], (40..50).collect::<Vec<i64>>()];
        assert_eq!(offsets, expected, "{compression:?} in pieces of {size}");
        let all: RecordList = decode_all(&pieces).concat();
        assert!(sent.concat().iter().all(|it| all.contains(it)), "records are unchanged");
    }
}

fn in_key_order() -> GroupSettings {
    let config = WindowConfig {
        lock_duration: Duration::from_secs(30),
        delivery_count_limit: 5,
        width_max: Some(100),
        open_max: 100,
        allow_renew: true,
        has_dead_letters: false,
        redelivery_backoff: Duration::ZERO,
        redelivery_backoff_max: Duration::ZERO,
    };
    GroupSettings {
        window_config: config,
        reset: OffsetReset::Earliest,
        read_committed: false,
        dead_letters: None,
        in_key_order: true,
        not_before_header: None,
    }
}

#[test]
fn records_are_found_again_at_their_noted_ranges() {
    let (settings, now) = (in_key_order(), Now { at: Nanos::ZERO, wall_ms: 0 });
    let pieces = pieces(2, Compression::Lz4, 10_000);
    let positions: Vec<BatchPosition> = BatchIter::new(&pieces).collect();
    let open = |it: &BatchPosition| decode(&pieces, it);
    let (first, second) = (open(&positions[0]), open(&positions[1]));
    let (all, locations) = split_batch(&first, &positions[0], &[(2, 5), (9, 9)], (&settings, now));
    let offsets: Vec<i64> = locations.iter().map(|(offset, _)| *offset).collect();
    assert_eq!(offsets, [2, 3, 4, 5, 9]);
    assert!(all.iter().all(|it| it.is_skipped == it.key.is_none()));

    let seen = [locations[1], locations[4]];
    let expected = [Batch::skipped(0, 2), all[2], Batch::skipped(4, 8), all[6]];
    assert_eq!(
        split_known(&first, &positions[0], &seen, (&settings, now)),
        Some(expected.to_vec())
    );
    // Compaction has replaced the batch, so the noted ranges are stale.
    assert_eq!(split_known(&second, &positions[1], &seen, (&settings, now)), None);
}

/// Splits three copies of a batch with `count` records of `value_bytes`. Returns the offsets of the
/// records, and whether the first batch is left for another thread.
fn split_copies(count: i64, value_bytes: usize) -> (Vec<RecordSlice>, Vec<i64>, bool) {
    let mut builder = BatchBuilder::new(Compression::Lz4);
    for _ in 0..count {
        builder.append(Some(b"k"), Some(&vec![b' '; value_bytes]), &[], 0).expect("a valid record");
    }
    let mut batch = Vec::new();
    builder.build(&mut batch).expect("a valid batch");
    let pieces = [0, 1, 2].map(|number| {
        let base = Offset::new(number * count).expect("an offset");
        protocol::batch::stamp(base, LeaderEpoch::ZERO, &mut batch);
        RecordSlice::Bytes(Bytes::copy_from_slice(&batch))
    });
    let batches = BatchIter::new(&pieces).map(|position| {
        let free = vec![(position.first, position.last)];
        FetchedBatch { position, is_deliverable: true, free, seen: None }
    });
    let (settings, now) = (in_key_order(), Now { at: Nanos::ZERO, wall_ms: 0 });
    let mut splitter = Splitter::new(&pieces, (&settings, now), 1 << 20);
    let split = batches.map_while(|it| splitter.split(it)).flatten();
    let offsets = split.inspect(|it| assert!(it.key.is_some())).map(|it| it.first).collect();
    (pieces.to_vec(), offsets, splitter.is_first_over_cost)
}

#[test]
fn splitting_ends_at_the_limits_of_one_fetch() {
    assert_eq!(split_copies(1, 600 << 10).1, [0, 1]);
    let (_, offsets, _) = split_copies(SPLIT_RECORDS_MAX as i64 + 1, 0);
    assert!(offsets.into_iter().eq(0..SPLIT_RECORDS_MAX as i64), "no record is passed over");
}

#[test]
fn costly_batch_is_split_separately() {
    let (pieces, offsets, is_first_over_cost) = split_copies(3, 600 << 10);
    assert!(offsets.is_empty() && is_first_over_cost);
    let position = BatchIter::new(&pieces).next().expect("a batch");
    let context = (&in_key_order(), Now { at: Nanos::ZERO, wall_ms: 0 });
    let (split, _) = split_costly(pieces[0].as_slice().to_vec(), &position, 1, context);
    let keyed: Vec<_> = split.iter().map(|it| (it.first, it.key.is_some())).collect();
    assert_eq!(keyed, [(0, false), (1, true), (2, true)]);
}

#[test]
fn only_the_retained_records_remain() {
    let pieces = pieces(1, Compression::Zstd, 10_000);
    let position = BatchIter::new(&pieces).next().expect("a batch");
    let decoded = decode(&pieces, &position).retain(&[(1, 2), (7, 7)]);
    assert_eq!(decoded.records().map(|it| it.offset).collect::<Vec<_>>(), [1, 2, 7]);
}
