//! Tests of producer sequence validation and duplicate detection.

use super::*;

fn stamp(epoch: i16, first: i32, last: i32) -> ProducerStamp {
    ProducerStamp { id: 9, epoch, first_sequence: first, last_sequence: last }
}

fn sent(stamp: &ProducerStamp) -> ProducedBatch {
    let (first_sequence, last_sequence) = (stamp.first_sequence, stamp.last_sequence);
    ProducedBatch { first_sequence, last_sequence, base: 0, last: 0, timestamp: 1 }
}

fn append(producers: &mut Producers, stamp: &ProducerStamp, base: i64) {
    assert_eq!(producers.check_sequence(stamp, i64::MIN), Ok(SequenceCheck::Append), "{stamp:?}");
    let last = base + i64::from(stamp.last_sequence - stamp.first_sequence);
    producers.record_batch(stamp, ProducedBatch { base, last, ..sent(stamp) }, 100);
}

#[test]
fn last_five_batches_are_detected_as_duplicates() {
    let mut producers = Producers::default();
    for n in 0..7 {
        append(&mut producers, &stamp(0, n * 2, n * 2 + 1), i64::from(n) * 10);
    }
    for n in 2..7 {
        let admission = producers.check_sequence(&stamp(0, n * 2, n * 2 + 1), i64::MIN);
        let Ok(SequenceCheck::Duplicate(batch)) = admission else { panic!("{n}: {admission:?}") };
        assert_eq!(batch.base, i64::from(n) * 10);
    }
    assert_eq!(
        producers.check_sequence(&stamp(0, 2, 3), i64::MIN),
        Err(SequenceError::OutOfOrder { expected: 14 })
    );
    // A batch with the same first sequence but another length is not a duplicate.
    assert_eq!(
        producers.check_sequence(&stamp(0, 12, 12), i64::MIN),
        Err(SequenceError::OutOfOrder { expected: 14 })
    );
    assert_eq!(
        producers.check_sequence(&stamp(0, 15, 15), i64::MIN),
        Err(SequenceError::OutOfOrder { expected: 14 })
    );
}

#[test]
fn new_epoch_restarts_sequence_and_fences_old_epoch() {
    let mut producers = Producers::default();
    append(&mut producers, &stamp(3, 0, 4), 0);
    assert_eq!(
        producers.check_sequence(&stamp(2, 5, 5), i64::MIN),
        Err(SequenceError::Fenced { current: 3 })
    );
    assert_eq!(
        producers.check_sequence(&stamp(4, 5, 5), i64::MIN),
        Err(SequenceError::OutOfOrder { expected: 0 })
    );
    append(&mut producers, &stamp(4, 0, 0), 5);
    assert_eq!(
        producers.check_sequence(&stamp(3, 0, 4), i64::MIN),
        Err(SequenceError::Fenced { current: 4 })
    );
    append(&mut producers, &stamp(4, 1, 1), 6);
}

#[test]
fn unknown_producer_may_start_at_any_sequence() {
    let mut producers = Producers::default();
    append(&mut producers, &stamp(3, 0, 4), 0);
    assert_eq!(producers.expire(100, |_| false), 0);
    assert_eq!(producers.expire(101, |_| true), 0);
    assert_eq!(producers.expire(101, |_| false), 1);
    // After expiry, even an older epoch is accepted.
    append(&mut producers, &stamp(2, 70, 71), 5);
    let again = producers.check_sequence(&stamp(2, 70, 71), i64::MIN);
    assert!(matches!(again, Ok(SequenceCheck::Duplicate(batch)) if batch.base == 5), "{again:?}");
    assert_eq!(
        producers.check_sequence(&stamp(2, 73, 73), i64::MIN),
        Err(SequenceError::OutOfOrder { expected: 72 })
    );
    assert_eq!(
        producers.check_sequence(&stamp(1, 0, 0), i64::MIN),
        Err(SequenceError::Fenced { current: 2 })
    );
    append(&mut producers, &stamp(2, 72, 72), 7);
}

