//! Tests of remote logs, object keys, index objects and the choice of segments for a restore.

use proptest::prelude::*;
use protocol::{PartitionIndex, TopicId, TopicPartition};

use super::backup::{choose_segments, missing_offsets};
use super::checkpoint::{Checkpoint, CheckpointKey, TopicDescription};
use super::objects::{Block, Namespace, SegmentIndex};
use super::ownership::{Ownership, StoreClaim, ownership};
use super::*;
use crate::Record;

fn segment(base: i64, end: i64, nonce: u64) -> RemoteSegment {
    let name = SegmentName { generation: 0, base, end, leader_epoch: LeaderEpoch::ZERO, nonce };
    RemoteSegment { name, last_epoch: 0, max_timestamp: 5, uploaded_ms: 9, bytes: 10, parts: 1 }
}

fn partition() -> TopicPartition {
    TopicPartition { topic: TopicId::new([251; 16]), index: PartitionIndex::new(12).unwrap() }
}

fn key(segment: SegmentName) -> ObjectKey {
    ObjectKey::index(Namespace::Tiered, partition(), segment)
}

/// A remote log with the contents of its manifests.
#[derive(Default)]
struct Stored {
    log: RemoteLog,
    manifests: std::collections::BTreeMap<SegmentName, Vec<RemoteSegment>>,
}

impl Stored {
    /// Writes the next manifest as a leader does, if one is due.
    fn next_manifest(&mut self) -> Option<Manifest> {
        let (merged, tail) = self.log.next_manifest()?;
        let mut all: Vec<_> =
            merged.iter().flat_map(|it| &self.manifests[&it.name]).chain(tail).copied().collect();
        all.drain(..all.partition_point(|it| it.name.base <= self.log.start()).saturating_sub(1));
        let manifest = Manifest::of(&all, LeaderEpoch::ZERO, self.manifests.len() as u64).unwrap();
        self.manifests.insert(manifest.name, all);
        Some(manifest)
    }

    fn segments(&self) -> Vec<RemoteSegment> {
        let all = self
            .log
            .manifests()
            .iter()
            .flat_map(|it| &self.manifests[&it.name])
            .chain(self.log.tail());
        all.filter(|it| it.name.end > self.log.start()).copied().collect()
    }

    fn is_garbage(&self, key: &ObjectKey) -> bool {
        let entry = self.log.entry_at(key.segment.end - 1);
        self.log
            .is_garbage(key, entry.and_then(|it| self.manifests.get(&it.name())).map(Vec::as_slice))
    }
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
    assert!(!log.is_garbage(&key(segment(10, 20, 3).name), None));
    assert!(log.is_garbage(&key(segment(0, 10, 4).name), None));
    assert_eq!(
        (log.entry_at(15), log.last_hole().map(|it| it.start..it.end)),
        (None, Some(10..20))
    );
}

proptest! {
    /// Manifests change nothing about which segments a log has, even if they are committed late or
    /// twice. Whatever is garbage in one state is never listed in a later state.
    #[test]
    fn garbage_is_never_listed_later(steps in prop::collection::vec((-2..2i64, 1..5i64, 0..12u8), 1..200)) {
        let (mut stored, mut flat) = (Stored::default(), RemoteLog::default());
        let (mut written, mut pending, mut garbage) = (Vec::new(), Vec::new(), Vec::new());
        for (nonce, (shift, size, kind)) in (1_000..).zip(steps) {
            match kind {
                0 => {
                    let start = (flat.start() + size).min(flat.next());
                    prop_assert!(stored.log.advance(0, start.max(stored.log.start())) && flat.advance(0, start));
                }
                1 | 2 => pending.extend(stored.next_manifest()),
                3 | 4 if !pending.is_empty() => {
                    let manifest = pending[size as usize % pending.len()];
                    let _rejected = !stored.log.tail().is_empty() && stored.log.add_manifest(manifest);
                }
                _ => {
                    let base = (flat.next() + shift).max(0);
                    written.push(segment(base, base + size, nonce));
                    // A quarter of the commits are of an earlier upload.
                    let segment = written[written.len() - 1 - usize::from(kind > 9 && written.len() > 1)];
                    prop_assert!(kind == 5 || stored.log.add(segment) == flat.add(segment));
                }
            }
            prop_assert_eq!(stored.segments(), flat.tail());
            let keys = written.iter().map(|it| key(it.name)).chain(pending.iter().map(|it| it.key(partition())));
            garbage.extend(keys.filter(|it| stored.is_garbage(it) && !garbage.contains(&it.segment)).map(|it| it.segment).collect::<Vec<_>>());
            prop_assert!(garbage.iter().all(|name| !flat.lists(name) && !stored.log.lists(name)));
        }
    }
}

