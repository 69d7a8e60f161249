//! Tests of epoch end offsets, as OffsetForLeaderEpoch defines them.

use super::*;

fn epochs() -> LeaderEpochCache {
    let mut it = LeaderEpochCache::default();
    for (epoch, offset) in [(2, 0), (2, 5), (4, 10), (7, 20)] {
        it.assign(epoch, offset);
    }
    it
}

#[test]
fn epoch_ends_at_start_of_next_epoch() {
    let it = epochs();
    assert_eq!(it.pairs(), [(2, 0), (4, 10), (7, 20)]);
    assert_eq!(it.end_of(7, 33), Some((7, 33)));
    assert_eq!(it.end_of(2, 33), Some((2, 10)));
    assert_eq!(it.end_of(3, 33), Some((2, 10)));
    assert_eq!(it.end_of(5, 33), Some((4, 20)));
    assert_eq!(it.end_of(1, 33), Some((1, 0)));
    assert_eq!(it.end_of(8, 33), None);
    assert_eq!(LeaderEpochCache::default().end_of(0, 0), None);
}

#[test]
fn repair_keeps_the_epochs_of_the_records() {
    let mut it = LeaderEpochCache::from_pairs(vec![(1, 0), (2, 23), (3, 22), (4, 40)]);
    it.repair(30);
    assert_eq!(it.pairs(), [(1, 0), (3, 22)]);
}

#[test]
fn empty_epoch_is_replaced() {
    let mut it = epochs();
    assert!(it.assign(8, 20));
    assert_eq!(it.pairs(), [(2, 0), (4, 10), (8, 20)]);
    assert!(!it.assign(3, 40));
}

#[test]
fn empty_epoch_claims_no_skipped_offsets() {
    for (epoch, expected) in [
        (4, &[(2, 0), (4, 10)][..]),
        (7, &[(2, 0), (4, 10), (7, 20)]),
        (9, &[(2, 0), (4, 10), (9, 30)]),
    ] {
        let mut it = epochs();
        it.record_write(epoch, 30, 20);
        assert_eq!(it.pairs(), expected);
    }
}

#[test]
fn trim_keeps_epoch_that_covers_log_start() {
    let mut it = epochs();
    it.trim(15);
    assert_eq!(it.pairs(), [(4, 15), (7, 20)]);
    it.trim(20);
    assert_eq!(it.pairs(), [(7, 20)]);
    assert!(it.is_consistent(20) && !epochs().is_consistent(19));
}

#[test]
fn truncate_removes_later_epochs() {
    let mut it = epochs();
    assert_eq!(it.last_written(33), Some(7));
    // Epoch 7 starts at offset 20 and has no records below it.
    assert_eq!(it.last_written(20), Some(4));
    it.truncate(10);
    assert_eq!((it.pairs(), it.last_written(10)), (&[(2, 0)][..], Some(2)));
    it.truncate(0);
    assert_eq!((it.pairs(), it.last_written(0)), (&[][..], None));
}

#[test]
fn empty_epoch_does_not_claim_records_of_older_epochs() {
    let mut it = epochs();
    it.assign(9, 33);
    it.record_write(7, 34, 33);
    assert_eq!(
        (it.latest(), it.last_written(35), it.end_of(7, 35)),
        (Some(7), Some(7), Some((7, 35)))
    );
    it.record_write(8, 35, 35);
    assert_eq!(it.end_of(7, 36), Some((7, 35)));
}
