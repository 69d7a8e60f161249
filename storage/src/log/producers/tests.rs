//! Tests of producer sequence validation and duplicate detection.

use super::*;

fn stamp(epoch: i16, first: i32, last: i32) -> Stamp {
    Stamp { id: 9, epoch, first_sequence: first, last_sequence: last }
}

fn sent(stamp: &Stamp) -> ProducedBatch {
    let (first_sequence, last_sequence) = (stamp.first_sequence, stamp.last_sequence);
    ProducedBatch { first_sequence, last_sequence, base: 0, last: 0, timestamp: 1 }
}

fn append(producers: &mut Producers, stamp: &Stamp, base: i64) {
    assert_eq!(producers.admit(stamp), Ok(Admission::Append), "{stamp:?}");
    let last = base + i64::from(stamp.last_sequence - stamp.first_sequence);
    producers.note(stamp, ProducedBatch { base, last, ..sent(stamp) }, 100);
}

#[test]
fn the_last_five_batches_are_recognised() {
    let mut producers = Producers::default();
    for n in 0..7 {
        append(&mut producers, &stamp(0, n * 2, n * 2 + 1), i64::from(n) * 10);
    }
    for n in 2..7 {
        let admission = producers.admit(&stamp(0, n * 2, n * 2 + 1));
        let Ok(Admission::Duplicate(batch)) = admission else { panic!("{n}: {admission:?}") };
        assert_eq!(batch.base, i64::from(n) * 10);
    }
    assert_eq!(producers.admit(&stamp(0, 2, 3)), Err(Refusal::OutOfOrder { expected: 14 }));
    // A batch with the same first sequence but another length is not a duplicate.
    assert_eq!(producers.admit(&stamp(0, 12, 12)), Err(Refusal::OutOfOrder { expected: 14 }));
    assert_eq!(producers.admit(&stamp(0, 15, 15)), Err(Refusal::OutOfOrder { expected: 14 }));
}

#[test]
fn a_new_epoch_starts_over_and_fences_the_old() {
    let mut producers = Producers::default();
    append(&mut producers, &stamp(3, 0, 4), 0);
    assert_eq!(producers.admit(&stamp(2, 5, 5)), Err(Refusal::Fenced { current: 3 }));
    assert_eq!(producers.admit(&stamp(4, 5, 5)), Err(Refusal::OutOfOrder { expected: 0 }));
    append(&mut producers, &stamp(4, 0, 0), 5);
    assert_eq!(producers.admit(&stamp(3, 0, 4)), Err(Refusal::Fenced { current: 4 }));
    append(&mut producers, &stamp(4, 1, 1), 6);
}

#[test]
fn a_producer_that_is_unknown_goes_on_with_any_number_and_is_known_from_there() {
    let mut producers = Producers::default();
    append(&mut producers, &stamp(3, 0, 4), 0);
    assert_eq!(producers.expire(100, |_| false), 0);
    assert_eq!(producers.expire(101, |_| true), 0);
    assert_eq!(producers.expire(101, |_| false), 1);
    // After expiry, even an older epoch is accepted.
    append(&mut producers, &stamp(2, 70, 71), 5);
    let again = producers.admit(&stamp(2, 70, 71));
    assert!(matches!(again, Ok(Admission::Duplicate(batch)) if batch.base == 5), "{again:?}");
    assert_eq!(producers.admit(&stamp(2, 73, 73)), Err(Refusal::OutOfOrder { expected: 72 }));
    assert_eq!(producers.admit(&stamp(1, 0, 0)), Err(Refusal::Fenced { current: 2 }));
    append(&mut producers, &stamp(2, 72, 72), 7);
}

#[test]
fn sequences_wrap_after_the_largest() {
    let mut producers = Producers::default();
    append(&mut producers, &stamp(0, i32::MAX - 1, i32::MAX), 0);
    assert_eq!(producers.admit(&stamp(0, 1, 1)), Err(Refusal::OutOfOrder { expected: 0 }));
    append(&mut producers, &stamp(0, 0, 0), 2);
}

#[test]
fn a_copy_is_told_what_it_cannot_read() {
    let mut producers = Producers::default();
    for (id, bases) in [(1, 0..3), (2, 3..8), (3, 8..9)] {
        for base in bases {
            let stamp = Stamp { id, ..stamp(0, base, base) };
            let batch = ProducedBatch { base: base.into(), last: base.into(), ..sent(&stamp) };
            producers.note(&stamp, batch, 100 + i64::from(base));
        }
    }
    // A producer with no batches left still has its epoch.
    producers.insert(4, Producer::new(7, 50));
    let told = producers.before(5, usize::MAX);
    let seen: Vec<_> = told.iter().map(|(id, it)| (id, it.epoch, it.batches().len())).collect();
    assert_eq!(seen, [(1, 0, 3), (2, 0, 2), (4, 7, 0)]);
    assert_eq!(codec::unseal(&codec::seal(&told)), Some(told.clone()));
    assert_eq!(codec::unseal(&codec::seal(&Producers::default())), Some(Producers::default()));

    // If not all producers fit, the most recently active ones are kept.
    let some = producers.before(5, codec::bytes_of(&told.0[&1]) + codec::bytes_of(&told.0[&2]));
    assert_eq!(some.iter().map(|(id, _)| id).collect::<Vec<_>>(), [1, 2]);

    let mut damaged = codec::seal(&told);
    *damaged.last_mut().unwrap() ^= 1;
    assert_eq!(codec::unseal(&damaged), None);
    assert_eq!(codec::unseal(&damaged[..7]), None);
}

#[test]
fn what_is_cut_off_may_come_again() {
    let mut producers = Producers::default();
    for n in 0..7 {
        append(&mut producers, &stamp(0, n * 2, n * 2 + 1), i64::from(n) * 10);
    }
    producers.truncate(40);
    let again = producers.admit(&stamp(0, 6, 7));
    assert!(matches!(again, Ok(Admission::Duplicate(batch)) if batch.base == 30), "{again:?}");
    append(&mut producers, &stamp(0, 8, 9), 40);
    // Even after all retained batches are truncated, the next sequence is still known.
    producers.truncate(20);
    let (_, producer) = producers.iter().next().expect("one is known");
    assert_eq!(producer.batches().last().map(|it| it.last_sequence), Some(3));
    assert_eq!(producers.admit(&stamp(0, 5, 5)), Err(Refusal::OutOfOrder { expected: 4 }));
    append(&mut producers, &stamp(0, 4, 5), 20);
    // A producer whose first batch was truncated restarts at sequence 0.
    let mut producers = Producers::default();
    append(&mut producers, &stamp(2, 0, 0), 5);
    producers.truncate(5);
    assert_eq!(producers.admit(&stamp(1, 0, 0)), Err(Refusal::Fenced { current: 2 }));
    append(&mut producers, &stamp(2, 0, 0), 5);
}
