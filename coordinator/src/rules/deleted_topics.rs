//! Keeps deleted topics restorable, restores them and purges them.
//!
//! Only the controller decides to purge, and a broker removes a log only after that decision. A
//! restorable topic therefore has all its committed records on the replicas in its ISR.

use std::collections::{BTreeMap, BTreeSet};

use metadata::image::{DeletedTopic, Image, Topic};
use metadata::record::{
    BoundaryKind, BrokerState, DeferredMarker, DiskState, LogBoundary, PartitionRecord, Record,
};
use protocol::{BrokerId, ErrorCode, LeaderEpoch, TopicId, TopicPartition, formats};

use super::{CommandError, Draft, PARTITIONS_PER_REQUEST};

/// The config for how long a deleted topic can be restored.
const RETENTION_MS: &str = "delete.topic.retention.ms";
/// The maximum number of restorable topics.
const TOPICS_MAX: usize = 1_000;
/// The maximum number of partitions in all restorable topics. Each log uses memory on its broker.
const PARTITIONS_MAX: usize = PARTITIONS_PER_REQUEST;

/// The maximum number of deferred transaction markers, of about 50 bytes each. Further
/// transactions wait for a restore or a purge.
pub(super) const MARKERS_MAX: usize = 100_000;

/// Returns the deleted topics to purge at the Unix time `now_ms`: those that have expired, those
/// with a replica on a full disk, and the oldest with a replica on a disk that is almost full.
///
/// A topic that was deleted before a quorum recovery is kept until it expires: the lost metadata
/// may have restored it.
pub fn topics_to_purge(image: &Image, now_ms: i64) -> Vec<TopicId> {
    let is_on = |it: &DeletedTopic, state| {
        has_replica_on(image, &it.topic, |found| found == state)
            && !it.topic.partitions.iter().any(metadata::recovery::awaits_log_ends)
    };
    let is_due = |it: &&DeletedTopic| it.expires_ms <= now_ms || is_on(it, DiskState::Full);
    let due = image.deleted_topics().filter(is_due);
    let on_low_disk = image.deleted_topics().filter(|it| !is_due(it) && is_on(it, DiskState::Low));
    due.chain(on_low_disk.min_by_key(|it| it.deleted_ms)).map(|it| it.topic.id).collect()
}

/// Whether a running broker whose disk state matches `wanted` has a replica of the topic.
fn has_replica_on(image: &Image, topic: &Topic, wanted: impl Fn(DiskState) -> bool) -> bool {
    let running = image.brokers().filter(|it| it.state != BrokerState::Fenced);
    let has_disk = |id: &BrokerId| {
        wanted(image.disk_state(*id)) || image.directories(*id).iter().any(|it| wanted(it.state))
    };
    running.map(|it| it.broker).filter(has_disk).any(|broker| {
        let mut held = topic.indexed().filter(|(_, it)| it.replicas.contains(&broker));
        held.any(|(index, _)| {
            wanted(image.replica_disk_state(broker, TopicPartition { topic: topic.id, index }))
        })
    })
}

