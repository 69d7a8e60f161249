//! Tests that only complete snapshots are found, wherever the log starts and ends.

use protocol::batch::{RawBatch, stamp};
use protocol::{BrokerId, LeaderEpoch, PartitionIndex, TopicId};

use super::*;
use crate::record::PartitionRecord;

/// An image of `topics` topics with long names, so that a few thousand fill several batches.
fn image(topics: u128) -> Image {
    let mut image = Image::new();
    for number in 0..topics {
        let topic = TopicId::new((number + 1).to_be_bytes());
        let name = format!("{number:0>200}");
        let broker = BrokerId::new(1).unwrap();
        let partition = PartitionRecord {
            topic,
            index: PartitionIndex::ZERO,
            replicas: vec![broker],
            in_sync: vec![broker],
            leader: Some(broker),
            leader_epoch: LeaderEpoch::ZERO,
            partition_epoch: 0,
            eligible: vec![],
            target: vec![],
            adding: vec![],
        };
        image.apply(&Record::TopicCreated { topic, name }).unwrap();
        image.apply(&Record::Partition(partition)).unwrap();
    }
    image
}

/// A list of batches with offsets assigned as in a log.
struct SnapshotLog {
    batches: Vec<Vec<u8>>,
    end: Offset,
}

impl SnapshotLog {
    fn add(&mut self, image: &Image) {
        for mut batch in write(image, 5).unwrap() {
            stamp(self.end, LeaderEpoch::ZERO, &mut batch);
            self.end = self.end.plus(RawBatch(&batch).check().unwrap().offset_count());
            self.batches.push(batch);
        }
    }
}

fn read(batches: &[Vec<u8>]) -> Option<Snapshot> {
    let mut reader = SnapshotReader::default();
    for batch in batches {
        reader.take(&RawBatch(batch).check().unwrap()).unwrap();
    }
    reader.newest()
}

#[test]
fn latest_complete_snapshot_is_found_at_every_log_length() {
    let (small, large) = (image(1), image(3_000));
    let mut log = SnapshotLog { batches: Vec::new(), end: Offset::ZERO };
    log.add(&Image::new());
    log.add(&small);
    let start = log.end;
    log.add(&large);
    let count = log.batches.len();
    assert!(count > 4, "the large snapshot spans several batches");
    assert_eq!(read(&log.batches[..0]), None);
    assert_eq!(read(&log.batches[..1]).unwrap().version, Offset::ZERO);
    for length in 2..count {
        assert_eq!(read(&log.batches[..length]).unwrap().version, small.version(), "{length}");
    }
    let newest = read(&log.batches).unwrap();
    assert_eq!((newest.version, newest.start), (large.version(), start));
    assert_eq!(Image::restore(newest.version, &newest.records).unwrap(), large);
    // Trimming older snapshots does not affect the latest one.
    assert_eq!(read(&log.batches[1..]).unwrap(), newest);
    assert_eq!(read(&log.batches[3..]), None, "the begin marker was trimmed");
}

#[test]
fn snapshot_with_a_missing_batch_is_ignored() {
    let (old, new) = (image(1), image(3_000));
    let mut log = SnapshotLog { batches: Vec::new(), end: Offset::ZERO };
    log.add(&old);
    log.add(&new);
    for lost in 1..log.batches.len() {
        let mut left = log.batches.clone();
        left.remove(lost);
        assert_eq!(
            read(&left).unwrap().version,
            old.version(),
            "batch {lost} missing, gap not reported"
        );
        let mut reader = SnapshotReader::default();
        for (at, batch) in log.batches.iter().enumerate() {
            if at == lost {
                reader.skip();
                continue;
            }
            reader.take(&RawBatch(batch).check().unwrap()).unwrap();
        }
        assert_eq!(
            reader.newest().unwrap().version,
            old.version(),
            "batch {lost} missing, gap reported"
        );
    }
}

#[test]
fn truncated_snapshot_is_superseded_by_its_rewrite() {
    let whole = image(3_000);
    let mut log = SnapshotLog { batches: Vec::new(), end: Offset::ZERO };
    log.add(&whole);
    // Simulate a crash during the first snapshot; the second has the same version.
    log.batches.truncate(2);
    log.add(&whole);
    let newest = read(&log.batches).unwrap();
    assert_eq!(Image::restore(newest.version, &newest.records).unwrap(), whole);
}

#[test]
fn invalid_snapshot_records_are_rejected() {
    let mut reader = SnapshotReader::default();
    let mut take = |key: Option<&[u8]>, value: Option<&[u8]>| {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.append(key, value, &[], 0).unwrap();
        reader.take(&RawBatch(&built(&batch).unwrap()).check().unwrap())
    };
    assert_eq!(take(Some(b"begun"), Some(&[0; 12])), Err(ReadError::Foreign));
    assert_eq!(take(Some(BEGIN), Some(&[0; 11])), Err(ReadError::Foreign));
    assert_eq!(take(Some(BEGIN), Some(&[0xff; 12])), Err(ReadError::Foreign));
    assert_eq!(take(None, None), Err(ReadError::Foreign));
    assert_eq!(take(None, Some(&[200, 0])), Ok(()), "records outside a snapshot are skipped");
    assert_eq!(take(Some(BEGIN), Some(&[0; 12])), Ok(()));
    assert!(matches!(take(None, Some(&[200, 0])), Err(ReadError::Record { .. })));
}