#[test]
fn a_log_of_any_length_has_few_entries() {
    let mut stored = Stored::default();
    for base in 0..40_000 {
        assert!(stored.log.add(segment(base, base + 1, 0)));
        if let Some(manifest) = stored.next_manifest() {
            assert!(stored.log.add_manifest(manifest));
            stored.manifests.retain(|name, _| stored.log.lists(name));
        }
        assert!(stored.log.entries_from(0).count() <= 20);
    }
    assert_eq!(
        (stored.segments().len(), stored.log.segment_count(), stored.log.bytes()),
        (40_000, 40_000, 400_000)
    );
}

#[test]
fn manifests_and_checkpoints_round_trip_only_under_their_own_keys() {
    let segments: Vec<_> =
        [(0, 5), (5, 9), (12, 20)].map(|(base, end)| segment(base, end, 1)).into();
    let manifest = Manifest::of(&segments, LeaderEpoch::ZERO, 7).unwrap();
    assert_eq!(manifest.hole, Some(Hole { start: 9, end: 12, found_ms: 9 }));
    let bytes = manifest::encode(&manifest.key(partition()), segments.clone());
    assert_eq!(manifest::decode(&manifest.key(partition()), &bytes), Ok(segments));
    assert!(manifest::decode(&key(segment(0, 20, 8).name), &bytes).is_err());

    let mut log = RemoteLog::empty(0, 3);
    assert!(log.add_manifest(manifest) && log.add(segment(20, 30, 2)));
    let topic = TopicDescription {
        name: "t".into(),
        partitions: 13,
        replication_factor: 3,
        configs: [].into(),
    };
    let checkpoint = Checkpoint {
        cluster_id: "c".into(),
        metadata_version: 4,
        partition: partition(),
        topic,
        log,
        removal: None,
    };
    for namespace in Namespace::ALL {
        let removal = (namespace == Namespace::Snapshots).then_some(7);
        let checkpoint = Checkpoint { removal, ..checkpoint.clone() };
        let key = checkpoint.key(namespace, LeaderEpoch::ZERO, 9);
        let digest = key.digest;
        let other =
            Checkpoint { cluster_id: "d".into(), metadata_version: 5, ..checkpoint.clone() };
        let keys = [key, other.key(namespace, LeaderEpoch::ZERO, 0)];
        assert!(checkpoint::newest_of_cluster("c", &keys).into_values().eq([key]));
        assert_eq!(CheckpointKey::parse(&key.to_string()), Some(key));
        assert!(key.to_string() < CheckpointKey { number: 10, ..key }.to_string());
        assert_eq!(Checkpoint::decode(&key, &checkpoint.encode()).as_ref(), Ok(&checkpoint));
        assert!(
            Checkpoint::decode(&CheckpointKey { digest: !digest, ..key }, &checkpoint.encode())
                .is_err()
        );
    }

    // The digest decides whether a new checkpoint is written. It must change when the first
    // segment is uploaded, and not for each later segment.
    let mut growing = Checkpoint { log: RemoteLog::default(), ..checkpoint };
    let [empty, first, second] = [0, 10, 20].map(|base| {
        let digest = growing.digest(Namespace::Tiered);
        assert!(growing.log.add(segment(base, base + 10, 1)));
        digest
    });
    assert!(empty != first && first == second);
}

#[test]
fn only_the_cluster_with_the_newest_claim_owns_the_store() {
    let claim = |sequence, nonce| StoreClaim {
        sequence,
        nonce,
        claimed_ms: 5,
        interval_ms: 30_000,
        generation: 0,
        is_detached: false,
    };
    assert_eq!(StoreClaim::parse(&claim(7, 8).key("a-b")), Some(claim(7, 8)));
    let own = |published: &[StoreClaim]| ownership(Some(claim(5, 50)), 0, published);
    assert_eq!(own(&[claim(4, 1), claim(5, 50)]), Ownership::Owned);
    assert_eq!(own(&[claim(4, 1)]), Ownership::Unpublished);
    assert_eq!([own(&[]), own(&[claim(3, 1)])], [Ownership::Missing; 2]);
    assert_eq!([own(&[claim(5, 50), claim(6, 1)]), own(&[claim(5, 40)])], [Ownership::Foreign; 2]);
    // Of two copies that claimed at the same time, exactly one continues.
    let both = [claim(5, 40), claim(5, 50)];
    assert_eq!(
        (own(&both), ownership(Some(both[0]), 0, &both)),
        (Ownership::Owned, Ownership::Foreign)
    );
    let recovered = StoreClaim { generation: 3, ..claim(7, 3) };
    assert_eq!(ownership(Some(claim(2, 1)), 3, &both), Ownership::Unclaimed(Some(both[1])));
    let late = claim(8, 3);
    assert_eq!(ownership(Some(recovered), 3, &[recovered, late]), Ownership::Owned);
    let renewed = StoreClaim { generation: 3, ..claim(8, 80) };
    assert_eq!(ownership(Some(renewed), 3, &[recovered, late]), Ownership::Unpublished);
    assert_eq!([own(&[recovered]), ownership(None, 0, &both)], [Ownership::Foreign; 2]);
    assert_eq!(
        ownership(Some(StoreClaim { is_detached: true, ..recovered }), 3, &[]),
        Ownership::Detached
    );
}

