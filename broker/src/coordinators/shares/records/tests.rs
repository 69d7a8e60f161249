//! Tests of splitting batches and sending only their acquired records.

use protocol::batch::builder::BatchBuilder;
use protocol::{LeaderEpoch, Offset};

use runtime::Nanos;

use super::*;
use crate::coordinators::shares::settings::Reset;
use crate::coordinators::shares::window::Rules;
use crate::partitions::read::walk::Walk;

/// Builds `batches` batches of ten records each, split into pieces of `size` bytes.
fn pieces(batches: i64, compression: Compression, size: usize) -> Vec<Piece> {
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
    all.chunks(size).map(|part| Piece::Bytes(Bytes::copy_from_slice(part))).collect()
}

/// The offset, timestamp, key and value of each record.
type Seen = Vec<(i64, i64, Vec<u8>, Option<Vec<u8>>)>;

fn seen(pieces: &[Piece]) -> Vec<Seen> {
    let batches = Walk::new(pieces).map(|lies| {
        let unpacked = Unpacked::of(bytes_of(pieces, &lies.bytes)).expect("a whole batch");
        let records = unpacked.records().map(|it| {
            let key = it.key.map(<[u8]>::to_vec).unwrap_or_default();
            (it.offset, it.timestamp, key, it.value.map(<[u8]>::to_vec))
        });
        records.collect()
    });
    batches.collect()
}

#[test]
fn a_member_gets_little_of_a_batch_without_the_rest() {
    for (compression, size) in
        [(Compression::None, 10_000), (Compression::None, 50), (Compression::Lz4, 100)]
    {
        let pieces = pieces(5, compression, size);
        let lies: Vec<Lies> = Walk::new(&pieces).collect();
        let open = |it: &Lies| {
            let unpacked = Unpacked::of(bytes_of(&pieces, &it.bytes)).expect("a whole batch");
            let free = unpacked.placed().map(|(record, bytes)| (record.offset, bytes)).collect();
            Opened { at: it.bytes.start, unpacked, free }
        };
        let opened: Vec<Opened<'_>> = lies.iter().filter(|it| it.first != 40).map(open).collect();
        let acquired = [(0, 0), (3, 4), (10, 16), (18, 18), (38, 41)];
        let acquired = acquired.map(|(first, last)| Acquired { first, last, count: 1 });
        let sent = seen(&cut_out(&pieces, &lies, &acquired, &opened));
        let offsets: Vec<Vec<i64>> =
            sent.iter().map(|batch| batch.iter().map(|it| it.0).collect()).collect();
        // The second batch is mostly acquired and the last was not decoded, so both are sent whole.
        let expected =
            [vec![0, 3, 4], (10..20).collect(), vec![38, 39], (40..50).collect::<Vec<i64>>()];
        assert_eq!(offsets, expected, "{compression:?} in pieces of {size}");
        let all: Seen = seen(&pieces).concat();
        assert!(sent.concat().iter().all(|it| all.contains(it)), "records are unchanged");
    }
}

fn in_key_order() -> GroupSettings {
    let rules = Rules {
        lock: Duration::from_secs(30),
        deliveries_max: 5,
        width_max: Some(100),
        open_max: 100,
        renews: true,
        has_dead_letters: false,
        rest: Duration::ZERO,
        rest_max: Duration::ZERO,
    };
    GroupSettings {
        rules,
        reset: Reset::Earliest,
        committed: false,
        dead_letters: None,
        in_key_order: true,
        not_before_header: None,
    }
}

#[test]
fn records_that_were_seen_are_found_again_where_they_were() {
    let (settings, now) = (in_key_order(), Now { at: Nanos::ZERO, wall_ms: 0 });
    let pieces = pieces(2, Compression::Lz4, 10_000);
    let lies: Vec<Lies> = Walk::new(&pieces).collect();
    let open = |it: &Lies| Unpacked::of(bytes_of(&pieces, &it.bytes)).expect("a whole batch");
    let (first, second) = (open(&lies[0]), open(&lies[1]));
    let (all, places) = apart(&first, &lies[0], &[(2, 5), (9, 9)], (&settings, now));
    let offsets: Vec<i64> = places.iter().map(|(offset, _)| *offset).collect();
    assert_eq!(offsets, [2, 3, 4, 5, 9]);
    assert!(all.iter().all(|it| it.is_closed == it.key.is_none()));

    let seen = [places[1], places[4]];
    let expected = [Batch::closed(0, 2), all[2], Batch::closed(4, 8), all[6]];
    assert_eq!(again(&first, &lies[0], &seen, (&settings, now)), Some(expected.to_vec()));
    // Compaction has replaced the batch, so the noted ranges are stale.
    assert_eq!(again(&second, &lies[1], &seen, (&settings, now)), None);
}