#[test]
fn sequence_wraps_after_i32_max() {
    let mut producers = Producers::default();
    append(&mut producers, &stamp(0, i32::MAX - 1, i32::MAX), 0);
    assert_eq!(
        producers.check_sequence(&stamp(0, 1, 1), i64::MIN),
        Err(SequenceError::OutOfOrder { expected: 0 })
    );
    append(&mut producers, &stamp(0, 0, 0), 2);
}

#[test]
fn snapshot_contains_producer_state_below_start_offset() {
    let mut producers = Producers::default();
    for (id, bases) in [(1, 0..3), (2, 3..8), (3, 8..9)] {
        for base in bases {
            let stamp = ProducerStamp { id, ..stamp(0, base, base) };
            let batch = ProducedBatch { base: base.into(), last: base.into(), ..sent(&stamp) };
            producers.record_batch(&stamp, batch, 100 + i64::from(base));
        }
    }
    // A producer with no batches left still has its epoch.
    producers.insert(4, Producer::new(7, 50));
    let snapshot = producers.before(5, usize::MAX);
    let seen: Vec<_> = snapshot.iter().map(|(id, it)| (id, it.epoch, it.batches().len())).collect();
    assert_eq!(seen, [(1, 0, 3), (2, 0, 2), (4, 7, 0)]);
    assert_eq!(codec::decode_snapshot(&codec::encode_snapshot(&snapshot)), Some(snapshot.clone()));
    assert_eq!(
        codec::decode_snapshot(&codec::encode_snapshot(&Producers::default())),
        Some(Producers::default())
    );

    // If not all producers fit, the most recently active ones are kept.
    let some =
        producers.before(5, codec::bytes_of(&snapshot.0[&1]) + codec::bytes_of(&snapshot.0[&2]));
    assert_eq!(some.iter().map(|(id, _)| id).collect::<Vec<_>>(), [1, 2]);

    let mut damaged = codec::encode_snapshot(&snapshot);
    *damaged.last_mut().unwrap() ^= 1;
    assert_eq!(codec::decode_snapshot(&damaged), None);
    assert_eq!(codec::decode_snapshot(&damaged[..7]), None);
}

#[test]
fn truncated_batches_can_be_resent() {
    let mut producers = Producers::default();
    for n in 0..7 {
        append(&mut producers, &stamp(0, n * 2, n * 2 + 1), i64::from(n) * 10);
    }
    producers.truncate(40);
    let again = producers.check_sequence(&stamp(0, 6, 7), i64::MIN);
    assert!(matches!(again, Ok(SequenceCheck::Duplicate(batch)) if batch.base == 30), "{again:?}");
    append(&mut producers, &stamp(0, 8, 9), 40);
    // Even after all retained batches are truncated, the next sequence is still known.
    producers.truncate(20);
    let (_, producer) = producers.iter().next().expect("one is known");
    assert_eq!(producer.batches().last().map(|it| it.last_sequence), Some(3));
    assert_eq!(
        producers.check_sequence(&stamp(0, 5, 5), i64::MIN),
        Err(SequenceError::OutOfOrder { expected: 4 })
    );
    append(&mut producers, &stamp(0, 4, 5), 20);
    // A producer whose first batch was truncated restarts at sequence 0.
    let mut producers = Producers::default();
    append(&mut producers, &stamp(2, 0, 0), 5);
    producers.truncate(5);
    assert_eq!(
        producers.check_sequence(&stamp(1, 0, 0), i64::MIN),
        Err(SequenceError::Fenced { current: 2 })
    );
    append(&mut producers, &stamp(2, 0, 0), 5);
}

#[test]
fn truncated_producer_of_a_renamed_topic_may_restart_but_not_skip() {
    let mut producers = Producers::default();
    append(&mut producers, &stamp(0, 1, 1), 10);
    producers.truncate(10);
    let accepts = |first| producers.check_sequence(&stamp(0, first, first), 5).is_ok();
    assert_eq!([0, 1, 2].map(accepts), [true, true, false]);
}
