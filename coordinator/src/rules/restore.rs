//! Creates the topics of a lost cluster, and adds to a recovered one what the object store shows to
//! be missing (`docs/decisions/0040-bucket-recovery.md`).

use metadata::config::TopicConfig;
use metadata::image::ConfigMap;
use metadata::links::STORED_OVERRIDES;
use metadata::record::{PartitionRecord, Record, Resource};
use metadata::recovery::{awaits_log_ends, waiting_epoch};
use metadata::remote::objects::Namespace;
use metadata::remote::{OFFSET_MAX, RemoteLog, RestoredPartition, RestoredTopic};
use metadata::topic_name;
use protocol::formats::{FORMATS, REMOTE_MANIFESTS};
use protocol::{BrokerId, LeaderEpoch, PartitionIndex, TopicId, TopicPartition};

use super::recovery::epoch_after;
use super::tiering::invalid;
use super::{CommandError, Draft, PARTITIONS_PER_REQUEST};

// The values of a restored topic come from the object store. These limits keep later arithmetic on
// them from overflowing, which would stop a controller or a broker at every start.
const RESTORED_EPOCH_MAX: i32 = 1 << 30;
const RESTORED_SEGMENT_BYTES_MAX: u64 = 1 << 33;
const RESTORED_PARTS_MAX: u32 = 1 << 10;

fn config_records(id: TopicId, configs: ConfigMap) -> impl Iterator<Item = Record> {
    let resource = move || Resource::Topic(id);
    configs.into_iter().map(move |(key, value)| Record::ConfigSet {
        resource: resource(),
        key,
        value,
    })
}