#[test]
fn records_round_trip() {
    for record in [
        Record::RemoteSegmentAdded { partition: partition(), segment: segment(1, 2, u64::MAX) },
        Record::RemoteLogAdvanced { partition: partition(), generation: 3, start: 7 },
        Record::RemoteLogsRemoved { topic: partition().topic },
        Record::RemoteManifestAdded {
            partition: partition(),
            manifest: Manifest::of(&[segment(1, 2, 3), segment(4, 5, 6)], LeaderEpoch::ZERO, 7)
                .unwrap(),
        },
        Record::RemoteLogCleared { partition: partition() },
        Record::RecoveryPending { partition: partition(), source: Some(Namespace::Snapshots) },
        Record::StoreClaimed(StoreClaim {
            sequence: 1,
            nonce: 2,
            claimed_ms: 3,
            interval_ms: 4,
            generation: 0,
            is_detached: true,
        }),
    ] {
        assert_eq!(Record::decode(&record.to_bytes()), Ok(record));
    }
}

#[test]
fn keys_round_trip_and_foreign_keys_are_rejected() {
    for part in [Part::Index, Part::Data(0), Part::Data(17), Part::Manifest] {
        let key = ObjectKey { part, ..key(segment(3, 99, 0xabc).name) };
        assert_eq!(ObjectKey::parse(&key.to_string()), Some(key));
        assert_eq!(ObjectKey::parse(&format!("{key}.tmp")), None);
    }
}

#[test]
fn any_changed_byte_or_wrong_key_invalidates_an_index() {
    let block = Block { end: 9, max_timestamp: 5, part: 0, position: 0, bytes: 10, crc: 1 };
    let (partition, segment) = (partition(), segment(0, 9, 1));
    let index = SegmentIndex { partition, segment, blocks: vec![block], aborted: Vec::new() };
    let (key, bytes) = (key(segment.name), index.encode());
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
    let chosen = choose_segments(found.map(|(base, end)| segment(base, end, 0)).into());
    assert_eq!(ranges(&chosen), [0..10, 10..20, 20..50, 60..70]);
    assert_eq!(missing_offsets(&chosen, 10..75), [50..60, 70..75]);
}

#[test]
fn a_later_leaders_segments_replace_those_that_were_never_committed() {
    let by = |epoch, base, end| {
        let mut segment = segment(base, end, 0);
        segment.name.leader_epoch = LeaderEpoch::new(epoch).unwrap();
        segment
    };
    let chosen = choose_segments(vec![
        by(0, 0, 10),
        by(0, 10, 90),
        by(1, 10, 20),
        by(1, 20, 60),
        by(2, 20, 25),
    ]);
    assert_eq!(chosen, [by(0, 0, 10), by(1, 10, 20), by(2, 20, 25)]);
}

#[test]
fn ten_million_segments_in_ten_thousand_partitions_fit_into_32_mib() {
    // After 1,023 segments, both the number of manifests and the tail are at their maximum.
    let mut stored = Stored::default();
    for base in 0..1_023 {
        assert!(stored.log.add(segment(base, base + 1, 0)));
        assert!(stored.next_manifest().is_none_or(|it| stored.log.add_manifest(it)));
    }
    assert_eq!(stored.log.entries_from(0).count(), 14);
    let mut image = crate::Image::new();
    for index in (0..10_000).filter_map(PartitionIndex::new) {
        let records = stored.log.records(TopicPartition { index, ..partition() }, -1);
        records.for_each(|record| image.apply(&record).unwrap());
    }
    let bytes: usize = crate::snapshot::write(&image, 0).unwrap().iter().map(Vec::len).sum();
    assert!(bytes < 20 << 20, "{bytes} bytes");
}
