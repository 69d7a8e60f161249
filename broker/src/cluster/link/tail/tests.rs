//! Tests for overlapping batches, multi-part snapshots and invalid responses.

use metadata::snapshot;

use super::*;

fn feature(level: i16) -> Record {
    Record::FeatureLevel { name: format!("feature.{level}"), level }
}

/// Builds a metadata batch with base offset `start`.
fn batch(start: i64, records: &[Record]) -> Vec<u8> {
    let mut bytes = Vec::new();
    log::write_batch(records, 0, &mut bytes).unwrap();
    protocol::batch::stamp(Offset::new(start).unwrap(), protocol::LeaderEpoch::ZERO, &mut bytes);
    bytes
}

fn answer(start: i64, end: i64) -> FollowAnswer {
    FollowAnswer { start, end, snapshot: None }
}

#[test]
fn records_count_once_however_often_they_come() {
    let mut tail = Tail::default();
    let first = batch(0, &[feature(1), feature(2)]);
    let news = tail.take(answer(0, 2), &first).unwrap();
    assert_eq!(news, News::Records(vec![feature(1), feature(2)]));
    assert_eq!(tail.take(answer(0, 2), &first), Ok(News::Nothing));
    let both = [first, batch(2, &[feature(3)])].concat();
    assert_eq!(tail.take(answer(0, 3), &both), Ok(News::Records(vec![feature(3)])));
    assert_eq!(tail.image().version().get(), 3);
    assert_eq!(tail.image().features().count(), 3);
}

#[test]
fn a_gap_is_refused_and_changes_nothing() {
    let mut tail = Tail::default();
    let error = tail.take(answer(1, 2), &batch(1, &[feature(1)])).unwrap_err();
    assert!(error.contains("are missing"), "{error}");
    assert_eq!(tail.image(), &Image::new());
}

#[test]
fn a_snapshot_comes_in_parts_and_begins_anew_when_it_was_replaced() {
    let mut image = Image::new();
    for level in 1..20_000 {
        image.apply(&feature(level)).unwrap();
    }
    let batches = snapshot::write(&image, 0).unwrap();
    assert!(batches.len() > 1, "the test needs a multi-part snapshot");
    let of = u32::try_from(batches.len()).unwrap();
    let part = |first: u32| FollowAnswer {
        start: 0,
        end: image.version().get(),
        snapshot: Some(Part { first, of }),
    };
    let mut tail = Tail::default();
    assert_eq!(tail.take(part(0), &batches[0]), Ok(News::Nothing));
    let question = tail.question(BrokerId::new(1).unwrap());
    assert_eq!(question.part, Some((image.version().get(), 1)));
    assert!(tail.is_reading());
    // A different coordinator has a different snapshot and sends it from the start.
    assert_eq!(tail.take(part(0), &batches[0]), Ok(News::Nothing));
    for (first, batch) in (1..).zip(&batches[1..]) {
        let news = tail.take(part(first), batch).unwrap();
        let expected = if first + 1 == of { News::Replaced } else { News::Nothing };
        assert_eq!(news, expected);
    }
    assert_eq!(tail.image(), &image);
    assert!(tail.take(part(1), &batches[0]).is_err(), "a part without its predecessors is rejected");
}
