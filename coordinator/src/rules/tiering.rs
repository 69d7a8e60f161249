//! Changes to remote logs (KIP-405), and the restoration of a lost cluster's topics.
//!
//! Only the current leader can change a remote log. A new leader applies the metadata in order, so
//! its image already lists every segment of its predecessors when it starts leading.

use metadata::config::{REMOTE_STORAGE_ENABLE, check_tiering, is_set};
use metadata::control::NewTopic;
use metadata::image::ConfigMap;
use metadata::record::{Record, Resource};
use metadata::remote::{RemoteLog, RemoteLogChange, RestoredPartition, RestoredTopic};
use metadata::topic_name;
use protocol::{ErrorCode, PartitionIndex, TopicId, TopicPartition};

use super::{CommandError, Draft};

// The values of a restored topic come from the object store. These limits keep later arithmetic on
// them from overflowing, which would stop a controller or a broker at every start.
const RESTORED_EPOCH_MAX: i32 = 1 << 30;
const RESTORED_OFFSET_MAX: i64 = 1 << 62;
const RESTORED_SEGMENT_BYTES_MAX: u64 = 1 << 33;
const RESTORED_PARTS_MAX: u32 = 1 << 10;

fn invalid(message: impl Into<String>) -> CommandError {
    CommandError::new(ErrorCode::InvalidRequest, message)
}

