//! Records where the restored records of each partition end (`docs/internals/format.md`, section
//! 9.6).
//!
//! The store shows that only at the time of the restore. Later, the new cluster adds its own
//! records, a failback replaces some, and objects that were missing can come back.

use std::collections::{BTreeMap, BTreeSet};

use metadata::remote::RemoteSegment;
use metadata::remote::checkpoint::{CheckpointKey, newest_of_cluster};
use protocol::{TopicId, TopicPartition};
use serde::{Deserialize, Serialize};

use super::markers::TopicMarker;
use super::source::Source;
use super::topics::FoundTopic;
use super::{Restore, RestoreError, markers};
use crate::tiering::ReadError;

const DIRECTORY: &str = "restore-points";
/// A restore point lists only this many of the latest leader epochs, which bounds its size.
const EPOCHS_MAX: usize = 16;

/// What a restore has found of a partition in the store.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct StoredLog {
    /// The last leader epochs in ascending order, each with the end offset of the last segment that
    /// ends in it.
    pub(super) epoch_ends: Vec<(i32, i64)>,
    /// For a compacted topic's snapshot, the epoch of the leader that uploaded its last segment.
    snapshot_epoch: Option<i32>,
    /// The same for a tiered partition.
    tiered_epoch: Option<i32>,
}

/// Where the records end that were restored into a partition.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct RestorePoint {
    /// The offset after the last record.
    pub(super) end: i64,
    /// Whether the leader has confirmed `end`. It loads less if a snapshot is corrupt.
    pub(super) is_confirmed: bool,
    /// An upper bound on the leader epochs of the restored records, which may include some of
    /// another restored cluster. The new cluster's own epochs are above it.
    pub(super) epoch_max: i32,
    /// What the first restore into this cluster has found. A later one, after a deletion of the
    /// topic, may find this cluster's own records.
    pub(super) stored: StoredLog,
}

/// The restore points of a topic in one cluster, by partition index.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct RestorePoints(pub(super) Vec<RestorePoint>);

impl StoredLog {
    pub(super) fn new(segments: &[RemoteSegment], is_snapshot: bool) -> Self {
        let epoch = segments.last().map(|it| it.name.leader_epoch.get());
        let (snapshot_epoch, tiered_epoch) =
            if is_snapshot { (epoch, None) } else { (None, epoch) };
        let with_records = segments.iter().filter(|it| it.last_epoch >= 0);
        let mut ends = Vec::from_iter(with_records.map(|it| (it.last_epoch, it.name.end)).rev());
        ends.dedup_by_key(|it| it.0);
        ends.truncate(EPOCHS_MAX);
        ends.reverse();
        Self { epoch_ends: ends, snapshot_epoch, tiered_epoch }
    }

    /// The offset from which these records may differ from those of the cluster with the restore
    /// point `origin`. That is possible if the last segment is from before its restore, which may
    /// have found fewer objects, or those of another cluster.
    pub(super) fn diverges_from(&self, origin: &RestorePoint) -> Option<i64> {
        if self.snapshot_epoch.or(self.tiered_epoch)? > origin.epoch_max {
            return None;
        }
        let is_loaded = origin.is_confirmed || self.tiered_epoch.is_some();
        let mut end = if is_loaded { origin.end.max(0) } else { 0 };
        // If the topic was restored a second time, `origin.stored` may end before `origin.end`.
        if origin.stored.end().is_some_and(|it| it >= origin.end) {
            end = end.min(self.common_end(&origin.stored));
        }
        (end < self.end()?).then_some(end)
    }

    fn end(&self) -> Option<i64> {
        self.epoch_ends.last().map(|it| it.1)
    }

    /// Two logs are equal up to the lower of their end offsets of a common epoch (KIP-279).
    fn common_end(&self, other: &Self) -> i64 {
        let common = self.epoch_ends.iter().rev().find_map(|&(epoch, end)| {
            other.epoch_ends.iter().find(|it| it.0 == epoch).map(|it| it.1.min(end))
        });
        common.unwrap_or(0).max(0)
    }
}

impl RestorePoint {
    /// Like [`StoredLog::diverges_from`], for those of a tiered partition's `segments` that are
    /// from before this restore, if later ones follow them.
    pub(super) fn inner_divergence(&self, segments: &[RemoteSegment]) -> Option<i64> {
        let later = segments.iter().position(|it| it.name.leader_epoch.get() > self.epoch_max)?;
        StoredLog::new(&segments[..later], false).diverges_from(self)
    }
}

impl RestorePoints {
    pub(super) fn get(&self, partition: TopicPartition) -> Option<&RestorePoint> {
        self.0.get(partition.index.get().unsigned_abs() as usize)
    }

