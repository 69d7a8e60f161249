//! Tests of the upload and retention decisions. Every offset takes one byte.

use metadata::remote::{RemoteSegment, SegmentName};
use protocol::LeaderEpoch;

use super::*;

/// `remote` and `local` are segment boundaries. The last local segment is the active one.
fn tiers(remote: &[i64], local: &[i64]) -> Tiers {
    let mut log = RemoteLog::default();
    for pair in remote.windows(2) {
        let (base, end, leader_epoch) = (pair[0], pair[1], LeaderEpoch::ZERO);
        assert!(log.add(RemoteSegment {
            name: SegmentName { generation: 0, base, end, leader_epoch, nonce: 0 },
            last_epoch: 0,
            max_timestamp: i64::MAX,
            uploaded_ms: 1_000,
            bytes: end.abs_diff(base),
            parts: 1,
        }));
    }
    let end = local[local.len() - 1];
    let segment = |pair: &[i64]| SegmentSummary {
        base: pair[0],
        end: pair[1],
        bytes: pair[1].abs_diff(pair[0]),
        newest_ms: 1_000,
        is_sealed: pair[1] < end,
    };
    Tiers {
        remote: Rc::new(log),
        oldest: None,
        is_store_verified: true,
        disk: DiskState::Healthy,
        local: local.windows(2).map(segment).collect(),
        local_start: local[0],
        committed: end,
        stable: end,
        retention_ms: None,
        retention_bytes: None,
        config: TieringConfig {
            local_retention_ms: None,
            local_retention_bytes: Some(0),
            copy_disabled: false,
            copy_lag_ms: Some(0),
            copy_lag_bytes: None,
        },
        now_ms: 2_000,
    }
}

#[test]
fn kafka_20732_a_new_leader_counts_each_offset_once() {
    // The new leader still has everything on its disk, in segments with other boundaries.
    let mut tiers = tiers(&[0, 100, 200, 300], &[0, 150, 310, 400]);
    tiers.retention_bytes = Some(400);
    assert_eq!(tiers.expired_until(), None);
    tiers.retention_bytes = Some(290);
    assert_eq!(tiers.expired_until(), Some(100));
    assert_eq!(tiers.next_upload().map(|it| it.0), Some(300..310));
}

#[test]
fn only_listed_offsets_are_deleted_locally() {
    assert_eq!(tiers(&[], &[0, 100, 200]).next_local_start(), None);
    assert_eq!(tiers(&[0, 99], &[0, 100, 200]).next_local_start(), None);
    assert_eq!(tiers(&[0, 150], &[0, 100, 200, 300]).next_local_start(), Some(100));
}

#[test]
fn uploads_stop_at_the_last_stable_offset_and_merge_small_segments() {
    let mut tiers = tiers(&[0, 100], &[0, 100, 200, 300, 400, 500]);
    tiers.stable = 350;
    assert_eq!((tiers.next_upload(), tiers.lag_bytes()), (Some((100..300, 200)), 300));
    tiers.config.copy_disabled = true;
    assert_eq!((tiers.next_upload(), tiers.lag_bytes()), (None, 0));
}

#[test]
fn either_copy_lag_makes_a_segment_due() {
    let mut tiers = tiers(&[], &[0, 100, 200, 300]);
    tiers.config.copy_lag_ms = Some(5_000);
    assert_eq!(tiers.next_upload(), None);
    tiers.config.copy_lag_bytes = Some(200);
    assert_eq!(tiers.next_upload(), Some((0..100, 100)));
    tiers.now_ms = 7_000;
    assert_eq!(tiers.next_upload(), Some((0..200, 200)));
}

#[test]
fn a_timestamp_in_the_future_does_not_delay_uploads() {
    let mut tiers = tiers(&[], &[0, 100, 200, 300]);
    (tiers.config.copy_lag_ms, tiers.now_ms) = (Some(5_000), 7_000);
    tiers.local[0].newest_ms = 7_001;
    assert_eq!((tiers.next_upload(), tiers.lag_bytes()), (Some((0..200, 200)), 200));
}

#[test]
fn timestamps_in_the_future_expire_by_upload_time() {
    let mut tiers = tiers(&[0, 100], &[100, 200, 300]);
    tiers.retention_ms = Some(1_000);
    assert_eq!(tiers.expired_until(), None);
    tiers.now_ms += 1;
    assert_eq!(tiers.expired_until(), Some(200), "the active segment stays");
}

#[test]
fn nothing_is_deleted_locally_until_the_store_is_known_to_be_the_right_one() {
    let mut tiers = tiers(&[0, 200], &[0, 100, 200, 300]);
    tiers.is_store_verified = false;
    assert_eq!(tiers.next_local_start(), None);
}

#[test]
fn a_full_disk_frees_uploaded_segments_and_ends_the_copy_lag() {
    let mut tiers = tiers(&[0, 300], &[0, 100, 200, 300, 400, 500]);
    (tiers.config.local_retention_bytes, tiers.config.copy_lag_ms) = (None, None);
    assert_eq!((tiers.next_local_start(), tiers.next_upload()), (None, None));
    tiers.disk = DiskState::Low;
    assert_eq!(tiers.next_local_start(), Some(100));
    tiers.disk = DiskState::Full;
    assert_eq!((tiers.next_local_start(), tiers.next_upload()), (Some(300), Some((300..400, 100))));
}

#[test]
fn a_manifest_expires_like_its_segments_and_never_earlier() {
    let bounds: Vec<i64> = (0..=12).map(|it| it * 10).collect();
    for (start, limit) in
        (0..70).step_by(10).flat_map(|start| (0..130).step_by(5).map(move |it| (start, it)))
    {
        let mut flat = tiers(&bounds, &[120, 121]);
        let (mut packed, segments) =
            (tiers(&bounds, &[120, 121]), flat.remote.tail()[..8].to_vec());
        let manifest = Manifest::of(&segments, LeaderEpoch::ZERO, 1).unwrap();
        assert!(Rc::make_mut(&mut packed.remote).add_manifest(manifest));
        for tiers in [&mut flat, &mut packed] {
            assert!(Rc::make_mut(&mut tiers.remote).advance(0, start));
            tiers.retention_bytes = Some(limit);
        }
        assert!(packed.expired_until() <= flat.expired_until(), "from {start} to {limit} bytes");
        assert_eq!(packed.manifest_to_read(), Some(&manifest));
        packed.oldest =
            Some(Rc::new(OldestSegments { manifest: manifest.name, skipped: (0, 0), segments }));
        assert_eq!(packed.expired_until(), flat.expired_until(), "from {start} to {limit} bytes");
    }
}
