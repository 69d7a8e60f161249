//! Records where the restored records of each partition end (`docs/internals/format.md`, section
//! 9.6).
//!
//! The store shows that only at the time of the restore. Later, the new cluster adds its own
//! records, a failback replaces some, and objects that were missing can come back.

use std::collections::BTreeMap;

use protocol::{TopicId, TopicPartition};
use serde::{Deserialize, Serialize};

use super::topics::FoundTopic;
use super::{Restore, RestoreError, markers};
use crate::tiering::ReadError;

const DIRECTORY: &str = "restore-points";

/// The end of a partition's records in the store when its topic was restored.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct RestorePoint {
    /// The offset after the last record.
    pub(super) end: i64,
    /// Whether the leader has confirmed `end`. It loads less if a snapshot is corrupt.
    pub(super) is_confirmed: bool,
    /// The leader epoch of the last record, if there is one. If the topic was restored into this
    /// cluster more than once, the lowest such epoch.
    pub(super) last_epoch: Option<i32>,
    /// An upper bound on the leader epochs of the restored records, which may include some of
    /// another restored cluster. The new cluster's own epochs are above it.
    pub(super) epoch_max: i32,
}

/// The restore points of a topic in one cluster, by partition index.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct RestorePoints(pub(super) Vec<RestorePoint>);

impl RestorePoints {
    pub(super) fn get(&self, partition: TopicPartition) -> Option<RestorePoint> {
        self.0.get(partition.index.get().unsigned_abs() as usize).copied()
    }

    /// Keeps the lower last epochs of an `earlier` restore into the same cluster. The store may
    /// now end with that cluster's own records, which do not show where the lost cluster's end.
    pub(super) fn keep_last_epochs(&mut self, earlier: &Self) {
        for (point, earlier) in self.0.iter_mut().zip(&earlier.0) {
            point.last_epoch = point.last_epoch.into_iter().chain(earlier.last_epoch).min();
        }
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
    pub(super) fn unconfirmed_point(&self, partition: TopicPartition) -> Option<RestorePoint> {
        self.points
            .get(&partition.topic)?
            .get(partition)
            .filter(|it| !it.is_confirmed && it.end > 0)
    }

    /// Lowers a topic's restore points to the `ends` that its leaders have loaded.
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
