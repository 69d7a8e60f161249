//! Tests of remote logs, object keys, index objects and the choice of segments for a restore.

use proptest::prelude::*;
use protocol::PartitionIndex;

use super::backup::{choose_segments, missing_offsets};
use super::objects::{Block, ObjectKey, SegmentIndex};
use super::*;
use crate::Record;

fn segment(base: i64, end: i64, nonce: u64) -> RemoteSegment {
    let name = SegmentName { generation: 0, base, end, leader_epoch: LeaderEpoch::ZERO, nonce };
    RemoteSegment { name, last_epoch: 0, max_timestamp: 5, uploaded_ms: 9, bytes: 10, parts: 1 }
}

fn partition() -> TopicPartition {
    TopicPartition { topic: TopicId::new([251; 16]), index: PartitionIndex::new(12).unwrap() }
}

fn ranges(segments: &[RemoteSegment]) -> Vec<Range<i64>> {
    segments.iter().map(|it| it.name.base..it.name.end).collect()
}

#[test]
fn segments_never_overlap_and_expire_from_the_front() {
    let mut log = RemoteLog::default();
    assert!(log.add(segment(5, 10, 1)) && log.add(segment(10, 20, 2)));
    assert!(!log.add(segment(15, 30, 3)));
    assert_eq!((log.log_start(18), log.end(), log.bytes()), (5, Some(20), 20));
    assert!(log.advance(0, 12) && !log.advance(0, 11));
    assert_eq!((log.log_start(18), log.segment_count(), log.bytes()), (12, 1, 10));
    assert!(log.advance(1, 12));
    assert_eq!((log.log_start(18), log.end(), log.bytes()), (18, None, 0));
    assert!(!log.add(segment(20, 30, 4)), "the segment is of the old generation");
}

#[test]
fn the_only_copy_of_a_gap_is_not_garbage() {
    let mut log = RemoteLog::default();
    assert!(log.add(segment(0, 10, 1)) && log.add(segment(20, 30, 2)));
    assert!(!log.is_garbage(&segment(10, 20, 3).name));
    assert!(log.is_garbage(&segment(0, 10, 4).name));
    assert_eq!(log.segment_at(15), None);
}

proptest! {
    /// Whatever is garbage in one state is never listed in a later state.
    #[test]
    fn garbage_is_never_listed_later(steps in prop::collection::vec((0..40i64, 1..9i64, 0..8u8), 1..60)) {
        let all: Vec<_> =
            steps.iter().zip(0..).map(|((base, size, _), at)| segment(*base, base + size, at)).collect();
        let (mut log, mut garbage) = (RemoteLog::default(), Vec::new());
        for ((base, _, kind), segment) in steps.iter().zip(&all) {
            garbage.extend(all.iter().map(|it| it.name).filter(|name| log.is_garbage(name)));
            let _changed = if *kind == 0 { log.advance(0, *base) } else { log.add(*segment) };
            prop_assert!(garbage.iter().all(|name| !log.lists(name)));
        }
    }
}

#[test]
fn records_round_trip() {
    for record in [
        Record::RemoteSegmentAdded { partition: partition(), segment: segment(1, 2, u64::MAX) },
        Record::RemoteLogAdvanced { partition: partition(), generation: 3, start: 7 },
        Record::RemoteLogsRemoved { topic: partition().topic },
    ] {
        assert_eq!(Record::decode(&record.to_bytes()), Ok(record));
    }
}

#[test]
fn keys_round_trip_and_foreign_keys_are_rejected() {
    for part in [None, Some(0), Some(17)] {
        let key = ObjectKey { partition: partition(), segment: segment(3, 99, 0xabc).name, part };
        assert_eq!(ObjectKey::parse(&key.to_string()), Some(key));
        assert_eq!(ObjectKey::parse(&format!("{key}.tmp")), None);
    }
}

#[test]
fn any_changed_byte_or_wrong_key_invalidates_an_index() {
    let block = Block { end: 9, max_timestamp: 5, part: 0, position: 0, bytes: 10, crc: 1 };
    let (partition, segment) = (partition(), segment(0, 9, 1));
    let index = SegmentIndex { partition, segment, blocks: vec![block], aborted: Vec::new() };
    let (key, bytes) = (ObjectKey { partition, segment: segment.name, part: None }, index.encode());
    assert_eq!(SegmentIndex::decode(&key, &bytes), Ok(index));
    for at in 0..bytes.len() {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        assert!(SegmentIndex::decode(&key, &changed).is_err());
        assert!(SegmentIndex::decode(&key, &bytes[..at]).is_err());
    }
    let other = ObjectKey { segment: SegmentName { nonce: 2, ..segment.name }, ..key };
    assert!(SegmentIndex::decode(&other, &bytes).is_err());
}

#[test]
fn restore_prefers_the_longest_history_and_reports_gaps() {
    let found = [(0, 10), (10, 40), (10, 20), (20, 50), (60, 70), (60, 65)];
    let chosen = choose_segments(found.map(|(base, end)| segment(base, end, 0)).into(), 10);
    assert_eq!(ranges(&chosen), [10..20, 20..50, 60..70]);
    assert_eq!(missing_offsets(&chosen, 10..75), [50..60, 70..75]);
}