impl Draft<'_> {
    pub(super) fn change_remote_log(
        &mut self,
        change: &RemoteLogChange,
    ) -> Result<(), CommandError> {
        let partition = change.partition;
        let known = self.image.remote_log(partition).cloned();
        let mut log = known.as_deref().cloned().unwrap_or_default();
        if change.segment.is_some_and(|it| log.lists(&it.name)) && change.start <= log.start() {
            // A retry whose first attempt was committed.
            return Ok(());
        }
        let topic = self.image.topic(partition.topic);
        let found = topic.and_then(|topic| Some((topic, topic.partition(partition.index)?)));
        let Some((topic, assignment)) = found else {
            let message = "This server does not host this topic-partition.";
            return Err(CommandError::new(ErrorCode::UnknownTopicOrPartition, message));
        };
        if assignment.leader_epoch != change.leader_epoch {
            let message = "Another leader epoch has begun.";
            return Err(CommandError::new(ErrorCode::FencedLeaderEpoch, message));
        }
        if !is_set(&topic.configs, REMOTE_STORAGE_ENABLE) {
            return Err(invalid("Tiered storage is not enabled for the topic."));
        }
        let (generation, start) = (log.generation(), change.start.max(log.start()));
        let advances = known.is_none() || start > log.start();
        log.advance(generation, start);
        if change.segment.is_some_and(|segment| !log.accepts(&segment)) {
            return Err(invalid("The segment overlaps an uploaded one or is already deleted."));
        }
        if advances {
            self.add_record(Record::RemoteLogAdvanced { partition, generation, start });
        }
        if let Some(segment) = change.segment {
            self.add_record(Record::RemoteSegmentAdded { partition, segment });
        }
        Ok(())
    }

    /// Forgets the remote logs of a deleted topic, once a broker has deleted their objects.
    pub(super) fn remove_remote_logs(&mut self, topic: TopicId) {
        if self.image.topic(topic).is_none() && self.image.remote_logs_of(topic).next().is_some() {
            self.add_record(Record::RemoteLogsRemoved { topic });
        }
    }

    /// Checks the new configs of the topic `name` against the rules of tiered storage.
    pub(super) fn check_tiering(
        &self,
        name: &str,
        before: &ConfigMap,
        after: &ConfigMap,
    ) -> Result<(), CommandError> {
        let rejected = |message: String| CommandError::new(ErrorCode::InvalidConfig, message);
        if topic_name::is_internal(name) && is_set(after, REMOTE_STORAGE_ENABLE) {
            return Err(rejected("An internal topic cannot use tiered storage.".to_owned()));
        }
        check_tiering(&self.controller.layers(&self.image), before, after).map_err(rejected)
    }

    /// Validates a change of a resource's configs, and discards the remote tier of a topic for
    /// which the change disables tiering. Must be the last check of the change.
    pub(super) fn alter_tiering(
        &mut self,
        resource: &Resource,
        before: &ConfigMap,
        after: &ConfigMap,
    ) -> Result<(), CommandError> {
        let Resource::Topic(id) = *resource else { return Ok(()) };
        let name = self.image.topic(id).map_or("", |topic| &topic.name);
        self.check_tiering(name, before, after)?;
        if is_set(before, REMOTE_STORAGE_ENABLE) && !is_set(after, REMOTE_STORAGE_ENABLE) {
            let logs = self.image.remote_logs_of(id);
            let discards = logs.map(|(partition, log)| Record::RemoteLogAdvanced {
                partition,
                generation: log.generation().saturating_add(1),
                start: log.start(),
            });
            discards.collect::<Vec<_>>().into_iter().for_each(|record| self.add_record(record));
        }
        Ok(())
    }

    pub(super) fn restore_tiered_topic(
        &mut self,
        topic: &RestoredTopic,
    ) -> Result<(), CommandError> {
        let id = topic.id;
        if id.is_zero() || topic_name::is_internal(&topic.name) {
            return Err(invalid("An internal topic or a topic without an id cannot be restored."));
        }
        let planned = self.plan_topic(
            &NewTopic {
                name: topic.name.clone(),
                partitions: i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
                replication_factor: topic.replication_factor,
                assignments: Vec::new(),
                configs: topic.configs.clone().into_iter().map(|(k, v)| (k, Some(v))).collect(),
            },
            0,
        )?;
        if self.image.keeps_logs_of(id) || self.image.remote_logs_of(id).next().is_some() {
            return Err(invalid(format!("The topic id {id} is in use or is being deleted.")));
        }
        if !topic.partitions.iter().all(is_consistent) {
            return Err(invalid("The remote segments overlap or are not in offset order."));
        }
        if !topic.partitions.iter().all(is_in_range) {
            return Err(invalid("A leader epoch, an offset or a segment's size is out of range."));
        }
        self.add_record(Record::TopicCreated { topic: id, name: topic.name.clone() });
        let is_tiered = is_set(&planned.configs, REMOTE_STORAGE_ENABLE);
        for (key, value) in planned.configs {
            self.add_record(Record::ConfigSet { resource: Resource::Topic(id), key, value });
        }
        // The remote logs come first, so that no leader starts at offset 0.
        let indexes = (0..=i32::MAX).filter_map(PartitionIndex::new);
        for (index, restored) in indexes.zip(&topic.partitions).filter(|_| is_tiered) {
            let partition = TopicPartition { topic: id, index };
            let (generation, start) = (restored.generation, restored.start);
            self.add_record(Record::RemoteLogAdvanced { partition, generation, start });
            for &segment in &restored.segments {
                self.add_record(Record::RemoteSegmentAdded { partition, segment });
            }
        }
        let created = self.records.len();
        self.create_partitions(id, 0, planned.assignments);
        // Clients compare the leader's epoch with the epochs of the batches that they have read.
        for (record, restored) in self.records[created..].iter_mut().zip(&topic.partitions) {
            if let Record::Partition(record) = record {
                record.leader_epoch = restored.leader_epoch;
            }
        }
        Ok(())
    }
}

fn is_consistent(partition: &RestoredPartition) -> bool {
    let mut log = RemoteLog::default();
    log.advance(partition.generation, partition.start)
        && partition.segments.iter().all(|segment| log.add(*segment))
}

fn is_in_range(partition: &RestoredPartition) -> bool {
    partition.leader_epoch.get() <= RESTORED_EPOCH_MAX
        && partition.start <= RESTORED_OFFSET_MAX
        && partition.segments.iter().all(|segment| {
            segment.name.end <= RESTORED_OFFSET_MAX
                && segment.bytes <= RESTORED_SEGMENT_BYTES_MAX
                && segment.parts <= RESTORED_PARTS_MAX
        })
}