impl Draft<'_> {
    /// The settings are not checked against the cluster's defaults: the lost cluster ran with them.
    pub(super) fn restore_tiered_topic(
        &mut self,
        topic: &RestoredTopic,
        now_ms: i64,
    ) -> Result<(), CommandError> {
        let id = topic.id;
        if id.is_zero() || topic_name::is_internal(&topic.name) || topic.partitions.is_empty() {
            return Err(invalid("An internal, empty or unidentified topic cannot be restored."));
        }
        if self.image.topic_id(&topic.name) == Some(id) {
            let assignments = self.assign_missing(topic)?;
            self.restore_partitions(topic, assignments, now_ms);
            return Ok(());
        }
        self.check_name(&topic.name)?;
        if self.image.keeps_logs_of(id) || self.image.remote_logs_of(id).next().is_some() {
            return Err(invalid(format!("The topic id {id} is in use or is being deleted.")));
        }
        let (configs, assignments) = (self.restored_configs(topic)?, self.assign_missing(topic)?);
        self.add_record(Record::TopicCreated { topic: id, name: topic.name.clone() });
        self.restore_overrides(topic);
        self.set_configs(id, configs);
        self.restore_partitions(topic, assignments, now_ms);
        Ok(())
    }

    pub(super) fn roll_forward(
        &mut self,
        topic: &RestoredTopic,
        now_ms: i64,
    ) -> Result<(), CommandError> {
        if !self.image.topic(topic.id).is_some_and(|it| it.partitions.iter().any(awaits_log_ends)) {
            return Ok(());
        }
        let (configs, assignments) = (self.restored_configs(topic)?, self.assign_missing(topic)?);
        // The checkpoints show that the lost metadata had this level, so every node supports it.
        let needed = config_records(topic.id, configs.clone()).map(|it| it.formats());
        self.set_feature(
            FORMATS,
            needed.fold(self.image.formats().max(REMOTE_MANIFESTS), i16::max),
        );
        self.restore_overrides(topic);
        self.set_configs(topic.id, configs);
        self.raise_waiting_epochs(topic);
        self.restore_partitions(topic, assignments, now_ms);
        Ok(())
    }

    /// The store orders a partition's objects by leader epoch. If the replicas are empty, nothing
    /// else shows the epochs that an earlier recovery from a newer backup has used.
    fn raise_waiting_epochs(&mut self, topic: &RestoredTopic) {
        let indexes = (0..=i32::MAX).filter_map(PartitionIndex::new);
        for (index, stored) in indexes.zip(&topic.partitions).filter(|it| is_in_range(it.1)) {
            self.raise_waiting_epoch(
                TopicPartition { topic: topic.id, index },
                stored.leader_epoch,
            );
        }
    }

    /// Makes a partition that waits for its first election do so in an epoch above `used`.
    pub(super) fn raise_waiting_epoch(&mut self, id: TopicPartition, used: LeaderEpoch) {
        let partition = self.image.partition(id.topic, id.index);
        let raised =
            partition.filter(|it| awaits_log_ends(it) && it.leader_epoch < used).and_then(|it| {
                Some(PartitionRecord {
                    leader_epoch: waiting_epoch(used)?,
                    partition_epoch: it.partition_epoch.checked_add(1)?,
                    ..it.to_record(id.topic, id.index)
                })
            });
        raised.into_iter().for_each(|it| self.add_record(Record::Partition(it)));
    }

    /// From which objects the partitions of a topic can be recovered, if from any.
    pub(super) fn recovery_source(&self, id: TopicId) -> Option<Namespace> {
        let topic = self.image.topic(id).filter(|it| !topic_name::is_internal(&it.name))?;
        let config =
            TopicConfig::resolve(&self.controller.layers(&self.image), Some(&topic.configs));
        match config.tiering {
            Some(_) => Some(Namespace::Tiered),
            None => config.cleanup.compact.then_some(Namespace::Snapshots),
        }
    }

    /// Makes a leader that may lack committed records read the partition's snapshot first. It would
    /// otherwise replace the only copy of those records.
    pub(super) fn require_snapshot(&mut self, partition: TopicPartition) {
        let source = self.recovery_source(partition.topic);
        if source == Some(Namespace::Snapshots) && self.image.store_claim().is_some() {
            self.add_record(Record::RecoveryPending { partition, source });
        }
    }

    pub(super) fn partition_count_of(&self, id: TopicId) -> usize {
        self.image.topic(id).map_or(0, |it| it.partitions.len())
    }

    fn restored_configs(&self, topic: &RestoredTopic) -> Result<ConfigMap, CommandError> {
        const LAG_MAX: &str = "max.compaction.lag.ms";
        let mut configs = topic.configs.clone();
        configs.remove(STORED_OVERRIDES);
        // The minimum may have been a cluster default, which can exceed a topic's own maximum.
        // Compaction has then observed the minimum.
        let number = |name: &str| configs.get(name)?.trim().parse::<i64>().ok();
        if let Some((min, max)) = number("min.compaction.lag.ms").zip(number(LAG_MAX)) {
            configs.insert(LAG_MAX.to_owned(), max.max(min).to_string());
        }
        let configs = configs.into_iter().map(|(key, value)| (key, Some(value)));
        self.check_configs(&configs.collect::<Vec<_>>())
    }

    pub(super) fn set_configs(&mut self, id: TopicId, configs: ConfigMap) {
        config_records(id, configs).for_each(|it| self.add_record(it));
    }

    /// Validates the partitions that the topic lacks, and assigns as many as one request may add.
    fn assign_missing(
        &mut self,
        topic: &RestoredTopic,
    ) -> Result<Vec<Vec<BrokerId>>, CommandError> {
        let missing = topic.partitions.get(self.partition_count_of(topic.id)..).unwrap_or_default();
        if missing.is_empty() {
            return Ok(Vec::new());
        }
        if !missing.iter().all(is_consistent) {
            return Err(invalid("The remote segments overlap or are not in offset order."));
        }
        if !missing.iter().all(is_in_range) {
            return Err(invalid("A leader epoch, an offset or a segment's size is out of range."));
        }
        let factor = usize::try_from(topic.replication_factor).ok().filter(|it| *it > 0);
        let factor = factor.ok_or_else(|| invalid("The replication factor must be positive."))?;
        self.check_cluster_partitions(missing.len())?;
        self.assign_replicas(missing.len().min(PARTITIONS_PER_REQUEST), factor)
    }

    fn restore_partitions(
        &mut self,
        topic: &RestoredTopic,
        replicas: Vec<Vec<BrokerId>>,
        now_ms: i64,
    ) {
        let (first, source) = (self.partition_count_of(topic.id), self.recovery_source(topic.id));
        let indexes = (0..=i32::MAX).filter_map(PartitionIndex::new);
        let added = || indexes.clone().zip(&topic.partitions).skip(first);
        // The remote logs come first, so that no leader starts at offset 0.
        for (index, restored) in added().take(replicas.len()) {
            let partition = TopicPartition { topic: topic.id, index };
            // A topic that was tiered earlier needs its generation, in case it is tiered again.
            if source == Some(Namespace::Tiered) || restored.generation > 0 {
                let (generation, start) = (restored.generation, restored.start);
                self.add_record(Record::RemoteLogAdvanced { partition, generation, start });
                for &segment in &restored.segments {
                    self.add_record(Record::RemoteSegmentAdded { partition, segment });
                }
            }
            if source.is_some()
                && restored.segments.is_empty()
                && self.image.formats() >= REMOTE_MANIFESTS
            {
                self.add_record(Record::RecoveryPending { partition, source });
            }
        }
        self.restore_mirror_partitions(topic.id, added().take(replicas.len()).map(|it| it.0));
        let created = self.records.len();
        self.create_partitions(topic.id, first, replicas);
        let partitions =
            self.records[created..].iter_mut().filter(|it| matches!(it, Record::Partition(_)));
        for (record, (_, restored)) in partitions.zip(added()) {
            if let Record::Partition(record) = record {
                let used = restored.leader_epoch;
                record.leader_epoch = epoch_after(used, now_ms).unwrap_or(used);
            }
        }
    }
}

fn is_consistent(partition: &RestoredPartition) -> bool {
    let mut log = RemoteLog::default();
    log.advance(partition.generation, partition.start)
        && partition.segments.iter().all(|segment| log.add(*segment))
}

fn is_in_range(partition: &RestoredPartition) -> bool {
    partition.leader_epoch.get() <= RESTORED_EPOCH_MAX
        && partition.start <= OFFSET_MAX
        && partition.segments.iter().all(|segment| {
            segment.name.end <= OFFSET_MAX
                && segment.bytes <= RESTORED_SEGMENT_BYTES_MAX
                && segment.parts <= RESTORED_PARTS_MAX
        })
}