impl Draft<'_> {
    /// Returns when a topic last lost each former name, in Unix milliseconds.
    pub(super) fn last_deletions(&self) -> BTreeMap<String, i64> {
        let mut last = BTreeMap::new();
        for (_, name, deleted_ms) in self.image.former_names() {
            let known = last.entry(name.to_owned()).or_insert(deleted_ms);
            *known = deleted_ms.max(*known);
        }
        last
    }

    /// Deletes an existing topic, and keeps it restorable if possible. `last_deletion_ms` is the
    /// entry of [`Self::last_deletions`] for its name.
    pub(super) fn delete_topic(&mut self, id: TopicId, now_ms: i64, last_deletion_ms: Option<i64>) {
        self.exclude_deleted_mirror(id);
        let retention_ms: i64 = self.controller.number(&self.image, RETENTION_MS).unwrap_or(0);
        let is_kept = self.image.topic(id).is_some_and(|topic| self.is_restorable(topic));
        self.add_record(if is_kept && retention_ms > 0 {
            let expires_ms = now_ms.saturating_add(retention_ms);
            // A restore by name takes the latest deletion, also if the clock has gone back.
            let deleted_ms = last_deletion_ms.map_or(now_ms, |ms| now_ms.max(ms.saturating_add(1)));
            Record::TopicSoftDeleted { topic: id, deleted_ms, expires_ms }
        } else {
            Record::TopicDeleted { topic: id }
        });
    }

    fn is_restorable(&self, topic: &Topic) -> bool {
        let is_tiered = topic.configs.get("remote.storage.enable").is_some_and(|it| it == "true");
        self.image.formats() >= formats::DISK_STATES
            && !is_tiered
            && topic.partitions.len() <= PARTITIONS_MAX
            && !has_replica_on(&self.image, topic, DiskState::needs_space)
    }

    /// Purges the oldest deleted topics that exceed the limits on their number and partitions.
    pub(super) fn purge_excess_topics(&mut self) {
        let mut deleted: Vec<&DeletedTopic> = self.image.deleted_topics().collect();
        deleted.sort_by_key(|it| std::cmp::Reverse(it.deleted_ms));
        let (mut excess, mut partitions) = (Vec::new(), 0);
        for (newer, DeletedTopic { topic, .. }) in deleted.into_iter().enumerate() {
            partitions += topic.partitions.len();
            if newer >= TOPICS_MAX || partitions > PARTITIONS_MAX {
                excess.push(topic.id);
            }
        }
        self.purge_topics(&excess);
    }

    pub(super) fn purge_topics(&mut self, ids: &[TopicId]) {
        for &topic in ids {
            if self.image.deleted_topic(topic).is_some() {
                self.add_record(Record::TopicDeleted { topic });
            }
        }
    }

    pub(super) fn restore_topic(&mut self, id: TopicId, name: String) -> Result<(), CommandError> {
        let Some(deleted) = self.image.deleted_topic(id) else {
            let message = "The topic has been purged or restored in the meantime.";
            return Err(CommandError::new(ErrorCode::UnknownTopicId, message));
        };
        if metadata::topic_name::is_internal(&name) {
            let message = format!("Topic '{name}' is internal.");
            return Err(CommandError::new(ErrorCode::InvalidTopicException, message));
        }
        self.check_name(&name)?;
        self.check_partition_limits(deleted.topic.partitions.len(), 0)?;
        let policy_of =
            |(index, _)| self.policy_for(TopicPartition { topic: id, index }, &deleted.topic);
        let policies: Vec<_> = deleted.topic.indexed().map(policy_of).collect();
        if *deleted.topic.name != name && self.image.formats() >= formats::DEFERRED_MARKERS {
            let (name, deleted_ms) = (deleted.topic.name.to_string(), deleted.deleted_ms);
            // After a recovery, the logs may be ahead of the partitions' epochs.
            let earlier = |index| {
                self.image.renamed_after(TopicPartition { topic: id, index }).unwrap_or_default()
            };
            let leader_epochs = deleted
                .topic
                .indexed()
                .map(|(index, it)| it.leader_epoch.max(earlier(index)))
                .collect();
            self.add_record(Record::FormerTopicName { topic: id, name, deleted_ms, leader_epochs });
        }
        self.add_record(Record::TopicRestored { topic: id, name });
        for policy in policies {
            // The previous leader has resigned, so even the same broker needs a new epoch.
            // Nothing was committed while the topic was deleted, so its replicas stay eligible even
            // if `min.insync.replicas` was lowered in that time.
            let partition = self.image.partition(id, policy.id.index);
            let eligible = partition.map(|it| it.eligible.to_vec()).unwrap_or_default();
            self.update_partition(policy, |record| {
                record.eligible = eligible;
                next_leader_epoch(record);
            });
        }
        Ok(())
    }

    /// Ignores a former leader, whose offset may be wrong after an unclean election.
    pub(super) fn set_rename_offset(&mut self, boundary: LogBoundary, epoch: LeaderEpoch) {
        let id = boundary.partition;
        if boundary.kind == BoundaryKind::Renamed
            && self.image.renamed_after(id) == Some(boundary.leader_epoch)
            && self.image.partition(id.topic, id.index).is_some_and(|it| it.leader_epoch == epoch)
        {
            self.add_record(Record::LogBoundary(boundary));
        }
    }

    pub(super) fn defer_markers(&mut self, markers: Vec<DeferredMarker>) {
        for marker in markers {
            let deleted = self.image.deleted_topic(marker.partition.topic);
            let partition = deleted.and_then(|it| it.topic.partition(marker.partition.index));
            if partition.is_some_and(|it| it.leader_epoch == marker.leader_epoch)
                && !self.image.has_deferred(&marker)
                && self.image.deferred_marker_count() < MARKERS_MAX
            {
                self.add_record(Record::MarkerDeferred(marker));
            }
        }
    }

    /// Stores the markers that a quorum recovery lost. In the recovered metadata, their topic may
    /// not be deleted.
    pub(super) fn recover_markers(&mut self, markers: Vec<DeferredMarker>) {
        self.restore_format_level();
        let mut changed = BTreeSet::new();
        for marker in markers {
            let TopicPartition { topic, index } = marker.partition;
            let deleted = || self.image.deleted_topic(topic)?.topic.partition(index);
            let is_earlier =
                self.image.partition(topic, index).or_else(deleted).is_some_and(|it| {
                    marker.leader_epoch < it.leader_epoch || metadata::recovery::awaits_log_ends(it)
                });
            if is_earlier && !self.image.contains_marker(&marker) {
                self.add_record(Record::MarkerDeferred(marker));
                changed.insert(marker.partition);
            }
        }
        // A leader writes the stored markers at the start of its epoch.
        for id in changed {
            if let Some(topic) = self.image.topic(id.topic) {
                self.update_partition(self.policy_for(id, topic), next_leader_epoch);
            }
        }
    }

    /// Treats a name that a quorum recovery took from a topic as lost now, so that open
    /// transactions still find the topic, and its producers may restart their sequence numbers.
    pub(super) fn recover_topic_name(
        &mut self,
        id: TopicId,
        name: String,
        bound: LeaderEpoch,
        now_ms: i64,
    ) {
        let Some(topic) = self.image.live_or_deleted_topic(id) else { return };
        let last_epoch = |it| match metadata::recovery::awaits_log_ends(it) {
            true => bound,
            false => metadata::recovery::epoch_before_recovery(&self.image, it.leader_epoch)
                .unwrap_or_default(),
        };
        let leader_epochs = topic.partitions.iter().map(last_epoch).collect();
        self.restore_format_level();
        self.add_record(Record::FormerTopicName {
            topic: id,
            name,
            deleted_ms: now_ms,
            leader_epochs,
        });
    }

    /// A broker's copy shows that the lost metadata had this level, so every node supports it.
    fn restore_format_level(&mut self) {
        self.set_feature(formats::FORMATS, self.image.formats().max(formats::DEFERRED_MARKERS));
    }

    /// Applies `change` to each partition of the restorable topics that has a replica on `broker`.
    fn update_deleted_partitions(
        &mut self,
        broker: BrokerId,
        change: impl Fn(&mut PartitionRecord),
    ) {
        let topics = self.image.deleted_topics().map(|it| &it.topic);
        let partitions = topics.flat_map(|topic| {
            let held = topic.indexed().filter(|(_, it)| it.replicas.contains(&broker));
            held.map(|(index, partition)| partition.to_record(topic.id, index))
        });
        for before in partitions.collect::<Vec<_>>() {
            let mut record = before.clone();
            change(&mut record);
            if record != before {
                let epoch = record.partition_epoch.checked_add(1);
                record.partition_epoch = epoch.expect("a partition changes less than 2^31 times");
                self.add_record(Record::Partition(record));
            }
        }
    }

    /// Raises the leader epochs of the restorable partitions of a sole broker to `epoch`.
    pub(super) fn raise_deleted_epochs(&mut self, broker: BrokerId, epoch: LeaderEpoch) {
        self.update_deleted_partitions(broker, |record| {
            if !metadata::recovery::awaits_log_ends(&(&*record).into()) {
                record.leader_epoch = record.leader_epoch.max(epoch);
            }
        });
    }

    /// Removes `broker` from the ISR and the eligible replicas of each restorable partition for
    /// which `has_lost` is true, so that the broker is not elected after a restore.
    pub(super) fn forget_lost_deleted_replicas(
        &mut self,
        broker: BrokerId,
        has_lost: impl Fn(&PartitionRecord) -> bool,
    ) {
        self.update_deleted_partitions(broker, |record| {
            let is_trusted = record.in_sync.contains(&broker) || record.eligible.contains(&broker);
            if is_trusted && has_lost(record) {
                record.in_sync.retain(|it| *it != broker);
                record.eligible.retain(|it| *it != broker);
                record.leader = None;
                next_leader_epoch(record);
            }
        });
    }
}

pub(super) fn next_leader_epoch(record: &mut PartitionRecord) {
    // After a quorum recovery, the unchanged epoch marks the partition for its first election.
    if metadata::recovery::awaits_log_ends(&(&*record).into()) {
        return;
    }
    record.leader_epoch = record.leader_epoch.next().expect("leaders change less than 2^31 times");
}
