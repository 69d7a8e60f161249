//! Lets a transaction end in a topic that was deleted after the transaction wrote to it.
//!
//! A deleted topic has no leaders, so the controller stores its markers, and each leader writes
//! them after a restore. Transactions list their topics by name, so a topic that is restored under
//! another name also keeps its former name.

use std::ops::Bound;
use std::rc::Rc;

use protocol::{LeaderEpoch, PartitionIndex, TopicId, TopicPartition};

use super::{ApplyReason, Image};
use crate::record::{DeferredMarker, Record};

/// How many former names of restored topics are kept. The oldest are dropped.
const FORMER_NAMES_MAX: usize = 1_000;

/// The partition, producer id, leader epoch and transaction coordinator epoch of a marker.
pub(super) type MarkerKey = (TopicPartition, i64, LeaderEpoch, i32);

/// The fields of [`Record::FormerTopicName`] that are not in its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FormerName {
    deleted_ms: i64,
    leader_epochs: Vec<LeaderEpoch>,
}

fn key_of(marker: &DeferredMarker) -> MarkerKey {
    (marker.partition, marker.producer_id, marker.leader_epoch, marker.coordinator_epoch)
}

impl Image {
    /// The last leader epoch in which a partition's topic had another name, if it ever had.
    pub fn renamed_after(&self, id: TopicPartition) -> Option<LeaderEpoch> {
        let index = usize::try_from(id.index.get()).ok()?;
        let names = self.renamed.range((id.topic, String::new())..);
        let mut names = names.take_while(|((topic, _), _)| *topic == id.topic);
        names.find_map(|(_, it)| it.leader_epochs.get(index).copied())
    }

    /// When a topic was last deleted under a former name, in Unix milliseconds, if it had one.
    #[inline]
    pub fn former_name_ended_ms(&self, id: TopicId) -> Option<i64> {
        if self.renamed.is_empty() {
            return None;
        }
        let names = self.renamed.range((id, String::new())..);
        names.take_while(|((topic, _), _)| *topic == id).map(|(_, it)| it.deleted_ms).max()
    }

    /// The markers that were deferred for a partition, in order for each producer.
    pub fn deferred_markers(&self, id: TopicPartition) -> impl Iterator<Item = &DeferredMarker> {
        self.markers_from(id, i64::MIN).take_while(move |it| it.partition == id)
    }

    /// The deferred markers of all partitions.
    pub fn all_deferred_markers(&self) -> impl Iterator<Item = &DeferredMarker> {
        self.markers.iter().map(|(_, marker)| marker)
    }

    /// Whether this very marker is stored.
    pub fn contains_marker(&self, marker: &DeferredMarker) -> bool {
        self.markers.get(&key_of(marker)).is_some()
    }

    /// The number of deferred markers of all partitions.
    pub fn deferred_marker_count(&self) -> usize {
        self.markers.len()
    }

    /// Whether `marker`, or one that ends the producer's transaction before it, is stored. A
    /// producer has at most one open transaction in a partition when its topic is deleted.
    pub fn has_deferred(&self, marker: &DeferredMarker) -> bool {
        let of_producer = |it: &&DeferredMarker| {
            (it.partition, it.producer_id) == (marker.partition, marker.producer_id)
        };
        let stored = self.markers_from(marker.partition, marker.producer_id);
        stored.take_while(of_producer).any(|it| {
            it.leader_epoch >= marker.leader_epoch
                && it.coordinator_epoch >= marker.coordinator_epoch
        })
    }

    fn markers_from(
        &self,
        id: TopicPartition,
        producer_id: i64,
    ) -> impl Iterator<Item = &DeferredMarker> {
        let first: MarkerKey = (id, producer_id, LeaderEpoch::ZERO, i32::MIN);
        self.markers.iter_from(Bound::Included(&first)).map(|(_, marker)| marker)
    }

