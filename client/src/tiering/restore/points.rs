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
        let snapshot_epoch =
            segments.last().filter(|_| is_snapshot).map(|it| it.name.leader_epoch.get());
        let with_records = segments.iter().filter(|it| it.last_epoch >= 0);
        let mut ends = Vec::from_iter(with_records.map(|it| (it.last_epoch, it.name.end)).rev());
        ends.dedup_by_key(|it| it.0);
        ends.truncate(EPOCHS_MAX);
        ends.reverse();
        Self { epoch_ends: ends, snapshot_epoch }
    }

    /// The offset from which a snapshot has records that the cluster with the restore point
    /// `origin` may never have had. A snapshot from before that restore may have been incomplete.
    pub(super) fn diverges_from(&self, origin: &RestorePoint) -> Option<i64> {
        let is_older = self.snapshot_epoch? <= origin.epoch_max;
        let loaded_end = if origin.is_confirmed { origin.end.max(0) } else { 0 };
        (is_older && loaded_end < self.epoch_ends.last()?.1).then_some(loaded_end)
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