    /// What the first of the restores in `all` has found. Only that is known to be what the lost
    /// cluster left: a failback in a restored cluster replaces records in the store too.
    pub(super) fn first_stored(all: &[Self], partition: TopicPartition) -> Option<&StoredLog> {
        let points = all.iter().filter_map(|it| it.get(partition));
        points.min_by_key(|it| (it.epoch_max, it.end)).map(|it| &it.stored)
    }
}

impl Restore<'_> {
    /// Reads the restore points that the cluster `cluster_id` has for any of `topics`.
    pub(super) async fn read_points(
        &self,
        cluster_id: &str,
        topics: &[FoundTopic],
    ) -> Result<BTreeMap<TopicId, RestorePoints>, ReadError> {
        self.read_by_topic(&markers::key(cluster_id, DIRECTORY), topics).await
    }

    /// Like [`Self::read_points`], without the topics that the cluster is not known to have had. A
    /// restore that never created a topic may have seen it while its objects were missing.
    pub(super) async fn used_points(
        &self,
        cluster_id: &str,
        markers: &BTreeMap<TopicId, TopicMarker>,
        (source, checkpoints): (&Source, &[CheckpointKey]),
        topics: &[FoundTopic],
    ) -> Result<BTreeMap<TopicId, RestorePoints>, ReadError> {
        let backed_up =
            source.others.get(cluster_id).into_iter().flatten().flat_map(|it| &it.topics);
        let mut had = BTreeSet::from_iter(backed_up.map(|it| it.id));
        had.extend(markers.keys());
        had.extend(newest_of_cluster(cluster_id, checkpoints).keys());
        had.extend(self.existing.keys().filter(|_| cluster_id == self.own_id));
        let mut points = self.read_points(cluster_id, topics).await?;
        points.retain(|topic, _| had.contains(topic));
        Ok(points)
    }

    /// Writes a topic's restore points. Await it before creating the topic, so that an interruption
    /// leaves no topic without them.
    pub(super) async fn write_points(
        &self,
        topic: TopicId,
        points: &RestorePoints,
    ) -> Result<(), ReadError> {
        self.write_marker(&markers::key(&self.own_id, &format!("{DIRECTORY}/{topic}")), points)
            .await
    }

    /// A partition's restore point in this cluster, if it has records and is not yet confirmed.
    pub(super) fn unconfirmed_point(&self, partition: TopicPartition) -> Option<&RestorePoint> {
        self.points
            .get(&partition.topic)?
            .get(partition)
            .filter(|it| !it.is_confirmed && it.end > 0)
    }

    /// Marks restore points as confirmed, and lowers each to its offset in `ends`: the end of the
    /// records that the partition's leader has loaded from the store.
    pub(super) async fn confirm_points(
        &self,
        (topic, name): (TopicId, &str),
        ends: &[(TopicPartition, i64)],
    ) -> Result<(), RestoreError> {
        let Some(points) = self.points.get(&topic).filter(|_| !ends.is_empty()) else {
            return Ok(());
        };
        let mut points = points.clone();
        for (partition, end) in ends {
            if let Some(point) = points.0.get_mut(partition.index.get().unsigned_abs() as usize) {
                (point.end, point.is_confirmed) = (point.end.min(*end), true);
            }
        }
        self.check_marker(topic, name).await?;
        Ok(self.write_points(topic, &points).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tiered(epoch_ends: &[(i32, i64)]) -> StoredLog {
        let tiered_epoch = epoch_ends.last().map(|it| it.0);
        StoredLog { epoch_ends: epoch_ends.to_vec(), snapshot_epoch: None, tiered_epoch }
    }

    #[test]
    fn segments_from_before_a_restore_diverge_where_they_leave_the_restored_history() {
        let stored = tiered(&[(0, 8), (20, 15)]);
        let origin = RestorePoint { end: 15, is_confirmed: false, epoch_max: 30, stored };
        for (found, expected) in [
            (&[(0, 8), (20, 15)][..], None),
            (&[(0, 5)], None),
            (&[(0, 8), (20, 15), (40, 99)], None),
            (&[(0, 8), (20, 18)], Some(15)),
            (&[(0, 12)], Some(8)),
            (&[(0, 8), (10, 12)], Some(8)),
            (&[(10, 12)], Some(0)),
        ] {
            assert_eq!(tiered(found).diverges_from(&origin), expected, "{found:?}");
        }
        let restored_again = RestorePoint { end: 99, epoch_max: 50, ..origin };
        assert_eq!(tiered(&[(20, 15), (40, 99)]).diverges_from(&restored_again), None);
    }
}