    /// The names that topics lost by a deletion: the topic, the name, and the time of the deletion
    /// in Unix milliseconds. The topic is restorable, or was restored under another name.
    pub fn former_names(&self) -> impl Iterator<Item = (TopicId, &str, i64)> {
        let deleted = self.deleted_topics().map(|it| (it.topic.id, &*it.topic.name, it.deleted_ms));
        deleted.chain(self.renames())
    }

    /// The part of [`Self::former_names`] whose topics were restored under another name.
    pub(crate) fn renames(&self) -> impl Iterator<Item = (TopicId, &str, i64)> {
        self.renamed.iter().map(|((id, name), it)| (*id, name.as_str(), it.deleted_ms))
    }

    /// A topic that exists or is restorable.
    pub fn live_or_deleted_topic(&self, id: TopicId) -> Option<&Rc<super::Topic>> {
        self.topic(id).or_else(|| self.deleted_topic(id).map(|it| &it.topic))
    }

    pub(super) fn defer_marker(&mut self, marker: &DeferredMarker) -> Result<(), ApplyReason> {
        if !self.keeps_logs_of(marker.partition.topic) {
            return Err(ApplyReason::UnknownTopic(marker.partition.topic));
        }
        self.markers.insert(key_of(marker), *marker);
        Ok(())
    }

    pub(super) fn add_former_name(
        &mut self,
        id: TopicId,
        name: &str,
        deleted_ms: i64,
        leader_epochs: &[LeaderEpoch],
    ) -> Result<(), ApplyReason> {
        if !self.keeps_logs_of(id) {
            return Err(ApplyReason::UnknownTopic(id));
        }
        let renamed = Rc::make_mut(&mut self.renamed);
        if !leader_epochs.is_empty() {
            let earlier = renamed.iter_mut().filter(|((topic, _), _)| *topic == id);
            earlier.for_each(|(_, it)| it.leader_epochs = Vec::new());
        }
        let leader_epochs = leader_epochs.to_vec();
        renamed.insert((id, name.to_owned()), FormerName { deleted_ms, leader_epochs });
        let oldest = renamed.iter().min_by_key(|(_, it)| it.deleted_ms).map(|(key, _)| key.clone());
        if let Some(oldest) = oldest.filter(|_| renamed.len() > FORMER_NAMES_MAX) {
            renamed.remove(&oldest);
        }
        Ok(())
    }

    /// Removes the markers of a partition that were deferred before `epoch`.
    pub(super) fn remove_written_markers(&mut self, id: TopicPartition, epoch: LeaderEpoch) {
        let written = self.deferred_markers(id).filter(|it| it.leader_epoch < epoch);
        for key in written.map(key_of).collect::<Vec<_>>() {
            self.markers.remove(&key);
        }
    }

    /// Removes the markers and former names of a purged topic.
    pub(super) fn forget_markers(&mut self, topic: TopicId) {
        let first = TopicPartition { topic, index: PartitionIndex::ZERO };
        let first: MarkerKey = (first, i64::MIN, LeaderEpoch::ZERO, i32::MIN);
        let keys = self.markers.iter_from(Bound::Included(&first)).map(|(key, _)| *key);
        for key in keys.take_while(|it| it.0.topic == topic).collect::<Vec<_>>() {
            self.markers.remove(&key);
        }
        if self.renamed.keys().any(|(id, _)| *id == topic) {
            Rc::make_mut(&mut self.renamed).retain(|(id, _), _| *id != topic);
        }
    }

    /// The records that restore the markers and former names from a snapshot.
    pub(super) fn marker_records(&self) -> impl Iterator<Item = Record> {
        let names = self.renamed.iter().map(|((topic, name), former)| {
            let FormerName { deleted_ms, leader_epochs } = former.clone();
            Record::FormerTopicName { topic: *topic, name: name.clone(), deleted_ms, leader_epochs }
        });
        names.chain(self.all_deferred_markers().copied().map(Record::MarkerDeferred))
    }
}
