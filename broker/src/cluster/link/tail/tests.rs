//! Tests for overlapping batches, multi-part snapshots and invalid responses.

use metadata::snapshot;

use super::*;

impl MetadataTail {
    fn apply(
        &mut self,
        response: FollowResponse,
        payload: &[u8],
    ) -> Result<MetadataUpdate, String> {
        futures_lite::future::block_on(self.apply_response(response, payload, async |_| {}))
    }
}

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

fn response(start: i64, end: i64) -> FollowResponse {
    FollowResponse { start, end, snapshot: None }
}

#[test]
fn duplicate_records_are_applied_once() {
    let mut tail = MetadataTail::default();
    let first = batch(0, &[feature(1), feature(2)]);
    let update = tail.apply(response(0, 2), &first).unwrap();
    assert_eq!(update, MetadataUpdate::Records(vec![feature(1), feature(2)]));
    assert_eq!(tail.apply(response(0, 2), &first), Ok(MetadataUpdate::Nothing));
    let both = [first, batch(2, &[feature(3)])].concat();
    assert_eq!(tail.apply(response(0, 3), &both), Ok(MetadataUpdate::Records(vec![feature(3)])));
    assert_eq!(tail.image().version().get(), 3);
    assert_eq!(tail.image().features().count(), 3);
}

#[test]
fn gap_is_rejected_and_leaves_image_unchanged() {
    let mut tail = MetadataTail::default();
    let error = tail.apply(response(1, 2), &batch(1, &[feature(1)])).unwrap_err();
    assert!(error.contains("are missing"), "{error}");
    assert_eq!(tail.image(), &Image::new());
}

#[test]
fn multi_part_snapshot_restarts_when_replaced() {
    let mut image = Image::new();
    for level in 1..20_000 {
        image.apply(&feature(level)).unwrap();
    }
    let batches = snapshot::write(&image, 0).unwrap();
    assert!(batches.len() > 1, "the test needs a multi-part snapshot");
    let total = u32::try_from(batches.len()).unwrap();
    let part = |first: u32| FollowResponse {
        start: 0,
        end: image.version().get(),
        snapshot: Some(SnapshotPart { first, total }),
    };
    let mut tail = MetadataTail::default();
    assert_eq!(tail.apply(part(0), &batches[0]), Ok(MetadataUpdate::Nothing));
    let request = tail.next_request(BrokerId::new(1).unwrap());
    assert_eq!(request.part, Some((image.version().get(), 1)));
    assert!(tail.is_reading_snapshot());
    // A different coordinator has a different snapshot and sends it from the start.
    assert_eq!(tail.apply(part(0), &batches[0]), Ok(MetadataUpdate::Nothing));
    for (first, batch) in (1..).zip(&batches[1..]) {
        let update = tail.apply(part(first), batch).unwrap();
        let expected =
            if first + 1 == total { MetadataUpdate::Replaced } else { MetadataUpdate::Nothing };
        assert_eq!(update, expected);
    }
    assert_eq!(tail.image(), &image);
    assert!(
        tail.apply(part(1), &batches[0]).is_err(),
        "a part without its predecessors is rejected"
    );
}
