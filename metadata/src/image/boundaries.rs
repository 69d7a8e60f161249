//! Offsets that every leader of a partition must know, and that its own log may not show.

use std::ops::Bound;

use protocol::{LeaderEpoch, PartitionIndex, TopicId, TopicPartition};

use super::{ApplyReason, Image};
use crate::record::{BoundaryKind, LogBoundary};

pub(super) type BoundaryKey = (TopicPartition, BoundaryKind, LeaderEpoch);

fn key_of(boundary: &LogBoundary) -> BoundaryKey {
    (boundary.partition, boundary.kind, boundary.leader_epoch)
}

impl Image {
    /// A partition's boundaries of one kind, ordered by leader epoch.
    pub fn log_boundaries(
        &self,
        id: TopicPartition,
        kind: BoundaryKind,
    ) -> impl Iterator<Item = &LogBoundary> {
        self.boundaries_from(id, kind).take_while(move |it| (it.partition, it.kind) == (id, kind))
    }

    /// The offset at which the partition's topic was last renamed, once a leader has stored it.
    pub fn rename_offset(&self, id: TopicPartition) -> Option<i64> {
        let stored = self.log_boundaries(id, BoundaryKind::Renamed).next()?;
        (self.renamed_after(id) == Some(stored.leader_epoch)).then_some(stored.offset)
    }

    /// The boundaries of all partitions.
    pub fn all_log_boundaries(&self) -> impl Iterator<Item = &LogBoundary> {
        self.boundaries.iter().map(|(_, boundary)| boundary)
    }

    fn boundaries_from(
        &self,
        id: TopicPartition,
        kind: BoundaryKind,
    ) -> impl Iterator<Item = &LogBoundary> {
        let first: BoundaryKey = (id, kind, LeaderEpoch::ZERO);
        self.boundaries.iter_from(Bound::Included(&first)).map(|(_, boundary)| boundary)
    }

    pub(super) fn set_boundary(&mut self, boundary: &LogBoundary) -> Result<(), ApplyReason> {
        if !self.keeps_logs_of(boundary.partition.topic) {
            return Err(ApplyReason::UnknownTopic(boundary.partition.topic));
        }
        let earlier = self.log_boundaries(boundary.partition, boundary.kind).next().map(key_of);
        if let (BoundaryKind::Renamed, Some(earlier)) = (boundary.kind, earlier) {
            self.boundaries.remove(&earlier);
        }
        self.boundaries.insert(key_of(boundary), *boundary);
        Ok(())
    }

    /// Removes the boundaries of a purged topic.
    pub(super) fn forget_boundaries(&mut self, topic: TopicId) {
        let first = TopicPartition { topic, index: PartitionIndex::ZERO };
        let keys = self.boundaries_from(first, BoundaryKind::Deleted).map(key_of);
        for key in keys.take_while(|it| it.0.topic == topic).collect::<Vec<_>>() {
            self.boundaries.remove(&key);
        }
    }
}
